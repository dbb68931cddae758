package engine

import (
	"bytes"
	"encoding/binary"
	"flag"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/engine/enginetest"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

var (
	simSeeds = flag.Int("sim.seeds", 150, "number of seeds that the simulation runs")
	simSeed  = flag.Uint64("sim.seed", 0, "run this seed only, and say what happens")
)

// The simulation runs the partition logic of several workers on a simulated
// log, one batch at a time, in an order that a seed decides: crashes at every point
// of a commit, partitions that move while others work, workers that do not know that
// theirs have moved, takeovers that die halfway or are overtaken by truncation, effects
// that arrive twice, late, in another order or not at all, a database that
// lags or is away, caches that hold next to nothing. sim_journal_test.go has journals and
// takeovers, sim_check_test.go says what must hold in the end.
//
// The instances are lists: a transaction appends its id to some, reads, makes
// and deletes others, so no two states of an instance are alike.

// unappend is the compensation of Append, which the simulation may refuse.
func (s *sim) unappend() concern.Command {
	return concern.Command{
		Name: "Unappend", NewPayload: enginetest.NewList, NewResult: enginetest.NewList,
		Run: func(ctx concern.Context, instance, _ proto.Message) (proto.Message, error) {
			l, id := instance.(*list), ctx.TxnID()
			s.undos = append(s.undos, id)
			if s.unwilling != nil {
				if err := s.unwilling(id); err != nil {
					return nil, err
				}
			}
			at := slices.Index(l.GetPaths(), id.String())
			if at < 0 {
				return nil, txn.Errorf(errcode.FailedPrecondition, "%v is not in the list", id)
			}
			l.Paths[at] = "-" + id.String() // no state comes back
			return &list{}, nil
		},
	}
}

type sim struct {
	unreadable string // the Concern whose instances cannot be loaded

	// Direct reads checked at responses, and what shows that the check would notice.
	directReads, directWaits         int
	readsPastLocks, readsPastCommits bool
	t                                *testing.T
	rng                              *rand.Rand
	verbose                          bool

	partitions  int32
	coordinator int // index of the Concern that remembers idempotency keys
	keys        int
	log         map[record.TopicPartition][]record.Record
	start       map[record.TopicPartition]int64 // log start after DeleteRecords
	journals    map[record.TopicPartition][]journaled
	offsets     map[record.TopicPartition]Checkpoint // the group's offsets, as if they held whole checkpoints
	writers     uint64
	lanes       map[record.TopicPartition]*simLane // of the edge
	database    map[string]*rkcyv1.Instance        // concern/key
	applied     map[record.TopicPartition]record.AppliedOffset
	history     map[string][]state // concern/key -> committed states
	// feed has the changes of a storage partition, as they were committed.
	feed map[record.TopicPartition][]*rkcyv1.Change
	// zombies are effects that their worker has forgotten, and that arrive all the same.
	zombies []*simOutbox
	served  map[string]*Concern
	workers []*simWorker
	now     time.Time
	clock   int // counts events, for real-time order
	// generation of the consumer group, and what it gives to whom.
	generation int
	deal       map[*simWorker][]record.TopicPartition
	// truncations that were asked for and have not happened yet.
	truncations []truncation

	stateRecords int
	txns         map[txn.ID]*simTxn
	order        []*simTxn // in order of submission
	redriven     []simRedriven
	stats        Stats

	idempotency simIdempotency
	// noRoute is a Concern that does not exist.
	noRoute string
	// unwilling, where set, may refuse a compensation; undos are those that were
	// asked for.
	unwilling func(txn.ID) error
	undos     []txn.ID
	// sagas says that there are some, and that instances are not made and
	// deleted: what they appended to would be gone when it is undone.
	sagas bool
	// reluctant sagas are not undone before the end of the run.
	reluctant map[txn.ID]errcode.Code
	parts     map[txn.ID]*simPart
	keyed     []*simTxn // with an idempotency key
	retried   map[txn.ID]int
	// plain leaves out sagas, keys, cancels, and what waits for a time.
	plain bool
	// moving: numbers of partitions change; see sim_repartition_test.go.
	moving simMoving
	// table: a test that drives engines by hand.
	table bool

	env simEnvironment

	// acceptedOff submits accepted work like any other, to show that the check would notice.
	acceptedOff bool

	sizes    simSizes
	provider simProvider
	strays   []*Call // of workers that are gone

	// Mechanisms switched off, to show that their absence is noticed.
	locksOff, runningKeysOff, snapshotMarkOff, stampsOff   bool
	sealOff, orderOff, numbersOff, gapsOff, earlyResponses bool
	// indirect: nothing comes without the log.
	indirect, overtakingOff                          bool
	readEpochsOff, positionsIgnoreLocks, requestsOff bool
	earlyCalls, forgetful                            bool
	// offsetsOnly resumes from the group offset instead of the state partition.
	offsetsOnly bool
	// bidsOff makes every bid for an epoch win.
	bidsOff bool
	lethal  simLethal
	// positionRequests have made the cuts 1, 2, …; knownReadEpoch is the last that an answer knew.
	positionRequests []simPositionRequest
	knownReadEpoch   uint64
	// readers: half of all transactions read one instance, also as sagas, which wait for no hold.
	readers bool
}

type truncation struct {
	tp     record.TopicPartition
	before int64
}

// simWorker is a member of the group. One whose generation is not the group's
// has not been told yet that others own its partitions.
type simWorker struct {
	engine     *Engine
	owns       []record.TopicPartition
	generation int
	restoring  []*simRestore
	// skew is how far its clock is ahead.
	skew time.Duration
	// flight is a batch that is on its way to the journal; the next one is built meanwhile.
	flight *Batch
	// direct came without the log, taken is what of it is in the batch being built.
	direct []record.Record
	taken  []*Submission
	// calls of other services are under way.
	calls []*Call
	// Of its journal, if it has one: where it is, who writes, and the next offset.
	journal record.TopicPartition
	writer  uint64
	next    int64
	out     *simOutbox
}

type simRestore struct {
	tp       record.TopicPartition
	restorer *Restorer  // nil: has not been read
	from     Checkpoint // of the previous owner, after its tail
}

type simTxn struct {
	id            txn.ID
	steps         []txn.Step
	inputs        map[int]int // step -> step whose result is its payload
	submitted     int
	responseClock int
	responses     int
	response      *rkcyv1.Response // the first answer
	last          *rkcyv1.Response
	stuck         []*rkcyv1.Response // answers of a saga before its last

	saga      bool
	accepted  bool
	skips     map[int]simSkip // by step
	reversed  bool            // the planner's order of visits is undone
	notBefore time.Time
	key       string // idempotency key
	print     string
	plan      []*rkcyv1.VisitPlan
	// readEpoch is the last one before it, where it changed something.
	readEpoch uint64
	wrote     bool
	// Of a saga: what its visits changed, in order.
	parts []*simPart
}

// simSkip is a condition: the step is skipped if the result of another has
// paths, or if it has none.
type simSkip struct {
	from int
	set  bool
}

// simPart is what one visit of a saga changed. In the order of transactions it
// is one of its own.
type simPart struct {
	simTxn
	of            *simTxn
	visit         int
	at            string
	before, after *list
}

func (x *simTxn) uses(command string) bool {
	return slices.ContainsFunc(x.steps, func(s txn.Step) bool { return s.Command == command })
}

// lone reports whether all of it is a read of one instance, which may be
// answered twice.
func (x *simTxn) lone() bool {
	return !slices.ContainsFunc(x.steps, func(s txn.Step) bool {
		return s.Access == rkcyv1.Access_ACCESS_WRITE || s.Concern != x.steps[0].Concern || s.Key != x.steps[0].Key
	})
}

// state is a committed state of an instance; nil: it does not exist.
type state struct {
	by txn.ID
	is *list
}

var simConcerns = []string{"alpha", "beta"}

func processTopic(concern string) string { return "process." + concern }

func newSim(t *testing.T, seed uint64) *sim {
	s := &sim{
		t: t, rng: rand.New(rand.NewPCG(seed, 17)),
		log: map[record.TopicPartition][]record.Record{}, start: map[record.TopicPartition]int64{},
		lanes: map[record.TopicPartition]*simLane{}, journals: map[record.TopicPartition][]journaled{}, offsets: map[record.TopicPartition]Checkpoint{},
		feed: map[record.TopicPartition][]*rkcyv1.Change{}, database: map[string]*rkcyv1.Instance{},
		applied: map[record.TopicPartition]record.AppliedOffset{}, served: map[string]*Concern{},
		history: map[string][]state{}, txns: map[txn.ID]*simTxn{}, parts: map[txn.ID]*simPart{}, reluctant: map[txn.ID]errcode.Code{}, retried: map[txn.ID]int{}, now: time.UnixMilli(1_000_000),
		provider: simProvider{payments: map[string]*simPayment{}},
	}
	s.partitions = int32(1 + s.rng.IntN(3))
	s.keys = 1 + s.rng.IntN(5)
	s.stateRecords = 20 + s.rng.IntN(60)
	if s.rng.IntN(3) == 0 {
		s.stateRecords = 1 << 30
	}
	for _, c := range simConcerns {
		def := enginetest.ListDefinition(c)
		def.Commands = append(append(def.Commands, s.unappend()), s.payments()...)
		set, err := NewCommandSet(def)
		if err != nil {
			t.Fatal(err)
		}
		s.served[processTopic(c)] = &Concern{Commands: set, Topics: Topics{
			Process: processTopic(c), State: "state." + c, Storage: "storage." + c, DeadLetter: "error." + c, Journal: "journal." + c,
		}}
		for k := range s.keys {
			l := &list{Value: []byte(simKey(k))}
			s.database[c+"/"+simKey(k)] = &rkcyv1.Instance{Value: s.marshal(l), Version: 1}
			s.history[c+"/"+simKey(k)] = []state{{is: l}}
		}
	}
	s.sagas = s.rng.IntN(2) == 0
	s.unwilling = func(id txn.ID) error {
		if code, is := s.reluctant[id]; is {
			return txn.Errorf(code, "not now")
		}
		return nil
	}
	for range 1 + s.rng.IntN(3) {
		s.workers = append(s.workers, &simWorker{out: &simOutbox{}})
	}
	return s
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
	if s.moving.on {
		return s.topic(concern), record.PartitionFor([]byte(key), s.count(concern)), nil
	}
	return processTopic(concern), int32(key[len(key)-1]-'0') % s.partitions, nil
}

// IdempotencyCoordinator implements txnplan.Router.
func (s *sim) IdempotencyCoordinator() string { return simConcerns[s.coordinator] }

func (s *sim) newEngine() *Engine {
	unflushedBytes := int64(1 << 30)
	if s.rng.IntN(8) == 0 && !s.table {
		unflushedBytes = int64(s.rng.IntN(6000))
	}
	e := New(Config{
		limits: s.sizes.limits, sizesOff: s.sizes.off,
		Concerns: s.served, ResponseTopic: "response", Router: s, CacheBytes: int64(s.rng.IntN(4000)),
		StateRecords: s.stateRecords, Logger: slog.New(slog.DiscardHandler), locksOff: s.locksOff, overtakingOff: s.overtakingOff, readEpochsOff: s.readEpochsOff,
		IdempotencyWindow: s.idempotency.window, IdempotencyFilterBytes: 8, keyLookupsOff: s.idempotency.lookupsOff, keyBoundsOff: s.idempotency.boundsOff,
		evictUnflushedKeys: s.idempotency.evictUnflushed, SaveCheckpoint: s.saveCheckpoint,
	})
	e.env.retired, e.env.cfg.UnflushedBytes = s.moving.retired, unflushedBytes // which may be 0
	return e
}

func (s *sim) say(format string, args ...any) {
	if s.verbose {
		s.t.Logf("%5d "+format, append([]any{s.clock}, args...)...)
	}
}

// append adds records to the log, and returns the offset of the last one in each partition.
func (s *sim) append(records []record.Record) map[record.TopicPartition]int64 {
	last := map[record.TopicPartition]int64{}
	for _, r := range records {
		tp := record.TopicPartition{Topic: r.Topic, Partition: r.Partition}
		r.Offset, r.Time = s.end(tp), s.now
		if s.verbose {
			for _, one := range r.Split() {
				s.say("  %s (writer %x, number %d)", describeRecord(one), r.Writer, r.Sequence)
			}
		}
		last[tp] = r.Offset
		s.log[tp] = append(s.log[tp], r)
		s.env.recent = append(s.env.recent, r)
		if r.Topic == "response" {
			for _, one := range r.Split() {
				s.respond(one.Value)
			}
		}
	}
	return last
}

// remember notes a change that was committed.
func (s *sim) remember(r record.Record) {
	concern, _, _ := strings.Cut(strings.TrimPrefix(r.Topic, "storage."), ".")
	c := &rkcyv1.Change{}
	s.unmarshal(r.Value, c)
	if c.GetIdempotency() != nil {
		return
	}
	tp := record.TopicPartition{Topic: r.Topic, Partition: r.Partition}
	s.feed[tp] = append(s.feed[tp], c)
	if c.GetTxnId() == nil { // a relation update
		return
	}
	s.checkPosition(r, c)
	at := concern + "/" + c.GetKey()
	s.checkExtras(at, c)
	st := state{by: txn.ID(c.GetTxnId())}
	if c.GetAfter().GetVersion() > 0 {
		st.is = &list{}
		s.unmarshal(c.GetAfter().GetValue(), st.is)
	}
	if x := s.txns[st.by]; x != nil && x.saga {
		if slices.ContainsFunc(x.parts, func(p *simPart) bool { return p.visit == int(c.GetVisit()) }) {
			s.fail("visit %d of saga %v took effect twice", c.GetVisit(), x.id)
		}
		part := &simPart{of: x, visit: int(c.GetVisit()), at: at, after: st.is}
		if states := s.history[at]; len(states) > 0 {
			part.before = states[len(states)-1].is
		}
		part.id, part.submitted, part.readEpoch, part.wrote = x.id, x.submitted, c.GetReadEpoch(), true
		part.id[0] ^= byte(c.GetVisit() + 1) //nolint:gosec // few visits
		x.parts = append(x.parts, part)
		s.parts[part.id] = part
		st.by = part.id
	} else if x != nil {
		if x.wrote && x.readEpoch != c.GetReadEpoch() {
			s.fail("%v lies on both sides of a cut", x.id)
		}
		x.readEpoch, x.wrote = c.GetReadEpoch(), true
	}
	s.history[at] = append(s.history[at], st)
}

func (s *sim) end(tp record.TopicPartition) int64 { return int64(len(s.log[tp])) }

// read returns the records from an offset on, those of packs by themselves.
func (s *sim) read(tp record.TopicPartition, from int64) []record.Record {
	var out []record.Record
	for _, r := range s.log[tp][min(max(from, s.start[tp]), s.end(tp)):] {
		out = append(out, r.Split()...)
	}
	return out
}

func (s *sim) respond(value []byte) {
	r := &rkcyv1.Response{}
	s.unmarshal(value, r)
	s.knownReadEpoch = max(s.knownReadEpoch, r.GetReadEpoch())
	if r.GetPartition() != nil {
		s.positionRequests[binary.BigEndian.Uint64(r.GetTxnId()[8:])-1].response = r
		return
	}
	x := s.txns[txn.ID(r.GetTxnId())]
	same := func(other *rkcyv1.Response) bool { return proto.Equal(r, other) }
	if !s.table && (same(x.response) || same(x.last) || slices.ContainsFunc(x.stuck, same)) {
		return // it was sent again
	}
	x.last = r
	switch {
	case r.GetOriginalTxnId() == nil && r.GetError().GetDetails()[errdetail.Saga] == errdetail.SagaStuck:
		x.stuck = append(x.stuck, r)
		if s.table {
			break
		}
		s.say("stuck %v", x.id)
		return
	case r.GetError() == nil && r.GetOriginalTxnId() == nil && s.now.Add(s.env.maxSkew).Before(x.notBefore):
		s.fail("%v ran before its time", x.id)
	}
	if x.responses++; x.responses > 1 {
		return
	}
	x.responseClock, x.response = s.clock, r
	s.say("answer %v %v", x.id, r.GetError().GetCode())
}

// describeRecord says what a record is, for whoever follows a seed.
func describeRecord(r record.Record) string {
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
		if c.GetIdempotency() != nil {
			return at + " idempotency records"
		}
		return fmt.Sprintf("%s change of %s version %d by %v attempt %d visit %d", at, c.GetKey(), c.GetAfter().GetVersion(), txn.ID(c.GetTxnId()), c.GetAttempt(), c.GetVisit())
	case strings.HasPrefix(r.Topic, "process"):
		_ = proto.Unmarshal(r.Value, m)
		if v := m.(*rkcyv1.ProcessRecord).GetVisit(); v != nil {
			return fmt.Sprintf("%s visit %d of %v attempt %d claim %v", at, v.GetVisit(), txn.ID(v.GetTxn().GetId()), v.GetAttempt(), v.GetCheckIdempotency())
		}
		if m.(*rkcyv1.ProcessRecord).GetMarker() == nil {
			return fmt.Sprintf("%s %v", at, m)
		}
		k := m.(*rkcyv1.ProcessRecord).GetMarker()
		return fmt.Sprintf("%s marker of %v attempt %d commit %v", at, txn.ID(k.GetTxnId()), k.GetAttempt(), k.GetCommit())
	}
	return at
}

