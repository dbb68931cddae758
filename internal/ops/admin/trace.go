package admin

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/order"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// TraceTransaction implements adminv1.PlatformServiceServer. The state and the outcome are those that GetTransaction
// reports. The log's other records only add detail.
func (s *transactionAPI) TraceTransaction(ctx context.Context, in *adminv1.TraceTransactionRequest) (*adminv1.TransactionTrace, error) {
	id, err := txn.ParseID(in.GetId())
	if err != nil {
		return nil, err
	}
	log, release, err := s.shared.acquire(s.Config)
	if err != nil {
		return nil, err
	}
	defer release()
	found, err := log.find(ctx, id)
	if err != nil {
		return nil, err
	}
	cfg := *s.Config
	cfg.Types = cfg.Types.For(ctx)
	t := &tracer{
		cfg: &cfg, id: id, state: found.State(), outcome: found.Outcome, txn: &rkcyv1.Transaction{},
		changes: map[instance][]*tracedChange{},
	}
	_ = proto.Unmarshal(t.outcome.Response.GetTxn(), t.txn) // the trace is useful without it
	if err := t.readRecords(ctx, log.reader); err != nil {
		return nil, err
	}
	for _, w := range found.Waits {
		t.suspended(w.Record.GetSuspendedVisit())
	}
	if err := t.findBefore(ctx); err != nil {
		return nil, err
	}
	return t.result(), nil
}

// tracedChange is the effect of an isolated transaction, or of one step or compensation of a saga, on one instance.
type tracedChange struct {
	at            logreader.Location
	before, after *rkcyv1.Instance
	unknown       bool
	// created is true if no instance had the key before.
	created bool
	// number is the sequence number of the change record.
	number  uint64
	attempt uint32
	// attributed is true once a step of the trace shows the change.
	attributed bool
}

// write is the last successful call that writes an instance within an isolated transaction, or within one step of a saga.
type write struct {
	call *adminv1.TracedStep
	// version is the version of the instance after the call.
	version uint64
}

// tracer builds one trace.
type tracer struct {
	cfg     *Config
	id      txn.ID
	state   string
	records []logrecord.Record
	// truncated is true if the log may have more records of the transaction.
	truncated bool
	txn       *rkcyv1.Transaction
	// latest is the most advanced visit in the records, or nil.
	latest  *rkcyv1.Visit
	outcome logreader.Outcome
	changes map[instance][]*tracedChange
	calls   string // description of the most recent external call
	// outline is true if the calls come from an outcome record without their payloads and results.
	outline bool
}

const (
	// traceMargin widens the period in which a trace looks for records, to allow for skewed clocks and late flushes.
	traceMargin = 5 * time.Second
	// traceOffsets limits the offsets that a trace reads from each partition, at either end of that period.
	traceOffsets = 5000
	// maxTraceRecords limits the records in a trace.
	maxTraceRecords = 1000
)

// ranges returns the parts of the log in which to look for the transaction's records: the beginning of its life and,
// if it has ended, the end. A transaction can live for months, so the cost must not depend on its age.
func (t *tracer) ranges(ctx context.Context, reader logreader.Reader) (head, tail logreader.Range, err error) {
	layout, start := reader.Log.Layout(), t.id.Time().Add(-traceMargin)
	t.truncated = slices.ContainsFunc(layout.Retired, func(r logreader.Retired) bool { return r.Until.After(start) }) // they are not read
	tps := layout.Partitions()
	life, err := reader.Since(ctx, tps, start)
	ending := life.Until
	if err == nil && t.outcome.Rank().Final() {
		if ending, err = reader.Log.Since(ctx, tps, t.outcome.Time.Add(-traceMargin)); err == nil {
			life.Until, err = reader.Log.Since(ctx, tps, t.outcome.Time.Add(traceMargin))
		}
	}
	if err != nil {
		return head, tail, err
	}
	head, tail = logreader.Range{From: life.From, Until: logreader.Offsets{}},
		logreader.Range{From: logreader.Offsets{}, Until: logreader.Offsets{}}
	for tp, end := range life.Until {
		head.Until[tp] = min(end, head.From[tp]+traceOffsets)
		tail.From[tp] = max(head.Until[tp], ending[tp])
		tail.Until[tp] = min(end, tail.From[tp]+traceOffsets)
		t.truncated = t.truncated || head.Until[tp] < tail.From[tp] || tail.Until[tp] < end
	}
	return head, tail, nil
}

