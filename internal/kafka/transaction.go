package kafka

import (
	"context"
	"errors"
	"fmt"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"
	"github.com/google/uuid"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// Transactor writes records to the topics of other applications and commits a group's input
// positions in the same Kafka transaction. Consumers with isolation.level=read_committed see each
// record once.
//
// A Transactor is not safe for concurrent use, and must be closed after an error. To learn whether the last
// transaction committed, call Group.Committed on a group that has the AwaitTransactions option set: the positions
// have advanced only if it did.
type Transactor struct {
	*idempotent
}

// transactionTimeout is the time in milliseconds after which brokers abort the transaction of a
// dead process. Consumers with read_committed are blocked until then.
const transactionTimeout = 15_000

// NewTransactor returns a Transactor that is registered with the brokers. Its transactional id
// starts with name.
func NewTransactor(ctx context.Context, cfg Config, name string) (*Transactor, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	p, err := newIdempotent(cfg, kafka.ConfigMap{
		"transactional.id": name + "." + uuid.NewString(), "transaction.timeout.ms": transactionTimeout,
		"delivery.timeout.ms": transactionTimeout,
		"partitioner":         "murmur2_random",
	})
	if err != nil {
		return nil, fmt.Errorf("kafka: transactions: %w", err)
	}
	t := &Transactor{p}
	if err := t.p.InitTransactions(ctx); err != nil {
		t.Close()
		return nil, fmt.Errorf("kafka: transactions: %w", denied(err))
	}
	return t, nil
}

// Commit atomically writes records, partitioned by key, and commits the given positions for the
// group member g.
func (t *Transactor) Commit(ctx context.Context, records []logrecord.Record, g *Group, at map[logrecord.TopicPartition]Position) error {
	if err := t.p.BeginTransaction(); err != nil {
		return fmt.Errorf("kafka: transaction: %w", err)
	}
	err := t.commit(ctx, records, g, at)
	if err != nil {
		return fmt.Errorf("kafka: transaction: %w", errors.Join(denied(err), t.p.AbortTransaction(ctx)))
	}
	return nil
}

func (t *Transactor) commit(ctx context.Context, records []logrecord.Record, g *Group, at map[logrecord.TopicPartition]Position) error {
	d := newDelivery(len(records))
	for i := range records {
		m := message(&records[i])
		m.TopicPartition.Partition = kafka.PartitionAny
		if err := t.queue(ctx, m, d); err != nil {
			return err
		}
	}
	d.finish(1, nil)
	if err := g.isMember(); err != nil {
		return err
	}
	member, err := g.c.GetConsumerGroupMetadata()
	if err != nil {
		return err
	}
	if err := t.p.SendOffsetsToTransaction(ctx, offsetsOf(at), member); err != nil {
		return err
	}
	// Wait until ackChecker has confirmed from the delivery reports that every record was written.
	// CommitTransaction alone would trust librdkafka, which can report success for a record that no broker has
	// stored.
	if _, err := d.Wait(ctx); err != nil {
		return err
	}
	failpoint.Hit(failpoint.EventsSent)
	return t.p.CommitTransaction(ctx)
}

// Close closes the producer without waiting for records in flight.
func (t *Transactor) Close() { t.abandon() }
