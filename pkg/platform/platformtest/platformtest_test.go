package platformtest_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"sync"
	"testing"
	"testing/fstest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/event"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/saga"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

func TestMain(m *testing.M) { os.Exit(platformtest.Main(m)) }

// rules implements the account handlers.
type rules struct{}

func (rules) Credit(_ concern.Context, a *account.Account, in *account.Amount) (*account.Account, error) {
	a.Balance += in.GetValue()
	return a, nil
}

func (rules) Debit(_ concern.Context, a *account.Account, in *account.Amount) (*account.Account, error) {
	a.Balance -= in.GetValue()
	if a.Balance < 0 {
		return nil, txn.Errorf(errcode.FailedPrecondition, "%s has too little", a.GetId())
	}
	return a, nil
}

// stocks implements the stock handlers.
type stocks struct{}

func (stocks) Take(_ concern.Context, s *saga.Stock, in *saga.Order) (*saga.Stock, error) {
	s.Pieces -= in.GetPieces()
	if s.Pieces < 0 {
		return nil, txn.Errorf(errcode.FailedPrecondition, "too few")
	}
	return s, nil
}

func (stocks) Return(_ concern.Context, s *saga.Stock, in *saga.Order) (*saga.Stock, error) {
	s.Pieces += in.GetPieces()
	return s, nil
}

func (stocks) Reserve(concern.Context, *saga.Stock, *saga.Order) (*saga.Reservation, error) {
	return &saga.Reservation{}, nil
}

func (stocks) Cancel(_ concern.Context, s *saga.Stock, _ *saga.Reservation) (*saga.Stock, error) {
	return s, nil
}

func (stocks) Count(_ concern.Context, s *saga.Stock, _ *saga.Order) (*saga.Stock, error) {
	return s, nil
}

func (stocks) Buy(ctx concern.Call, _ *saga.Stock, _ *saga.Order) (*saga.Reservation, error) {
	return &saga.Reservation{Code: fmt.Sprint("call ", ctx.Attempt())}, nil
}

func (stocks) SendBack(concern.Call, *saga.Stock, *saga.Order) (*saga.Reservation, error) {
	return &saga.Reservation{}, nil
}

func application() platform.Application {
	migration := []byte("-- +goose Up\n")
	for _, name := range []string{"account/account", "saga/saga"} {
		tables, err := os.ReadFile("../../../internal/tool/codegen/testdata/golden/" + name + ".rkcy.sql")
		if err != nil {
			panic(err)
		}
		migration = append(migration, tables...)
	}
	return platform.Application{
		Name: "bank",
		Concerns: []platform.Concern{
			account.NewAccount(rules{}),
			saga.NewStock(stocks{}),
		},
		Functions:  []txn.Function{purchase, delivery},
		Migrations: fstest.MapFS{"00001_tables.sql": {Data: migration}},
	}
}

// purchase takes a piece of a stock, and buys more from the supplier.
var purchase = txn.NewSaga("bank.Purchase", func(s txn.Saga, in *saga.Stock) (*saga.Reservation, error) {
	saga.Stocks(s).Take(in.GetId(), &saga.Order{Pieces: 1})
	return saga.Stocks(s).Buy(in.GetId(), &saga.Order{Pieces: in.GetPieces()}).Get()
})

// delivery waits until an account has the given balance, and creates a stock with the same key an hour later.
var delivery = txn.NewSaga("bank.Delivery", func(s txn.Saga, in *account.Account) (*saga.Stock, error) {
	paid := func(a *account.Account) bool { return a.GetBalance() >= in.GetBalance() }
	if _, err := txn.Await(s, account.AccountRead(in.GetId()), 24*time.Hour, paid); err != nil {
		return nil, err
	}
	if err := s.Sleep(time.Hour); err != nil {
		return nil, err
	}
	return saga.Stocks(s).Create(&saga.Stock{Id: in.GetId()}).Get()
})

// forKeys returns a transaction with the steps that step returns for the keys 0 to n-1.
func forKeys[R proto.Message](n int, step func(key string) txn.TypedStep[R]) txn.Step {
	var steps []txn.Step
	for i := range n {
		steps = append(steps, step(fmt.Sprint(i)).Step)
	}
	return txnfunc.List(steps...).Step
}

