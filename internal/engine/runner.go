package engine

import (
	"cmp"
	"fmt"
	"runtime/debug"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/access"
	"github.com/rocketcycle/rocketcycle/internal/protocol/function"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// runner runs handlers and functions. Its only side effect is the dead letter for a panic.
type runner struct {
	env *environment
	out *output
	// published collects the events of the running handler.
	published []proto.Message
}

// workingCopy is an instance as one run of a transaction sees it.
type workingCopy struct {
	committed *rkcyv1.Instance
	// current is the state after the transaction's calls so far.
	current *rkcyv1.Instance
	// decoded is the decoded value of current, or nil if it has to be decoded again.
	decoded proto.Message
	// returnedBy is the last call, if its result is equal to decoded.
	returnedBy *rkcyv1.Step
	// change is the change to commit, including the writes of earlier visits. It is nil unless this run has written.
	change *rkcyv1.Change
	// constraints follow from the difference between committed and current.
	constraints []*rkcyv1.Step
	// derived is set if constraints have changed since run.gather last copied them to the visit.
	// gathered is set once they have been copied.
	derived, gathered bool
}

// effect holds the output of a writing command until runner.apply applies it to a working copy.
type effect struct {
	// after is the new value of the instance, or nil if it is deleted.
	after []byte
	// constraints enforce the unique fields and references of the instance, and indexUpdates maintain its indexes.
	constraints, indexUpdates []*rkcyv1.Step
	events                    []*rkcyv1.Event
	// repair is the payload of the command if that is a repair, and otherwise nil.
	repair *rkcyv1.RepairPayload
}

// run runs the command of a step on a working copy, and sets the step's result. A command that fails has no
// effect, and its error is the result. run returns the steps that update indexes, or an error that must abort the
// transaction.
func (r *runner) run(v *rkcyv1.Visit, e *entry, c *Command, s *rkcyv1.Step) (indexUpdates []*rkcyv1.Step, abort *txn.Error) {
	set := e.part.concern.Commands
	var p permit
	if needsPermit(v, s) {
		if p, abort = r.permit(v, e, c, s); abort != nil {
			return nil, abort
		}
	}
	if err := set.checkPrecondition(v, s, e.committed, &p); err != nil {
		return nil, err
	}
	if v.GetSaga() != nil {
		if c, abort = set.builtInUndo(v, c, s, e.committed); abort != nil {
			return nil, abort
		}
	}
	r.started()
	e.returnedBy = nil
	var out effect
	var value []byte
	var err error
	switch {
	case p.denial != nil:
		err = p.denial
	case c.Name == txn.CommandRead && e.current.GetVersion() > 0 && !set.Definition.Mapping.InsertOnly && (!p.restricted || p.level == access.Full):
		value = e.current.GetValue() // the stored bytes need no encoding
	case isRepair(v, s):
		err = set.repair(&out, r.env.handlerContext(e.part, v, e.key), e.current, s.GetPayload(), r.env.cfg.limits.instance())
	default:
		value, abort, err = r.execute(v, e, c, s, &p, &out)
	}
	if abort == nil && err == nil && !c.readOnly {
		err = r.apply(v, e, &out)
	}
	if abort != nil {
		err = abort
	}
	r.finished(e.part, c, v, s, err)
	if abort != nil {
		return nil, abort
	}
	s.Result = &rkcyv1.StepResult{Value: value, Version: e.current.GetVersion()}
	if err != nil {
		e.decoded, e.returnedBy = nil, nil // the handler may have modified it
		if p.denial == nil {
			err = set.conceal(v, s, e.current, err)
		}
		if p.restricted && p.level == access.None {
			s.Result.Version = 0
		}
		s.Result.Value, s.Result.Error = nil, protocol.StepError(err, s).ToProto()
		return nil, nil
	}
	return out.indexUpdates, nil
}

// execute calls the handler of a command, and returns its serialized result or its error. If the command writes,
// execute stores its effect in *out. A function may handle err, whereas a non-nil abort must abort the transaction.
func (r *runner) execute(v *rkcyv1.Visit, e *entry, c *Command, s *rkcyv1.Step, p *permit, out *effect) (value []byte, abort *txn.Error, err error) {
	set, limits := e.part.concern.Commands, r.env.cfg.limits
	if e.decoded == nil {
		if e.decoded, abort = set.decode(e.current, e.key); abort != nil {
			return nil, abort, nil
		}
	}
	r.published = nil
	ctx := r.env.handlerContext(e.part, v, e.key).WithEvents(&r.published)
	var after, result proto.Message
	abort = r.guard(e.part, v, s, ctx, func() {
		if p.restricted {
			after, result, err = set.runRestricted(ctx, c, &e.workingCopy, p)
		} else {
			after, result, err = set.call(ctx, c, e.current, e.decoded, s.GetPayload())
		}
		// The methods of the handler's error and result belong to the application too, and may panic.
		if err != nil {
			err = txn.AsError(err)
		} else {
			value, out.events, err = set.serialize(c, result, r.published)
		}
	})
	if abort != nil || err != nil {
		return nil, abort, err
	}
	if c.readOnly {
		return value, nil, nil
	}
	if n := sizeOfEvents(out.events); n > limits.events() {
		return nil, nil, errTooLarge("list of published events", n, limits.events())
	}
	var serialized []byte // the encoding of the instance, if the handler has returned it as its result
	if e.decoded = after; result == after {
		serialized = value
	}
	if result == after && set.Definition.Keep == nil {
		e.returnedBy = s
	}
	return value, nil, set.conclude(out, e.key, &e.workingCopy, serialized, protocol.Undoing(v), limits.instance())
}

// apply applies the effect of a command to a working copy. After an error nothing has changed.
func (r *runner) apply(v *rkcyv1.Visit, e *entry, out *effect) error {
	var change rkcyv1.Change
	definition := &e.part.concern.Commands.Definition
	after := &rkcyv1.Instance{Value: out.after}
	last := max(e.committed.GetVersion(), e.committed.GetDeletedVersion(), out.repair.GetAfter().GetVersion())
	if out.after == nil && definition.Mapping.Index == nil {
		after.DeletedVersion = last
	}
	if out.after != nil {
		after.Version = last + 1 // the version increases only once per transaction
	}
	change.After, change.Events = after, out.events
	earlier := e.change
	if earlier == nil && e.lock != nil {
		earlier = e.lock.Change
	}
	origin := earlier.GetOrigin()
	if out.after != nil && e.current.GetVersion() == 0 && out.repair == nil {
		origin, after.Incarnation = e.part.concern.Commands.begin(v, e.committed)
	} else if out.after != nil {
		after.Incarnation = e.current.GetIncarnation()
	}
	switch before := cmp.Or(out.repair.GetBefore(), e.committed); {
	case earlier != nil:
		change.Before, change.Events = earlier.Before, append(slices.Clip(earlier.GetEvents()), out.events...)
	case definition.Before && before.GetVersion() > 0:
		change.Before = append([]byte{}, before.GetValue()...)
	}
	if err := r.env.cfg.checkChange(&change); err != nil {
		return err
	}
	if e.change == nil {
		e.change = &rkcyv1.Change{Key: e.key, TxnId: v.GetTxn().GetId(), Attempt: v.GetAttempt(), Visit: e.visit, EffectiveTimeMs: protocol.EffectiveTimeMs(v)}
	}
	e.change.After, e.change.Before, e.change.Events, e.change.Origin = after, change.Before, change.GetEvents(), origin
	e.current, e.constraints = after, out.constraints
	e.derived = e.part.concern.Commands.isConstrained()
	return nil
}

// conclude validates the new instance that a command has left in w.decoded. It stores the instance's encoding,
// and the steps that follow from it, in *out. The serialized argument is that encoding if it
// is already known, and nil otherwise.
func (s *CommandSet) conclude(out *effect, key string, w *workingCopy, serialized []byte, undoing bool, limit int) error {
	instance, base := w.decoded, w.committed
	var decoded proto.Message
	before := func() proto.Message { // decodes lazily, because most changes do not need the old value
		if decoded == nil {
			decoded, _ = s.decode(base, key) // cannot fail: the transaction's first command has decoded it
		}
		return decoded
	}
	if s.Definition.Keep != nil {
		var same proto.Message // stays nil if the transaction has deleted the committed instance
		if sameIncarnation(w.current, base) {
			same = before()
		}
		if err := s.Definition.Keep(instance, same); err != nil {
			return err
		}
		serialized = nil
	}
	var failure *txn.Error
	if out.after, failure = s.encode(instance, key, serialized, limit); failure != nil {
		return failure
	}
	// Reject changes that introduce unknown fields. Compensations are exempt, because they may
	// restore unknown fields that their saga removed.
	if !undoing && instance != nil && codec.Scan(instance.ProtoReflect().Descriptor(), out.after).Unknown() && hasUnknown(instance) && !hasUnknown(before()) {
		return txn.Errorf(errcode.InvalidArgument,
			"%s %q cannot be stored because it would have an unknown field, one that this program's .proto files do not define",
			s.Definition.Name, key)
	}
	if s.isConstrained() {
		if out.constraints, failure = s.constrain(key, before(), instance); failure != nil {
			return failure
		}
	}
	if len(s.Definition.Indexes) > 0 {
		previous, _ := s.decode(w.current, key) // cannot fail: the command has decoded it
		if out.indexUpdates, failure = s.updateIndexes(key, previous, instance); failure != nil {
			return failure
		}
	}
	return nil
}

// handlerContext returns the context for the handlers of a visit.
func (env *environment) handlerContext(p *partition, v *rkcyv1.Visit, key string) concern.Context {
	effective := time.UnixMilli(protocol.EffectiveTimeMs(v)).UTC()
	return concern.NewContext(txn.ID(v.GetTxn().GetId()), p.concern.Name(), key, effective).
		WithConfig(env.configSet).WithCaller(protocol.CallerOf(v.GetTxn()))
}

// serialize returns the encoding of the result of command c, and of the events that it has published.
func (s *CommandSet) serialize(c *Command, result proto.Message, published []proto.Message) (value []byte, events []*rkcyv1.Event, err error) {
	for _, m := range published {
		event, err := s.event(c, m)
		if err != nil {
			return nil, nil, err
		}
		events = append(events, event)
	}
	if value, err = (proto.MarshalOptions{Deterministic: true}).Marshal(result); err != nil {
		return nil, nil, txn.Errorf(errcode.Internal, "the result of %s cannot be serialized: %w", c.Name, err)
	}
	return value, events, nil
}

// event validates and serializes a message that command c has published.
func (s *CommandSet) event(c *Command, m proto.Message) (*rkcyv1.Event, error) {
	name := m.ProtoReflect().Descriptor().FullName()
	topic := EventTopic(m.ProtoReflect().Descriptor())
	switch {
	case c.readOnly:
		return nil, txn.Errorf(errcode.Internal, "%s is read-only and cannot publish %s", c.Name, name)
	case topic == "":
		return nil, txn.Errorf(errcode.Internal, "%s cannot be published: it has no option (rkcy.v1.event) with a topic", name)
	case s.Definition.Topics != nil && !slices.Contains(s.Definition.Topics, topic):
		return nil, txn.Errorf(errcode.Internal, "%s cannot be published: topic %s is not part of the platform; import the event's file from the .proto file of a Concern", name, topic)
	}
	value, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	if err != nil {
		return nil, txn.Errorf(errcode.Internal, "%s cannot be serialized: %w", name, err)
	}
	return &rkcyv1.Event{Type: string(name), Topic: topic, Value: value}, nil
}

// EventTopic returns the topic to which messages of type m are published, or "" if m is not an
// event.
func EventTopic(m protoreflect.MessageDescriptor) string {
	option, _ := proto.GetExtension(m.Options(), rkcyv1.E_Event).(*rkcyv1.EventOptions)
	return option.GetTopic()
}

// hasUnknown reports whether an instance, which may be nil, contains unknown protobuf fields. In a
// stored instance, such fields were written by a newer program version. If a change introduces
// them, they came from a client, for example inside an Any.
func hasUnknown(instance proto.Message) bool {
	if instance == nil {
		return false
	}
	in, _ := txnlimit.UnknownField(instance)
	return in != nil
}

// decode unmarshals an instance. It returns nil if the instance does not exist.
func (s *CommandSet) decode(base *rkcyv1.Instance, key string) (proto.Message, *txn.Error) {
	if base.GetVersion() == 0 {
		return nil, nil //nolint:nilnil // nil means that the instance does not exist
	}
	m := s.Definition.New()
	if err := proto.Unmarshal(base.GetValue(), m); err != nil {
		return nil, txn.Errorf(errcode.DataLoss, "the stored %s %q cannot be decoded: %w", s.Definition.Name, key, err)
	}
	return m, nil
}

// encode validates an instance and returns its encoding, or nil if instance is nil. If the caller
// already has the encoding, it passes it as the after argument to avoid marshaling again.
func (s *CommandSet) encode(instance proto.Message, key string, after []byte, limit int) ([]byte, *txn.Error) {
	if instance == nil {
		return nil, nil
	}
	if k := s.Definition.KeyOf(instance); k != key {
		return nil, txn.Errorf(errcode.Internal, "a handler changed the key of %s %q to %q", s.Definition.Name, key, k)
	}
	if err := s.checkList(instance, limit); err != nil {
		return nil, err
	}
	var err error
	if after == nil {
		after, err = proto.MarshalOptions{Deterministic: true}.Marshal(instance)
	}
	switch {
	case err != nil:
		return nil, txn.Errorf(errcode.Internal, "%s %q cannot be serialized: %w", s.Definition.Name, key, err)
	case len(after) > limit:
		return nil, errTooLarge(s.Definition.Name, len(after), limit)
	}
	if err := txnlimit.CheckText(instance, after); err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "%s %q: %w", s.Definition.Name, key, err)
	}
	if after == nil {
		after = []byte{}
	}
	return after, nil
}

