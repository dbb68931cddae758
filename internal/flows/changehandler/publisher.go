package changehandler

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Publisher sends the events in committed changes to their topics exactly once: it writes the
// events and its offsets in one Kafka transaction. Several publishers share the partitions.
type Publisher struct {
	cfg Config
	// encode returns the records for the events of a change.
	encode     func(context.Context, *rkcyv1.Change) ([]logrecord.Record, error)
	group      *kafka.Group
	transactor *kafka.Transactor // nil until the first event
	assigned   []logrecord.TopicPartition
	parts      map[logrecord.TopicPartition]*cursor
	committed  map[logrecord.TopicPartition]kafka.Position
	lastCommit time.Time
	// rejections holds the reasons why some of the assigned partitions cannot be started.
	rejections []string
	// retry is the time of the next attempt to start those partitions.
	retry time.Time

	sent    atomic.Uint64
	failing atomic.Pointer[string]
}

const (
	// maxPublishRecords limits the number of changes that are read for one Kafka transaction.
	maxPublishRecords = 1000
	// publishTimeout bounds a Kafka transaction, which is completed even if the context of Run is
	// canceled.
	publishTimeout = 10 * time.Second
)

// NewPublisher returns a publisher, which Run starts. It does not use cfg.Do and cfg.Skip.
func NewPublisher(cfg Config, encode func(context.Context, *rkcyv1.Change) ([]logrecord.Record, error)) *Publisher {
	return &Publisher{
		cfg: cfg, encode: encode, parts: map[logrecord.TopicPartition]*cursor{},
		committed: map[logrecord.TopicPartition]kafka.Position{},
	}
}

// Status returns the number of events sent, and a description of the current failure or "". The third result
// is always the zero time; it exists only to match the signature of Worker.Status.
func (p *Publisher) Status() (sent uint64, failing string, oldest time.Time) {
	if f := p.failing.Load(); f != nil {
		failing = *f
	}
	return p.sent.Load(), failing, oldest
}

// Assigned implements kafka.Listener.
func (p *Publisher) Assigned(tps []logrecord.TopicPartition) { p.assigned = append(p.assigned, tps...) }

// Revoked implements kafka.Listener. It is called from within Poll, when no Kafka transaction is
// open.
func (p *Publisher) Revoked([]logrecord.TopicPartition, bool) {
	p.assigned, p.rejections, p.retry = nil, nil, time.Time{}
	clear(p.parts)
	clear(p.committed)
}

// Run publishes until ctx is done or an error occurs. A new publisher can then continue.
func (p *Publisher) Run(ctx context.Context) error {
	admin, err := kafka.SharedAdmin(p.cfg.Log)
	if err != nil {
		return fmt.Errorf("events: %w", err)
	}
	defer admin.Close()
	member := p.cfg.groupConfig()
	member.AwaitTransactions = true
	p.group, err = kafka.NewGroup(p.cfg.Log, member, p)
	if err != nil {
		return fmt.Errorf("events: %w", err)
	}
	defer func() {
		if p.transactor != nil {
			p.transactor.Close()
		}
		_ = p.group.Close() // in case it is still open
	}()
	for ctx.Err() == nil {
		if err := p.poll(ctx, admin); err != nil && ctx.Err() == nil {
			p.fail(err)
			return errors.Join(fmt.Errorf("events: %w", err), p.group.Close())
		}
	}
	return p.group.Close()
}

// fail records an error in the offset metadata, where the status command reads it.
func (p *Publisher) fail(err error) {
	text := err.Error()
	p.failing.Store(&text)
	at := map[logrecord.TopicPartition]kafka.Position{}
	for tp, told := range p.committed {
		if metadata, bad := ParseMetadata(told.Metadata); bad == nil {
			metadata.Error = text
			at[tp] = kafka.Position{Offset: told.Offset, Metadata: metadata.String()}
			break // recording the error in one partition is enough
		}
	}
	if err := p.group.Commit(at); err != nil {
		p.cfg.Logger.Debug("cannot record the error of an event publisher in its offsets", "group", p.cfg.Group, "error", err)
	}
}

