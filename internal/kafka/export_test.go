package kafka

import "github.com/confluentinc/confluent-kafka-go/v2/kafka"

// Exported for the tests in package kafka_test.
var (
	SendError   = sendError
	ErrNoOffset = errNoOffset
)

// Break injects a fatal error into the library's producer.
func (p *Producer) Break() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cur.p.TestFatalError(kafka.ErrOutOfOrderSequenceNumber, "a test")
}

// Assignment returns the assigned partitions and their placeholder offsets.
func (g *Group) Assignment() ([]kafka.TopicPartition, error) { return g.c.Assignment() }
