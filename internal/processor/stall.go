package processor

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Stall reports that a partition, or an instance in it, cannot make progress. The node publishes
// stalls to the commands status and doctor, and counts them in a metric.
type Stall struct {
	Concern   string
	Topic     string // the process topic
	Partition int32
	// Reason is a label for metrics. Each has a section in docs/runbooks/partition-stalled.md.
	Reason string
	// Cause says what is wrong, and Remedy what an operator should do.
	Cause, Remedy string
	// Since is when this process first noticed the condition.
	Since time.Time
}

// Values of Stall.Reason.
const (
	stallRestoreFailing = "restore_failing"
	stallDataLoss       = "data_loss"
	stallCommitsFailing = "commits_failing"
	stallHandlerBlocked = "handler_blocked"
	stallDatabaseBehind = "database_behind"
	stallSequenceGap    = "sequence_gap"
)

// StallLockOverdue is the Stall.Reason of a partition with a lock older than lockOverdueAfter.
const StallLockOverdue = "lock_overdue"

// lockOverdueAfter is twice the default timeout of a transaction. A lock normally lasts milliseconds,
// whatever its deadline. Its age is measured by the owner, so the edge's clock does not matter.
const lockOverdueAfter = 2 * protocol.DefaultTimeout

// stallGrace is how long a condition that usually ends by itself must last to be reported.
const stallGrace = 10 * time.Second

// condition is a reason for a partition not to make progress. It becomes a Stall once it has
// lasted for grace.
//
// To add one that follows from the engine's state, extend engine.conditions. For any other, call
// stallSet.set when it begins and stallSet.clear when it ends.
type condition struct {
	tp                    record.TopicPartition
	reason, cause, remedy string
	grace                 time.Duration
}

// conditions returns the conditions that follow from the engine's current state, at most one for
// each partition and reason. The worker calls it twice a second.
func (e *engine) conditions() (out []condition) {
	for _, p := range e.order {
		if c, ok := e.gapCondition(p); ok {
			out = append(out, c)
		}
		if h, count := p.overdueLock(e.nowMs); h != nil {
			out = append(out, condition{
				tp: p.tp, reason: StallLockOverdue, grace: time.Second,
				cause:  fmt.Sprintf("transaction %s has locked %q for more than %v (overdue locks: %d)", h.id, h.key, lockOverdueAfter, count),
				remedy: fmt.Sprintf("fix any other problem and resume paused partitions; if the lock stays, run \"txn resolve %s\"", h.id),
			})
		}
		if e.cache.pinnedBytes > e.cfg.overlayBytes && len(p.overlay) > 0 {
			out = append(out, condition{
				tp: p.tp, reason: stallDatabaseBehind, grace: stallGrace,
				cause:  fmt.Sprintf("writes are rejected because more than %d MiB of changes have not reached the primary database", e.cfg.overlayBytes>>20),
				remedy: "start or resume the primary database and its storage workers, or raise processor.cache_bytes",
			})
		} else if p.claims.bytes+p.claims.completed.Bytes() > e.cfg.claimBytes {
			out = append(out, condition{
				tp: p.tp, reason: stallDatabaseBehind, grace: stallGrace,
				cause:  fmt.Sprintf("new idempotency keys are rejected because more than %d MiB of records have not reached the primary database", e.cfg.claimBytes>>20),
				remedy: "start or resume the primary database and its storage workers",
			})
		}
	}
	return out
}

// overdueLock returns the overdue lock of the oldest transaction, or nil, and the number of overdue locks.
func (p *partition) overdueLock(nowMs int64) (oldest *hold, count int) {
	for _, holds := range p.holds {
		for _, h := range holds {
			if h.seenMs == 0 {
				h.seenMs = nowMs
			}
			if nowMs-h.seenMs < lockOverdueAfter.Milliseconds() {
				continue
			}
			if count++; oldest == nil || slices.Compare(h.id[:], oldest.id[:]) < 0 {
				oldest = h
			}
		}
	}
	return oldest, count
}

// restoreCondition describes a restore that failed with err.
func restoreCondition(tp record.TopicPartition, err error) condition {
	if txn.CodeOf(err) == errcode.DataLoss {
		return condition{
			tp: tp, reason: stallDataLoss, cause: "the partition is not served because data is missing: " + err.Error(),
			remedy: "do not reset offsets or delete topics; bring back the brokers that have the data, or follow the runbook partition-stalled",
		}
	}
	return condition{
		tp: tp, reason: stallRestoreFailing, grace: stallGrace, cause: "the restore keeps failing: " + err.Error(),
		remedy: "check the brokers and the ACLs of the processors; the restore is retried every 5 s",
	}
}

