package txn_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// read and move imitate the step constructors that the generator writes for a Concern.
func read(key string) txn.TypedStep[*rkcyv1.Participant] {
	return txn.NewStep("place", key, txn.CommandRead, rkcyv1.Access_ACCESS_READ, &rkcyv1.Empty{},
		func() *rkcyv1.Participant { return &rkcyv1.Participant{} })
}

func move(key string) txn.TypedStep[*rkcyv1.Participant] {
	return txn.NewStep("place", key, "Move", rkcyv1.Access_ACCESS_WRITE, &rkcyv1.Participant{},
		func() *rkcyv1.Participant { return &rkcyv1.Participant{} })
}

// failingRunner is a Runner for which no instance exists.
type failingRunner struct{}

func (failingRunner) Run(_ context.Context, b *txn.Builder) (*txn.Result, error) {
	if b.Len() == 0 {
		return nil, txn.Errorf(errcode.InvalidArgument, "the transaction has no steps")
	}
	return nil, fmt.Errorf("run: %w", txn.Errorf(errcode.NotFound, "place %q does not exist", "north").With(errdetail.Key, "north"))
}

func ExampleBuilder() {
	b := txn.New()
	txn.Add(b, move("b"))
	txn.Add(b, move("a"))
	txn.Add(b, move("b"))
	t, err := b.Build(txn.NewID(), time.Now(), time.Now().Add(time.Second), nil)
	if err != nil {
		fmt.Println(err)
		return
	}
	for _, v := range t.GetVisits() {
		fmt.Println(t.GetSteps()[v.GetSteps()[0]].GetKey(), v.GetSteps())
	}
	// Output:
	// a [1]
	// b [0 2]
}

// Many transactions visit the capital, so this one visits it last to keep its lock short.
func ExampleAfter() {
	b := txn.New()
	village := txn.Add(b, move("village"))
	txn.After(b, txn.Add(b, move("capital")), village)
	t, err := b.Build(txn.NewID(), time.Now(), time.Now().Add(time.Second), nil)
	if err != nil {
		fmt.Println(err)
		return
	}
	for _, v := range t.GetVisits() {
		fmt.Println(t.GetSteps()[v.GetSteps()[0]].GetKey())
	}
	// Output:
	// village
	// capital
}

// This example binds the partition field of the first step's result to the same field of the second
// step's payload. Build rejects the second binding, because topic and partition differ in type.
func ExampleBind() {
	b := txn.New()
	from := txn.Add(b, read("north"))
	to := txn.Add(b, move("south"))
	txn.Bind(b, from, "partition", to, "partition")
	txn.Bind(b, from, "topic", to, "partition")
	_, err := b.Build(txn.NewID(), time.Now(), time.Now().Add(time.Second), nil)
	fmt.Println(err)
	// Output:
	// INVALID_ARGUMENT: txn.Bind from step 0 to step 1: rkcy.v1.Participant.topic and rkcy.v1.Participant.partition differ in type
}

func ExampleDo() {
	_, err := txn.Do(context.Background(), failingRunner{}, read("north"))
	fmt.Println(txn.CodeOf(err) == errcode.NotFound)
	var e *txn.Error
	if errors.As(err, &e) {
		fmt.Println(e.Message, e.Details[errdetail.Key])
	}
	// Output:
	// true
	// place "north" does not exist north
}

func ExampleErrorf() {
	err := txn.Errorf(errcode.FailedPrecondition, "the purse holds %d, not %d", 3, 5).With(errdetail.Field, "amount")
	fmt.Println(err)
	// Output:
	// FAILED_PRECONDITION: the purse holds 3, not 5 (field=amount)
}

// Every step of a saga that writes needs a compensation.
func ExampleSaga() {
	b := txn.Saga()
	txn.Add(b, move("north").CompensatedBy("MoveBack"))
	txn.Add(b, move("south"))
	_, err := b.Build(txn.NewID(), time.Now(), time.Now().Add(time.Second), nil)
	fmt.Println(err)
	// Output:
	// INVALID_ARGUMENT: step 1 (place Move): a saga cannot undo this step: declare a compensation in the options of Move, or use CompensatedBy or WithoutCompensation
}

// South moves only if north is in one of the first three partitions. Build checks paths and operators.
func ExampleSkipWhen() {
	for _, op := range []string{">=", "=>"} {
		b := txn.New()
		north := txn.Add(b, read("north"))
		txn.SkipWhen(b, txn.Add(b, move("south")), north, "partition", op, 3)
		_, err := b.Build(txn.NewID(), time.Now(), time.Now().Add(time.Second), nil)
		fmt.Println(err)
	}
	// Output:
	// <nil>
	// INVALID_ARGUMENT: txn.SkipWhen for step 1: the condition on rkcy.v1.Participant.partition has no operator; use ==, !=, <, <=, >, >=, "set" or "not set"
}
