package engine

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// withCommand gives alpha the command "Do".
func (x *table) withCommand(readOnly bool, run func(ctx concern.Context, l *list) (proto.Message, error)) {
	x.t.Helper()
	x.redefine("alpha", func(def *rkcyimpl.Concern) {
		def.Commands = append(def.Commands, rkcyimpl.Command{
			Name: "Do", ReadOnly: readOnly, NewPayload: enginetest.NewList, NewResult: enginetest.NewList,
			Run: func(ctx concern.Context, instance, _ proto.Message) (proto.Message, error) {
				return run(ctx, instance.(*list))
			},
		})
	})
}

// wantEntries checks the committed entries of alpha/k0.
func (x *table) wantEntries(want ...string) {
	x.t.Helper()
	s := x.submitFunc(request{}, lines("alpha/k0 read"))
	x.rest()
	got := &list{}
	if err := proto.Unmarshal(s.response.GetValue(), got); err != nil || string(got.GetValue()) != "k0" ||
		!slices.Equal(got.GetPaths(), want) {
		x.t.Errorf("the instance is %v (%v), want the entries %q", got, err, want)
	}
}

func wantFailure(t *testing.T, s *simTxn, code errcode.Code, text string) {
	t.Helper()
	wantCode(t, s, code)
	if !strings.Contains(s.response.GetError().GetMessage(), text) {
		t.Errorf("got %v, want an error that contains %q", s.response.GetError(), text)
	}
}

// brokenError is an error whose nil pointer cannot be formatted.
type brokenError struct{ text string }

func (e *brokenError) Error() string { return e.text }

func TestChangeOfHandlerIsStoredOrFails(t *testing.T) {
	with := func(l *list, entry string) *list { return &list{Value: l.GetValue(), Paths: []string{entry}} }
	for name, c := range map[string]struct {
		readOnly bool
		run      func(ctx concern.Context, l *list) (proto.Message, error)
		failure  string
		stored   []string
	}{
		"returns a modified copy": {run: func(_ concern.Context, l *list) (proto.Message, error) {
			return with(l, "copy"), nil
		}, stored: []string{"copy"}},
		"returns the previous state": {run: func(_ concern.Context, l *list) (proto.Message, error) {
			before := proto.Clone(l)
			l.Paths = []string{"own"}
			return before, nil
		}, stored: []string{"own"}},
		"returns a copy of the new state": {run: func(_ concern.Context, l *list) (proto.Message, error) {
			l.Paths = []string{"own"}
			return proto.Clone(l), nil
		}, stored: []string{"own"}},
		"returns nil": {run: func(concern.Context, *list) (proto.Message, error) { return (*list)(nil), nil }},
		"modifies both": {run: func(_ concern.Context, l *list) (proto.Message, error) {
			l.Paths = []string{"own"}
			return with(l, "copy"), nil
		}, failure: "returned a copy with other changes"},
		"returns a copy without the key": {run: func(concern.Context, *list) (proto.Message, error) {
			return with(nil, "copy"), nil
		}, failure: "without the key"},
		"returns a copy with another key": {run: func(concern.Context, *list) (proto.Message, error) {
			return &list{Value: []byte("k1"), Paths: []string{"changed"}}, nil
		}, failure: "without the key"},
		"is read-only and modifies its instance": {readOnly: true, run: func(_ concern.Context, l *list) (proto.Message, error) {
			l.Paths = []string{"own"}
			return l, nil
		}, failure: "Do modified an instance that it may only read"},
		"is read-only and returns a preview": {readOnly: true, run: func(_ concern.Context, l *list) (proto.Message, error) {
			return with(l, "copy"), nil
		}},
		"publishes nil": {run: func(ctx concern.Context, l *list) (proto.Message, error) {
			ctx.Publish(nil)
			return l, nil
		}, failure: "panicked"},
		"returns a nil pointer as its error": {run: func(_ concern.Context, l *list) (proto.Message, error) {
			return l, (*brokenError)(nil)
		}, failure: "panicked"},
	} {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			x.withCommand(c.readOnly, c.run)
			s := x.submitFunc(request{}, lines("alpha/k0 Do"))
			x.rest()
			if c.failure == "" {
				wantCode(t, s, 0)
			} else {
				wantFailure(t, s, errcode.Internal, c.failure)
			}
			x.wantEntries(c.stored...)
		})
	}
}

