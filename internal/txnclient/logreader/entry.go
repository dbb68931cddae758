package logreader

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Entry holds the information in one record about one transaction. An entry of a marker or a dead
// letter has only an ID, a location and a time.
type Entry struct {
	// ID is zero if the record belongs to no transaction, such as a barrier.
	ID txn.ID
	Location
	Time time.Time

	// Visit is the visit in a process record, or the suspended visit in a state record.
	Visit  *rkcyv1.Visit
	Change *rkcyv1.Change
	// Wait is set if the record begins a wait, such as a lock or a suspended visit.
	Wait *Wait
	// Released identifies a wait that has ended.
	Released *WaitKey
}

// WaitKey identifies a state record.
type WaitKey struct {
	logrecord.TopicPartition
	Key string
}

// Wait is a live state record of a transaction: a lock, a suspended visit, or an idempotency record
// that has no outcome yet.
type Wait struct {
	Key WaitKey
	// ID is the transaction that waits.
	ID txn.ID
	// Concern is the Concern of the state topic.
	Concern string
	State   string
	Record  *rkcyv1.StateRecord
}

// Decode decodes a record of a process, storage or dead-letter topic. The records of
// state topics depend on each other, so they need a Decoder.
func Decode(kind Kind, r *logrecord.Record) (*Entry, error) {
	e := &Entry{Location: LocationOf(r), Time: r.Time}
	var id []byte
	var err error
	switch kind {
	case KindProcess:
		m := &rkcyv1.ProcessRecord{}
		err = proto.Unmarshal(r.Value, m)
		id, e.Visit = processID(m), m.GetVisit()
	case KindStorage:
		m := &rkcyv1.Change{}
		if err = proto.Unmarshal(r.Value, m); m.GetKey() != "" {
			id, e.Change = m.GetTxnId(), m
		}
	case KindDeadLetter:
		m := &rkcyv1.DeadLetter{}
		err = proto.Unmarshal(r.Value, m)
		id = m.GetTxnId()
	default:
		err = fmt.Errorf("cannot decode topics of kind %d", kind)
	}
	if err != nil {
		return nil, fmt.Errorf("record at %s[%d]@%d: %w", r.Topic, r.Partition, r.Offset, err)
	}
	e.ID = idOf(id)
	return e, nil
}

// processID returns the transaction ID in a process record, or nil.
func processID(m *rkcyv1.ProcessRecord) []byte {
	switch k := m.GetKind().(type) {
	case *rkcyv1.ProcessRecord_Visit:
		return k.Visit.GetTxn().GetId()
	case *rkcyv1.ProcessRecord_LocalVisit:
		return k.LocalVisit.GetTxnId()
	case *rkcyv1.ProcessRecord_Marker:
		return k.Marker.GetTxnId()
	case *rkcyv1.ProcessRecord_Outcome:
		return k.Outcome.GetResponse().GetTxnId()
	case *rkcyv1.ProcessRecord_Cancel:
		return k.Cancel.GetTxnId()
	case *rkcyv1.ProcessRecord_Retry:
		return k.Retry.GetTxnId()
	}
	return nil
}

// idOf converts raw to an ID. It returns the zero ID if raw has the wrong length.
func idOf(raw []byte) txn.ID {
	if len(raw) != len(txn.ID{}) {
		return txn.ID{}
	}
	return txn.ID(raw)
}

// SuspendedState returns the state of a suspended visit.
func SuspendedState(v *rkcyv1.SuspendedVisit) string {
	switch {
	case v.GetStuck():
		return StateStuck
	case v.GetCall() != nil:
		return StateCalling
	case v.GetDueMs() > 0 && v.GetVisit().GetTries() == 0 && txnstate.IsWaiting(v.GetVisit()):
		if txnstate.Unit(v.GetVisit()).GetCommand() == "" {
			return StateSleeping
		}
		return StateAwaiting
	case v.GetDueMs() > 0:
		return StateDelayed
	case v.GetPlaceholder():
		return StateRestarting
	}
	return StateWaiting
}