func (s *sim) truncate() {
	for _, t := range s.truncations {
		s.start[t.tp] = max(s.start[t.tp], t.before)
	}
	s.truncations = nil
}

// fetch takes records of all partitions of a worker, each in order.
func (s *sim) fetch(e *Engine, calm bool) (inputs []*message) {
	var queues [][]record.Record
	for _, p := range e.env.sorted {
		records := s.read(p.tp, p.next)
		if !calm && len(records) > 0 {
			records = records[:s.rng.IntN(len(records)+1)]
			for n := len(records); n > 0 && records[n-1].Next() == records[n-1].Offset; n = len(records) {
				records = records[:n-1] // those of a pack are worked on together
			}
		}
		if len(records) > 0 {
			queues = append(queues, records)
		}
	}
	for len(queues) > 0 {
		i := s.rng.IntN(len(queues))
		inputs = append(inputs, e.decoder.decode(queues[i][0]))
		if queues[i] = queues[i][1:]; len(queues[i]) == 0 {
			queues = slices.Delete(queues, i, i+1)
		}
	}
	return inputs
}

// batch lets a worker work on what its partitions have, and then commits,
// crashes before the commit, or crashes after it.
func (s *sim) batch(w *simWorker, calm bool) bool {
	e := w.engine
	inputs := s.fetch(e, calm)
	for _, r := range w.direct {
		if in := e.decoder.decode(r); in != nil && in.part.concern.Retired == nil {
			in.submission = &Submission{Record: r}
			inputs = slices.Insert(inputs, s.rng.IntN(len(inputs)+1), in)
		}
	}
	w.direct = nil
	unavailable := !calm && s.rng.IntN(50) == 0
	load := func(p *partition, key string) {
		if unavailable || s.unreadable == p.concern.Commands.Definition.Name {
			e.loader.fail(p, key, txn.Errorf(errcode.Unavailable, "the database is away"))
		} else {
			e.loader.put(p, key, s.database[p.concern.Commands.Definition.Name+"/"+key])
		}
	}
	for _, in := range inputs {
		for _, ref := range e.loader.appendMissing(nil, in) {
			load(ref.part, ref.key)
		}
	}
	for _, ref := range e.missing(nil) {
		load(ref.part, ref.key)
	}
	e.begin(s.now.Add(w.skew), nil)
	s.lookUpKeys(e, inputs, calm)
	s.call(w, calm)
	last := map[*partition]int64{}
	for _, in := range inputs {
		if s.stopsAt(e, in, last) {
			continue
		}
		s.dropNumbers(e, in)
		if s.runningKeysOff {
			for _, key := range in.part.keys.running.Keys() {
				in.part.keys.running.End(key)
			}
		}
		if !calm && s.rng.IntN(40) == 0 { // the batch fills up, so visits and markers go through the log
			e.out.bytes = max(e.out.bytes, e.env.cfg.limits.full()-s.rng.IntN(200))
		}
		e.dispatcher.process(in)
		if in.submission != nil && !in.declined {
			w.taken = append(w.taken, in.submission)
		}
	}
	if s.died(w) {
		return true
	}
	if w.flight != nil {
		if !calm && s.rng.IntN(3) == 0 {
			return true // the batch grows
		}
		if s.land(w, calm) {
			return true
		}
	}
	s.forgetCalls(e)
	if e.tick(); s.died(w) {
		return true
	}
	b := e.finish(calm || s.rng.IntN(4) == 0)
	b.Submissions, w.taken = w.taken, nil
	if b.IsEmpty() && len(b.StateRecords) == 0 {
		e.commit()
		s.acknowledge(b)
		return false
	}
	w.flight = b
	if calm || s.rng.IntN(2) == 0 {
		s.land(w, calm)
	} else {
		s.say("a commit is under way")
	}
	return true
}

