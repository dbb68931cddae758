package guide

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/fstest"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/shop"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// This file contains the code of docs/guide/import.md: a shop migrates its tables while customers
// are buying.

const (
	products, customers = 5, 20

	shopTables = `CREATE SCHEMA shop; SET search_path TO shop;
CREATE TABLE stock (id integer PRIMARY KEY, amount integer NOT NULL CHECK (amount >= 0), price integer NOT NULL, shelf text DEFAULT 'a1');
CREATE TABLE wallet (id bigint PRIMARY KEY, cents bigint NOT NULL CHECK (cents >= 0));
CREATE SEQUENCE wallet_id_seq START 1000;
CREATE TABLE visit (wallet_id bigint NOT NULL REFERENCES wallet);
INSERT INTO stock SELECT n, 100000, 10 FROM generate_series(1, 5) AS n;
INSERT INTO wallet SELECT n, 1000000 FROM generate_series(1, 20) AS n;
INSERT INTO visit SELECT id FROM wallet;
RESET search_path`

	// shape is a query that summarizes the tables' schema.
	shape = `SELECT string_agg(concat_ws(' ', c.relname, a.attname, a.atttypid::regtype, a.attnotnull,
		pg_get_expr(d.adbin, d.adrelid)), ', ' ORDER BY c.relname, a.attnum) ||
 (SELECT count(*) FROM pg_trigger WHERE NOT tgisinternal) ||
     (SELECT string_agg(conrelid::regclass || ' ' || pg_get_constraintdef(oid), ', ' ORDER BY 1) FROM pg_constraint
     WHERE connamespace = 'shop'::regnamespace)
FROM pg_class AS c JOIN pg_attribute AS a ON a.attrelid = c.oid AND a.attnum > 0
    LEFT JOIN pg_attrdef AS d ON d.adrelid = c.oid AND d.adnum = a.attnum
WHERE c.relnamespace = 'shop'::regnamespace AND c.relkind = 'r'`
)

// buyBefore is the shop's original SQL implementation of a purchase.
func buyBefore(ctx context.Context, db *pgxpool.Pool, customer, product, pieces int) error {
	_, err := db.Exec(ctx, fmt.Sprintf("BEGIN; UPDATE shop.stock SET amount = amount - %d WHERE id = %d; "+
		"UPDATE shop.wallet SET cents = cents - %d WHERE id = %d; COMMIT",
		pieces, product, 10*pieces, customer))
	return err
}

// purchase is the function that replaces buyBefore.
var purchase = txn.NewFunction("shop.Purchase", func(tx txn.Tx, in *shop.Purchase) (*shop.Wallet, error) {
	stock, errStock := shop.ParseStockKey(in.GetStockId())
	wallet, errWallet := shop.ParseWalletKey(in.GetWalletId())
	if err := errors.Join(errStock, errWallet); err != nil {
		return nil, err
	}
	shop.Stocks(tx).Take(stock, in.GetOrder())
	return shop.Wallets(tx).Pay(wallet, in.GetOrder()).Get()
})

func buy(ctx context.Context, runner txn.Runner, customer, product, pieces int) error {
	order := &shop.Order{Pieces: int32(pieces), Cents: int64(10 * pieces)}
	_, err := txn.Do(ctx, runner, txn.Invoke[*shop.Wallet](purchase,
		&shop.Purchase{StockId: fmt.Sprint(product), WalletId: fmt.Sprint(customer), Order: order}))
	return err
}

type shopStocks struct{}

func (shopStocks) Take(_ concern.Context, s *shop.Stock, in *shop.Order) (*shop.Stock, error) {
	s.Amount -= in.GetPieces()
	return s, nil
}

type shopWallets struct{}

func (shopWallets) Pay(_ concern.Context, w *shop.Wallet, in *shop.Order) (*shop.Wallet, error) {
	w.Cents -= in.GetCents()
	return w, nil
}

// newCustomer creates a wallet with a key from the sequence.
func newCustomer(ctx context.Context, runner txn.Runner, numbers *postgres.Sequence) error {
	id, err := numbers.Next(ctx)
	if err != nil {
		return err
	}
	_, err = txn.Do(ctx, runner, shop.WalletCreate(&shop.Wallet{Id: id}).Final()) // a retry draws another id
	return err
}

