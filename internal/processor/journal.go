package processor

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/wire"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// marshal appends the batch as its journal has it, an rkcyv1.Commit.
func (b *batch) marshal(to []byte) []byte {
	w := wire.Writer{Bytes: to}
	var topics []string
	index := func(topic string) uint64 {
		i := slices.Index(topics, topic)
		if i < 0 {
			i, topics = len(topics), append(topics, topic)
		}
		return uint64(i) //nolint:gosec // not negative
	}
	for _, p := range b.parts {
		start := w.Begin(1)
		w.Number(1, index(p.tp.Topic))
		w.Number(2, uint64(p.tp.Partition)) //nolint:gosec // as protobuf does it
		w.Number(3, uint64(p.next))         //nolint:gosec // the same
		w.Number(4, p.number)
		w.End(start)
	}
	list := func(field protowire.Number, records []kafka.Record) {
		for i := range records {
			r, start := &records[i], w.Begin(field)
			w.Number(1, index(r.Topic))
			w.Number(2, uint64(r.Partition)) //nolint:gosec // the same
			w.Data(3, r.Key)
			w.Data(4, r.Value)
			for _, h := range r.Headers {
				header := w.Begin(5)
				w.Text(1, strings.ToValidUTF8(h.Key, "?")) // else nobody could read the commit
				w.Data(2, h.Value)
				w.End(header)
			}
			w.Number(6, r.Number)
			w.Number(7, r.Writer)
			w.End(start)
		}
	}
	list(3, b.state)
	list(4, b.changes)
	list(5, b.messages)
	list(6, b.answers)
	for _, topic := range topics {
		start := w.Begin(2) // not Text, which would leave out an empty name and so shift the others
		w.Bytes = append(w.Bytes, topic...)
		w.End(start)
	}
	return w.Bytes
}

// tail is what a journal has of one writer from some offset on: what may not have been sent.
// Whoever takes over a partition of that writer sends all of it again, also what belongs to
// other partitions, and goes on once it has arrived. Receivers drop what they have.
type tail struct {
	writer uint64
	parts  map[kafka.TopicPartition]batchPart // where partitions were last
	effects
	state []kafka.Record  // the newest of each key
	at    map[stateAt]int // its index in state
}

type stateAt struct {
	tp  kafka.TopicPartition
	key string
}

func newTail(writer uint64) *tail {
	return &tail{writer: writer, parts: map[kafka.TopicPartition]batchPart{}, at: map[stateAt]int{}}
}

// add takes the next record of the journal.
func (t *tail) add(value []byte) error {
	c := &rkcyv1.Commit{}
	if err := proto.Unmarshal(value, c); err != nil {
		return fmt.Errorf("not a commit: %w", err)
	}
	topic := func(i uint32) string {
		if int(i) >= len(c.GetTopics()) {
			return ""
		}
		return c.GetTopics()[i]
	}
	list := func(to []kafka.Record, records []*rkcyv1.CommittedRecord) []kafka.Record {
		for _, r := range records {
			out := kafka.Record{
				Topic: topic(r.GetTopic()), Partition: r.GetPartition(), Key: r.GetKey(), Value: r.GetValue(), Number: r.GetNumber(), Writer: r.GetWriter(),
			}
			for _, h := range r.GetHeaders() {
				out.Headers = append(out.Headers, kafka.Header{Key: h.GetKey(), Value: h.GetValue()})
			}
			to = append(to, out)
		}
		return to
	}
	for _, p := range c.GetPartitions() {
		tp := kafka.TopicPartition{Topic: topic(p.GetTopic()), Partition: p.GetPartition()}
		// The client may have appended an earlier commit a second time.
		t.parts[tp] = batchPart{tp: tp, next: max(t.parts[tp].next, p.GetNext()), number: max(t.parts[tp].number, p.GetChanges())}
	}
	for _, r := range list(nil, c.GetState()) {
		at := stateAt{kafka.TopicPartition{Topic: r.Topic, Partition: r.Partition}, string(r.Key)}
		i, known := t.at[at]
		if !known {
			i = len(t.state)
			t.at[at], t.state = i, append(t.state, kafka.Record{})
		}
		if r.Number >= t.state[i].Number {
			t.state[i] = r
		}
	}
	t.changes = list(t.changes, c.GetChanges())
	t.messages = list(t.messages, c.GetMessages())
	t.answers = list(t.answers, c.GetAnswers())
	return nil
}

// checkpoint is where a process partition is, as its owner notes it with the group's offset.
// The group refuses that from anybody else.
type checkpoint struct {
	next int64 // offset of the next process record; -1: the partition was never served
	// epoch counts the owners, changes the records of the storage partition.
	epoch, changes uint64
	// What is needed of the state and storage partitions lies before these offsets.
	stateEnd, storageEnd int64
	// moving: somebody was about to give the Concern other partitions.
	moving bool
	// writer may have more for the partition in its journal, from the offset from on;
	// 0: nobody has.
	writer  uint64
	journal kafka.TopicPartition
	from    int64
}

func (c checkpoint) position() kafka.Position {
	return kafka.Position{Offset: c.next, Note: fmt.Sprintf("%d %d %d %d %t %d %d %d %s",
		c.epoch, c.changes, c.stateEnd, c.storageEnd, c.moving, c.writer, c.from, c.journal.Partition, c.journal.Topic)}
}