// persist is the storage worker: it moves a watermark by a few records.
func (s *sim) persist(all bool) {
	for _, c := range simConcerns {
		storage, last := s.persisting(c)
		for p := range s.countOf(storage, c) {
			tp := record.TopicPartition{Topic: storage, Partition: p}
			records := s.read(tp, s.applied[tp].Next)
			if !all && len(records) > 0 {
				records = records[:s.rng.IntN(len(records)+1)]
			}
			var numbers record.Sequence
			numbers.Begin(s.applied[tp].Number)
			for _, r := range records {
				if !numbers.Take(&r) {
					continue
				}
				change := &rkcyv1.Change{}
				s.unmarshal(r.Value, change)
				if change.GetIdempotency() != nil {
					s.storeKeys(tp, change)
					s.applied[tp] = record.AppliedOffset{Next: r.Next(), Number: r.Sequence}
					continue
				}
				at := c + "/" + change.GetKey()
				got, before := change.GetAfter().GetVersion(), s.database[at].GetVersion()
				again := got == 1 && s.txns[txn.ID(change.GetTxnId())].uses(txn.CommandDelete)
				if got != 0 && got != before+1 && !again && r.Offset >= s.moving.copied[tp] {
					s.fail("%s: version %d follows %d", at, got, before)
				}
				s.database[at] = change.GetAfter()
				s.applied[tp] = record.AppliedOffset{Next: r.Next(), Number: r.Sequence}
			}
			for _, w := range s.workers {
				if !last {
					break
				}
				w.engine.advance(record.TopicPartition{Topic: s.topic(c), Partition: p}, s.applied[tp].Number)
			}
		}
	}
}

