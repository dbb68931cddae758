package changefeed

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
)

const (
	// startTimeout bounds the lookup of the offsets at which a feed starts.
	startTimeout = 15 * time.Second
	// maxHold bounds the time for which a new follower may hold back a feed.
	maxHold = 5 * time.Second
)

// Feed reads all partitions of one topic. It ends if the Concern is repartitioned, or if it would otherwise
// miss a record. Its methods are safe for concurrent use.
type Feed struct {
	set        *Set
	topic      string
	concern    string
	partitions int32
	users      int

	ctx context.Context //nolint:containedctx // it sets the lifetime of the feed
	end context.CancelCauseFunc
	// started is closed once next and number have been set.
	started chan struct{}
	// number counts the feeds of the set that have started, up to this one.
	number uint64

	// lock is held to deliver a batch, and to add or remove a follower. Unlike mu, it may be held during a read.
	lock      chan struct{}
	followers map[*follower]bool

	mu sync.Mutex
	// next holds the offset after the last record read, for each partition.
	next logreader.Offsets
	// sequences holds the highest sequence number read, for each partition.
	sequences map[int32]uint64
	// confirmed is a time up to which the feed is known to have had all changes that were acknowledged since its start.
	confirmed time.Time
}

// follower is a call of Follow.
type follower struct {
	next logreader.Offsets
	take func([]*logrecord.Record) error
	end  context.CancelCauseFunc
}

func newFeed(s *Set, topic string, partitions int32) *Feed {
	f := &Feed{
		set: s, topic: topic, concern: s.log.Layout().Topic(topic).Concern, partitions: partitions,
		started: make(chan struct{}), lock: make(chan struct{}, 1), followers: map[*follower]bool{},
		sequences: map[int32]uint64{}, confirmed: time.Now(),
	}
	f.ctx, f.end = context.WithCancelCause(s.ctx)
	return f
}

// Done returns a channel that is closed when the feed ends.
func (f *Feed) Done() <-chan struct{} { return f.ctx.Done() }

// Err returns the reason why the feed has ended, or nil.
func (f *Feed) Err() error { return context.Cause(f.ctx) }

// AfterEnd calls fn on a goroutine of its own when the feed ends, like context.AfterFunc.
func (f *Feed) AfterEnd(fn func()) (stop func() bool) { return context.AfterFunc(f.ctx, fn) }

// Topic returns the name of the feed's topic.
func (f *Feed) Topic() string { return f.topic }

// Concern returns the Concern whose changes the feed reads, or "" if its topic is not a storage topic.
func (f *Feed) Concern() string { return f.concern }

// Covers reports whether the feed passes on every record that was written after Set.Started returned the given number,
// until it ends.
func (f *Feed) Covers(started uint64) bool { return f.number <= started }

// End asks the brokers for the end offsets of the feed's topic.
func (f *Feed) End(ctx context.Context) (logreader.Offsets, error) {
	return f.set.log.End(ctx, logrecord.Partitions(f.topic, f.partitions))
}

func (f *Feed) offsets() logreader.Offsets {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.next)
}

// run reads the log until the feed ends.
func (f *Feed) run() (err error) {
	ctx, cancel := context.WithTimeout(f.ctx, startTimeout)
	defer cancel()
	f.next, err = f.End(ctx)
	if err != nil {
		return err
	}
	f.number = f.set.started.Add(1)
	close(f.started)
	if f.concern != "" {
		f.set.running.Go(f.keepConfirming)
	}
	for err == nil && f.ctx.Err() == nil {
		layout := f.set.log.Layout()
		if partitionsOf(layout, f.topic) == 0 {
			return ErrMoved
		}
		err = f.set.log.Follow(f.ctx, layout, f.offsets(), f.deliver)
	}
	return err
}

func (f *Feed) deliver(batch []logrecord.Record) error {
	f.lock <- struct{}{}
	defer func() { <-f.lock }()
	if err := f.advance(batch); err != nil {
		return err
	}
	f.set.take(f, batch)
	for r := range f.followers {
		if err := r.deliver(batch); err != nil {
			delete(f.followers, r)
			r.end(err)
		}
	}
	return nil
}

func (f *Feed) advance(batch []logrecord.Record) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	for i := range batch {
		at := logreader.LocationOf(&batch[i])
		if at.Offset != f.next[at.TopicPartition] {
			return errMissing(at.TopicPartition, f.next[at.TopicPartition])
		}
		f.next[at.TopicPartition] = batch[i].Next()
		f.sequences[at.Partition] = max(f.sequences[at.Partition], batch[i].Sequence)
	}
	return nil
}

// Follow calls take with every record from the given offsets on, in order within each partition. It returns the cause
// when ctx is done, take fails, a record is missing, or the feed ends. from must have all partitions of the topic.
//
// Records that the feed has already passed are read separately, so that a long backlog does not delay its other users.
func (f *Feed) Follow(ctx context.Context, from logreader.Offsets, take func([]*logrecord.Record) error) error {
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	defer context.AfterFunc(f.ctx, func() { end(f.Err()) })()
	r := &follower{next: maps.Clone(from), take: take, end: end}
	if err := f.catchUp(ctx, r); err != nil {
		return err
	}
	if err := f.attach(ctx, r); err != nil {
		return err
	}
	<-ctx.Done()
	f.lock <- struct{}{}
	defer func() { <-f.lock }()
	delete(f.followers, r)
	return context.Cause(ctx)
}

// attach adds a follower. A busy feed has moved on while the follower caught up, so it must wait for the rest.
func (f *Feed) attach(ctx context.Context, r *follower) error {
	f.lock <- struct{}{}
	defer func() { <-f.lock }()
	ctx, cancel := context.WithTimeout(ctx, maxHold)
	defer cancel()
	if err := f.catchUp(ctx, r); err != nil {
		return err
	}
	f.followers[r] = true
	return nil
}

// catchUp passes a follower the records up to the feed's current offsets.
func (f *Feed) catchUp(ctx context.Context, r *follower) error {
	until := f.offsets()
	if r.check(until) == nil {
		return nil
	}
	if err := f.set.log.Read(ctx, maps.Clone(r.next), until, r.deliver); err != nil {
		return err
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return r.check(until)
}

// check returns an error if the follower has not reached the given offsets.
func (r *follower) check(until logreader.Offsets) error {
	for tp, end := range until {
		if r.next[tp] < end {
			return errMissing(tp, r.next[tp])
		}
	}
	return nil
}

// deliver passes on the records that the follower has not had yet. It may be ahead of the feed.
func (r *follower) deliver(batch []logrecord.Record) error {
	fresh := make([]*logrecord.Record, 0, len(batch))
	for i := range batch {
		at := logreader.LocationOf(&batch[i])
		switch next := r.next[at.TopicPartition]; {
		case at.Offset > next:
			return errMissing(at.TopicPartition, next)
		case at.Offset == next:
			fresh, r.next[at.TopicPartition] = append(fresh, &batch[i]), batch[i].Next()
		}
	}
	return r.take(fresh)
}

func errMissing(tp logrecord.TopicPartition, offset int64) error {
	return fmt.Errorf("record %d of %s[%d] was deleted before it could be read, or the log was truncated", offset, tp.Topic, tp.Partition)
}
