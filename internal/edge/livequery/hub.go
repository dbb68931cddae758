package livequery

import (
	"bytes"
	"container/list"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/changefeed"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Runner runs a transaction; see txnsubmit.Client.RunLive.
type Runner func(ctx context.Context, step txn.Step, why rkcyv1.LiveRun) (*txn.Result, *rkcyv1.ReadSet, error)

// Config configures a Hub.
type Config struct {
	Run Runner
	// Feeds must pass their records to Hub.Take.
	Feeds *changefeed.Set
	// Topic returns the current storage topic of a Concern.
	Topic func(concern string) (string, error)
}

// Stats describes the work of a Hub.
type Stats struct {
	// Queries is the number of queries now. Subscribers who share their runs have one together.
	Queries int
	// Runs counts the runs that have had an outcome, and Unchanged those whose outcome was that of the run before.
	Runs, Unchanged uint64
	// KeptBytes is the memory of the large results.
	KeptBytes int
}

// Hub runs the live queries of one edge. Its methods are safe for concurrent use.
type Hub struct {
	cfg     Config
	ctx     context.Context //nolint:containedctx // it sets the lifetime of all queries
	stop    context.CancelFunc
	running sync.WaitGroup
	// small and large order the reruns.
	small, large *lane
	// active counts the queries whose goroutine runs.
	active atomic.Int64

	// mu guards the fields below, and those that are marked in each query and Watcher.
	mu sync.Mutex
	// queries has several for one key if one run cannot check all their roles, or they have yet to merge.
	queries map[queryKey][]*query
	watches watches
	configs *configs // nil until a run has read a config Concern
	// takeover is closed and replaced when a partition gets a new owner.
	takeover chan struct{}
	stats    Stats
	// kept has the queries with a large result, from the oldest result to the latest.
	kept list.List
}

// New returns a Hub, which uses the feeds only on demand. The caller must call Close.
func New(cfg Config) *Hub {
	h := &Hub{
		cfg: cfg, queries: map[queryKey][]*query{}, takeover: make(chan struct{}),
		small: newLane(rkcyv1.LiveRun_LIVE_RUN_SMALL), large: newLane(rkcyv1.LiveRun_LIVE_RUN_AGAIN),
	}
	h.ctx, h.stop = context.WithCancel(context.Background())
	return h
}

// Close ends all queries, and releases their feeds.
func (h *Hub) Close() {
	h.mu.Lock()
	h.stop()
	h.mu.Unlock()
	h.running.Wait()
}

// Stats returns the current statistics.
func (h *Hub) Stats() Stats {
	h.mu.Lock()
	defer h.mu.Unlock()
	s := h.stats
	s.Queries = int(h.active.Load())
	return s
}

// Delay returns the longest time for which a query has been waiting to show a change.
func (h *Hub) Delay() (longest time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	now := time.Now()
	for _, group := range h.queries {
		for _, q := range group {
			if !q.outdated.IsZero() {
				longest = max(longest, now.Sub(q.outdated))
			}
		}
	}
	return longest
}

// Take notes the changes that a feed has read. It does not block.
func (h *Hub) Take(feed *changefeed.Feed, batch []logrecord.Record) {
	if feed.Topic() == h.cfg.Feeds.CutTopic() {
		h.takeReports(batch)
		return
	}
	// Without a query, no run is in flight, and any later one sees these changes.
	if feed.Concern() == "" || h.active.Load() == 0 {
		return
	}
	changes := make([]*rkcyv1.Change, 0, len(batch))
	for i := range batch {
		if bytes.IndexByte(batch[i].Key, 0) >= 0 { // only the key of an internal record has a NUL
			continue
		}
		c := &rkcyv1.Change{}
		if codec.Unmarshal(batch[i].Value, c) != nil {
			c = &rkcyv1.Change{Key: string(batch[i].Key)} // version 0 makes the queries run
		}
		changes = append(changes, c)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, c := range changes {
		instance := txnstate.InstanceHash(feed.Concern(), c.GetKey())
		for w := h.watches.byInstance[instance]; w != nil; w = w.next {
			w.offer(feed.Concern(), c)
		}
		h.watches.note(change{instance, c.GetAfter().GetVersion()})
	}
}

// join adds a watcher to a query with the given key, and starts one if none has room. mu must be held.
func (h *Hub) join(w *Watcher, step txn.Step, key queryKey) {
	if h.ctx.Err() != nil {
		w.fail(errStopping())
		return
	}
	q := h.find(key, func(q *query) bool { return q.names[w.caller.Name] > 0 || q.hasRoom(1, len(w.caller.Name)) })
	if q == nil {
		ctx, cancel := context.WithCancel(h.ctx) // the last watcher calls it
		q = newQuery(h, key, step, cancel)
		h.queries[key] = append(h.queries[key], q)
		h.active.Add(1)
		h.running.Go(func() {
			defer h.active.Add(-1)
			q.serve(ctx)
		})
	}
	q.add(w)
}

func errStopping() error {
	return txn.Errorf(errcode.Unavailable, "the edge is stopping; subscribe again at another edge")
}