func (s *sim) run(events int) {
	s.rebalance(true)
	for s.clock = range events {
		s.giveUp(false)
		s.disturb()
		s.now = s.now.Add(time.Duration(s.rng.IntN(20)) * time.Millisecond)
		switch n := s.rng.IntN(100); {
		case n < 30:
			s.submit()
		case n < 90:
			w := s.workers[s.rng.IntN(len(s.workers))]
			s.adopt(w, false)
			s.batch(w, false)
			s.deliver(w.out, w, 1+s.rng.IntN(12))
			if len(s.zombies) > 0 {
				s.deliver(s.zombies[s.rng.IntN(len(s.zombies))], nil, 1+s.rng.IntN(6))
			}
		case n < 94:
			s.persist(false)
		case n == 95 && s.moving.on:
			s.repartition()
		case n < 98:
			s.interfere()
		default:
			s.disturbOffsets()
			s.rebalance(false)
		}
		if s.rng.IntN(200) == 0 {
			s.changeJournal(s.workers[s.rng.IntN(len(s.workers))])
		}
		s.stray(false)
		if s.clock%50 == 49 {
			s.redriveAgain()
		}
	}
	s.giveUp(true)
	s.setClocks(0)
	s.stray(true)
	// Calm down: no more faults until nothing moves.
	s.rebalance(true)
	// Some sagas are stuck before the end, those that only wait for a database
	// cannot be.
	maps.DeleteFunc(s.reluctant, func(id txn.ID, code errcode.Code) bool { return code == errcode.Unavailable || id[15]%2 == 0 })
	s.rest()
	clear(s.reluctant)
	for s.rest(); s.retryStuck(); s.rest() {
	}
	for _, w := range s.workers {
		for _, p := range w.engine.env.sorted {
			for _, key := range p.keys.running.Keys() {
				s.fail("idempotency key %s has no final outcome: %v", key, p.keys.running.Find(key))
			}
		}
	}
	s.now = s.now.Add(48*time.Hour + s.env.maxSkew + s.idempotency.customWindow) // cancels and keys are forgotten
	s.rest()
	for range 1 + len(s.moving.retired) {
		s.persist(true)
	}
}