func amount(n int64) *account.Amount { return &account.Amount{Value: n} }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// open creates n accounts with a balance of 100.
func open(t *testing.T, p *platformtest.Platform, n int) {
	t.Helper()
	_, err := p.Run(within(t), forKeys(n, func(key string) txn.TypedStep[*account.Account] {
		return account.AccountCreate(&account.Account{Id: key, Balance: 100})
	}))
	must(t, err)
}

func within(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return ctx
}

func transfer(ctx context.Context, p *platformtest.Platform, from, to string, n int64) error {
	_, err := txn.Do(ctx, p, txnfunc.List(account.AccountDebit(from, amount(n)).Step, account.AccountCredit(to, amount(n)).Step))
	return err
}

func balance(a *account.Account) int64 { return a.GetBalance() }

func sum(p *platformtest.Platform) int64 { return platformtest.Sum(p, account.AccountConcern, balance) }

func TestPlatform(t *testing.T) {
	began := time.Now()
	p := platformtest.Start(t, platformtest.Config{Application: application()})
	t.Logf("started in %v", time.Since(began))
	open(t, p, 2)
	must(t, transfer(within(t), p, "0", "1", 30))
	if err := transfer(within(t), p, "0", "1", 300); txn.CodeOf(err) != errcode.FailedPrecondition {
		t.Error(err)
	}
	p.Verify()
	stored := p.Stored(account.AccountConcern)
	if len(stored) != 2 || !proto.Equal(stored["0"], &account.Account{Id: "0", Balance: 70}) || sum(p) != 200 {
		t.Errorf("stored %v, in all %d", stored, sum(p))
	}
	_, err := txn.Do(within(t), p, account.AccountDelete("0"))
	must(t, err)
	p.Verify()
	if got := p.Committed(account.AccountConcern); len(got) != 1 || sum(p) != 130 {
		t.Errorf("committed %v", got)
	}
	r, err := http.NewRequestWithContext(within(t), http.MethodGet, p.HTTP()+"/healthz", nil)
	must(t, err)
	answer, err := http.DefaultClient.Do(r)
	must(t, err)
	must(t, answer.Body.Close())
}

func TestDatabase(t *testing.T) {
	p := platformtest.Start(t, platformtest.Config{Application: application(), DSN: platformtest.Database(t)})
	open(t, p, 3)
	p.StopStorage()
	must(t, transfer(within(t), p, "0", "1", 30))
	if got := p.Committed(account.AccountConcern)["0"].(*account.Account).GetBalance(); got != 70 {
		t.Errorf("%d", got)
	}
	p.StartStorage()
	p.Verify()
	if got := p.Stored(account.AccountConcern); len(got) != 3 || !proto.Equal(got["0"], &account.Account{Id: "0", Balance: 70}) {
		t.Errorf("stored %v", got)
	}
}

// After a restart, only an instance that exists and has not been preloaded needs the database.
func TestReadsWithoutDatabaseAfterRestart(t *testing.T) {
	for _, c := range []struct {
		cold bool
		want errcode.Code
	}{{cold: false, want: 0}, {cold: true, want: errcode.Unavailable}} {
		p := platformtest.Start(t, platformtest.Config{Application: application(), Processors: 1, DisablePreload: c.cold})
		const accounts = 200 // more than there are attempts, so that each can read one that no other has loaded
		open(t, p, accounts)
		p.Verify()
		p.Processors[0].Stop()
		p.StartProcessor()
		for i := 0; ; i++ {
			p.StopStorage()
			_, existing := txn.Do(within(t), p, account.AccountRead(fmt.Sprint(i)))
			_, missing := txn.Do(within(t), p, account.AccountCredit("missing", amount(1)))
			p.StartStorage()
			if txn.CodeOf(existing) == c.want && txn.CodeOf(missing) == errcode.NotFound {
				break
			}
			if i == accounts-1 {
				t.Fatalf("%+v: an existing account: %v; a missing one: %v", c, existing, missing)
			}
			time.Sleep(100 * time.Millisecond) // for the scans
		}
	}
}

