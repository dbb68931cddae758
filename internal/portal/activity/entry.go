package activity

import (
	"time"

	"github.com/rocketcycle/rocketcycle/internal/admin"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// maxPlaces bounds how many records of one transaction are remembered, maxSteps
	// how many of its steps.
	maxPlaces = 200
	maxSteps  = 64
)

// place is where a record is.
type place struct {
	tp     kafka.TopicPartition
	offset int64
}

// step is what a list shows of one.
type step struct{ concern, key, command string }

// entry is what is known of a transaction. Payloads and results are not: whoever
// wants them reads the records again.
type entry struct {
	id        txn.ID
	submitted time.Time
	// steps are the first maxSteps of stepCount; none before a visit was seen.
	steps     []step
	stepCount int
	saga      bool
	// request and caller are who asked for it.
	request, caller string
	// answered: there is a response, with this error or none.
	answered bool
	err      *rkcyv1.Error
	ended    time.Time
	attempt  uint32
	// waits has its state by the state records that are live.
	waits  map[liveKey]string
	went   bool // on, after a wait that ended when answers were known
	places []place
	lost   bool // there were more places
	// frozen is the state at the time of a copy.
	frozen string
}

// state puts together what is known. The order in which records of several
// partitions were seen has no influence.
func (e *entry) state() string {
	stuck := e.err.GetDetails()[errdetail.Saga] == errdetail.SagaStuck
	switch {
	case e.answered && e.err == nil:
		return admin.StateCommitted
	case e.answered && !stuck:
		return admin.StateRefused
	}
	found := admin.StateRunning
	for _, s := range e.waits {
		switch {
		case s == admin.StateStuck:
			return admin.StateStuck
		case s == admin.StateTimed || s == admin.StateCalling || s == admin.StateParked && found == admin.StateRunning:
			found = s
		}
	}
	return found
}

// over says whether it goes no further.
func (e *entry) over() bool {
	s := e.state()
	return s == admin.StateCommitted || s == admin.StateRefused
}

func (e *entry) at(r kafka.Record) {
	if len(e.places) >= maxPlaces {
		e.lost = true
		return
	}
	e.places = append(e.places, place{kafka.TopicPartition{Topic: r.Topic, Partition: r.Partition}, r.Offset})
}
