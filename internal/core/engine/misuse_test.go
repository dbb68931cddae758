package engine

import (
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// misuse is what a faulty function has at hand.
type misuse struct {
	tx txn.Tx
	// oldTx and oldFuture belong to a transaction that has ended.
	oldTx     txn.Tx
	oldFuture txn.Future[*list]
}

// call makes a call on alpha/k1 after change has modified its step.
func (m *misuse) call(change func(*txn.Step)) error {
	s := parseLine(m.tx.ID(), "alpha/k1 Append")
	change(&s.Step)
	_, err := txn.Call(m.tx, s).Get()
	return err
}

// onOtherGoroutines runs f on several goroutines at once, and ignores the outcome.
func onOtherGoroutines(f func()) error {
	var all sync.WaitGroup
	for range 4 {
		all.Go(f)
	}
	all.Wait()
	return nil
}

// A function that misuses its Tx after a write fails without any effect, and its partition serves the next transaction.
// The processor's tests cover the functions that hang or end their goroutine.
func TestMisuseOfTxFailsOnlyItsTransaction(t *testing.T) {
	for name, c := range map[string]struct {
		run  func(m *misuse) error
		code errcode.Code
		text string
	}{
		"calls from other goroutines": {func(m *misuse) error {
			return onOtherGoroutines(func() { _, _ = callLine(m.tx, "alpha/k1 Append").Get() })
		}, errcode.Internal, "another goroutine"},
		"Get from other goroutines": {func(m *misuse) error {
			f := callLine(m.tx, "alpha/k1 Append")
			return onOtherGoroutines(func() { _, _ = f.Get() })
		}, errcode.Internal, "another goroutine"},
		"NewKey from other goroutines": {func(m *misuse) error {
			return onOtherGoroutines(func() { m.tx.NewKey() })
		}, errcode.Internal, "another goroutine"},
		"Rand from other goroutines": {func(m *misuse) error {
			return onOtherGoroutines(func() { m.tx.Rand().Uint64() })
		}, errcode.Internal, "another goroutine"},
		"the Tx of another transaction": {func(m *misuse) error {
			callLine(m.oldTx, "alpha/k1 Append")
			return nil
		}, errcode.Internal, "panicked"},
		"a Future of another transaction": {func(m *misuse) error {
			_, _ = m.oldFuture.Get()
			return nil
		}, errcode.Internal, "panicked"},
		"the zero Future": {func(*misuse) error {
			_, err := txn.Future[*list]{}.Get()
			return err
		}, errcode.Internal, "panicked"},
		"the Tx in a handler": {func(m *misuse) error {
			_, _ = callLine(m.tx, "alpha/k1 Do").Get()
			return nil
		}, errcode.Internal, "the handler of Do panicked"},
		"endless calls": {func(m *misuse) error {
			for {
				callLine(m.tx, "beta/k1 Look")
			}
		}, errcode.InvalidArgument, "more than 16384"},
		"endless keys": {func(m *misuse) error {
			for {
				m.tx.NewKey()
			}
		}, errcode.InvalidArgument, "keys, which is the limit"},
		"recovers from its failure": {func(m *misuse) error {
			defer func() { _ = recover() }()
			for {
				callLine(m.tx, "alpha/k1 Unknown")
			}
		}, errcode.Unimplemented, "no command"},
		"retries a suspended call forever": {func(m *misuse) error {
			defer func() { _ = recover() }()
			for f := callLine(m.tx, "beta/k1 Append"); ; {
				if _, err := f.Get(); err == nil {
					return txn.Errorf(errcode.FailedPrecondition, "replayed")
				}
			}
		}, errcode.FailedPrecondition, "replayed"},
		"sleeps in a transaction": {func(m *misuse) error {
			return m.tx.(txn.Saga).Sleep(time.Second)
		}, errcode.InvalidArgument, "only a saga"},
		"the zero Step": {func(m *misuse) error {
			return m.call(func(s *txn.Step) { *s = txn.Step{} })
		}, errcode.InvalidArgument, "must name"},
		"a step without access": {func(m *misuse) error {
			return m.call(func(s *txn.Step) { s.Access = rkcyv1.Access_ACCESS_NONE })
		}, errcode.InvalidArgument, "ACCESS_NONE"},
		"creates nil": {func(m *misuse) error {
			return m.call(func(s *txn.Step) { s.Key, s.Command, s.Payload = "k9", txn.CommandCreate, (*list)(nil) })
		}, errcode.InvalidArgument, "has key"},
		"a payload of another type": {func(m *misuse) error {
			return m.call(func(s *txn.Step) { s.Payload = &rkcyv1.IndexEntry{Key: "\xff"} })
		}, errcode.InvalidArgument, "UTF-8"},
		"a result of another type": {func(m *misuse) error {
			s := rkcyimpl.NewStep("alpha", "k1", "Append", rkcyv1.Access_ACCESS_WRITE, &list{Value: []byte{0xff}},
				func() *wrapperspb.StringValue { return &wrapperspb.StringValue{} })
			_, err := txn.Call(m.tx, s).Get()
			return err
		}, errcode.Internal, "the result is not a"},
		"returns a nil pointer as its error": {func(*misuse) error {
			return (*brokenError)(nil)
		}, errcode.Internal, "panicked"},
	} {
		t.Run(name, func(t *testing.T) {
			x, m := newTable(t), &misuse{}
			x.withCommand(false, func(_ concern.Context, l *list) (proto.Message, error) {
				callLine(m.tx, "alpha/k0 Append")
				return l, nil
			})
			x.submitFunc(request{}, func(tx txn.Tx) (proto.Message, error) {
				m.oldTx, m.oldFuture = tx, callLine(tx, "alpha/k1 Look")
				return m.oldFuture.Get()
			})
			x.rest()
			s := x.submitFunc(request{}, func(tx txn.Tx) (proto.Message, error) {
				if _, err := callLine(tx, "alpha/k0 Append").Get(); err != nil {
					return nil, err
				}
				m.tx = tx
				return &list{}, c.run(m)
			})
			x.rest()
			next := x.send(0, "alpha/k0 Append", "alpha/k1 Append")
			x.rest()
			wantFailure(t, s, c.code, c.text)
			x.wantPaths(s, 0, "alpha/k0", "alpha/k1", "beta/k1")
			wantCode(t, next, 0)
			x.wantFree()
		})
	}
}

// A call in the condition would follow the wait in the saga's steps, and be taken for it.
func TestConditionOfAwaitCannotCall(t *testing.T) {
	x := newTable(t)
	s := x.submitFunc(request{saga: true}, func(tx txn.Tx) (proto.Message, error) {
		return txn.Await(tx.(txn.Saga), parseLine(tx.ID(), "alpha/k0 read"), time.Minute, func(*list) bool {
			_, _ = callLine(tx, "alpha/k1 Look").Get()
			return false
		})
	})
	x.rest()
	wantFailure(t, s, errcode.Internal, "panicked")
}
