// Package submit connects a transaction client to the platform. A Session sends first visits
// directly to the processor that owns their partition where it can, and to the log otherwise, and
// feeds the response topic back to the client.
//
// This is the only package of the edge that uses Kafka. It must not depend on the processor.
package submit

import (
	"context"
	"log/slog"
	"sync"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/edge/tunnel"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Config configures a Session.
type Config struct {
	Log kafka.Config
	// Client configures the transaction client. The session sets its Queue.
	Client txnsubmit.Config
	// ResponseTopic is the name of the response topic.
	ResponseTopic string
	// Owners enables direct submission. If it is nil, every record goes to the log.
	Owners *Owners
	// OnAppend is that of the session's txnsubmit.Aggregator.
	OnAppend func(t *rkcyv1.Transaction, bytes int)
	Logger   *slog.Logger
}

// Session is a transaction client with its producer and its reader of responses.
type Session struct {
	cfg       Config
	client    *txnsubmit.Client
	queue     *txnsubmit.Aggregator
	remote    *tunnel.Submitter // nil without a tunnel
	responses logrecord.TopicPartition
	ready     chan struct{}
	readyOnce sync.Once

	// next is the offset of the next response, or -1 until it is known. Only Run accesses it.
	next int64
}

// Open returns a session. It succeeds even if the brokers are unavailable. The caller must call Run
// and wait for Ready before it uses the client.
func Open(cfg Config) (*Session, error) {
	s := &Session{
		cfg: cfg, responses: logrecord.TopicPartition{Topic: cfg.ResponseTopic},
		ready: make(chan struct{}), next: -1,
	}
	var owner txnsubmit.Owner
	if cfg.Owners != nil {
		owner = s.submitDirectly
		if client := cfg.Owners.Peers.Tunnel(); client != nil {
			s.remote = &tunnel.Submitter{Client: client, Edge: cfg.Client.EdgeID, Wait: directTimeout, Deliver: s.deliver}
		}
	}
	open := kafka.NewProducer
	if owner != nil && cfg.Log.Pool != nil { // the log may never be needed
		open = kafka.NewLazyProducer
	}
	producer, err := open(cfg.Log)
	if err != nil {
		return nil, err
	}
	s.queue = txnsubmit.NewAggregator(producer, owner)
	s.queue.OnAppend = cfg.OnAppend
	cfg.Client.Queue = s.queue
	s.client, err = txnsubmit.New(cfg.Client)
	if err != nil {
		s.queue.Close()
		return nil, err
	}
	return s, nil
}

// Client returns the transaction client.
func (s *Session) Client() *txnsubmit.Client { return s.client }

// Ready is closed once Run is reading responses.
func (s *Session) Ready() <-chan struct{} { return s.ready }

// Close closes the client and the producer.
func (s *Session) Close() {
	s.client.Close()
	s.queue.Close()
}

// Run delivers responses to the client until ctx is done. After an error it can be called again, and
// resumes where it stopped.
func (s *Session) Run(ctx context.Context) error {
	if s.next < 0 {
		admin, err := kafka.NewAdmin(s.cfg.Log)
		if err != nil {
			return err
		}
		ends, err := admin.EndOffsets(ctx, []logrecord.TopicPartition{s.responses})
		if err == nil {
			err = admin.CheckRead(ctx, s.cfg.ResponseTopic) // Follow would find out only after the session is ready
		}
		admin.Close()
		if err != nil {
			return err
		}
		s.next = ends[s.responses]
	}
	reader, err := kafka.NewReader(s.cfg.Log)
	if err != nil {
		return err
	}
	defer reader.Close()
	started := func() { s.readyOnce.Do(func() { close(s.ready) }) }
	return reader.Follow(ctx, s.responses, s.next, started, func(r logrecord.Record) {
		s.next = r.Next()
		if err := s.client.Deliver(r.Value); err != nil {
			s.cfg.Logger.Warn("skipped an invalid record in the response topic", "topic", r.Topic,
				"partition", r.Partition, "offset", r.Offset, "error", err)
		}
	})
}
