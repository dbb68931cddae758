package admin

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Record is a decoded record of a Concern's topic, or of the response topic.
type Record struct {
	*adminv1.WatchedRecord
	// instances lists the instances that the transaction visits, if they are known.
	instances []instance
}

type instance struct{ concern, key string }

// Touches reports whether the record has the given key or belongs to a transaction that visits the
// instance. An empty concern matches any Concern.
func (e *Record) Touches(concern, key string) bool {
	if e.GetKey() == key && (concern == "" || concern == e.GetConcern()) {
		return true
	}
	return slices.ContainsFunc(e.instances, func(i instance) bool { return i.key == key && (concern == "" || concern == i.concern) })
}

// isBookkeeping reports whether the record only serves the protocol. The other records say where a transaction is, what it
// waits for, what it has changed and how it has ended, or that something is wrong.
func (e *Record) isBookkeeping() bool {
	switch kind, what := topology.Kind(e.GetKind()), e.GetWhat(); {
	case kind == topology.KindDeadLetter, what == "undecodable":
		return false
	case kind == topology.KindState:
		return !slices.Contains(waitingStates(), what)
	default:
		return !slices.Contains([]string{"key_check", "visit", "cancel", "retry", "change", "deleted", "response", "error"}, what)
	}
}

// Decoder decodes records for display. It is not safe for concurrent use.
type Decoder struct {
	types Types
	// If brief is true, the content of records is not decoded.
	brief bool
}

// NewDecoder returns a decoder for an application.
func NewDecoder(types Types) *Decoder { return &Decoder{types: types} }

// Brief is like Decode, but omits the record's content, which is the expensive part. Use it to
// filter records.
func (d *Decoder) Brief(r logrecord.Record) *Record {
	d.brief = true
	defer func() { d.brief = false }()
	return d.Decode(r)
}

// Decode decodes a record. It never fails: a malformed record is described as "undecodable".
func (d *Decoder) Decode(r logrecord.Record) *Record {
	e := &Record{WatchedRecord: &adminv1.WatchedRecord{TimeMs: ms(r.Time), Topic: r.Topic, Partition: r.Partition, Offset: r.Offset}}
	_, _, concern, kind, _, ok := topology.ParseTopic(r.Topic)
	if !ok {
		e.What, e.Text = "undecodable", "the topic does not belong to a platform"
		return e
	}
	e.Kind = string(kind)
	if kind != topology.KindResponse {
		e.Concern = concern
	}
	switch kind {
	case topology.KindProcess:
		m := &rkcyv1.ProcessRecord{}
		if d.unmarshal(e, r.Value, m) {
			d.process(e, m)
		}
	case topology.KindState:
		d.state(e, r)
	case topology.KindStorage:
		m := &rkcyv1.Change{}
		switch {
		case !d.unmarshal(e, r.Value, m):
		case m.GetOutcomes() != nil: // not expanded: the responses may contain sensitive fields
			e.What, e.Text = "outcomes", fmt.Sprintf("outcome records, %d of them with an idempotency key",
				idempotency.Count(m.GetOutcomes()))
			e.Record = structpb.NewStructValue(&structpb.Struct{Fields: map[string]*structpb.Value{
				"idempotency_records": structpb.NewNumberValue(float64(idempotency.Count(m.GetOutcomes()))),
			}})
		case m.GetPending() != nil: // show only a summary, because the visit inside also appears in the process and state topics
			e.What, e.TxnId, e.Text = "pending", idText(m.GetPending().GetTxnId()), "ended"
			if next := m.GetPending().GetNext(); next.GetOutcome() != nil {
				e.Text = "outcome in transit"
			} else if next != nil {
				e.Text = "not started"
				if saga := next.GetVisit().GetSaga(); saga != nil {
					e.Text = fmt.Sprintf("at step %d", saga.GetPosition()+1)
				}
			}
			if p := m.GetPending(); p.GetName() != "" {
				e.Key = p.GetKey()
				e.Text = fmt.Sprintf("scheduled call %q: %s", p.GetName(),
					choose(p.GetNext() == nil, "ended or cancelled", "due at "+timeText(p.GetNext().GetDueMs())))
			}
			e.Record = structpb.NewStructValue(&structpb.Struct{
				Fields: map[string]*structpb.Value{"pending": structpb.NewStringValue(e.GetText())},
			})
		default:
			e.What, e.TxnId, e.Key = "change", idText(m.GetTxnId()), m.GetKey()
			e.Text = fmt.Sprintf("version %d", m.GetAfter().GetVersion())
			if m.GetAfter().GetVersion() == 0 {
				e.What, e.Text = "deleted", ""
			}
			d.expand(e, m)
		}
	case topology.KindDeadLetter:
		m := &rkcyv1.DeadLetter{}
		if d.unmarshal(e, r.Value, m) {
			d.deadLetter(e, m)
		}
	case topology.KindResponse:
		m := &rkcyv1.Response{}
		if d.unmarshal(e, r.Value, m) {
			d.response(e, m)
		}
	default:
		e.What, e.Text = "undecodable", fmt.Sprintf("unknown topic kind %q", kind)
	}
	return e
}

