package engine

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/watch"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const month = 30 * 24 * time.Hour

// flush lets the database catch up, and the engines evict what it has.
func (x *table) flush() {
	x.rest()
	x.database.persistEverything()
	x.rest()
}

// scheduleOn schedules a function that appends to an instance of alpha, under a name of that instance.
func (x *table) scheduleOn(key, name string, at time.Time) *simTxn {
	x.submitStep(txn.ScheduleCall("alpha", key, name, x.function(lines("alpha/"+key+" Append")).At(at)))
	x.rest()
	return &simTxn{id: x.part("alpha").timers.Holder(key, name).ID()}
}

func (x *table) wantInMemory(want int) {
	x.t.Helper()
	if got := x.part("alpha").timers.Len(); got != want {
		x.t.Errorf("%d calls are in memory, want %d", got, want)
	}
}

// lateCalls returns the cause of the condition that reports late calls, or "".
func (x *table) lateCalls() string {
	x.engines["alpha"].engine.Conditions() // the first call only notes the cursor
	for _, c := range x.engines["alpha"].engine.Conditions() {
		if c.Kind == health.ScheduledCallsLate {
			return c.Cause
		}
	}
	return ""
}

func TestDistantCallLeavesMemoryAndRunsOnTime(t *testing.T) {
	for name, event := range map[string]func(*table){
		"nothing":  func(*table) {},
		"recovery": (*table).loseLog,
		"takeover": func(x *table) { x.takeOver("alpha") },
	} {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			due := x.now.Add(month)
			call := x.scheduleOn("k0", "renew", due)
			x.wantInMemory(1) // the database lacks it
			x.flush()
			event(x)
			x.rest()
			x.wantInMemory(0)
			if n := liveState(x.part("alpha")); n != 1 {
				t.Errorf("the state log has %d records, want only the cursor", n)
			}
			x.advance(due.Sub(x.now) - time.Millisecond)
			x.wantInMemory(1)
			x.wantPaths(call, 0, "alpha/k0")
			x.advance(time.Millisecond)
			x.wantPaths(call, 1, "alpha/k0")
			x.restAll()
			x.wantPending(0)
			x.wantFree()
		})
	}
}

func TestStoredCallIsCancelledAndReplacedWithoutDatabase(t *testing.T) {
	x := newTable(t)
	x.cache("alpha/k0", "alpha/k1")
	due := x.now.Add(month)
	cancelled, replaced := x.scheduleOn("k0", "call", due), x.scheduleOn("k1", "call", due)
	x.flush()
	x.wantInMemory(0)
	x.database.held = true
	x.submitStep(txn.CancelCall("alpha", "k0", "call"))
	replacement := x.scheduleOn("k1", "call", due.Add(time.Hour))
	// The page still has both old rows, because the database lags.
	x.database.held = false
	x.advance(month)
	x.restAll()
	x.wantPaths(cancelled, 0, "alpha/k0")
	x.wantPaths(replaced, 0, "alpha/k1")
	x.wantPaths(replacement, 1, "alpha/k1")
	x.wantPending(0)
}

// The new owner does not know that the call was cancelled, so it must not load the row before the database does.
func TestNewOwnerLoadsOnlyFromDatabaseThatHasCaughtUp(t *testing.T) {
	x := newTable(t)
	call := x.scheduleOn("k0", "call", x.now.Add(month))
	x.flush()
	x.submitStep(txn.CancelCall("alpha", "k0", "call"))
	x.rest()
	x.takeOver("alpha")
	x.advance(month)
	x.wantInMemory(0)
	if cause := x.lateCalls(); !strings.Contains(cause, "database is behind") {
		t.Errorf("the cause of the late calls is %q", cause)
	}
	x.restAll()
	x.wantPaths(call, 0, "alpha/k0")
	x.wantFree()
}

func TestOperatorCancelsStoredCall(t *testing.T) {
	x := newTable(t)
	call, other := x.scheduleOn("k0", "call", x.now.Add(month)), x.scheduleOn("k0", "other", x.now.Add(month))
	x.flush()
	x.cancel(call)
	x.flush()
	x.wantPending(1)
	if code := x.outcomeOf(call).GetError().GetCode(); code != errcode.Cancelled {
		t.Errorf("the call has ended with code %v", code)
	}
	x.restAll()
	x.wantPaths(call, 0, "alpha/k0")
	x.wantPaths(other, 1, "alpha/k0")
}

