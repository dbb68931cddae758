package engine

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/invariant"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// check verifies the history of a run:
//   - Every transaction ended exactly once.
//   - No locks, waiters or timers remain, in memory or in the state log.
//   - The committed transactions have a serial order that respects data dependencies and real time.
//   - Replaying them in that order on a map yields the clients' results and the database's rows.
func (ch *simChecker) check() error {
	var errs []error
	report := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	for _, x := range ch.sim.edge.order {
		if x.responses != 1 && (x.responses == 0 || !x.lone()) {
			report("%v has %d responses, want 1", x.id, x.responses)
		} else if x.response.GetError() == nil && (x.ran("Refuse") || x.ran("Panic")) {
			report("%v committed although a handler failed", x.id)
		}
	}
	if len(errs) == 0 {
		errs = slices.Concat(ch.checkSequences(), ch.checkChangesTakenOnce(), ch.checkKeys(), ch.checkAccepted(), ch.checkPending())
		switch {
		case ch.sim.programs != nil:
			errs = append(errs, ch.sim.programs.check())
		case ch.sim.ledger != nil:
			errs = append(errs, ch.sim.ledger.check())
		case ch.sim.scheduled != nil:
			errs = append(errs, ch.sim.scheduled.check())
		case ch.sim.roles != nil:
			errs = append(errs, ch.sim.roles.check())
		default:
			errs = slices.Concat(errs, ch.checkSagas(), ch.checkSeen(), ch.checkPayments())
		}
	}
	for _, again := range []bool{false, true} {
		for _, w := range ch.sim.cluster.workers {
			if again {
				ch.sim.cluster.restore(w)
			}
			for _, p := range w.engine.env.sorted {
				if p.locks.Entries() > 0 || p.locks.Holders() > 0 || liveState(p) > 0 {
					report("%v: %d entries, %d lock holders, %d live state records are left (restored: %v)",
						p.tp, p.locks.Entries(), p.locks.Holders(), liveState(p), again)
				}
			}
		}
	}
	if len(errs) > 0 || ch.sim.programs != nil || ch.sim.ledger != nil || ch.sim.scheduled != nil || ch.sim.roles != nil {
		return errors.Join(errs...)
	}
	if _, err := ch.serialize(true); err != nil {
		return fmt.Errorf("with cut numbers: %w", err)
	}
	order, err := ch.serialize(false)
	if err != nil {
		return err
	}
	return ch.replay(order)
}

// serialize returns an order of the committed transactions that respects writes, reads and real
// time, or an error if there is none. If cutNumbers is set, the order must also respect cut
// numbers, because a snapshot can be taken between any two cut numbers. Real time then constrains
// only writers, since a transaction that only reads one instance may read it while another
// transaction has it locked.
func (ch *simChecker) serialize(cutNumbers bool) ([]*simTxn, error) {
	before := map[*simTxn]map[*simTxn]bool{} // predecessors of each transaction
	edge := func(a, b *simTxn) {
		if a == nil || b == nil || a == b {
			return
		}
		before[b][a] = true
	}
	var done []*simTxn
	for _, x := range ch.sim.edge.order {
		if x.response.GetError() == nil && !x.saga && x.response.GetOriginalTxnId() == nil {
			done = append(done, x)
			before[x] = map[*simTxn]bool{}
		}
		for i, p := range x.parts {
			p.responseClock = x.responseClock // the client learns of a visit only from the saga's response
			done = append(done, &p.simTxn)
			before[&p.simTxn] = map[*simTxn]bool{}
			if i > 0 {
				edge(&x.parts[i-1].simTxn, &p.simTxn)
			}
		}
	}
	byID := func(id txn.ID) *simTxn {
		if p := ch.parts[id]; p != nil {
			return &p.simTxn
		}
		return ch.sim.edge.txns[id]
	}
	for at, states := range ch.history {
		for i := 1; i < len(states); i++ {
			x := byID(states[i].by)
			if x == nil || before[x] == nil {
				return nil, fmt.Errorf("%s was changed by %v, which did not commit", at, states[i].by)
			}
			edge(byID(states[i-1].by), x)
		}
	}
	for _, x := range done {
		for i, step := range x.steps {
			states := ch.history[step.Concern+"/"+step.Key]
			if slices.ContainsFunc(states, func(st state) bool { return st.by == x.id }) {
				continue // already ordered by its write
			}
			if isSkipped(x.results()[i]) {
				continue
			}
			got := &list{}
			if err := proto.Unmarshal(x.results()[i].GetValue(), got); err != nil {
				return nil, err
			}
			seen := slices.IndexFunc(states, func(st state) bool { return st.is != nil && proto.Equal(st.is, got) })
			if seen < 0 {
				return nil, fmt.Errorf("%v step %d returned %v, which is no committed state of %s/%s", x.id, i, got, step.Concern, step.Key)
			}
			edge(byID(states[seen].by), x)
			if seen+1 < len(states) {
				edge(x, byID(states[seen+1].by))
			}
		}
	}
	for _, a := range done {
		for _, b := range done {
			writes := a.wrote && b.wrote
			if a.responseClock < b.submitted && (writes || !cutNumbers) || cutNumbers && writes && a.cutNumber < b.cutNumber {
				edge(a, b)
			}
		}
	}
	waits := map[*simTxn]int{}
	after := map[*simTxn][]*simTxn{}
	var free, order []*simTxn
	for _, x := range done {
		for b := range before[x] {
			after[b] = append(after[b], x)
		}
		waits[x] = len(before[x])
		if waits[x] == 0 {
			free = append(free, x)
		}
	}
	for len(free) > 0 {
		x := free[0]
		free = free[1:]
		order = append(order, x)
		slices.SortFunc(after[x], func(a, b *simTxn) int { return cmp.Compare(a.submitted, b.submitted) })
		for _, y := range after[x] {
			waits[y]--
			if waits[y] == 0 {
				free = append(free, y)
			}
		}
	}
	if len(order) != len(done) {
		return nil, fmt.Errorf("not strictly serializable: %d of %d transactions are in or after a dependency cycle, such as %v",
			len(done)-len(order), len(done), circle(before, waits))
	}
	return order, nil
}