// rest lets all workers go on until nothing moves and nothing waits for its
// time.
func (s *sim) rest() {
	for _, z := range s.zombies {
		s.deliver(z, nil, -1)
	}
	s.zombies = nil
	for end, busy := s.clock+10_000, true; busy; {
		busy = false
		s.clock++
		s.now = s.now.Add(time.Second)
		s.skipIdleTime()
		for _, w := range s.workers {
			busy = busy || len(w.restoring) > 0
			s.deliver(w.out, w, -1)
			s.adopt(w, true)
			busy = s.batch(w, true) || busy
			for _, p := range w.engine.env.sorted {
				busy = busy || p.timers.Next() != nil
			}
		}
		if (end-s.clock)%50 == 0 {
			s.persist(true) // delayed transactions wait while too many changes do
		}
		if s.clock > end {
			s.fail("the system does not come to rest")
		}
	}
}

// retryStuck asks for a retry of every saga that is stuck, and reports whether
// there was one.
func (s *sim) retryStuck() bool {
	var stuck []txn.ID
	for _, w := range s.workers {
		for _, p := range w.engine.env.sorted {
			for at := range p.timers.All() {
				stuck = append(stuck, txn.ID(at.Visit.GetTxn().GetId()))
			}
		}
	}
	slices.SortFunc(stuck, func(a, b txn.ID) int { return bytes.Compare(a[:], b[:]) })
	for _, id := range stuck {
		if s.retried[id]++; s.retried[id] > 5 {
			s.fail("saga %v stays stuck: %v", id, s.txns[id].last)
		}
		s.broadcast(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Retry{Retry: &rkcyv1.Retry{TxnId: id[:]}}})
	}
	return len(stuck) > 0
}

type list = enginetest.List
