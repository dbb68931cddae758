package txn_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// handlers implements the commands of the Concern "account".
type handlers struct{}

func (handlers) Credit(_ concern.Context, a *account.Account, in *account.Amount) (*account.Account, error) {
	a.Balance += in.GetValue()
	return a, nil
}

func (handlers) Debit(_ concern.Context, a *account.Account, in *account.Amount) (*account.Account, error) {
	if a.GetBalance() < in.GetValue() {
		return nil, txn.Errorf(errcode.FailedPrecondition, "%s has only %d", a.GetId(), a.GetBalance())
	}
	a.Balance -= in.GetValue()
	return a, nil
}

// quiet stands in for the *testing.T of a test.
type quiet struct{ testing.TB }

func (quiet) Helper() {}

// newBank returns an in-memory runner in which alice has 10 and bob has 0.
func newBank(functions ...txn.Function) *concerntest.Runner {
	r := concerntest.NewRunner(quiet{}, concerntest.Config{
		Concerns: []platform.Concern{account.NewAccount(handlers{})}, Functions: functions,
	})
	r.Put(&account.Account{Id: "alice", Balance: 10}, &account.Account{Id: "bob"})
	return r
}

func printBalances(r txn.Runner) {
	alice, _ := txn.Do(context.Background(), r, account.AccountRead("alice"))
	bob, _ := txn.Do(context.Background(), r, account.AccountRead("bob"))
	fmt.Println("alice:", alice.GetBalance(), "bob:", bob.GetBalance())
}

// A transfer takes effect entirely or not at all. An application declares such a function as an rpc, and the
// generator then writes the calls of NewFunction and Invoke.
func Example() {
	transfer := txn.NewFunction("Transfer", func(tx txn.Tx, amount *account.Amount) (*account.Account, error) {
		accounts := account.Accounts(tx)
		accounts.Debit("alice", amount) // an error that the function ignores aborts the transaction
		return accounts.Credit("bob", amount).Get()
	})
	runner := newBank(transfer)
	for range 2 {
		if _, err := txn.Do(context.Background(), runner, txn.Invoke[*account.Account](transfer, &account.Amount{Value: 7})); err != nil {
			fmt.Println(txn.AsError(err).Message)
		}
		printBalances(runner)
	}
	// Output:
	// alice: 3 bob: 7
	// alice has only 3
	// alice: 3 bob: 7
}

// A function can handle the error of a call. This one opens an account if it does not exist.
func ExampleFuture_Get() {
	deposit := txn.NewFunction("Deposit", func(tx txn.Tx, amount *account.Amount) (*account.Account, error) {
		accounts := account.Accounts(tx)
		carol, err := accounts.Credit("carol", amount).Get()
		if txn.CodeOf(err) == errcode.NotFound {
			return accounts.Create(&account.Account{Id: "carol", Balance: amount.GetValue()}).Get()
		}
		return carol, err
	})
	runner := newBank(deposit)
	for range 2 {
		carol, err := txn.Do(context.Background(), runner, txn.Invoke[*account.Account](deposit, &account.Amount{Value: 5}))
		fmt.Println(carol.GetBalance(), err)
	}
	// Output:
	// 5 <nil>
	// 10 <nil>
}

// The steps of a saga commit one by one. If a later step fails, their compensations undo them.
func ExampleSaga() {
	transfer := txn.NewSaga("SlowTransfer", func(s txn.Saga, amount *account.Amount) (*account.Account, error) {
		txn.Call(s, account.AccountDebit("alice", amount).CompensatedBy("Credit"))
		if err := s.Sleep(72 * time.Hour); err != nil {
			return nil, err
		}
		return txn.Call(s, account.AccountCredit("nobody", amount).CompensatedBy("Debit")).Get()
	})
	runner := newBank(transfer)
	_, err := txn.Do(context.Background(), runner, txn.Invoke[*account.Account](transfer, &account.Amount{Value: 7}))
	fmt.Println(errcode.Name(txn.CodeOf(err)), txn.AsError(err).Details[errdetail.Saga])
	printBalances(runner)
	// Output:
	// NOT_FOUND compensated
	// alice: 10 bob: 0
}