func TestOutageDelaysOnlyInstancesWithStoredCalls(t *testing.T) {
	x := newTable(t)
	x.cache("alpha/k0", "alpha/k1")
	stored := x.scheduleOn("k0", "stored", x.now.Add(time.Hour))
	x.flush()
	x.takeOver("alpha") // the new owner has to read its filter
	x.cache("alpha/k0", "alpha/k1")
	x.engines["alpha"].engine.env.cfg.CacheBytes = 1 << 20
	x.part("alpha").instances.Retain("k0")
	x.part("alpha").instances.Retain("k1")
	x.advance(time.Second)
	x.advance(time.Second)

	x.database.unreadable = "alpha"
	x.advance(2 * time.Hour)
	behind, unrelated := x.scheduleOn("k0", "near", x.now.Add(time.Second)), x.scheduleOn("k1", "near", x.now.Add(time.Second))
	x.advance(time.Second)
	x.wantPaths(unrelated, 1, "alpha/k1")
	x.wantPaths(behind, 0, "alpha/k0")
	if cause := x.lateCalls(); !strings.Contains(cause, "database is unavailable") {
		t.Errorf("the cause of the late calls is %q", cause)
	}

	x.database.unreadable = ""
	x.restAll()
	x.wantEntries(stored.id.String(), behind.id.String())
	if cause := x.lateCalls(); cause != "" {
		t.Errorf("after the outage, calls are still late: %s", cause)
	}
}

func TestCallsWithSameTimeKeepTheirOrderAfterEviction(t *testing.T) {
	x := newTable(t)
	due := x.now.Add(month)
	var want []string
	for i, event := range []func(){x.flush, func() { x.takeOver("alpha") }, x.loseLog, x.loseLog, x.rest} {
		want = append(want, x.scheduleOn("k0", fmt.Sprint("call", 9-i), due).id.String())
		x.flush()
		event()
	}
	x.restAll()
	x.wantEntries(want...)
}

// scheduleMany submits a function that schedules n unnamed calls on alpha/k0.
func (x *table) scheduleMany(r request, n int, step txn.TypedStep[*list]) *simTxn {
	return x.submitFunc(r, func(tx txn.Tx) (proto.Message, error) {
		for range n {
			txn.Call(tx, txn.ScheduleCall("alpha", "k0", "", step))
		}
		return &list{}, nil
	})
}

func TestFloodOfDueSagasStaysWithinMemoryLimit(t *testing.T) {
	const sagas, limit = 1000, 256 << 10
	x := newTable(t)
	cfg := &x.engines["alpha"].engine.env.cfg
	cfg.timerBytes, cfg.callBytes = limit, limit
	ended := 0
	x.scheduleMany(request{}, sagas, register(x.functions, true, func(tx txn.Tx) (proto.Message, error) {
		err := tx.(txn.Saga).Sleep(time.Minute)
		if err == nil {
			ended++
		}
		return &list{}, err
	}).At(x.now.Add(month)))
	x.flush()
	x.now = x.now.Add(month)
	for range 20 {
		x.advance(time.Second)
		x.flush()
	}
	if q := x.part("alpha").timers; q.Len() > sagas/2 || q.Bytes(timers.Scheduled) > limit {
		t.Errorf("%d timers are in memory, and the sagas take %d bytes", q.Len(), q.Bytes(timers.Scheduled))
	}
	x.restAll()
	if ended != sagas {
		t.Errorf("%d of %d sagas have ended", ended, sagas)
	}
}

func TestCallsAreEvictedAlthoughInputFillsEveryBatch(t *testing.T) {
	x := newTable(t)
	x.cache("alpha/k0")
	e := x.engines["alpha"].engine
	e.env.cfg.limits.record = 400_000
	for range 60 {
		x.scheduleMany(request{}, 100, x.function(lines("alpha/k0 Append")).At(x.now.Add(month)))
	}
	for range 8 {
		x.work("alpha")
		x.database.persistEverything()
	}
	if kept, all := x.part("alpha").timers.Len(), len(x.database.calls.All()); all == 6000 || kept > all/2 {
		t.Errorf("%d of %d calls are in memory, want at most half before the input has ended", kept, all)
	}
}

