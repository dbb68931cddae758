package activity

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/txnlog/history"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Journal follows a platform's log on demand. It is unrelated to a worker's journal. Only one
// goroutine may call Run; the other methods are safe for concurrent use.
type Journal struct {
	cfg  Config
	wake chan struct{}

	mu   sync.Mutex
	used time.Time
	// memory is nil while the journal is idle.
	memory *memory
	// begun is closed once memory is set.
	begun chan struct{}
	// caughtUp is closed once memory has caught up with the log.
	caughtUp chan struct{}
}

// NewJournal returns an empty journal. Call Run to start it.
func NewJournal(cfg Config) (*Journal, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	return &Journal{cfg: cfg, wake: make(chan struct{}, 1), begun: make(chan struct{}), caughtUp: make(chan struct{})}, nil
}

// Run follows the log whenever there have been recent requests, until ctx is done or reading fails.
// After an error it may be called again, and starts from scratch.
func (j *Journal) Run(ctx context.Context) error {
	for ctx.Err() == nil {
		if !j.wanted() {
			select {
			case <-ctx.Done():
				return nil
			case <-j.wake:
				continue
			}
		}
		if err := j.follow(ctx); err != nil {
			return err
		}
	}
	return nil
}

// wanted reports whether there has been a request within Config.Idle.
func (j *Journal) wanted() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return time.Since(j.used) < j.cfg.Idle
}

// maxCatchUpWait is the longest that a request waits for the journal to catch up.
const maxCatchUpWait = 2 * time.Second

// ask wakes the journal and waits up to maxCatchUpWait for it to catch up with the log.
func (j *Journal) ask(ctx context.Context) {
	j.mu.Lock()
	j.used = time.Now()
	begun := j.begun
	j.mu.Unlock()
	select {
	case j.wake <- struct{}{}:
	default:
	}
	limit := time.NewTimer(maxCatchUpWait)
	defer limit.Stop()
	select {
	case <-begun:
	case <-ctx.Done():
		return
	case <-limit.C:
		return
	}
	j.mu.Lock()
	caughtUp := j.caughtUp
	j.mu.Unlock()
	select {
	case <-caughtUp:
	case <-ctx.Done():
	case <-limit.C:
	}
}

// read calls fn with the lock held. m is nil if reading has not started, and loading is true until
// the journal has caught up.
func (j *Journal) read(ctx context.Context, fn func(m *memory, loading bool)) {
	j.ask(ctx)
	j.mu.Lock()
	defer j.mu.Unlock()
	loading := true
	select {
	case <-j.caughtUp:
		loading = false
	default:
	}
	fn(j.memory, loading)
}

// follow reads the log until the journal becomes idle or the platform configuration changes.
func (j *Journal) follow(ctx context.Context) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	s, err := j.span(ctx)
	if err != nil {
		return err
	}
	j.mu.Lock()
	j.memory = newMemory(j.cfg.MaxTransactions, time.Now().Add(-j.cfg.History), s.cut)
	close(j.begun)
	j.mu.Unlock()
	defer func() {
		j.mu.Lock()
		j.memory, j.begun, j.caughtUp = nil, make(chan struct{}), make(chan struct{})
		j.mu.Unlock()
	}()
	reader, err := kafka.NewReader(j.cfg.Log)
	if err != nil {
		return err
	}
	defer reader.Close()
	var idle sync.WaitGroup
	defer idle.Wait()
	defer stop()
	idle.Go(func() {
		tick := time.NewTicker(min(max(j.cfg.Idle/10, time.Millisecond), time.Second))
		defer tick.Stop()
		for j.wanted() && j.cfg.Router.Config() == s.config {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
			}
		}
		stop()
	})
	if err := reader.FollowMany(ctx, s.from, s.until, j.take); err != nil {
		return fmt.Errorf("activity: %w", err)
	}
	if ctx.Err() != nil {
		return nil
	}
	next := map[record.TopicPartition]int64{}
	j.mu.Lock()
	for tp, at := range s.from {
		next[tp] = max(at, s.until[tp], j.memory.nextOffset[tp])
	}
	close(j.caughtUp)
	j.mu.Unlock()
	if err := reader.FollowMany(ctx, next, nil, j.take); err != nil {
		return fmt.Errorf("activity: %w", err)
	}
	return nil
}

func (j *Journal) take(batch []record.Record) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, r := range batch {
		j.memory.take(r)
	}
	return nil
}

// span is a range of offsets in each of several partitions.
type span struct {
	from, until map[record.TopicPartition]int64
	// cut marks the response partitions whose range was shortened to MaxRecords.
	cut map[record.TopicPartition]bool
	// config is the platform configuration that the partitions belong to.
	config *rkcyv1.PlatformConfig
}

// span returns the range that the journal must read to catch up. State topics are read in full:
// they are short, and they include transactions that have been waiting for longer than
// Config.History.
func (j *Journal) span(ctx context.Context) (*span, error) {
	s, low, err := j.since(ctx, time.Now().Add(-j.cfg.History))
	if err != nil {
		return nil, err
	}
	for tp, at := range s.from {
		_, _, _, kind, _, _ := topology.ParseTopic(tp.Topic)
		switch least := s.until[tp] - j.cfg.MaxRecords; {
		case kind == topology.KindState:
			s.from[tp] = low[tp]
		case least > at:
			s.from[tp] = least
			s.cut[tp] = kind == topology.KindResponse
		}
	}
	return s, nil
}