func checkpointOf(p kafka.Position) (checkpoint, error) {
	c := checkpoint{next: p.Offset}
	if p.Offset < 0 {
		return c, nil
	}
	if p.Note == "" { // an operator has set the offset
		return c, nil
	}
	// The name of the journal's topic is empty where no journal is needed.
	n, err := fmt.Sscanf(p.Note, "%d %d %d %d %t %d %d %d %s",
		&c.epoch, &c.changes, &c.stateEnd, &c.storageEnd, &c.moving, &c.writer, &c.from, &c.journal.Partition, &c.journal.Topic)
	if n < 8 || c.writer != 0 && err != nil {
		return c, fmt.Errorf("the offset %d was not committed by a processor: %q", p.Offset, p.Note)
	}
	return c, nil
}

// follow brings a checkpoint to where the tail of its writer ends.
func (c checkpoint) follow(tp kafka.TopicPartition, t *tail) checkpoint {
	if p, touched := t.parts[tp]; touched {
		c.next, c.changes = max(c.next, p.next), max(c.changes, p.number)
	}
	return c
}

// sent notes where the state and storage partitions end once a tail was sent again. last has the
// last offset of each partition that got something.
func (c checkpoint) sent(last map[kafka.TopicPartition]int64, state, storage kafka.TopicPartition) checkpoint {
	if at, ok := last[state]; ok {
		c.stateEnd = max(c.stateEnd, at+1)
	}
	if at, ok := last[storage]; ok {
		c.storageEnd = max(c.storageEnd, at+1)
	}
	return c
}

// checkpoint returns one for a partition whose journal is needed from an offset on.
func (p *partition) checkpoint(next int64, writer uint64, journal kafka.TopicPartition, from int64) checkpoint {
	return checkpoint{
		next: next, epoch: p.epoch, changes: p.changes, stateEnd: p.state.end, storageEnd: p.storageEnd,
		writer: writer, journal: journal, from: from,
	}
}

// follow makes the restored partition that of the owner after a checkpoint.
func (r *restorer) follow(c checkpoint) {
	r.p.epoch = max(c.epoch, r.newest>>40) + 1
	r.p.state.end, r.p.storageEnd = max(r.p.state.end, c.stateEnd), c.storageEnd
}

// arrived notes that all effects of a batch have, and the offset of the last record in each
// partition. It returns up to where state partitions can be deleted. Batches arrive in order.
func (e *engine) arrived(b *batch, last map[kafka.TopicPartition]int64) map[kafka.TopicPartition]int64 {
	useless := map[kafka.TopicPartition]int64{}
	for _, p := range e.order {
		state := kafka.TopicPartition{Topic: p.concern.topics.State, Partition: p.tp.Partition}
		if at, ok := last[state]; ok {
			if slices.Contains(b.snapshots, p.tp) {
				useless[state] = p.state.end
			}
			p.state.end = at + 1
		}
		if at, ok := last[kafka.TopicPartition{Topic: p.concern.topics.Storage, Partition: p.tp.Partition}]; ok {
			p.storageEnd = at + 1
		}
	}
	return useless
}

// idleNote is how long the checkpoint of a partition that does not move may stay as it is, ms. A
// new owner has to read the journal from there.
const idleNote = 5000

// checkpoints returns what to note with the group's offsets once a batch that is a checkpoint, and
// all before it, have arrived: the journal is needed from an offset on only.
func (e *engine) checkpoints(b *batch, writer uint64, journal kafka.TopicPartition, from int64) map[kafka.TopicPartition]kafka.Position {
	out := map[kafka.TopicPartition]kafka.Position{}
	for _, at := range b.positions {
		p := e.parts[at.tp]
		if p == nil || p.epoch != at.epoch || p.noted == at && e.nowMs-p.notedMs < idleNote {
			continue
		}
		p.noted, p.notedMs = at, e.nowMs
		c := p.checkpoint(at.next, writer, journal, from)
		c.changes = at.number
		out[at.tp] = c.position()
	}
	return out
}

// settled returns the checkpoints of partitions once the last batch was a checkpoint and all has
// arrived: who takes them over needs the journal from an offset on, or none if writer is 0.
func (e *engine) settled(tps []kafka.TopicPartition, writer uint64, journal kafka.TopicPartition, from int64) map[kafka.TopicPartition]kafka.Position {
	out := map[kafka.TopicPartition]kafka.Position{}
	for _, tp := range tps {
		if p := e.parts[tp]; p != nil {
			out[tp] = p.checkpoint(p.next, writer, journal, from).position()
		}
	}
	return out
}

// JournalStarts returns up to where journals can be deleted that somebody may still need, given what
// the processors' group has noted. Journals that nobody needs are missing.
func JournalStarts(noted map[kafka.TopicPartition]kafka.Position) (map[kafka.TopicPartition]int64, error) {
	out := map[kafka.TopicPartition]int64{}
	for tp, at := range noted {
		c, err := checkpointOf(at)
		if err != nil {
			return nil, fmt.Errorf("%s[%d]: %w", tp.Topic, tp.Partition, err)
		}
		if c.writer == 0 {
			continue
		}
		if from, known := out[c.journal]; !known || c.from < from {
			out[c.journal] = c.from
		}
	}
	return out, nil
}
