package faults

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/apachekafka"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

var (
	soakFor     = flag.Duration("soak", 0, "duration of the soak scenario; 0 skips it")
	soakRate    = flag.Int("rate", 20, "operations per second in the soak scenario")
	soakOnly    = flag.String("faults", "", "regular expression that selects the faults of the soak scenario by name")
	soakWithout = flag.String("without", "",
		"safety mechanism to disable in the soak scenario, which should then fail; for example, message-sequence")
)

// roundLength is the time for which the clients use one set of instances. Every operation makes its
// instances larger, so the cost of a round grows with the square of its length.
const roundLength = time.Minute

// soakSession is the session timeout of the soak's processes. It equals the platform's default.
const soakSession = 6 * time.Second

// soak is the scenario that injects random faults for a long time, under a load that never pauses.
//
// The faults come in episodes (see soakRun.episode), and the platform must recover after each. The
// load comes in rounds, each with its own instances and history. A round is verified at the end of
// the next one, when none of its requests can still be running, and is then forgotten.
func soak(t *testing.T) {
	if *soakFor == 0 {
		t.Skip("-soak is not set; make soak runs this")
	}
	s := newSoakRun(t)
	t.Logf("soak for %v; SEED=%d repeats the order of faults", *soakFor, *seed)
	defer s.summarize()
	s.startRound()
	s.awaitRecovery()
	s.began = time.Now()
	// The allowances are wide, because a worker needs more while it is active than as a standby.
	m := meter{memory: allowance{32, 0.1}, heap: allowance{8, 0.1}, files: allowance{20, 0.2}, goroutines: allowance{30, 0.2}}
	for roundEnd := time.Now().Add(roundLength); time.Since(s.began) < *soakFor && !t.Failed(); {
		s.episode()
		for _, r := range []*resident{s.workers[0], s.edges[0]} {
			m.sample(r.name, r.process, time.Since(s.began).Seconds())
		}
		if time.Now().After(roundEnd) {
			roundEnd = time.Now().Add(roundLength)
			s.startRound()
			s.verifyRounds(2)
			t.Logf("%v of %v: %d faults; %d rounds verified: %v", s.elapsed(), *soakFor, s.faultCount(), s.verified, s.totals)
		}
	}
	s.load().stop()
	settle(s.arena)
	s.verifyRounds(0)
	s.verifyDatabase()
	settle(s.arena)
	testkit.Eventually(t, "the database matches the feed of all rounds", func() error { return s.compareRows(s.ledger.closed, "") })
	if took := time.Since(s.began).Seconds(); *soakFor >= 10*time.Minute && !t.Failed() { // a short run has too few samples
		m.check(t, took/3, float64(s.totals.ok)/took)
	}
	// A single election may fail because of another fault, but not all of them.
	if s.elections >= 4 && s.moved == 0 {
		t.Errorf("%d elections moved no leader", s.elections)
	}
	for _, f := range s.faults {
		if time.Since(s.began) >= 30*time.Minute && s.injected[f.name] == 0 { // a short run omits some
			t.Errorf("the fault %q was never injected", f.name)
		}
	}
}

// resident is a place in the platform that one process after another fills. The processes reach
// the brokers and the database through the resident's proxies.
type resident struct {
	*process
	name     string
	roles    node.Roles
	kafka    *kafkaProxy
	postgres *tcpProxy
	clock    *clock
	options  []func(*site)
	// down is set while the process is frozen, and from its end until the platform has recovered.
	down bool
}

// totals counts the operations of the verified rounds.
type totals struct{ ok, failed, unknown, observed, replayed int }

func (n totals) String() string {
	return fmt.Sprintf("%d ok, %d failed, %d unknown (%d of them seen), %d replayed", n.ok, n.failed, n.unknown, n.observed, n.replayed)
}

