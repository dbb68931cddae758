package concerntest_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/event"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/relation"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/saga"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

var update = flag.Bool("update", false, "write testdata/failures")

// rules implements the account handlers. A test makes them impure by setting the field named twice.
type rules struct{ twice func() int64 }

func (r rules) Credit(_ concern.Context, a *account.Account, in *account.Amount) (*account.Account, error) {
	if in.GetValue() == 13 {
		panic("thirteen")
	}
	a.Balance += in.GetValue()
	if r.twice != nil {
		a.Balance += r.twice()
	}
	return a, nil
}

func (rules) Debit(_ concern.Context, a *account.Account, in *account.Amount) (*account.Account, error) {
	a.Balance -= in.GetValue()
	if a.Balance < 0 {
		return nil, txn.Errorf(errcode.FailedPrecondition, "%s has too little", a.GetId()).With(errdetail.Field, "balance")
	}
	return a, nil
}

var (
	accounts  = concerntest.Of(account.NewAccount(rules{}))
	companies = concerntest.Of(relation.NewCompany(nil))
)

func amount(n int64) *account.Amount { return &account.Amount{Value: n} }

func alice(balance int64) *account.Account { return &account.Account{Id: "alice", Balance: balance} }

func TestRun(t *testing.T) {
	given := accounts.Given(alice(10))
	concerntest.Run(t, given, account.AccountDebit("alice", amount(3))).Becomes(alice(7)).Returns(alice(7)).Ok()
	concerntest.Run(t, given, account.AccountDebit("alice", amount(11))).Rejected(errcode.FailedPrecondition, "alice",
		"too little").About("balance")
	concerntest.Run(t, given, account.AccountRead("alice")).Returns(alice(10)).Unchanged()
	concerntest.Run(t, given, account.AccountDelete("alice")).Gone()
	concerntest.Run(t, given, account.AccountCreate(alice(1))).Rejected(errcode.AlreadyExists)
	concerntest.Run(t, given, account.AccountCredit("alice", amount(13))).Rejected(errcode.Internal, "panicked")
	concerntest.Run(t, accounts, account.AccountDebit("alice", amount(0))).Rejected(errcode.NotFound)
	concerntest.Run(t, accounts, account.AccountCreate(alice(1))).Becomes(alice(1))
}

func TestUnique(t *testing.T) {
	one := &relation.Company{Id: "c", Name: "one"}
	two := &relation.Company{Id: "c", Name: "two"}
	concerntest.Run(t, companies, relation.CompanyCreate(one)).Takes("firm_name", "one")
	concerntest.Run(t, companies.Given(one), relation.CompanyUpdate(two, txn.AllFields)).Takes("firm_name", "two").
		Releases("firm_name", "one").Becomes(two)
	concerntest.Run(t, companies.Given(one), relation.CompanyDelete("c")).Releases("firm_name", "one").Gone()
}

// The handler's Context reflects the fixture.
func TestContext(t *testing.T) {
	var seen []string
	d := relation.NewCompany(nil)
	d.ValidateDelete = func(ctx concern.Context, _ proto.Message) error {
		seen = nil
		wages, _ := relation.WagesOf(ctx, "low")
		seen = append(seen, fmt.Sprint(wages.GetMost(), " ", ctx.EffectiveTime().Year(), " ", ctx.Concern(), " ", ctx.Key()))
		return nil
	}
	concerntest.Run(t, concerntest.Of(d).Given(&relation.Company{Id: "c"}).
		WithConfig(relation.NewWagesConfig(nil), &relation.Wages{Grade: "low", Most: 7}).
		At(time.Date(1999, 1, 1, 0, 0, 0, 0, time.UTC)), relation.CompanyDelete("c")).Gone()
	if got := strings.Join(seen, "; "); got != "7 1999 firm c" {
		t.Error(got)
	}
}

// witness is a testing.TB that records failures instead of failing.
type witness struct {
	testing.TB
	said strings.Builder
}

func (w *witness) Helper()         {}
func (w *witness) Log(args ...any) {}
func (w *witness) Errorf(format string, args ...any) {
	fmt.Fprintln(&w.said, strings.TrimSuffix(fmt.Sprintf(format, args...), "\n"))
}