func TestImportedShop(t *testing.T) {
	dsn := platformtest.Database(t)
	db, err := pgxpool.New(t.Context(), dsn)
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	if _, err := db.Exec(t.Context(), shopTables); err != nil {
		t.Fatal(err)
	}
	ask := func(sql string) (answer string) {
		t.Helper()
		if err := db.QueryRow(t.Context(), sql).Scan(&answer); err != nil {
			t.Fatal(err)
		}
		return answer
	}
	before := ask(shape)

	// Customers buy continuously. A purchase holds the read lock, and the cutover takes the write
	// lock.
	var (
		cutOver sync.RWMutex
		runner  txn.Runner
		sold    [2]atomic.Int64 // before and after
		all     sync.WaitGroup
		bought  = make(chan int)
	)
	ctx, stop := context.WithCancel(t.Context())
	defer all.Wait()
	defer stop()
	for customer := 1; customer <= customers; customer++ {
		all.Go(func() {
			r := rand.New(rand.NewPCG(1, uint64(customer)))
			for ctx.Err() == nil {
				product, pieces := r.IntN(products)+1, r.IntN(3)+1
				cutOver.RLock()
				var err error
				var phase int
				if runner == nil {
					err = buyBefore(t.Context(), db, customer, product, pieces)
				} else {
					phase, err = 1, buy(t.Context(), runner, customer, product, pieces)
				}
				cutOver.RUnlock()
				if err != nil {
					t.Errorf("customer %d: %v", customer, err)
					stop()
					return
				}
				sold[phase].Add(int64(pieces))
				select {
				case bought <- customer:
				default:
				}
			}
		})
	}
	// everybody waits until each customer has made five more purchases.
	everybody := func() {
		t.Helper()
		for times := map[int]int{}; len(times) < customers || slices.Min(slices.Collect(maps.Values(times))) < 5; {
			select {
			case customer := <-bought:
				times[customer]++
			case <-ctx.Done():
				t.FailNow()
			}
		}
	}

	target, err := pg.Open(pg.Config{DSN: dsn, Mappings: []rkcyimpl.Mapping{shop.StockMapping(), shop.WalletMapping()}})
	if err != nil {
		t.Fatal(err)
	}
	defer target.Close()
	p := platformtest.Start(t, platformtest.Config{DSN: dsn, Application: platform.Application{
		Name:       "shop",
		Functions:  []txn.Function{purchase},
		Migrations: fstest.MapFS{}, // the tables exist
		Concerns: []platform.Concern{
			shop.NewStock(shopStocks{}),
			shop.NewWallet(shopWallets{}),
		},
	}})
	everybody()
	cutOver.Lock()
	// rkcy guard
	if err := pg.Grant(t.Context(), dsn, pg.Guards([]rkcyimpl.Mapping{shop.StockMapping(), shop.WalletMapping()}, "")); err != nil {
		t.Error(err)
	}
	runner = p
	cutOver.Unlock()
	if err := buyBefore(t.Context(), db, 1, 1, 1); err == nil ||
		!strings.Contains(err.Error(), "UPDATE of table stock is reserved for the Concern shop_stock") {
		t.Errorf("the old code was not blocked by the guard: %v", err)
	}
	for _, statement := range []string{
		"DELETE FROM shop.wallet", "INSERT INTO shop.wallet VALUES (77, 1)", "DELETE FROM shop.stock",
		"TRUNCATE shop.visit, shop.wallet",
	} {
		if _, err := db.Exec(t.Context(), statement); err == nil {
			t.Errorf("%s is not refused", statement)
		}
	}
	if _, err := db.Exec(t.Context(), "UPDATE shop.stock SET shelf = 'b2'"); err != nil {
		t.Errorf("a column that the platform does not have: %v", err)
	}
	everybody()
	numbers, err := postgres.OpenSequence(dsn, "shop.wallet_id_seq")
	if err != nil {
		t.Fatal(err)
	}
	defer numbers.Close()
	for range 3 {
		if err := newCustomer(t.Context(), p, numbers); err != nil {
			t.Errorf("a new customer: %v", err)
		}
	}
	if _, err := txn.Do(t.Context(), p, shop.WalletDelete(shop.WalletKey{Id: 1})); txn.CodeOf(err) != errcode.FailedPrecondition {
		t.Errorf("deleting a wallet that a visit refers to: %v", err)
	}
	p.StopStorage() // the shop continues without PostgreSQL
	everybody()
	p.StartStorage()
	everybody()
	stop()
	all.Wait()
	p.Verify()

	total := sold[0].Load() + sold[1].Load()
	want := fmt.Sprint(products*100000-total, " ", customers*1000000-10*total)
	if have := ask("SELECT (SELECT sum(amount) FROM shop.stock) || ' ' || (SELECT sum(cents) FROM shop.wallet)"); have != want {
		t.Errorf("the tables have %s, want %s after %d pieces were sold before and %d after", have, want, sold[0].Load(), sold[1].Load())
	}
	if have := ask("SELECT string_agg(DISTINCT shelf, ' ') FROM shop.stock"); have != "b2" {
		t.Errorf("the column of others has %s", have)
	}
	if _, err := pg.Eject(t.Context(), target, nil); err != nil {
		t.Fatal(err)
	}
	if after := ask(shape); after != before {
		t.Errorf("the tables are\n%s\nand were\n%s", after, before)
	}
	if err := buyBefore(t.Context(), db, 1, 1, 1); err != nil {
		t.Error(err)
	}
}
