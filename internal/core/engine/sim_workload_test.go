package engine

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/core/consistentcut"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// simPrograms is the workload of random programs. It records what the journals commit, for checkPrograms.
type simPrograms struct {
	sim *sim
	// versions holds the functions of the application before and after an upgrade.
	versions [2]txnfunc.Set
	// If upgrade is true, new engines have either version in the middle of the run, and version 1 afterwards.
	upgrade bool
	// strict is Config.StrictReplay.
	strict bool
	// recoverAt is the event at which the log is lost, or 0.
	recoverAt int
	// wakesOff injects a bug: a change does not wake the sagas that await it.
	wakesOff bool

	// rotations counts the loops over a map.
	rotations int
	// generated holds the results of NewKey and Rand, by program and number of the call.
	generated map[string]string
	// errs lists the violations that programs have noticed.
	errs []error

	// initial holds the instances before the run, by "concern/key".
	initial map[string]item
	// executions and changes list what the journals have committed, in that order.
	executions []*execution
	changes    []committedChange
	// responses holds the first final response that a journal has committed for each transaction.
	responses map[txn.ID]*rkcyv1.Response
	// seen counts the kinds of outcomes, to show that the runs exercise them.
	seen map[string]int
}

// unitID identifies an isolated transaction, a step of a saga, or that step's compensation.
type unitID struct {
	txn      txn.ID
	position int
	undo     bool
}

// execution records that an engine has run a function or a command for a unit.
type execution struct {
	unitID
	attempt uint32
	// call is the call of the unit, without a result.
	call *rkcyv1.Step
	// version is the version of the application that ran the function, or -1 if only commands ran.
	version int
	// sagaVersion is the version with which the saga started.
	sagaVersion      int
	batch, cutNumber uint64
	timeMs           int64
	// firstRunMs is the time that the unit has seen, if this is the first run of its attempt and it has no due time.
	firstRunMs int64
	// stale is true if a first run has seen a time that is too early.
	stale bool
}

// committedChange is a change of the instance "concern/key".
type committedChange struct {
	at string
	*rkcyv1.Change
}

// runPrograms replaces the Concerns and the workload with those of sim_program_test.go.
func (s *sim) runPrograms() {
	p := &simPrograms{
		sim: s, generated: map[string]string{}, initial: map[string]item{}, responses: map[txn.ID]*rkcyv1.Response{},
		seen: map[string]int{},
	}
	p.versions = [2]txnfunc.Set{p.functionsOf(0), p.functionsOf(1)}
	s.programs, s.concerns, s.edge.sagas = p, nil, true
	s.cluster.stateRecords = min(s.cluster.stateRecords, 80) // without snapshots, takeovers would take most of the time
	// With twice the partitions, the full rate leaves little time for work and for cuts.
	s.env.steadiness = s.rng.IntN(5)
	for _, def := range s.itemDefinitions() {
		s.serve(def)
	}
	for _, c := range simConcerns {
		for k := range s.edge.keys {
			i := item{key: s.key(k), count: 5}
			p.initial[c+"/"+i.key] = i
			s.database.rows[c+"/"+i.key] = &rkcyv1.Instance{Value: s.marshal(i.list()), Version: 1}
		}
	}
}

// version returns the version of the application for a process that starts now.
func (p *simPrograms) version() int {
	switch {
	case !p.upgrade || p.sim.clock < 50:
		return 0
	case p.sim.clock < 350:
		return p.sim.rng.IntN(2)
	}
	return 1
}

// stable returns the nth key or random number of a program. It reports an error unless value is the same as in
// earlier runs and, if it is a key, differs from all others. The model gets the value of the earlier runs.
func (p *simPrograms) stable(r *programRun, kind string, n int, value string) string {
	label := fmt.Sprint(kind, " ", n, " of ", r.name, " at step ", r.position+1, " in ", r.tx.ID())
	earlier, known := p.generated[label]
	if r.model {
		return earlier
	}
	if known && earlier != value {
		p.errs = append(p.errs, fmt.Errorf("%s is %s, but was %s", label, value, earlier))
	}
	if other, used := p.generated[value]; used && other != label {
		p.errs = append(p.errs, fmt.Errorf("%s equals %s", label, other))
	}
	p.generated[label] = value
	if kind == "key" {
		p.generated[value] = label
	}
	return value
}