// circle returns the transactions of a dependency cycle. Each one must come after the next, and the
// last after the first.
func circle(before map[*simTxn]map[*simTxn]bool, waits map[*simTxn]int) (ids []string) {
	inOrder := func(set map[*simTxn]bool) []*simTxn {
		return slices.SortedFunc(maps.Keys(set), func(a, b *simTxn) int { return bytes.Compare(a.id[:], b.id[:]) })
	}
	left := map[*simTxn]bool{}
	for x, n := range waits {
		if n > 0 {
			left[x] = true
		}
	}
	x := inOrder(left)[0]
	at := map[*simTxn]int{}
	for {
		if from, seen := at[x]; seen {
			return ids[from:]
		}
		at[x] = len(ids)
		ids = append(ids, fmt.Sprintf("%v (%d to %d)", x.id, x.submitted, x.responseClock))
		for _, b := range inOrder(before[x]) {
			if left[b] {
				x = b
				break
			}
		}
	}
}

// replay runs the transactions one after another on a map.
func (ch *simChecker) replay(order []*simTxn) error {
	world := map[string]*list{}
	for at, states := range ch.history {
		world[at] = proto.CloneOf(states[0].is)
	}
	for _, x := range order {
		if p := ch.parts[x.id]; p != nil {
			if !proto.Equal(world[p.at], p.before) {
				return fmt.Errorf("visit %d of saga %v found %v in %s, not %v", p.visit, p.of.id, p.before, p.at, world[p.at])
			}
			world[p.at] = p.after
			continue
		}
		if n := len(x.results()); n != len(x.steps) {
			return fmt.Errorf("%v has %d results for %d steps", x.id, n, len(x.steps))
		}
		results := make([]*list, len(x.steps))
		for i, step := range x.steps {
			at := step.Concern + "/" + step.Key
			l := world[at]
			skip := false
			if c, ok := x.skips[i]; ok {
				skip = c.set == (len(results[c.from].GetPaths()) > 0)
			}
			if isSkipped(x.results()[i]) != skip {
				return fmt.Errorf("%v step %d: skipped is %v", x.id, i, !skip)
			}
			if skip {
				results[i] = &list{}
				if len(x.results()[i].GetValue()) > 0 {
					return fmt.Errorf("%v step %d was skipped, and has a result", x.id, i)
				}
				continue
			}
			if (l == nil) != (step.Command == txn.CommandCreate) {
				return fmt.Errorf("%v step %d: %s succeeded although %s was %v", x.id, i, step.Command, at, l)
			}
			switch step.Command {
			case txn.CommandCreate:
				world[at] = &list{Value: []byte(step.Key), Paths: []string{x.id.String()}}
				results[i] = world[at]
			case txn.CommandDelete:
				results[i], world[at] = l, nil
			case "Append":
				payload := &list{}
				if from, ok := x.inputs[i]; ok {
					payload = results[from]
				}
				world[at] = &list{Value: l.GetValue(), Paths: append(slices.Clone(l.GetPaths()), x.id.String())}
				var err error
				results[i], err = enginetest.Appended(world[at], payload)
				if err != nil {
					return err
				}
			default:
				results[i] = l
			}
			got := &list{}
			if err := proto.Unmarshal(x.results()[i].GetValue(), got); err != nil {
				return err
			}
			if !proto.Equal(got, results[i]) {
				return fmt.Errorf("%v step %d (%s %s) returned %v, not %v", x.id, i, step.Command, at, got, results[i])
			}
		}
	}
	for at, want := range world {
		got := ch.sim.database.rows[at]
		l := &list{}
		if err := proto.Unmarshal(got.GetValue(), l); err != nil {
			return err
		}
		if (got.GetVersion() > 0) != (want != nil) || want != nil && !proto.Equal(l, want) {
			return fmt.Errorf("the database has %v for %s, want %v", l, at, want)
		}
	}
	return nil
}

