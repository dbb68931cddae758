package monitor

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// readerGrace is how long a storage worker or change handler must fail before it is reported.
	readerGrace = 10 * time.Second
	// maxStorageLag and maxOpenAge are the ages at which an unwritten change and an open transaction are overdue.
	maxStorageLag = time.Minute
	maxOpenAge    = 2 * time.Minute
	// ageGrace is how long work must be overdue. A backlog is old too, but needs no operator while it drains quickly.
	ageGrace = 30 * time.Second
	// relayGrace is how long a process waits before it publishes what it has heard by gossip or found in its own check.
	// Both lag behind the end of an outage. It is shorter than the time after which an alert pages.
	relayGrace = 2 * checkInterval
	// Flow control is reported once it has acted for overloadGrace, with no gap as long as delayLife. Near the database's
	// capacity, the delay comes and goes.
	overloadGrace, delayLife = 15 * time.Second, 10 * time.Second
	// Late live queries are reported likewise, because they catch up in rounds.
	lateGrace, lateLife = 15 * time.Second, 10 * time.Second
	// maxQueryDelay is the time for which a live query may be behind a change without being late.
	maxQueryDelay = 2 * time.Second
	// namedCallers is the number of limited callers that a problem names, and namingInterval how often they are
	// looked up, which blocks the admission of requests.
	namedCallers   = 3
	namingInterval = 30 * time.Second
)

// symptoms turns the gauges and counters of a process into problems. It works in rounds, and is not safe for
// concurrent use.
type symptoms struct {
	now time.Time
	// found holds the problems of this round.
	found []*rkcyv1.Problem
	// since holds the start of each symptom of this round, and before those of the previous one.
	since, before map[symptomID]time.Time

	lostCommits, deadLetters, mismatches, processorShed, edgeShed, limited, retries, failedTasks burst
	// callers names those that were being limited at the time named.
	callers []string
	named   time.Time
	// delayedAt is when flow control was last seen to delay writes.
	delayedAt time.Time
	// lateAt is when a live query was last seen to be late.
	lateAt time.Time
}

type symptomID struct{ reason, concern, target string }

// begin starts a round.
func (s *symptoms) begin(now time.Time) {
	s.now = now
	s.found = nil
	s.before = s.since
	s.since = map[symptomID]time.Time{}
}

// note records a symptom, which becomes a problem once it has been in every round for the grace period.
func (s *symptoms) note(grace time.Duration, p *rkcyv1.Problem) {
	id := symptomID{p.GetReason(), p.GetConcern(), p.GetTarget()}
	since := cmp.Or(s.before[id], s.now)
	s.since[id] = since
	if s.now.Sub(since) >= grace {
		p.SinceMs = quantity.FloorUnixMs(since)
		s.found = append(s.found, p)
	}
}

// burst follows a counter of events.
type burst struct {
	total, size uint64
	last        time.Time
}

// count takes the value of the counter, and returns the number of events since it last stood still for the given time.
func (b *burst) count(total uint64, now time.Time, quiet time.Duration) uint64 {
	if now.Sub(b.last) >= quiet {
		b.size = 0
	}
	if total > b.total { // the counters of a new processor start at 0
		b.size += total - b.total
		b.last = now
	}
	b.total = total
	return b.size
}

// checkPeers speaks for the processes that cannot reach the platform topic.
func (s *symptoms) checkPeers(cutOff []string) {
	if len(cutOff) > 0 {
		s.note(relayGrace, health.BrokersUnreachable.New("the brokers cannot be reached by "+strings.Join(cutOff, ", "),
			"check the network and the credentials of each such process, and read its log"))
	}
}

// checkOwnView publishes those results of the process's own check that depend on its network, addresses or permissions.
// They raise alerts, but status runs elsewhere, and may not find them.
func (s *symptoms) checkOwnView(checked []*rkcyv1.Problem) {
	for _, p := range checked {
		reported := p.GetSinceMs() != 0 // the check has it from a member record, perhaps from this process's
		if !reported && health.DependsOnObserver(p) {
			s.note(relayGrace, proto.CloneOf(p))
		}
	}
}

