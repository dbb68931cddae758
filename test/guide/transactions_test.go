package guide

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/rocketcycle/rocketcycle/examples/recipes"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file tests what docs/guide/transactions.md and sagas.md describe. The functions run in order on one
// platform, where the characters brock and thora start with 100 gold each. TestTransactions checks
// the balances after each.

func gold(n int64) *rpgv1.Funds { return &rpgv1.Funds{Currency: &rpgv1.Currency{Gold: n}} }

func Gift(tx txn.Tx, in *rpgv1.Funds) (*rpgv1.Character, error) {
	characters := rpgv1.Characters(tx)
	characters.DebitFunds("brock", in)
	return characters.CreditFunds("thora", in).Get()
}

// ShareBonus gives 10 gold to every character of Brock's player that has less than 100.
func ShareBonus(tx txn.Tx, _ *emptypb.Empty) (*emptypb.Empty, error) {
	characters := rpgv1.Characters(tx)
	brock, err := characters.Read("brock").Get()
	if err != nil {
		return nil, err
	}
	ids, err := characters.ByPlayerId(brock.PlayerId).Keys().Get() // the key comes from a result
	if err != nil {
		return nil, err
	}
	var reads []txn.Future[*rpgv1.Character]
	for _, id := range ids {
		reads = append(reads, characters.Read(id)) // make all calls before the first Get
	}
	for _, read := range reads {
		c, err := read.Get()
		if err != nil {
			return nil, err
		}
		if c.Currency.Gold < 100 {
			characters.Fund(c.Id, gold(10))
		}
	}
	return &emptypb.Empty{}, nil
}

// Lend credits Thora, and schedules the repayment.
func Lend(tx txn.Tx, in *rpgv1.Funds) (*rpgv1.Character, error) {
	characters := rpgv1.Characters(tx)
	repay := rpgv1.CharacterDebitFunds("thora", in).At(tx.Now().AddDate(0, 0, 7))
	characters.ScheduleCall("thora", "repayment", repay)
	return characters.CreditFunds("thora", in).Get()
}

// Forgive cancels the repayment.
func Forgive(tx txn.Tx, _ *emptypb.Empty) (*rkcyv1.Empty, error) {
	return rpgv1.Characters(tx).CancelCall("thora", "repayment").Get() // not an error if there is no such call
}

// Reward funds a character, and creates it first if necessary.
func Reward(tx txn.Tx, in *rpgv1.Character) (*rpgv1.Character, error) {
	characters := rpgv1.Characters(tx)
	funded, err := characters.Fund(in.Id, gold(1)).Get()
	if txn.CodeOf(err) == errcode.NotFound {
		in.Currency = &rpgv1.Currency{Gold: 1}
		return characters.Create(in).Get()
	}
	return funded, err
}

func Loan(saga txn.Saga, in *rpgv1.Funds) (*rpgv1.Character, error) {
	characters := rpgv1.Characters(saga)
	characters.DebitFunds("brock", in) // its compensation is CreditFunds
	if err := saga.Sleep(time.Second); err != nil {
		return nil, err
	}
	return characters.CreditFunds("thora", in).Get()
}

// Activate has a step without a compensation.
func Activate(saga txn.Saga, in *rpgv1.Character) (*rpgv1.Character, error) {
	return txn.Call(saga, rpgv1.CharacterUpdate(in, "active").WithoutCompensation()).Get()
}

var (
	gift       = txn.NewFunction("guide.Gift", Gift)
	shareBonus = txn.NewFunction("guide.ShareBonus", ShareBonus)
	reward     = txn.NewFunction("guide.Reward", Reward)
	lend       = txn.NewFunction("guide.Lend", Lend)
	forgive    = txn.NewFunction("guide.Forgive", Forgive)
	loan       = txn.NewSaga("guide.Loan", Loan)
	escrow     = txn.NewSaga("guide.Escrow", recipes.Escrow)
	activate   = txn.NewSaga("guide.Activate", Activate)
)

func guideFunctions() []txn.Function {
	current := escrow
	current.Version = 2
	return []txn.Function{gift, shareBonus, reward, lend, forgive, loan, current, activate}
}

// invoke returns a test case that runs a function, and expects an error with the given code, or none if it is 0.
func invoke(f txn.Function, in proto.Message, want errcode.Code) func(context.Context, txn.Runner) error {
	return func(ctx context.Context, runner txn.Runner) error {
		if _, err := runner.Run(ctx, txn.Invoke[*emptypb.Empty](f, in).Step); txn.CodeOf(err) != want {
			return fmt.Errorf("want code %v, got %w", want, err)
		}
		return nil
	}
}

func fromGo(ctx context.Context, runner txn.Runner) error {
	request := &rpgv1.TradeRequest{
		Lhs: &rpgv1.TradeSide{CharacterId: "brock", Currency: &rpgv1.Currency{Gold: 1}}, Rhs: &rpgv1.TradeSide{CharacterId: "thora"},
	}
	trade, err := txn.Do(ctx, runner, rpgv1.RpgServiceTrade(request))
	if err != nil {
		return err // inspect it with txn.CodeOf(err) and txn.AsError(err).Details
	}
	brock, err := txn.Do(ctx, runner, rpgv1.CharacterRead("brock")) // a single command
	if err == nil && !proto.Equal(brock, trade.GetLhs()) {
		err = fmt.Errorf("the trade returned %v, but a read returns %v", trade.GetLhs(), brock)
	}
	return err
}

