package processor

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
)

const (
	// standbyFetchWait is how long the brokers collect records for one fetch of a standby.
	standbyFetchWait = 100 * time.Millisecond
	// standbyBatchBytes is the size of the records that a standby collects before it applies them.
	standbyBatchBytes = 512 << 10
	// standbyGrace is how long a processor that has become active keeps following the partitions that it was not
	// assigned. It may receive more slots in a later round of the rebalance.
	standbyGrace = 10 * time.Second
	// standbyTimeout bounds a standby's request for the applied offsets.
	standbyTimeout = 2 * time.Second
	// standbyPause is the pause after the standby's Kafka client has failed.
	standbyPause = 5 * time.Second
)

// Warmth describes the copies that a standby keeps of other processors' partitions.
type Warmth struct {
	// Partitions is the number of followed partitions.
	Partitions int
	// Instances is the number of instances in the copies, and Bytes their size.
	Instances int
	Bytes     int64
	// UnflushedBytes is the part of Bytes that cannot be evicted, because the database does not have it yet.
	UnflushedBytes int64
	// Lag is the number of changes that the owners' checkpoints or the primary database have, and the copies lack.
	Lag uint64
	// Discarded counts the copies that were discarded because they may not have matched the log.
	Discarded uint64
}

// standby follows the state and storage topics while the processor owns no partition, and hands the resulting
// copies to the workers that take the partitions over. See docs/design/takeover.md#warm-copies.
type standby struct {
	p *Processor
	// warmth is the last published summary of the copies, or nil.
	warmth atomic.Pointer[Warmth]
	// discarded is the counter for Warmth.Discarded.
	discarded atomic.Uint64

	// mu guards copies and their contents.
	mu sync.Mutex
	// copies maps each followed process partition to its copy.
	copies map[logrecord.TopicPartition]*engine.WarmCopy

	// The remaining fields belong to the goroutine that calls run.

	// follower reads the logs of the copies. It is nil while there are none.
	follower *kafka.Follower
	// logs maps each partition that the follower reads to its use.
	logs map[logrecord.TopicPartition]followedLog
	// lastStandby is when the processor was last seen to own no partition.
	lastStandby time.Time
}

// followedLog is a state or storage partition that feeds a copy.
type followedLog struct {
	process logrecord.TopicPartition
	copy    *engine.WarmCopy
	// add applies a record to the copy.
	add func(logrecord.Record) error
}

// take stops following a partition and returns its copy, or nil if there is none. It is safe for concurrent use.
func (s *standby) take(tp logrecord.TopicPartition) *engine.WarmCopy {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.copies[tp]
	delete(s.copies, tp)
	return c
}

// view returns the view of a partition's copy, or nil if there is no copy. It is safe for concurrent use.
func (s *standby) view(tp logrecord.TopicPartition) *cache.View {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c := s.copies[tp]; c != nil {
		return c.View()
	}
	return nil
}

// preload offers rows to the copy of a partition. It reports whether the copy with the given view still exists, and
// whether a row did not fit in Config.CacheBytes. It is safe for concurrent use.
func (s *standby) preload(tp logrecord.TopicPartition, view *cache.View, offers []engine.Offer) (found, full bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.copies[tp]
	if c == nil || c.View() != view { // the copy was taken over, or replaced by a new one, during the read
		return false, false
	}
	defer s.trim()
	return true, c.Preload(offers, s.p.cfg.CacheBytes-s.status().Bytes)
}

// discard counts and logs the loss of a copy. It is safe for concurrent use.
func (s *standby) discard(tp logrecord.TopicPartition, reason error) {
	s.discarded.Add(1)
	s.p.cfg.Logger.Warn("discarding the standby's copy of a partition", "topic", tp.Topic, "partition", tp.Partition, "reason", reason)
}

// status returns a recent summary of the copies. It is safe for concurrent use.
func (s *standby) status() (w Warmth) {
	if last := s.warmth.Load(); last != nil {
		w = *last
	}
	w.Discarded = s.discarded.Load()
	return w
}

