package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"

	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/examples/exchange/db"
	"github.com/rocketcycle/rocketcycle/examples/exchange/logic"
	exchangev1 "github.com/rocketcycle/rocketcycle/examples/exchange/proto/exchange/v1"
	"github.com/rocketcycle/rocketcycle/internal/node"
)

const (
	exchangeTraders = 1000
	// Bids and asks rest at up to exchangeLevels cents below and above exchangePrice.
	exchangePrice, exchangeLevels = 10_000, 1000
)

func exchangeApplication() node.Application {
	return node.Application{
		Name: appExchange, Concerns: logic.Concerns(noBank{}), Migrations: db.Migrations,
		Services: []node.Service{exchangev1.NewExchange(logic.Exchange{})},
	}
}

// noBank stands in for the bank, because the workload withdraws nothing.
type noBank struct{ exchangev1.WithdrawalHandler }

// leastConservedAsset ends a query that begins with the assets and amounts of all balances. It adds the funds of the
// open orders, and keeps the asset whose total is furthest from the initial one.
const leastConservedAsset = `
	UNION ALL SELECT 'USD', price * remaining FROM orders WHERE side = 1
	UNION ALL SELECT market, remaining FROM orders WHERE side = 2) AS funds
	GROUP BY asset ORDER BY abs(sum(amount) - 1000000000 * (SELECT count(*) FROM account)) DESC LIMIT 1`

// traders returns the dataset of the exchange: one market, and accounts with startGold of both its assets.
func traders() dataset {
	return dataset{
		app: appExchange, rows: exchangeTraders,
		insert: `WITH m AS (INSERT INTO market VALUES ('HE3', 'Helium-3', 0, 1, now())) INSERT INTO account
			SELECT i, '[{"asset": "USD", "amount": "1000000000"}, {"asset": "HE3", "amount": "1000000000"}]', 0, 1, now()
			FROM generate_series(0, $1::bigint - 1) AS i`,
		audit: `SELECT (SELECT sequence FROM market), sum(amount)::bigint
			FROM (SELECT b.* FROM account, jsonb_to_recordset(balances) AS b (asset text, amount bigint)` + leastConservedAsset,
	}
}

// randomOrder returns an order that rests in the book or, if it takes, one that crosses the whole other side. Both
// have the same sizes, so equal numbers of them keep the book at about the same size.
func randomOrder(rnd *rand.Rand, takes bool) *exchangev1.PlaceOrderRequest {
	buys, distance := rnd.IntN(2) == 0, choose(takes, -exchangeLevels, 1+rnd.Int64N(exchangeLevels))
	return &exchangev1.PlaceOrderRequest{
		Owner: strconv.Itoa(rnd.IntN(exchangeTraders)), Market: "HE3", Quantity: 1 + rnd.Int64N(10),
		Side: choose(buys, exchangev1.Side_BUY, exchangev1.Side_SELL), Price: exchangePrice + choose(buys, -distance, distance),
	}
}

// placeOrder returns a request for a random order, which takes with the given probability.
func placeOrder(taking float64) call {
	return func(ctx context.Context, conn grpc.ClientConnInterface, rnd *rand.Rand) error {
		_, err := exchangev1.NewExchangeClient(conn).PlaceOrder(ctx, randomOrder(rnd, rnd.Float64() < taking))
		return err
	}
}

// exchange compares orders in one market of the exchange example with the handwritten service.
func (r deployer) exchange(ctx context.Context) error {
	resting := choose(r.o.Quick, 10_000, 100_000)
	return r.withService(ctx, wlExchange, traders(), func(ours, theirs *deployment) error {
		if err := errors.Join(ours.fillBook(ctx, resting), theirs.fillBook(ctx, resting)); err != nil {
			return err
		}
		name := fmt.Sprintf("orders, %d resting", resting)
		if err := r.alternate(ctx, ours, theirs, []comparison{{name, scaleInFlight, placeOrder(0.5), 5}}); err != nil {
			return err
		}
		return errors.Join(ours.checkBook(ctx, resting), theirs.checkBook(ctx, resting))
	})
}

// fillBook places n orders that rest. It updates PostgreSQL's statistics early too, or the service would keep the plans
// for an empty book.
func (d *deployment) fillBook(ctx context.Context, n int) error {
	place := d.operation(placeOrder(0))
	for _, part := range [][2]int{{0, n / 20}, {n / 20, n}} {
		err := all(ctx, part[1]-part[0], scaleInFlight, func(ctx context.Context, i int) error {
			return place(ctx, i, d.rnd(uint64(part[0]+i)))
		})
		if err == nil {
			err = d.audit(ctx)
		}
		if err == nil {
			_, err = d.db.Exec(ctx, "VACUUM ANALYZE")
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkBook fails unless the book has kept about its size, and each trade has counted for both its parties.
func (d *deployment) checkBook(ctx context.Context, want int) error {
	var resting, excess int
	err := d.db.QueryRow(ctx, `SELECT (SELECT count(*) FROM orders),
		((SELECT sum(volume) FROM account) - (SELECT 2 * sum(price * quantity) FROM trade))::bigint`).Scan(&resting, &excess)
	if err == nil && (resting < want*3/4 || resting > want*5/4 || excess != 0) {
		err = fmt.Errorf("%s: the book has %d orders instead of about %d, and the volumes are off by %+d", d.system, resting, want, excess)
	}
	return err
}