// The next command must not modify a message that a handler has returned and kept.
func TestReturnedCopyIsNotShared(t *testing.T) {
	x, kept := newTable(t), &list{Value: []byte("k0"), Paths: []string{"default"}}
	x.withCommand(false, func(concern.Context, *list) (proto.Message, error) { return kept, nil })
	s := x.submitFunc(request{}, func(tx txn.Tx) (proto.Message, error) {
		callLine(tx, "alpha/k0 Do")
		return callLine(tx, "alpha/k0 Append").Get()
	})
	x.rest()
	x.wantEntries("default", s.id.String())
	if len(kept.GetPaths()) != 1 {
		t.Errorf("the handler's message has become %v", kept)
	}
}

func TestHookThatModifiesThePreviousStateFails(t *testing.T) {
	x := newTable(t)
	x.redefine("alpha", func(def *rkcyimpl.Concern) {
		def.ValidateDelete = func(_ concern.Context, before proto.Message) error {
			before.(*list).Paths = []string{"lost"}
			return nil
		}
		def.ValidateUpdate = func(ctx concern.Context, before, _ proto.Message) error { return def.ValidateDelete(ctx, before) }
	})
	update := parseLine(txn.ID{}, "alpha/k0 Append").Step
	update.Command, update.Payload = txn.CommandUpdate, rkcyimpl.UpdatePayload(&list{Paths: []string{"new"}}, "paths")
	updated, deleted := x.submitCall(request{}, update), x.send(0, "alpha/k0 delete")
	x.rest()
	wantFailure(t, updated, errcode.Internal, "ValidateUpdate modified")
	wantFailure(t, deleted, errcode.Internal, "ValidateDelete modified")
	x.wantEntries()
}

func TestExternalCallThatModifiesItsInstanceFails(t *testing.T) {
	x := newTable(t)
	x.redefine("alpha", func(def *rkcyimpl.Concern) {
		def.Commands = append(def.Commands, rkcyimpl.Command{
			Name: "Send", NewPayload: enginetest.NewList, NewResult: enginetest.NewList,
			External: &rkcyimpl.External{Call: func(_ concern.Call, instance, _ proto.Message) (proto.Message, error) {
				instance.(*list).Paths = []string{"lost"}
				return &list{}, nil
			}},
		})
	})
	v := &rkcyv1.Visit{Txn: &rkcyv1.Transaction{Call: &rkcyv1.Step{Concern: "alpha", Key: "k0", Command: "Send"}}}
	call := modelOf(x.part("alpha").concern).External(v).Prepare(v, x.database.rows["alpha/k0"])
	if _, err := call.Run(concern.Call{}); err == nil || !strings.Contains(err.Error(), "Send modified") {
		t.Errorf("got %v", err)
	}
}

func modelOf(c *Concern) *datamodel.Concern { return c.Model.(*datamodel.Concern) }

func mustModel(t testing.TB, def rkcyimpl.Concern) *datamodel.Concern {
	t.Helper()
	m, err := datamodel.New(def)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// Neither a function nor a handler may reach the other's memory through the messages of a call.
func TestCallsShareNoMemory(t *testing.T) {
	x := newTable(t)
	x.redefine("alpha", func(def *rkcyimpl.Concern) {
		def.Commands = append(def.Commands, rkcyimpl.Command{
			Name: "Keep", NewPayload: enginetest.NewList, NewResult: enginetest.NewList,
			Run: func(_ concern.Context, instance, payload proto.Message) (proto.Message, error) {
				l, in := instance.(*list), payload.(*list)
				in.Paths[0] += " handled"
				if l.Paths == nil {
					l.Paths = in.GetPaths()
				}
				return l, nil
			},
		})
	})
	x.submitFunc(request{}, func(tx txn.Tx) (proto.Message, error) {
		in := &list{Paths: []string{"sent"}}
		keep := rkcyimpl.NewStep("alpha", "k0", "Keep", rkcyv1.Access_ACCESS_WRITE, in, func() *list { return &list{} })
		txn.Call(tx, keep)
		if in.GetPaths()[0] != "sent" {
			t.Errorf("the handler has changed the function's payload to %q", in.GetPaths())
		}
		in.Paths[0] = "changed by the function"
		result, err := txn.Call(tx, keep).Get()
		if err != nil {
			return nil, err
		}
		result.Paths[0] = "changed in the result"
		return txn.Call(tx, keep).Get()
	})
	x.rest()
	x.wantEntries("sent handled")
}