// invent sets the options of a transaction, and returns its call.
func (p *simPrograms) invent(x *simTxn) txn.Step {
	ed, rng := &p.sim.edge, p.sim.rng
	if rng.IntN(6) == 0 && p.recoverAt == 0 {
		x.key, x.print = ed.newKey(), "a"
	}
	switch n := rng.IntN(10); {
	case n < 3:
		x.saga = true
		if rng.IntN(10) == 0 {
			ed.reluctant[x.id] = errcode.FailedPrecondition
		}
		return invokeProgram(sagaName, rng.Uint64(), 0).Step
	case n < 4:
		return invokeProgram(queryName, rng.Uint64(), 0).Step
	case n < 5:
		return itemStep(simConcerns[rng.IntN(2)], "Add", item{key: p.sim.key(rng.IntN(ed.keys)), count: rng.IntN(6) - 2}).Step
	}
	return invokeProgram(programName, rng.Uint64(), 0).Step
}

// executionLog is the Observer of one engine.
type executionLog struct {
	engine  *Engine
	version int
	// uncommitted lists the executions of the batches that are not in the journal yet.
	uncommitted []*execution
	// latestMs is the last nonzero execution.firstRunMs in the journal.
	latestMs int64
}

// install gives a new engine a version of the application, and observes it.
func (p *simPrograms) install(e *Engine) {
	log := &executionLog{engine: e, version: p.version()}
	e.env.cfg.Functions, e.env.cfg.Observer, e.env.cfg.StrictReplay = p.versions[log.version], log, p.strict
}

func (*executionLog) Started(*rkcyv1.Visit) bool { return true }

func (l *executionLog) Finished(e *Execution) {
	v := e.Visit
	x := &execution{
		unitID:  unitID{txn.ID(v.GetTxn().GetId()), int(v.GetSaga().GetPosition()), txnstate.Undoing(v)},
		attempt: v.GetAttempt(), version: -1,
		sagaVersion: int(v.GetSaga().GetVersion()), batch: l.engine.out.number, cutNumber: l.engine.out.cutNumber,
		timeMs: l.engine.env.nowMs,
	}
	if unit := txnstate.Unit(v); unit != nil {
		x.call = &rkcyv1.Step{
			Concern: unit.GetConcern(), Key: unit.GetKey(), Command: unit.GetCommand(), Function: unit.GetFunction(),
			Payload: bytes.Clone(unit.GetPayload()),
		}
	}
	if e.Command == nil {
		x.version = l.version
	}
	if seenMs, dueMs := txnstate.EffectiveTimeMs(v), txnstate.DueMs(v.GetTxn()); x.call != nil && isFirstRun(l.engine) {
		x.stale = seenMs < max(x.timeMs, dueMs)
		// Another worker's clock may have set those times.
		if seenMs > max(dueMs, v.GetSaga().GetStartMs(), v.GetSaga().GetTimeMs()) {
			x.firstRunMs = seenMs
		}
	}
	l.uncommitted = append(l.uncommitted, x)
}

// commit records a batch that is now in the journal.
func (p *simPrograms) commit(e *Engine, b *Batch) {
	log := e.env.cfg.Observer.(*executionLog)
	for len(log.uncommitted) > 0 && log.uncommitted[0].batch < e.out.number {
		x := shift(&log.uncommitted)
		if x.stale {
			p.sim.fail("a first run of %s has seen a time before its worker's, or before its due time", x.txn)
		}
		if x.firstRunMs != 0 && x.firstRunMs < log.latestMs {
			p.sim.fail("time runs backwards: a worker has given a first run the time %d after %d", x.firstRunMs, log.latestMs)
		}
		log.latestMs = max(log.latestMs, x.firstRunMs)
		p.executions = append(p.executions, x)
	}
	for _, aggregated := range b.Responses {
		for _, one := range aggregated.Split() {
			r := &rkcyv1.Response{}
			p.sim.unmarshal(one.Value, r)
			if id := txn.ID(r.GetTxnId()); r.GetPartition() == nil && p.responses[id] == nil &&
				r.GetError().GetDetails()[errdetail.Saga] != errdetail.SagaStuck {
				p.responses[id] = r
			}
		}
	}
}

// remember records a committed change.
func (p *simPrograms) remember(at string, c *rkcyv1.Change) {
	for _, other := range p.changes {
		sameAttempt := bytes.Equal(other.GetTxnId(), c.GetTxnId()) && other.GetAttempt() == c.GetAttempt()
		if sameAttempt && other.GetEffectiveTimeMs() != c.GetEffectiveTimeMs() {
			p.sim.fail("an attempt of %s has seen the times %d and %d",
				txn.ID(c.GetTxnId()), other.GetEffectiveTimeMs(), c.GetEffectiveTimeMs())
		}
	}
	p.changes = append(p.changes, committedChange{at, c})
	p.sim.edge.txns[txn.ID(c.GetTxnId())].rememberChange(c)
}