// since returns the range of records written since at, and the first available offset of each
// partition.
func (j *Journal) since(ctx context.Context, at time.Time) (*span, map[record.TopicPartition]int64, error) {
	admin, err := kafka.NewAdmin(j.cfg.Log)
	if err != nil {
		return nil, nil, err
	}
	defer admin.Close()
	ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()
	s := &span{cut: map[record.TopicPartition]bool{}, config: j.cfg.Router.Config()}
	all := partitions(s.config)
	low, err := admin.LowWatermarks(ctx, all)
	if err == nil {
		s.from, err = admin.OffsetsSince(ctx, all, at)
	}
	if err == nil {
		s.until, err = admin.EndOffsets(ctx, all)
	}
	if err != nil {
		return nil, nil, txn.Errorf(errcode.Unavailable, "%w", err)
	}
	for tp, offset := range s.from {
		s.from[tp] = max(offset, low[tp])
	}
	return s, low, nil
}

// lookupAhead is the number of offsets per partition that lookup scans for a transaction that is
// not in the history.
const lookupAhead = 5_000

// lookupMargin is the margin before a transaction's start and after its end within which lookup scans for
// its records.
const lookupMargin = 5 * time.Second

// lookup scans the log for a transaction that is not in memory, and returns nil if it finds no
// record. It uses the partitions and end time in past if the history has the transaction, and
// otherwise only the timestamp in its ID.
func (j *Journal) lookup(ctx context.Context, id txn.ID, reader *kafka.Reader, past *history.Ended) (*entry, error) {
	began := id.Time().Add(-time.Minute)
	if past.State != "" {
		began = id.Time().Add(-lookupMargin)
	}
	s, _, err := j.since(ctx, began)
	if err == nil && past.State != "" {
		err = j.narrow(ctx, s, past)
	}
	if err != nil {
		return nil, err
	}
	for tp, at := range s.from {
		if past.State == "" {
			s.until[tp] = min(s.until[tp], at+lookupAhead)
		}
		if at >= s.until[tp] {
			delete(s.from, tp)
			delete(s.until, tp)
		}
	}
	m := newMemory(1<<30, time.Time{}, nil)
	if len(s.from) > 0 {
		err = reader.FollowMany(ctx, s.from, s.until, func(batch []record.Record) error {
			for _, r := range batch {
				m.take(r)
			}
			for other := range m.entries { // keep only the requested transaction
				if other != id {
					delete(m.entries, other)
				}
			}
			clear(m.live)
			return nil
		})
		if err == nil {
			err = ctx.Err()
		}
	}
	if err != nil {
		return nil, txn.Errorf(errcode.Unavailable, "%w", err)
	}
	return m.entries[id], nil
}

// narrow restricts s to the partitions that a finished transaction used, up to shortly after its
// end.
func (j *Journal) narrow(ctx context.Context, s *span, past *history.Ended) error {
	names := j.cfg.Router.Names()
	touched := map[record.TopicPartition]int64{}
	add := func(topic string, partition int32) {
		tp := record.TopicPartition{Topic: topic, Partition: partition}
		if _, there := s.from[tp]; there {
			touched[tp] = 0
		}
	}
	add(names.ResponseTopic(), past.Txn.GetReplyTo().GetPartition())
	for _, step := range past.Txn.GetSteps() {
		if topic, partition, err := j.cfg.Router.Route(step.GetConcern(), step.GetKey()); err == nil {
			add(topic, partition)
			add(names.StateTopic(step.GetConcern()), partition)
			add(names.StorageTopic(step.GetConcern()), partition)
			add(names.DeadLetterTopic(step.GetConcern()), 0)
		}
	}
	admin, err := kafka.NewAdmin(j.cfg.Log)
	if err != nil {
		return err
	}
	defer admin.Close()
	until, err := admin.OffsetsSince(ctx, slices.Collect(maps.Keys(touched)), past.Ended.Add(lookupMargin))
	if err != nil {
		return txn.Errorf(errcode.Unavailable, "%w", err)
	}
	maps.DeleteFunc(s.from, func(tp record.TopicPartition, _ int64) bool { _, is := touched[tp]; return !is })
	s.until = until
	return nil
}

// partitions returns the partitions of all topics that hold records about transactions.
func partitions(p *rkcyv1.PlatformConfig) (all []record.TopicPartition) {
	names := topology.NewNames(p)
	add := func(topic string, n int32) {
		for i := range n {
			all = append(all, record.TopicPartition{Topic: topic, Partition: i})
		}
	}
	for _, c := range p.GetConcerns() {
		add(names.ProcessTopic(c.GetName()), c.GetPartitions())
		add(names.StateTopic(c.GetName()), c.GetPartitions())
		add(names.StorageTopic(c.GetName()), c.GetPartitions())
		add(names.DeadLetterTopic(c.GetName()), 1)
	}
	add(names.ResponseTopic(), p.GetEdgeSlots())
	return all
}