func (d *Decoder) unmarshal(e *Record, value []byte, m proto.Message) bool {
	err := proto.Unmarshal(value, m)
	if err == nil && len(value) > 0 {
		return true
	}
	e.What = "undecodable"
	e.Text = fmt.Sprintf("not a %s, %d bytes", m.ProtoReflect().Descriptor().Name(), len(value))
	if err != nil {
		e.Text += ": " + err.Error()
	}
	if !d.brief {
		e.Record = Tree(expander{types: d.types}.untyped(value))
	}
	return false
}

func (d *Decoder) expand(e *Record, m proto.Message) {
	if !d.brief {
		e.Record = Tree(expander{types: d.types, concern: e.GetConcern()}.message(m.ProtoReflect()))
	}
}

func (d *Decoder) process(e *Record, m *rkcyv1.ProcessRecord) {
	switch k := m.GetKind().(type) {
	case *rkcyv1.ProcessRecord_Visit:
		d.visit(e, k.Visit)
		e.What = "visit"
		if k.Visit.GetCheckIdempotency() {
			e.What = "key_check"
		}
	case *rkcyv1.ProcessRecord_LocalVisit:
		e.What, e.TxnId, e.Key = "visit", idText(k.LocalVisit.GetTxnId()), k.LocalVisit.GetKey()
		e.Text = fmt.Sprintf("attempt %d, in place after a wait for a lock", k.LocalVisit.GetAttempt())
	case *rkcyv1.ProcessRecord_Marker:
		e.What, e.TxnId = "abort", idText(k.Marker.GetTxnId())
		if k.Marker.GetCommit() {
			e.What = "commit"
		}
		e.Text = fmt.Sprintf("attempt %d", k.Marker.GetAttempt())
	case *rkcyv1.ProcessRecord_Outcome:
		e.What, e.TxnId, e.Key = "outcome", idText(k.Outcome.GetResponse().GetTxnId()), k.Outcome.GetKey()
		e.Text = outcomeText(k.Outcome.GetResponse())
	case *rkcyv1.ProcessRecord_Cancel:
		e.What, e.TxnId = "cancel", idText(k.Cancel.GetTxnId())
	case *rkcyv1.ProcessRecord_Retry:
		e.What, e.TxnId = "retry", idText(k.Retry.GetTxnId())
	case *rkcyv1.ProcessRecord_End:
		e.What, e.TxnId, e.Text = "end", idText(k.End.GetTxnId()), "an operator has decided the outcome"
	case *rkcyv1.ProcessRecord_Barrier:
		e.What, e.Text = "barrier", "the worker confirms that all earlier markers have been applied"
	case *rkcyv1.ProcessRecord_PositionRequest:
		e.What, e.Text = "position", "a read requests the partition's position in the change feed"
	default:
		e.What, e.Text = "undecodable", "unknown kind of process record"
	}
	d.expand(e, m)
}

