package txn

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/internal/record/wire"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Builder collects the steps of one transaction. It cannot be reused, and is not safe for
// concurrent use.
type Builder struct {
	// Router is set by the Runner. It is used to sort the visits of a large transaction by
	// partition.
	Router Router

	mode       rkcyv1.Mode
	steps      []Step
	inputs     map[int][]*rkcyv1.Input
	conditions map[int][]*rkcyv1.Condition
	after      map[int][]uint32
	notBefore  time.Time
	newKeys    map[string]bool
	// about is the transaction's subject: the instance whose version clients receive, and to which Require
	// applies. It is nil if About was not called.
	about        *instanceName
	precondition *Precondition
	versions     map[instanceName]uint64 // see Unchanged
	errs         []error
	used         bool
}

// Router locates instances. Only implementations of Runner need one.
type Router interface {
	// Route returns the process topic of a Concern and the partition of a key in it.
	Route(concern, key string) (topic string, partition int32, err error)
}

// New returns an empty builder for an isolated transaction.
func New() *Builder { return &Builder{} }

// put sets a key in a map, which it allocates on first use. Most transactions need none of a
// builder's maps.
func put[K comparable, V any](m *map[K]V, key K, value V) {
	if *m == nil {
		*m = map[K]V{}
	}
	(*m)[key] = value
}

func (b *Builder) errorf(format string, args ...any) {
	b.errs = append(b.errs, fmt.Errorf(format, args...))
}

// NotBefore delays the transaction: no step runs before the given time, which has millisecond
// resolution and may be months away. Handlers see that time as the effective time. If the
// processors or the database are down then, the transaction starts later. Its timeout applies to
// each attempt.
func (b *Builder) NotBefore(at time.Time) { b.notBefore = at }

// Delay returns how long the transaction must still wait before it may start, or 0 if it is not
// delayed.
func (b *Builder) Delay(now time.Time) time.Duration {
	if b.notBefore.IsZero() {
		return 0
	}
	return max(b.notBefore.Sub(now), 0)
}

// TotalTimeout returns timeout plus the retry time (Step.Within) of every external call in the
// transaction. The retry times never raise the result above MaxTimeout.
func (b *Builder) TotalTimeout(timeout time.Duration) time.Duration {
	all := timeout
	for _, s := range b.steps {
		all += s.Within
	}
	return max(timeout, min(all, MaxTimeout))
}

// NewKey returns a new UUIDv7 string to use as the key of an instance that this transaction
// creates. No existing instance can have this key, so the processor skips the database lookup, and
// the instance can be created even while the database is unavailable.
func (b *Builder) NewKey() string {
	key := NewKey()
	put(&b.newKeys, key, true)
	return key
}

// Keys is a source of keys that no instance has ever had, such as a postgres.Sequence.
type Keys interface {
	Next(ctx context.Context) (string, error)
}

// KeyFrom is like NewKey, but takes the key from keys. Use it for Concerns whose keys are not
// UUIDs.
func (b *Builder) KeyFrom(ctx context.Context, keys Keys) (string, error) {
	key, err := keys.Next(ctx)
	put(&b.newKeys, key, err == nil)
	return key, err
}

// Handle refers to a step in a Builder. Use it to read the step's result or to bind it to a later
// step.
type Handle[R proto.Message] struct {
	builder   *Builder
	index     int
	newResult func() R
}

// Add appends a step to b and returns its handle.
func Add[R proto.Message](b *Builder, s TypedStep[R]) *Handle[R] {
	b.steps = append(b.steps, s.Step)
	return &Handle[R]{builder: b, index: len(b.steps) - 1, newResult: s.newResult}
}

// AddStep appends an untyped step. Its result is available through Result.Raw.
func (b *Builder) AddStep(s Step) {
	b.steps = append(b.steps, s)
}

// Bind copies the field fromPath of an earlier step's result into the field toPath of a later
// step's payload. A path consists of field names separated by dots; an empty path means the whole
// message. If a path is invalid or the types differ, Build returns an error.
func Bind[A, B proto.Message](b *Builder, from *Handle[A], fromPath string, to *Handle[B], toPath string) {
	if from.builder != b || to.builder != b {
		b.errs = append(b.errs, errors.New("txn.Bind: a step belongs to another builder"))
		return
	}
	if err := b.bind(from.index, from.newResult().ProtoReflect().Descriptor(), fromPath, to.index, toPath); err != nil {
		b.errs = append(b.errs, fmt.Errorf("txn.Bind from step %d to step %d: %w", from.index, to.index, err))
	}
}

