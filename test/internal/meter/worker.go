package meter

import (
	"fmt"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
)

// storageSuffix turns the name of a process topic into that of its storage topic.
const storageSuffix = ".storage"

// worker drives one engine, in the order of the poll loop of package processor.
type worker struct {
	engine   *engine.Engine
	observer *observer
	database *database
	// hasEdge is true if the edge is in the worker's process.
	hasEdge bool

	// These fields are the input of the next iteration.
	requests, relayed []*engine.Submission
	records           []logrecord.Record
	applied           map[logrecord.TopicPartition]uint64

	// applying and written hold the sequence numbers of changes that the database has yet to report; see reportProgress.
	applying, written map[logrecord.TopicPartition]uint64
	// journal is reused to marshal batches.
	journal []byte
}

func (w *worker) hasWork() bool {
	return len(w.requests)+len(w.relayed)+len(w.records) > 0 || w.engine.Pending()
}

// iterate runs the waiting input, and the loads that it needs, and commits a batch. It also returns the submissions that
// the engine has declined.
func (w *worker) iterate(now func() time.Time) (b *engine.Batch, declined []*engine.Submission, _ error) {
	if len(w.relayed)+len(w.records) > 0 { // these go first, because their transactions hold locks
		declined = w.engine.Step(engine.Input{Now: now, Submissions: w.relayed, Records: w.records})
	}
	if len(w.requests) > 0 || w.engine.Pending() {
		in := engine.Input{Now: now, Submissions: w.requests, Applied: w.applied}
		declined = append(declined, w.engine.Step(in)...)
		w.applied = nil
	}
	w.requests, w.relayed, w.records = nil, nil, nil

	for loads := w.engine.Loads(); len(loads) > 0; loads = w.engine.Loads() {
		for _, load := range loads {
			load.Run(w.database)
		}
		declined = append(declined, w.engine.Step(engine.Input{Now: now, Loads: loads})...)
	}
	w.engine.Tick()

	b, err := w.engine.Ready(false)
	if err != nil {
		return nil, nil, err
	}
	w.observer.endBatch()
	if !b.IsEmpty() {
		if w.hasEdge {
			b.Held = txnstate.Held{Edge: edgeID, Number: 1}
		}
		w.journal = b.Marshal(w.journal[:0])
	}
	if calls := w.engine.Committed(); len(calls) > 0 {
		return nil, nil, fmt.Errorf("a batch has %d external calls, which the meter cannot make", len(calls))
	}
	return b, declined, nil
}

// reportProgress lets the database confirm the changes that were noted two reports ago, so that it stays a little behind.
func (w *worker) reportProgress() {
	w.applied, w.applying = w.applying, w.written
	w.written = map[logrecord.TopicPartition]uint64{}
}

// noteChanges adds the changes of a batch to a later report of the database.
func (w *worker) noteChanges(b *engine.Batch) {
	for i := range b.Changes {
		r := &b.Changes[i]
		process := logrecord.TopicPartition{Topic: strings.TrimSuffix(r.Topic, storageSuffix), Partition: r.Partition}
		w.written[process] = r.Sequence
	}
}