// runSeed runs and checks one seed. It returns a panic of the engine as an error.
func runSeed(t *testing.T, seed uint64, prepare func(*sim)) (s *sim, err error) {
	s = newSim(t, seed)
	if seed%5 == 4 {
		s.fragment()
	}
	prepare(s)
	defer s.cluster.stopFunctions()
	defer func() {
		if r := recover(); r != nil {
			switch r := r.(type) {
			case simFailure:
				err = r.error
			case *invariant.Violation:
				err = fmt.Errorf("%w\n%s", r, debug.Stack())
			default:
				err = fmt.Errorf("panic: %v\n%s", r, debug.Stack())
			}
		}
	}()
	s.run(400)
	err = s.checker.check()
	for _, w := range s.cluster.workers {
		s.cluster.stats = s.cluster.stats.Add(w.engine.env.stats)
	}
	return s, err
}

func TestSimulation(t *testing.T) {
	first, n := uint64(1), *simSeeds
	if *simSeed != 0 {
		first, n = *simSeed, 1
	}
	var mu sync.Mutex
	var total Stats
	committed, ended, cancelled, truncated, paid, refunded := 0, 0, 0, 0, 0, 0
	var next atomic.Uint64
	next.Store(first)
	var wg sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		wg.Go(func() {
			for {
				seed := next.Add(1) - 1
				if seed >= first+uint64(n) || t.Failed() {
					return
				}
				s, err := runSeed(t, seed, func(s *sim) { s.verbose = *simSeed != 0 })
				if err != nil {
					t.Errorf("seed %d (run it again with -sim.seed=%d): %v", seed, seed, err)
					return
				}
				mu.Lock()
				total = total.Add(s.cluster.stats)
				truncated += len(s.brokers.start)
				for _, p := range s.provider.payments {
					if p.paid {
						paid++
					}
					if p.paid && p.refunded {
						refunded++
					}
				}
				for _, x := range s.edge.order {
					ended++
					if x.response.GetError().GetCode() == errcode.Cancelled {
						cancelled++
					}
					if x.response.GetError() == nil {
						committed++
					}
				}
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	t.Logf("%d seeds, %d transactions, %d committed, %d cancelled, %d state partitions truncated, %d payments, %d refunded: %+v",
		n, ended, committed, cancelled, truncated, paid, refunded, total)
	if *simSeed != 0 || t.Failed() {
		return
	}
	// Make sure that the runs exercised every mechanism.
	if committed < ended/3 || truncated == 0 || total.LockWaits == 0 || total.Restarts == 0 || total.Duplicates == 0 ||
		total.Markers == 0 ||
		total.Expired == 0 || total.Shed == 0 || total.Panics == 0 || total.LocalVisits == 0 || total.Hops == 0 || total.Relayed == 0 ||
		total.Undone == 0 || total.Stuck == 0 || total.Repeats == 0 || total.KeyLookups == 0 || cancelled == 0 ||
		refunded == 0 || paid == refunded {
		t.Errorf("the runs did not exercise every mechanism: %d of %d committed, %d truncated, %+v", committed, ended, truncated, total)
	}
	for _, path := range []Path{PathDirect, PathRemote, PathUncached, PathLocked, PathKnownKey, PathBusy, PathSkipped} {
		if total.Paths[path] == 0 {
			t.Errorf("no request has taken the path %q", path)
		}
	}
}

// A seed must write the same records on every run, or its failures could not be debugged.
func TestSimulationReplays(t *testing.T) {
	t.Parallel()
	for seed := range uint64(max(*simSeeds/30, 2)) {
		run := func() *sim {
			s, err := runSeed(t, 42+seed, func(s *sim) {
				if seed%2 == 1 {
					s.move()
				}
				if seed%3 == 1 {
					s.runPrograms()
					s.programs.upgrade = true
				}
			})
			if err != nil {
				t.Fatal(err)
			}
			return s
		}
		a, b := run(), run()
		// Values are compared by size, because protobuf writes maps in any order.
		same := func(x, y logrecord.Record) bool { return bytes.Equal(x.Key, y.Key) && len(x.Value) == len(y.Value) }
		if a.cluster.stats != b.cluster.stats || !maps.EqualFunc(a.brokers.log, b.brokers.log, func(x, y []logrecord.Record) bool {
			return slices.EqualFunc(x, y, same)
		}) {
			t.Errorf("seed %d is not deterministic; look for a dependency on map order", 42+seed)
		}
	}
}

// The simulation must fail when any one mechanism is disabled. That proves that it tests the
// mechanism.
func TestSimulationFinds(t *testing.T) {
	if testing.Short() {
		t.Skip("a negative control that needs many seeds")
	}
	t.Parallel()
	for name, off := range map[string]func(*sim){
		"missing locks":                           func(s *sim) { s.edge.plain = true; s.disable(failpoint.Locks) },
		"reads that ignore locks":                 func(s *sim) { s.bugs.readsPastLocks = true },
		"reads that ignore pending commits":       func(s *sim) { s.bugs.readsPastCommits = true },
		"missing idempotency records":             func(s *sim) { s.bugs.runningKeysOff = true },
		"checkpoints in group offsets":            func(s *sim) { s.bugs.offsetsOnly = true },
		"epochs without compare-and-set":          func(s *sim) { s.bugs.bidsOff = true },
		"claims that skip undelivered batches":    func(s *sim) { s.bugs.lateClaims = true },
		"no check of offsets after a fragment":    func(s *sim) { s.fragment(); s.fragments.checkOff = true },
		"fragments joined without their manifest": func(s *sim) { s.fragment(); s.fragments.manifestOff = true },
		"keys that are not looked up":             func(s *sim) { s.disable(failpoint.KeyLookups) },
		"key bounds that are not saved":           func(s *sim) { s.disable(failpoint.KeyBounds) },
		"eviction of unflushed keys":              func(s *sim) { s.disable(failpoint.KeyPinning) },
		"key filters that start empty":            func(s *sim) { s.idempotency.scansOff = true },
		"crashes that are not counted":            func(s *sim) { s.makeLethal(false) },
		"evictions during a load": func(s *sim) {
			s.edge.plain, s.edge.sagas, s.env.steadiness, s.bugs.retentionOff = true, false, 4, true
		},
		"filters of existing keys that start empty": func(s *sim) { s.bugs.tableScansOff = true },
		"no seal":                              func(s *sim) { s.bugs.sealOff = true },
		"no check of offsets":                  func(s *sim) { s.bugs.orderOff = true },
		"catching up past a seal":              func(s *sim) { s.bugs.blindCatchUp = true },
		"duplicate messages":                   func(s *sim) { s.bugs.numbersOff = true },
		"duplicate requests":                   func(s *sim) { s.bugs.requestsOff = true },
		"messages after a gap":                 func(s *sim) { s.bugs.gapsOff = true },
		"false acknowledgements are trusted":   func(s *sim) { s.env.trustAcks = true },
		"writers are forgotten after 48 hours": func(s *sim) { s.longRun(true); s.env.forgetWriters = true },
		"reads answered before the append":     func(s *sim) { s.readOften(); s.unrecorded.early = true },
		"held responses that are dropped":      func(s *sim) { s.edge.held.dropped = true },
		"lost reads that are not asked again":  func(s *sim) { s.unrecorded.silent = true },
		"responses before messages": func(s *sim) {
			s.edge.plain, s.edge.readers, s.bugs.earlyResponses, s.bugs.indirect, s.database.fast = true, true, true, true, true
		},
		"reads that overtake markers":         func(s *sim) { s.pollPositions(); s.disable(failpoint.MarkerOrder) },
		"retries that overtake markers":       func(s *sim) { s.retryEagerly(); s.bugs.bareOutcomes = true },
		"cut numbers are not propagated":      func(s *sim) { s.disable(failpoint.CutNumbers) },
		"sagas whose progress is not saved":   func(s *sim) { s.disable(failpoint.SagaProgress) },
		"outcomes in a later cut number":      func(s *sim) { s.disable(failpoint.AwaitedOutcomes) },
		"reports that ignore locks":           func(s *sim) { s.bugs.reportsIgnoreLocks = true },
		"reports before messages":             func(s *sim) { s.slowDown(); s.bugs.earlyReports = true },
		"barriers that are not awaited":       func(s *sim) { s.bugs.earlyBarriers = true },
		"cuts that lack a lost marker":        func(s *sim) { s.loseMarkers(); s.bugs.tearsOff = true },
		"relayed records that start an epoch": func(s *sim) { s.relays.on = true; s.disable(failpoint.RelayEpochs) },
		"confirmations before the commit":     func(s *sim) { s.relays.on, s.bugs.earlyConfirmations = true, true },
		"state without versions":              func(s *sim) { s.bugs.stateVersionsOff = true },
		"calls before the commit":             func(s *sim) { s.bugs.earlyCalls = true },
		"forgotten calls of previous owners":  func(s *sim) { s.bugs.forgetful = true },
		"snapshots without a mark":            func(s *sim) { s.edge.plain, s.bugs.snapshotMarkOff = true, true },
		"accepted work that fails":            func(s *sim) { s.bugs.acceptedOff = true },
		"calls loaded right after a takeover": func(s *sim) { s.runScheduled(); s.disable(failpoint.CallBarrier) },
		"calls loaded from outdated rows":     func(s *sim) { s.runScheduled(); s.disable(failpoint.CallChanges) },
		"calls that overtake stored ones":     func(s *sim) { s.runScheduled(); s.disable(failpoint.CallOrder) },
		"deletions that miss stored calls":    func(s *sim) { s.runScheduled(); s.disable(failpoint.CallListings) },
		"closed keys without a record":        func(s *sim) { s.retryEagerly(); s.disable(failpoint.KeyClosing) },
		"time that is taken at submission":    func(s *sim) { s.runPrograms(); s.disable(failpoint.AttemptTime) },
		"commits that are too large":          func(s *sim) { s.shrink(); s.disable(failpoint.SizeLimits) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for seed := uint64(1); seed <= 1000; seed++ {
				_, err := runSeed(t, seed, off)
				// Skip seeds that trip an assertion of the engine: the checker must find the bug by
				// itself.
				if _, asserted := errors.AsType[*invariant.Violation](err); err != nil && !asserted {
					t.Logf("seed %d: %.300v", seed, err)
					if strings.HasPrefix(err.Error(), "panic") {
						t.Error("the run panicked before a check detected the bug")
					}
					return
				}
			}
			t.Error("the bug was not detected in 1000 seeds")
		})
	}
}

// pollPositions selects a workload in which many position requests meet markers that are in the log.
func (s *sim) pollPositions() {
	s.edge.plain, s.edge.polls, s.database.fast = true, true, true
	s.relays.on, s.env.steadiness = false, 4
}

func TestSimulationPositions(t *testing.T) {
	t.Parallel()
	for seed := uint64(1); seed <= uint64(max(*simSeeds/10, 10)); seed++ {
		if _, err := runSeed(t, seed, (*sim).pollPositions); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
	}
}

// checkVersion fails if a change repeats a version of a deleted instance with its key. earlier lists the changes before it.
func (ch *simChecker) checkVersion(earlier []*rkcyv1.Change, c *rkcyv1.Change) {
	version := max(c.GetAfter().GetVersion(), c.GetAfter().GetDeletedVersion())
	for _, e := range slices.Backward(earlier) {
		if e.GetKey() != c.GetKey() {
			continue
		}
		if deleted := e.GetAfter().GetDeletedVersion(); version < deleted || deleted > 0 && c.GetAfter().GetVersion() == deleted {
			ch.sim.fail("%s was deleted at version %d, and continues with version %d", c.GetKey(), deleted, version)
		}
		return
	}
}
