package kafka

import (
	"context"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"
)

// Exported for the tests in package kafka_test.
var (
	SendError   = sendError
	ErrNoOffset = errNoOffset
)

// CloseTimeout is exported for the tests in package kafka_test.
const CloseTimeout = closeTimeout

// Break injects a fatal error into the library's producer.
func (p *Producer) Break() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cur.p.TestFatalError(kafka.ErrOutOfOrderSequenceNumber, "a test")
}

// Assignment returns the assigned partitions and their placeholder offsets.
func (g *Group) Assignment() ([]kafka.TopicPartition, error) { return g.c.Assignment() }

// BlockClose makes the library's Close block until ctx is done. It subscribes to the topic
// with a callback that waits when the partitions are revoked, and returns once they are assigned.
func (f *Follower) BlockClose(ctx context.Context, topic string) error {
	assigned := false
	err := f.c.Subscribe(topic, func(_ *kafka.Consumer, e kafka.Event) error {
		if _, assigned = e.(kafka.AssignedPartitions); !assigned {
			<-ctx.Done()
		}
		return nil
	})
	for err == nil && !assigned {
		f.c.Poll(100)
		err = ctx.Err()
	}
	return err
}
