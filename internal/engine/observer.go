package engine

import (
	"time"

	"github.com/rocketcycle/rocketcycle/internal/record"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Observer is notified of each execution of a transaction step, on the engine's goroutine. Unlike
// the engine, it may read a clock.
type Observer interface {
	Started()
	Finished(Execution)
}

// Execution describes one execution of a transaction step.
type Execution struct {
	Partition record.TopicPartition
	Command   *Command
	// Visit is valid only during the call of the Observer.
	Visit *rkcyv1.Visit
	// Index is the index of the step in its transaction.
	Index uint32
	// Offset and Time identify the record that carried the visit. Time is zero if the visit was
	// passed on in memory, and Offset is negative for a Submission.
	Offset int64
	Time   time.Time
	// Waited is set if the visit has waited for a lock or a timer.
	Waited bool
	// ConfigVersion is the version of the config instances that the handler saw.
	ConfigVersion uint64
	Err           error
}
