package processor

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Stall reports that a partition, or an instance in it, cannot make progress. The node publishes
// each stall as a problem.
type Stall struct {
	Concern   string
	Topic     string // the process topic
	Partition int32  // -1 if the stall concerns the whole processor
	Kind      health.Kind
	// Cause describes the problem, and Remedy the action for an operator.
	Cause, Remedy string
	// Since is when this process first noticed the condition.
	Since time.Time
}

// stallGrace is the time that a normally transient condition must last before it is reported.
const stallGrace = 10 * time.Second

// restoreCondition describes a restore that failed with err.
func restoreCondition(tp logrecord.TopicPartition, err error) engine.Condition {
	if txn.CodeOf(err) == errcode.DataLoss {
		return engine.Condition{
			Partition: tp, Kind: health.DataLoss, Cause: "the partition is not served because data is missing: " + err.Error(),
			Remedy: "do not reset offsets or delete topics; bring back the brokers that have the data, " +
				"or stop all processes and run \"log recover\" (see the runbook partition-stalled)",
		}
	}
	return engine.Condition{
		Partition: tp, Kind: health.RestoreFailing, Grace: stallGrace, Cause: "the restore keeps failing: " + err.Error(),
		Remedy: "check the brokers and the ACLs of the processors; the restore is retried every 5 s",
	}
}

// stallSet holds the current conditions of a worker. A condition is a reason why a partition makes no progress; it
// is reported as a Stall once it has lasted for its grace period. The zero value is empty. A stallSet is safe for
// concurrent use, so it can be read while the worker's goroutine is blocked.
type stallSet struct {
	mu      sync.Mutex
	current map[stallKey]observedCondition
}

type stallKey struct {
	tp   logrecord.TopicPartition
	kind health.Kind
}

type observedCondition struct {
	engine.Condition
	since time.Time
	// derived is set if the condition was computed from the state of the worker and its engine. Such a condition
	// ends as soon as a call to stallSet.setDerived no longer lists it.
	derived bool
}

// set records a condition. If the partition already has one of that kind, its start time is kept.
func (s *stallSet) set(c engine.Condition, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.put(c, now, false)
}

func (s *stallSet) put(c engine.Condition, now time.Time, derived bool) {
	key := stallKey{c.Partition, c.Kind}
	if old, ok := s.current[key]; ok {
		now = old.since
	}
	if s.current == nil {
		s.current = map[stallKey]observedCondition{}
	}
	s.current[key] = observedCondition{c, now, derived}
}

// clear ends the conditions of a partition that are of the given kinds.
func (s *stallSet) clear(tp logrecord.TopicPartition, kinds ...health.Kind) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, kind := range kinds {
		delete(s.current, stallKey{tp, kind})
	}
}

// setDerived replaces all conditions from its previous call with the given ones. Conditions
// recorded with the set method are not removed.
func (s *stallSet) setDerived(conditions []engine.Condition, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	present := map[stallKey]bool{}
	for _, c := range conditions {
		s.put(c, now, true)
		present[stallKey{c.Partition, c.Kind}] = true
	}
	maps.DeleteFunc(s.current, func(key stallKey, c observedCondition) bool { return c.derived && !present[key] })
}

// lasting returns the conditions that have lasted for their grace period.
func (s *stallSet) lasting(now time.Time) (out []observedCondition) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.current {
		if now.Sub(c.since) >= c.Grace {
			out = append(out, c)
		}
	}
	return out
}

// A worker reports a stall after failedCommitsLimit failed commits. The count is reset once the
// worker has served all its partitions for failedCommitsReset. A single successful commit does not
// reset it, because other partitions may commit before the record that causes the failure is read
// again.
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
func (f *commitFailures) conditions(owned []logrecord.TopicPartition, restoring bool, now time.Time) (out []engine.Condition) {
	// Each failure is followed by a restore, so only the time after the restores shows that commits work again.
	if restoring {
		f.restoring = now
	} else if now.Sub(f.restoring) >= failedCommitsReset {
		f.count = 0
	}
	if f.count < failedCommitsLimit {
		return nil
	}
	for _, tp := range owned {
		out = append(out, engine.Condition{
			Partition: tp, Kind: health.CommitsFailing, Cause: "the worker's commits keep failing: " + f.last.Error(),
			Remedy: "check that the journal topic, and any topic that the cause names, " +
				"has enough in-sync replicas and accepts messages of kafka.max_message_bytes",
		})
	}
	return out
}

// observeConditions updates the conditions that follow from the state of the worker and its engine.
func (w *worker) observeConditions(now time.Time) {
	failing := w.failures.conditions(w.member.ownedPartitions(), len(w.restorer.running) > 0, now)
	w.stalls.setDerived(append(w.engine.Conditions(), failing...), now)
}

// currentStalls returns the stalls of the partitions that the worker owns. It may be called from
// any goroutine.
func (w *worker) currentStalls(now time.Time) (out []Stall) {
	owned, conditions := w.member.ownedPartitions(), w.stalls.lasting(now)
	// A blocked worker cannot record a condition itself, so the watchdog is asked here.
	if h, since, ok := w.watchdog.blockedHandler(); ok {
		for _, tp := range owned {
			conditions = append(conditions, observedCondition{since: since, Condition: engine.Condition{
				Partition: tp, Kind: health.HandlerBlocked,
				Cause: fmt.Sprintf("the worker is blocked in %s (transaction %s)", h.name(), h.id),
				Remedy: "fix the handler or function: it must not block, loop or make many slow calls; " +
					"the worker ends it after the handler timeout",
			}})
		}
	}
	for _, c := range conditions {
		if slices.Contains(owned, c.Partition) { // the conditions of a revoked partition may not have been cleared yet
			out = append(out, Stall{
				Concern: w.p.served[c.Partition.Topic].Name(), Topic: c.Partition.Topic, Partition: c.Partition.Partition,
				Kind: c.Kind, Cause: c.Cause, Remedy: c.Remedy, Since: c.since,
			})
		}
	}
	slices.SortFunc(out, func(a, b Stall) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.Kind.Name, b.Kind.Name))
	})
	return out
}