type stopped struct{}

func (w *witness) Fatalf(format string, args ...any) {
	w.Errorf(format, args...)
	panic(stopped{})
}

func (w *witness) Fatal(args ...any) { w.Fatalf("%s", fmt.Sprint(args...)) }

// failure runs f and returns the failure messages that it produced.
func failure(t *testing.T, f func(t testing.TB)) string {
	w := &witness{TB: t}
	func() {
		defer func() {
			if r := recover(); r != nil && r != any(stopped{}) {
				panic(r)
			}
		}()
		f(w)
	}()
	return w.said.String()
}

// Every assertion detects a mismatch and prints a readable message.
func TestAssertionsReportMismatches(t *testing.T) {
	given := accounts.Given(alice(10))
	debit, credit := account.AccountDebit("alice", amount(3)), account.AccountCredit("alice", amount(3))
	tooMuch := account.AccountDebit("alice", amount(11))
	calls := int64(0)
	spoilt := concerntest.Of(account.NewAccount(rules{twice: func() int64 { calls++; return calls }})).Given(alice(10))
	for name, f := range map[string]func(testing.TB){
		"becomes":         func(t testing.TB) { concerntest.Run(t, given, debit).Becomes(alice(8)) },
		"becomes nothing": func(t testing.TB) { concerntest.Run(t, given, account.AccountDelete("alice")).Becomes(alice(10)) },
		"returns":         func(t testing.TB) { concerntest.Run(t, given, debit).Returns(&account.Account{Id: "alice"}) },
		"gone":            func(t testing.TB) { concerntest.Run(t, given, debit).Gone() },
		"unchanged":       func(t testing.TB) { concerntest.Run(t, given, debit).Unchanged() },
		"refused":         func(t testing.TB) { concerntest.Run(t, given, tooMuch).Becomes(alice(0)) },
		"not refused":     func(t testing.TB) { concerntest.Run(t, given, debit).Rejected(errcode.FailedPrecondition) },
		"other code":      func(t testing.TB) { concerntest.Run(t, given, tooMuch).Rejected(errcode.NotFound, "no word") },
		"other field":     func(t testing.TB) { concerntest.Run(t, given, tooMuch).About("value") },
		"not taken": func(t testing.TB) {
			concerntest.Run(t, companies, relation.CompanyCreate(&relation.Company{Id: "c"})).Takes("firm_name", "x")
		},
		"other concern": func(t testing.TB) { concerntest.Run(t, companies, debit) },
		"other key":     func(t testing.TB) { concerntest.Run(t, given, account.AccountDebit("bob", amount(1))) },
		"not pure":      func(t testing.TB) { concerntest.Run(t, spoilt, credit) },

		"function failed": func(t testing.TB) { concerntest.Start(t, newRunner(t), payStep(11)).Ok() },
		"function succeeded": func(t testing.TB) {
			concerntest.Start(t, newRunner(t), payStep(1)).Rejected(errcode.NotFound).Waiting()
		},
		"function other error": func(t testing.TB) {
			concerntest.Start(t, newRunner(t), payStep(11)).Rejected(errcode.FailedPrecondition, "bob")
		},
		"function returns": func(t testing.TB) { concerntest.Start(t, newRunner(t), payStep(1)).Returns(alice(8)) },
		"function calls":   func(t testing.TB) { concerntest.Start(t, newRunner(t), payStep(1)).Calls(`account "alice" Debit`) },
		"function waiting": func(t testing.TB) { _, _ = concerntest.Start(t, newRunner(t, escrow), escrowStep()).Ok().Result() },
		"not deterministic": func(t testing.TB) {
			runs := int64(0)
			f := txn.NewFunction("bank.Gift", func(tx txn.Tx, _ *account.Amount) (*account.Account, error) {
				runs++
				return account.Accounts(tx).Credit("bob", amount(runs)).Get()
			})
			r := newRunner(t, f)
			concerntest.Start(t, r, txn.Invoke[*account.Account](f, amount(0))).Rejected(errcode.Aborted, "bank.Gift")
			if changes := r.Changes(); len(changes) > 0 {
				t.Errorf("it had an effect: %v", changes)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			got := failure(t, f)
			page := filepath.Join("testdata", "failures", strings.ReplaceAll(name, " ", "_")+".txt")
			if *update {
				if err := os.WriteFile(page, []byte(got), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			if want, err := os.ReadFile(page); err != nil || got != string(want) || got == "" {
				t.Errorf("%v\n%s\nwant\n%s", err, got, want)
			}
		})
	}
	calls = 0
	if said := failure(t, func(t testing.TB) { concerntest.Run(t, spoilt.Impure(), credit).Becomes(alice(14)) }); said != "" {
		t.Error(said)
	}
	random := concerntest.Of(account.NewAccount(rules{twice: rand.Int64})).Given(alice(0))
	if said := failure(t, func(t testing.TB) { concerntest.Run(t, random, credit) }); !strings.Contains(said, "not pure") {
		t.Error(said)
	}
}

// Both runs return the same message, so it must be compared as it was after each.
func TestHandlerThatModifiesSharedMessageIsNotPure(t *testing.T) {
	d, shared := account.NewAccount(rules{}), alice(0)
	for i := range d.Commands {
		d.Commands[i].Run = func(concern.Context, proto.Message, proto.Message) (proto.Message, error) {
			shared.Balance++
			return shared, nil
		}
	}
	given, credit := concerntest.Of(d).Given(alice(0)), account.AccountCredit("alice", amount(1))
	if said := failure(t, func(t testing.TB) { concerntest.Run(t, given, credit) }); !strings.Contains(said, "not pure") {
		t.Errorf("the test reported %q", said)
	}
}

// pay moves an amount from alice to bob.
var pay = txn.NewFunction("bank.Pay", func(tx txn.Tx, in *account.Amount) (*account.Account, error) {
	accounts := account.Accounts(tx)
	accounts.Credit("bob", in)
	return accounts.Debit("alice", in).Get()
})

func payStep(n int64) txn.TypedStep[*account.Account] {
	return txn.Invoke[*account.Account](pay, amount(n))
}

func newRunner(t testing.TB, functions ...txn.Function) *concerntest.Runner {
	r := concerntest.NewRunner(t, concerntest.Config{
		Concerns: []platform.Concern{account.NewAccount(rules{})}, Functions: append(functions, pay),
	})
	r.Put(alice(10), &account.Account{Id: "bob"})
	return r
}

func transfer(ctx context.Context, runner txn.Runner, n int64) error {
	_, err := txn.Do(ctx, runner, payStep(n))
	return err
}

// takeBoth returns a saga that takes pieces from the stocks a and b.
func takeBoth(pieces int64) txn.Step {
	order := &saga.Order{Pieces: pieces}
	return txnfunc.SagaList(saga.StockTake("a", order).Step, saga.StockTake("b", order).Step).Step
}

func wantBalances(t *testing.T, r *concerntest.Runner, want ...int64) {
	t.Helper()
	for i, key := range []string{"alice", "bob"} {
		if got := r.Instance(account.AccountConcern, key).(*account.Account).GetBalance(); got != want[i] {
			t.Errorf("%s has %d, not %d", key, got, want[i])
		}
	}
	if got := r.Instances(account.AccountConcern); len(got) != 2 {
		t.Errorf("there are %v", got)
	}
}

func TestRunner(t *testing.T) {
	r := newRunner(t)
	if err := transfer(t.Context(), r, 4); err != nil {
		t.Fatal(err)
	}
	wantBalances(t, r, 6, 4)
	if got := r.Changes(); len(got) != 2 || got[0].Before == nil || got[0].After == nil || len(r.Changes()) != 0 {
		t.Errorf("changes %v", got)
	}
	// A failed transfer changes neither account.
	if err := transfer(t.Context(), r, 40); txn.CodeOf(err) != errcode.FailedPrecondition {
		t.Error(err)
	}
	wantBalances(t, r, 6, 4)
	if got := r.Changes(); len(got) != 0 {
		t.Errorf("a rejected transaction made changes: %v", got)
	}
	for range 2 {
		ctx, err := txn.WithIdempotency(t.Context(), "once", nil)
		if err != nil {
			t.Fatal(err)
		}
		if err := transfer(ctx, r, 1); err != nil {
			t.Error(err)
		}
	}
	wantBalances(t, r, 5, 5)
	if _, err := txn.Do(t.Context(), r, relation.CompanyRead("c")); txn.CodeOf(err) != errcode.Unimplemented {
		t.Error(err)
	}
}

// stocks implements stock handlers whose compensation fails a set number of times.
type stocks struct{ refuse *int }

func (s stocks) Take(_ concern.Context, k *saga.Stock, in *saga.Order) (*saga.Stock, error) {
	k.Pieces -= in.GetPieces()
	if k.Pieces < 0 {
		return nil, txn.Errorf(errcode.FailedPrecondition, "too few")
	}
	return k, nil
}

func (s stocks) Return(_ concern.Context, k *saga.Stock, in *saga.Order) (*saga.Stock, error) {
	if *s.refuse > 0 {
		*s.refuse--
		return nil, txn.Errorf(errcode.FailedPrecondition, "not now")
	}
	k.Pieces += in.GetPieces()
	return k, nil
}

func (s stocks) Reserve(concern.Context, *saga.Stock, *saga.Order) (*saga.Reservation, error) {
	return &saga.Reservation{}, nil
}

func (s stocks) Cancel(_ concern.Context, k *saga.Stock, _ *saga.Reservation) (*saga.Stock, error) {
	return k, nil
}

func (s stocks) Count(_ concern.Context, k *saga.Stock, _ *saga.Order) (*saga.Stock, error) {
	return k, nil
}

func (s stocks) Buy(ctx concern.Call, _ *saga.Stock, in *saga.Order) (*saga.Reservation, error) {
	switch {
	case in.GetPieces() > 100:
		return nil, txn.Errorf(errcode.FailedPrecondition, "too many")
	case *s.refuse > 0:
		*s.refuse--
		return nil, errors.New("the line is busy")
	}
	return &saga.Reservation{Code: fmt.Sprint(in.GetPieces(), " in call ", ctx.Attempt())}, nil
}

func (s stocks) SendBack(ctx concern.Call, _ *saga.Stock, _ *saga.Order) (*saga.Reservation, error) {
	*s.refuse = -len(ctx.Undoes())
	return &saga.Reservation{}, nil
}

// An external call is retried without any real delay.
func TestExternalCallIsRetried(t *testing.T) {
	refuse := 5
	supplier := concerntest.Of(saga.NewStock(stocks{&refuse})).Given(&saga.Stock{Id: "a", Pieces: 5})
	concerntest.Run(t, supplier, saga.StockBuy("a", &saga.Order{Pieces: 7})).Returns(&saga.Reservation{Code: "7 in call 6"}).Unchanged()
	concerntest.Run(t, supplier, saga.StockBuy("a", &saga.Order{Pieces: 101})).Rejected(errcode.FailedPrecondition, "too many")
	if refuse != 0 {
		t.Error("a rejected step was compensated")
	}
	refuse = 1000
	concerntest.Run(t, supplier, saga.StockBuy("a", &saga.Order{Pieces: 7})).Rejected(errcode.Unavailable,
		"did not succeed within 1m30s", "the line is busy")
	if refuse >= 0 {
		t.Error("a purchase with an unknown outcome was not compensated")
	}
	refuse = 0
	concerntest.Run(t, supplier, saga.StockSendBack("a", &saga.Order{})).Ok()
}

// The clock jumps to the next timer, so the test never waits in real time.
func TestRunnerClock(t *testing.T) {
	refuse := 3
	r := concerntest.NewRunner(t, concerntest.Config{Concerns: []platform.Concern{saga.NewStock(stocks{&refuse})}, Impure: true})
	r.Put(&saga.Stock{Id: "a", Pieces: 5}, &saga.Stock{Id: "b"})
	began := r.Now()
	_, err := r.Run(t.Context(), takeBoth(1))
	if e := txn.AsError(err); e == nil || e.Details[errdetail.Saga] != errdetail.SagaCompensated || refuse != 0 {
		t.Errorf("%v, refused %d times too few", err, refuse)
	}
	if got := r.Instance(saga.StockConcern, "a").(*saga.Stock).GetPieces(); got != 5 {
		t.Errorf("%d pieces", got)
	}
	if took := r.Now().Sub(began); took != 700*time.Millisecond { // the sum of three backoffs: 100, 200 and 400 ms
		t.Errorf("undone after %v", took)
	}
	// A request's deadline is relative to the runner's clock.
	r.Advance(1000 * time.Hour)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := txn.Do(ctx, r, saga.StockTake("a", &saga.Order{Pieces: 1})); err != nil {
		t.Error(err)
	}
}

// A saga whose compensation fails permanently is stuck until Retry is called.
func TestRetryResumesStuckSaga(t *testing.T) {
	refuse := 1000
	r := concerntest.NewRunner(t, concerntest.Config{Concerns: []platform.Concern{saga.NewStock(stocks{&refuse})}, Impure: true})
	r.Put(&saga.Stock{Id: "a", Pieces: 5}, &saga.Stock{Id: "b"})
	_, err := r.Run(t.Context(), takeBoth(2))
	e := txn.AsError(err)
	if e == nil || e.Details[errdetail.Saga] != errdetail.SagaStuck {
		t.Fatal(err)
	}
	pieces := func() int64 { return r.Instance(saga.StockConcern, "a").(*saga.Stock).GetPieces() }
	if pieces() != 3 {
		t.Errorf("%d pieces", pieces())
	}
	id, err := txn.ParseID(e.Details[errdetail.TxnID])
	if err != nil {
		t.Fatal(err)
	}
	refuse = 0
	r.Retry(id)
	if pieces() != 5 {
		t.Errorf("%d pieces", pieces())
	}
	r.Retry(id) // the saga is no longer stuck, so this has no effect
	if pieces() != 5 {
		t.Errorf("%d pieces", pieces())
	}
}

// One atomic transaction pays all 10,000 members of a guild.
func TestRunnerPayout(t *testing.T) {
	const members = 10_000
	f := txn.NewFunction("guild.Payout", func(tx txn.Tx, each *account.Amount) (*account.Account, error) {
		guild := account.Accounts(tx).Debit("guild", amount(members*each.GetValue()))
		for i := range members {
			account.Accounts(tx).Credit(fmt.Sprint(i), each)
		}
		return guild.Get()
	})
	r := newRunner(t, f)
	r.Put(&account.Account{Id: "guild", Balance: members + 1})
	for i := range members {
		r.Put(&account.Account{Id: fmt.Sprint(i)})
	}
	payout := func() error {
		_, err := txn.Do(t.Context(), r, txn.Invoke[*account.Account](f, amount(1)))
		return err
	}
	if err := payout(); err != nil {
		t.Fatal(err)
	}
	if err := payout(); txn.CodeOf(err) != errcode.FailedPrecondition {
		t.Errorf("payout that exceeds the balance: %v", err)
	}
	for id, a := range r.Instances(account.AccountConcern) {
		if got := a.(*account.Account).GetBalance(); got != 1 && id != "alice" && id != "bob" {
			t.Fatalf("%s has %d", id, got)
		}
	}
}

// Instances added by Put have the same relations as created ones.
func TestRunnerRelations(t *testing.T) {
	r := concerntest.NewRunner(t, concerntest.Config{Concerns: []platform.Concern{relation.NewCompany(nil), relation.NewEmployee(nil)}})
	r.Configure(relation.NewWagesConfig(nil), &relation.Wages{Grade: "low", Most: 1})
	r.Put(&relation.Employee{Id: "e", CompanyId: "c", Name: "eve"}, &relation.Company{Id: "c", Name: "one"},
		&relation.Employee{Id: "d", CompanyId: "c", Name: "dan"})
	names := func() string {
		children, err := txn.Do(t.Context(), r, indextree.Scan("employee_by_company_id", "c", &rkcyv1.IndexScan{Limit: 100}))
		if err != nil {
			t.Fatal(err)
		}
		return strings.Join(children.GetKeys(), " ")
	}
	if got := names(); got != "d e" {
		t.Error(got)
	}
	do := func(err error) {
		t.Helper()
		if err != nil {
			t.Error(err)
		}
	}
	_, err := txn.Do(t.Context(), r, relation.EmployeeDelete("d"))
	do(err)
	_, err = txn.Do(t.Context(), r, relation.EmployeeCreate(&relation.Employee{Id: "f", CompanyId: "c", Name: "fay"}))
	do(err)
	if got := names(); got != "e f" {
		t.Error(got)
	}
	if _, err = txn.Do(t.Context(), r, relation.CompanyDelete("c")); txn.CodeOf(err) != errcode.FailedPrecondition {
		t.Errorf("a company with employees was deleted: %v", err)
	}
	_, err = txn.Do(t.Context(), r, relation.CompanyCreate(&relation.Company{Id: "x", Name: "one"}))
	if e := txn.AsError(err); e == nil || e.Code != errcode.AlreadyExists || e.Details[errdetail.Constraint] != "firm_name" {
		t.Error(err)
	}
	if said := failure(t, func(t testing.TB) {
		r := concerntest.NewRunner(t, concerntest.Config{Concerns: []platform.Concern{relation.NewCompany(nil)}})
		r.Put(alice(1))
	}); !strings.Contains(said, "golden.account.Account") {
		t.Error(said)
	}
	if said := failure(t, func(t testing.TB) { concerntest.NewRunner(t, concerntest.Config{}) }); !strings.Contains(said, "no Concern") {
		t.Error(said)
	}
}

// bills publishes an event on payment. A payment of 13 publishes a message that is not an event.
type bills struct{ show bool }

func (bills) Pay(ctx concern.Context, b *event.Bill, in *event.Payment) (*event.Bill, error) {
	b.Paid += in.GetCents()
	ctx.Publish(&event.BillPaid{BillId: b.GetId(), Cents: in.GetCents()})
	if in.GetCents() == 13 {
		ctx.Publish(in)
	}
	return b, nil
}

func (s bills) Show(ctx concern.Context, b *event.Bill, _ *event.Payment) (*event.Bill, error) {
	if s.show {
		ctx.Publish(&event.BillPaid{})
	}
	return b, nil
}

func TestPublishes(t *testing.T) {
	bill := &event.Bill{Id: "b", Cents: 100}
	given := concerntest.Of(event.NewBill(bills{show: true})).Given(bill)
	concerntest.Run(t, given, event.BillPay("b", &event.Payment{Cents: 7})).Publishes(&event.BillPaid{BillId: "b", Cents: 7})
	concerntest.Run(t, given, event.BillDelete("b")).Publishes()
	concerntest.Run(t, given, event.BillPay("b", &event.Payment{Cents: 13})).Rejected(errcode.Internal,
		"golden.event.Payment", "(rkcy.v1.event)")
	concerntest.Run(t, given, event.BillShow("b", &event.Payment{})).Rejected(errcode.Internal,
		"Show is read-only and cannot publish golden.event.BillPaid")
	d := event.NewBill(bills{})
	d.Topics = []string{"others"}
	concerntest.Run(t, concerntest.Of(d).Given(bill), event.BillPay("b", &event.Payment{})).Rejected(errcode.Internal, "shop.bills")
	// A transaction publishes the events of all its visits.
	r := concerntest.NewRunner(t, concerntest.Config{Concerns: []platform.Concern{event.NewBill(bills{})}})
	r.Put(bill, &event.Bill{Id: "c"})
	var steps []txn.Step
	for _, id := range []string{"b", "b", "c"} {
		steps = append(steps, event.BillPay(id, &event.Payment{Cents: 1}).Step)
	}
	if _, err := txn.Do(t.Context(), r, txnfunc.List(steps...)); err != nil {
		t.Fatal(err)
	}
	var got []proto.Message
	for _, c := range r.Changes() {
		got = append(got, c.Events...)
	}
	if len(got) != 3 {
		t.Errorf("published %v", got)
	}
}
