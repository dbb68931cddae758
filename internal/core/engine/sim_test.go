package engine

import (
	"bytes"
	"encoding/binary"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint/failpointtest"
	"github.com/rocketcycle/rocketcycle/internal/core/consistentcut"
	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/saga"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/storage/memstore"
	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

var (
	simSeeds = flag.Int("sim.seeds", 0, "number of seeds that the simulation runs (default 150, or 40 with -short)")
	simSeed  = flag.Uint64("sim.seed", 0, "run only this seed, and log every event")
)

func TestMain(m *testing.M) {
	flag.Parse()
	if *simSeeds == 0 {
		*simSeeds = 150
		if testing.Short() {
			*simSeeds = 40
		}
	}
	m.Run()
}

// The simulation runs the engines of several workers on a simulated log, one batch at a time. A
// seed determines the order of events and these faults:
//   - Workers crash or are sealed at every stage of a commit, including between its fragments.
//   - Partitions move under load, and their previous owners may not notice.
//   - Takeovers crash halfway or are overtaken by truncation.
//   - Effects arrive twice, late, out of order or not at all.
//   - The database lags or is unavailable, and caches are nearly empty.
//   - Loads and scans are slow, fail, and end out of order.
//
// sim_journal_test.go models journals and takeovers, and sim_check_test.go has the final checks.
//
// The instances are lists. Transactions append their id to some lists, and read, create and delete
// others, so every state of an instance is unique. sim_program_test.go has a second workload, of random programs,
// sim_ledger_test.go a third, of sagas that move money, sim_scheduled_test.go a fourth, of scheduled calls, and
// sim_role_test.go a fifth, of memberships.

// unappend returns the compensation of Append. sim.rejectUndo can make it fail.
func (s *sim) unappend() rkcyimpl.Command {
	return rkcyimpl.Command{
		Name: "Unappend", NewPayload: enginetest.NewList, NewResult: enginetest.NewList,
		Run: func(ctx concern.Context, instance, _ proto.Message) (proto.Message, error) {
			l, id := instance.(*list), ctx.TxnID()
			s.undos = append(s.undos, id)
			if s.rejectUndo != nil {
				if err := s.rejectUndo(id); err != nil {
					return nil, err
				}
			}
			at := slices.Index(l.GetPaths(), id.String())
			if at < 0 {
				return nil, txn.Errorf(errcode.FailedPrecondition, "%v is not in the list", id)
			}
			l.Paths[at] = "-" + id.String() // mark the entry instead of removing it, so that states stay unique
			return &list{}, nil
		},
	}
}

// sim is one run of the simulation. It schedules the events of its actors: the edge, the cluster of
// workers, the brokers and the database. The checker observes them.
type sim struct {
	seed    uint64
	t       *testing.T
	rng     *rand.Rand
	verbose bool
	// table is true if a test drives the engines by hand, without random faults; see the table
	// type.
	table bool
	now   time.Time
	// clock is a logical clock that counts events. It defines the real-time order of transactions.
	clock int

	edge     simEdge
	cluster  simCluster
	brokers  simBrokers
	relays   simRelays
	database simDatabase
	checker  simChecker

	// concerns lists the names of the Concerns.
	concerns []string
	served   map[string]*Concern
	// functions is Config.Functions. Tests that drive the engines by hand add their own.
	functions  txnfunc.Set
	partitions int32
	// partitioner is the partition key of every Concern.
	partitioner logrecord.Partitioner
	// coordinator is the index of the Concern that coordinates idempotency keys.
	coordinator int
	routing     simRouting
	// noRoute is a Concern that the router does not know.
	noRoute string
	// rejectUndo, if not nil, can reject a compensation.
	rejectUndo func(txn.ID) error
	// undos lists the transactions whose compensation has run.
	undos []txn.ID

	bugs        simBugs
	env         simEnvironment
	idempotency simIdempotency
	moving      simMoving
	sizes       simSizes
	fragments   simFragments
	provider    simProvider
	lethal      simLethal
	unrecorded  simUnrecorded
	// programs is nil unless the workload consists of random programs.
	programs *simPrograms
	// ledger is nil unless the workload consists of sagas that move money.
	ledger *simLedger
	// scheduled is nil unless the workload consists of scheduled calls.
	scheduled *simScheduled
	// roles is nil unless the workload consists of end users whose memberships change.
	roles *simRoles
}

// simEdge generates the workload and receives the responses.
type simEdge struct {
	sim *sim
	// If polls is true, it requests a position at every event.
	polls bool
	// keys is the number of instances of each Concern.
	keys int
	// If sagas is true, the workload includes sagas but no creates or deletes, which could remove
	// an instance that a saga has to compensate.
	sagas bool
	// plain disables sagas, idempotency keys, cancels and delayed transactions.
	plain bool
	// If readers is true, half of all transactions only read one instance. Some of those are sagas.
	readers bool
	// If retries is true, most requests are retries, and position requests follow them; see sim.retryEagerly.
	retries bool

	held  simHeld
	lanes map[logrecord.TopicPartition]*simLane
	txns  map[txn.ID]*simTxn
	// These list, in order of submission, all transactions and those with an idempotency key.
	order, keyed []*simTxn
	redriven     []simRedriven
	// reluctant maps sagas to the error code with which their compensations fail until the end of
	// the run.
	reluctant map[txn.ID]errcode.Code
	// retried counts the retries of each stuck saga.
	retried map[txn.ID]int
	// positionRequests lists the position requests sent so far.
	positionRequests []simPositionRequest
	// knownCutNumber is the highest cut number in a response.
	knownCutNumber uint64
}

// simCluster models the workers of package processor and their consumer group.
type simCluster struct {
	sim     *sim
	workers []*simWorker
	// engines lists all engines so far, including those that have crashed.
	engines []*Engine
	// These are the consumer group's current generation and its assignment of partitions to
	// workers.
	generation int
	deal       map[*simWorker][]logrecord.TopicPartition
	// zombies holds the effects that a worker has abandoned, but that will still reach the log.
	zombies []*simOutbox
	// strays lists the external calls that are still running although their workers have crashed.
	strays []*saga.Call
	// stateRecords is Config.StateRecords.
	stateRecords int
	// stats is the sum over the discarded engines.
	stats Stats
	// lateReports holds the cut reports that are on their way to the log.
	lateReports []*rkcyv1.CutReport
	// If slowSender is true, the first worker delivers its effects only in the last fifth of each
	// slowSenderPeriod, so that barriers have time to overtake its markers.
	slowSender bool
	// If endlessTurns is true, turns to restart do not expire; see turnMs.
	endlessTurns bool
	standbys     simStandbys
}

// simBrokers models Kafka.
type simBrokers struct {
	// loss is nil unless the log loses markers.
	loss *simLoss
	sim  *sim
	log  map[logrecord.TopicPartition][]logrecord.Record
	// start maps each truncated partition to its first offset.
	start map[logrecord.TopicPartition]int64
	// truncations lists the truncations that have been requested but not carried out yet.
	truncations []truncation
	journals    map[logrecord.TopicPartition][]journaled
	// offsets holds the group offsets. Each stores a whole checkpoint, so that simBugs.offsetsOnly
	// can resume from it.
	offsets map[logrecord.TopicPartition]Checkpoint
	// writers counts the writer ids in use.
	writers uint64
	// reports is the cut topic.
	reports []*rkcyv1.CutReport
}

// simDatabase models the primary storage target and its writer.
type simDatabase struct {
	sim *sim
	// rows is indexed by "concern/key".
	rows    map[string]*rkcyv1.Instance
	applied map[logrecord.TopicPartition]logrecord.AppliedOffset
	pending map[txn.ID]*rkcyv1.SuspendedVisit
	calls   memstore.Calls
	// callWindowMs and callBytes are the fields of Config.
	callWindowMs, callBytes int64
	// unreadable is a Concern whose instances cannot be loaded.
	unreadable string
	// cause is testDatabase.cause.
	cause error
	// If held is true, no load starts or ends.
	held bool
	// If late is true, a load that a run of a table requests ends in the next batch, instead of at once.
	late bool
	// If fast is true, each load ends in the batch in which it starts.
	fast   bool
	writer simWriter
}

// simChecker records what was committed, and verifies the guarantees.
type simChecker struct {
	sim *sim
	// history lists the committed states of each instance, by "concern/key".
	history map[string][]state
	// feed lists the committed changes of each storage partition.
	feed  map[logrecord.TopicPartition][]*rkcyv1.Change
	parts map[txn.ID]*simPart
	// frontier follows the cut topic without delay, as the fastest possible storage worker would.
	frontier *consistentcut.Frontier
	// cuts lists the states that the database has had.
	cuts []simCut
	// directReads counts the checked direct reads that returned a value, and directWaits those that waited.
	directReads, directWaits int
}

// simBugs disables mechanisms, to show that the checks notice. TestSimulationFinds names each one.
type simBugs struct {
	// disabled has those of the engine. The other fields change how the simulation drives it.
	disabled failpoint.Switches

	runningKeysOff, snapshotMarkOff, stateVersionsOff   bool
	sealOff, orderOff, numbersOff, gapsOff, requestsOff bool
	earlyResponses, earlyCalls, forgetful               bool
	blindCatchUp, bareOutcomes                          bool
	readsPastLocks, readsPastCommits                    bool
	// These weaken the cut reports; see simCluster.report.
	reportsIgnoreLocks, earlyReports, earlyBarriers bool
	// tearsOff applies a cut although it has only part of a transaction.
	tearsOff bool
	// If acceptedOff is true, accepted work is submitted as an ordinary transaction, so it is not
	// retried.
	acceptedOff bool
	// earlyConfirmations confirms a relayed record before its commit.
	earlyConfirmations bool
	// indirect sends every request and message through the log.
	indirect bool
	// offsetsOnly resumes from the group offset instead of the state partition.
	offsetsOnly bool
	// retentionOff lets an instance be evicted while it is being loaded.
	retentionOff bool
	// tableScansOff makes the filters of existing keys start empty.
	tableScansOff bool
	// bidsOff makes every claim for an epoch win.
	bidsOff bool
	// lateClaims makes a claim refer to the end of the journal, past the undelivered batches.
	lateClaims bool
}

// disable makes the engines run without a mechanism.
func (s *sim) disable(name failpoint.Switch) {
	s.bugs.disabled = failpointtest.With(s.bugs.disabled, name)
}

type truncation struct {
	tp     logrecord.TopicPartition
	before int64
}

// simWorker is a member of the consumer group. If its generation differs from the group's, it has
// not yet noticed that its partitions were reassigned.
type simWorker struct {
	engine     *Engine
	owns       []logrecord.TopicPartition
	generation int
	restoring  []*simRestore
	// skew is how far its clock is ahead.
	skew time.Duration
	// flight is the batch being appended to the journal while the next one is built.
	flight *Batch
	// records is set while only some records of that batch are in the journal.
	records *logrecord.CommitSplitter
	// The first field lists the direct submissions that are waiting for a batch, and the second
	// those in the batch being built.
	direct []logrecord.Record
	taken  []*Submission
	// calls lists the external calls in progress.
	calls []*saga.Call
	// journal, writer and next are the worker's journal partition, writer id and next offset.
	// writer is 0 if the worker has no journal.
	journal logrecord.TopicPartition
	writer  uint64
	next    int64
	// delivered is the journal offset after its last delivered batch.
	delivered int64
	out       *simOutbox
	// cutTopic is its knowledge of the cut topic.
	cutTopic CutLog
	reads    simReads
	// copies holds its warm copies of partitions.
	copies map[logrecord.TopicPartition]*simCopy
}

type simRestore struct {
	tp       logrecord.TopicPartition
	restorer *Restorer  // nil until the partition has been read
	from     Checkpoint // the previous owner's checkpoint, advanced past its tail
}

type simTxn struct {
	id     txn.ID
	steps  []txn.Step
	inputs map[int]int // step -> step whose result is its payload
	// payload is the serialized request.
	payload       []byte
	submitted     int
	responseClock int
	responses     int
	response      *rkcyv1.Response // the first response
	last          *rkcyv1.Response
	stuck         []*rkcyv1.Response // responses that reported the saga as stuck

	// repeatOnly and closes are as in Idempotency.
	repeatOnly, closes bool
	// asksAgain is ReplyTo.asks_again.
	asksAgain bool

	caller    txn.Caller
	saga      bool
	accepted  bool
	skips     map[int]simSkip // by step
	reversed  bool            // the first visit has hints, in the reverse order of the steps
	notBefore time.Time
	key       string // idempotency key
	print     string
	// cutNumber is the cut number of its changes. It is valid only if wrote is set.
	cutNumber uint64
	wrote     bool
	// parts lists the changes that the visits of a saga made, in order.
	parts []*simPart
}

// simSkip is the condition for skipping a step. It tests the result of the step with index "from":
// if "set" is true, the step is skipped when that result has paths, and otherwise when it has none.
type simSkip struct {
	from int
	set  bool
}

// simPart is the change that one visit of a saga made. The checker orders it as a separate
// transaction.
type simPart struct {
	simTxn
	of            *simTxn
	attempt       uint32
	visit         int
	at            string
	before, after *list
}

// results returns the results of the steps, or nil unless the transaction has committed.
func (x *simTxn) results() []*rkcyv1.StepResult {
	return scriptResults(x.response, x.saga, len(x.steps))
}

func (x *simTxn) uses(command string) bool {
	return slices.ContainsFunc(x.steps, func(s txn.Step) bool { return s.Command == command })
}

// lone reports whether the transaction only reads one instance. Such a transaction may get two
// responses.
func (x *simTxn) lone() bool {
	return !slices.ContainsFunc(x.steps, func(s txn.Step) bool {
		return s.Access == rkcyv1.Access_ACCESS_WRITE || s.Concern != x.steps[0].Concern || s.Key != x.steps[0].Key
	})
}

// state is a committed state of an instance. Its list is nil if the instance does not exist.
type state struct {
	by txn.ID
	is *list
}

var simConcerns = []string{"alpha", "beta"}

func processTopic(concern string) string { return "process." + concern }

func newSim(t *testing.T, seed uint64) *sim {
	s := &sim{
		t: t, seed: seed, rng: rand.New(rand.NewPCG(seed, 17)), now: time.UnixMilli(1_000_000), served: map[string]*Concern{},
		functions: scriptFunctions(),
		provider:  simProvider{payments: map[string]*simPayment{}},
	}
	s.edge = simEdge{
		sim: s, lanes: map[logrecord.TopicPartition]*simLane{}, txns: map[txn.ID]*simTxn{},
		reluctant: map[txn.ID]errcode.Code{}, retried: map[txn.ID]int{},
	}
	s.cluster, s.relays = simCluster{sim: s, endlessTurns: seed%4 < 2}, simRelays{sim: s, on: seed%2 == 0}
	s.brokers = simBrokers{
		sim: s, log: map[logrecord.TopicPartition][]logrecord.Record{}, start: map[logrecord.TopicPartition]int64{},
		journals: map[logrecord.TopicPartition][]journaled{}, offsets: map[logrecord.TopicPartition]Checkpoint{},
	}
	s.database = simDatabase{
		sim: s, rows: map[string]*rkcyv1.Instance{}, applied: map[logrecord.TopicPartition]logrecord.AppliedOffset{},
		pending: map[txn.ID]*rkcyv1.SuspendedVisit{},
	}
	s.checker = simChecker{
		sim: s, history: map[string][]state{}, feed: map[logrecord.TopicPartition][]*rkcyv1.Change{}, parts: map[txn.ID]*simPart{},
	}
	s.checker.frontier, _ = consistentcut.Decode(nil) // an empty input is valid
	s.partitions = int32(1 + s.rng.IntN(3))
	s.edge.keys = 1 + s.rng.IntN(5)
	s.cluster.stateRecords = 20 + s.rng.IntN(60)
	if s.rng.IntN(3) == 0 {
		s.cluster.stateRecords = 1 << 30
	}
	for _, c := range simConcerns {
		def := enginetest.ListDefinition(c)
		def.Commands = append(append(def.Commands, s.unappend()), s.payments()...)
		s.serve(def)
	}
	s.populate()
	s.edge.sagas = s.rng.IntN(2) == 0
	s.rejectUndo = func(id txn.ID) error {
		if code, is := s.edge.reluctant[id]; is {
			return txn.Errorf(code, "not now")
		}
		return nil
	}
	for range 1 + s.rng.IntN(3) {
		s.cluster.workers = append(s.cluster.workers, &simWorker{out: &simOutbox{}})
	}
	return s
}

// populate replaces all instances with empty lists.
func (s *sim) populate() {
	clear(s.database.rows)
	clear(s.checker.history)
	for _, c := range simConcerns {
		for k := range s.edge.keys {
			l := &list{Value: []byte(s.key(k))}
			s.database.rows[c+"/"+s.key(k)] = &rkcyv1.Instance{Value: s.marshal(l), Version: 1}
			s.checker.history[c+"/"+s.key(k)] = []state{{is: l}}
		}
	}
}

// serve adds a Concern.
func (s *sim) serve(def rkcyimpl.Concern) {
	set, err := datamodel.New(def)
	if err != nil {
		s.t.Fatal(err)
	}
	c := def.Name
	s.concerns, s.served[processTopic(c)] = append(s.concerns, c),
		&Concern{Model: set, Partitions: s.partitions, Partitioner: s.partitioner, Topics: Topics{
			Process: processTopic(c), State: "state." + c, Storage: "storage." + c, DeadLetter: "error." + c,
		}}
}

func simKey(k int) string { return fmt.Sprintf("k%d", k) }

// simFailure ends a run.
type simFailure struct{ error }

func (s *sim) fail(format string, args ...any) { panic(simFailure{fmt.Errorf(format, args...)}) }

func (s *sim) marshal(m proto.Message) []byte {
	raw, err := proto.Marshal(m)
	if err != nil {
		s.fail("%v", err)
	}
	return raw
}

func (s *sim) unmarshal(raw []byte, m proto.Message) {
	if err := proto.Unmarshal(raw, m); err != nil {
		s.fail("%v", err)
	}
}

func (s *sim) Route(concern, key string) (string, int32, error) {
	if concern == s.noRoute {
		return "", 0, txn.Errorf(errcode.Unimplemented, "there is no Concern %s", concern)
	}
	if s.moving.on || s.programs != nil || s.partitioner != logrecord.NoPartitionKey {
		return s.topic(concern), s.partitioner.Partition(key, s.count(concern)), nil
	}
	return processTopic(concern), int32(key[len(key)-1]-'0') % s.partitions, nil
}

// IdempotencyCoordinator implements txnstate.Router.
func (s *sim) IdempotencyCoordinator() string { return simConcerns[s.coordinator] }

func (cl *simCluster) newEngine() *Engine {
	unflushedBytes := int64(1 << 30)
	if cl.sim.rng.IntN(8) == 0 && !cl.sim.table {
		unflushedBytes = int64(cl.sim.rng.IntN(6000) / 2)
	}
	e := New(Config{
		Sequencer: saga.Driver{}, History: true, TraceCalls: true,
		limits:   cl.sim.sizes.limits,
		Concerns: cl.sim.served, Functions: cl.sim.functions, ResponseTopic: "response", Router: cl.sim,
		CacheBytes: int64(cl.sim.rng.IntN(4000) / 3), StateRecords: cl.stateRecords,
		IdempotencyWindow: cl.sim.idempotency.window, IdempotencyFilterBytes: 8, turnMs: cl.turnMs(),
		callWindowMs: cl.sim.database.callWindowMs, callBytes: cl.sim.database.callBytes,
	})
	e.env.cfg.disabled = cl.sim.bugs.disabled
	e.env.retired, e.env.cfg.UnflushedBytes = cl.sim.moving.retired, unflushedBytes // New would replace 0 with the default
	if cl.sim.relays.on {                                                           // engines need not agree on what is hot
		for range 2 {
			e.heatUp(simConcerns[cl.sim.rng.IntN(2)], cl.sim.key(cl.sim.rng.IntN(3)), manyWrites/2)
		}
	}
	if cl.sim.programs != nil {
		cl.sim.programs.install(e)
	}
	cl.chooseKeeping(e)
	cl.choosePaths(e)
	return e
}

// turnMs returns Config.turnMs. Expiry would hide a turn that is never ended, or a deadlock among turns, so half of the runs
// do without. A repartitioning relies on it, because it drops the markers for retired partitions. So does a clock that
// is set back, because accepted work then keeps its turn while it waits for its start time again.
func (cl *simCluster) turnMs() int64 {
	if cl.endlessTurns && !cl.sim.moving.on && !cl.sim.table && cl.sim.env.maxSkew == 0 {
		return 1 << 50
	}
	return 0
}

func (s *sim) say(format string, args ...any) {
	if s.verbose {
		s.t.Logf("%5d "+format, append([]any{s.clock}, args...)...)
	}
}

// append adds records to the log, and returns the offset of the last one in each partition.
func (br *simBrokers) append(records []logrecord.Record) map[logrecord.TopicPartition]int64 {
	last := map[logrecord.TopicPartition]int64{}
	for _, r := range records {
		tp := logrecord.TopicPartition{Topic: r.Topic, Partition: r.Partition}
		r.Offset, r.Time = br.end(tp), br.sim.now
		if br.sim.verbose {
			for _, one := range r.Split() {
				br.sim.say("  %s (writer %x, number %d)", describeRecord(one), r.Writer, r.Sequence)
			}
		}
		last[tp] = r.Offset
		br.log[tp] = append(br.log[tp], r)
		br.sim.env.recent = append(br.sim.env.recent, r)
		if r.Topic == "response" {
			for _, one := range r.Split() {
				br.sim.edge.respond(one.Value)
			}
		}
	}
	return last
}

// remember adds a committed change to the history.
func (ch *simChecker) remember(r logrecord.Record) {
	concern, _, _ := strings.Cut(strings.TrimPrefix(r.Topic, "storage."), ".")
	c := &rkcyv1.Change{}
	ch.sim.unmarshal(r.Value, c)
	ch.checkCutNumber(c)
	ch.sim.brokers.loss.checkChange(ch.sim, c)
	// Without cuts, only the order of commits shows which record of a transaction is the last.
	if p := c.GetPending(); p != nil && p.GetName() == "" && ch.sim.table {
		ch.sim.database.storePending(concern, p)
	}
	if ch.sim.scheduled != nil {
		ch.sim.scheduled.remember(concern, c)
	}
	if c.GetKey() == "" {
		return
	}
	tp := logrecord.TopicPartition{Topic: r.Topic, Partition: r.Partition}
	ch.checkVersion(ch.feed[tp], c)
	ch.feed[tp] = append(ch.feed[tp], c)
	ch.checkPosition(r, c)
	at := concern + "/" + c.GetKey()
	if ch.sim.scheduled != nil {
		return
	}
	if ch.sim.programs != nil {
		ch.sim.programs.remember(at, c)
		return
	}
	if ch.sim.ledger != nil {
		ch.sim.ledger.remember(at, c)
		return
	}
	if ch.sim.roles != nil {
		ch.sim.edge.txns[txn.ID(c.GetTxnId())].rememberChange(c)
		return
	}
	ch.checkExtras(at, c)
	st := state{by: txn.ID(c.GetTxnId())}
	if c.GetAfter().GetVersion() > 0 {
		st.is = &list{}
		ch.sim.unmarshal(c.GetAfter().GetValue(), st.is)
	}
	if x := ch.sim.edge.txns[st.by]; x != nil && x.saga {
		if slices.ContainsFunc(x.parts, func(p *simPart) bool { return p.visit == int(c.GetVisit()) }) {
			ch.sim.fail("visit %d of saga %v took effect twice", c.GetVisit(), x.id)
		}
		part := &simPart{of: x, attempt: c.GetAttempt(), visit: int(c.GetVisit()), at: at, after: st.is}
		if states := ch.history[at]; len(states) > 0 {
			part.before = states[len(states)-1].is
		}
		part.id, part.submitted, part.cutNumber, part.wrote = x.id, x.submitted, c.GetCutNumber(), true
		part.id[0] ^= byte(c.GetVisit() + 1)
		x.parts = append(x.parts, part)
		ch.parts[part.id] = part
		st.by = part.id
	} else if x != nil {
		if x.wrote && x.cutNumber != c.GetCutNumber() && !ch.sim.table { // a table does not mark its sagas
			ch.sim.fail("%v has changes in two cut numbers", x.id)
		}
		x.cutNumber, x.wrote = c.GetCutNumber(), true
	}
	ch.history[at] = append(ch.history[at], st)
}

func (br *simBrokers) end(tp logrecord.TopicPartition) int64 { return int64(len(br.log[tp])) }

// read returns the records from an offset to the end, with aggregated records split.
func (br *simBrokers) read(tp logrecord.TopicPartition, from int64) []logrecord.Record {
	var out []logrecord.Record
	for _, r := range br.log[tp][min(max(from, br.start[tp]), br.end(tp)):] {
		out = append(out, r.Split()...)
	}
	return out
}

func (ed *simEdge) respond(value []byte) {
	r := &rkcyv1.Response{}
	ed.sim.unmarshal(value, r)
	ed.knownCutNumber = max(ed.knownCutNumber, r.GetCutNumber())
	if r.GetHeld() != 0 {
		ed.deliverHeld(r.GetHeld())
		return
	}
	if r.GetThrottle() != nil {
		return
	}
	if r.GetPartition() != nil {
		ed.positionRequests[binary.BigEndian.Uint64(r.GetTxnId()[8:])-1].response = r
		return
	}
	x := ed.txns[txn.ID(r.GetTxnId())]
	same := func(other *rkcyv1.Response) bool { return proto.Equal(r, other) }
	if !ed.sim.table && (same(x.response) || same(x.last) || slices.ContainsFunc(x.stuck, same)) {
		return // a duplicate
	}
	x.last = r
	switch {
	case r.GetOriginalTxnId() == nil && r.GetError().GetDetails()[errdetail.Saga] == errdetail.SagaStuck:
		x.stuck = append(x.stuck, r)
		if ed.sim.table {
			break
		}
		ed.sim.say("stuck %v", x.id)
		return
	case r.GetError() == nil && r.GetOriginalTxnId() == nil && ed.sim.now.Add(ed.sim.env.maxSkew).Before(x.notBefore):
		ed.sim.fail("%v ran before its start time", x.id)
	}
	x.responses++
	if x.responses > 1 {
		return
	}
	x.responseClock, x.response = ed.sim.clock, r
	ed.sim.say("response %v %v", x.id, r.GetError().GetCode())
}

// describeRecord formats a record for the verbose log of a seed.
func describeRecord(r logrecord.Record) string {
	at := fmt.Sprintf("%s[%d]@%d", r.Topic, r.Partition, r.Offset)
	var m proto.Message = &rkcyv1.ProcessRecord{}
	switch {
	case strings.HasPrefix(r.Topic, "state") && string(r.Key) == CheckpointKey:
		var c Checkpoint
		_ = c.Read(r)
		return fmt.Sprintf("%s checkpoint %+v", at, c)
	case strings.HasPrefix(r.Topic, "state") && len(r.Key) != 25:
		return fmt.Sprintf("%s %q, %d bytes", at, r.Key, len(r.Value))
	case strings.HasPrefix(r.Topic, "state") && r.Value == nil:
		return fmt.Sprintf("%s %c tombstone of %v attempt and visit %x", at, r.Key[0], txn.ID(r.Key[1:17]), r.Key[17:])
	case strings.HasPrefix(r.Topic, "state"):
		return fmt.Sprintf("%s %c of %v attempt and visit %x", at, r.Key[0], txn.ID(r.Key[1:17]), r.Key[17:])
	case strings.HasPrefix(r.Topic, "storage"):
		m = &rkcyv1.Change{}
		_ = proto.Unmarshal(r.Value, m)
		c := m.(*rkcyv1.Change)
		if c.GetOutcomes() != nil {
			return at + " outcome records"
		}
		if p := c.GetPending(); p != nil {
			id, _ := txnstate.IDFromBytes(p.GetTxnId()) // the cancellation of a stored call has none
			return fmt.Sprintf("%s pending %v %q %q, visit %d, ended %v",
				at, id, p.GetKey(), p.GetName(), p.GetNext().GetVisit().GetVisit(), p.GetNext() == nil)
		}
		return fmt.Sprintf("%s change of %s version %d by %v attempt %d visit %d",
			at, c.GetKey(), c.GetAfter().GetVersion(), txn.ID(c.GetTxnId()), c.GetAttempt(), c.GetVisit())
	case strings.HasPrefix(r.Topic, "process"):
		_ = proto.Unmarshal(r.Value, m)
		if v := m.(*rkcyv1.ProcessRecord).GetVisit(); v != nil {
			return fmt.Sprintf("%s visit %d of %v attempt %d key check %v",
				at, v.GetVisit(), txn.ID(v.GetTxn().GetId()), v.GetAttempt(), v.GetCheckIdempotency())
		}
		if m.(*rkcyv1.ProcessRecord).GetMarker() == nil {
			return fmt.Sprintf("%s %v", at, m)
		}
		k := m.(*rkcyv1.ProcessRecord).GetMarker()
		return fmt.Sprintf("%s marker of %v attempt %d commit %v", at, txn.ID(k.GetTxnId()), k.GetAttempt(), k.GetCommit())
	}
	return at
}

func (br *simBrokers) truncate() {
	for _, t := range br.truncations {
		br.start[t.tp] = max(br.start[t.tp], t.before)
	}
	br.truncations = nil
}

// fetch returns records from all partitions of an engine, interleaved at random but in order within
// each partition.
func (cl *simCluster) fetch(e *Engine, calm bool) (inputs []*message) {
	var queues [][]logrecord.Record
	for _, p := range e.env.sorted {
		records := cl.sim.brokers.read(p.tp, p.next)
		if !calm && len(records) > 0 {
			records = records[:cl.sim.rng.IntN(len(records)+1)]
			for n := len(records); n > 0 && records[n-1].Next() == records[n-1].Offset; n = len(records) {
				records = records[:n-1] // an aggregated record is fetched whole or not at all
			}
		}
		if len(records) > 0 {
			queues = append(queues, records)
		}
	}
	for len(queues) > 0 {
		i := cl.sim.rng.IntN(len(queues))
		inputs = append(inputs, e.decoder.decode(queues[i][0]))
		queues[i] = queues[i][1:]
		if len(queues[i]) == 0 {
			queues = slices.Delete(queues, i, i+1)
		}
	}
	return inputs
}

// batch makes a worker process its input and then commit, possibly with a crash before or after the
// commit. It reports whether the worker did anything.
func (cl *simCluster) batch(w *simWorker, calm bool) bool {
	e := w.engine
	cl.sim.chooseRouting(e)
	if !calm {
		cl.dropRuns(e)
	}
	inputs := cl.fetch(e, calm)
	for _, r := range w.direct {
		if in := e.decoder.decode(r); in != nil && in.part.concern.Retired == nil && !e.env.logRouting {
			if in.visit != nil && in.err == nil && r.Sequence%2 == 0 { // the edge is in the worker's process
				in = handedOver(e, r)
				defer wantOriginal(cl.sim.t, in.request, r)
			}
			in.submission = &Submission{Record: r}
			inputs = slices.Insert(inputs, cl.sim.rng.IntN(len(inputs)+1), in)
		}
	}
	w.direct = nil
	cl.read(w, slices.Concat(inputs, cl.sim.relays.receive(e)), calm)
	cl.call(w, calm)
	if len(e.dispatcher.queue) > 0 && cl.sim.rng.IntN(4) > 0 { // otherwise the relayed records follow the log
		e.dispatcher.processQueue()
		cl.recordAttempts(e)
	}
	last := map[*partition]int64{}
	for _, in := range inputs {
		if cl.stopsAt(e, in, last) {
			continue
		}
		cl.dropNumbers(e, in)
		cl.sim.brokers.loss.lose(cl.sim, in)
		if o := in.other.GetOutcome(); o != nil && cl.sim.bugs.bareOutcomes {
			o.Markers = nil
		}
		if cl.sim.bugs.runningKeysOff {
			for _, key := range in.part.keys.running.Keys() {
				in.part.keys.running.End(key)
			}
		}
		if !calm && cl.sim.rng.IntN(40) == 0 { // the batch fills up, so visits and markers go through the log
			// Without the headroom, even the simulation's small transactions are split.
			left := cl.sim.rng.IntN(200)
			e.env.cfg.disabled = cl.sim.bugs.disabled
			if left%4 > 0 {
				e.env.cfg.disabled = failpointtest.With(e.env.cfg.disabled, failpoint.Headroom)
			}
			e.out.bytes = max(e.out.bytes, e.env.cfg.limits.full()-e.env.cfg.headroom()-left)
		}
		e.dispatcher.process(in)
		cl.recordAttempts(e)
		if db := cl.sim.database; cl.sim.table && !db.held && !db.late {
			lookUp := func(keys []string) KeyLookup { return cl.lookUpKeys(keys, calm) }
			for e.runLoads(testDatabase{rows: db.rows, calls: &db.calls, unreadable: db.unreadable, cause: db.cause, lookUp: lookUp}) {
				e.executor.drain()
				cl.recordAttempts(e)
			}
		}
		if in.submission != nil && !in.declined {
			w.taken = append(w.taken, in.submission)
		}
	}
	e.dispatcher.processQueue()
	cl.recordAttempts(e)
	if cl.died(w) {
		return true
	}
	if w.flight != nil {
		if !calm && cl.sim.rng.IntN(3) == 0 {
			return true // keep building the batch while the previous one is in flight
		}
		if cl.land(w, calm) {
			return true
		}
	}
	cl.forgetCalls(e)
	cl.sim.programs.forgetWakes(e)
	e.tick()
	cl.recordAttempts(e)
	if cl.died(w) {
		return true
	}
	cl.permitReport(w, calm)
	b := e.finish(calm || cl.sim.rng.IntN(4) == 0)
	_, relayed := e.dispatcher.endBatch()
	b.Submissions, w.taken = append(w.taken, relayed...), nil
	cl.sim.answerEarly(b)
	if b.IsEmpty() && len(b.StateRecords) == 0 && b.Report == nil {
		e.commit()
		cl.sim.edge.acknowledge(b)
		return (e.loader.fetches > 0 || len(e.loader.callLoads) > 0) && !cl.sim.database.held
	}
	w.flight = b
	if calm || cl.sim.rng.IntN(2) == 0 {
		cl.land(w, calm)
	} else {
		cl.sim.say("a commit is under way")
	}
	return true
}

func (s *sim) run(events int) {
	s.cluster.rebalance(true)
	for s.clock = range events {
		if s.programs != nil && s.clock == s.programs.recoverAt && s.clock > 0 {
			s.programs.recoverFromCut()
		}
		s.edge.giveUp(false)
		s.disturb()
		if s.edge.polls {
			s.edge.requestPosition()
		}
		s.now = s.now.Add(time.Duration(s.rng.IntN(20)) * time.Millisecond)
		switch n := s.rng.IntN(100); {
		case n < 30:
			s.edge.submit()
		case n < 90:
			w := s.cluster.workers[s.rng.IntN(len(s.cluster.workers))]
			s.cluster.adopt(w, false)
			s.cluster.batch(w, false)
			if !s.cluster.slowSender || w != s.cluster.workers[0] || s.clock%slowSenderPeriod >= slowSenderPeriod*4/5 {
				s.cluster.deliver(w.out, w, 1+s.rng.IntN(12))
			}
			if len(s.cluster.zombies) > 0 {
				s.cluster.deliver(s.cluster.zombies[s.rng.IntN(len(s.cluster.zombies))], nil, 1+s.rng.IntN(6))
			}
		case n < 94:
			s.database.persist(false)
		case n == 95 && s.moving.on:
			s.repartition()
		case n < 98:
			s.edge.interfere()
		default:
			s.brokers.disturbOffsets()
			s.cluster.rebalance(false)
		}
		if s.rng.IntN(200) == 0 {
			s.cluster.changeJournal(s.cluster.workers[s.rng.IntN(len(s.cluster.workers))])
		}
		if s.clock%7 == 0 {
			s.cluster.catchUp(s.cluster.workers[s.clock/7%len(s.cluster.workers)])
		}
		if s.scheduled != nil && s.database.callWindowMs != 0 && s.clock%4 == 0 { // only then are calls evicted
			s.database.persist(false)
		}
		s.cluster.follow()
		s.cluster.stray(false)
		s.cluster.landReports(s.rng.IntN(2))
		if s.clock%50 == 49 {
			s.edge.redriveAgain()
		}
	}
	s.brokers.loss.resolve(s)
	s.edge.giveUp(true)
	s.setClocks(0)
	s.cluster.stray(true)
	// Stop injecting faults, and run until the system is idle.
	s.cluster.rebalance(true)
	// Let some compensations keep failing so that their sagas get stuck. A compensation that fails
	// as unavailable would be retried forever.
	maps.DeleteFunc(s.edge.reluctant, func(id txn.ID, code errcode.Code) bool { return code == errcode.Unavailable || id[15]%2 == 0 })
	s.rest()
	s.edge.askAgain()
	s.rest()
	s.ledger.checkConserved()
	clear(s.edge.reluctant)
	for s.rest(); s.edge.retryStuck(); s.rest() {
	}
	for _, w := range s.cluster.workers {
		for _, p := range w.engine.env.sorted {
			for _, key := range p.keys.running.Keys() {
				s.fail("idempotency key %s has no final outcome: %v", key, p.keys.running.Find(key))
			}
		}
	}
	s.now = s.now.Add(48*time.Hour + s.env.maxSkew + s.idempotency.customWindow) // let cancels and idempotency keys expire
	s.rest()
	s.database.persist(true)
	s.checkOutcomes()
}

// rest runs all workers until they are idle and no timer is scheduled.
func (s *sim) rest() {
	for _, z := range s.cluster.zombies {
		s.cluster.deliver(z, nil, -1)
	}
	s.cluster.zombies = nil
	for end, busy := s.clock+10_000, true; busy; {
		busy = false
		s.clock++
		s.now = s.now.Add(time.Second)
		s.skipIdleTime()
		s.cluster.landReports(-1)
		for _, w := range s.cluster.workers {
			busy = busy || len(w.restoring) > 0
			s.cluster.deliver(w.out, w, -1)
			s.cluster.adopt(w, true)
			busy = s.cluster.batch(w, true) || busy
			for _, p := range w.engine.env.sorted {
				busy = busy || p.timers.Next() != nil || p.hasStoredCalls()
			}
		}
		busy = busy || len(s.cluster.lateReports) > 0
		if (end-s.clock)%50 == 0 {
			s.database.persist(true) // delayed transactions wait while too many changes are unflushed
		}
		if s.clock > end {
			s.fail("the system does not become idle")
		}
	}
}

// retryStuck requests a retry of every stuck saga, and reports whether there was one. It abandons the sagas that
// keep halting, or whose built-in compensation keeps failing.
func (ed *simEdge) retryStuck() bool {
	var stuck []txn.ID
	hopeless := map[txn.ID]uint32{}
	for _, w := range ed.sim.cluster.workers {
		for _, p := range w.engine.env.sorted {
			for at := range p.timers.All() {
				id := txn.ID(at.Visit.GetTxn().GetId())
				stuck = append(stuck, id)
				if ed.retried[id] >= 2 && (txnstate.IsHalted(at.Visit) || ed.sim.ledger != nil) {
					hopeless[id] = at.Visit.GetAttempt()
				}
			}
		}
	}
	slices.SortFunc(stuck, func(a, b txn.ID) int { return bytes.Compare(a[:], b[:]) })
	for _, id := range stuck {
		ed.retried[id]++
		if ed.retried[id] > 5 {
			ed.sim.fail("saga %v stays stuck: %v", id, ed.txns[id].last)
		}
		ed.broadcast(&rkcyv1.ProcessRecord{
			Kind: &rkcyv1.ProcessRecord_Retry{Retry: &rkcyv1.Retry{TxnId: id[:], AbandonAttempt: hopeless[id]}},
		})
	}
	return len(stuck) > 0
}

type list = enginetest.List
