package engine

import (
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// countEnd counts the end of a transaction.
func (s *Stats) countEnd(r *rkcyv1.Response) {
	if r.GetError() == nil {
		s.Committed++
	} else if txnstate.IsAborted(r) { // sagas that were undone or are stuck have their own counters
		s.Aborted++
	}
	if code := int(r.GetError().GetCode()); code >= 0 && code < len(s.Ended) {
		s.Ended[code]++
	}
}

// Stats counts the work of an engine.
type Stats struct {
	MessageStats
	// Visits counts the instances that transactions have visited.
	Visits uint64
	// Replays counts the runs of functions against recorded calls. Mismatches counts the replays that made different
	// calls.
	Replays, Mismatches uint64
	// LocalVisits counts the visits that were passed on in memory, and Hops those sent as messages.
	LocalVisits, Hops uint64
	// Changes counts the changes of instances.
	Changes uint64
	// Committed and Aborted count the transactions that were decided here.
	Committed, Aborted uint64
	// LockWaits counts the visits that had to wait for a lock.
	LockWaits uint64
	// Restarts counts the attempts that wait-die aborted.
	Restarts uint64
	// Reruns counts the runs that a cache miss has ended.
	Reruns uint64
	// Parked counts the times that a run has waited in memory after a cache miss, instead of ending.
	Parked uint64
	// Shed counts the transactions that were rejected because a memory limit was reached.
	Shed        uint64
	DeadLetters uint64
	// Panics counts the panics of handlers.
	Panics uint64
	// Undone counts the sagas that began to compensate, and Stuck those whose compensation or replay kept failing.
	Undone, Stuck uint64
	// Repeats counts the requests whose idempotency key was known.
	Repeats uint64
	// KeyLookups counts the idempotency keys that were looked up in the database.
	KeyLookups uint64
	// Expired counts the waiters whose deadline passed.
	Expired uint64
	Cache   CacheStats
	Traffic Traffic
	// Paths counts the requests by how they have started.
	Paths [pathCount]uint64
	// Ended counts finished transactions by error code. Index 0 counts commits.
	Ended [15]uint64
}

// MessageStats counts incoming messages.
type MessageStats struct {
	// Relayed counts the messages that were accepted directly from another worker, bypassing the log.
	Relayed uint64
	// Markers counts the markers received.
	Markers uint64
	// Duplicates counts the messages that arrived again.
	Duplicates uint64
	// Early counts the messages that were dropped because they followed a gap.
	Early uint64
	// Forwarded counts the records that were forwarded from retired topics.
	Forwarded uint64
	// Deferred counts the messages that a full batch left for the next one.
	Deferred uint64
}

// CacheStats counts the work of the cache.
type CacheStats struct {
	// Hits counts the uses of instances that needed no load. Misses counts the instances that had to be requested from
	// the database; transactions that wait for the same instance share one miss.
	Hits, Misses uint64
	// Loads counts the keys that were read from the database. Unlike Misses, it omits failed reads.
	Loads     uint64
	Evictions uint64
}

// Add returns the sum of two Stats.
func (s Stats) Add(o Stats) Stats {
	ended := s.Ended
	for i := range ended {
		ended[i] += o.Ended[i]
	}
	paths := s.Paths
	for i := range paths {
		paths[i] += o.Paths[i]
	}
	return Stats{
		Paths:  paths,
		Visits: s.Visits + o.Visits, LocalVisits: s.LocalVisits + o.LocalVisits, Hops: s.Hops + o.Hops,
		Replays: s.Replays + o.Replays, Mismatches: s.Mismatches + o.Mismatches,
		Changes:   s.Changes + o.Changes,
		Committed: s.Committed + o.Committed, Aborted: s.Aborted + o.Aborted,
		LockWaits: s.LockWaits + o.LockWaits, Restarts: s.Restarts + o.Restarts, Reruns: s.Reruns + o.Reruns,
		Shed: s.Shed + o.Shed, DeadLetters: s.DeadLetters + o.DeadLetters, Panics: s.Panics + o.Panics,
		Undone: s.Undone + o.Undone, Stuck: s.Stuck + o.Stuck, Repeats: s.Repeats + o.Repeats, KeyLookups: s.KeyLookups + o.KeyLookups,
		Parked: s.Parked + o.Parked, Expired: s.Expired + o.Expired, Ended: ended, Traffic: s.Traffic.add(o.Traffic),
		MessageStats: MessageStats{
			Relayed: s.Relayed + o.Relayed, Markers: s.Markers + o.Markers, Duplicates: s.Duplicates + o.Duplicates,
			Early: s.Early + o.Early, Forwarded: s.Forwarded + o.Forwarded, Deferred: s.Deferred + o.Deferred,
		},
		Cache: CacheStats{
			Hits: s.Cache.Hits + o.Cache.Hits, Misses: s.Cache.Misses + o.Cache.Misses,
			Loads: s.Cache.Loads + o.Cache.Loads, Evictions: s.Cache.Evictions + o.Cache.Evictions,
		},
	}
}
