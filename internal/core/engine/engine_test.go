package engine

import (
	"cmp"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/saga"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	"github.com/rocketcycle/rocketcycle/internal/testkit/txntest"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// table is a test rig in which engines are driven by hand. The Concerns alpha and beta have one
// partition each, on separate engines, so visits between them go through the log.
type table struct {
	*sim
	engines map[string]*simWorker // by Concern
	clock   int64
	// sequence is the sequence number of the last request.
	sequence uint64
}

// tableEdge is the writer id of a table's requests. Its lowest bits denote an edge.
const tableEdge = 1

func newTable(t *testing.T) *table {
	t.Helper()
	x := &table{sim: newSim(t, 1), engines: map[string]*simWorker{}}
	x.partitions, x.table, x.rejectUndo = 1, true, nil
	x.cluster.workers = nil
	for _, c := range simConcerns {
		for _, key := range []string{"k0", "k1"} {
			raw, err := proto.Marshal(&list{Value: []byte(key)})
			if err != nil {
				t.Fatal(err)
			}
			x.database.rows[c+"/"+key] = &rkcyv1.Instance{Value: raw, Version: 1}
		}
		w := &simWorker{owns: []logrecord.TopicPartition{{Topic: processTopic(c)}}, out: &simOutbox{}}
		x.engines[c] = w
		x.cluster.workers = append(x.cluster.workers, w)
		x.cluster.restore(w)
	}
	return x
}

// request holds the options of a transaction.
type request struct {
	timeout   time.Duration // default: an hour
	saga      bool
	notBefore time.Time
	accepted  bool
	busy      bool // ReplyTo.busy
	asksAgain bool // ReplyTo.asks_again
	live      rkcyv1.LiveRun
	caller    txn.Caller
	// guarded and restricted are as in Transaction.
	guarded, restricted bool
	// key is the idempotency key, and the other field is the request's fingerprint.
	key, print string
	redrive    *rkcyv1.RedriveAttempt
	// repeatOnly and closes are as in Idempotency.
	repeatOnly, closes bool
	// require is a precondition on the subject of the transaction.
	require *txn.Precondition
}

// send submits a script as an isolated transaction.
func (x *table) send(timeout time.Duration, lines ...string) *simTxn {
	return x.submitAs(request{timeout: timeout}, lines...)
}

// submitAs submits a script.
func (x *table) submitAs(r request, lines ...string) *simTxn {
	id := x.nextID()
	s := x.submitCall(r, script(id, r.saga, lines...))
	for _, line := range lines {
		s.steps = append(s.steps, parseLine(id, line).Step)
	}
	return s
}

// nextID returns the id of the next transaction. Later transactions are younger.
func (x *table) nextID() txn.ID { return txn.ID{14: byte((x.clock + 1) >> 8), 15: byte(x.clock + 1)} }

// submitCall submits a command or a function.
func (x *table) submitCall(r request, call txn.Step) *simTxn {
	s := &simTxn{id: x.nextID()}
	x.clock++
	if r.closes {
		call = lookupStep()
	}
	call.NotBefore, call.Precondition = r.notBefore, r.require
	t := x.build(s.id, call, cmp.Or(r.timeout, time.Hour))
	x.edge.txns[s.id], t.Accepted, t.ReplyTo.Busy = s, r.accepted, r.busy
	t.Live = r.live
	t.ReplyTo.AsksAgain = r.asksAgain
	txnstate.SetCaller(t, r.caller)
	t.Guarded, t.Restricted = r.guarded, r.restricted
	if r.key != "" {
		topic, partition, _ := x.Route(x.IdempotencyCoordinator(), txnstate.CoordinatorKey(r.key))
		t.Idempotency = &rkcyv1.Idempotency{
			Key: r.key, Fingerprint: []byte(r.print), Coordinator: &rkcyv1.Participant{Topic: topic, Partition: partition},
			Redrive: r.redrive, RepeatOnly: r.repeatOnly, Closes: r.closes,
		}
		x.deliver(txnstate.FirstVisit(t, "", x))
		return s
	}
	x.deliver(startNearFirstCall(t, x.functions, x))
	return s
}

// build returns a transaction as an edge would submit it.
func (x *table) build(id txn.ID, call txn.Step, timeout time.Duration) *rkcyv1.Transaction {
	t, err := txntest.NewTransaction(id, call, x.now, x.now.Add(timeout))
	if err != nil {
		x.t.Fatal(err)
	}
	t.ReplyTo = &rkcyv1.ReplyTo{}
	return t
}

// startNearFirstCall returns the first visit of t. A function starts where a partition key would put it: in the
// partition of the first call of a saga, or of the lowest of the instances that a transaction calls before it needs a
// result. The function runs once more to find that partition.
func startNearFirstCall(t *rkcyv1.Transaction, functions txnfunc.Set, router txnstate.Router) *rkcyv1.Visit {
	v := txnstate.FirstVisit(t, "", router)
	var calls []*rkcyv1.Step
	if txnstate.IsSaga(t) {
		calls = functions.RunSaga(v).Calls
	} else if t.GetCall().GetFunction() != "" {
		calls = functions.Run(v, nil).Calls
		slices.SortFunc(calls, txnstate.CompareInstances)
	}
	if i := slices.IndexFunc(calls, func(s *rkcyv1.Step) bool { return s.GetCommand() != "" }); i >= 0 {
		v.Target = txnstate.Place(calls[i].GetConcern(), calls[i].GetKey())
	}
	return v
}

// deliver appends a visit to the log as a new request of an edge.
func (x *table) deliver(v *rkcyv1.Visit) {
	concern, key := txnstate.Destination(v, x)
	topic, partition, _ := x.Route(concern, key)
	x.sequence++
	x.brokers.append([]logrecord.Record{{
		Topic: topic, Partition: partition, Writer: tableEdge, Sequence: x.sequence, Key: []byte(key),
		Value: x.marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: v}}),
	}})
}