// stallSet holds the current conditions of a worker. The zero value is empty. It is safe for
// concurrent use, so it can be read while the worker's goroutine is blocked.
type stallSet struct {
	mu      sync.Mutex
	current map[stallKey]observedCondition
}

type stallKey struct {
	tp     record.TopicPartition
	reason string
}

type observedCondition struct {
	condition
	since time.Time
	// derived is set if the condition came from engine.conditions.
	derived bool
}

// set records a condition. If the partition already has one with that reason, its start time is kept.
func (s *stallSet) set(c condition, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.put(c, now, false)
}

func (s *stallSet) put(c condition, now time.Time, derived bool) {
	key := stallKey{c.tp, c.reason}
	if old, ok := s.current[key]; ok {
		now = old.since
	}
	if s.current == nil {
		s.current = map[stallKey]observedCondition{}
	}
	s.current[key] = observedCondition{c, now, derived}
}

// clear ends the conditions of a partition that have one of the given reasons.
func (s *stallSet) clear(tp record.TopicPartition, reasons ...string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, reason := range reasons {
		delete(s.current, stallKey{tp, reason})
	}
}

// setDerived replaces the conditions passed to the previous call.
func (s *stallSet) setDerived(conditions []condition, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	present := map[stallKey]bool{}
	for _, c := range conditions {
		s.put(c, now, true)
		present[stallKey{c.tp, c.reason}] = true
	}
	maps.DeleteFunc(s.current, func(key stallKey, c observedCondition) bool { return c.derived && !present[key] })
}

// lasting returns the conditions that have lasted for their grace period.
func (s *stallSet) lasting(now time.Time) (out []observedCondition) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.current {
		if now.Sub(c.since) >= c.grace {
			out = append(out, c)
		}
	}
	return out
}

// A worker's commits count as failing after failedCommitsLimit failures, unless it served all its
// partitions for failedCommitsReset in between. One successful commit proves little: other
// partitions may commit before the record that causes the failure is read again.
const (
	failedCommitsLimit = 3
	failedCommitsReset = 5 * time.Second
)

// commitFailures tracks a series of failed commits. It belongs to the worker's goroutine.
type commitFailures struct {
	count int
	last  error
	// restoring is when the worker was last seen restoring a partition.
	restoring time.Time
}

// add records a failed commit.
func (f *commitFailures) add(err error, now time.Time) {
	f.count, f.last, f.restoring = f.count+1, err, now
}

// conditions returns a condition for each owned partition while commits keep failing.
func (f *commitFailures) conditions(owned []record.TopicPartition, restoring bool, now time.Time) (out []condition) {
	if restoring {
		f.restoring = now
	} else if now.Sub(f.restoring) >= failedCommitsReset {
		f.count = 0
	}
	if f.count < failedCommitsLimit {
		return nil
	}
	for _, tp := range owned {
		out = append(out, condition{
			tp: tp, reason: stallCommitsFailing, cause: "the worker's commits keep failing: " + f.last.Error(),
			remedy: "check that the journal topics have enough in-sync replicas and that their max.message.bytes was not lowered",
		})
	}
	return out
}

// observeConditions updates the conditions that follow from the state of the worker and its engine.
func (w *worker) observeConditions(now time.Time) {
	failing := w.failures.conditions(w.ownedPartitions(), len(w.restoring) > 0, now)
	w.stalls.setDerived(append(w.engine.conditions(), failing...), now)
}

// currentStalls returns the stalls of the partitions that the worker owns. It may be called from
// any goroutine.
func (w *worker) currentStalls(now time.Time) (out []Stall) {
	owned, conditions := w.ownedPartitions(), w.stalls.lasting(now)
	if h, since, ok := w.watchdog.blockedHandler(); ok {
		for _, tp := range owned {
			conditions = append(conditions, observedCondition{since: since, condition: condition{
				tp: tp, reason: stallHandlerBlocked,
				cause: fmt.Sprintf("the worker is blocked in handler %s of %s %q (transaction %s)",
					h.command, h.ctx.Concern(), h.ctx.Key(), h.ctx.TxnID()),
				remedy: "fix the handler: it must not block or loop; the worker abandons it after processor.handler_timeout",
			}})
		}
	}
	for _, c := range conditions {
		if slices.Contains(owned, c.tp) {
			out = append(out, Stall{
				Concern: w.p.served[c.tp.Topic].commands.def.Name, Topic: c.tp.Topic, Partition: c.tp.Partition,
				Reason: c.reason, Cause: c.cause, Remedy: c.remedy, Since: c.since,
			})
		}
	}
	slices.SortFunc(out, func(a, b Stall) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.Reason, b.Reason))
	})
	return out
}
