package engine

import (
	"fmt"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/driver"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/locktable"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
)

// Condition is a reason why a partition makes no progress.
type Condition struct {
	Partition logrecord.TopicPartition
	Kind      health.Kind
	// Cause describes the problem, and Remedy the action for an operator.
	Cause, Remedy string
	// Grace is the time that the condition must last before it is reported.
	Grace time.Duration
}

// databaseGrace is the time that the database may lag before the lag is reported.
const databaseGrace = 10 * time.Second

// Conditions returns the conditions that follow from the engine's current state, at most one for
// each partition and kind. The worker calls it twice a second.
func (e *Engine) Conditions() (out []Condition) {
	earlier := e.observed
	e.observed = e.env.stats
	for _, p := range e.env.sorted {
		if c := p.locks.Contended(e.env.nowMs, contendedAfter); c.Overdue >= contendedWaiters {
			condition := e.env.contention(p, c, &earlier)
			out = append(out, condition)
			timesOut := c.ExpiredMs > 0 && e.env.nowMs-c.ExpiredMs < quantity.CeilMs(timeoutsLife)
			if timesOut { // a separate reason, because callers now see errors and not just delays
				condition.Kind = health.ContentionTimeouts
				condition.Cause = fmt.Sprintf("requests time out in the queue for %s %q", p.concern.Name(), c.Key)
				out = append(out, condition)
			}
		}
		if c, ok := e.env.gapCondition(p); ok {
			out = append(out, c)
		}
		if l, count := p.locks.Overdue(e.env.nowMs, lockOverdueAfter); l != nil {
			out = append(out, Condition{
				Partition: p.tp, Kind: health.LockOverdue, Grace: time.Second,
				Cause: fmt.Sprintf("transaction %s has locked %q for more than %v (overdue locks: %d)",
					l.Age.ID, l.Key, lockOverdueAfter, count),
				Remedy: fmt.Sprintf("fix any other problem and resume paused partitions; if the lock stays, run \"txn resolve %s\"",
					l.Age.ID),
			})
		}
		if t, count := p.timers.Overdue(e.env.nowMs, quantity.CeilMs(lockOverdueAfter)); t != nil {
			out = append(out, Condition{
				Partition: p.tp, Kind: health.ScheduledCallBlocked, Grace: time.Second,
				Cause: fmt.Sprintf("the scheduled call %q of %s %q has not ended after %v, "+
					"and any later calls of that instance wait for it (overdue calls: %d)",
					t.Name(), p.concern.Name(), t.Key, lockOverdueAfter, count),
				Remedy: fmt.Sprintf("fix any other problem, resume paused partitions, and check that its function is deployed; "+
					"\"txn show %s\" shows the call, and \"txn cancel\" gives it up", t.ID()),
			})
		}
		// Postponed sagas come first, because their holders can be the reason why there is no room for a page.
		if c, ok := e.env.lateSagas(p); ok {
			out = append(out, c)
		} else if c, ok := e.env.lateCalls(p); ok {
			out = append(out, c)
		}
		if c, ok := e.env.failingLoads(p); ok {
			out = append(out, c)
		}
		if limit := e.env.timerLimit(p); max(p.timers.Bytes(timers.Requested), p.timers.Bytes(timers.Scheduled)) > limit/2 {
			out = append(out, Condition{
				Partition: p.tp, Kind: health.TimersNearLimit, Grace: time.Second,
				Cause: fmt.Sprintf("pending retries and waiting sagas take more than half of the partition's %d MiB, "+
					"so new ones may soon be rejected or postponed", limit>>20),
				Remedy: "\"txn list\" shows them; replace long waits with scheduled calls, which wait in the database",
			})
		}
		// The limit on changes is shared by the whole engine, so only the partitions that contribute to it are reported.
		hasUnflushed := p.instances.Unflushed() > 0 || p.timers.UnflushedBytes() > 0
		if e.env.hasTooManyChanges() && hasUnflushed {
			out = append(out, Condition{
				Partition: p.tp, Kind: health.DatabaseBehind, Grace: databaseGrace,
				Cause: fmt.Sprintf("writes are rejected because more than %d MiB of changes have not reached the primary database",
					e.env.cfg.UnflushedBytes>>20),
				Remedy: "start or resume the primary database and its storage workers, or raise processor.cache_bytes",
			})
		} else if p.keys.bytes() > e.env.outcomeLimit(p) {
			out = append(out, Condition{
				Partition: p.tp, Kind: health.DatabaseBehind, Grace: databaseGrace,
				Cause: fmt.Sprintf(
					"writes are rejected because more than %d MiB of outcome records have not reached the primary database",
					e.env.outcomeLimit(p)>>20),
				Remedy: "start or resume the primary database and its storage workers",
			})
		}
	}
	return out
}

