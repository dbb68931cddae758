package concerntest_test

import (
	"math"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/fieldmaskpb"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/nested"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// An auction closes only if its end has come, which is between two milliseconds.
func TestNothingSeesTimeBeforeItsDueTime(t *testing.T) {
	const duration = 47*time.Second + 60_082*time.Microsecond
	end := concerntest.Epoch().Add(duration)
	closeAuction := func(tx txn.Tx, in *account.Amount) (*account.Amount, error) {
		if !tx.Now().Before(end) {
			txn.Call(tx, account.AccountCredit("bob", in).WithoutCompensation())
		}
		return in, nil
	}
	closing := txn.NewFunction("bank.Close", closeAuction)
	waiting := txn.NewSaga("bank.Wait", func(s txn.Saga, in *account.Amount) (*account.Amount, error) {
		if in.GetValue() == 4 {
			_ = s.Sleep(end.Sub(s.Now()))
		} else {
			_, _ = txn.Await(s, account.AccountRead("nobody"), end.Sub(s.Now()), nil)
		}
		return closeAuction(s, in)
	})
	p := newPlanner(t, closing, waiting)
	p.schedule("close", txn.Invoke[*account.Amount](closing, amount(1)).Step, duration)
	concerntest.Start(t, p.Runner, txn.ScheduleCall("account", "bob", "", txn.Invoke[*account.Amount](closing, amount(2)).At(end)))
	concerntest.Start(t, p.Runner, txn.Invoke[*account.Amount](waiting, amount(4)))
	concerntest.Start(t, p.Runner, txn.Invoke[*account.Amount](waiting, amount(8)))
	p.Advance(duration)
	wantBalances(t, p.Runner, 10, 1+2+4+8)
}

func TestResponseWithoutJSONFormFailsWithoutEffect(t *testing.T) {
	refusesResponse(t, &timestamppb.Timestamp{Seconds: 1 << 40})
	refusesResponse(t, &durationpb.Duration{Seconds: 1, Nanos: -1})
	refusesResponse(t, &fieldmaskpb.FieldMask{Paths: []string{"camelCase"}})
	refusesResponse(t, structpb.NewNumberValue(math.NaN()))
	refusesResponse(t, &anypb.Any{TypeUrl: "example.com/Unknown"})
	refusesResponse(t, &nested.Tree{Planted: &timestamppb.Timestamp{Nanos: -1}})
}

// Such a saga cannot fail without effect. If it were stuck, cancelling it would undo the debit and keep the credit.
func TestIrreversibleSagaEndsAlthoughResponseHasNoJSONForm(t *testing.T) {
	saga := txn.NewSaga("bank.Saga", func(s txn.Saga, in *account.Amount) (*timestamppb.Timestamp, error) {
		account.Accounts(s).Debit("alice", in)
		txn.Call(s, account.AccountCredit("bob", in).WithoutCompensation())
		return &timestamppb.Timestamp{Nanos: -1}, nil
	})
	p := newPlanner(t, saga)
	if _, err := p.Run(t.Context(), txn.Invoke[*timestamppb.Timestamp](saga, amount(1)).Step); err != nil {
		t.Error(err)
	}
	wantBalances(t, p.Runner, 9, 1)
}

// refusesResponse debits alice in a function, a saga and a command, each of which responds with bad.
func refusesResponse[R proto.Message](t *testing.T, bad R) {
	t.Helper()
	debit := func(tx txn.Tx, in *account.Amount) (R, error) {
		account.Accounts(tx).Debit("alice", in)
		return bad, nil
	}
	function := txn.NewFunction("bank.Function", debit)
	saga := txn.NewSaga("bank.Saga", func(s txn.Saga, in *account.Amount) (R, error) { return debit(s, in) })
	command := txn.Step{Concern: account.AccountConcern, Key: "alice", Command: "Take", Payload: amount(1)}
	// A result that only a function sees needs no JSON form.
	inner := txn.NewSaga("bank.Inner", func(s txn.Saga, in *account.Amount) (*account.Amount, error) {
		txn.Call(s, txn.Invoke[R](function, in).WithoutCompensation())
		return in, nil
	})
	definition := account.NewAccount(rules{})
	definition.Commands = append(definition.Commands, rkcyimpl.Command{
		Name:       command.Command,
		NewPayload: func() proto.Message { return amount(0) },
		NewResult:  func() proto.Message { return bad.ProtoReflect().New().Interface() },
		Run: func(_ concern.Context, instance, _ proto.Message) (proto.Message, error) {
			instance.(*account.Account).Balance--
			return bad, nil
		},
	})
	r := concerntest.NewRunner(t, concerntest.Config{
		Concerns: []platform.Concern{definition}, Functions: []txn.Function{function, saga, inner},
	})
	r.Put(alice(10), &account.Account{Id: "bob"})
	for _, step := range []txn.Step{txn.Invoke[R](function, amount(1)).Step, txn.Invoke[R](saga, amount(1)).Step, command} {
		if _, err := r.Run(t.Context(), step); txn.CodeOf(err) != errcode.InvalidArgument {
			t.Errorf("%v with a %T: got %v, want INVALID_ARGUMENT", step, bad, err)
		}
	}
	wantBalances(t, r, 10, 0)
	concerntest.Start(t, r, txn.Invoke[*account.Amount](inner, amount(1))).Ok()
}