// rememberChange records the cut number of one of the transaction's changes.
func (x *simTxn) rememberChange(c *rkcyv1.Change) {
	if x.saga {
		x.parts = append(x.parts, &simPart{simTxn: simTxn{cutNumber: c.GetCutNumber()}, attempt: c.GetAttempt()})
	} else {
		x.cutNumber, x.wrote = c.GetCutNumber(), true
	}
}

// forgetWakes applies wakesOff.
func (p *simPrograms) forgetWakes(e *Engine) {
	if p == nil || !p.wakesOff {
		return
	}
	for _, part := range e.env.sorted {
		for t := range part.timers.All() {
			if t.Awaits {
				part.timers.Schedule(t, txnstate.Unit(t.Visit).GetWait().GetUntilMs())
			}
		}
	}
}

// recoverFromCut loses the log and all workers, and starts a new log from whichever cut the database has.
func (p *simPrograms) recoverFromCut() {
	s := p.sim
	db, cut := &s.database, s.database.writer.cutNumber
	s.say("the log is lost, and the platform recovers from cut number %d", cut)
	r := Recovery{
		Concerns: map[string]*Concern{}, Coordinator: s.IdempotencyCoordinator(),
		Bounds: &rkcyv1.IdempotencyBounds{},
	}
	for _, c := range s.concerns {
		r.Concerns[c] = s.served[processTopic(c)]
	}
	for _, x := range s.edge.order {
		if next := db.pending[x.id]; next != nil {
			r.Pending = append(r.Pending, next)
		}
	}
	p.seen["recovered"] += len(r.Pending)
	records, err := r.Records()
	s.must(err)
	p.rollBack(cut)

	s.brokers = simBrokers{
		sim: s, log: map[logrecord.TopicPartition][]logrecord.Record{}, start: map[logrecord.TopicPartition]int64{},
		journals: map[logrecord.TopicPartition][]journaled{}, offsets: map[logrecord.TopicPartition]Checkpoint{},
		writers: s.brokers.writers,
	}
	s.env.recent, db.writer = nil, simWriter{}
	clear(db.applied)
	s.checker.frontier, _ = consistentcut.Decode(nil) // an empty input is valid
	s.checker.cuts, s.checker.feed = nil, map[logrecord.TopicPartition][]*rkcyv1.Change{}
	clear(s.edge.lanes)
	s.edge.redriven, s.edge.positionRequests, s.edge.knownCutNumber = nil, nil, 0
	s.cluster.zombies, s.cluster.lateReports = nil, nil
	s.relays = simRelays{sim: s, on: s.relays.on} // the new platform is a different cluster
	for i := range s.cluster.workers {
		s.cluster.workers[i] = &simWorker{out: &simOutbox{}}
	}
	s.brokers.append(records)
	s.cluster.rebalance(true)
}

// rollBack forgets what has happened in the cut numbers from cut on. Everything else moves to the first cut number.
func (p *simPrograms) rollBack(cut uint64) {
	ed := &p.sim.edge
	p.executions = slices.DeleteFunc(p.executions, func(x *execution) bool { return x.cutNumber >= cut })
	for _, x := range p.executions {
		x.cutNumber = 0
	}
	maps.DeleteFunc(p.responses, func(_ txn.ID, r *rkcyv1.Response) bool { return r.GetCutNumber() >= cut })
	for _, x := range ed.order {
		x.wrote, x.parts, x.last, x.stuck, x.responses = false, nil, nil, nil, 0
		x.response = p.responses[x.id]
		if x.response != nil {
			x.responses, x.responseClock = 1, p.sim.clock
		}
	}
	ed.order = slices.DeleteFunc(ed.order, func(x *simTxn) bool { return x.response == nil && p.sim.database.pending[x.id] == nil })
	p.changes = slices.DeleteFunc(p.changes, func(c committedChange) bool { return c.GetCutNumber() >= cut })
	for i, c := range p.changes {
		p.changes[i].Change = proto.CloneOf(c.Change)
		p.changes[i].CutNumber = 0
	}
}

// lossScenario is the index of the scenario in which markers are lost.
const lossScenario = 6