// sendToBoth appends a record to the process partitions of both Concerns.
func (x *table) sendToBoth(r *rkcyv1.ProcessRecord) {
	for _, c := range simConcerns {
		x.brokers.append([]logrecord.Record{{Topic: processTopic(c), Value: x.marshal(r)}})
	}
}

func (x *table) cancel(s *simTxn) {
	x.sendToBoth(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Cancel{
		Cancel: &rkcyv1.Cancel{TxnId: s.id[:], ExpiresMs: x.now.Add(2 * time.Hour).UnixMilli()},
	}})
}

func (x *table) retry(s *simTxn) {
	x.sendToBoth(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Retry{Retry: &rkcyv1.Retry{TxnId: s.id[:]}}})
}

// again appends a duplicate of the last record in the process log of a Concern.
func (x *table) again(concern string) {
	x.t.Helper()
	records := x.brokers.read(logrecord.TopicPartition{Topic: processTopic(concern)}, 0)
	if len(records) == 0 {
		x.t.Fatal("the log is empty")
	}
	last := records[len(records)-1:]
	if !isNumbered(&last[0]) {
		x.t.Fatal("the last record has no sequence number, so its copy would not be a duplicate")
	}
	x.brokers.append(last)
}

// restAll runs both engines until they are idle, advancing the clock to each scheduled timer.
func (x *table) restAll() {
	x.t.Helper()
	for range 10_000 {
		x.rest()
		next := int64(never)
		for _, c := range simConcerns {
			p := x.part(c)
			if p != nil && p.timers.Next() != nil {
				next = min(next, p.timers.Next().DueMs)
			}
			if p != nil && p.hasStoredCalls() {
				x.database.persistEverything()
				next = min(next, max(p.timers.Cursor().DueMs, p.calls.queryMs, p.calls.pageMs))
			}
		}
		if next == never {
			return
		}
		x.now = time.UnixMilli(max(next, x.now.UnixMilli()))
	}
	x.t.Fatal("the engines do not become idle")
}

// paths returns the number of times that a transaction appears in the committed state of an
// instance.
func (x *table) paths(at string, s *simTxn) (n int) {
	states := x.checker.history[at]
	if len(states) == 0 {
		return 0
	}
	for _, path := range states[len(states)-1].is.GetPaths() {
		if path == s.id.String() {
			n++
		}
	}
	return n
}

