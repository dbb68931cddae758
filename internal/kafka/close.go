package kafka

import (
	"errors"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"
)

// closeTimeout limits the time for closing a librdkafka client. Closing normally takes well under a
// second, or a few seconds if the brokers are unreachable.
const closeTimeout = 15 * time.Second

// errCloseTimeout means that closing a client took longer than closeTimeout.
var errCloseTimeout = errors.New("timed out waiting for the client library")

// closeClient calls f, which closes a librdkafka client, and waits at most closeTimeout for it to return.
// Every client must be closed this way, because the library sometimes waits forever for its own
// threads (librdkafka issues 4674 and 5434). Such a client is abandoned, which leaks its memory and threads.
func (c Config) closeClient(f func() error) error {
	done := make(chan error, 1)
	go func() { done <- f() }()
	select {
	case err := <-done:
		return err
	case <-time.After(closeTimeout):
		c.Logger.Error("closing a Kafka client timed out; abandoning it")
		return errCloseTimeout
	}
}

// closeConsumer closes a consumer through closeClient. It does nothing if consumer is nil.
func (c Config) closeConsumer(consumer *consumer) {
	if consumer == nil {
		return
	}
	if err := c.closeClient(consumer.Close); err != nil {
		c.Logger.Debug("a consumer did not close cleanly", "error", err)
	}
}

// closeProducer closes a producer through closeClient, without waiting for records in flight.
func (c Config) closeProducer(p *kafka.Producer) {
	_ = c.closeClient(func() error { p.Close(); return nil }) // closeClient logs the only possible error
}