func TestCreateNeedsNoDatabaseOnceKeysAreScanned(t *testing.T) {
	p := platformtest.Start(t, platformtest.Config{Application: application(), Processors: 1, DisablePreload: true})
	open(t, p, 1)
	p.Verify()
	p.Processors[0].Stop()
	p.StartProcessor()
	ctx := within(t)
	create := func(key string) error {
		_, err := txn.Do(ctx, p, account.AccountCreate(&account.Account{Id: key}))
		return err
	}
	for err := errors.ErrUnsupported; err != nil; time.Sleep(100 * time.Millisecond) {
		p.StopStorage()
		if err := create("0"); txn.CodeOf(err) != errcode.Unavailable && txn.CodeOf(err) != errcode.AlreadyExists {
			t.Fatalf("creating an account that exists: %v", err)
		}
		if err = create("new"); err != nil && txn.CodeOf(err) != errcode.Unavailable {
			t.Fatal(err)
		}
		p.StartStorage()
	}
	p.Verify()
}

func TestInject(t *testing.T) {
	p := platformtest.Start(t, platformtest.Config{Application: application()})
	open(t, p, 2)
	closed := p.Inject(account.AccountConcern, "Credit", func(concern.Context) error {
		return txn.Errorf(errcode.Unavailable, "closed today")
	})
	if err := transfer(within(t), p, "0", "1", 1); txn.CodeOf(err) != errcode.Unavailable {
		t.Error(err)
	}
	closed()
	must(t, transfer(within(t), p, "0", "1", 1))
	broken := p.Inject(account.AccountConcern, "Debit", func(ctx concern.Context) error {
		if ctx.Key() == "1" {
			panic("the test says so")
		}
		return nil
	})
	if err := transfer(within(t), p, "1", "0", 1); txn.CodeOf(err) != errcode.Internal {
		t.Error(err)
	}
	must(t, transfer(within(t), p, "0", "1", 1))
	broken()
	p.Inject(account.AccountConcern, txn.CommandCreate, func(concern.Context) error { return txn.Errorf(errcode.Aborted, "no more") })
	if _, err := txn.Do(within(t), p, account.AccountCreate(&account.Account{Id: "x"})); txn.CodeOf(err) != errcode.Aborted {
		t.Error(err)
	}
	p.Verify()
	if sum(p) != 200 {
		t.Error("money was lost or made")
	}
}

// An external call is retried unless it fails permanently, in which case the saga is compensated.
func TestExternalCallIsRetriedOrCompensated(t *testing.T) {
	p := platformtest.Start(t, platformtest.Config{Application: application()})
	_, err := txn.Do(within(t), p, saga.StockCreate(&saga.Stock{Id: "a", Pieces: 9}))
	must(t, err)
	buy := func() (*saga.Reservation, error) {
		return txn.Do(within(t), p, txn.Invoke[*saga.Reservation](purchase, &saga.Stock{Id: "a", Pieces: 7}))
	}
	away := 2
	p.Inject(saga.StockConcern, "Buy", func(concern.Context) error {
		away--
		if away >= 0 {
			return txn.Errorf(errcode.Unavailable, "the supplier is away")
		}
		return nil
	})
	if r, err := buy(); err != nil || r.GetCode() != "call 3" {
		t.Errorf("%v %v", r, err)
	}
	p.Inject(saga.StockConcern, "Buy", func(concern.Context) error { return txn.Errorf(errcode.FailedPrecondition, "sold out") })
	if _, err := buy(); txn.AsError(err).Details[errdetail.Saga] != errdetail.SagaCompensated {
		t.Error(err)
	}
	p.Verify()
	if got := p.Stored(saga.StockConcern)["a"].(*saga.Stock).GetPieces(); got != 8 {
		t.Errorf("%d pieces", got)
	}
}

// load runs transfers between accounts until stop is called, which returns the number that
// succeeded.
func load(t *testing.T, p *platformtest.Platform, accounts int) (stop func() (succeeded int)) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var mu sync.Mutex
	n := 0
	var wg sync.WaitGroup
	for worker := range 4 {
		wg.Go(func() {
			for i := worker; ctx.Err() == nil; i++ {
				asked, done := context.WithTimeout(t.Context(), 30*time.Second)
				err := transfer(asked, p, fmt.Sprint(i%accounts), fmt.Sprint((i+1+worker)%accounts), 1)
				done()
				if err == nil {
					mu.Lock()
					n++
					mu.Unlock()
				}
			}
		})
	}
	return func() int {
		cancel()
		wg.Wait()
		return n
	}
}