func (x *table) wantPaths(s *simTxn, want int, at ...string) {
	x.t.Helper()
	for _, a := range at {
		if n := x.paths(a, s); n != want {
			x.t.Errorf("%v is in %s %d times, not %d", s.id, a, n, want)
		}
	}
}

// lastVisit returns the newest visit in the log of a Concern.
func (x *table) lastVisit(concern string) *rkcyv1.Visit {
	x.t.Helper()
	records := x.brokers.read(logrecord.TopicPartition{Topic: processTopic(concern)}, 0)
	for _, r := range slices.Backward(records) {
		p := &rkcyv1.ProcessRecord{}
		if err := proto.Unmarshal(r.Value, p); err != nil {
			x.t.Fatal(err)
		}
		if p.GetVisit() != nil {
			return p.GetVisit()
		}
	}
	x.t.Fatal("no visit in the log")
	return nil
}

func (x *table) work(concern string)     { x.cluster.batch(x.engines[concern], true) }
func (x *table) takeOver(concern string) { x.cluster.restore(x.engines[concern]) }

func (x *table) part(concern string) *partition {
	return x.engines[concern].engine.env.partitions[logrecord.TopicPartition{Topic: processTopic(concern)}]
}

func (x *table) rest() {
	for busy := true; busy; {
		busy = false
		for _, c := range simConcerns {
			busy = x.cluster.batch(x.engines[c], true) || busy
		}
	}
}

func (x *table) wantFree() {
	x.t.Helper()
	for _, c := range simConcerns {
		p := x.part(c)
		if p == nil {
			continue // another worker owns it
		}
		if p.locks.Entries() != 0 || p.locks.Holders() != 0 || liveState(p) != 0 {
			x.t.Errorf("%s: %d entries, %d lock holders, %d live state records are left",
				c, p.locks.Entries(), p.locks.Holders(), liveState(p))
		}
	}
}

// forget advances the clock until cancels and idempotency keys have expired.
func (x *table) forget() {
	x.flushKeys()
	x.now = x.now.Add(48 * time.Hour)
	x.restAll()
}

// batchOf makes an engine process only the next n records.
func (x *table) batchOf(concern string, n int) {
	w := x.engines[concern]
	tp := logrecord.TopicPartition{Topic: processTopic(concern)}
	next := x.part(concern).next
	whole := x.brokers.log[tp]
	seen := 0
	for i, r := range whole {
		if r.Offset >= next && r.Topic != "control" {
			seen++
			if seen > n {
				x.brokers.log[tp] = whole[:i]
				rest := slices.Clone(whole[i:])
				x.cluster.batch(w, true)
				if len(x.brokers.log[tp]) != i {
					x.t.Fatal("the batch wrote to its own partition")
				}
				x.brokers.log[tp] = append(x.brokers.log[tp], rest...)
				return
			}
		}
	}
	x.cluster.batch(w, true)
}

func wantCode(t *testing.T, s *simTxn, code errcode.Code) {
	t.Helper()
	if s.responses != 1 || s.response.GetError().GetCode() != code {
		t.Errorf("%d responses, %v; want one with code %v", s.responses, s.response, code)
	}
}

// An invalid visit aborts its transaction and releases its locks in other partitions.
func TestInvalidVisitAbortsItsTransaction(t *testing.T) {
	x := newTable(t)
	s := x.send(time.Minute, "alpha/k0 Append", "beta/k0 Append")
	x.work("alpha")
	if x.part("alpha").locks.Holders() != 1 {
		t.Fatal("no lock is held")
	}
	v := x.lastVisit("beta")
	v.Txn.Mode = 99
	v.Participants = append(v.Participants, &rkcyv1.Participant{}) // an invalid participant
	tp := logrecord.TopicPartition{Topic: processTopic("beta")}
	x.brokers.log[tp] = nil
	x.deliver(v)
	x.rest()
	wantCode(t, s, errcode.Internal)
	x.wantFree()
	if n := len(x.brokers.read(logrecord.TopicPartition{Topic: "error.beta"}, 0)); n != 1 {
		t.Errorf("%d records in the dead-letter topic", n)
	}
}

