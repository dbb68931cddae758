package kafka

import (
	"context"
	"errors"
	"fmt"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// librdkafka can report a record as delivered although no broker wrote it (confluent-kafka-go#921).
//
// A broker accepts any sequence number from a producer that it does not know in a partition. If it
// rejects that producer's first request, with NOT_LEADER_OR_FOLLOWER for example, it can still
// accept the second. librdkafka concludes that the first request was written too, and reports its
// records with no error and no offset ("implicit acknowledgement").
//
// This file implements two defenses. ackChecker makes the false report harmless, and firstRecord
// makes it rare. Safety depends on ackChecker alone. firstRecord cannot prevent every case, because
// a broker also forgets a producer that has been idle for producer.id.expiration.ms, and the client
// cannot detect that.

// errNoOffset is the outcome of a record that librdkafka reports as delivered without an offset
// from a broker. The record may or may not have been written.
var errNoOffset = errors.New("no broker confirmed the record with an offset, so it may not have been written")

// ackChecker decides whether each delivery report proves that its record was written. It must see
// all reports of one producer, in order.
type ackChecker struct {
	// unconfirmed is the previous report if its offset did not come from a broker, else nil.
	unconfirmed *kafka.TopicPartition
}

// outcome returns nil only if a broker has written the record at the reported offset.
func (c *ackChecker) outcome(tp *kafka.TopicPartition) error {
	previous := c.unconfirmed
	c.unconfirmed = nil
	if tp.Error != nil {
		return tp.Error
	}
	// librdkafka treats DUPLICATE_SEQUENCE_NUMBER as success and counts up from the response's base
	// offset, so the records of such a batch are reported, back to back, at -1, 0, 1 and so on.
	sameBatch := previous != nil && tp.Offset == previous.Offset+1 && tp.Partition == previous.Partition && *tp.Topic == *previous.Topic
	if (tp.Offset < 0 || sameBatch) && !failpoint.Off(failpoint.AckCheck) {
		c.unconfirmed = tp
		return errNoOffset
	}
	return nil
}

// firstRecord is the first record that a producer sends to a partition. Later records wait until
// it is acknowledged. From then on every in-sync replica knows the producer and rejects a gap in
// its sequence numbers.
type firstRecord struct {
	producer *idempotent
	sender   reporter

	done chan struct{} // closed when the outcome is known
	err  error         // the outcome; valid once done is closed
}

func (f *firstRecord) report(tp logrecord.TopicPartition, offset int64, err error) {
	if err != nil {
		f.producer.firstMu.Lock()
		delete(f.producer.first, tp) // the partition's next record becomes its first record
		f.producer.firstMu.Unlock()
	}
	f.err = err
	close(f.done)
	f.sender.report(tp, offset, err)
}

// wait blocks until the record is acknowledged or fails. It returns the record's error only if
// other records for the partition would fail in the same way, so not if this record was merely
// invalid.
func (f *firstRecord) wait(ctx context.Context) (acknowledged bool, err error) {
	select {
	case <-f.done:
	default:
		select {
		case <-f.done:
		case <-ctx.Done():
			return false, ctx.Err()
		case <-f.producer.done:
			return false, errClosed
		}
	}
	if f.err == nil || isInvalidRecord(f.err) {
		return f.err == nil, nil
	}
	return false, fmt.Errorf("an earlier record for the partition failed: %w", f.err)
}

// produce queues a record, and reports its outcome to sender later. It blocks while the partition's
// first record is in flight. An error means that the record was not written.
func (i *idempotent) produce(ctx context.Context, m *kafka.Message, sender reporter) error {
	err := i.produceOnce(ctx, m, sender)
	// The library refuses a partition that was added since its last periodic lookup, and does not look again by itself.
	if e, ok := errors.AsType[kafka.Error](err); ok && e.Code() == kafka.ErrUnknownPartition {
		i.lookUpPartitions(ctx, *m.TopicPartition.Topic)
		err = i.produceOnce(ctx, m, sender)
	}
	return err
}

func (i *idempotent) produceOnce(ctx context.Context, m *kafka.Message, sender reporter) error {
	// Skip the first-record check if the library chooses the partition, which is then unknown here.
	for m.TopicPartition.Partition != kafka.PartitionAny && !failpoint.Off(failpoint.FirstRecord) {
		earlier, err := i.produceFirst(m, sender)
		if earlier == nil {
			return err
		}
		acknowledged, err := earlier.wait(ctx)
		if err != nil {
			return err
		}
		if acknowledged {
			break
		}
	}
	return i.enqueue(m, sender)
}

// produceFirst queues m if it is the first record that this producer sends to its partition, and tracks it as
// a firstRecord. If an earlier record is already in flight or acknowledged there, produceFirst returns that
// record's firstRecord and does not queue m.
func (i *idempotent) produceFirst(m *kafka.Message, sender reporter) (earlier *firstRecord, err error) {
	tp := logrecord.TopicPartition{Topic: *m.TopicPartition.Topic, Partition: m.TopicPartition.Partition}
	i.firstMu.Lock()
	defer i.firstMu.Unlock()
	if f := i.first[tp]; f != nil {
		return f, nil
	}
	f := &firstRecord{producer: i, sender: sender, done: make(chan struct{})}
	if err := i.enqueue(m, f); err != nil {
		return nil, err
	}
	i.first[tp] = f
	return nil, nil
}

// isNew reports whether the producer has no record in flight or acknowledged for a partition.
func (i *idempotent) isNew(tp logrecord.TopicPartition) bool {
	i.firstMu.Lock()
	defer i.firstMu.Unlock()
	return i.first[tp] == nil
}