// readRecords finds the transaction's records in the log, without duplicates.
func (t *tracer) readRecords(ctx context.Context, reader logreader.Reader) error {
	head, tail, err := t.ranges(ctx, reader)
	if err != nil {
		return err
	}
	id, decoder, layout := t.id.String(), NewDecoder(t.cfg.Types), reader.Log.Layout()
	broadcast := map[string]bool{} // every partition has a record of an operator's request
	for _, part := range []logreader.Range{head, tail} {
		var once order.Once
		err := reader.Scan(ctx, part, func(r *logrecord.Record) error {
			if layout.Topic(r.Topic).Kind != logreader.KindState && !once.Take(r) ||
				!bytes.Contains(r.Value, t.id[:]) && !bytes.Contains(r.Key, t.id[:]) {
				return nil
			}
			switch e := decoder.Brief(*r); {
			case e.GetTxnId() != id || broadcast[e.GetWhat()]:
			case len(t.records) == maxTraceRecords:
				t.truncated = true
			default:
				t.records, broadcast[e.GetWhat()] = append(t.records, *r), e.GetWhat() == "cancel" || e.GetWhat() == "retry"
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	// Order causes before effects: sort records of the same millisecond by the order in which a
	// transaction passes through the topics.
	slices.SortStableFunc(t.records, func(a, b logrecord.Record) int {
		return cmp.Or(quantity.FloorTime(a.Time).Compare(quantity.FloorTime(b.Time)),
			cmp.Compare(layout.Topic(a.Topic).Kind, layout.Topic(b.Topic).Kind),
			cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.Offset, b.Offset))
	})
	for _, r := range t.records {
		t.take(layout.Topic(r.Topic), &r)
	}
	return nil
}

// take extracts the transaction and its changes from a record.
func (t *tracer) take(topic logreader.Topic, r *logrecord.Record) {
	if topic.Kind == logreader.KindState {
		m := &rkcyv1.StateRecord{}
		if proto.Unmarshal(r.Value, m) == nil {
			t.suspended(m.GetSuspendedVisit())
		}
		return
	}
	e, err := logreader.Decode(topic.Kind, r)
	switch {
	case err != nil: // a malformed record adds nothing
	case e.Visit != nil:
		t.visit(e.Visit)
	case e.Change != nil:
		own := &tracedChange{at: e.Location, after: e.Change.GetAfter(), number: r.Sequence, attempt: e.Change.GetAttempt()}
		own.created = e.Change.GetOrigin() == rkcyv1.Origin_ORIGIN_CREATED
		key := instance{topic.Concern, e.Change.GetKey()}
		// A record may be written twice.
		if !slices.ContainsFunc(t.changes[key], func(c *tracedChange) bool { return c.attempt == own.attempt }) {
			t.changes[key] = append(t.changes[key], own)
		}
	}
}

func (t *tracer) suspended(v *rkcyv1.SuspendedVisit) {
	t.visit(v.GetVisit())
	t.calls = cmp.Or(CallsText(v), t.calls)
}

func (t *tracer) visit(v *rkcyv1.Visit) {
	if v.GetTxn() != nil &&
		cmp.Or(cmp.Compare(v.GetAttempt(), t.latest.GetAttempt()), cmp.Compare(v.GetVisit(), t.latest.GetVisit())) >= 0 {
		t.txn, t.latest = v.GetTxn(), v
	}
}

// made returns the calls that the transaction is known to have made. For a single command, that includes the command
// itself before it has run.
func (t *tracer) made() []*rkcyv1.Step {
	calls := txnstate.Calls(t.latest)
	if txnstate.IsWaiting(t.latest) && txnstate.Unit(t.latest).GetResult().GetError().GetCode() == errcode.NotFound {
		txnstate.Unit(t.latest).Result = nil // the step has not failed, but waits until the instance exists
	}
	if r := t.outcome.Response; t.outcome.Rank().Final() || r != nil && r.GetSagaAttempt() > t.latest.GetAttempt() {
		if reported, _ := txnstate.ResponseCalls(t.txn, r); len(reported) > 0 { // otherwise they were erased or too large
			calls, t.outline = reported, r.GetOutline()
		}
	}
	if len(calls) == 0 && t.txn.GetCall().GetCommand() != "" {
		return []*rkcyv1.Step{t.txn.GetCall()}
	}
	// A call has no result if its failure has ended the transaction at once, as a panic or a precondition does.
	failure := t.outcome.Response.GetError()
	if i := slices.IndexFunc(calls, func(s *rkcyv1.Step) bool {
		d := failure.GetDetails()
		return s.GetResult() == nil && s.GetCommand() != "" && d[errdetail.Concern] == s.GetConcern() &&
			d[errdetail.Key] == s.GetKey() && d[errdetail.Command] == s.GetCommand()
	}); i >= 0 {
		calls[i].Result = &rkcyv1.StepResult{Error: failure}
	}
	return calls
}

// lookBack is the number of storage-topic offsets searched for an instance's previous value.
const lookBack = 5000

// findBefore finds the previous value of each changed instance by searching backward in its storage
// partition, first over a short range and then over a long one.
func (t *tracer) findBefore(ctx context.Context) error {
	reader, err := kafka.NewReader(t.cfg.Log)
	if err != nil {
		return err
	}
	defer reader.Close()
	for key, changes := range t.changes {
		for _, c := range changes {
			if err := c.findBefore(ctx, reader, key.key); err != nil {
				return txn.Errorf(errcode.Unavailable, "%w", err)
			}
		}
	}
	return nil
}

func (c *tracedChange) findBefore(ctx context.Context, reader *kafka.Reader, key string) error {
	if c.created || c.after.GetVersion() == 1 {
		return nil
	}
	end := c.at.Offset
	if c.number != 0 {
		end++ // the previous change may be in the same aggregated record
	}
	var newest order.Newest
	for _, back := range []int64{200, lookBack} {
		from := max(c.at.Offset-back, 0)
		if _, err := reader.ReadUntil(ctx, c.at.TopicPartition, from, end, func(r logrecord.Record) error {
			own := &rkcyv1.Change{}
			if string(r.Key) == key && (r.Sequence == 0 || r.Sequence < c.number) && newest.Take(&r) &&
				proto.Unmarshal(r.Value, own) == nil {
				c.before = own.GetAfter()
			}
			return nil
		}); err != nil {
			return err
		}
		if c.before != nil || from == 0 {
			break
		}
		end = from
	}
	c.unknown = c.before == nil
	return nil
}

func (t *tracer) result() *adminv1.TransactionTrace {
	out := &adminv1.TransactionTrace{
		TxnId: t.id.String(), State: t.state, SubmittedMs: ms(t.id.Time()), DeadlineMs: t.txn.GetDeadlineMs(),
		NotBeforeMs: txnstate.DueMs(t.txn), Attempts: max(t.outcome.Response.GetAttempts(), t.latest.GetAttempt()),
		OriginalTxnId: originalOf(t.outcome.Response), IdempotencyKey: t.txn.GetIdempotency().GetKey(),
		TraceId:   traceID(t.txn.GetHeaders()[txnctx.HeaderTraceparent]),
		Truncated: t.truncated,
	}
	if t.outcome.Rank().Final() {
		out.EndedMs = ms(t.outcome.Time)
	}
	out.Request, out.Caller = t.txn.GetRequest(), t.txn.GetCaller()
	t.describeCalls(out)
	if out.GetSaga() { // its attempt number counts steps too
		out.Attempts = 1
	}
	out.Summary = Summary(out)
	if out.GetState() == logreader.StateCalling {
		out.Summary += " It calls another service: " + t.calls + "."
	}
	decoder := NewDecoder(t.cfg.Types)
	for _, r := range t.records {
		out.Records = append(out.Records, decoder.Decode(r).WatchedRecord)
	}
	return out
}

// describeCalls fills in the function of a trace, its outcome and its steps.
func (t *tracer) describeCalls(out *adminv1.TransactionTrace) {
	types, call, r, saga := t.cfg.Types, t.txn.GetCall(), t.outcome.Response, t.latest.GetSaga()
	out.Function, out.Saga = cmp.Or(call.GetFunction(), r.GetFunction()), txnstate.IsSaga(t.txn)
	hasPayload := len(call.GetPayload()) > 0 || call.GetOmittedPayloadBytes() > 0
	if hasPayload && call.GetFunction() != "" {
		out.Payload = Tree(types.Payload(call))
	}
	undoing := false
	switch details := r.GetError().GetDetails(); {
	case out.GetState() == logreader.StateCommitted:
		if r.GetFunction() != "" { // an erased response has none
			out.Response = Tree(types.Result(logreader.CallOf(r), &rkcyv1.StepResult{Value: r.GetValue()}))
		}
	case out.GetState() == logreader.StateAborted:
		out.Error = txnstate.StaffError(r)
	case out.GetState() == logreader.StateStuck && r.GetError() != nil && r.GetSagaAttempt() >= t.latest.GetAttempt(),
		len(r.GetOriginalTxnId()) > 0:
		out.Error = txnstate.StaffError(r)
		undoing = details[errdetail.Saga] != errdetail.SagaStuck || details[errdetail.CompensationError] != ""
		out.Cause = out.GetError().GetMessage()
		if undoing {
			out.Cause = details[errdetail.CompensationError]
		}
		if undoing && t.txn.GetEndUser() { // the response conceals it
			out.Cause = cmp.Or(saga.GetCause(), out.GetCause())
		}
	default: // the stuck response has expired, or the saga has continued since
		out.Error, out.Cause, undoing = saga.GetUndo(), saga.GetCause(), txnstate.Undoing(t.latest) && !saga.GetUndoStep()
	}
	calls := t.made()
	writes := map[instance][]write{}
	for i, outcome := range Outcomes(calls, out.GetState(), out.GetSaga(), undoing) {
		last := map[instance]write{}
		s := t.step(calls[i], last)
		for key, w := range last {
			writes[key] = append(writes[key], w)
		}
		s.Outcome = outcome
		if calls[i].GetCommand()+calls[i].GetFunction() != "" && !t.outline {
			s.Payload = Tree(types.Payload(calls[i]))
			if r := calls[i].GetResult(); r != nil && r.GetError() == nil {
				s.Result = Tree(types.Result(calls[i], r))
			}
		}
		out.Steps = append(out.Steps, s)
	}
	for key, all := range writes {
		if changes := t.changes[key]; out.GetSaga() {
			t.attribute(all, changes)
		} else if len(changes) > 0 {
			t.compare(all[len(all)-1].call, changes[0])
		}
	}
	if out.GetSaga() {
		out.OtherChanges = t.otherChanges(writes, undoing || out.GetState() == logreader.StateAborted)
	}
}

// step converts a call without its payload and result, and records it in last if it has written its instance.
func (t *tracer) step(s *rkcyv1.Step, last map[instance]write) *adminv1.TracedStep {
	_, partition, _ := t.cfg.Router.Route(s.GetConcern(), s.GetKey())
	out := &adminv1.TracedStep{
		Function: s.GetFunction(), Concern: s.GetConcern(), Partition: partition, Key: s.GetKey(), Command: s.GetCommand(), Access: "write",
		Added: s.GetOwner() != "", Error: s.GetResult().GetError(), UntilMs: s.GetWait().GetUntilMs(), Compensation: s.GetCompensation(),
	}
	switch {
	case s.GetWait() != nil && s.GetCommand() == "":
		out.Access = "sleep"
	case s.GetWait() != nil:
		out.Access = "await"
	case s.GetExternal():
		out.Access = "external"
	case s.GetAccess() == rkcyv1.Access_ACCESS_READ:
		out.Access = "read"
	}
	if s.GetCommand() != "" && s.GetAccess() != rkcyv1.Access_ACCESS_READ && out.GetError() == nil &&
		(s.GetResult() != nil || !txnstate.IsSaga(t.txn)) {
		last[instance{s.GetConcern(), s.GetKey()}] = write{out, s.GetResult().GetVersion()}
	}
	if out.GetError() != nil { // its calls had no effect
		last = map[instance]write{}
	}
	for _, inner := range s.GetCalls() {
		out.Calls = append(out.Calls, t.step(inner, last))
	}
	return out
}

// compare fills in s with the instance's values before and after the change, and the differences
// between them.
func (t *tracer) compare(s *adminv1.TracedStep, c *tracedChange) {
	types := t.cfg.Types
	c.attributed = true
	s.Changed, s.BeforeVersion, s.AfterVersion, s.BeforeUnknown = true, c.before.GetVersion(), c.after.GetVersion(), c.unknown
	var before, after any
	if c.before.GetVersion() > 0 {
		before = types.Value(s.GetConcern(), c.before)
	}
	s.Deleted = c.after.GetVersion() == 0
	if !s.GetDeleted() {
		after = types.Value(s.GetConcern(), c.after)
	}
	s.Before, s.After = Tree(before), Tree(after)
	if before != nil && after != nil {
		s.Changes, s.ChangedMasks = diffTrees(before, after, describeChange)
	}
}

// traceID returns the trace ID in a W3C traceparent header, or "" if the header is invalid.
func traceID(parent string) string {
	parts := strings.Split(parent, "-")
	if len(parts) < 4 || len(parts[1]) != 32 || strings.Trim(parts[1], "0123456789abcdef") != "" || strings.Trim(parts[1], "0") == "" {
		return ""
	}
	return parts[1]
}