// A restored waiter that the new owner's program cannot run, for example because it lacks the
// command, gets an error when it would start.
func TestInvalidRestoredWaiterIsRejected(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*rkcyv1.SuspendedVisit)
		want   errcode.Code
	}{
		"command": {func(p *rkcyv1.SuspendedVisit) { p.Visit.Txn.Call.Command = "Gone" }, errcode.Unimplemented},
		"mode":    {func(p *rkcyv1.SuspendedVisit) { p.Visit.Txn.Mode = 99 }, errcode.Internal},
		"call":    {func(p *rkcyv1.SuspendedVisit) { p.Visit.Txn.Call = nil }, errcode.Internal},
	} {
		for _, late := range []bool{false, true} {
			t.Run(fmt.Sprint(name, late), func(t *testing.T) {
				x := newTable(t)
				x.send(time.Hour, "alpha/k0 Append", "beta/k0 Append")
				x.work("alpha")
				s := x.submitAs(request{timeout: time.Minute, accepted: !late && name != "command"}, "alpha/k0 Append")
				x.work("alpha")
				state := x.brokers.log[logrecord.TopicPartition{Topic: "state.alpha"}]
				for i := range state {
					record := &rkcyv1.StateRecord{}
					if err := proto.Unmarshal(state[i].Value, record); err != nil {
						t.Fatal(err)
					}
					if record.GetSuspendedVisit() != nil {
						c.change(record.GetSuspendedVisit())
						raw, err := proto.Marshal(record)
						if err != nil {
							t.Fatal(err)
						}
						state[i].Value = raw
					}
				}
				x.takeOver("alpha")
				if late {
					x.now = x.now.Add(2 * time.Minute)
					x.rest()
					if name == "command" {
						wantCode(t, s, errcode.DeadlineExceeded)
					} else {
						wantCode(t, s, errcode.Internal)
					}
					return
				}
				x.rest()
				wantCode(t, s, c.want)
				x.wantFree()
				if name != "command" { // it was accepted work
					x.wantDispositions("alpha", rkcyv1.Disposition_DISPOSITION_ABORTED)
				}
			})
		}
	}
}

// A deployment can turn a read-only command into a writing one while a visit waits for a shared lock.
func TestRestoredWaiterNeedsExclusiveLock(t *testing.T) {
	x := newTable(t)
	def := enginetest.ListDefinition("alpha")
	def.Commands[slices.IndexFunc(def.Commands, func(c rkcyimpl.Command) bool { return c.Name == "Append" })].ReadOnly = true
	old, err := datamodel.New(def)
	if err != nil {
		t.Fatal(err)
	}
	holder := x.send(time.Hour, "alpha/k0 Append", "beta/k0 Append <0")
	x.work("alpha")
	alpha := x.served[processTopic("alpha")]
	current := alpha.Model
	alpha.Model = old
	reader := x.send(time.Hour, "alpha/k0 Look", "beta/k1 Append <0")
	s := x.send(time.Hour, "alpha/k0 Append", "beta/k0 Append <0")
	x.work("alpha")
	alpha.Model = current
	x.takeOver("alpha")
	x.rest()
	for _, each := range []*simTxn{holder, reader, s} {
		wantCode(t, each, 0)
	}
	x.wantPaths(s, 1, "alpha/k0", "beta/k0")
	x.wantFree()
}

func TestStateRecordsAreCheckedOnReading(t *testing.T) {
	x := newTable(t)
	for _, rec := range []*rkcyv1.StateRecord{
		{},
		{Kind: &rkcyv1.StateRecord_Lock{Lock: &rkcyv1.Lock{TxnId: []byte("short")}}},
		{Kind: &rkcyv1.StateRecord_SuspendedVisit{SuspendedVisit: &rkcyv1.SuspendedVisit{}}},
	} {
		raw, err := proto.Marshal(rec)
		if err != nil {
			t.Fatal(err)
		}
		r := newRestorer(newPartition(logrecord.TopicPartition{}, x.served[processTopic("alpha")]), 0)
		if len(raw) == 0 {
			raw = []byte{0xf8, 1, 0} // an unknown field
		}
		if r.AddState(logrecord.Record{Key: []byte("k"), Value: raw}) == nil {
			t.Errorf("%v is accepted", rec)
		}
	}
}