func (s *symptoms) checkProcessor(p *processor.Status) {
	w := p.Waiting
	if w.OldestMs > 0 && s.now.Sub(time.UnixMilli(w.OldestMs)) > maxOpenAge {
		s.note(ageGrace, health.TransactionOverdue.New(
			fmt.Sprintf("a transaction that is older than %v holds a lock, or waits for a lock or a load", maxOpenAge),
			`fix any other problem; "txn list --older-than 2m" shows what it waits for`))
	}
	if w.Stuck > 0 {
		s.note(0, health.SagaStuck.New(
			strings.TrimSuffix(fmt.Sprintf("%s can neither finish nor be undone: %s", sagas(w.Stuck), w.StuckCause), ": "),
			`"txn list --state stuck" shows why a saga is stuck; fix that and run "txn retry ID", `+
				`or abandon the saga with "txn cancel ID --force"`))
	}
	if w.OverdueUndos > 0 {
		s.note(0, health.CompensationFailing.New(
			fmt.Sprintf("the compensation of %s has been calling another service for more than %v",
				sagas(w.OverdueUndos), txnlimit.DefaultWithin),
			`"txn list --state calling" shows the last error; fix the service or the handler`))
	}
	// An occasional lost commit is normal after a broker outage or a pause of the process.
	if s.lostCommits.count(p.Lost, s.now, 10*time.Minute) >= 3 {
		s.note(0, health.CommitsLost.New("a processor keeps losing commits, and restores its partitions each time",
			"follow the runbook commits-lost"))
	}
	if s.deadLetters.count(p.Stats.DeadLetters, s.now, 5*time.Minute) > 0 {
		s.note(0, health.DeadLetters.New("records were dead-lettered within the last five minutes",
			`"dead-letters list" shows why; fix that, and redrive or discard them`))
	}
	if s.mismatches.count(p.Stats.Mismatches, s.now, 10*time.Minute) > 0 { // they are normal during a rolling upgrade
		s.note(30*time.Minute, health.FunctionMismatches.New("replays of a function keep making different calls",
			"finish the deployment, or make the function deterministic; see the runbook function-mismatches"))
	}
	if s.processorShed.count(p.Stats.Shed, s.now, time.Minute) > 0 {
		s.note(0, health.ProcessorShedding.New("a processor rejects transactions because too much work is waiting",
			"follow the runbook edge-shedding"))
	}
}

func sagas(n int) string {
	if n == 1 {
		return "1 saga"
	}
	return fmt.Sprint(n, " sagas")
}

func (s *symptoms) checkReader(r ReaderStatus) {
	note := func(grace time.Duration, p *rkcyv1.Problem) {
		p.Concern, p.Target = r.Concern, r.Target
		s.note(grace, p)
	}
	// An error may contain the address of the database, which API callers must not see.
	const seeLog = "if the database is running and no table is locked, fix the error in the log of that process"
	const unwritable = "the storage worker cannot write to its database"
	if errors.Is(r.Outage, writer.ErrUpdateTimeout) {
		note(readerGrace, health.StorageLag.New("the database answers, but its updates time out",
			"look for locks, slow triggers and slow disks; see the runbook storage-lag"))
	} else if cause, remedy := pgtable.Diagnose(r.Outage); cause != "" {
		note(readerGrace, health.DatabaseUnavailable.New(unwritable+": "+cause, remedy))
	} else if r.Outage != nil {
		note(readerGrace, health.DatabaseUnavailable.New(unwritable, seeLog))
	} else if r.BackfillFailing {
		note(ageGrace, health.DatabaseUnavailable.New("the storage worker cannot index the existing rows", seeLog))
	}
	if r.Stopped != "" {
		note(readerGrace, health.ReaderStopped.New(r.Stopped,
			"fix the error if there is one; for a missing or damaged change, follow the runbook partition-stalled"))
	}
	if r.Rejected > 0 {
		note(readerGrace, health.RowsRejected.New("the database has rejected rows",
			`"platform resume --rejected-rows" shows why, and writes them once that is fixed`))
	}
	if r.WriteSpacing > 0 {
		s.delayedAt = s.now
	}
	explained := r.Outage != nil || r.Stopped != ""
	if !explained && !r.Oldest.IsZero() && s.now.Sub(r.Oldest) > maxStorageLag {
		note(ageGrace, health.StorageLag.New(fmt.Sprintf("changes wait for more than %v", maxStorageLag),
			"unless the lag is shrinking, follow the runbook storage-lag"))
	}
}

