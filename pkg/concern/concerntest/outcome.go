package concerntest

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/handlerctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// Concern is a test fixture: a Concern and the state in which a command runs. Its methods return
// modified copies, so tests can share a common base.
type Concern struct {
	definition platform.Concern
	instance   proto.Message
	configured []func(t testing.TB, set *handlerctx.ConfigSet) *handlerctx.ConfigSet
	now        time.Time
	caller     txn.Caller
	impure     bool
}

// Of returns a fixture with no instances. References to other instances are not checked.
func Of(d platform.Concern) Concern {
	d.References = nil
	return Concern{definition: d, now: Epoch()}
}

// Given returns a fixture in which instance exists.
func (c Concern) Given(instance proto.Message) Concern {
	c.instance = proto.Clone(instance)
	return c
}

// WithConfig returns a fixture in which a config Concern has the given instances.
func (c Concern) WithConfig(d platform.ConfigConcern, instances ...proto.Message) Concern {
	c.configured = append(slices.Clone(c.configured), func(t testing.TB, set *handlerctx.ConfigSet) *handlerctx.ConfigSet {
		return set.With(1, d.Name, configured(t, d, instances))
	})
	return c
}

// At returns a fixture in which commands run at the given effective time. The default is Epoch().
func (c Concern) At(now time.Time) Concern {
	c.now = now
	return c
}

// As returns a fixture in which commands have the given caller. An end user's command cannot change what belongs to
// someone else; see txn.TypedStep.Trusted.
func (c Concern) As(caller txn.Caller) Concern {
	c.caller = caller
	return c
}

// Impure returns a fixture without the purity check; see Config.Impure.
func (c Concern) Impure() Concern {
	c.impure = true
	return c
}

// Outcome is the result of running a command. Its methods are assertions that fail the test, and
// return the Outcome so that they can be chained.
type Outcome[R proto.Message] struct {
	t testing.TB
	// what describes the command in failure messages.
	what  string
	given proto.Message
	// Result is the command's result. It is valid only if Err is nil.
	Result R
	// Instance is the state after the command, or nil if the instance does not exist.
	Instance proto.Message
	// Err is the error that rejected the command, or nil.
	Err *txn.Error
	// Changes lists the changes to the instance and to the indexes of its unique fields.
	Changes []Change
}

// Run runs one command in a separate transaction, starting from the fixture c.
func Run[R proto.Message](t testing.TB, c Concern, step txn.TypedStep[R]) *Outcome[R] {
	t.Helper()
	d := c.definition
	out := &Outcome[R]{t: t, what: fmt.Sprintf("%s %s on %q", step.Concern, step.Command, step.Key), given: c.instance}
	if step.Concern != d.Name {
		t.Fatalf("%s: the step is for a different Concern than the one under test, %q", out.what, d.Name)
	}
	r := NewRunner(t, Config{Concerns: []platform.Concern{d}, Now: c.now, Impure: c.impure})
	if c.instance != nil {
		if key := d.KeyOf(c.instance); key != step.Key {
			t.Fatalf("%s: the %s passed to Given has a different key, %q", out.what, d.Name, key)
		}
		r.Put(c.instance)
	}
	var set *handlerctx.ConfigSet
	for _, configure := range c.configured {
		set = configure(t, set)
	}
	r.memory.Configure(set)

	result, err := r.runAlone(txn.WithCaller(context.Background(), c.caller), step.Step)
	if err != nil {
		out.Err = txn.AsError(err)
	} else {
		out.Result, err = step.Result(result)
		if err != nil {
			t.Fatalf("%s: %v", out.what, err)
		}
	}
	out.Instance, out.Changes = r.Instance(d.Name, step.Key), r.Changes()
	return out
}

// runAlone runs a command as a transaction or, if it makes an external call, as a saga with one step.
func (r *Runner) runAlone(ctx context.Context, step txn.Step) (*txn.Result, error) {
	if !step.IsExternal {
		return r.Run(ctx, step)
	}
	step.NoCompensation = step.Compensation == ""
	list, err := txn.Do(ctx, r, txnfunc.SagaList(step))
	if err != nil {
		return nil, err
	}
	return &txn.Result{Value: list.GetResults()[0].GetValue()}, nil
}

func (o *Outcome[R]) taken() bool {
	o.t.Helper()
	if o.Err != nil {
		o.t.Errorf("%s was refused: %v: %s\n  given\n%s", o.what, o.Err.Code, o.Err.Message, indent(Text(o.given)))
	}
	return o.Err == nil
}

// Ok asserts that the command succeeded.
func (o *Outcome[R]) Ok() *Outcome[R] {
	o.t.Helper()
	o.taken()
	return o
}

