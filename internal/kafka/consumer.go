package kafka

/*
#include <stddef.h>

// These functions come from the librdkafka that confluent-kafka-go links, which has no Go API for them.
extern void rd_kafka_queue_io_event_enable(void *queue, int fd, const void *payload, size_t size);
extern size_t rd_kafka_queue_length(void *queue);

static void signal_events(void *queue, int fd) { rd_kafka_queue_io_event_enable(queue, fd, "e", 1); }
*/
import "C"

import (
	"context"
	"errors"
	"os"
	"time"
	"unsafe"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"
)

// consumer is a librdkafka consumer that waits for events in Go's network poller, and not in the library.
//
// A goroutine that blocks in C occupies a thread, and also keeps its P until the runtime's monitor thread takes it
// back, which can last 10 ms. Meanwhile that thread wakes up some 60 times, and runnable goroutines may lack a P. With
// a dozen consumers, such polls took most of an idle process's CPU time, and they delayed appends.
type consumer struct {
	*kafka.Consumer
	// queue is the rd_kafka_queue_t that Poll serves. It is valid until the consumer is closed.
	queue unsafe.Pointer
	// The library writes a byte to signal when the queue ceases to be empty. wakeups is the other end of that pipe.
	wakeups, signal *os.File
	stopTending     func()
	tokens          *TokenCache
}

func newConsumer(cfg Config, settings *kafka.ConfigMap) (*consumer, error) {
	if err := CheckClient(); err != nil {
		return nil, err
	}
	wakeups, signal, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	c := &consumer{wakeups: wakeups, signal: signal, tokens: cfg.Security.Tokens}
	c.Consumer, err = kafka.NewConsumer(settings)
	if err != nil {
		return nil, errors.Join(err, wakeups.Close(), signal.Close())
	}
	c.stopTending = cfg.tend(c.Consumer)
	if err := c.signalEvents(); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// signalEvents makes the library write to c.signal.
func (c *consumer) signalEvents() error {
	c.queue = eventQueue(c.Consumer)
	if c.queue == nil {
		return unsupportedClient("a consumer has no queue in handle.rkq")
	}
	raw, err := c.signal.SyscallConn() // unlike Fd, it leaves the pipe non-blocking, as the library requires
	if err != nil {
		return err
	}
	return raw.Control(func(fd uintptr) { C.signal_events(c.queue, C.int(fd)) })
}

// Poll is that of the library, but also notices a rejected token.
func (c *consumer) Poll(timeoutMs int) kafka.Event {
	event := c.Consumer.Poll(timeoutMs)
	c.tokens.observe(event)
	return event
}

// poll returns the next event. It returns nil if there is none within the given duration or before ctx is done, or if
// the library has handled the event itself.
func (c *consumer) poll(ctx context.Context, wait time.Duration) kafka.Event {
	if wait > 0 {
		c.await(ctx, wait)
	}
	return c.Poll(0)
}

// await waits for an event without taking it, for at most the given duration or until ctx is done. Calls must not
// overlap.
func (c *consumer) await(ctx context.Context, wait time.Duration) {
	if c.hasEvent() {
		return
	}
	// Setting a deadline fails only if the pipe is closed, and then so does Read.
	_ = c.wakeups.SetReadDeadline(time.Now().Add(wait))
	defer context.AfterFunc(ctx, func() { _ = c.wakeups.SetReadDeadline(time.Now()) })()
	var signals [64]byte // some may stem from events that were taken without waiting
	for {
		if _, err := c.wakeups.Read(signals[:]); err != nil || c.hasEvent() {
			return
		}
	}
}

func (c *consumer) hasEvent() bool { return !c.IsClosed() && C.rd_kafka_queue_length(c.queue) > 0 }

// Close closes the client. The library writes to the pipe until then.
func (c *consumer) Close() error {
	c.stopTending()
	return errors.Join(c.Consumer.Close(), c.signal.Close(), c.wakeups.Close())
}
