package meter

import (
	"fmt"

	"github.com/rocketcycle/rocketcycle/examples/exchange/logic"
	exchangev1 "github.com/rocketcycle/rocketcycle/examples/exchange/proto/exchange/v1"
)

const (
	marketKey = "ACME"
	traders   = 50
	// midPrice is the price around which the book forms, in cents.
	midPrice = 10_000
)

// exchangeOrders returns end users who place limit orders in one market. As with the example's bots, each order has a
// lifetime, and a fifth of them cross the spread.
func exchangeOrders() *Workload {
	trader := func(n int) string { return fmt.Sprintf("trader%02d", n) }
	setup := []Request{{Step: exchangev1.MarketCreate(&exchangev1.Market{Id: marketKey, Name: "Acme"}).Step}}
	for n := range traders {
		for _, asset := range []string{logic.Dollars, marketKey} {
			funds := &exchangev1.Funds{Asset: asset, Amount: logic.Limit}
			in := &exchangev1.DepositRequest{Owner: trader(n), Funds: funds}
			setup = append(setup, Request{Step: exchangev1.ExchangeDeposit(in).Step})
		}
	}
	random := newRandom()
	return &Workload{
		Concerns:  logic.Concerns(bank{}),
		Functions: exchangev1.NewExchange(logic.Exchange{}).Functions,
		Setup:     setup,
		Next: func() Request {
			distance := 1 + random.Int64N(50)
			if random.IntN(5) == 0 {
				distance = -random.Int64N(30)
			}
			in := &exchangev1.PlaceOrderRequest{
				Market: marketKey, Side: exchangev1.Side_SELL, Price: midPrice + distance,
				Quantity: 1 + random.Int64N(80), Lifetime: 30,
			}
			if random.IntN(2) == 0 {
				in.Side, in.Price = exchangev1.Side_BUY, midPrice-distance
			}
			return Request{Step: exchangev1.ExchangePlaceOrder(in).Step, User: trader(random.IntN(traders))}
		},
		BatchSize: 32,
	}
}

// bank embeds a nil interface, because nobody withdraws.
type bank struct{ exchangev1.WithdrawalHandler }
