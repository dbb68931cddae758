package kafka

import "github.com/confluentinc/confluent-kafka-go/v2/kafka"

// For tests in package stream_test.
var (
	SendError   = sendError
	ErrNoOffset = errNoOffset
)

// Break makes the library's producer refuse everything from now on.
func (p *Producer) Break() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cur.p.TestFatalError(kafka.ErrOutOfOrderSequenceNumber, "a test")
}
