package concerntest_test

import (
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// escrow debits alice, waits up to a day for the account "approval" to be credited, and pays bob two hours later.
var escrow = txn.NewSaga("bank.Escrow", func(s txn.Saga, in *account.Amount) (*account.Account, error) {
	txn.Call(s, account.AccountDebit("alice", in).CompensatedBy("Credit"))
	approved := func(a *account.Account) bool { return a.GetBalance() > 0 }
	if _, err := txn.Await(s, account.AccountRead("approval"), 24*time.Hour, approved); err != nil {
		return nil, err
	}
	for range 2 {
		if err := s.Sleep(time.Hour); err != nil {
			return nil, err
		}
	}
	return txn.Call(s, account.AccountCredit("bob", in).WithoutCompensation()).Get()
})

func escrowStep() txn.TypedStep[*account.Account] {
	return txn.Invoke[*account.Account](escrow, amount(3))
}

func TestStartFunction(t *testing.T) {
	r := newRunner(t)
	concerntest.Start(t, r, payStep(3)).Returns(alice(7)).Calls(`account "bob" Credit`, `account "alice" Debit`)
	concerntest.Start(t, r, payStep(8)).Rejected(errcode.FailedPrecondition, "too little").
		Calls(`account "bob" Credit`, `account "alice" Debit: FAILED_PRECONDITION`)
	wantBalances(t, r, 7, 3)
	if got, err := concerntest.Start(t, r, account.AccountRead("bob")).Calls(`account "bob" read`).Result(); err != nil ||
		got.GetBalance() != 3 {
		t.Errorf("got %v, %v", got, err)
	}
	concerntest.Start(t, r, account.AccountRead("")).Rejected(errcode.InvalidArgument, "key is empty").Calls()
}

// The runner replays a function only for its first calls. The later calls must not overtake them.
func TestLongFunctionKeepsOrderOfCalls(t *testing.T) {
	long := txn.NewFunction("bank.Long", func(tx txn.Tx, in *account.Amount) (*account.Account, error) {
		for range 300 {
			account.Accounts(tx).Credit("bob", in)
		}
		return account.Accounts(tx).Debit("bob", amount(300)).Get()
	})
	concerntest.Start(t, newRunner(t, long), txn.Invoke[*account.Account](long, amount(1))).Returns(&account.Account{Id: "bob"})
}

func TestCallsHideGeneratedKeys(t *testing.T) {
	open := txn.NewSaga("bank.Open", func(s txn.Saga, in *account.Amount) (*account.Account, error) {
		key := s.NewKey()
		account.Accounts(s).Create(&account.Account{Id: key})
		return txn.Call(s, account.AccountCredit(key, in).WithoutCompensation()).Get()
	})
	concerntest.Start(t, newRunner(t, open), txn.Invoke[*account.Account](open, amount(1))).Ok().Calls(
		`account "NEW" create`, `account "NEW" Credit`)
}

func TestSagaContinuesAfterSignalAndSleep(t *testing.T) {
	r := newRunner(t, escrow)
	s := concerntest.Start(t, r, escrowStep()).Waiting().Calls(`account "alice" Debit`, `wait for account "approval"`)
	concerntest.Start(t, r, account.AccountCreate(&account.Account{Id: "approval", Balance: 1})).Ok()
	r.Advance(time.Hour + 59*time.Minute)
	s.Waiting().Calls(`account "alice" Debit`, `wait for account "approval"`, "sleep", "sleep")
	r.Advance(time.Minute)
	s.Returns(&account.Account{Id: "bob", Balance: 3})
	if took := r.Now().Sub(concerntest.Epoch()); took != 2*time.Hour {
		t.Errorf("the saga took %v", took)
	}
}

// Other transactions, even those that change the instance, do not make an Await time out early.
func TestAwaitTimesOutWhenTheClockAdvances(t *testing.T) {
	r := newRunner(t, escrow)
	s := concerntest.Start(t, r, escrowStep())
	if _, err := txn.Do(t.Context(), r, account.AccountCreate(&account.Account{Id: "approval"})); err != nil {
		t.Fatal(err)
	}
	r.Advance(23 * time.Hour)
	s.Waiting()
	r.Advance(time.Hour)
	s.Rejected(errcode.DeadlineExceeded).Calls(`account "alice" Debit: undone`, `wait for account "approval": DEADLINE_EXCEEDED`)
}

func TestRunAdvancesTheClockUntilTheSagaEnds(t *testing.T) {
	r := newRunner(t, escrow)
	if _, err := txn.Do(t.Context(), r, escrowStep()); txn.CodeOf(err) != errcode.DeadlineExceeded ||
		r.Now().Sub(concerntest.Epoch()) != 24*time.Hour {
		t.Errorf("got %v at %v", err, r.Now())
	}
	wantBalances(t, r, 10, 0)
}

func TestNondeterministicSagaFailsTheTest(t *testing.T) {
	runs := int64(0)
	gift := txn.NewSaga("bank.Gift", func(s txn.Saga, _ *account.Amount) (*account.Account, error) {
		runs++
		return txn.Call(s, account.AccountCredit("bob", amount(runs)).WithoutCompensation()).Get()
	})
	said := failure(t, func(t testing.TB) {
		concerntest.Start(t, newRunner(t, gift), txn.Invoke[*account.Account](gift, amount(0)))
	})
	if strings.Count(said, "function bank.Gift is not deterministic") != 1 {
		t.Errorf("got %q", said)
	}
}

// The id of a transaction is public, so it must not determine what the function draws.
func TestRandDoesNotFollowFromTheID(t *testing.T) {
	var drawn uint64
	f := txn.NewFunction("test.Roll", func(tx txn.Tx, in *account.Amount) (*account.Amount, error) {
		drawn = tx.Rand().Uint64()
		return in, nil
	})
	r := concerntest.NewRunner(t, concerntest.Config{
		Concerns: []platform.Concern{enginetest.ListDefinition("list")}, Functions: []txn.Function{f},
	})
	id := concerntest.Start(t, r, txn.Invoke[*account.Amount](f, &account.Amount{})).Ok().ID
	actual := drawn
	guess := &rkcyv1.Visit{Txn: &rkcyv1.Transaction{Id: id[:], Call: &rkcyv1.Step{Function: f.Name}}}
	if out := (txnfunc.Set{f.Name: &f}).Run(guess, nil); out.State != txnfunc.Returned || drawn == actual {
		t.Errorf("a run with only the id drew %d, and the transaction %d: %v", drawn, actual, out.Err)
	}
}