// visit fills in e with the transaction ID, the instances and the progress of v.
func (d *Decoder) visit(e *Record, v *rkcyv1.Visit) {
	e.TxnId, e.instances = idText(v.GetTxn().GetId()), instancesOf(txnstate.NamedBy(v))
	if txnstate.UsesInstance(v) {
		_, e.Key = txnstate.Instance(v)
	}
	if v.GetCheckIdempotency() {
		e.Key = v.GetTxn().GetIdempotency().GetKey()
	}
	call, saga := v.GetTxn().GetCall(), v.GetSaga()
	e.Text = cmp.Or(call.GetFunction(), call.GetCommand())
	switch unit := txnstate.Unit(v); {
	case !txnstate.IsSaga(v.GetTxn()):
		e.Text += fmt.Sprintf(", attempt %d", v.GetAttempt())
	case saga == nil:
		e.Text += ", start"
	case unit == nil:
		e.Text += fmt.Sprintf(", replay after step %d", saga.GetPosition())
	case txnstate.Undoing(v):
		e.Text += fmt.Sprintf(", undo of step %d (%s), tried %d times: %s",
			saga.GetPosition()+1, txnstate.Describe(unit), v.GetTries(), saga.GetUndo().GetMessage())
	default:
		e.Text += fmt.Sprintf(", step %d (%s)", saga.GetPosition()+1, txnstate.Describe(unit))
	}
	if n := len(v.GetSteps()); n > 0 {
		e.Text += ", " + count(n, "call") + " so far"
	}
	if saga.GetCause() != "" {
		e.Text += "; the last try failed: " + saga.GetCause()
	}
}

// instancesOf returns the instance of each step.
func instancesOf(steps []*rkcyv1.Step) []instance {
	out := make([]instance, len(steps))
	for i, s := range steps {
		out[i] = instance{s.GetConcern(), s.GetKey()}
	}
	return out
}

func (d *Decoder) response(e *Record, m *rkcyv1.Response) {
	if m.GetHeld() != 0 {
		e.What, e.Text = "response", "the responses of a batch, which their edge holds"
		return
	}
	e.What, e.TxnId, e.Text = "response", idText(m.GetTxnId()), outcomeText(m)
	if m.GetError() != nil {
		e.What = "error"
	} else if m.GetPartition() != nil {
		e.What = "position"
	}
	if original := idText(m.GetOriginalTxnId()); original != "" {
		e.Text += ", as " + original
	}
	if m.GetFunction() != "" {
		e.Text = m.GetFunction() + ", " + e.GetText()
	}
	d.expand(e, m)
	calls, _ := txnstate.ResponseCalls(nil, m) // malformed calls name no instance
	e.instances = instancesOf(txnstate.Named(nil, calls))
}

func outcomeText(m *rkcyv1.Response) string {
	if err := txnstate.StaffError(m); err != nil {
		return fmt.Sprintf("%s: %s", strings.TrimPrefix(err.GetCode().String(), "CODE_"), err.GetMessage())
	}
	if n := m.GetAttempts(); n > 1 {
		return fmt.Sprintf("committed in attempt %d", n)
	}
	return "committed"
}

// state describes a record of a state topic. A tombstone has only a key.
func (d *Decoder) state(e *Record, r logrecord.Record) {
	if len(r.Value) == 0 {
		e.What = "done"
		e.Text, e.TxnId = stateKeyText(r.Key)
		return
	}
	m := &rkcyv1.StateRecord{}
	if !d.unmarshal(e, r.Value, m) {
		return
	}
	switch k := m.GetKind().(type) {
	case *rkcyv1.StateRecord_Lock:
		e.What, e.TxnId, e.Key = "lock", idText(k.Lock.GetTxnId()), k.Lock.GetKey()
		e.Text = fmt.Sprintf("%s, attempt %d", accessText(k.Lock.GetAccess()), k.Lock.GetAttempt())
	case *rkcyv1.StateRecord_SuspendedVisit:
		d.visit(e, k.SuspendedVisit.GetVisit())
		e.Key, e.What = k.SuspendedVisit.GetKey(), logreader.SuspendedState(k.SuspendedVisit)
		if calls := CallsText(k.SuspendedVisit); calls != "" {
			e.Text += ", " + calls
		}
		if due := k.SuspendedVisit.GetDueMs(); due > 0 {
			e.Text += ", due " + time.UnixMilli(due).UTC().Format(time.RFC3339Nano)
		}
	case *rkcyv1.StateRecord_IdempotencyRecord:
		e.What, e.TxnId, e.Key = "key_record", idText(k.IdempotencyRecord.GetTxnId()), k.IdempotencyRecord.GetKey()
		e.Text = "running"
		if k.IdempotencyRecord.GetOutcome() != nil {
			e.Text = outcomeText(k.IdempotencyRecord.GetOutcome())
		}
	case *rkcyv1.StateRecord_IdempotencyBounds:
		e.What, e.Text = "keys", "bounds of the completed idempotency records"
	case *rkcyv1.StateRecord_CallCursor:
		e.What, e.Text = "cursor", "where the scheduled calls begin that may be only in the database"
	case *rkcyv1.StateRecord_Cancel:
		e.What, e.TxnId = "cancel", idText(k.Cancel.GetTxnId())
	case *rkcyv1.StateRecord_Received:
		e.What, e.Text = "received", fmt.Sprintf("the sequence numbers accepted from writer %016x", k.Received.GetWriter())
	case *rkcyv1.StateRecord_Snapshot:
		e.What, e.Text = "snapshot", fmt.Sprintf("%d live records follow", k.Snapshot.GetRecords())
	case *rkcyv1.StateRecord_Checkpoint:
		c := k.Checkpoint
		e.What, e.Text = "checkpoint", fmt.Sprintf("epoch %d, next offset %d, change %d", c.GetEpoch(), c.GetNext(), c.GetChanges())
		if c.GetWriter() != 0 {
			e.Text += fmt.Sprintf(", journal %s[%d]@%d", c.GetJournalTopic(), c.GetJournalPartition(), c.GetJournalOffset())
		}
	case *rkcyv1.StateRecord_Deferred:
		e.What, e.Text = "deferred", fmt.Sprintf("a message at offset %d waits for the next batch", k.Deferred.GetOffset())
	default:
		e.What, e.Text = "undecodable", "unknown kind of state record"
	}
	d.expand(e, m)
}

