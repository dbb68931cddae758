package txnstate

import (
	"errors"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// ErrNotTaken means that the owner of a partition has not accepted a record and never will.
var ErrNotTaken = errors.New("the owner did not accept the record; send it through the log")

// Request is a message from an edge to a process partition. A worker in the same process receives it as it is; only the
// tunnel and the log need its Record.
//
// Once a Request is queued, nobody may change it or anything that it refers to. The edge can stop waiting for a
// worker at any time, and then encodes the request for the log while that worker runs it. Once the worker
// has confirmed a request, the edge reuses its messages, but not the bytes and strings in them.
type Request struct {
	Topic     string
	Partition int32
	Key       string
	Headers   []logrecord.Header
	// Writer and Sequence are set by the queue, and are the same on every route.
	Writer, Sequence uint64

	// Txn is the transaction that the request starts, or nil. Its strings are valid UTF-8.
	Txn *rkcyv1.Transaction
	// Target and CutNumber are the fields of that name in the transaction's first visit.
	Target    *rkcyv1.Step
	CutNumber uint64
	// Value is an encoded ProcessRecord if Txn is nil.
	Value []byte
	// Size is the length of the value of Record.
	Size int
}

// Visit returns the first visit of r.Txn, which must not be nil. The result shares Txn and Target with r.
func (r *Request) Visit() *rkcyv1.Visit {
	v := &rkcyv1.Visit{}
	r.FillVisit(v)
	return v
}

// FillVisit makes the empty message v the result of Visit.
func (r *Request) FillVisit(v *rkcyv1.Visit) {
	v.Txn, v.Attempt, v.CheckIdempotency, v.Target, v.CutNumber = r.Txn, 1, r.Txn.Idempotency != nil, r.Target, r.CutNumber
}

// IsRequest reports whether v is as an edge sends it: no worker has checked its key, or has run or forwarded it.
func IsRequest(v *rkcyv1.Visit) bool {
	noted := len(v.Constraints)+len(v.Upgrades)+len(v.Hints)+len(v.Turns) > 0 || v.Reads != nil || v.InPlace
	tried := v.Tries|v.Reloads|v.Mismatches != 0 || v.TimeMs != 0
	namesInstance := v.Target != nil && v.Target.Access != rkcyv1.Access_ACCESS_NONE
	return IsFirstVisit(v) && v.CheckIdempotency == (v.Txn.GetIdempotency() != nil) && !noted && !tried && !namesInstance
}

// Record encodes r.
func (r *Request) Record() logrecord.Record {
	out := logrecord.Record{
		Topic: r.Topic, Partition: r.Partition, Headers: r.Headers, Writer: r.Writer, Sequence: r.Sequence,
	}
	w := codec.Writer{Bytes: append(make([]byte, 0, len(r.Key)+r.Size), r.Key...)}
	out.Key = slices.Clip(w.Bytes)
	out.Value = r.Value
	if r.Txn != nil {
		w.Trusted(1, r.Visit()) // ProcessRecord.visit
		out.Value = w.Bytes[len(r.Key):]
	}
	return out
}

// Requests are one or more requests of the same writer to the same partition, which travel together.
type Requests []*Request

// Record encodes the requests as one record.
func (rs Requests) Record() logrecord.Record {
	records := make([]logrecord.Record, len(rs))
	for i, r := range rs {
		records[i] = r.Record()
	}
	return logrecord.Pack(records)
}

// Reply is a response on its way to an edge.
type Reply struct {
	Edge uint64
	// Value is the encoded Response. It must not be modified.
	Value []byte
	// Unrecorded is set if the response may be lost, because its edge asks again. It is not in the journal.
	Unrecorded bool
	// Committed, if not nil, has all that the edge needs from Value, whose memory it shares. A worker sets it when it
	// commits a transaction for the edge of its own process.
	Committed *Committed
}

// IsRecordedFor reports whether r must reach the given edge even after a takeover.
func (r *Reply) IsRecordedFor(edge uint64) bool { return r.Edge == edge && !r.Unrecorded }

// Held names the replies of a batch that an edge keeps until it learns that the batch has committed. The zero value names
// none. See docs/design/messages.md#held-responses.
type Held struct{ Edge, Number uint64 }

// Covers reports whether a reply of the batch is among those that are held.
func (h Held) Covers(r *Reply) bool { return h.Number != 0 && r.IsRecordedFor(h.Edge) }

// Committed is what an edge needs from the response to a committed transaction.
type Committed struct {
	Result    txn.Result
	CutNumber uint64
}

// CommittedOf converts a response with a valid id, ignoring its error. The result shares the memory of r.Value.
func CommittedOf(r *rkcyv1.Response) (c Committed) {
	c.Fill(r)
	return c
}

// Fill makes the empty c the result of CommittedOf.
func (c *Committed) Fill(r *rkcyv1.Response) {
	c.CutNumber = r.CutNumber
	c.Result.ID, c.Result.Attempts, c.Result.Value, c.Result.Version = txn.ID(r.TxnId), int(r.Attempts), r.Value, r.Version
	if len(r.OriginalTxnId) == len(c.Result.ID) {
		c.Result.ID, c.Result.Repeated = txn.ID(r.OriginalTxnId), true
	}
}