// lateSagas returns the condition of a partition whose scheduled sagas wait for memory.
func (env *environment) lateSagas(p *partition) (Condition, bool) {
	sinceMs := p.timers.PostponedSince()
	if sinceMs > env.nowMs-quantity.CeilMs(lateGrace) { // a burst that drains sooner needs no operator
		return Condition{}, false
	}
	return Condition{
		Partition: p.tp, Kind: health.ScheduledCallsLate, Grace: time.Second,
		Cause: fmt.Sprintf("scheduled sagas or best-effort calls of %s that have been due since %s run late, "+
			"because earlier ones take the memory for them, or their end user's share of it",
			p.concern.Name(), time.UnixMilli(sinceMs).UTC().Format(time.RFC3339)),
		Remedy: "\"txn list\" shows the earlier ones; cancel those that should not wait, and replace long waits with scheduled calls",
	}, true
}

// loadFailureLifeMs is how long a failed load is reported. Work that still waits has failed again by then.
const loadFailureLifeMs = driver.MaxRetryPauseMs + 10_000

// failingLoads returns the condition of a partition whose accepted work waits for a load that fails. No request fails
// meanwhile, and a missing privilege or an unreadable row need not show in any other check.
func (env *environment) failingLoads(p *partition) (Condition, bool) {
	f := p.loads.failure
	if f.err == nil || env.nowMs-f.timeMs > loadFailureLifeMs || p.instances.Has(f.key) { // it may have been preloaded since
		return Condition{}, false
	}
	return Condition{
		Partition: p.tp, Kind: health.LoadsFailing, Grace: databaseGrace,
		Cause:  "accepted work waits for the primary database: " + f.err.Message,
		Remedy: "fix the error in the log of that processor, and the work continues within 30 s",
	}, true
}

// An instance is reported as contended once contendedWaiters transactions have waited for it for contendedAfter. A burst
// that drains sooner needs no operator, and fewer waiters point to a holder that is stuck.
const (
	contendedWaiters = 10
	contendedAfter   = 5 * time.Second
)

// timeoutsLife is how long a timeout in a contended queue is reported. Timeouts come in waves, a deadline apart.
const timeoutsLife = txnstate.DefaultTimeout

// contention describes a contended instance. A transaction keeps others waiting only while it waits for a load or makes
// a hop. The engine's statistics include unrelated transactions, so a cause is blamed only if the queue is moving, and the
// cause has occurred for at least every other transaction that has left it since the earlier statistics.
func (env *environment) contention(p *partition, c locktable.Contention, earlier *Stats) Condition {
	isCause := func(count uint64) bool { return c.Resumed > 0 && 2*count >= c.Resumed }
	var causes, remedies []string
	if isCause(env.stats.Reruns + env.stats.Parked - earlier.Reruns - earlier.Parked) {
		causes = append(causes, "loads from the database")
		remedies = append(remedies,
			"check the database's latency, leave preloading on, and raise processor.cache_bytes until the data fits")
	}
	// The last two cases are guesses, for when the statistics point to no cause.
	switch {
	case isCause(env.stats.Hops - earlier.Hops): // even with log routing, a waiter makes no hop within its worker
		causes = append(causes, "hops between workers")
		remedies = append(remedies, "run one active processor with one worker; "+
			"more of them help only Concerns that have a common partition key")
	case len(causes) == 0 && c.MovedMs > 0 && env.nowMs-c.MovedMs < quantity.CeilMs(contendedAfter):
		// A slow queue need not move between two calls.
		causes = append(causes, "the slow transactions before it")
		remedies = append(remedies, "check the latency of the database and the brokers, and shorten the transactions that use the instance")
	case len(causes) == 0: // the queue has not moved for a while
		causes = append(causes, "a transaction that is held up")
		remedies = append(remedies, "check the database, fix any other problem and resume paused partitions; "+
			"\"instance show\" shows the holder")
	}
	return Condition{
		Partition: p.tp, Kind: health.Contention, Grace: time.Second,
		Cause: fmt.Sprintf("transactions wait for %s %q for more than %v, because they take turns and each waits for %s",
			p.concern.Name(), c.Key, contendedAfter, strings.Join(causes, " and for ")),
		Remedy: strings.Join(remedies, "; "),
	}
}

// lockOverdueAfter is the age at which a lock is reported as overdue. It is fixed, because a lock
// normally lasts milliseconds regardless of its transaction's deadline. The partition's owner
// measures the age, so the edge's clock does not matter.
const lockOverdueAfter = 2 * txnstate.DefaultTimeout

// gapGrace is how long a gap in a sender's sequence numbers may last before it is reported. A
// sender notices a failed write within 20 s, and then restores its partitions and resends the
// messages.
const gapGrace = 40 * time.Second

// gapCondition describes the first gap in the sequence numbers that a partition has received, if
// there is one.
func (env *environment) gapCondition(p *partition) (Condition, bool) {
	gaps := p.inbound.gaps()
	if len(gaps) == 0 {
		return Condition{}, false
	}
	source := env.writerName(gaps[0].writer)
	return Condition{
		Partition: p.tp, Kind: health.SequenceGap, Grace: gapGrace,
		Cause: fmt.Sprintf("%v from %s cannot be processed because the first of them is missing", gaps[0], source),
		Remedy: fmt.Sprintf("restart the processor that owns %s; its successor sends the messages again, "+
			"or they are reported as lost in the dead-letter topic", source),
	}, true
}