// soakRun is the state of the soak scenario. Only the test's goroutine uses it.
type soakRun struct {
	*arena
	brokers *apachekafka.Cluster
	cluster cluster
	admin   *admin.Service
	// Two of the workers are active, and one is a standby. The first worker and the first edge are
	// never killed or stopped, so that leaks accumulate in them.
	workers, edges []*resident

	// trapFile holds the latest trap.
	trapFile string

	rng *rand.Rand
	// faults lists all faults, and deck lists the faults not drawn since the last shuffle.
	faults, deck []soakFault
	// injected counts the faults by name.
	injected              map[string]int
	episodes, overlapping int
	// traps counts the traps that were armed, and fired those that have fired. handovers counts those for which
	// the first worker was frozen; see awaitTrap.
	traps, fired, handovers int
	// elections counts the faults that move leaders, and moved counts the leaders that they have changed.
	elections, moved int
	slowestRecovery  time.Duration
	began            time.Time
	// silenced has the names of the workers that this episode's faults may have kept from the brokers.
	silenced map[string]bool
	// deposals has the number of times that each process had lost its partitions by the end of the last episode.
	// explained and unexplained divide their sum.
	deposals               map[*process]int
	explained, unexplained int

	// rounds holds the unverified rounds. The last one is running.
	rounds   []*load
	ledger   *ledger
	verified int
	totals   totals
}

func newSoakRun(t *testing.T) *soakRun {
	if onEmbeddedBroker() {
		t.Skip("the embedded broker has no replicas")
	}
	brokers := ownBrokers(t, "", map[string]string{
		// Use Kafka's default session, and give the controllers more time. Otherwise the brokers declare
		// each other dead when the machine is busy, which exceeds the faults that the platform tolerates.
		"broker.session.timeout.ms":             "9000",
		"broker.heartbeat.interval.ms":          "2000",
		"controller.quorum.fetch.timeout.ms":    "8000",
		"controller.quorum.election.timeout.ms": "4000",
		"controller.quorum.request.timeout.ms":  "6000",
	})
	database := devpostgres.Own(t)
	a := newArena(t, brokers.Bootstrap(), database.DSN(), twoActive)
	a.site.Session, a.site.SendTimeout = soakSession, 20*time.Second // see leaders for the timeout
	if *soakWithout != "" {
		a.site.Off = []failpoint.Switch{failpoint.Switch(*soakWithout)}
	}
	s := &soakRun{
		arena: a, brokers: brokers, cluster: a.cluster(), admin: a.admin(),
		rng: source(40), injected: map[string]int{}, ledger: newLedger(), began: time.Now(),
		silenced: map[string]bool{}, deposals: map[*process]int{},
		trapFile: filepath.Join(t.TempDir(), "trap"),
	}
	for i := range 3 {
		s.workers = append(s.workers, s.newResident(fmt.Sprint("worker-", i+1), both, i == 0))
	}
	for i := range 2 {
		s.edges = append(s.edges, s.newResident(fmt.Sprint("edge-", i+1), edger, i == 0))
	}
	s.faults = slices.Concat(s.processFaults(), s.networkFaults(), s.brokerFaults(), s.databaseFaults(database))
	only, err := regexp.Compile(*soakOnly)
	s.must(err)
	s.faults = slices.DeleteFunc(s.faults, func(f soakFault) bool { return !only.MatchString(f.name) })
	if len(s.faults) == 0 {
		t.Fatalf("-faults %q selects no fault", *soakOnly)
	}
	return s
}

// admin returns the service that implements the status command.
func (a *arena) admin() *admin.Service {
	a.t.Helper()
	cfg, app := a.site.platform(), application(a.site.Release)
	version, err := registry.Current(a.t.Context(), a.stream(), cfg.Names())
	if err != nil {
		a.t.Fatal(err)
	}
	db, err := pg.Open(pg.Config{DSN: a.directDSN, Mappings: app.Mappings()})
	if err != nil {
		a.t.Fatal(err)
	}
	a.t.Cleanup(db.Close)
	return admin.New(app.Admin(cfg, a.stream(), topology.NewRouter(version.GetConfig()),
		map[string]node.Target{cfg.Primary().GetName(): db}))
}

func (s *soakRun) newResident(name string, roles node.Roles, measured bool) *resident {
	r := &resident{name: name, roles: roles}
	var kafka, postgres, clock func(*site)
	r.kafka, kafka = s.throughKafka()
	r.postgres, postgres = s.throughPostgres()
	r.clock, clock = s.clocked()
	r.options = []func(*site){kafka, postgres, clock, func(c *site) { c.Trap, c.Exact = s.trapFile, measured }}
	s.restart(r)
	return r
}

// restart starts a resident's next process.
func (s *soakRun) restart(r *resident) { r.process = s.launch(r.name, r.roles, r.options...) }

