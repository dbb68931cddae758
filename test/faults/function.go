package faults

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// release selects the code of the application's functions, so that one binary can play both sides of an upgrade.
type release int

const (
	firstRelease release = iota
	// secondRelease changes the calls of both functions, and increases the version of the saga.
	secondRelease
	// carelessRelease changes the calls of the saga, but not its version.
	carelessRelease
)

// Names of the application's functions.
const (
	transferFunction = "rkcy.chaos.Transfer"
	remitSaga        = "rkcy.chaos.Remit"
)

// pause is the way in which a saga waits until its gate opens.
type pause string

const (
	sleeping pause = "sleeping" // sleeps, and checks whether the gate's instance exists
	awaiting pause = "awaiting" // waits for the gate's instance
	calling  pause = "calling"  // makes an external call that blocks until the gate's file exists
)

// transfer is the request of both functions.
type transfer struct {
	// Op is the number of the operation. A saga also uses Op+1 for its function step, and -Op for its compensation.
	Op int64
	// From is the key of a left account, and To the key of a right account.
	From, To string
	Amount   int64
	Saga     bool
	// Pause, if set, holds the saga after its withdrawal until the gate opens. Gate is the key of a
	// counter, and the name of a file in Dir.
	Pause     pause
	Gate, Dir string
	// Fail makes the saga fail after its pause.
	Fail bool
	// Fatal makes the transaction function end its process before its first call, as a stack overflow would.
	Fatal bool
	// Purchase, if set, makes the request one for the purchase saga, which uses only Op, From and To besides.
	Purchase *purchase
}

// receipt is the response of both functions. It identifies the release whose calls were made.
type receipt struct {
	// Listed is true if the transaction function has added an entry to a list.
	Listed bool
	// Counted is true if the saga has added an entry to a counter.
	Counted bool
}

func enterStep(concern, key string, op, amount int64) step {
	return step{Concern: concern, Key: key, Command: commandEnter, Entry: entry{op, amount}.String()}
}

// invoke returns the step that calls the function for t.
func (t transfer) invoke() txn.TypedStep[*wrapperspb.BytesValue] {
	f := txn.Function{Name: transferFunction}
	if t.Saga {
		f = txn.Function{Name: remitSaga, Saga: true}
	}
	if t.Purchase != nil {
		f = txn.Function{Name: purchaseSaga, Saga: true}
	}
	return txn.Invoke[*wrapperspb.BytesValue](f, toJSON(t))
}

func toJSON(v any) *wrapperspb.BytesValue {
	raw, err := json.Marshal(v)
	if err != nil {
		panic(err) // the suite's own types are serializable
	}
	return wrapperspb.Bytes(raw)
}

// withJSON converts a function to one whose request and response are protobuf messages.
func withJSON[T txn.Tx](run func(T, transfer) (receipt, error)) func(T, *wrapperspb.BytesValue) (*wrapperspb.BytesValue, error) {
	return func(tx T, in *wrapperspb.BytesValue) (*wrapperspb.BytesValue, error) {
		var t transfer
		if err := json.Unmarshal(in.GetValue(), &t); err != nil {
			return nil, txn.Errorf(errcode.InvalidArgument, "%w", err)
		}
		out, err := run(tx, t)
		return toJSON(out), err
	}
}

func (r release) functions() []txn.Function {
	saga := txn.NewSaga(remitSaga, withJSON(r.remit))
	if r == secondRelease {
		saga.Version = 1
	}
	return []txn.Function{txn.NewFunction(transferFunction, withJSON(r.transfer)), saga, txn.NewSaga(purchaseSaga, withJSON(buy))}
}

// transfer is the transaction function. The second release reads both accounts first, and adds an entry to a list.
func (r release) transfer(tx txn.Tx, t transfer) (receipt, error) {
	if t.Fatal {
		os.Exit(3)
	}
	steps := []step{enterStep(left, t.From, t.Op, -t.Amount), enterStep(right, t.To, t.Op, t.Amount)}
	if r == secondRelease {
		steps = []step{
			{Concern: right, Key: t.To, Command: commandLook}, {Concern: left, Key: t.From, Command: commandLook},
			steps[1], steps[0], enterStep(list, t.From, t.Op, 0),
		}
	}
	for _, s := range steps {
		if _, err := txn.Call(tx, s.typed()).Get(); err != nil {
			return receipt{}, err
		}
	}
	return receipt{Listed: r == secondRelease}, nil
}

// remit is the saga function. It withdraws an amount, pauses, runs a second transfer as one step, and deposits the
// amount. The later releases begin by adding an entry to a counter.
func (r release) remit(saga txn.Saga, t transfer) (out receipt, err error) {
	counted := r == secondRelease && saga.Version() >= 1 || r == carelessRelease
	if counted {
		txn.Call(saga, enterStep(counter, t.From, t.Op, 0).typed().CompensatedBy(commandUndo))
	}
	txn.Call(saga, enterStep(left, t.From, t.Op, -t.Amount).typed().CompensatedBy(commandUndo))
	if err := t.wait(saga); err != nil {
		return out, err
	}
	if t.Fail {
		return out, txn.Errorf(errcode.FailedPrecondition, "failed on purpose; counted: %t", counted)
	}
	inner := transfer{Op: t.Op + 1, From: t.From, To: t.To, Amount: -t.Amount}
	result, err := txn.Call(saga, inner.invoke().WithoutCompensation()).Get()
	if err == nil {
		err = json.Unmarshal(result.GetValue(), &out)
	}
	if err != nil {
		return out, err
	}
	txn.Call(saga, enterStep(right, t.To, t.Op, t.Amount).typed().WithoutCompensation())
	out.Counted = counted
	return out, nil
}

// wait suspends the saga of t until its gate is open.
func (t transfer) wait(saga txn.Saga) (err error) {
	gate := step{Concern: counter, Key: t.Gate, Command: txn.CommandRead}.typed()
	switch t.Pause {
	case sleeping:
		for {
			if err := saga.Sleep(time.Second); err != nil {
				return err
			}
			if _, err := txn.Call(saga, gate).Get(); txn.CodeOf(err) != errcode.NotFound {
				return err
			}
		}
	case awaiting:
		_, err = txn.Await(saga, gate, time.Hour, nil)
	case calling:
		call := step{Concern: left, Key: t.From, Command: commandCall, Entry: string(toJSON(t).GetValue())}
		_, err = txn.Call(saga, rkcyimpl.AsExternal(call.typed()).CompensatedBy(txn.CommandRead)).Get() // there is nothing to undo
	}
	return err
}

// callPrefix begins the name of each file that an external call of t has created.
func (t transfer) callPrefix() string { return filepath.Join(t.Dir, fmt.Sprintf("call-%d-", t.Op)) }

// callPartner is the handler of commandCall. It records its idempotency key as a file, and blocks until the gate is open.
func callPartner(ctx concern.Call, _, in proto.Message) (proto.Message, error) {
	var t transfer
	if err := json.Unmarshal([]byte(in.(*instance).GetPaths()[0]), &t); err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	if err := os.WriteFile(fmt.Sprintf("%s%x", t.callPrefix(), ctx.IdempotencyKey()), nil, 0o600); err != nil {
		return nil, err
	}
	for {
		if _, err := os.Stat(filepath.Join(t.Dir, t.Gate)); err == nil {
			return newInstance(), nil
		}
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(100 * time.Millisecond):
		}
	}
}