// Transactions move between processors only if the test asks for several active ones.
func TestSecondProcessorIsStandbyByDefault(t *testing.T) {
	for _, active := range []int{0, 2} {
		t.Run(fmt.Sprint("ActiveProcessors=", active), func(t *testing.T) {
			p := platformtest.Start(t, platformtest.Config{Application: application(), Processors: 2, ActiveProcessors: active})
			const accounts = 5
			open(t, p, accounts)
			for i := 1; i < accounts; i++ {
				must(t, transfer(within(t), p, "0", fmt.Sprint(i), 1))
			}
			p.Idle()
			if hops := p.Hops(); (hops > 0) != (active == 2) {
				t.Errorf("%d visits have moved between the processors", hops)
			}
		})
	}
}

// Under load, one processor is killed, another is frozen and thawed, and the broker and database
// are briefly unavailable. The total balance must not change.
func TestFailuresConserveBalance(t *testing.T) {
	p := platformtest.Start(t, platformtest.Config{Application: application(), Processors: 2, ActiveProcessors: 2})
	const accounts = 5
	open(t, p, accounts)
	step := func(name string, fault func()) {
		t.Helper()
		stop := load(t, p, accounts)
		fault()
		must(t, transfer(within(t), p, "0", "1", 1)) // the platform still makes progress
		must(t, transfer(within(t), p, "1", "2", 1))
		if n := stop(); n == 0 {
			t.Errorf("%s: nothing succeeded", name)
		}
		p.Verify()
		if got := sum(p); got != 100*accounts {
			t.Errorf("%s: there is %d", name, got)
		}
	}
	step("freeze", func() {
		p.Processors[0].Freeze()
		// Other processors take over all its partitions.
		for i := range accounts {
			_, err := txn.Do(within(t), p, account.AccountRead(fmt.Sprint(i)))
			must(t, err)
		}
		p.Processors[0].Thaw()
	})
	step("kill", func() {
		p.Processors[1].Kill()
		p.StartProcessor()
	})
	step("stop", func() { p.Processors[2].Stop() })
	step("broker", func() {
		p.PauseBroker()
		asked, done := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer done()
		if err := transfer(asked, p, "3", "4", 1); err == nil {
			t.Error("a transfer without a broker")
		}
		p.ResumeBroker()
	})
	step("storage", func() {
		// The broker's pause can still cause a takeover, which empties the cache.
		for ctx := within(t); ; p.StartStorage() {
			must(t, transfer(ctx, p, "3", "4", 1))
			p.StopStorage()
			if err := transfer(ctx, p, "3", "4", 1); txn.CodeOf(err) != errcode.Unavailable {
				must(t, err)
				break
			}
		}
		p.StartStorage()
	})
}

