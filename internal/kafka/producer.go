package kafka

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Producer appends records with idempotence and acks=all. It is safe for concurrent use.
//
// After a fatal error, for example when a broker loses the producer's state, a librdkafka producer
// rejects all further records. Producer then replaces it with a new one.
type Producer struct {
	cfg Config

	mu      sync.Mutex
	cur     *idempotent // nil until a producer from NewLazyProducer is used
	closed  bool
	closers sync.WaitGroup // replaced producers that are still closing
}

// idempotent wraps one librdkafka producer.
type idempotent struct {
	cfg  Config
	p    *kafka.Producer
	done chan struct{}
	wg   sync.WaitGroup

	mu     sync.RWMutex
	closed bool // set by close; enqueue then fails

	firstMu sync.Mutex
	first   map[logrecord.TopicPartition]*firstRecord // in flight or acknowledged

	stopTending func()
}

// NewProducer returns a Producer. It succeeds even if no broker is reachable.
func NewProducer(cfg Config) (*Producer, error) {
	p, err := NewLazyProducer(cfg)
	if err != nil {
		return nil, err
	}
	p.cur, err = newIdempotent(p.cfg, nil)
	if err != nil {
		return nil, err
	}
	return p, nil
}

// NewLazyProducer returns a Producer that opens its client for the first record, which then takes some 20 ms longer.
// Even an idle client polls its library ten times a second; see consumer for the cost.
func NewLazyProducer(cfg Config) (*Producer, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	return &Producer{cfg: cfg}, nil
}

// newIdempotent creates a librdkafka producer, with the given settings overriding the defaults.
// Every producer that writes records must be created here, so that all delivery reports pass
// through an ackChecker.
func newIdempotent(cfg Config, more kafka.ConfigMap) (*idempotent, error) {
	settings := kafka.ConfigMap{
		"delivery.timeout.ms":       int(quantity.CeilMs(cfg.SendTimeout)),
		"go.delivery.report.fields": "none", // otherwise each record is copied into its report
	}
	maps.Copy(settings, more)
	p, err := kafka.NewProducer(cfg.producer(settings))
	if err != nil {
		return nil, fmt.Errorf("kafka: producer: %w", err)
	}
	i := &idempotent{cfg: cfg, p: p, done: make(chan struct{}), first: map[logrecord.TopicPartition]*firstRecord{}}
	i.stopTending = cfg.tend(p)
	i.wg.Go(i.events)
	i.wg.Go(func() { connect(p) })
	return i, nil
}

// metadataClient is a producer or a consumer.
type metadataClient interface {
	GetMetadata(topic *string, allTopics bool, timeoutMs int) (*kafka.Metadata, error)
}

// connect requests metadata in order to speed up a new client. The library connects only on demand. It requests
// a producer id only after a half-second timer, or when metadata arrives on an open connection. Two requests are
// needed, because the first response closes the bootstrap connection.
func connect(p metadataClient) {
	for range 2 {
		_, _ = p.GetMetadata(nil, false, 200) // on failure, the library's timer still requests the id
	}
}

// reporter receives the outcome of a record. The offset is valid only if err is nil.
type reporter interface {
	report(tp logrecord.TopicPartition, offset int64, err error)
}

// sendReport receives the outcome of a single record.
type sendReport chan error

func (r sendReport) report(_ logrecord.TopicPartition, _ int64, err error) { r <- err }

// events passes each delivery report to the record's reporter.
func (i *idempotent) events() {
	var acks ackChecker
	for {
		select {
		case e := <-i.p.Events():
			switch e := e.(type) {
			case *kafka.Message:
				tp := &e.TopicPartition
				err := explainSize(acks.outcome(tp))
				if isTooLarge(err) {
					i.cfg.Rejections.add(*tp.Topic)
				}
				if r, ok := e.Opaque.(reporter); ok {
					r.report(logrecord.TopicPartition{Topic: *tp.Topic, Partition: tp.Partition}, int64(tp.Offset), err)
				}
			case kafka.Error:
				i.cfg.Security.Tokens.observe(e)
				i.cfg.Logger.Info("producer", "error", e)
			}
		case <-i.done:
			return
		}
	}
}

// enqueue hands a record to the library without blocking. An error means that it was not written.
func (i *idempotent) enqueue(m *kafka.Message, sender reporter) error {
	m.Opaque = sender
	i.mu.RLock()
	defer i.mu.RUnlock()
	if i.closed {
		return errClosed
	}
	return explainSize(i.p.Produce(m, nil))
}