// guard calls the handler of a step under the watchdog. A panic becomes an error and a dead letter.
func (r *runner) guard(p *partition, v *rkcyv1.Visit, s *rkcyv1.Step, ctx concern.Context, handler func()) (panicked *txn.Error) {
	defer func() {
		if value := recover(); value != nil {
			r.env.stats.Panics++
			r.env.cfg.Logger.Error("handler panicked", "txn_id", ctx.TxnID().String(), "concern", ctx.Concern(), "step", s.GetCommand(),
				"panic", fmt.Sprint(value), "stack", string(debug.Stack()))
			r.out.deadLetterStep(p, v, s, fmt.Sprintf("handler panicked: %v", value))
			panicked = txn.Errorf(errcode.Internal, "the handler of %s panicked; the transaction is in the dead-letter topic", s.GetCommand())
		}
	}()
	if d := r.env.cfg.Watchdog; d != nil {
		defer d.End(d.Begin(ctx, s.GetCommand()))
	}
	handler()
	return nil
}

// beginFunction is called before the code of a function runs or resumes. Its result, which is never 0, is passed to
// endFunction.
func (r *runner) beginFunction(v *rkcyv1.Visit, call *rkcyv1.Step) uint64 {
	if d := r.env.cfg.Watchdog; d != nil {
		return d.Begin(concern.NewContext(txn.ID(v.GetTxn().GetId()), "", "", time.Time{}), call.GetFunction()) + 1
	}
	return 1
}