func TestClock(t *testing.T) {
	clock := platformtest.NewClock(time.Date(2001, time.February, 3, 4, 5, 6, 7_000_000, time.UTC))
	p := platformtest.Start(t, platformtest.Config{Application: application(), Clock: clock})
	open(t, p, 2)
	seen := make(chan time.Time, 1)
	remove := p.Inject(account.AccountConcern, "Credit", func(ctx concern.Context) error {
		seen <- ctx.EffectiveTime()
		return nil
	})
	must(t, transfer(within(t), p, "0", "1", 1))
	if got := <-seen; !got.Equal(clock.Now()) {
		t.Errorf("the effective time is %v", got)
	}
	remove()

	// A scheduled call waits until the test advances the clock.
	remove = p.Inject(account.AccountConcern, "Credit", func(ctx concern.Context) error {
		seen <- ctx.EffectiveTime()
		return nil
	})
	credit := account.AccountCredit("1", amount(1)).At(clock.Now().Add(5 * time.Minute))
	_, err := txn.Do(within(t), p, txn.ScheduleCall(account.AccountConcern, "1", "bonus", credit))
	must(t, err)
	p.Idle() // Idle does not wait for timers
	if len(seen) > 0 || len(p.Waiting()) != 1 {
		t.Fatalf("it did not wait: %v", p.Waiting())
	}
	clock.Advance(5 * time.Minute)
	<-seen
	remove()
	p.Idle()

	// A failed compensation is retried when the clock reaches its retry time.
	_, err = txn.Do(within(t), p, txnfunc.List(saga.StockCreate(&saga.Stock{Id: "a", Pieces: 1}).Step,
		saga.StockCreate(&saga.Stock{Id: "b"}).Step))
	must(t, err)
	var tries sync.WaitGroup
	tries.Add(2)
	refused := 0
	p.Inject(saga.StockConcern, "Return", func(concern.Context) error {
		refused++
		if refused > 2 {
			return nil
		}
		tries.Done()
		return txn.Errorf(errcode.FailedPrecondition, "not yet")
	})
	one := &saga.Order{Pieces: 1}
	done := make(chan error, 1)
	go func() {
		_, err := txn.Do(within(t), p, txnfunc.SagaList(saga.StockTake("a", one).Step, saga.StockTake("b", one).Step))
		done <- err
	}()
	ended := false
	for !ended {
		select {
		case err := <-done:
			ended = true
			if e := txn.AsError(err); e == nil || e.Details[errdetail.Saga] != errdetail.SagaCompensated {
				t.Error(err)
			}
		default:
			clock.Advance(50 * time.Millisecond)
			p.Idle()
		}
	}
	tries.Wait()
	p.Verify()
}

// A saga that waits continues after a signal and after the clock has advanced, although its processor is killed.
func TestSagaAwaitsSignalAndSleeps(t *testing.T) {
	clock := platformtest.NewClock(time.Time{})
	p := platformtest.Start(t, platformtest.Config{Application: application(), Clock: clock, Processors: 2, ActiveProcessors: 2})
	open(t, p, 2)
	_, err := txn.Submit(within(t), p, txn.Invoke[*saga.Stock](delivery, &account.Account{Id: "1", Balance: 150}))
	must(t, err)
	delivered := func() bool {
		p.Idle()
		return p.Committed(saga.StockConcern)["1"] != nil
	}
	p.Idle()
	clock.Advance(2 * time.Hour)
	if delivered() || len(p.Waiting()) != 1 {
		t.Fatalf("the saga does not wait for the payment: %v", p.Waiting())
	}
	p.Processors[0].Kill()
	must(t, transfer(within(t), p, "0", "1", 50))
	paid := clock.Now()
	for ctx := within(t); !delivered(); clock.Advance(10 * time.Minute) {
		must(t, ctx.Err())
	}
	if slept := clock.Now().Sub(paid); slept < time.Hour || slept > 12*time.Hour {
		t.Errorf("delivered %v after the payment", slept)
	}
	p.Verify()
}