func (b *Builder) bind(from int, src protoreflect.MessageDescriptor, fromPath string, to int, toPath string) error {
	if from >= to {
		return errors.New("a step can only use the results of earlier steps")
	}
	if b.steps[to].Payload == nil {
		return fmt.Errorf("step %d has no payload to bind a result to", to)
	}
	dst := b.steps[to].Payload.ProtoReflect().Descriptor()
	sf, err := txnplan.FieldAt(src, fromPath)
	if err != nil {
		return fmt.Errorf("result of step %d: %w", from, err)
	}
	df, err := txnplan.FieldAt(dst, toPath)
	if err != nil {
		return fmt.Errorf("payload of step %d: %w", to, err)
	}
	if !txnplan.SameType(src, sf, dst, df) {
		return fmt.Errorf("%s and %s differ in type", txnplan.DescribeField(src, sf), txnplan.DescribeField(dst, df))
	}
	put(&b.inputs, to, append(b.inputs[to], &rkcyv1.Input{
		FromStep: uint32(from), FromType: string(src.FullName()), FromPath: fromPath, ToPath: toPath, //nolint:gosec // the value is at most MaxSteps
	}))
	return nil
}

// After orders two steps: the first argument (step) runs after the second (earlier). The earlier
// step must have been added first; otherwise Build returns an error.
//
// Steps on the same instance always keep their order, and a step always runs after the steps whose
// results it uses. Other steps may be reordered. Use After to visit a contended instance last,
// because it stays locked from its visit until the transaction ends.
func After[A, B proto.Message](b *Builder, step *Handle[B], earlier *Handle[A]) {
	switch {
	case earlier.builder != b || step.builder != b:
		b.errorf("txn.After: a step belongs to another builder")
	case earlier.index >= step.index:
		b.errorf("step %d cannot run after step %d, which was not added before it", step.index, earlier.index)
	default:
		put(&b.after, step.index, append(b.after[step.index], uint32(earlier.index))) //nolint:gosec // the value is at most MaxSteps
	}
}

// Len returns the number of steps.
func (b *Builder) Len() int { return len(b.steps) }

// Build validates the steps, groups them into visits and returns the transaction. It reports all
// problems in one Error with errcode.InvalidArgument.
//
// The now and deadline arguments are truncated to milliseconds. The caller computes the deadline as if
// the transaction started immediately. Build extends it by the delay set with NotBefore, and by the
// retry time of external calls (see TotalTimeout).
func (b *Builder) Build(id ID, now, deadline time.Time, replyTo *rkcyv1.ReplyTo) (*rkcyv1.Transaction, error) {
	errs := b.errs
	if b.used {
		errs = append(errs, errors.New("the builder was already used; create a new one for each transaction"))
	}
	b.used = true
	if len(b.steps) == 0 {
		errs = append(errs, errors.New("the transaction has no steps"))
	}
	if len(b.steps) > txnplan.MaxSteps {
		return nil, Errorf(errcode.InvalidArgument, "the transaction has %d steps; at most %d are allowed", len(b.steps), txnplan.MaxSteps)
	}
	if timeout := deadline.Sub(now); timeout > MaxTimeout {
		errs = append(errs, fmt.Errorf("the deadline is %v after the start; at most %v are allowed", timeout.Round(time.Second), MaxTimeout))
	}
	delay := b.Delay(now)
	t := &rkcyv1.Transaction{
		Id:              id[:],
		SubmitTimeMs:    now.UnixMilli(),
		DeadlineMs:      now.Add(delay + b.TotalTimeout(deadline.Sub(now))).UnixMilli(),
		EffectiveTimeMs: now.Add(delay).UnixMilli(),
		ReplyTo:         replyTo,
		Mode:            b.mode,
		Steps:           make([]*rkcyv1.Step, len(b.steps)),
	}
	if !b.notBefore.IsZero() {
		t.NotBeforeMs = b.notBefore.UnixMilli()
	}
	steps := make([]rkcyv1.Step, len(b.steps))
	for i, s := range b.steps {
		if s.Within > 0 && !txnplan.IsSaga(t) {
			errs = append(errs, fmt.Errorf("step %d (%s %s) is an external call, which cannot be rolled back or run under a lock; "+
				"build the transaction with txn.Saga() instead of txn.New()", i, s.Concern, s.Command))
		}
		if txnplan.IsSaga(t) {
			if err := checkCompensation(s); err != nil {
				errs = append(errs, fmt.Errorf("step %d (%s %s): %w", i, s.Concern, s.Command, err))
			}
		}
		payload, err := encodePayload(s)
		if err != nil {
			errs = append(errs, fmt.Errorf("step %d (%s %s): %w", i, s.Concern, s.Command, err))
			continue
		}
		t.Steps[i], steps[i] = &steps[i], rkcyv1.Step{
			Concern: s.Concern, Key: s.Key, Command: s.Command, Payload: payload, Access: s.Access, Inputs: b.inputs[i],
			SkipWhen: b.conditions[i], NewKey: s.Command == CommandCreate && b.newKeys[s.Key],
			External: s.Within > 0,
		}
		if txnplan.IsSaga(t) && !s.NoCompensation {
			t.Steps[i].Compensation, t.Steps[i].CompensateWithResult = s.Compensation, s.CompensateWithResult
		}
	}
	if len(errs) == 0 {
		if err := b.require(t); err != nil {
			errs = append(errs, err)
		}
	}
	if len(errs) > 0 {
		return nil, Errorf(errcode.InvalidArgument, "%w", errors.Join(errs...))
	}
	t.Visits = txnplan.Visits(t.GetSteps(), b.after, b.Router)
	return t, nil
}

