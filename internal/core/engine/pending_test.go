package engine

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/consistentcut"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// simCut is a state of the database from which a recovery could start.
type simCut struct {
	cutNumber uint64
	pending   map[txn.ID]*rkcyv1.SuspendedVisit
}

func (db *simDatabase) storePending(concern string, p *rkcyv1.Pending) {
	if p.GetName() != "" {
		db.calls.Apply(concern, p)
		return
	}
	db.pending[txn.ID(p.GetTxnId())] = p.GetNext()
	if p.GetNext() == nil {
		delete(db.pending, txn.ID(p.GetTxnId()))
	}
}

// recordCut records the database's pending transactions for checkPending. It fails if the database has changes of a
// keyed transaction, but a recovery would not know its key. For a transaction whose caller waits, the database must
// have the idempotency record exactly if it has the changes.
func (ch *simChecker) recordCut() {
	db := &ch.sim.database
	cut := db.writer.cutNumber
	ch.cuts = append(ch.cuts, simCut{cut, maps.Clone(db.pending)})
	ch.sim.scheduled.checkCut(cut)
	for _, x := range ch.sim.edge.keyed {
		if !x.wrote && len(x.parts) == 0 || ch.sim.idempotency.customWindow != 0 {
			continue
		}
		found, err := ch.sim.idempotency.table.Load([]string{x.key}, time.Time{})
		ch.sim.must(err)
		has := bytes.Equal(found[x.key].GetTxnId(), x.id[:])
		changed := x.wrote && x.cutNumber < cut || len(x.parts) > 0 && x.parts[0].cutNumber < cut
		if has && !changed || changed && !has && (db.pending[x.id] == nil || !x.saga && !x.accepted && x.notBefore.IsZero()) {
			ch.sim.fail("the database at cut number %d has changes of %v: %v; has its idempotency record: %v", cut, x.id, changed, has)
		}
	}
}

// checkPending verifies that a recovery from any cut would repeat no change, and would finish each
// saga that the cut has begun.
func (ch *simChecker) checkPending() (errs []error) {
	report := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	for _, cut := range ch.cuts {
		for _, x := range ch.sim.edge.order {
			next, has := cut.pending[x.id], func(p *simPart) bool { return p.cutNumber < cut.cutNumber }
			if next != nil && next.GetOutcome() == nil && x.wrote && x.cutNumber < cut.cutNumber {
				report("the cut at cut number %d has the changes of %v, and would run it again", cut.cutNumber, x.id)
			}
			if next == nil && slices.ContainsFunc(x.parts, has) && slices.ContainsFunc(x.parts, func(p *simPart) bool { return !has(p) }) {
				report("the cut at cut number %d has a part of saga %v, and would not finish it", cut.cutNumber, x.id)
			}
			for _, p := range x.parts {
				if resume := next.GetVisit().GetAttempt(); next != nil && has(p) != (p.attempt < resume) {
					report("the cut at cut number %d resumes saga %v at attempt %d; has attempt %d: %v",
						cut.cutNumber, x.id, resume, p.attempt, has(p))
				}
			}
		}
	}
	if n := len(ch.sim.database.pending) + len(ch.sim.database.calls.All()); n > 0 {
		report("the database has %d pending transactions although all have ended", n)
	}
	return errs
}

// loseLog replaces the log and the engines with ones that start from the database, an hour later.
func (x *table) loseLog() {
	x.t.Helper()
	x.database.persistEverything()
	r := Recovery{Concerns: map[string]*Concern{}, Coordinator: "alpha", Bounds: &rkcyv1.IdempotencyBounds{}}
	r.Pending = slices.Collect(maps.Values(x.database.pending))
	r.Calls = map[string]*rkcyv1.CallCursor{}
	for _, call := range x.database.calls.All() {
		concern := call.GetScheduled().GetConcern()
		if r.Calls[concern] == nil {
			r.Calls[concern] = &rkcyv1.CallCursor{DueMs: call.GetNotBeforeMs()}
		}
		r.Calls[concern].Base = max(r.Calls[concern].GetBase(), call.GetScheduled().GetPosition()+1)
	}
	for _, c := range simConcerns {
		r.Concerns[c] = &Concern{Topics: x.part(c).concern.Topics, Partitions: 1}
	}
	records, err := r.Records()
	x.must(err)
	clear(x.brokers.log)
	clear(x.brokers.journals)
	clear(x.brokers.offsets)
	clear(x.brokers.start)
	clear(x.database.applied)
	x.brokers.reports, x.brokers.truncations = nil, nil
	x.checker.frontier, _ = consistentcut.Decode(nil) // an empty input is valid
	x.brokers.append(records)
	x.now, x.cluster.workers = x.now.Add(time.Hour), nil
	for _, c := range simConcerns {
		w := &simWorker{owns: []logrecord.TopicPartition{{Topic: processTopic(c)}}, out: &simOutbox{}}
		x.engines[c], x.cluster.workers = w, append(x.cluster.workers, w)
		x.cluster.restore(w)
	}
}