// checkFlowControl reports that writes are being delayed. It follows the calls of checkReader.
func (s *symptoms) checkFlowControl() {
	if s.now.Sub(s.delayedAt) < delayLife {
		s.note(overloadGrace, health.DatabaseOverloaded.New(
			"the primary database is the bottleneck: new writes are limited to the rate at which it applies them",
			"make the database faster, or write less; see the runbook storage-lag"))
	}
}

func (s *symptoms) checkEdge(e dispatch.Status, callers func(int) []admission.CallerUse) {
	if s.edgeShed.count(e.Shed, s.now, time.Minute) > 0 {
		s.note(0, health.EdgeShedding.New("an edge rejects requests because it is full",
			"follow the runbook edge-shedding"))
	}
	var limited uint64
	for _, n := range e.Limited {
		limited += n
	}
	if s.limited.count(limited, s.now, time.Minute) == 0 {
		return
	}
	if s.now.Sub(s.named) >= namingInterval {
		s.named = s.now
		s.callers = nil
		for _, c := range callers(namedCallers) {
			if c.Rejected > 0 {
				s.callers = append(s.callers, c.Caller)
			}
		}
	}
	if len(s.callers) > 0 {
		s.note(0, health.CallersLimited.New(fmt.Sprintf("callers have exceeded their rate, share or budget, above all %q", s.callers),
			`"status --callers" shows their use; if it is legitimate, raise their limit in edge.callers`))
	}
}

// checkLiveQueries takes the longest time for which one of the edge's live queries has been out of date.
func (s *symptoms) checkLiveQueries(delay time.Duration) {
	if delay > maxQueryDelay {
		s.lateAt = s.now
	}
	if s.now.Sub(s.lateAt) < lateLife {
		s.note(lateGrace, health.LiveQueriesLate.New(fmt.Sprintf("live queries are updated more than %v after a change", maxQueryDelay),
			"fix any other problem; then make the expensive queries read less, or let their subscribers share them"))
	}
}

func (s *symptoms) checkTriggers(retries uint64) {
	if s.retries.count(retries, s.now, 2*time.Minute) > 0 { // the longest pause between two attempts is a minute
		s.note(5*time.Minute, health.TriggerRetrying.New("a schedule or a source keeps retrying its requests",
			"fix the error in the log of that edge"))
	}
}

// TaskFailures counts the failures of background tasks, which are retried forever. It is safe for concurrent use.
type TaskFailures struct {
	count atomic.Uint64
	last  atomic.Pointer[string]
}

// Add counts a failure.
func (f *TaskFailures) Add(task string) {
	f.last.Store(&task)
	f.count.Add(1)
}

func (s *symptoms) checkTasks(f *TaskFailures) {
	if s.failedTasks.count(f.count.Load(), s.now, 2*time.Minute) > 0 { // maintenance tries once a minute
		s.note(5*time.Minute, health.TaskFailing.New(fmt.Sprintf("background tasks keep failing, most recently %q", latest(&f.last)),
			"fix the error in the log of that process"))
	}
}