// poll reads one batch of changes and publishes their events.
func (p *Publisher) poll(ctx context.Context, admin *kafka.Admin) error {
	records, err := p.group.Poll(ctx, maxPublishRecords, 100*time.Millisecond)
	if err != nil {
		return err
	}
	if err := p.start(ctx, admin); err != nil {
		return err
	}
	// Finish the batch even if ctx is done.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), publishTimeout)
	defer cancel()
	var events []logrecord.Record
	for i := range records {
		r := &records[i]
		part := p.parts[logrecord.TopicPartition{Topic: r.Topic, Partition: r.Partition}]
		if part == nil || !part.advance(r) {
			continue
		}
		c, err := logrecord.DecodeChange(r.Value)
		if err != nil {
			return fmt.Errorf("%s[%d]@%d: %w", r.Topic, r.Partition, r.Offset, err)
		}
		if len(c.GetEvents()) == 0 {
			continue
		}
		own, err := p.encode(ctx, c)
		if err != nil {
			return fmt.Errorf("events of %s %q: %w", p.cfg.Concern, c.GetKey(), err)
		}
		events = append(events, own...)
	}
	// Without events the commit can wait, because reading those changes again is harmless.
	if len(events) == 0 && time.Since(p.lastCommit) < commitInterval {
		return nil
	}
	p.lastCommit = time.Now()
	at := map[logrecord.TopicPartition]kafka.Position{}
	for tp, part := range p.parts {
		metadata := Metadata{Sequence: part.sequence}
		if part.read < part.until { // the next owner must skip the changes before the start too
			metadata.Next = part.until
		}
		if now := (kafka.Position{Offset: part.read, Metadata: metadata.String()}); now != p.committed[tp] {
			at[tp] = now
		}
	}
	if len(events) == 0 {
		err = p.group.Commit(at)
	} else {
		err = p.publish(ctx, events, at)
	}
	if err != nil {
		return err
	}
	maps.Copy(p.committed, at)
	var gaps []string
	for tp, part := range p.parts {
		if gap := part.gap(tp); gap != "" {
			gaps = append(gaps, gap)
		}
	}
	slices.Sort(gaps)
	p.failing.Store(new(strings.Join(append(gaps, p.rejections...), "; ")))
	return nil
}

func (p *Publisher) publish(ctx context.Context, events []logrecord.Record, at map[logrecord.TopicPartition]kafka.Position) (err error) {
	if p.transactor == nil {
		p.transactor, err = kafka.NewTransactor(ctx, p.cfg.Log, p.cfg.Group)
		if err != nil {
			return err
		}
	}
	if err := p.transactor.Commit(ctx, events, p.group, at); err != nil {
		return err
	}
	p.sent.Add(uint64(len(events)))
	return nil
}

// start starts reading the newly assigned partitions.
func (p *Publisher) start(ctx context.Context, admin *kafka.Admin) error {
	if len(p.assigned) == 0 || time.Now().Before(p.retry) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 3*lookupTimeout) // may wait for a dead publisher's transaction to end
	defer cancel()
	starts, err := p.cfg.begin(ctx, admin, p.group, p.assigned)
	if err != nil {
		return err
	}
	tps := p.assigned
	p.assigned, p.rejections = nil, nil
	for _, tp := range tps {
		s := starts[tp]
		if s.err != nil {
			p.assigned, p.rejections, p.retry = append(p.assigned, tp), append(p.rejections, s.err.Error()), time.Now().Add(time.Second)
			continue
		}
		if err := p.group.Start(tp, s.offset); err != nil {
			return err
		}
		p.parts[tp], p.committed[tp] = new(newCursor(s.offset, s.metadata)), s.position()
	}
	return nil
}
