package engine

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Marshal encodes the batch as a journal record, an rkcyv1.Commit, and appends it to the given
// buffer.
func (b *Batch) Marshal(to []byte) []byte {
	w := codec.Writer{Bytes: to}
	var topics []string
	index := func(topic string) uint64 {
		i := slices.Index(topics, topic)
		if i < 0 {
			i, topics = len(topics), append(topics, topic)
		}
		return uint64(i)
	}
	for _, p := range b.parts {
		start := w.Begin(1)
		w.Number(1, index(p.tp.Topic))
		w.Number(2, uint64(p.tp.Partition)) // protobuf encodes signed integers this way
		w.Number(3, uint64(p.next))         // protobuf encodes signed integers this way
		w.Number(4, p.changes)
		w.End(start)
	}
	list := func(field protowire.Number, records []logrecord.Record) {
		for i := range records {
			r, start := &records[i], w.Begin(field)
			w.Number(1, index(r.Topic))
			w.Number(2, uint64(r.Partition)) // protobuf encodes signed integers this way
			w.Data(3, r.Key)
			w.Data(4, r.Value)
			for _, h := range r.Headers {
				header := w.Begin(5)
				w.Text(1, strings.ToValidUTF8(h.Key, "?")) // invalid UTF-8 would make the commit undecodable
				w.Data(2, h.Value)
				w.End(header)
			}
			w.Number(6, r.Sequence)
			w.Number(7, r.Writer)
			w.End(start)
		}
	}
	list(3, b.state)
	list(4, b.Changes)
	list(5, b.Messages)
	list(6, b.recordedResponses())
	w.Number(15, uint64(b.Offset)) // protobuf encodes signed integers this way
	for _, topic := range topics {
		start := w.Begin(2) // Text would omit an empty name and shift the later indexes
		w.Bytes = append(w.Bytes, topic...)
		w.End(start)
	}
	return w.Bytes
}

// Tail is the end of a writer's journal: the batches whose effects may not have been sent. The next
// owner of any of the writer's partitions resends them all, including those of other partitions; see Stages.
// Receivers drop duplicates.
type Tail struct {
	next  int64                                 // lowest Batch.Offset that a new commit can have
	parts map[logrecord.TopicPartition]position // last position of each partition
	Effects
	State []logrecord.Record // the newest record of each key
	at    map[stateAt]int    // index of each key in State
}

type stateAt struct {
	tp  logrecord.TopicPartition
	key string
}

// NewTail returns an empty tail that begins at an offset of the journal.
func NewTail(from int64) *Tail {
	return &Tail{next: from, parts: map[logrecord.TopicPartition]position{}, at: map[stateAt]int{}}
}

// Add adds the value of the writer's next journal record, unless it repeats an earlier one.
func (t *Tail) Add(value []byte) error {
	c := &rkcyv1.Commit{}
	if err := proto.Unmarshal(value, c); err != nil {
		return fmt.Errorf("the journal record is not a valid commit: %w", err)
	}
	// A writer begins a commit only after the previous one is acknowledged, and at an offset behind it. A commit whose
	// offset does not rise is therefore a copy that the Kafka client has appended, possibly of one before the checkpoint.
	// Replaying it could restore a lock that has since been released: a lock that is acquired and released
	// between two checkpoints leaves no tombstone in the state topic to override the replayed record.
	if c.GetOffset() < t.next {
		return nil
	}
	t.next = c.GetOffset() + 1
	topic := func(i uint32) string {
		if int(i) >= len(c.GetTopics()) { // a corrupt record must not cause a panic
			return ""
		}
		return c.GetTopics()[i]
	}
	list := func(to []logrecord.Record, records []*rkcyv1.CommittedRecord) []logrecord.Record {
		for _, r := range records {
			out := logrecord.Record{
				Topic: topic(r.GetTopic()), Partition: r.GetPartition(), Key: r.GetKey(), Value: r.GetValue(),
				Sequence: r.GetSequence(), Writer: r.GetWriter(),
			}
			for _, h := range r.GetHeaders() {
				out.Headers = append(out.Headers, logrecord.Header{Key: h.GetKey(), Value: h.GetValue()})
			}
			to = append(to, out)
		}
		return to
	}
	for _, p := range c.GetPartitions() {
		tp := logrecord.TopicPartition{Topic: topic(p.GetTopic()), Partition: p.GetPartition()}
		t.parts[tp] = position{tp: tp, next: p.GetNext(), changes: p.GetChanges()}
	}
	for _, r := range list(nil, c.GetState()) {
		at := stateAt{logrecord.TopicPartition{Topic: r.Topic, Partition: r.Partition}, string(r.Key)}
		if i, known := t.at[at]; known {
			t.State[i] = r
			continue
		}
		t.at[at] = len(t.State)
		t.State = append(t.State, r)
	}
	t.Changes = list(t.Changes, c.GetChanges())
	t.Messages = list(t.Messages, c.GetMessages())
	responses := list(nil, c.GetResponses())
	// The journal does not store this flag, and the worker aggregates responses only when it sends them.
	for i := range responses {
		responses[i].Aggregatable = true
	}
	t.Responses = append(t.Responses, logrecord.Aggregate(responses)...)
	return nil
}

// Stages returns the records to resend. Each list must be acknowledged before the next is sent: as after a commit,
// outcome records, which are changes, wait for the commit markers, which are messages, and state records wait for the changes.
func (t *Tail) Stages() [][]logrecord.Record {
	return [][]logrecord.Record{t.Messages, logrecord.AggregateChanges(t.Changes), t.State, t.Responses}
}