func TestBlockedCallsOfEndUserLeaveRoomForOthers(t *testing.T) {
	x := newTable(t)
	x.cache("alpha/k0", "alpha/k1")
	other := x.scheduleOn("k1", "renew", x.now.Add(2*time.Hour))
	x.flush()
	mallory := request{caller: txn.Caller{ID: "jwt:mallory", Name: "mallory", EndUser: true}}
	for refused := false; !refused; {
		s := x.scheduleMany(mallory, 1000, x.function(lines("beta/k0 Append")).At(x.now.Add(time.Hour)))
		x.rest()
		refused = s.response.GetError() != nil
	}
	x.flush()
	for range 30 { // beta does not run
		x.now = x.now.Add(10 * time.Minute)
		x.work("alpha")
		x.database.persistEverything()
	}
	x.wantPaths(other, 1, "alpha/k1")
}

func TestCancellingUnreadableCallDelaysNoOther(t *testing.T) {
	x := newTable(t)
	bad := x.scheduleOn("k0", "call", x.now.Add(month))
	x.flush()
	x.database.calls.All()[0].Call.Function = ""
	other := x.scheduleOn("k1", "call", x.now.Add(time.Hour))
	x.flush()
	x.cancel(bad)
	x.flush()
	x.advance(time.Hour)
	x.advance(time.Second)
	x.wantPaths(other, 1, "alpha/k1")
}

// Otherwise a takeover during an outage could get all writes rejected.
func TestNewOwnerKnowsWhichCallsDatabaseHas(t *testing.T) {
	x := newTable(t)
	x.scheduleMany(request{}, 100, x.function(lines("alpha/k0 Append")).At(x.now.Add(time.Minute)))
	x.flush()
	x.scheduleOn("k1", "unflushed", x.now.Add(month))
	want := x.part("alpha").timers.UnflushedBytes()
	x.takeOver("alpha")
	x.rest()
	x.wantInMemory(101)
	if got := x.part("alpha").timers.UnflushedBytes(); got != want || got > 2000 {
		t.Errorf("%d bytes are unflushed, and were %d before the takeover", got, want)
	}
}

func TestFloodOfDueCallsStaysWithinMemoryLimit(t *testing.T) {
	const calls, limit = 5000, 4 << 20
	x := newTable(t)
	x.engines["alpha"].engine.env.cfg.callBytes = limit
	runs := 0
	count := x.function(func(txn.Tx) (proto.Message, error) {
		runs++
		return &list{}, nil
	}).At(x.now.Add(time.Minute))
	for range calls / 1000 {
		x.scheduleMany(request{}, 1000, count)
		x.flush()
	}
	x.now = x.now.Add(time.Minute)
	for range 100 {
		if bytes := x.part("alpha").timers.CallBytes(); bytes > limit {
			t.Fatalf("the calls in memory take %d bytes", bytes)
		}
		x.now = x.now.Add(roomRetryMs * time.Millisecond)
		x.work("alpha")
	}
	if runs != calls {
		t.Errorf("%d calls have made %d runs", calls, runs)
	}
	x.wantFree()
}

func TestUnreadableCallIsReportedAndNotSkipped(t *testing.T) {
	x := newTable(t)
	call := x.scheduleOn("k0", "call", x.now.Add(month))
	x.flush()
	row := x.database.calls.All()[0]
	id := row.GetId()
	row.Id = nil
	x.advance(month)
	if cause := x.lateCalls(); !strings.Contains(cause, `"call" of instance "k0"`) {
		t.Errorf("the cause of the late calls is %q", cause)
	}
	row.Id = id
	x.restAll()
	x.wantPaths(call, 1, "alpha/k0")
}

