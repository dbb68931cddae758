package push

import (
	"time"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// entry is a decoded log record of a transaction. It is immutable.
type entry struct {
	at     Partition
	offset int64
	time   time.Time
	// Exactly one of visit and response is set.
	visit    *rkcyv1.Visit
	response *rkcyv1.Response
}

// Field numbers on the path to the transaction ID in a process-topic record.
const (
	fieldVisit = 1 // ProcessRecord.visit
	fieldTxn   = 1 // Visit.txn
	fieldID    = 1 // Transaction.id
)

// visitID extracts the transaction ID from a process-topic record that holds a visit. It avoids a
// full decode because most transactions are not being watched.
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

// decode decodes a response or a visit. It returns nil for other records and for malformed ones,
// which the processors report.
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

// first reports whether e is the transaction's first record: its first visit, or the idempotency
// key check that precedes it.
func (e *entry) first() bool {
	v := e.visit
	return v != nil && v.GetAttempt() == 1 && v.GetVisit() == 0 && v.GetUndo() == nil &&
		(v.GetCheckIdempotency() || v.GetTxn().GetIdempotency().GetCoordinator() == nil)
}

// last reports whether e is the transaction's final response.
func (e *entry) last() bool { return e.response != nil && !stuck(e.response) }

func stuck(r *rkcyv1.Response) bool {
	return r.GetError().GetDetails()[errdetail.Saga] == errdetail.SagaStuck
}
