package kafka

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
)

// Config holds the connection settings shared by all clients.
type Config struct {
	// Bootstrap is a comma-separated list of host:port.
	Bootstrap string
	// ClientID appears in the brokers' logs. The default is "rocketcycle".
	ClientID string
	// Security configures TLS and authentication.
	Security Security
	// FetchBytes is the number of compressed bytes that a consumer fetches from a broker at once. A larger batch is still
	// returned, by itself. It must be at least 1,000. The default is 512 KiB.
	FetchBytes int
	// Extra holds librdkafka settings that override all others.
	Extra map[string]string
	// SendTimeout limits the wait for a record's acknowledgement, even if the context allows
	// longer. The default is 30 s.
	SendTimeout time.Duration
	// MinSession is the shortest session that a Group asks the brokers for. It does not change the other timers that derive
	// from GroupConfig.SessionTimeout.
	MinSession time.Duration
	// MaxMessageBytes is the maximum size of a record, including its framing. The default is
	// defaults.MessageBytes.
	MaxMessageBytes int
	// Rejections, if not nil, is notified when the brokers reject a record because of its size.
	Rejections *Rejections
	// Shared, if not nil, serves the short reads of Readers, which then need no client of their own.
	Shared *SharedReader
	// Pool, if not nil, provides the clients for SharedAdmin and Reader.Follow. All configurations with the same Pool
	// must have the same brokers and credentials.
	Pool   *Pool
	Logger *slog.Logger
}

// WithDefaults returns c with zero values replaced by their defaults.
func (c Config) WithDefaults() Config {
	if c.ClientID == "" {
		c.ClientID = "rocketcycle"
	}
	if c.SendTimeout == 0 {
		c.SendTimeout = 30 * time.Second
	}
	if c.MaxMessageBytes == 0 {
		c.MaxMessageBytes = defaults.MessageBytes
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.Security.Mechanism == mechanismOAuth && c.Security.Tokens == nil {
		c.Security.Tokens = &TokenCache{}
	}
	return c
}

// Validate returns an error that lists every invalid field.
func (c Config) Validate() error {
	var errs []error
	if c.Bootstrap == "" {
		errs = append(errs, errors.New("bootstrap is empty; want host:port[,host:port]"))
	}
	if c.SendTimeout < 0 || c.MaxMessageBytes < 0 {
		errs = append(errs, errors.New("SendTimeout and MaxMessageBytes must not be negative"))
	}
	errs = append(errs, c.Security.Validate())
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("kafka: %w", err)
	}
	return nil
}

// common returns the librdkafka settings shared by all clients.
//
// It leaves broker.address.family at its default. With "v4", glibc refuses to resolve even
// 127.0.0.1 on a machine whose only interface is loopback, such as a laptop that is offline.
func (c Config) common() kafka.ConfigMap {
	return kafka.ConfigMap{
		"bootstrap.servers":   c.Bootstrap,
		"client.id":           c.ClientID,
		"enable.metrics.push": false,
		// Disable the library's log. Receiving it would cost each client a thread that wakes up ten
		// times a second, and important problems are also reported as error events.
		"log_level":            0,
		"log.connection.close": false,
		"socket.nagle.disable": true,
		// This timeout detects a broker that hangs without closing its connections, if DisconnectFenced has not.
		"socket.timeout.ms":                  int(quantity.CeilMs(min(10*time.Second, c.SendTimeout))),
		"socket.connection.setup.timeout.ms": 5_000,
		"reconnect.backoff.ms":               20,
		"reconnect.backoff.max.ms":           1000,
		"topic.metadata.refresh.interval.ms": 30_000,
		// By default, a producer would have the brokers replace a deleted topic with an empty one.
		"allow.auto.create.topics": false,
	}
}

func (c Config) with(more kafka.ConfigMap) *kafka.ConfigMap {
	m := c.common()
	maps.Copy(m, c.Security.settings())
	maps.Copy(m, more)
	for k, v := range c.Extra {
		m[k] = v
	}
	return &m
}

// producer returns the librdkafka settings of a producer.
func (c Config) producer(more kafka.ConfigMap) *kafka.ConfigMap {
	m := kafka.ConfigMap{
		"enable.idempotence":           true,
		"acks":                         "all",
		"compression.type":             "lz4",
		"linger.ms":                    0, // the library spins while an idempotent producer lingers
		"message.max.bytes":            c.MaxMessageBytes,
		"batch.size":                   MinMessageBytes, // the brokers' limit applies to whole batches
		"queue.buffering.max.kbytes":   256 << 10,
		"queue.buffering.max.messages": 1_000_000,
		"retry.backoff.ms":             20,
		"retry.backoff.max.ms":         250, // a new leader rejects the first attempts, and callers wait meanwhile
		// Shrink the Go client's channels. They default to a million elements each, 24 MB that
		// every garbage collection scans. This is safe: the produce channel is unused, and delivery
		// reports wait in the library while the events channel is full.
		"go.events.channel.size":  4096,
		"go.produce.channel.size": 1,
	}
	maps.Copy(m, more)
	return c.with(m)
}

// defaultFetchBytes is small, because the library decompresses a whole fetch at once, and an end user can store data that
// LZ4 shrinks 250-fold.
const defaultFetchBytes = 512 << 10

// consumer returns the librdkafka settings of a consumer.
func (c Config) consumer(more kafka.ConfigMap) *kafka.ConfigMap {
	fetchBytes := cmp.Or(c.FetchBytes, defaultFetchBytes)
	m := kafka.ConfigMap{
		"isolation.level":            "read_uncommitted",
		"enable.auto.commit":         false,
		"enable.auto.offset.store":   false,
		"auto.offset.reset":          "earliest",
		"fetch.wait.max.ms":          500,
		"fetch.min.bytes":            1,
		"fetch.error.backoff.ms":     50,
		"fetch.queue.backoff.ms":     10,
		"queued.max.messages.kbytes": max(16*fetchBytes, 1<<20) >> 10, // after decompression
		"fetch.max.bytes":            fetchBytes,
		"message.max.bytes":          fetchBytes, // the library refuses a larger value, but still reads larger messages
		"receive.message.max.bytes":  128 << 20,
		"enable.partition.eof":       false,
	}
	maps.Copy(m, more)
	return c.with(m)
}
