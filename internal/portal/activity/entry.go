package activity

import (
	"time"

	"github.com/rocketcycle/rocketcycle/internal/admin"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// maxPlaces limits the record locations kept per transaction.
	maxPlaces = 200
	// maxSteps limits the steps kept per transaction.
	maxSteps = 64
)

// place is the location of a record in the log.
type place struct {
	tp     record.TopicPartition
	offset int64
}

// step is the summary of a step that lists display.
type step struct{ concern, key, command string }

// entry summarizes a transaction. It omits payloads and results; a trace rereads the records to get
// them.
type entry struct {
	id        txn.ID
	submitted time.Time
	// steps holds the first maxSteps of the stepCount steps. It is empty until a visit has been
	// read.
	steps     []step
	stepCount int
	saga      bool
	// request and caller identify the request that submitted the transaction, and its sender.
	request, caller string
	// answered is set once a response has been read. err is then that response's error, if any.
	answered bool
	err      *rkcyv1.Error
	ended    time.Time
	attempt  uint32
	// waits maps the transaction's live state records to the state that each implies.
	waits   map[liveKey]string
	resumed bool // a wait ended after memory.before, so a response would have been seen
	places  []place
	lost    bool // some locations were dropped because of maxPlaces
	// frozen is the transaction's state when the entry was copied for a trace.
	frozen string
}

// state derives the transaction's state. The result does not depend on the order in which
// partitions were read.
func (e *entry) state() string {
	stuck := e.err.GetDetails()[errdetail.Saga] == errdetail.SagaStuck
	switch {
	case e.answered && e.err == nil:
		return admin.StateCommitted
	case e.answered && !stuck:
		return admin.StateAborted
	}
	found := admin.StateRunning
	for _, s := range e.waits {
		switch {
		case s == admin.StateStuck:
			return admin.StateStuck
		case s == admin.StateDelayed || s == admin.StateCalling || s == admin.StateWaiting && found == admin.StateRunning:
			found = s
		}
	}
	return found
}

// over reports whether the transaction has committed or aborted.
func (e *entry) over() bool {
	s := e.state()
	return s == admin.StateCommitted || s == admin.StateAborted
}

func (e *entry) at(r record.Record) {
	if len(e.places) >= maxPlaces {
		e.lost = true
		return
	}
	e.places = append(e.places, place{record.TopicPartition{Topic: r.Topic, Partition: r.Partition}, r.Offset})
}