func (r *runner) endFunction(watch uint64) {
	if d := r.env.cfg.Watchdog; d != nil {
		d.End(watch - 1)
	}
}

func (r *runner) started() {
	if o := r.env.cfg.Observer; o != nil {
		o.Started()
	}
}

func (r *runner) finished(p *partition, c *Command, v *rkcyv1.Visit, s *rkcyv1.Step, err error) {
	if r.env.cfg.Observer != nil {
		r.report(Execution{Partition: p.tp, Command: c, Visit: v, Step: s, Err: err})
	}
}

func (r *runner) functionFinished(p *partition, v *rkcyv1.Visit, call *rkcyv1.Step, out function.Outcome) {
	if r.env.cfg.Observer == nil {
		return
	}
	e := Execution{Partition: p.tp, Visit: v, Step: call, Suspended: out.State == function.Suspended || out.State == function.Waiting}
	if e.Diverged = out.State == function.Diverged; out.Err != nil {
		e.Err = out.Err
	}
	r.report(e)
}

func (r *runner) report(e Execution) {
	from := &r.out.origin
	e.Offset, e.Time, e.Waited = from.Offset, from.Time, from.Waited
	if r.env.configSet != nil {
		e.ConfigVersion = r.env.configSet.Version
	}
	r.env.cfg.Observer.Finished(e)
}
