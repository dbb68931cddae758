package processor

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
)

// Status is a snapshot of a processor's state and counters.
type Status struct {
	// Stats is the sum of the engines' counters.
	Stats engine.Stats
	// Partitions is the number of owned partitions.
	Partitions int
	// Restoring is the number of owned partitions that are being restored.
	Restoring int
	// CacheBytes is the size of the cached instances.
	CacheBytes int64
	// PinnedBytes is the part of CacheBytes that cannot be evicted.
	PinnedBytes int64
	// Instances is the number of cached instances.
	Instances int
	// Blocked is the number of handlers that have been running for at least 10 s, including
	// abandoned ones.
	Blocked int
	// Commits counts the committed batches.
	Commits uint64
	// Records counts the input records of those batches.
	Records uint64
	// Busy is the time that the workers have spent in their engines.
	Busy time.Duration
	// Lost counts the failures after which a worker discarded its memory and restored its partitions.
	Lost uint64
	// Sending is the number of committed batches whose effects are not all in the log yet.
	Sending int
	// Waiting counts the unfinished transactions. It is refreshed about twice a second.
	Waiting engine.Waiting
	// Timers describes the timers in memory.
	Timers engine.TimerStatus
	// ScheduledCalls is the number of scheduled calls in the primary database, including those of other processors.
	ScheduledCalls int64
	// Stalls lists the owned partitions that cannot make progress.
	Stalls []Stall
	// Standby describes the copies of other processors' partitions. They are not part of CacheBytes and Instances.
	Standby Warmth
	// Preloading is the number of partitions whose preloading has not ended.
	Preloading int
}

// Status returns the sum of the statuses of all workers.
func (p *Processor) Status() Status {
	p.mu.Lock()
	defer p.mu.Unlock()
	sum := Status{Standby: p.standby.status(), Preloading: p.preloader.pending()}
	// assigner.verify also fails briefly during a normal rebalance.
	if s := p.assigner.conflict.Load(); s != nil && time.Since(s.Since) >= stallGrace {
		sum.Stalls = append(sum.Stalls, *s)
	}
	for _, q := range p.queues {
		if s, full := q.stall(time.Now()); full {
			sum.Stalls = append(sum.Stalls, s)
		}
	}
	// The monitor republishes stalls whose order has changed.
	slices.SortFunc(sum.Stalls, func(a, b Stall) int {
		return cmp.Or(cmp.Compare(a.Concern, b.Concern), cmp.Compare(a.Cause, b.Cause))
	})
	sum.Stats.Cache = engine.CacheStats{Hits: p.readHits.Load(), Misses: p.readMisses.Load(), Loads: p.readLoads.Load()}
	for _, w := range p.workers {
		sum.Stalls = append(sum.Stalls, w.currentStalls(time.Now())...)
		s := w.status.snapshot.Load()
		if s == nil {
			continue
		}
		sum.Stats = sum.Stats.Add(s.Stats)
		sum.Partitions += s.Partitions
		sum.Restoring += s.Restoring
		sum.CacheBytes += s.CacheBytes
		sum.PinnedBytes += s.PinnedBytes
		sum.Instances += s.Instances
		sum.Commits += s.Commits
		sum.Records += s.Records
		sum.Busy += s.Busy
		sum.Lost += s.Lost
		sum.Waiting = sum.Waiting.Add(s.Waiting)
		sum.Timers = sum.Timers.Add(s.Timers)
		sum.ScheduledCalls = max(sum.ScheduledCalls, s.ScheduledCalls) // each worker reads the same total from the database
		if c := w.pipeline.committer.Load(); c != nil {
			sum.Sending += c.backlog()
		}
		sum.Blocked += w.watchdog.gauge.Abandoned()
		if w.watchdog.blocked.Load() {
			sum.Blocked++
		}
	}
	return sum
}

// workerStatus holds a worker's counters and the snapshot of them that other goroutines read.
type workerStatus struct {
	// snapshot is the last published status, or nil. Any goroutine may load it.
	snapshot atomic.Pointer[Status]
	// joined is set once the group has made its first assignment. Any goroutine may load it.
	joined atomic.Bool

	// The remaining fields belong to the worker goroutine.

	// counts holds the Commits, Records, Busy and Lost counters; its other fields are unused.
	counts Status
	// pastStats is the sum of the statistics of discarded engines.
	pastStats engine.Stats
	// waiting caches the result of engine.Waiting, which is expensive.
	waiting engine.Waiting
	// waitingTime is when the cached result was computed.
	waitingTime time.Time
	meter       loadMeter
}

// addBusy counts the time since began as busy.
func (s *workerStatus) addBusy(began time.Time) { s.counts.Busy += time.Since(began) }

// publish stores a new snapshot of the worker's status.
func (w *worker) publish() {
	s, current := w.status.counts, w.engine.Status()
	s.Stats = w.status.pastStats.Add(current.Stats)
	s.Partitions, s.Restoring = len(w.member.ownedPartitions()), len(w.restorer.running)
	s.CacheBytes, s.PinnedBytes, s.Instances = current.CacheBytes, current.PinnedBytes, current.Instances
	s.Timers, s.ScheduledCalls = current.Timers, w.p.scheduledCalls()
	// This takes time in proportion to the unfinished transactions, so it must not follow every commit.
	if now := time.Now(); now.Sub(w.status.waitingTime) >= waitingInterval {
		w.status.waiting, w.status.waitingTime = w.engine.Waiting(), now
		w.observeConditions(now)
		if load := w.status.meter.measure(loadSample{now, s.Busy, s.Stats}, w.engine.Visited()); load != nil {
			load.ScheduledCalls = s.ScheduledCalls
			reportWaits(load, w.engine, w.status.waiting)
			w.member.load.Store(load)
		}
	}
	s.Waiting = w.status.waiting
	w.status.snapshot.Store(&s)
}

// waitingInterval is the interval at which a worker counts its unfinished transactions and checks
// for stalls.
const waitingInterval = 500 * time.Millisecond