func (s *soakRun) edgeProcesses() []*process {
	return []*process{s.edges[0].process, s.edges[1].process}
}

// load returns the running round.
func (s *soakRun) load() *load { return s.rounds[len(s.rounds)-1] }

func (s *soakRun) elapsed() time.Duration { return time.Since(s.began).Round(time.Second) }

// startRound starts clients on new instances, and then stops the previous round.
func (s *soakRun) startRound() {
	n := s.verified + len(s.rounds)
	l := newLoad(s.t, *seed+uint64(n), s.edgeProcesses()...)
	l.prefix, l.interval = fmt.Sprintf("r%d-", n), clients*time.Second/time.Duration(*soakRate)
	s.ledger.open[l.prefix] = newFeed()
	l.create()
	l.start()
	if n > 0 {
		s.load().stop()
	}
	s.rounds = append(s.rounds, l)
}

// verifyRounds verifies all rounds except the given number of newest ones.
func (s *soakRun) verifyRounds(keep int) {
	for ; len(s.rounds) > keep; s.rounds = s.rounds[1:] {
		r, replayed := s.ledger.verify(s.arena, s.rounds[0], s.edgeProcesses())
		n := s.totals
		s.totals = totals{n.ok + r.OK, n.failed + r.Failed, n.unknown + r.Unknown, n.observed + r.Observed, n.replayed + replayed}
		s.verified++
	}
}

// episode injects up to three faults that overlap, ends them in a random order, and waits for the
// platform to recover. Timing decides only in which worker a trap fires, and hence which workers
// remain for the other faults of the episode.
func (s *soakRun) episode() {
	began, count := s.elapsed(), []int{1, 1, 1, 2, 2, 3}[s.rng.IntN(6)]
	var names []string
	defer func() { s.t.Logf("%v: %s", began, strings.Join(names, " + ")) }()
	var ends []func()
	busy, stalls := map[string]bool{}, false
	for range count {
		f, victim, ok := s.draw(busy)
		if !ok {
			break
		}
		if len(ends) > 0 {
			s.sleep(2 * time.Second)
		}
		names = append(names, f.name)
		if f.spring != nil {
			victim = f.spring(f.victims)
			busy[victim.name] = true
		}
		if victim != nil {
			names[len(names)-1] += " (" + victim.name + ")"
		}
		ends, stalls = append(ends, f.begin(victim)), stalls || f.stalls
		s.injected[f.name]++
		for _, r := range s.workers {
			if f.silences && (victim == nil || victim == r) {
				s.silenced[r.name] = true
			}
		}
	}
	s.sleep(2 * soakSession) // some faults outlast the session timeout, and some do not
	s.episodes++
	if len(ends) > 1 {
		s.overlapping++
	} else if !stalls {
		s.load().succeed(10)
	}
	s.rng.Shuffle(len(ends), func(i, j int) { ends[i], ends[j] = ends[j], ends[i] })
	for _, end := range ends {
		s.balance()
		end()
		s.sleep(time.Second)
	}
	s.balance()
	ended := time.Now()
	s.awaitRecovery()
	took := time.Since(ended).Round(100 * time.Millisecond)
	s.slowestRecovery = max(s.slowestRecovery, took)
	names[len(names)-1] += fmt.Sprintf("; recovered after %v", took)
	s.countTakeovers()
	// Without this wait, package oncall would take the brief outages of consecutive episodes for one long outage.
	testkit.Eventually(s.t, "requests stop failing", func() error {
		if rounds := s.oncall.Failing(); rounds > 0 {
			return fmt.Errorf("they have failed for %d rounds", rounds)
		}
		return nil
	})
}

// deposed matches the log line of a live processor that has been removed from its group, or whose session has expired.
var deposed = regexp.MustCompile(`msg="partitions revoked" partitions=\d+ lost=true`)

// countTakeovers counts the takeovers from live workers since the last call. The fault of another process, of the
// database or of a single broker explains none. Their number depends on the machine, so it does not fail the test.
func (s *soakRun) countTakeovers() {
	for _, p := range s.processes {
		n := len(deposed.FindAllString(p.log(64<<20), -1)) - s.deposals[p]
		s.deposals[p] += n
		if s.silenced[p.name] {
			s.explained += n
		} else if n > 0 {
			s.unexplained += n
			s.t.Logf("no fault explains why %s (pid %d) has lost its partitions", p.name, p.cmd.Process.Pid)
		}
	}
	clear(s.silenced)
}