// A saga waits for a signal, which is any transaction that changes the awaited instance. Here, alice matches a gift
// to bob.
func ExampleAwait() {
	match := txn.NewSaga("Match", func(s txn.Saga, amount *account.Amount) (*account.Account, error) {
		received := func(bob *account.Account) bool { return bob.GetBalance() >= amount.GetValue() }
		if _, err := txn.Await(s, account.AccountRead("bob"), 24*time.Hour, received); err != nil {
			return nil, err
		}
		txn.Call(s, account.AccountDebit("alice", amount).CompensatedBy("Credit"))
		return txn.Call(s, account.AccountCredit("bob", amount).CompensatedBy("Debit")).Get()
	})
	ctx, runner, gift := context.Background(), newBank(match), &account.Amount{Value: 4}
	if _, err := txn.Submit(ctx, runner, txn.Invoke[*account.Account](match, gift)); err != nil {
		fmt.Println(err)
	}
	printBalances(runner)
	if _, err := txn.Do(ctx, runner, account.AccountCredit("bob", gift)); err != nil {
		fmt.Println(err)
	}
	printBalances(runner)
	// Output:
	// alice: 10 bob: 0
	// alice: 6 bob: 8
}

// A single command needs no function.
func ExampleDo() {
	_, err := txn.Do(context.Background(), newBank(), account.AccountRead("carol"))
	if e, ok := errors.AsType[*txn.Error](err); ok {
		fmt.Println(errcode.Name(e.Code), e.Details[errdetail.Concern], e.Details[errdetail.Key])
	}
	// Output:
	// NOT_FOUND account carol
}

func ExampleTypedStep_Require() {
	runner := newBank()
	debit := account.AccountDebit("alice", &account.Amount{Value: 1}).Require(&txn.Precondition{Versions: []uint64{1}})
	for range 2 {
		if _, err := txn.Do(context.Background(), runner, debit); err != nil {
			fmt.Println(txn.AsError(err).Message)
		}
	}
	// Output:
	// account "alice" has version 2, but the precondition requires version 1; nothing was done
}

func ExampleErrorf() {
	err := txn.Errorf(errcode.FailedPrecondition, "the purse holds %d, not %d", 3, 5).With(errdetail.Field, "amount")
	fmt.Println(err)
	// Output:
	// FAILED_PRECONDITION: the purse holds 3, not 5 (field=amount)
}

// A transaction schedules a later one. Both take effect, or neither does.
func ExampleScheduleCall() {
	lend := txn.NewFunction("Lend", func(tx txn.Tx, amount *account.Amount) (*account.Account, error) {
		accounts := account.Accounts(tx)
		accounts.ScheduleCall("bob", "repay", account.AccountDebit("bob", amount).At(tx.Now().Add(24*time.Hour)))
		return accounts.Credit("bob", amount).Get()
	})
	runner, step := newBank(lend), txn.Invoke[*account.Account](lend, &account.Amount{Value: 5})
	if _, err := txn.Do(context.Background(), runner, step); err != nil {
		fmt.Println(err)
	}
	printBalances(runner)
	runner.Advance(25 * time.Hour)
	printBalances(runner)
	// Output:
	// alice: 10 bob: 5
	// alice: 10 bob: 0
}

// A retry with the same key gets the original result, and changes nothing.
func ExampleWithIdempotency() {
	runner := newBank()
	for range 2 {
		ctx, err := txn.WithIdempotency(context.Background(), "invoice-17", nil)
		if err != nil {
			fmt.Println(err)
			return
		}
		alice, err := txn.Do(ctx, runner, account.AccountDebit("alice", &account.Amount{Value: 3}))
		fmt.Println(alice.GetBalance(), err)
	}
	// Output:
	// 7 <nil>
	// 7 <nil>
}

func ExampleJoinKey() {
	key := txn.JoinKey("europe", "AC/DC")
	fmt.Println(key)
	fmt.Println(txn.SplitKey(key, 2))
	// Output:
	// europe/AC%2FDC
	// [europe AC/DC] <nil>
}