// Each waiter expires at its own deadline, including after a takeover.
func TestWaitersExpire(t *testing.T) {
	for _, takeOver := range []bool{false, true} {
		x := newTable(t)
		holder := x.send(time.Hour, "alpha/k0 Append", "beta/k0 Append")
		x.work("alpha")
		late := []*simTxn{x.send(2*time.Second, "alpha/k0 Append"), x.send(time.Second, "alpha/k0 Append", "beta/k1 Append")}
		stays := x.send(time.Hour, "alpha/k0 Append")
		x.work("alpha")
		if takeOver {
			x.takeOver("alpha")
		}
		x.now = x.now.Add(1500 * time.Millisecond)
		x.work("alpha")
		wantCode(t, late[1], errcode.DeadlineExceeded)
		if late[0].responses != 0 {
			t.Error("ended too early")
		}
		if p := x.part("alpha"); p.locks.ExpiryMs() <= x.now.UnixMilli() || p.locks.ExpiryMs() > x.now.Add(time.Second).UnixMilli() {
			t.Errorf("the next expiry check is at %d; now is %d", p.locks.ExpiryMs(), x.now.UnixMilli())
		}
		x.now = x.now.Add(time.Minute)
		x.work("alpha")
		wantCode(t, late[0], errcode.DeadlineExceeded)
		if stays.responses != 0 {
			t.Error("ended before its deadline")
		}
		x.rest()
		wantCode(t, holder, 0)
		wantCode(t, stays, 0)
		x.wantFree()
	}
}

// A transaction visits one instance twice. A duplicate of the second visit has no effect, even on
// the next owner.
func TestDuplicateSecondVisitIsDropped(t *testing.T) {
	x := newTable(t)
	s := x.send(time.Hour, "alpha/k0 Append", "beta/k0 Append <0", "alpha/k0 Append <1", "beta/k1 Append <2")
	x.work("alpha")
	x.work("beta")
	second := x.lastVisit("alpha")
	if second.GetVisit() != 2 {
		t.Fatalf("visit %d", second.GetVisit())
	}
	records := x.brokers.read(logrecord.TopicPartition{Topic: processTopic("alpha")}, 0)
	again := records[len(records)-1:]
	x.work("alpha")
	x.brokers.append(again)
	x.takeOver("alpha")
	x.work("alpha")
	if n := x.engines["alpha"].engine.env.stats.Duplicates; n != 1 {
		t.Errorf("%d duplicates seen", n)
	}
	x.rest()
	x.takeOver("alpha")
	x.brokers.append(again)
	x.rest()
	wantCode(t, s, 0)
	x.database.persist(true)
	l := &list{}
	if err := proto.Unmarshal(x.database.rows["alpha/k0"].GetValue(), l); err != nil {
		t.Fatal(err)
	}
	if len(l.GetPaths()) != 2 {
		t.Errorf("%d appends of 2 took effect", len(l.GetPaths()))
	}
	x.wantFree()
}

// A restorer reads a lock, and then the state partition is truncated past the lock's tombstone
// before the restorer reads that. The restorer must not restore the lock.
func TestRestoreOvertakenByTruncation(t *testing.T) {
	x := newTable(t)
	stuck := x.send(time.Hour, "alpha/k0 Append", "beta/k0 Append")
	x.work("alpha")
	state := logrecord.TopicPartition{Topic: "state.alpha"}
	seen := x.brokers.read(state, 0) // the reader gets this far before the truncation
	x.rest()
	wantCode(t, stuck, 0)
	for x.brokers.start[state] == 0 {
		x.send(time.Hour, "alpha/k1 Append", "beta/k1 Append")
		x.rest()
	}
	if x.brokers.start[state] <= seen[len(seen)-1].Offset {
		t.Fatal("nothing was deleted")
	}
	tp := logrecord.TopicPartition{Topic: processTopic("alpha")}
	r := newRestorer(newPartition(tp, x.served[tp.Topic]), 0)
	for _, rec := range append(seen, x.brokers.read(state, seen[len(seen)-1].Offset+1)...) {
		if err := r.AddState(rec); err != nil {
			t.Fatal(err)
		}
	}
	if liveState(r.p) != 0 {
		t.Errorf("deleted state records were restored: %v", r.p.state.Keys())
	}
}