// Returns asserts that the command succeeded and returned want.
func (o *Outcome[R]) Returns(want R) *Outcome[R] {
	o.t.Helper()
	if !o.taken() {
		return o
	}
	if !proto.Equal(o.Result, want) {
		o.t.Errorf("%s returned an unexpected result\n%s", o.what, difference("want", Text(want), "got", Text(o.Result)))
	}
	return o
}

// Becomes asserts that the command succeeded and left the instance equal to want.
func (o *Outcome[R]) Becomes(want proto.Message) *Outcome[R] {
	o.t.Helper()
	if !o.taken() {
		return o
	}
	if o.Instance == nil || !proto.Equal(o.Instance, want) {
		o.t.Errorf("%s left the instance in an unexpected state\n%s", o.what, difference("want", Text(want), "got", Text(o.Instance)))
	}
	return o
}

// Gone asserts that the command succeeded and the instance no longer exists.
func (o *Outcome[R]) Gone() *Outcome[R] {
	o.t.Helper()
	if o.taken() && o.Instance != nil {
		o.t.Errorf("%s left an instance, want none\n%s", o.what, indent(Text(o.Instance)))
	}
	return o
}

// Unchanged asserts that the command succeeded and did not change the instance.
func (o *Outcome[R]) Unchanged() *Outcome[R] {
	o.t.Helper()
	if o.taken() && Text(o.Instance) != Text(o.given) {
		o.t.Errorf("%s changed the instance\n%s", o.what, difference("given", Text(o.given), "got", Text(o.Instance)))
	}
	return o
}

// Publishes asserts that the command succeeded and published exactly the given events, in order.
func (o *Outcome[R]) Publishes(want ...proto.Message) *Outcome[R] {
	o.t.Helper()
	if !o.taken() {
		return o
	}
	text := func(events []proto.Message) (all string) {
		for _, m := range events {
			all += fmt.Sprintf("%s\n%s", m.ProtoReflect().Descriptor().FullName(), indent(Text(m)))
		}
		return all
	}
	var got []proto.Message
	for _, c := range o.Changes {
		got = append(got, c.Events...)
	}
	if a, b := text(want), text(got); a != b {
		o.t.Errorf("%s published unexpected events\n%s", o.what, difference("want", a, "got", b))
	}
	return o
}

// Rejected asserts that the command failed with the given code, that the error message contains
// each of the given words, and that nothing changed.
func (o *Outcome[R]) Rejected(code errcode.Code, words ...string) *Outcome[R] {
	o.t.Helper()
	if o.Err == nil {
		o.t.Errorf("%s was not refused, want %v\n  given\n%s  afterwards\n%s",
			o.what, code, indent(Text(o.given)), indent(Text(o.Instance)))
		return o
	}
	if o.Err.Code != code {
		o.t.Errorf("%s was refused with %v, want %v\n    %s", o.what, o.Err.Code, code, o.Err.Message)
	}
	for _, w := range words {
		if !strings.Contains(o.Err.Message, w) {
			o.t.Errorf("%s was refused with a message that does not contain %q\n    %s", o.what, w, o.Err.Message)
		}
	}
	if Text(o.Instance) != Text(o.given) || len(o.Changes) > 0 {
		o.t.Errorf("%s was refused but had an effect\n%s", o.what, difference("given", Text(o.given), "got", Text(o.Instance)))
	}
	return o
}

// About asserts that the command failed with an error about the given field.
func (o *Outcome[R]) About(field string) *Outcome[R] {
	o.t.Helper()
	if o.Err == nil {
		o.t.Errorf("%s was not refused, want an error about %s", o.what, field)
	} else if got := o.Err.Details[errdetail.Field]; got != field {
		o.t.Errorf("%s was refused with an error about field %q, want %q\n    %v: %s", o.what, got, field, o.Err.Code, o.Err.Message)
	}
	return o
}

// Takes asserts that the command reserved the given value of a unique field. The index argument is the name of the
// Concern that records which values of that field are in use.
func (o *Outcome[R]) Takes(index, value string) *Outcome[R] {
	o.t.Helper()
	return o.unique(index, value, "take", func(c Change) bool { return c.Before == nil && c.After != nil })
}

// Releases asserts that the command released the given value of a unique field. The index argument is the name of
// the Concern that records which values of that field are in use.
func (o *Outcome[R]) Releases(index, value string) *Outcome[R] {
	o.t.Helper()
	return o.unique(index, value, "release", func(c Change) bool { return c.Before != nil && c.After == nil })
}

func (o *Outcome[R]) unique(index, value, verb string, is func(Change) bool) *Outcome[R] {
	o.t.Helper()
	if !o.taken() {
		return o
	}
	if !slices.ContainsFunc(o.Changes, func(c Change) bool { return c.Concern == index && c.Key == value && is(c) }) {
		o.t.Errorf("%s did not %s %s %q", o.what, verb, index, value)
	}
	return o
}