// run follows the partitions whenever the processor is a standby, until ctx ends. It uses the clients of m.
func (s *standby) run(ctx context.Context, m *member) {
	defer s.closeFollower()
	for ctx.Err() == nil {
		began := time.Now()
		err := s.review(ctx, m)
		// The review waits for the brokers. However slow they are, spend at least half of the time reading.
		until := time.Now().Add(max(s.p.cfg.AppliedOffsetInterval, time.Since(began)))
		if err == nil {
			err = s.read(ctx, until)
		}
		// After a failure of the client, its positions may not match the copies any more, so all of them start again.
		if err != nil && ctx.Err() == nil {
			s.p.cfg.Logger.Warn("cannot follow the partitions as a standby; retrying", "error", err)
			s.dropAll()
			until = time.Now().Add(standbyPause)
		}
		_ = supervise.Sleep(ctx, time.Until(until))
	}
}

// review starts and stops following partitions, and passes the applied offsets to the copies.
func (s *standby) review(ctx context.Context, m *member) error {
	isStandby := s.p.Standby()
	if isStandby {
		s.lastStandby = time.Now()
	} else if s.follower == nil || time.Since(s.lastStandby) > standbyGrace {
		// A processor that has become active keeps its remaining copies for a while; see standbyGrace.
		s.dropAll()
		return nil
	}
	applied := s.appliedOffsets(ctx, m)
	s.mu.Lock()
	for tp, c := range s.copies {
		at, known := applied[tp]
		if !known {
			continue
		}
		if err := c.Advance(at); err != nil {
			delete(s.copies, tp)
			s.discard(tp, err)
		}
	}
	s.trim()
	var obsolete []logrecord.TopicPartition
	for tp, l := range s.logs {
		if s.copies[l.process] != l.copy { // its copy was taken over or discarded
			obsolete = append(obsolete, tp)
		}
	}
	s.mu.Unlock()
	for _, tp := range obsolete {
		delete(s.logs, tp)
		if err := s.follower.Stop(tp); err != nil {
			return err
		}
	}
	if !isStandby { // during the grace period, a copy that was taken over must not be started again
		return nil
	}
	return s.start(applied)
}

// appliedOffsets returns the primary target's applied offsets by process partition. It omits those that are unknown.
func (s *standby) appliedOffsets(ctx context.Context, m *member) map[logrecord.TopicPartition]logrecord.AppliedOffset {
	ctx, cancel := context.WithTimeout(ctx, standbyTimeout)
	defer cancel()
	var tps []logrecord.TopicPartition
	for _, c := range s.p.cfg.Concerns {
		tps = append(tps, logrecord.Partitions(c.Topics.Process, c.Partitions)...)
	}
	applied, err := m.appliedOffsets(ctx, tps)
	if err != nil {
		s.p.cfg.Logger.Debug("cannot read applied offsets", "group", s.p.cfg.TargetGroup, "error", err)
	}
	return applied
}

// start creates the missing copies of the partitions whose applied offsets are given.
func (s *standby) start(applied map[logrecord.TopicPartition]logrecord.AppliedOffset) (err error) {
	if s.follower == nil {
		s.follower, err = kafka.NewFollower(s.p.cfg.Stream, kafka.FollowerConfig{
			Share: 2, Gather: standbyFetchWait, PollBytes: standbyBatchBytes,
		})
		if err != nil {
			return err
		}
		s.logs = map[logrecord.TopicPartition]followedLog{}
	}
	from := map[logrecord.TopicPartition]int64{}
	s.mu.Lock()
	for tp, at := range applied {
		state, changes := s.p.stateOf(tp), s.p.storageOf(tp)
		// A partition whose old copy is still followed waits for the next review, which stops that first. Otherwise
		// records that were fetched for the old copy would reach the new one.
		if _, followed := s.logs[state]; !followed && s.copies[tp] == nil {
			c := engine.NewWarmCopy(tp, s.p.served[tp.Topic], at)
			s.copies[tp], s.logs[state], s.logs[changes] = c, followedLog{tp, c, c.AddState}, followedLog{tp, c, c.AddChange}
			from[state], from[changes] = c.Offsets()
		}
	}
	s.mu.Unlock()
	if len(from) == 0 {
		return nil
	}
	supervise.Signal(s.p.preloader.wake)
	return s.follower.Start(from)
}

