//nolint:gosec // numbers are sign-extended as in protobuf
package wire

import (
	"encoding/binary"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The encoders write the common fields in one pass. A message with any other field is passed to the
// protobuf library. TestEncodeEveryField fails if a new field is neither written nor checked for.

// Writer appends fields to a serialized message. Like protobuf, it leaves out zero values.
type Writer struct {
	Bytes []byte
	err   error
	// omitValues leaves out the payloads of steps and the values of their results.
	omitValues bool
}

// Number appends an integer field that is not zigzag-encoded or fixed.
func (w *Writer) Number(field protowire.Number, n uint64) {
	if n != 0 {
		w.Bytes = binary.AppendUvarint(w.tag(field, varint), n)
	}
}

// Data appends a bytes field.
func (w *Writer) Data(field protowire.Number, value []byte) {
	if len(value) > 0 {
		w.Bytes = append(binary.AppendUvarint(w.tag(field, sized), uint64(len(value))), value...)
	}
}

// Text appends a string, which must be valid UTF-8.
func (w *Writer) Text(field protowire.Number, value string) {
	if len(value) > 0 {
		w.Bytes = append(binary.AppendUvarint(w.tag(field, sized), uint64(len(value))), value...)
	}
}

// Begin starts a nested message. Pass its result to End after writing the message's fields.
func (w *Writer) Begin(field protowire.Number) (start int) {
	w.Bytes = append(w.tag(field, sized), 0)
	return len(w.Bytes)
}

// End finishes a nested message by filling in its length prefix.
func (w *Writer) End(start int) {
	size := len(w.Bytes) - start
	if more := protowire.SizeVarint(uint64(size)) - 1; more > 0 {
		w.Bytes = append(w.Bytes, make([]byte, more)...)
		copy(w.Bytes[start+more:], w.Bytes[start:])
	}
	binary.PutUvarint(w.Bytes[start-1:], uint64(size))
}

func (w *Writer) tag(field protowire.Number, kind uint64) []byte {
	return binary.AppendUvarint(w.Bytes, uint64(field)<<3|kind)
}

func (w *Writer) fixed(field protowire.Number, n uint64) {
	if n != 0 {
		w.Bytes = binary.LittleEndian.AppendUint64(w.tag(field, fixed64), n)
	}
}

// unusual is the slow path of the encoders. If m has unknown fields, or the caller has found a
// rarely used field in it, unusual encodes m with the protobuf library and returns true. It sorts maps, so that the
// compressed size of a record is deterministic.
func (w *Writer) unusual(m proto.Message, rare bool) bool {
	if !rare && len(m.ProtoReflect().GetUnknown()) == 0 {
		return false
	}
	if w.err == nil {
		w.Bytes, w.err = proto.MarshalOptions{Deterministic: true}.MarshalAppend(w.Bytes, m)
	}
	return true
}

// AppendChange appends the encoding of c to the given buffer. The bytes and errors are the same as
// proto.Marshal's.
func AppendChange(to []byte, c *rkcyv1.Change) ([]byte, error) {
	w := Writer{Bytes: to}
	if w.unusual(c, c.After == nil || c.Outcomes != nil || c.Pending != nil || c.Before != nil || len(c.Events) > 0 || !utf8.ValidString(c.Key)) {
		return w.Bytes, w.err
	}
	w.Text(1, c.Key)
	after := w.Begin(2)
	if !w.unusual(c.After, false) {
		w.Data(1, c.After.Value)
		w.Number(2, c.After.Version)
		w.fixed(4, c.After.Incarnation)
		w.Number(5, c.After.DeletedVersion)
	}
	w.End(after)
	w.Data(3, c.TxnId)
	w.Number(4, uint64(c.Attempt))
	w.Number(5, uint64(c.Visit))
	w.Number(6, uint64(c.EffectiveTimeMs))
	w.Number(7, c.CutNumber)
	w.Number(12, uint64(c.Origin))
	return w.Bytes, w.err
}

// AppendResponse appends the encoding of r, a record of the response topic, to the given buffer. The bytes and
// errors are the same as proto.Marshal's.
func AppendResponse(to []byte, r *rkcyv1.Response) ([]byte, error) {
	w := Writer{Bytes: to}
	if w.unusual(r, r.Error != nil || r.Partition != nil || r.AbortedLocks || r.Outline || r.Changes != 0 || r.EndedMs != 0 ||
		!utf8.ValidString(r.Function) || !utf8.ValidString(r.Concern) || !utf8.ValidString(r.Command) ||
		len(r.OriginalTxnId)+len(r.Signature)+len(r.Txn)+len(r.Calls)+len(r.Cached)+len(r.Commits) > 0) {
		return w.Bytes, w.err
	}
	w.Data(1, r.TxnId)
	w.fixed(2, r.Edge)
	w.Data(4, r.Value)
	w.Number(5, uint64(r.Attempts))
	w.Number(9, r.CutNumber)
	w.Number(10, r.Version)
	w.Number(18, uint64(r.SagaAttempt))
	w.Text(19, r.Function)
	w.Text(20, r.Concern)
	w.Text(21, r.Command)
	w.Data(22, r.Submitter)
	if r.AsCaller {
		w.Number(23, 1)
	}
	return w.Bytes, w.err
}

// AppendCalls sets the field Response.calls in a serialized response. Unless values is true, it omits the calls'
// payloads and the values of their results. Errors are the same as proto.Marshal's.
func AppendCalls(response []byte, calls []*rkcyv1.Step, values bool) ([]byte, error) {
	w := Writer{Bytes: response, omitValues: !values}
	list := w.Begin(responseCalls)
	w.steps(1, calls...)
	w.End(list)
	if !values {
		w.Number(24, 1)
	}
	return w.Bytes, w.err
}

// AppendEnded sets the field Response.ended_ms in a serialized response.
func AppendEnded(response []byte, endedMs int64) []byte {
	w := Writer{Bytes: response}
	w.Number(16, uint64(endedMs))
	return w.Bytes
}

// AppendTxn sets the field Response.txn in a serialized response. It keeps what describes the request, and omits
// what only routes it, and the secret. It omits the request's payload unless payload is true. The strings of t must be
// valid UTF-8.
func AppendTxn(response []byte, t *rkcyv1.Transaction, payload bool) ([]byte, error) {
	w := Writer{Bytes: response, omitValues: !payload}
	txn := w.Begin(15)
	w.Data(1, t.GetId())
	w.Number(2, uint64(t.GetSubmitTimeMs()))
	w.Number(3, uint64(t.GetDeadlineMs()))
	w.Number(5, uint64(t.GetMode()))
	w.steps(7, t.GetCall())
	if key := t.GetIdempotency().GetKey(); key != "" {
		start := w.Begin(10)
		w.Text(1, key)
		w.End(start)
	}
	w.Text(14, t.GetRequest())
	w.Text(15, t.GetCaller())
	w.Text(19, t.GetCallerName())
	w.Text(20, t.GetCallerTenant())
	if t.GetEndUser() {
		w.Number(21, 1)
	}
	if len(t.GetHeaders()) > 0 || t.GetNotBeforeMs() != 0 || t.GetExplain() {
		w.unusual(&rkcyv1.Transaction{Headers: t.GetHeaders(), NotBeforeMs: t.GetNotBeforeMs(), Explain: t.GetExplain()}, true)
	}
	w.End(txn)
	return w.Bytes, w.err
}

// AppendVisit appends the ProcessRecord that carries v. The bytes and errors are the same as proto.Marshal's.
func AppendVisit(to []byte, v *rkcyv1.Visit) ([]byte, error) {
	w := Writer{Bytes: to}
	visit := w.Begin(1)
	rare := v.Txn == nil || v.Saga != nil || v.Tries != 0 || v.Mismatches != 0 || len(v.Constraints)+len(v.Upgrades) > 0
	if !w.unusual(v, rare) {
		txn := w.Begin(1)
		w.transaction(v.Txn)
		w.End(txn)
		w.Number(2, uint64(v.Attempt))
		w.Number(3, uint64(v.Visit))
		w.steps(4, v.Steps...)
		for _, p := range v.Participants {
			w.participant(5, p)
		}
		if v.CheckIdempotency {
			w.Number(6, 1)
		}
		w.Number(10, v.CutNumber)
		if v.Target != nil {
			w.steps(11, v.Target)
		}
		w.Number(14, uint64(v.Reloads))
		w.steps(16, v.Hints...)
		w.Number(17, uint64(v.HotHints))
	}
	w.End(visit)
	return w.Bytes, w.err
}

func (w *Writer) participant(field protowire.Number, p *rkcyv1.Participant) {
	start := w.Begin(field)
	if !w.unusual(p, p == nil || !utf8.ValidString(p.Topic)) {
		w.Text(1, p.Topic)
		w.Number(2, uint64(p.Partition))
	}
	w.End(start)
}

func (w *Writer) transaction(t *rkcyv1.Transaction) {
	rare := t.ReplyTo == nil || len(t.Headers) > 0 || t.NotBeforeMs != 0 || t.Pending || t.Explain || t.Call == nil
	if w.unusual(t, rare || !utf8.ValidString(t.Request) || !utf8.ValidString(t.Caller) || !utf8.ValidString(t.CallerName) || !utf8.ValidString(t.CallerTenant)) {
		return
	}
	w.Data(1, t.Id)
	w.Number(2, uint64(t.SubmitTimeMs))
	w.Number(3, uint64(t.DeadlineMs))
	w.Number(4, uint64(t.EffectiveTimeMs))
	w.Number(5, uint64(t.Mode))
	start := w.Begin(6)
	if !w.unusual(t.ReplyTo, false) {
		w.Number(1, uint64(t.ReplyTo.Partition))
		w.fixed(2, t.ReplyTo.Edge)
		if t.ReplyTo.Busy {
			w.Number(3, 1)
		}
	}
	w.End(start)
	w.steps(7, t.Call)
	if t.Idempotency != nil {
		start := w.Begin(10)
		w.idempotency(t.Idempotency)
		w.End(start)
	}
	w.Number(13, uint64(t.Wire))
	w.Text(14, t.Request)
	w.Text(15, t.Caller)
	if t.Accepted {
		w.Number(16, 1)
	}
	w.Text(19, t.CallerName)
	w.Text(20, t.CallerTenant)
	if t.EndUser {
		w.Number(21, 1)
	}
	w.Data(transactionSecret, t.Secret)
}

// transactionSecret is the number of the field Transaction.secret.
const transactionSecret = 100

func (w *Writer) idempotency(m *rkcyv1.Idempotency) {
	if w.unusual(m, m.Coordinator == nil || m.Probe || m.Redrive != nil || !utf8.ValidString(m.Key)) {
		return
	}
	w.Text(1, m.Key)
	w.Data(2, m.Fingerprint)
	w.participant(3, m.Coordinator)
	w.Data(8, m.Signature)
}

func (w *Writer) steps(field protowire.Number, steps ...*rkcyv1.Step) {
	for _, s := range steps {
		start := w.Begin(field)
		w.step(s)
		w.End(start)
	}
}

func (w *Writer) step(s *rkcyv1.Step) {
	rare := s == nil || len(s.Compensation)+len(s.Owner)+len(s.Calls) > 0 || s.Precondition != nil || s.Wait != nil || s.CompensateWithResult || s.ExternalMs != 0
	rare = rare || s.Result.GetError() != nil || s.Result.GetUncertain() || s.Result.GetUndone() || s.Result.GetTimeMs() != 0 ||
		s.Result.GetOwnVersion() != 0 || s.Result != nil && len(s.Result.ProtoReflect().GetUnknown()) > 0
	if w.omitValues && s != nil && (rare || len(s.ProtoReflect().GetUnknown()) > 0) {
		s = proto.CloneOf(s)
		s.Payload = nil
		if s.Result != nil {
			s.Result.Value = nil
		}
	}
	if w.unusual(s, rare || !utf8.ValidString(s.Concern) || !utf8.ValidString(s.Key) || !utf8.ValidString(s.Command) || !utf8.ValidString(s.Function)) {
		return
	}
	w.Text(1, s.Concern)
	w.Text(2, s.Key)
	w.Text(3, s.Command)
	if !w.omitValues {
		w.Data(4, s.Payload)
	}
	w.Number(5, uint64(s.Access))
	w.Text(6, s.Function)
	if r := s.Result; r != nil {
		start := w.Begin(9)
		if !w.omitValues {
			w.Data(1, r.Value)
		}
		w.Number(2, r.Version)
		w.End(start)
	}
	if s.NewKey {
		w.Number(11, 1)
	}
	if s.AsCaller {
		w.Number(16, 1)
	}
}
