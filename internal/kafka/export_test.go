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

// Assignment returns the assigned partitions, with the offsets at which the library was told to begin.
func (g *Group) Assignment() ([]kafka.TopicPartition, error) { return g.c.Assignment() }
