package kafka

import (
	"context"
	"errors"
	"fmt"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"
	"github.com/google/uuid"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/record"
)

// Transactor appends records to topics of other programs, and commits the position up to which a group has
// dealt with its own, in one Kafka transaction. Readers with isolation.level=read_committed see each
// record once. It is used by one goroutine. After an error it can only be closed: the group, if
// it has AwaitTransactions, then tells what has become of the last transaction.
type Transactor struct {
	*idempotent
}

// transactionTimeout is after which time brokers abort the transaction of a process that has died, in ms.
// Readers with read_committed wait for that.
const transactionTimeout = 15_000

// NewTransactor returns a transactor once the brokers know it. Its transactional id begins with name.
func NewTransactor(ctx context.Context, cfg Config, name string) (*Transactor, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	p, err := newIdempotent(cfg, kafka.ConfigMap{
		"transactional.id": name + "." + uuid.NewString(), "transaction.timeout.ms": transactionTimeout, "delivery.timeout.ms": transactionTimeout,
		"partitioner": "murmur2_random",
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

// Commit appends records, to partitions by their keys, and commits positions of a member's partitions.
func (t *Transactor) Commit(ctx context.Context, records []record.Record, g *Group, at map[record.TopicPartition]Position) error {
	if err := t.p.BeginTransaction(); err != nil {
		return fmt.Errorf("kafka: transaction: %w", err)
	}
	err := t.commit(ctx, records, g, at)
	if err != nil {
		return fmt.Errorf("kafka: transaction: %w", errors.Join(denied(err), t.p.AbortTransaction(ctx)))
	}
	return nil
}

func (t *Transactor) commit(ctx context.Context, records []record.Record, g *Group, at map[record.TopicPartition]Position) error {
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
	// CommitTransaction would trust the library's acknowledgements.
	if _, err := d.Wait(ctx); err != nil {
		return err
	}
	failpoint.Hit(failpoint.EventsSent)
	return t.p.CommitTransaction(ctx)
}

// Close gives up what is under way.
func (t *Transactor) Close() { t.abandon() }