// An update that lowers the message limit reads only the log, which lacks the stored calls.
func TestStoredCallAboveLoweredLimitWaitsWhileRequestsContinue(t *testing.T) {
	x := newTable(t)
	call := x.scheduleOn("k0", "call", x.now.Add(month))
	x.flush()
	stored := x.database.calls.All()[0]
	stored.Request = strings.Repeat("x", defaultRecordBytes)
	x.advance(month)
	if cause := x.lateCalls(); !strings.Contains(cause, "kafka.max_message_bytes") {
		t.Errorf("the cause of the late calls is %q", cause)
	}
	request := x.send(0, "alpha/k1 Append")
	x.rest()
	x.wantPaths(request, 1, "alpha/k1")

	stored.Request = "" // as if the limit were raised
	x.restAll()
	x.wantPaths(call, 1, "alpha/k0")
}

// slowClock is a Watchdog whose time advances by a millisecond with each run of a function.
type slowClock struct {
	now   time.Time
	gauge watch.Gauge
}

func (c *slowClock) BeginRun(*rkcyv1.Visit, *rkcyv1.Step) uint64 {
	c.now = c.now.Add(time.Millisecond)
	return 0
}
func (*slowClock) EndRun(uint64)         {}
func (*slowClock) TimedOut() bool        { return false }
func (c *slowClock) Now() time.Time      { return c.now }
func (c *slowClock) Gauge() *watch.Gauge { return &c.gauge }

func TestDueCallsLeaveTimeForRequests(t *testing.T) {
	x := newTable(t)
	x.cache("alpha/k0", "alpha/k1")
	runs := 0
	steps := make([]txn.TypedStep[*list], 500)
	for i := range steps {
		steps[i] = x.function(func(txn.Tx) (proto.Message, error) {
			runs++
			return &list{}, nil
		}).At(x.now.Add(time.Minute))
	}
	x.scheduleAll("k0", steps...)
	x.now = x.now.Add(time.Minute)
	x.engines["alpha"].engine.watchWith(&slowClock{now: x.now})
	x.work("alpha")
	x.work("alpha")
	s := x.send(time.Hour, "alpha/k1 Append")
	x.work("alpha")
	wantCode(t, s, 0)
	if most := 3 * (1 + int(timerSlice/time.Millisecond)); runs == 0 || runs > most {
		t.Errorf("%d calls have run in three batches, want at most %d", runs, most)
	}
	x.rest()
	if runs != len(steps) {
		t.Errorf("%d of %d calls have run", runs, len(steps))
	}
}

func TestTimersAreReportedBeforeTheirLimit(t *testing.T) {
	x := newTable(t)
	e := x.engines["alpha"].engine
	e.env.cfg.timerBytes = 10_000
	for n := 0; len(e.Conditions()) == 0; n++ {
		s := x.submitAs(request{notBefore: x.now.Add(month)}, "alpha/k0 Append")
		x.rest()
		if s.responses > 0 || n > 10 {
			t.Fatalf("transaction %d has the response %v, and nothing was reported before", n, s.response)
		}
	}
	if got := e.Conditions()[0].Kind; got != health.TimersNearLimit {
		t.Errorf("the reason is %s", got)
	}
}

// expiry returns a typical scheduled call.
func expiry(user string) *rkcyv1.Transaction {
	id, key, now := txn.NewID(), txn.NewID().String(), time.Now().UnixMilli()
	t := &rkcyv1.Transaction{
		Id: id[:], Secret: make([]byte, 16), SubmitTimeMs: now, EffectiveTimeMs: now, NotBeforeMs: now, DeadlineMs: now,
		Call:      &rkcyv1.Step{Function: "exchange.v1.Exchange.ExpireOrder", Payload: []byte(key)},
		Scheduled: &rkcyv1.Scheduled{Concern: "order", Key: key, Name: "expiry"},
	}
	txnstate.SetCaller(t, txn.Caller{ID: "jwt:" + user, Name: user, EndUser: user != ""})
	return t
}

// decoded returns a copy of m that shares no memory with it, as after a takeover.
func decoded[M proto.Message](t *testing.T, m, into M) M {
	if err := codec.Unmarshal(marshal(m), into); err != nil {
		t.Fatal(err)
	}
	return into
}