func (x *table) wantPending(want int) {
	x.t.Helper()
	x.database.persistEverything()
	if got := len(x.database.pending) + len(x.database.calls.All()); got != want {
		x.t.Errorf("the database has %d pending transactions, want %d", got, want)
	}
}

// The saga's deadline passes during the outage, and a retry arrives before it has resumed.
func TestRecoveryFinishesSaga(t *testing.T) {
	x := newTable(t)
	r, steps := request{saga: true, timeout: time.Minute, key: "order", print: "p"}, []string{"alpha/k0 Append", "beta/k0 Append <0"}
	s := x.submitAs(r, steps...)
	x.work("alpha") // checks the key
	x.work("alpha")
	x.wantPaths(s, 1, "alpha/k0")
	x.wantPaths(s, 0, "beta/k0")
	x.loseLog()
	retry := x.submitAs(r, steps...)
	x.restAll()
	wantCode(t, s, 0)
	wantCode(t, retry, 0)
	x.wantPaths(s, 1, "alpha/k0", "beta/k0")
	x.wantPaths(retry, 0, "alpha/k0", "beta/k0")
	x.wantPending(0)
}

func TestRecoveryKeepsTimers(t *testing.T) {
	x := newTable(t)
	submit := func(delay time.Duration) *simTxn {
		return x.submitAs(request{notBefore: x.now.Add(delay)}, "alpha/k0 Append", "beta/k0 Append <0")
	}
	fired, overdue, future, cancelled := submit(time.Second), submit(time.Minute), submit(3*time.Hour), submit(time.Minute)
	x.rest()
	x.cancel(cancelled)
	x.now = x.now.Add(time.Second)
	x.rest()
	for range 2 { // a second recovery finds the same rows
		x.loseLog()
		x.wantPending(2)
	}
	x.rest() // requests the instance of the overdue timer
	x.rest()
	x.wantPaths(overdue, 1, "alpha/k0", "beta/k0")
	x.wantPaths(future, 0, "alpha/k0", "beta/k0")
	x.restAll()
	x.wantPaths(fired, 1, "alpha/k0", "beta/k0")
	x.wantPaths(future, 1, "alpha/k0", "beta/k0")
	x.wantPaths(cancelled, 0, "alpha/k0", "beta/k0")
	x.wantPending(0)
}

func TestRecoveryKeepsSagaStuck(t *testing.T) {
	x := newTable(t)
	x.rejectUndo = func(txn.ID) error { return txn.Errorf(errcode.FailedPrecondition, "not now") }
	r, steps := request{saga: true, key: "order", print: "p"}, []string{"alpha/k0 Append", "beta/k0 Refuse <0"}
	s := x.submitAs(r, steps...)
	x.restAll()
	x.rejectUndo = nil
	x.loseLog()
	retry := x.submitAs(r, steps...)
	x.restAll()
	wantSaga(t, retry, errcode.FailedPrecondition, errdetail.SagaStuck)
	x.wantPaths(s, 1, "alpha/k0")
	x.wantPending(1)
	x.retry(s)
	x.restAll()
	x.wantPaths(s, 0, "alpha/k0")
	x.wantPending(0)
}

// A recovery must not run a transaction that an operator has aborted after its visit was lost.
func TestEndRemovesPendingTransaction(t *testing.T) {
	x := newTable(t)
	s := x.submitAs(request{saga: true}, "alpha/k0 Append", "beta/k0 Append <0")
	x.work("alpha")
	x.wantPending(1)
	x.sendToBoth(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_End{End: &rkcyv1.End{TxnId: s.id[:]}}})
	x.work("alpha")
	x.wantPending(0)
}
