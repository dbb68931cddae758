package engine

import "github.com/rocketcycle/rocketcycle/internal/record"

// Batch is the output of an engine. It is committed atomically, as one record of the journal.
type Batch struct {
	Effects
	// Inputs is the number of input records that the batch has consumed.
	Inputs int
	// Submissions are the submissions that the batch has processed.
	Submissions []*Submission
	// Offset is the end of the journal just before the batch. The caller sets it before Marshal.
	Offset int64

	// StateRecords go to the state topics. Only a checkpoint batch has any.
	StateRecords []record.Record
	// Obsolete has, for each state partition that gets a snapshot, the offset before which records can
	// be deleted once the batch is delivered.
	Obsolete map[record.TopicPartition]int64
	// Checkpoint is set if Delivered can return checkpoints for the batch.
	Checkpoint bool

	// parts has the positions of the partitions that the batch has changed.
	parts []position
	// state has the state records that changed in the batch. They go only to the journal.
	state []record.Record
	// positions has the positions of all partitions, in a checkpoint batch.
	positions []position
}

// Effects are the records to send once a batch is committed.
type Effects struct {
	// Changes go to storage topics.
	Changes []record.Record
	// Messages go to process and dead-letter topics.
	Messages []record.Record
	// Responses go to the response topic. They must not be sent before the Messages of this and all
	// earlier batches are acknowledged: a client's next request must not overtake a marker.
	Responses []record.Record
	// Replies are the same responses, for edges that wait for a Submission. The same rule applies.
	Replies []Reply

	calls []*Call
}

// Reply is a serialized rkcyv1.Response for an edge.
type Reply struct {
	Edge  uint64
	Value []byte
}

// IsEmpty reports whether the batch needs no record in the journal. It can still have submissions
// and state records.
func (b *Batch) IsEmpty() bool { return len(b.parts) == 0 }

// position is the position of a partition at the end of a batch.
type position struct {
	tp record.TopicPartition
	// next is the offset of the next process record.
	next  int64
	epoch uint64
	// changes is the sequence number of the last storage record.
	changes uint64
}
