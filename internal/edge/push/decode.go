package push

import (
	"time"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// entry is a record that tells of a transaction. It does not change.
type entry struct {
	at     Partition
	offset int64
	time   time.Time
	// One of them.
	visit    *rkcyv1.Visit
	response *rkcyv1.Response
}

// Field numbers on the way to a transaction's id in a record of a process topic.
const (
	fieldVisit = 1 // of ProcessRecord
	fieldTxn   = 1 // of Visit
	fieldID    = 1 // of Transaction
)

// visitID returns the transaction that a record of a process topic is a visit of,
// without decoding it. Most records are of transactions that nobody watches.
func visitID(value []byte) (id txn.ID, ok bool) {
	for _, want := range []protowire.Number{fieldVisit, fieldTxn, fieldID} {
		num, typ, n := protowire.ConsumeTag(value)
		if n < 0 || num != want || typ != protowire.BytesType {
			return id, false
		}
		inner, m := protowire.ConsumeBytes(value[n:])
		if m < 0 {
			return id, false
		}
		value = inner
	}
	if len(value) != len(id) {
		return id, false
	}
	return txn.ID(value), true
}

// decode returns nil for what cannot be read, which is the processors' to report.
func decode(r Record, response bool) *entry {
	e := &entry{at: r.Partition, offset: r.Offset, time: r.Time}
	if response {
		e.response = &rkcyv1.Response{}
		if proto.Unmarshal(r.Value, e.response) != nil {
			return nil
		}
		return e
	}
	m := &rkcyv1.ProcessRecord{}
	if proto.Unmarshal(r.Value, m) != nil || m.GetVisit() == nil {
		return nil
	}
	e.visit = m.GetVisit()
	for _, s := range e.visit.GetTxn().GetSteps() {
		s.Payload = nil
	}
	return e
}

// first says whether it is the record that put the transaction into the log: its
// first visit, or the claim of its idempotency key, which comes before.
func (e *entry) first() bool {
	v := e.visit
	return v != nil && v.GetAttempt() == 1 && v.GetVisit() == 0 && v.GetUndo() == nil &&
		(v.GetClaim() || v.GetTxn().GetIdempotency().GetHome() == nil)
}

// last says whether the transaction has ended with it.
func (e *entry) last() bool { return e.response != nil && !stuck(e.response) }

func stuck(r *rkcyv1.Response) bool {
	return r.GetError().GetDetails()[errdetail.Saga] == errdetail.SagaStuck
}
