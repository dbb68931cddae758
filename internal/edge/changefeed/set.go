package changefeed

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
)

// linger is the time for which an unused feed keeps running. Each start opens a consumer with its connections, and an anonymous
// client could otherwise cause a hundred per second.
const linger = 10 * time.Second

// ErrMoved means that a topic is not the current one of its Concern.
var ErrMoved = errors.New("the Concern has been repartitioned")

// Log is the part of logreader.Log that feeds use.
type Log interface {
	Layout() *logreader.Layout
	End(ctx context.Context, tps []logrecord.TopicPartition) (logreader.Offsets, error)
	Read(ctx context.Context, from, until logreader.Offsets, fn func([]logrecord.Record) error) error
	Follow(ctx context.Context, layout *logreader.Layout, from logreader.Offsets, fn func([]logrecord.Record) error) error
}

// Set holds the running feeds of an edge. Its methods are safe for concurrent use.
type Set struct {
	log       Log
	positions Positions
	logger    *slog.Logger
	take      func(*Feed, []logrecord.Record)
	ctx       context.Context //nolint:containedctx // it sets the lifetime of all feeds
	stop      context.CancelFunc
	running   sync.WaitGroup
	started   atomic.Uint64

	// mu guards feeds, and the field users of each feed.
	mu    sync.Mutex
	feeds map[string]*Feed // by topic
}

// NewSet returns a Set without feeds. Each feed calls take, which must not block, with every batch that it reads. The
// caller must call Close.
func NewSet(log Log, positions Positions, logger *slog.Logger, take func(*Feed, []logrecord.Record)) *Set {
	s := &Set{log: log, positions: positions, logger: logger, take: take, feeds: map[string]*Feed{}}
	s.ctx, s.stop = context.WithCancel(context.Background())
	return s
}

// Close ends all feeds, and waits for their readers.
func (s *Set) Close() {
	s.mu.Lock()
	s.stop()
	s.mu.Unlock()
	s.running.Wait()
}

// CutTopic returns the name of the cut topic.
func (s *Set) CutTopic() string { return s.log.Layout().CutTopic }

// ConfigTopic returns the name of the config topic.
func (s *Set) ConfigTopic() string { return s.log.Layout().ConfigTopic }

// Started returns the number of feeds that have started so far; see Feed.Covers.
func (s *Set) Started() uint64 { return s.started.Load() }

// partitionsOf returns 0 if the layout lacks the topic.
func partitionsOf(layout *logreader.Layout, topic string) int32 {
	if topic == layout.CutTopic || topic == layout.ConfigTopic {
		return 1
	}
	return layout.Topic(topic).Partitions
}

// Acquire returns the feed of a storage topic, the cut topic or the config topic, and starts one if none is running. If it
// succeeds, the caller must call Release on the feed.
func (s *Set) Acquire(ctx context.Context, topic string) (*Feed, error) {
	f, err := s.use(topic)
	if err != nil {
		return nil, err
	}
	select {
	case <-f.started:
		return f, nil
	case <-f.Done():
		err = f.Err()
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	f.Release()
	return nil, err
}

func (s *Set) use(topic string) (*Feed, error) {
	partitions := partitionsOf(s.log.Layout(), topic)
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.ctx.Err() != nil:
		return nil, s.ctx.Err()
	case partitions == 0:
		return nil, ErrMoved
	}
	f := s.feeds[topic]
	if f == nil || f.Err() != nil {
		f = newFeed(s, topic, partitions)
		s.feeds[topic] = f
		s.running.Go(func() {
			f.end(f.run())
			if err := f.Err(); !errors.Is(err, context.Canceled) && !errors.Is(err, ErrMoved) {
				s.logger.Warn(
					"cannot follow a topic; its live queries run again, and its live lists must resume", "topic", topic, "error", err)
			}
		})
	}
	f.users++
	return f, nil
}

// Release ends one use of the feed. The feed ends some time after its last use.
func (f *Feed) Release() { time.AfterFunc(linger, f.release) }

func (f *Feed) release() {
	s := f.set
	s.mu.Lock()
	defer s.mu.Unlock()
	f.users--
	if f.users > 0 {
		return
	}
	f.end(nil)
	if s.feeds[f.topic] == f {
		delete(s.feeds, f.topic)
	}
}