func encodePayload(s Step) ([]byte, error) {
	if s.Concern == "" || s.Command == "" {
		return nil, errors.New("a step must name a Concern and a command")
	}
	if !utf8.ValidString(s.Concern) || !utf8.ValidString(s.Command) {
		return nil, errors.New("the name of the Concern or of the command is not valid UTF-8")
	}
	if err := txnplan.CheckKey(s.Key); err != nil {
		return nil, err
	}
	switch p := s.Payload.(type) {
	case nil:
		return nil, nil
	case unserializable:
		return nil, p.err
	}
	raw, err := proto.Marshal(s.Payload)
	if err == nil && !wire.Known(s.Payload.ProtoReflect().Descriptor(), raw) {
		// Drop unknown fields sent by a client, since they cannot be stored.
		raw, err = proto.Marshal(txnplan.WithoutUnknown(s.Payload))
	}
	if err != nil {
		return nil, err
	}
	return raw, txnplan.CheckText(s.Payload, raw)
}

// SkipWhen skips a step if a field in the result of an earlier step (from) satisfies a condition.
// The path argument names the field. If a step has several conditions, it is skipped only if all of
// them hold.
//
// op is "==", "!=", "<", "<=", ">", ">=", "set" or "not set". value is a bool, an integer, a float,
// a string or a value of the field's enum; it is nil for "set" and "not set". A field without
// presence is set if it is not zero. If the condition is invalid, Build returns an error.
func SkipWhen[A, B proto.Message](b *Builder, step *Handle[B], from *Handle[A], path, op string, value any) {
	if from.builder != b || step.builder != b {
		b.errorf("txn.SkipWhen: a step belongs to another builder")
		return
	}
	c := &rkcyv1.Condition{FromStep: uint32(from.index), FromPath: path, Operator: txnplan.Operators[op]} //nolint:gosec // the value is at most MaxSteps
	switch v := value.(type) {
	case nil:
	case protoreflect.Enum:
		c.Value = strconv.Itoa(int(v.Number()))
	default:
		c.Value = fmt.Sprint(value)
	}
	src := from.newResult().ProtoReflect().Descriptor()
	if from.index >= step.index {
		b.errorf("txn.SkipWhen for step %d: a condition can only use the results of earlier steps", step.index)
		return
	}
	c.FromType = string(src.FullName())
	fd, err := txnplan.FieldAt(src, path)
	switch {
	case err != nil:
		b.errorf("txn.SkipWhen for step %d: result of step %d: %w", step.index, from.index, err)
		return
	case fd == nil:
		b.errorf("txn.SkipWhen for step %d: the path is empty; a condition must name a field", step.index)
		return
	}
	if _, err := txnplan.Compare(fd, fd.Default(), c); err != nil {
		b.errorf("txn.SkipWhen for step %d: %w", step.index, err)
		return
	}
	put(&b.conditions, step.index, append(b.conditions[step.index], c))
}

// Saga returns an empty builder for a saga (Garcia-Molina and Salem, "Sagas", 1987). Each visit
// commits immediately. If a visit fails, the compensations of the completed steps run in reverse
// order. Every step that writes must have a compensation or be marked WithoutCompensation.
func Saga() *Builder {
	b := New()
	b.mode = rkcyv1.Mode_MODE_SAGA
	return b
}

// checkCompensation returns an error if a saga could not undo s.
func checkCompensation(s Step) error {
	if s.Access == rkcyv1.Access_ACCESS_READ || s.Compensation != "" || s.NoCompensation {
		return nil
	}
	return fmt.Errorf("a saga cannot undo this step: declare a compensation in the options of %s, or use CompensatedBy or WithoutCompensation", s.Command)
}
