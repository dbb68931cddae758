package processor

import (
	"encoding/binary"
	"maps"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/kafka/writerid"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// senders has the last message that a partition has taken from each writer of a journal.
// Processors send a message again if it may not have arrived, so it can come twice, or after a
// later one, which then comes again, too. The lanes of edges are writers, too. A redriven record has an
// id of its own, which is here as a writer without a number.
type senders map[uint64]lastReceived

// lastReceived is the number of a record, and its offset: records that share one have both.
type lastReceived struct {
	number uint64
	offset int64
}

// stateHeard begins the key of a state record that has a Heard.
const stateHeard = 'n'

func heardKey(writer uint64) string {
	return string(binary.BigEndian.AppendUint64([]byte{stateHeard}, writer))
}

// A writer is replaced after writerLife at the latest. What it has sent arrives long before
// writerMemory has passed, by the time of the records.
const (
	writerLife   = 12 * time.Hour
	writerMemory = 48 * time.Hour
)

// accept reports whether a record is to be worked on.
func (p *partition) accept(r *kafka.Record) bool {
	return p.follows(r) && p.advances(r) && p.first(r) && !p.wasLate(r)
}

// advances reports whether a request is later than all that were taken from its lane. A lane sends one
// record at a time, so an earlier one is a duplicate, or its edge has given it up.
func (p *partition) advances(r *kafka.Record) bool {
	now, last := lastReceived{r.Serial, r.Offset}, p.senders[r.Lane]
	switch {
	case r.Serial == 0:
	case r.Serial <= last.number:
		return now == last
	case p.concern != nil && p.concern.retired != nil: // it has no state topic; a Mover has no Concern
		p.senders[r.Lane] = now
	default:
		p.remember(r, r.Lane, now)
	}
	return true
}

// wasLate reports whether a record that came to a partition of the past had been taken there.
func (p *partition) wasLate(r *kafka.Record) bool {
	writer, number := r.LateNumber()
	return number != 0 && number <= p.senders[writer].number
}

// first reports whether a record that counts once has not come before.
func (p *partition) first(r *kafka.Record) bool {
	id := r.OnceID()
	if id == 0 {
		return true
	}
	if _, known := p.senders[id]; known {
		return false
	}
	p.remember(r, id, lastReceived{})
	return true
}

// follows reports whether a record is the next one of its writer.
func (p *partition) follows(r *kafka.Record) bool {
	if r.Number == 0 || failpoint.Off(failpoint.MessageNumbers) {
		return true
	}
	last, known := p.senders[r.Writer]
	if r.Number != last.number+1 {
		return known && r.Number == last.number && r.Offset == last.offset
	}
	p.remember(r, r.Writer, lastReceived{r.Number, r.Offset})
	return true
}

// repeats reports whether a record was taken before.
func (p *partition) repeats(r *kafka.Record) bool {
	last, known := p.senders[r.Writer]
	return r.Number != 0 && known && r.Number <= last.number && r.Offset != last.offset && !failpoint.Off(failpoint.MessageNumbers)
}

func (e *engine) repeats(r *kafka.Record) bool {
	p := e.parts[kafka.TopicPartition{Topic: r.Topic, Partition: r.Partition}]
	return p != nil && p.concern.retired == nil && p.repeats(r)
}

func (p *partition) remember(r *kafka.Record, writer uint64, last lastReceived) {
	if _, known := p.senders[writer]; !known {
		p.forgetWriters(r.Time.Add(-writerMemory))
	}
	p.senders[writer] = last
	p.state.set(heardKey(writer), heardRecord(writer, last.number))
}

func heardRecord(writer, number uint64) *rkcyv1.StateRecord {
	return &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Heard{Heard: &rkcyv1.Heard{Writer: writer, Number: number}}}
}

// forgetWriters drops those that began before a time.
func (p *partition) forgetWriters(before time.Time) {
	for _, w := range slices.Sorted(maps.Keys(p.senders)) {
		if writerid.Time(w).Before(before) {
			delete(p.senders, w)
			p.state.set(heardKey(w), nil)
		}
	}
}