// lookUpPartitions refreshes what the library knows about a topic. It waits for a second at most, because ctx cannot
// cancel the call. Even a late response takes effect.
func (i *idempotent) lookUpPartitions(ctx context.Context, topic string) {
	i.mu.RLock()
	defer i.mu.RUnlock()
	if !i.closed {
		_, _ = i.p.GetMetadata(&topic, false, int(quantity.CeilMs(min(timeout(ctx), time.Second))))
	}
}

// isBroken reports whether an error from produce means that the producer accepts no more records.
func isBroken(err error) bool {
	e, ok := errors.AsType[kafka.Error](err)
	return errors.Is(err, errClosed) || ok && (e.IsFatal() || e.Code() == kafka.ErrFatal)
}

// close waits up to 5 s for records in flight, and then closes the producer.
func (i *idempotent) close() {
	i.mu.Lock()
	i.closed = true
	i.mu.Unlock()
	i.p.Flush(5000)
	i.abandon()
}

// abandon closes the producer without waiting for records in flight.
func (i *idempotent) abandon() {
	close(i.done)
	i.wg.Wait()
	i.stopTending()
	i.cfg.closeProducer(i.p)
}

// current returns the producer to use.
func (p *Producer) current() (*idempotent, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, txn.Errorf(errcode.Unavailable, "the producer is closed")
	}
	if p.cur == nil {
		cfg := p.cfg
		cfg.Bootstrap = cfg.knownBrokers()
		cur, err := newIdempotent(cfg, nil)
		if err != nil {
			return nil, txn.Errorf(errcode.Unavailable, "%w", err)
		}
		p.cur = cur
	}
	return p.cur, nil
}

// replace replaces a broken producer, unless another goroutine has already done so. It returns the
// current producer.
func (p *Producer) replace(broken *idempotent) (*idempotent, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, txn.Errorf(errcode.Unavailable, "the producer is closed")
	}
	if p.cur != broken {
		return p.cur, nil
	}
	p.cfg.Logger.Warn("the producer had a fatal error; replacing it", "error", broken.p.GetFatalError())
	fresh, err := newIdempotent(p.cfg, nil)
	if err != nil {
		return nil, txn.Errorf(errcode.Unavailable, "%w", err)
	}
	p.cur = fresh
	p.closers.Go(broken.close)
	return fresh, nil
}

// Send appends one record and waits until every in-sync replica has it, ctx is done, SendTimeout
// expires, or the producer is closed. It implements txnsubmit.Sender: an error without
// errdetail.OutcomeUnknown means that the record was not written.
func (p *Producer) Send(ctx context.Context, topic string, partition int32, key, value []byte) error {
	headers := txnctx.RecordHeaders(txnctx.TraceHeaders(ctx))
	return p.SendRecord(ctx, logrecord.Record{Topic: topic, Partition: partition, Key: key, Value: value, Headers: headers})
}

// SendRecord is like Send for a complete record.
func (p *Producer) SendRecord(ctx context.Context, r logrecord.Record) error {
	cur, err := p.current()
	if err != nil {
		return err
	}
	report := make(sendReport, 1)
	m, topic := message(&r), r.Topic
	err = cur.produce(ctx, m, report)
	if isBroken(err) {
		// The record was never queued, so it is safe to send again.
		if cur, err = p.replace(cur); err != nil {
			return err
		}
		err = cur.produce(ctx, m, report)
	}
	if errors.Is(err, errClosed) {
		return txn.Errorf(errcode.Unavailable, "the producer is closed")
	}
	if err != nil {
		return sendError(ctx, topic, err)
	}
	select {
	case err := <-report:
		if err != nil {
			return sendError(context.Background(), topic, err)
		}
		return nil
	case <-ctx.Done():
		return sendError(ctx, topic, ctx.Err())
	case <-cur.done:
		select {
		case err := <-report: // prefer a report that has already arrived
			if err == nil {
				return nil
			}
			return sendError(context.Background(), topic, err)
		default:
			return sendError(context.Background(), topic, errClosed)
		}
	}
}

var errClosed = errors.New("the producer was closed before the brokers acknowledged")

// Close waits up to 5 s for records in flight, and then closes the producer.
func (p *Producer) Close() {
	p.mu.Lock()
	cur, was := p.cur, p.closed
	p.closed = true
	p.mu.Unlock()
	if !was && cur != nil {
		cur.close()
	}
	p.closers.Wait()
}