// The state partition is truncated even if no single owner lasts long enough to write two
// snapshots.
func TestTruncationContinuesAcrossTakeovers(t *testing.T) {
	x := newTable(t)
	state := logrecord.TopicPartition{Topic: "state.alpha"}
	for range 4 * x.cluster.stateRecords {
		x.send(time.Hour, "alpha/k1 Append", "beta/k1 Append")
		x.rest()
		x.takeOver("alpha")
	}
	if n := len(x.brokers.read(state, 0)); n > 3*x.cluster.stateRecords {
		t.Errorf("%d state records; a snapshot is due after %d", n, x.cluster.stateRecords)
	}
	if x.brokers.start[state] == 0 {
		t.Error("nothing was deleted")
	}
}

// A read of a single instance writes a response. Its only state is the sequence number of its request.
func TestSingleReadsWriteOnlySequenceNumbers(t *testing.T) {
	x := newTable(t)
	for _, step := range []string{"alpha/k0 Look", "alpha/k9 Look", "alpha/k0 read"} {
		s := x.send(time.Hour, step)
		x.rest()
		if s.responses != 1 {
			t.Errorf("%s: %d responses, want 1", step, s.responses)
		}
	}
	for _, r := range x.brokers.read(logrecord.TopicPartition{Topic: "state.alpha"}, 0) {
		if key := string(r.Key); key != CheckpointKey && key != statelog.NumberKey(statelog.KindReceived, tableEdge) {
			t.Errorf("the state topic has a record with the key %q", r.Key)
		}
	}
}

// A record that was fetched before the partition was restored does not move its offset back.
func TestStaleRecordIsIgnored(t *testing.T) {
	x := newTable(t)
	s := x.send(time.Hour, "alpha/k0 Look")
	e := x.engines["alpha"].engine
	stale := e.decoder.decode(x.brokers.read(logrecord.TopicPartition{Topic: processTopic("alpha")}, 0)[0])
	x.rest()
	next := x.part("alpha").next
	e.begin(x.now, nil)
	e.dispatcher.process(stale)
	if b := e.finish(true); !b.IsEmpty() || x.part("alpha").next != next {
		t.Errorf("%+v is to be written, next offset %d, was %d", b, x.part("alpha").next, next)
	}
	wantCode(t, s, 0)
}

// A handler's error always fits in a record, even if it is huge or not valid UTF-8.
func TestHandlerErrorsCanBeWritten(t *testing.T) {
	def := enginetest.ListDefinition("alpha")
	for i := range def.Commands {
		if def.Commands[i].Name == "Refuse" {
			def.Commands[i].Run = func(concern.Context, proto.Message, proto.Message) (proto.Message, error) {
				return nil, txn.Errorf(errcode.FailedPrecondition, "%s", "\xff"+strings.Repeat("é", 4<<20)).With("\xff", "\xff")
			}
		}
	}
	x := newTable(t)
	set, err := datamodel.New(def)
	if err != nil {
		t.Fatal(err)
	}
	x.served[processTopic("alpha")].Model = set
	s := x.send(time.Hour, "alpha/k0 Refuse")
	x.rest()
	wantCode(t, s, errcode.FailedPrecondition)
	if n := proto.Size(s.response); n > 64<<10 {
		t.Errorf("the response has %d bytes", n)
	}
}