func TestConfig(t *testing.T) {
	if err := (platformtest.Config{}).Validate(); err == nil {
		t.Error("a platform without an application")
	}
	app := application()
	app.Migrations = nil
	for name, c := range map[string]struct {
		cfg  platformtest.Config
		want string
	}{
		"negative":      {platformtest.Config{Application: app, Partitions: -1}, "negative"},
		"no migrations": {platformtest.Config{Application: app, DSN: "postgres://x/y"}, "no migrations"},
		"unknown config": {platformtest.Config{Application: app, Configs: map[string][]proto.Message{"limits": nil}},
			`no config Concern "limits"`},
		"as it has to be ": {platformtest.Config{Application: app}, ""},
	} {
		err := c.cfg.Validate()
		if c.want == "" && err != nil || c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// bills implements bill handlers that publish an event on payment.
type bills struct{}

func (bills) Pay(ctx concern.Context, b *event.Bill, in *event.Payment) (*event.Bill, error) {
	ctx.Publish(&event.BillPaid{BillId: b.GetId(), Cents: in.GetCents()})
	b.Paid += in.GetCents()
	if b.Paid > b.GetCents() {
		return nil, txn.Errorf(errcode.FailedPrecondition, "%s is paid", b.GetId())
	}
	return b, nil
}

func (bills) Show(_ concern.Context, b *event.Bill, _ *event.Payment) (*event.Bill, error) {
	return b, nil
}

// Only committed events are published, exactly once and in order per instance, despite processor
// failures.
func TestEvents(t *testing.T) {
	tables, err := os.ReadFile("../../../internal/tool/codegen/testdata/golden/event/event.rkcy.sql")
	must(t, err)
	p := platformtest.Start(t, platformtest.Config{Processors: 2, ActiveProcessors: 2, Application: platform.Application{
		Name: "billing", Concerns: []platform.Concern{event.NewBill(bills{})},
		Migrations: fstest.MapFS{"00001_tables.sql": {Data: append([]byte("-- +goose Up\n"), tables...)}},
	}})
	const n, each = 4, 30
	_, err = p.Run(within(t), forKeys(n, func(key string) txn.TypedStep[*event.Bill] {
		return event.BillCreate(&event.Bill{Id: key, Cents: 1 << 40})
	}))
	must(t, err)
	var paying sync.WaitGroup
	for i := range n {
		paying.Go(func() {
			for j := range each {
				steps := []txn.Step{event.BillPay(fmt.Sprint(i), &event.Payment{Cents: int64(j)}).Step}
				if j%5 == 4 { // add a second instance, which rejects the transaction
					steps = append(steps, event.BillPay(fmt.Sprint((i+1)%n), &event.Payment{Cents: 1 << 50}).Step)
				}
				if _, err := txn.Do(within(t), p, txnfunc.List(steps...)); (err != nil) != (j%5 == 4) {
					t.Errorf("payment %d: %v", j, err)
				}
			}
		})
	}
	paying.Wait()
	p.Processors[0].Kill()
	_, err = txn.Do(within(t), p, event.BillPay("0", &event.Payment{Cents: each}))
	must(t, err)
	p.Verify()
	next := map[string]int64{}
	for _, m := range p.Events("shop.bills") {
		paid := m.(*event.BillPaid)
		if paid.GetCents() != next[paid.GetBillId()] {
			t.Errorf("%v, and %d is next", paid, next[paid.GetBillId()])
		}
		next[paid.GetBillId()]++
		if next[paid.GetBillId()]%5 == 4 && paid.GetCents() < each-1 {
			next[paid.GetBillId()]++
		}
	}
	if next["0"] != each+1 || next["1"] != each {
		t.Errorf("published up to %v", next)
	}
}

// A version is an ETag, so one of a deleted instance must not match its successor, wherever the deletion is remembered.
func TestVersionOfDeletedInstanceNeverMatches(t *testing.T) {
	p := platformtest.Start(t, platformtest.Config{Application: application(), Processors: 1})
	ctx := within(t)
	create := account.AccountCreate(&account.Account{Id: "a"})
	first, err := p.Run(ctx, create.Step)
	must(t, err)
	versions := []uint64{first.Version}
	takeOver := func() {
		p.Processors[len(p.Processors)-1].Stop()
		p.StartProcessor()
	}
	for _, c := range []struct {
		name   string
		forget func()
	}{
		{"at once", func() {}},
		{"in the database", p.Verify},
		{"after a takeover", func() { p.Verify(); takeOver() }},
		{"in the filter", func() {
			p.Verify()
			takeOver()
			for err := errors.ErrUnsupported; err != nil; time.Sleep(100 * time.Millisecond) { // until the scan has ended
				p.StopStorage()
				_, err = txn.Do(ctx, p, account.AccountCreate(&account.Account{Id: "new"}))
				if err != nil && txn.CodeOf(err) != errcode.Unavailable {
					t.Fatal(err)
				}
				p.StartStorage()
			}
		}},
	} {
		_, err := txn.Do(ctx, p, account.AccountDelete("a"))
		must(t, err)
		c.forget()
		created, err := p.Run(ctx, create.Step)
		must(t, err)
		_, err = txn.Do(ctx, p, account.AccountCredit("a", amount(1)).Require(&txn.Precondition{Versions: versions}))
		if txn.CodeOf(err) != errcode.FailedPrecondition {
			t.Errorf("%s: version %d follows %v, and their precondition gives %v", c.name, created.Version, versions, err)
		}
		versions = append(versions, created.Version)
	}
}
