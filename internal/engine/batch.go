package engine

import (
	"github.com/rocketcycle/rocketcycle/internal/engine/driver"
	"github.com/rocketcycle/rocketcycle/internal/record"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Batch is the output of an engine. It is committed atomically, as one record of the journal.
type Batch struct {
	Effects
	// Inputs is the number of input records that the batch has consumed.
	Inputs int
	// Submissions lists the records that were sent directly to this worker, bypassing the process topic, and
	// that the batch has processed.
	Submissions []*Submission
	// Offset is the end offset of the journal before this batch is appended. The caller sets it
	// before calling Marshal.
	Offset int64

	// Report, if not nil, goes to the cut topic once the Messages of this and all earlier batches
	// are delivered. It is not part of the journal record, because the next owner makes its own.
	Report *rkcyv1.CutReport

	// StateRecords go to the state topics. Only a checkpoint batch has any.
	StateRecords []record.Record
	// Obsolete maps each state partition for which the batch contains a snapshot to an offset. Once
	// the batch is delivered, the records before that offset can be deleted.
	Obsolete map[record.TopicPartition]int64
	// Checkpoint is true for a checkpoint batch: once it has been sent, Engine.Delivered may return
	// checkpoints to write.
	Checkpoint bool

	// parts lists the positions of the partitions that the batch has changed.
	parts []position
	// state lists the state records that changed in the batch. They are written only to the
	// journal.
	state []record.Record
	// positions lists the positions of all partitions. It is set only in a checkpoint batch.
	positions []position
}

// Effects are the records to send once a batch is committed.
type Effects struct {
	// Changes go to storage topics.
	Changes []record.Record
	// Messages go to process and dead-letter topics.
	Messages []record.Record
	// Responses go to the response topic. They must not be sent before the Messages of this and all
	// earlier batches are delivered: a client's next request must not overtake a marker.
	Responses []record.Record
	// Replies contains the same responses, for direct delivery to edges that are waiting on a
	// Submission. Like Responses, they must not be sent before the Messages are delivered.
	Replies []Reply

	calls []*driver.Call
}

// Reply is a serialized rkcyv1.Response for an edge.
type Reply struct {
	Edge  uint64
	Value []byte
}

// IsEmpty reports whether the batch needs no record in the journal. It can still have submissions,
// state records and a report.
func (b *Batch) IsEmpty() bool { return len(b.parts) == 0 }

// position records how far a partition's input and output had advanced at the end of a batch.
type position struct {
	tp record.TopicPartition
	// next is the offset of the next process record.
	next  int64
	epoch uint64
	// changes is the sequence number of the last storage record.
	changes uint64
}
