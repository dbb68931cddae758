package processor

import (
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/engine"
)

// Status is what a processor tells about itself.
type Status struct {
	Stats engine.Stats
	// Partitions owned, and how many of them are being restored.
	Partitions, Restoring int
	// CacheBytes used, of which PinnedBytes may not be evicted; Instances is
	// their number.
	CacheBytes, PinnedBytes int64
	Instances               int
	// Blocked is the number of handlers that have been running for 10 s, including abandoned ones.
	Blocked int
	// Commits are batches in the journal, Records what came in with them. Lost counts how often
	// a worker dropped what it had in memory, and restored its partitions.
	Commits, Records, Lost uint64
	// Sending is the number of committed batches whose effects are not all in the log yet.
	Sending int
	// Waiting is at most a second old.
	Waiting engine.Waiting
	// Stalls lists the owned partitions that cannot make progress.
	Stalls []Stall
}

// Status returns the sum over all workers. Safe for concurrent use.
func (p *Processor) Status() Status {
	p.mu.Lock()
	defer p.mu.Unlock()
	var sum Status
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
		sum.Lost += s.Lost
		sum.Waiting = sum.Waiting.Add(s.Waiting)
		if c := w.pipeline.committer.Load(); c != nil {
			sum.Sending += c.backlog()
		}
		sum.Blocked += int(w.watchdog.abandoned.Load())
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

	// counts has the counters Commits, Records and Lost.
	counts Status
	// pastStats is the sum of the statistics of discarded engines.
	pastStats engine.Stats
	// waiting caches the result of engine.Waiting, which is expensive.
	waiting engine.Waiting
	// waitingTime is when waiting was computed.
	waitingTime time.Time
}

func (w *worker) publish() {
	s, current := w.status.counts, w.engine.Status()
	s.Stats = w.status.pastStats.Add(current.Stats)
	s.Partitions, s.Restoring = len(w.member.ownedPartitions()), len(w.restorer.running)
	s.CacheBytes, s.PinnedBytes, s.Instances = current.CacheBytes, current.PinnedBytes, current.Instances
	if now := time.Now(); now.Sub(w.status.waitingTime) >= waitingInterval {
		w.status.waiting, w.status.waitingTime = w.engine.Waiting(), now
		w.observeConditions(now)
	}
	s.Waiting = w.status.waiting
	w.status.snapshot.Store(&s)
}

// waitingInterval is how often a worker looks what stands in its partitions.
const waitingInterval = 500 * time.Millisecond