// programScenarios lists the conditions under which random programs run, in addition to the usual faults.
var programScenarios = []func(*sim){
	func(*sim) {},
	func(s *sim) { s.programs.upgrade = true },
	func(s *sim) { s.programs.recoverAt = 100 + s.rng.IntN(300) },
	(*sim).move,
	func(s *sim) { s.programs.upgrade, s.programs.recoverAt = true, 100+s.rng.IntN(300) },
	func(s *sim) { s.move(); s.programs.upgrade = true },
	lossScenario: (*sim).loseSagaMarkers,
	func(s *sim) { s.programs.strict = true },
	func(s *sim) { s.longRun(true); s.env.maxSkew = time.Hour },
}

// loseSagaMarkers loses markers while several workers run steadily enough for the database to reach them.
func (s *sim) loseSagaMarkers() {
	s.loseMarkers()
	s.env.steadiness, s.cluster.workers = 4, append(s.cluster.workers, &simWorker{out: &simOutbox{}})
}

// Random transaction functions are strictly serializable, and random sagas run each step exactly once, in order.
func TestSimulationPrograms(t *testing.T) {
	t.Parallel()
	first, last := uint64(1), uint64(max(*simSeeds/3, 5*len(programScenarios)))
	if *simSeed != 0 {
		first, last = *simSeed, *simSeed
	}
	seen := map[string]int{}
	var stats Stats
	// Torn sagas are rare, so the scenario that causes them runs with further seeds until there has been one.
	for seed := first; seed <= last || *simSeed == 0 && seen["torn saga"] == 0 && seed < last+1000; seed++ {
		scenario := seed % uint64(len(programScenarios))
		if seed > last && scenario != lossScenario {
			continue
		}
		s, err := runSeed(t, seed, func(s *sim) {
			s.verbose = *simSeed != 0
			s.runPrograms()
			programScenarios[scenario](s)
		})
		if err != nil {
			t.Fatalf("run it again with -sim.seed=%d: %v", seed, err)
		}
		if loss := s.brokers.loss; loss != nil {
			if got, want := s.database.writer.cutNumber, s.checker.frontier.CutNumber(); got != want {
				t.Fatalf("seed %d: the database stays at cut number %d, want %d", seed, got, want)
			}
			seen["torn saga"] += loss.sagaTears
		}
		stats = stats.Add(s.cluster.stats)
		for kind, n := range s.programs.seen {
			seen[kind] += n
		}
	}
	seen["replay"], seen["mismatch"], seen["restart"], seen["stuck"] = int(stats.Replays), int(stats.Mismatches),
		int(stats.Restarts), int(stats.Stuck)
	seen["parked run"] = int(stats.Parked)
	t.Logf("%d seeds: %v", last-first+1, seen)
	for _, kind := range []string{
		programName, programName + " failed", queryName, "step " + programName, "step " + programName + " failed",
		"step " + undoName, "step Subtract",
		"step Pay", "step sleep", "signal", "timeout", "constraint", "saga", "saga failed", "recovered", "torn saga",
		"replay", "mismatch", "restart", "stuck", "parked run",
	} {
		if seen[kind] == 0 && *simSeed == 0 {
			t.Errorf("the runs had no outcome of kind %q", kind)
		}
	}
}

// The checks of random programs must fail when a mechanism is disabled, and for the expected reason.
func TestSimulationProgramsFind(t *testing.T) {
	if testing.Short() {
		t.Skip("a negative control that needs many seeds")
	}
	t.Parallel()
	for name, test := range map[string]struct {
		off  func(*sim)
		want string
	}{
		"missing locks":             {func(s *sim) { s.disable(failpoint.Locks) }, "the model"},
		"missing reservations":      {func(s *sim) { s.disable(failpoint.Reservations) }, "the model"},
		"signals that wake no saga": {func(s *sim) { s.programs.wakesOff = true }, "missed a signal"},
		"sagas whose progress is not saved": {
			func(s *sim) { s.programs.recoverAt = 399; s.disable(failpoint.SagaProgress) }, "belongs to no",
		},
		"cuts that lack a step of a saga": {func(s *sim) { s.loseSagaMarkers(); s.bugs.tearsOff = true }, "has had saga"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for seed := uint64(1); seed <= 200; seed++ {
				if _, err := runSeed(t, seed, func(s *sim) { s.runPrograms(); test.off(s) }); err != nil &&
					strings.Contains(err.Error(), test.want) {
					t.Logf("seed %d: %.300v", seed, err)
					return
				}
			}
			t.Error("the bug was not detected in 200 seeds")
		})
	}
}