// signalled starts Escrow, waits until it has taken the funds, and then sends the signal.
func signalled(ctx context.Context, runner txn.Runner) error {
	before, err := txn.Do(ctx, runner, rpgv1.CharacterRead("brock"))
	done := make(chan error, 1)
	go func() { done <- invoke(escrow, gold(3), 0)(ctx, runner) }()
	for now := before; err == nil && proto.Equal(now, before); {
		now, err = txn.Do(ctx, runner, rpgv1.CharacterRead("brock"))
	}
	if err == nil {
		_, err = txn.Do(ctx, runner, rpgv1.CharacterUpdate(&rpgv1.Character{Id: "thora", Active: true}, "active"))
	}
	return errors.Join(err, <-done)
}

func idempotency(ctx context.Context, runner txn.Runner) error {
	for range 2 { // the second one gets the result of the first
		ctx, err := txn.WithIdempotency(ctx, "order-4711", nil)
		if err != nil {
			return err
		}
		if _, err = txn.Do(ctx, runner, rpgv1.CharacterFund("brock", gold(10))); err != nil {
			return err
		}
	}
	ctx, err := txn.WithIdempotency(ctx, "order-4711", nil)
	if err != nil {
		return err
	}
	if _, err = txn.Do(ctx, runner, rpgv1.CharacterFund("brock", gold(11))); txn.CodeOf(err) != errcode.InvalidArgument {
		return fmt.Errorf("another request with the same key should have been refused: %w", err)
	}
	return nil
}

func deadline(ctx context.Context, runner txn.Runner) error {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second) // bounds the work, not only the waiting
	defer cancel()
	_, err := txn.Do(ctx, runner, rpgv1.CharacterFund("brock", gold(10)))
	if e := txn.AsError(err); e != nil && e.Details[errdetail.Outcome] == errdetail.OutcomeUnknown {
		fmt.Println("outcome unknown; check later:", e.Details[errdetail.TxnID]) // rpg txn show ID --wait
	}
	return err
}

func reminder(ctx context.Context, runner txn.Runner) error {
	bonus := rpgv1.CharacterFund("brock", gold(10))
	_, err := txn.Do(ctx, runner, txn.ScheduleCall("character", "brock", "bonus", bonus.At(time.Now().AddDate(0, 1, 0))))
	return err
}

func explained(ctx context.Context, runner txn.Runner) error {
	_, err := txn.Do(txnctx.WithExplanation(ctx), runner, txn.Invoke[*rpgv1.Character](gift, gold(5)))
	if e := txn.AsError(err); e == nil || e.Details[errdetail.Plan] != "explained" || !strings.Contains(e.Message, `"thora" CreditFunds`) {
		return fmt.Errorf("there is no plan: %w", err)
	}
	return nil
}

func TestTransactions(t *testing.T) {
	runner := platformOf(t)
	balance := map[string]int64{"brock": 100, "thora": 100}
	for _, c := range []struct {
		name         string
		run          func(context.Context, txn.Runner) error
		brock, thora int64 // expected change in gold
	}{
		{"gift", invoke(gift, gold(5), 0), -5, 5},
		{"ignored error", invoke(gift, gold(1000), errcode.FailedPrecondition), 0, 0},
		{"from Go", fromGo, -1, 1},
		{"keys from results", invoke(shareBonus, &emptypb.Empty{}, 0), 10, 0},
		{"no error to handle", invoke(reward, &rpgv1.Character{Id: "brock"}, 0), 1, 0},
		{"handled error", invoke(reward, &rpgv1.Character{Id: "new", PlayerId: "p", Fullname: "New"}, 0), 0, 0},
		{"scheduled call", invoke(lend, gold(7), 0), 0, 7},
		{"cancelled call", invoke(forgive, &emptypb.Empty{}, 0), 0, 0},
		{"saga", invoke(loan, gold(20), 0), -20, 20},
		{"saga fails", invoke(loan, gold(1000), errcode.FailedPrecondition), 0, 0},
		{"signal", signalled, -3, 2},
		{"no compensation", invoke(activate, &rpgv1.Character{Id: "brock", Active: true}, 0), 0, 0},
		{"idempotency", idempotency, 10, 0},
		{"deadline", deadline, 10, 0},
		{"reminder", reminder, 0, 0},
		{"explained", explained, 0, 0},
	} {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		if err := c.run(ctx, runner); err != nil {
			t.Errorf("%s: %v", c.name, err)
		}
		balance["brock"] += c.brock
		balance["thora"] += c.thora
		for id, want := range balance {
			got, err := txn.Do(ctx, runner, rpgv1.CharacterRead(id))
			if err != nil || got.GetCurrency().GetGold() != want {
				t.Errorf("%s: %s has %v, %v; want %d", c.name, id, got.GetCurrency(), err, want)
				balance[id] = got.GetCurrency().GetGold()
			}
		}
		cancel()
	}
}