// balance acts as a load balancer that has noticed that an edge is down, and directs its clients to the other one.
// Ending another fault can take long, and meanwhile they would fail although the platform is available.
func (s *soakRun) balance() {
	for i, e := range s.edges {
		if other := s.edges[1-i]; !e.down {
			s.load().replace(i, e.process)
		} else if !other.down {
			s.load().replace(i, other.process)
		}
	}
}

// sleep sleeps for a random time up to the given limit.
func (s *soakRun) sleep(limit time.Duration) { time.Sleep(time.Duration(s.rng.Int64N(int64(limit)))) }

// draw removes the first fault from the deck that has a target which is not busy, and marks that
// target as busy. The victim is nil unless the target is a process. A trap finds its own victim.
func (s *soakRun) draw(busy map[string]bool) (f soakFault, victim *resident, ok bool) {
	if len(s.deck) == 0 {
		s.deck = slices.Clone(s.faults)
		s.rng.Shuffle(len(s.deck), func(i, j int) { s.deck[i], s.deck[j] = s.deck[j], s.deck[i] })
	}
	for i, f := range s.deck {
		if f.spring != nil {
			if len(busy) > 0 {
				continue
			}
			s.deck = slices.Delete(s.deck, i, i+1)
			return f, nil, true
		}
		target := f.target
		if free := slices.DeleteFunc(slices.Clone(f.victims), func(r *resident) bool { return busy[r.name] }); len(free) > 0 {
			victim = free[s.rng.IntN(len(free))]
			target = victim.name
		}
		if target != "" && !busy[target] {
			busy[target], s.deck = true, slices.Delete(s.deck, i, i+1)
			return f, victim, true
		}
	}
	return soakFault{}, nil, false
}

// awaitRecovery waits until every process runs, every replica is in sync, every instance can be read,
// writes succeed and reach the database, and the status reports no problem.
func (s *soakRun) awaitRecovery() {
	t, l := s.t, s.load()
	t.Helper()
	for _, r := range slices.Concat(s.workers, s.edges) {
		r.await()
		r.down = false
		select {
		case <-r.done:
			t.Fatalf("%s has exited: %v\n%s", r.name, r.cmd.ProcessState, r.log(4<<10))
		default:
		}
	}
	for i, e := range s.edges {
		l.replace(i, e.process)
	}
	for _, p := range s.processes {
		if p.conn != nil && !slices.Contains(s.edgeProcesses(), p) {
			_ = p.conn.Close() // or it would keep reconnecting
		}
	}
	s.cluster.awaitInSync(t)
	for _, e := range s.edges {
		l.readAll(e.process)
	}
	l.succeed(20)
	rows(s.arena, 3)
	testkit.Eventually(t, "the status is green", func() error {
		status, err := s.admin.GetStatus(t.Context(), &adminv1.GetStatusRequest{})
		if err == nil && len(health.Failures(status.GetProblems())) > 0 {
			err = errors.New(strings.Join(health.Failures(status.GetProblems()), "\n"))
		}
		if err == nil && len(status.GetWorkers()) != len(s.workers) {
			err = fmt.Errorf("the processors are %v, want %d", status.GetWorkers(), len(s.workers))
		}
		if err != nil {
			time.Sleep(time.Second) // each call opens new connections
		}
		return err
	})
}

func (s *soakRun) faultCount() (n int) {
	for _, count := range s.injected {
		n += count
	}
	return n
}

// summarize logs the numbers of faults and operations.
func (s *soakRun) summarize() {
	var text strings.Builder
	for _, name := range slices.Sorted(maps.Keys(s.injected)) {
		fmt.Fprintf(&text, "\n%5d  %s", s.injected[name], name)
	}
	s.t.Logf("MEASURED soak: seed %d, %v; %v; %d faults in %d episodes (%d with several faults); "+
		"%d of %d traps fired (%d after a handover); %d leaders moved; slowest recovery %v; "+
		"%d takeovers from live workers that a fault explains, and %d that none does%s",
		*seed, s.elapsed(), s.totals, s.faultCount(), s.episodes, s.overlapping,
		s.fired, s.traps, s.handovers, s.moved, s.slowestRecovery, s.explained, s.unexplained, &text)
}