// isFull reports whether the unflushed changes alone exceed the budget. Reading then waits for the database.
func (s *standby) isFull() bool { return s.status().UnflushedBytes > s.p.cfg.CacheBytes }

// read applies new records to the copies until the given time.
func (s *standby) read(ctx context.Context, until time.Time) error {
	for s.follower != nil && !s.isFull() && ctx.Err() == nil && time.Now().Before(until) {
		// Take all that has arrived, so that the lock and the trimming are paid once per batch.
		records, err := s.follower.Poll(ctx, math.MaxInt, min(time.Until(until)+time.Millisecond, standbyFetchWait))
		if err != nil {
			return fmt.Errorf("read the state and storage topics: %w", err)
		}
		if len(records) > 0 {
			s.apply(records)
		}
	}
	return nil
}

// apply passes records to their copies. It ignores the records of copies that were taken or discarded.
func (s *standby) apply(records []logrecord.Record) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(records) > 0 {
		first, n := &records[0], 1
		for n < len(records) && records[n].Partition == first.Partition && records[n].Topic == first.Topic {
			n++
		}
		l, followed := s.logs[logrecord.TopicPartition{Topic: first.Topic, Partition: first.Partition}]
		if followed && s.copies[l.process] == l.copy {
			for _, rec := range records[:n] {
				if err := l.add(rec); err != nil {
					delete(s.copies, l.process)
					s.discard(l.process, err)
					break
				}
			}
		}
		records = records[n:]
	}
	s.trim()
}

// trim evicts instances until the copies fit in Config.CacheBytes, and publishes their summary. Each copy has its
// own order of eviction, so that an engine can adopt it in constant time. The copies get equal shares, except that
// the small ones leave the rest of theirs to the large ones. The caller holds mu.
func (s *standby) trim() {
	evictable := func(c *engine.WarmCopy) int64 {
		_, bytes, pinned := c.Size()
		return bytes - pinned
	}
	bySize := func(a, b *engine.WarmCopy) int { return cmp.Compare(evictable(a), evictable(b)) }
	copies, room := slices.Collect(maps.Values(s.copies)), s.p.cfg.CacheBytes
	excess := -room
	for _, c := range copies {
		_, bytes, pinned := c.Size()
		room -= pinned
		excess += bytes
	}
	slices.SortFunc(copies, bySize)
	// With equal shares alone, the preloaded rows of cold tables would displace the working set of a hot one. A standby
	// sees no reads, so it cannot tell which tables are used, and takes from the largest.
	for _, c := range slices.Backward(copies) {
		if excess > 0 {
			excess -= c.DropUnused(excess)
		}
	}
	// Their sizes have changed; the smallest go first, so that what they leave is divided among the rest.
	slices.SortFunc(copies, bySize)
	w := Warmth{Partitions: len(copies)}
	for i, c := range copies {
		c.Trim(max(room, 0) / int64(len(copies)-i))
		room -= evictable(c)
		instances, bytes, pinned := c.Size()
		w.Instances, w.Bytes, w.UnflushedBytes, w.Lag = w.Instances+instances, w.Bytes+bytes, w.UnflushedBytes+pinned, w.Lag+c.Lag()
	}
	s.warmth.Store(&w)
}

// dropAll stops following all partitions.
func (s *standby) dropAll() {
	s.mu.Lock()
	clear(s.copies)
	s.trim()
	s.mu.Unlock()
	s.closeFollower()
}

func (s *standby) closeFollower() {
	if s.follower != nil {
		s.follower.Close()
		s.follower, s.logs = nil, nil
	}
}