// FuzzEngine checks that no input record makes the engine panic, and that invalid records are
// dead-lettered.
func FuzzEngine(f *testing.F) {
	id := txn.NewID()
	seed := func(saga bool, lines ...string) *rkcyv1.Transaction {
		t, err := txnstate.NewTransaction(id, script(id, saga, lines...), time.UnixMilli(0), time.UnixMilli(1000))
		if err != nil {
			f.Fatal(err)
		}
		t.ReplyTo = &rkcyv1.ReplyTo{}
		return t
	}
	good := seed(false, "alpha/k0 create", "beta/k0 Append")
	other, at := proto.CloneOf(good), txnstate.Place("alpha", "k0")
	other.Mode = 99
	for _, r := range []*rkcyv1.ProcessRecord{
		{Kind: &rkcyv1.ProcessRecord_Visit{Visit: &rkcyv1.Visit{Txn: good, Attempt: 1, Target: at}}},
		{Kind: &rkcyv1.ProcessRecord_Visit{Visit: &rkcyv1.Visit{Txn: seed(false, "alpha/k0 create"), Attempt: 1, Target: at}}},
		{
			Kind: &rkcyv1.ProcessRecord_Visit{
				Visit: &rkcyv1.Visit{Txn: seed(true, "alpha/k0 create", "alpha/k0 Refuse"), Attempt: 1, Target: at},
			},
		},
		{
			Kind: &rkcyv1.ProcessRecord_Visit{
				Visit: &rkcyv1.Visit{Txn: other, Attempt: 1, Participants: []*rkcyv1.Participant{{Partition: -1}}},
			},
		},
		{Kind: &rkcyv1.ProcessRecord_Marker{Marker: &rkcyv1.Marker{TxnId: id[:], Attempt: 1}}},
		{},
	} {
		raw, err := proto.Marshal(r)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(raw)
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		x := &sim{t: t, partitions: 1, served: map[string]*Concern{}}
		set, err := datamodel.New(enginetest.ListDefinition("alpha"))
		if err != nil {
			t.Fatal(err)
		}
		x.served[processTopic("alpha")] = &Concern{Model: set, Topics: Topics{
			Process: processTopic("alpha"), State: "state", Storage: "storage", DeadLetter: "error",
		}}
		e := New(Config{
			Sequencer: saga.Driver{}, Concerns: x.served, Functions: scriptFunctions(), ResponseTopic: "response",
			Router: fixedRoute{}, UnflushedBytes: 1 << 20, StateRecords: 10, Logger: slog.New(slog.DiscardHandler),
		})
		tp := logrecord.TopicPartition{Topic: processTopic("alpha")}
		newRestorer(newPartition(tp, x.served[tp.Topic]), 0).finish(e, 0)
		for offset := range int64(2) { // the second time it is a duplicate
			in := e.decoder.decode(logrecord.Record{Topic: tp.Topic, Offset: offset, Value: raw})
			e.beginLoaded(time.UnixMilli(1), []*message{in}, testDatabase{})
			e.dispatcher.process(in)
			e.tick()
			b := e.finish(true)
			if in.err != nil && !slices.ContainsFunc(b.Messages, func(r logrecord.Record) bool { return r.Topic == "error" }) {
				t.Fatalf("%v is not in the dead-letter topic", in.err)
			}
			e.commit()
			e.env.recordStorageEnds(map[logrecord.TopicPartition]int64{{Topic: "state"}: offset, {Topic: "storage"}: offset})
		}
	})
}

type fixedRoute struct{}

func (fixedRoute) Route(concern, _ string) (string, int32, error) {
	return processTopic(concern), 0, nil
}

func (fixedRoute) IdempotencyCoordinator() string { return "alpha" }

// hide removes the unread records from the process log of a Concern and returns them. Their absence
// causes no sequence gap. Pass them to x.show to append them again.
func (x *table) hide(concern string) (hidden []logrecord.Record) {
	tp := logrecord.TopicPartition{Topic: processTopic(concern)}
	next := x.part(concern).next
	hidden = x.brokers.read(tp, next)
	x.brokers.log[tp] = x.brokers.log[tp][:min(next, x.brokers.end(tp))]
	x.unnumber(concern, hidden)
	return hidden
}

// unnumber marks the sequence numbers of records as received and then clears them, so that the
// records can be reordered without causing gaps or duplicates.
func (x *table) unnumber(concern string, records []logrecord.Record) {
	w := x.engines[concern]
	for i := range records {
		x.part(concern).inbound.receive(&records[i], maxEdges, maxRanges)
		x.part(concern).touched = true
		records[i].Sequence = 0
	}
	w.flight = w.engine.finish(true)
	x.cluster.land(w, true)
}

func (x *table) show(records []logrecord.Record) {
	if len(records) > 0 {
		x.brokers.append(records)
	}
}
