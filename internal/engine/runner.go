package engine

import (
	"fmt"
	"runtime/debug"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/internal/record/wire"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// runner runs the handlers of visits. Its only side effect is the dead letter for a panic; the
// executor applies or discards the result.
type runner struct {
	env *environment
	out *output
}

// runResult is the result of the steps of a visit.
type runResult struct {
	// results holds the results of all steps of the transaction so far.
	results []*rkcyv1.StepResult
	// wrote is set if a step that may write has run. Otherwise the remaining fields are empty.
	wrote bool
	// after is the new value of the instance, or nil if it is deleted.
	after []byte
	// addedSteps enforce the unique fields and references of the instance.
	addedSteps    []*rkcyv1.Step
	parentUpdates []*rkcyv1.Related
	events        []*rkcyv1.Event
	// repair is the payload of the visit's step if that is a repair, and otherwise nil.
	repair *rkcyv1.RepairPayload
}

// run executes the steps of a visit on a private copy of the instance, and adds their results to results.
func (r *runner) run(p *partition, v *rkcyv1.Visit, t *target, results []*rkcyv1.StepResult) (out runResult, failure *txn.Error) {
	set, key, base, limits := p.concern.Commands, t.key, t.base, r.env.cfg.limits
	var published []proto.Message
	ctx := r.env.handlerContext(p, v, key, t.children).WithEvents(&published)
	out.results = results
	for _, i := range protocol.StepsOf(v) {
		s := protocol.StepAt(v, i)
		if failure := protocol.CheckPrecondition(s, base.GetVersion()); failure != nil {
			return out, stepError(failure, s)
		}
	}
	if isPlainRead(v) && base.GetVersion() > 0 {
		// The built-in read returns the stored bytes without decoding them.
		for _, i := range protocol.StepsOf(v) {
			r.started()
			out.results[i] = &rkcyv1.StepResult{Value: base.GetValue(), Version: base.GetVersion()}
			r.finished(p, set.byName[txn.CommandRead], v, i, nil)
		}
		return out, nil
	}
	if isRepair(v) {
		failure = r.repair(p, v, t, &out)
		return out, failure
	}
	instance, err := set.decode(base, key)
	if err != nil {
		return out, err
	}
	var serialized []byte // encoding of the instance, if the last step returned it as its result
	steps := protocol.StepsOf(v)
	for _, i := range steps {
		s := protocol.StepAt(v, i)
		c := set.byName[s.GetCommand()]
		if c == nil { // the visit was suspended by a program version that had this command, but this version lacks it
			return out, stepError(set.unknown(s.GetCommand()), s)
		}
		skip, err := txnplan.Skips(s, out.results)
		switch {
		case err != nil:
			return out, stepError(txn.Errorf(errcode.InvalidArgument, "%w", err), s)
		case skip:
			out.results[i] = &rkcyv1.StepResult{Version: base.GetVersion(), Skipped: true}
			continue
		}
		r.started()
		next, result, err := r.step(p, c, ctx, instance, v, s, out.results)
		r.finished(p, c, v, i, err)
		if err != nil {
			return out, stepError(err, s)
		}
		if !c.readOnly {
			instance = next
			out.wrote = true
		}
		for _, m := range published {
			event, err := set.event(c, m)
			if err != nil {
				return out, stepError(err, s)
			}
			out.events = append(out.events, event)
		}
		published = nil
		if protocol.Undoing(v) {
			continue // keep the original results, which later compensations may need
		}
		value, err := proto.MarshalOptions{Deterministic: true}.Marshal(result)
		if err != nil {
			return out, stepError(txn.Errorf(errcode.Internal, "the result of %s cannot be serialized: %w", c.Name, err), s)
		}
		out.results[i] = &rkcyv1.StepResult{Value: value, Version: base.GetVersion()}
		if serialized = nil; result == instance {
			serialized = value
		}
	}
	if !out.wrote {
		return out, nil
	}
	if n := sizeOfEvents(out.events); n > limits.events() {
		return out, errTooLarge("list of published events", n, limits.events())
	}
	if err := set.conclude(&out, key, base, instance, serialized, protocol.Undoing(v), limits.instance()); err != nil {
		return out, stepError(err, protocol.StepAt(v, steps[len(steps)-1]))
	}
	return out, nil
}

// conclude validates the new instance that a visit has produced from the old instance, base. It
// stores the new instance's encoding, the constraint steps and the parent updates in *out. The
// serialized argument is that encoding if it is already known, and nil otherwise.
func (s *CommandSet) conclude(out *runResult, key string, base *rkcyv1.Instance, instance proto.Message, serialized []byte, undoing bool, limit int) error {
	var decoded proto.Message
	before := func() proto.Message { // decodes lazily, because most changes do not need the old value
		if decoded == nil {
			decoded, _ = s.decode(base, key) // cannot fail: run has already decoded it
		}
		return decoded
	}
	if s.Definition.Keep != nil {
		if err := s.Definition.Keep(instance, before()); err != nil {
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
	if !undoing && instance != nil && !wire.Known(instance.ProtoReflect().Descriptor(), out.after) && hasUnknown(instance) && !hasUnknown(before()) {
		return txn.Errorf(errcode.InvalidArgument,
			"%s %q cannot be stored because it would have an unknown field, one that this program's .proto files do not define",
			s.Definition.Name, key)
	}
	if len(s.Definition.Unique)+len(s.Definition.References) > 0 {
		if out.addedSteps, failure = s.constrain(key, before(), instance); failure != nil {
			return failure
		}
	}
	if slices.ContainsFunc(s.Definition.Relations, func(r concern.Relation) bool {
		return base.GetVersion() == 0 || instance == nil || r.Fields == nil || !wire.Same(base.GetValue(), out.after, r.Fields)
	}) {
		var err error
		if out.parentUpdates, err = s.relate(key, before(), instance); err != nil {
			return txn.Errorf(errcode.Internal, "relations of %s %q: %w", s.Definition.Name, key, err)
		}
	}
	return nil
}

// handlerContext returns the context for the handlers of a visit.
func (env *environment) handlerContext(p *partition, v *rkcyv1.Visit, key string, related []*rkcyv1.RelatedInstance) concern.Context {
	effective := time.UnixMilli(v.GetTxn().GetEffectiveTimeMs()).UTC()
	return concern.NewContext(txn.ID(v.GetTxn().GetId()), p.concern.Name(), key, effective, related...).WithConfig(env.configSet)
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
	in, _ := txnplan.UnknownField(instance)
	return in != nil
}

// isPlainRead reports whether a visit has only unconditional steps of the built-in read, and so runs no handler.
func isPlainRead(v *rkcyv1.Visit) bool {
	for _, i := range protocol.StepsOf(v) {
		s := protocol.StepAt(v, i)
		if s.GetCommand() != txn.CommandRead || len(s.GetSkipWhen()) > 0 {
			return false
		}
	}
	return true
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
	if err := txnplan.CheckText(instance, after); err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "%s %q: %w", s.Definition.Name, key, err)
	}
	if after == nil {
		after = []byte{}
	}
	return after, nil
}

// step runs one command. A panic becomes an error and a dead letter.
func (r *runner) step(
	p *partition, c *Command, ctx concern.Context, instance proto.Message, v *rkcyv1.Visit, s *rkcyv1.Step, results []*rkcyv1.StepResult,
) (after, result proto.Message, err error) {
	defer func() {
		if value := recover(); value != nil {
			r.env.stats.Panics++
			r.env.cfg.Logger.Error("handler panicked", "txn_id", ctx.TxnID().String(), "concern", ctx.Concern(), "step", s.GetCommand(),
				"panic", fmt.Sprint(value), "stack", string(debug.Stack()))
			r.out.deadLetterStep(p, v, s, fmt.Sprintf("handler panicked: %v", value))
			err = txn.Errorf(errcode.Internal, "the handler of %s panicked; the transaction is in the dead-letter topic", c.Name)
		}
	}()
	if d := r.env.cfg.Watchdog; d != nil {
		defer d.End(d.Begin(ctx, c.Name))
	}
	return c.run(ctx, instance, payload{s.GetPayload(), s.GetInputs(), results})
}

// stepError adds the Concern, key and command of a step to the details of an error.
func stepError(err error, s *rkcyv1.Step) *txn.Error {
	e := txn.AsError(err)
	for _, d := range [][2]string{
		{errdetail.Concern, s.GetConcern()}, {errdetail.Key, s.GetKey()}, {errdetail.Command, s.GetCommand()},
	} {
		if _, ok := e.Details[d[0]]; !ok {
			e = e.With(d[0], d[1])
		}
	}
	return e
}

func (r *runner) started() {
	if o := r.env.cfg.Observer; o != nil {
		o.Started()
	}
}

func (r *runner) finished(p *partition, c *Command, v *rkcyv1.Visit, index uint32, err error) {
	if r.env.cfg.Observer == nil {
		return
	}
	from := &r.out.origin
	e := Execution{Partition: p.tp, Command: c, Visit: v, Index: index, Offset: from.Offset, Time: from.Time, Waited: from.Waited, Err: err}
	if r.env.configSet != nil {
		e.ConfigVersion = r.env.configSet.Version
	}
	r.env.cfg.Observer.Finished(e)
}