func TestTimersCountTheirMemory(t *testing.T) {
	heap := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	waiting := func(steps int) func(*timers.Queue, *rkcyv1.Transaction) {
		return func(q *timers.Queue, call *rkcyv1.Transaction) {
			key := call.GetScheduled().GetKey()
			call.Scheduled, call.ReplyTo = nil, &rkcyv1.ReplyTo{Edge: 1}
			call.Idempotency = &rkcyv1.Idempotency{
				Key: key, Fingerprint: make([]byte, 16), Coordinator: &rkcyv1.Participant{Topic: "process"},
			}
			v := &rkcyv1.Visit{Txn: call, Attempt: 1, Target: txnstate.Place("order", key)}
			if steps > 0 {
				v.Saga, call.Mode = &rkcyv1.Saga{}, rkcyv1.Mode_MODE_SAGA
			}
			for range steps {
				v.Saga.Steps = append(v.Saga.Steps, &rkcyv1.Step{
					Concern: "order", Key: key, Command: "Reserve", Payload: []byte(key), Result: &rkcyv1.StepResult{Value: []byte(key)},
				})
			}
			q.Add(&timers.Timer{Visit: decoded(t, v, &rkcyv1.Visit{}), Key: key, DueMs: 1})
		}
	}
	for name, add := range map[string]func(*timers.Queue, *rkcyv1.Transaction){
		"scheduled call": func(q *timers.Queue, call *rkcyv1.Transaction) {
			q.Load(timers.NewHolder(decoded(t, call, &rkcyv1.Transaction{}), 0))
		},
		"delayed transaction": waiting(0),
		"saga":                waiting(10),
	} {
		const n = 10_000
		before, log := heap(), statelog.New(logrecord.TopicPartition{})
		q, discard := timers.New(logrecord.TopicPartition{}, log), func(string, *rkcyv1.StateRecord) {}
		for i := range n {
			add(q, expiry(fmt.Sprint("user", i)))
			log.Flush(discard)
			log.Save(n, discard)
		}
		taken, counted := (heap()-before)/n, (q.Bytes(timers.Requested)+q.CallBytes())/n
		t.Logf("a %s takes %d bytes, and counts as %d", name, taken, counted)
		if taken > counted*5/4 || counted > taken*3/2 {
			t.Errorf("the estimate for a %s is off", name)
		}
	}
}

func TestEndUserHasQuotaOfScheduledCalls(t *testing.T) {
	q := timers.New(logrecord.TopicPartition{}, statelog.New(logrecord.TopicPartition{}))
	const plenty = 10_000
	fill := func(user string, overQuota map[string]bool) (added []*rkcyv1.Transaction) {
		for len(added) < plenty {
			call := expiry(user)
			if err := q.CheckQuota(call, overQuota); err != nil {
				if err.Code != errcode.ResourceExhausted {
					t.Fatal(err)
				}
				break
			}
			q.Load(timers.NewHolder(call, 0))
			added = append(added, call)
		}
		return added
	}
	mallory, alice, staff := fill("mallory", nil), fill("alice", nil), fill("", nil)
	if len(mallory) == 0 || len(mallory) == plenty || len(alice) < len(mallory) || len(staff) < plenty {
		t.Fatalf("mallory has scheduled %d calls, alice %d and staff %d", len(mallory), len(alice), len(staff))
	}
	if n := len(fill("bob", map[string]bool{txnstate.SubmitterOf(expiry("bob")): true})); n > 0 {
		t.Errorf("a user whose stored calls exceed the quota has scheduled %d more", n)
	}
	replacement := mallory[0]
	if err := q.CheckQuota(replacement, nil); err != nil {
		t.Errorf("a call cannot be replaced at the limit: %v", err)
	}
	replacement.Call.Payload = make([]byte, 5000)
	if q.CheckQuota(replacement, nil) == nil {
		t.Error("a replacement has grown beyond the limit")
	}
	q.Replace(mallory[1].GetScheduled().GetKey(), "expiry", nil, 1)
	if n := len(fill("mallory", nil)); n != 1 {
		t.Errorf("a cancellation has made room for %d calls", n)
	}
}