// deadLetter describes a dead letter or a redrive note.
func (d *Decoder) deadLetter(e *Record, m *rkcyv1.DeadLetter) {
	d.expand(e, m)
	e.Key = text(m.GetKey())
	if note := m.GetRedrive(); note != nil {
		e.What, e.TxnId = redriveState(note), idText(note.GetTxnId())
		e.Text = fmt.Sprintf("the record at offset %d, by %s: %s", note.GetOffset(), note.GetAuthor(), note.GetReason())
		return
	}
	e.What, e.TxnId = "dead_letter", idText(m.GetTxnId())
	e.Text = fmt.Sprintf("%s[%d]@%d: %s", m.GetTopic(), m.GetPartition(), m.GetOffset(), m.GetReason())
}

func accessText(a rkcyv1.Access) string {
	if a == rkcyv1.Access_ACCESS_READ {
		return "shared"
	}
	return "exclusive"
}

// stateKeyText decodes the key of a state record. The first byte is the kind. For a lock or a
// suspended visit, the transaction ID, the attempt and the visit index follow.
func stateKeyText(key []byte) (text, id string) {
	if len(key) == 0 {
		return "", ""
	}
	kinds := map[byte]string{
		'h': "lock", 'p': logreader.StateWaiting, 'g': logreader.StateRestarting, 't': logreader.StateDelayed,
		'i': "key_record", 'c': "cancel",
	}
	kind, ok := kinds[key[0]]
	if !ok {
		return fmt.Sprintf("key %q", key), ""
	}
	switch {
	case len(key) == 1+16+8 && binary.BigEndian.Uint32(key[21:25]) == txnstate.HolderVisit:
		return "the scheduled call has left memory: it has ended, or is only in the database", idText(key[1:17])
	case len(key) == 1+16+8 && strings.IndexByte("hpgt", key[0]) >= 0:
		return fmt.Sprintf("%s, attempt %d, visit %d",
			kind, binary.BigEndian.Uint32(key[17:21]), binary.BigEndian.Uint32(key[21:25])+1), idText(key[1:17])
	case len(key) == 1+16 && key[0] == 'c':
		return kind, idText(key[1:])
	}
	return fmt.Sprintf("%s %q", kind, key[1:]), ""
}

func idText(b []byte) string {
	id, err := txnstate.IDFromBytes(b)
	if err != nil {
		return ""
	}
	return id.String()
}

// text formats a record key, which is either text or a binary transaction ID.
func text(b []byte) string {
	if id, err := txnstate.IDFromBytes(b); err == nil && !utf8.Valid(b) {
		return id.String()
	}
	return strings.ToValidUTF8(string(b), "\uFFFD")
}
