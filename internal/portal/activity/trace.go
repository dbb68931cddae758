package activity

import (
	"cmp"
	"context"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/admin"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/record/order"
	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	"github.com/rocketcycle/rocketcycle/internal/txnlog/history"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// trace reconstructs a transaction from its log records. It uses the locations in the journal if it
// has them all, and otherwise scans the log. While the journal is still catching up, trace returns
// errcode.Unavailable instead of reporting an unknown state.
func (cfg *ServiceConfig) trace(ctx context.Context, id txn.ID) (*adminv1.TransactionTrace, error) {
	var found *entry
	var loading bool
	cfg.Journal.read(ctx, func(m *memory, more bool) {
		if loading = more; m != nil && m.entries[id] != nil {
			e := *m.entries[id]
			e.places, e.frozen = slices.Clone(e.places), m.stateOf(m.entries[id])
			found = &e
		}
	})
	log, err := cfg.Journal.openLog()
	if err != nil {
		return nil, err
	}
	defer log.Close()
	reader := txnlog.Reader{Log: log}
	past := &history.Ended{Txn: &rkcyv1.Transaction{}}
	scan := found == nil || found.incomplete || loading
	if scan || found.frozen == txnlog.StateUnknown {
		if past, err = cfg.past(ctx, id, past); err != nil {
			return nil, err
		}
	}
	if scan {
		scanned, err := cfg.Journal.lookup(ctx, id, reader, past)
		if err != nil {
			return nil, err
		}
		found = mergeScan(found, scanned)
	}
	if past.State != "" {
		if found == nil {
			found = &entry{Transaction: txnlog.Transaction{ID: id}}
		}
		found.recall(past)
	}
	if loading && (found == nil || found.frozen == txnlog.StateUnknown || past.State == txnlog.StateStuck && !found.Ended()) {
		return nil, txn.Errorf(errcode.Unavailable, "the log is still being read and the transaction's outcome has not been found yet; try again")
	}
	if found == nil {
		return &adminv1.TransactionTrace{TxnId: id.String(), State: txnlog.StateUnknown, SubmittedMs: id.Time().UnixMilli()}, nil
	}
	t := &tracer{cfg: cfg, reader: reader, entry: found, txn: past.Txn, outcome: txnlog.Outcome{Response: past.Answer, Time: past.Ended}, changes: map[instance][]*change{}}
	if err := t.readPlaces(ctx); err != nil {
		return nil, err
	}
	if err := t.findBefore(ctx); err != nil {
		return nil, err
	}
	return t.result(), nil
}

// mergeScan combines the journal's entry for a transaction with the result of a log scan. Either may be nil. A scan
// covers a limited range, so its state is used only if it is final or the journal has none.
func mergeScan(known, scanned *entry) *entry {
	if scanned == nil {
		return known
	}
	if scanned.frozen = scanned.State(); scanned.Outcome.Response == nil {
		scanned.frozen = txnlog.StateUnknown // the response may have expired
	}
	if known == nil {
		return scanned
	}
	merged := known
	if scanned.Ended() {
		merged = scanned
	}
	merged.places = slices.Concat(known.places, scanned.places) // Reader.Fetch ignores duplicates
	return merged
}

// past returns the transaction's entry in the history. If there is none, it returns the default
// value given as its last argument. Database errors are only logged, so that the trace can still
// show the log records.
func (cfg *ServiceConfig) past(ctx context.Context, id txn.ID, nothing *history.Ended) (*history.Ended, error) {
	if cfg.History == nil {
		return nothing, nil
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	e, ok, err := cfg.History.Find(ctx, id)
	if err != nil {
		cfg.Journal.cfg.Logger.Warn("cannot query the transaction history", "error", err)
	}
	if err != nil || !ok {
		return nothing, nil
	}
	return &e, nil
}

// recall fills in e from the transaction's entry in the history.
func (e *entry) recall(past *history.Ended) {
	e.Outcome.Add(past.Answer, past.Ended)
	e.submitted, e.Attempt, e.saga, e.frozen = e.ID.Time(), past.Answer.GetAttempts(), protocol.IsSaga(past.Txn), e.State()
}

type instance struct{ concern, key string }

// change is the effect of an isolated transaction, or of one step or compensation of a saga, on one instance.
type change struct {
	at            txnlog.Location
	before, after *rkcyv1.Instance
	unknown       bool
	// created is true if no instance had the key before.
	created bool
	// number is the sequence number of the change record.
	number  uint64
	attempt uint32
}

// write is the last successful call that writes an instance within an isolated transaction, or within one step of a saga.
type write struct {
	call *adminv1.TracedStep
	// version is the version of the instance after the call.
	version uint64
}

// tracer builds one trace.
type tracer struct {
	cfg     *ServiceConfig
	reader  txnlog.Reader
	entry   *entry
	records []record.Record
	txn     *rkcyv1.Transaction
	// latest is the most advanced visit in the records, or nil.
	latest  *rkcyv1.Visit
	outcome txnlog.Outcome
	changes map[instance][]*change
	calls   string // description of the most recent external call
	// startMs is the start time with which the transaction was submitted, if a record has it.
	startMs int64
}

// readPlaces rereads the transaction's records. It skips records that have since been deleted, and
// records of other transactions that share an offset with them.
func (t *tracer) readPlaces(ctx context.Context) error {
	id, decoder := t.entry.ID.String(), admin.NewDecoder(t.cfg.Types)
	layout := t.reader.Log.Layout()
	err := t.reader.Fetch(ctx, t.entry.places, func(r *record.Record) {
		if decoder.Brief(*r).GetTxnId() == id {
			t.records = append(t.records, *r)
		}
	})
	if err != nil {
		return err
	}
	// Order causes before effects: sort records of the same millisecond by the order in which a
	// transaction passes through the topics.
	slices.SortStableFunc(t.records, func(a, b record.Record) int {
		return cmp.Or(a.Time.Truncate(time.Millisecond).Compare(b.Time.Truncate(time.Millisecond)), cmp.Compare(layout.Topic(a.Topic).Kind, layout.Topic(b.Topic).Kind),
			cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.Offset, b.Offset))
	})
	for _, r := range t.records {
		t.take(layout.Topic(r.Topic), &r)
	}
	return nil
}

// take extracts the transaction, its changes and its response from a record.
func (t *tracer) take(topic txnlog.Topic, r *record.Record) {
	if topic.Kind == txnlog.KindState {
		m := &rkcyv1.StateRecord{}
		if proto.Unmarshal(r.Value, m) == nil {
			t.visit(m.GetSuspendedVisit().GetVisit())
			t.calls = cmp.Or(admin.CallsText(m.GetSuspendedVisit()), t.calls)
		}
		return
	}
	e, err := txnlog.Decode(topic.Kind, r)
	switch {
	case err != nil: // a malformed record adds nothing
	case e.Visit != nil:
		t.visit(e.Visit)
	case e.Response != nil:
		t.outcome.Add(e.Response, e.Time)
	case e.Change != nil:
		own := &change{at: e.Location, after: e.Change.GetAfter(), number: r.Sequence, attempt: e.Change.GetAttempt()}
		own.created = e.Change.GetOrigin() == rkcyv1.Origin_ORIGIN_CREATED
		key := instance{topic.Concern, e.Change.GetKey()}
		if !slices.ContainsFunc(t.changes[key], func(c *change) bool { return c.attempt == own.attempt }) { // a record may be written twice
			t.changes[key] = append(t.changes[key], own)
		}
	}
}

func (t *tracer) visit(v *rkcyv1.Visit) {
	if v.GetAttempt() == 1 && v.GetSaga() == nil {
		t.startMs = v.GetTxn().GetNotBeforeMs()
	}
	if v.GetTxn() != nil && cmp.Or(cmp.Compare(v.GetAttempt(), t.latest.GetAttempt()), cmp.Compare(v.GetVisit(), t.latest.GetVisit())) >= 0 {
		t.txn, t.latest = v.GetTxn(), v
	}
}

// made returns the calls that the transaction is known to have made. For a single command, that includes the command
// itself before it has run.
func (t *tracer) made() []*rkcyv1.Step {
	calls := protocol.Calls(t.latest)
	if protocol.IsWaiting(t.latest) && protocol.Unit(t.latest).GetResult().GetError().GetCode() == errcode.NotFound {
		protocol.Unit(t.latest).Result = nil // the step has not failed, but waits until the instance exists
	}
	if r := t.outcome.Response; t.outcome.Rank().Final() || r != nil && r.GetSagaAttempt() > t.latest.GetAttempt() {
		if reported, _ := protocol.ResponseCalls(t.txn, r); len(reported) > 0 { // otherwise they were erased or too large
			calls = reported
		}
	}
	if len(calls) == 0 && t.txn.GetCall().GetCommand() != "" {
		return []*rkcyv1.Step{t.txn.GetCall()}
	}
	// A call has no result if its failure has ended the transaction at once, as a panic or a precondition does.
	failure := t.outcome.Response.GetError()
	if i := slices.IndexFunc(calls, func(s *rkcyv1.Step) bool {
		d := failure.GetDetails()
		return s.GetResult() == nil && s.GetCommand() != "" && d[errdetail.Concern] == s.GetConcern() && d[errdetail.Key] == s.GetKey() && d[errdetail.Command] == s.GetCommand()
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
	reader, err := kafka.NewReader(t.cfg.Journal.cfg.Log)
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

func (c *change) findBefore(ctx context.Context, reader *kafka.Reader, key string) error {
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
		if _, err := reader.ReadUntil(ctx, c.at.TopicPartition, from, end, func(r record.Record) error {
			own := &rkcyv1.Change{}
			if string(r.Key) == key && (r.Sequence == 0 || r.Sequence < c.number) && newest.Take(&r) && proto.Unmarshal(r.Value, own) == nil {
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
	e := t.entry
	a := activityOf(e, e.frozen)
	out := &adminv1.TransactionTrace{
		TxnId: a.GetTxnId(), State: a.GetState(), SubmittedMs: a.GetSubmittedMs(), EndedMs: a.GetEndedMs(), DeadlineMs: t.txn.GetDeadlineMs(),
		NotBeforeMs: t.txn.GetNotBeforeMs(), Attempts: a.GetAttempts(), Saga: a.GetSaga(),
		IdempotencyKey: t.txn.GetIdempotency().GetKey(), TraceId: traceID(t.txn.GetHeaders()[txnctx.HeaderTraceparent]), Truncated: e.lost,
	}
	out.Request, out.Caller = t.txn.GetRequest(), t.txn.GetCaller()
	if t.describeCalls(out); out.GetSaga() { // each wait of a saga overwrites the start time in its transaction
		out.NotBeforeMs = t.startMs
	}
	if original, err := protocol.IDFromBytes(t.outcome.Response.GetOriginalTxnId()); err == nil {
		out.OriginalTxnId = original.String()
	}
	if out.Summary = admin.Summary(out); out.GetState() == txnlog.StateCalling {
		out.Summary += " It calls another service: " + t.calls + "."
	}
	decoder := admin.NewDecoder(t.cfg.Types)
	for _, r := range t.records {
		out.Records = append(out.Records, decoder.Decode(r).WatchedRecord)
	}
	return out
}

// describeCalls fills in the function of a trace, its outcome and its steps.
func (t *tracer) describeCalls(out *adminv1.TransactionTrace) {
	types, call, r, saga := t.cfg.Types, t.txn.GetCall(), t.outcome.Response, t.latest.GetSaga()
	out.Function, out.Saga = cmp.Or(call.GetFunction(), r.GetFunction()), out.GetSaga() || protocol.IsSaga(t.txn)
	if len(call.GetPayload()) > 0 && call.GetFunction() != "" {
		out.Payload = admin.Tree(types.Payload(call))
	}
	undoing := false
	switch details := t.entry.failure().GetDetails(); {
	case out.GetState() == txnlog.StateCommitted:
		if r.GetFunction() != "" { // an erased response has none
			out.Response = admin.Tree(types.Result(txnlog.CallOf(r), &rkcyv1.StepResult{Value: r.GetValue()}))
		}
	case out.GetState() == txnlog.StateAborted:
		out.Error = t.entry.failure()
	case out.GetState() == txnlog.StateStuck && t.entry.failure() != nil && r.GetSagaAttempt() >= t.latest.GetAttempt(), len(r.GetOriginalTxnId()) > 0:
		out.Error, undoing = t.entry.failure(), details[errdetail.Saga] != errdetail.SagaStuck || details[errdetail.CompensationError] != ""
		if out.Cause = out.GetError().GetMessage(); undoing {
			out.Cause = details[errdetail.CompensationError]
		}
	default: // the stuck response has expired, or the saga has continued since
		out.Error, out.Cause, undoing = saga.GetUndo(), saga.GetCause(), protocol.Undoing(t.latest) && !saga.GetUndoStep()
	}
	calls := t.made()
	writes := map[instance][]write{}
	for i, outcome := range admin.Outcomes(calls, out.GetState(), out.GetSaga(), undoing) {
		last := map[instance]write{}
		s := t.step(calls[i], last)
		for key, w := range last {
			writes[key] = append(writes[key], w)
		}
		if s.Outcome = outcome; calls[i].GetCommand()+calls[i].GetFunction() != "" {
			s.Payload = admin.Tree(types.Payload(calls[i]))
			if r := calls[i].GetResult(); r != nil && r.GetError() == nil {
				s.Result = admin.Tree(types.Result(calls[i], r))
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
}

// attribute adds the changes that a saga has made to one instance to the steps that made them. A step reports the
// version that it has produced. Versions repeat if an instance is deleted and created again, so a change is attributed
// only if its version identifies it.
func (t *tracer) attribute(writes []write, changes []*change) {
	writes = slices.CompactFunc(writes, func(a, b write) bool { return a.version == b.version }) // the later step changed nothing
	steps, made := map[uint64]int{}, map[uint64][]*change{}
	for _, w := range writes {
		steps[w.version]++
	}
	for _, c := range changes {
		made[c.after.GetVersion()] = append(made[c.after.GetVersion()], c)
	}
	for _, w := range writes {
		if steps[w.version] == 1 && len(made[w.version]) == 1 {
			t.compare(w.call, made[w.version][0])
		}
	}
}

// step converts a call without its payload and result, and records it in last if it has written its instance.
func (t *tracer) step(s *rkcyv1.Step, last map[instance]write) *adminv1.TracedStep {
	_, partition, _ := t.cfg.Journal.cfg.Router.Route(s.GetConcern(), s.GetKey())
	out := &adminv1.TracedStep{
		Function: s.GetFunction(), Concern: s.GetConcern(), Partition: partition, Key: s.GetKey(), Command: s.GetCommand(), Access: "write",
		Added: s.GetOwner() != "", Error: s.GetResult().GetError(), UntilMs: s.GetWait().GetUntilMs(), Compensation: s.GetCompensation(),
	}
	switch {
	case s.GetWait() != nil && s.GetCommand() == "":
		out.Access = "sleep"
	case s.GetWait() != nil:
		out.Access = "await"
	case s.GetExternalMs() > 0:
		out.Access = "external"
	case s.GetAccess() == rkcyv1.Access_ACCESS_READ:
		out.Access = "read"
	}
	if s.GetCommand() != "" && s.GetAccess() != rkcyv1.Access_ACCESS_READ && out.GetError() == nil && (s.GetResult() != nil || !protocol.IsSaga(t.txn)) {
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
func (t *tracer) compare(s *adminv1.TracedStep, c *change) {
	types := t.cfg.Types
	s.Changed, s.BeforeVersion, s.AfterVersion, s.BeforeUnknown = true, c.before.GetVersion(), c.after.GetVersion(), c.unknown
	var before, after any
	if c.before.GetVersion() > 0 {
		before = types.Value(s.GetConcern(), c.before)
	}
	if s.Deleted = c.after.GetVersion() == 0; !s.GetDeleted() {
		after = types.Value(s.GetConcern(), c.after)
	}
	s.Before, s.After = admin.Tree(before), admin.Tree(after)
	if before != nil && after != nil {
		s.Changes = admin.Changes(before, after)
	}
}
