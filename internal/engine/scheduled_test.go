package engine

import (
	"fmt"
	"runtime"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// submitStep submits a function that makes one call.
func (x *table) submitStep(step txn.TypedStep[*rkcyv1.Empty]) *simTxn {
	return x.submitFunc(request{}, func(tx txn.Tx) (proto.Message, error) {
		_, err := txn.Call(tx, step).Get()
		return &list{}, err
	})
}

// scheduleAppend schedules a function that appends to beta/k0, under a name of alpha/k0. It returns the id of the call.
func (x *table) scheduleAppend(delay time.Duration) *simTxn {
	x.t.Helper()
	x.submitStep(txn.ScheduleCall("alpha", "k0", "call", x.function(lines("beta/k0 Append")).At(x.now.Add(delay))))
	x.rest()
	return &simTxn{id: x.part("alpha").timers.Holder("k0", "call").ID()}
}

// The call has started, and has a write intent in beta, when another transaction cancels it.
func TestCancelStopsScheduledCallThatHasStarted(t *testing.T) {
	x := newTable(t)
	x.cache("alpha/k0", "beta/k0")
	call := x.scheduleAppend(time.Minute)
	x.now = x.now.Add(time.Minute)
	x.work("alpha")
	cancel := x.submitStep(txn.CancelCall("alpha", "k0", "call"))
	x.work("beta")
	if x.part("beta").locks.Holders() != 1 {
		t.Fatal("the call has not started")
	}
	if oldest := x.engines["beta"].engine.Waiting().OldestMs; oldest != x.now.UnixMilli() {
		t.Errorf("the call's lock is %d ms old", x.now.UnixMilli()-oldest)
	}
	x.restAll()
	if err := cancel.response.GetError(); err != nil {
		t.Fatal(err)
	}
	x.wantPaths(call, 0, "beta/k0")
	x.wantDispositions("alpha")
	x.wantPending(0)
	x.wantFree()
}

func TestScheduledCallRunsOnceAfterRecovery(t *testing.T) {
	for _, started := range []bool{false, true} {
		x := newTable(t)
		replaced, call := x.scheduleAppend(time.Minute), x.scheduleAppend(time.Minute)
		if started { // the call is waiting for a retry
			x.database.unreadable = "beta"
			x.advance(time.Minute)
			x.database.unreadable = ""
		}
		x.wantPending(1)
		x.loseLog()
		x.restAll()
		x.wantPaths(replaced, 0, "beta/k0")
		x.wantPaths(call, 1, "beta/k0")
		x.wantPending(0)
		x.wantFree()
	}
}

// A claim that waited for the database would keep the call's other instances locked meanwhile.
func TestClaimNeedsNoLoad(t *testing.T) {
	x := newTable(t)
	x.cache("beta/k0")
	x.submitStep(txn.ScheduleCall("alpha", "absent", "call", x.function(lines("beta/k0 Append")).At(x.now.Add(time.Minute))))
	x.rest()
	call := &simTxn{id: x.part("alpha").timers.Holder("absent", "call").ID()}
	x.now = x.now.Add(time.Minute)
	for !x.part("alpha").timers.Holder("absent", "call").Started() {
		x.work("alpha")
	}
	x.database.held = true
	x.rest()
	x.wantPaths(call, 1, "beta/k0")
	x.wantFree()
}

// expiry returns the holder of a typical call.
func expiry(user string, i int) *timers.Timer {
	id, key, now := txn.NewID(), txn.NewID().String(), time.Now().UnixMilli()
	t := &rkcyv1.Transaction{
		Id: id[:], Secret: make([]byte, 16), SubmitTimeMs: now, EffectiveTimeMs: now, NotBeforeMs: now, DeadlineMs: now, Pending: true,
		Call:      &rkcyv1.Step{Function: "exchange.v1.Exchange.ExpireOrder", Payload: []byte(key)},
		Scheduled: &rkcyv1.Scheduled{Concern: "order", Key: key, Name: "expiry"},
	}
	protocol.SetCaller(t, txn.Caller{ID: "jwt:" + user, Name: user, EndUser: user != ""})
	return &timers.Timer{Visit: &rkcyv1.Visit{Txn: t, Attempt: 1, Visit: protocol.HolderVisit}, Key: key, DueMs: now + int64(i)}
}

func TestScheduledCallsTakeLittleMemory(t *testing.T) {
	heap := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc) //nolint:gosec // the heap is small
	}
	const n = 20_000
	before, log := heap(), statelog.New(record.TopicPartition{})
	q, discard := timers.New(record.TopicPartition{}, log), func(string, *rkcyv1.StateRecord) {}
	for i := range n {
		q.Add(expiry(fmt.Sprint("user", i%100), i))
		log.Flush(discard)
		log.Save(n, discard)
	}
	each := (heap() - before) / n
	t.Logf("%d bytes per call, of which %d count toward the limit", each, proto.Size(expiry("user1", 0).Visit.GetTxn()))
	if each > 1100 || q.Len() != n {
		t.Errorf("each of %d scheduled calls takes %d bytes, want at most 1100", q.Len(), each)
	}
}

func TestEndUserCannotFillPartitionWithScheduledCalls(t *testing.T) {
	const limit = 1 << 20
	q := timers.New(record.TopicPartition{}, statelog.New(record.TopicPartition{}))
	fill := func(user string) (added []*timers.Timer) {
		for {
			next := expiry(user, 0)
			if err := q.CheckRoom(next.Visit.GetTxn(), limit); err != nil {
				if err.Code != errcode.ResourceExhausted {
					t.Fatal(err)
				}
				return added
			}
			q.Add(next)
			added = append(added, next)
		}
	}
	mallory, alice, staff := fill("mallory"), fill("alice"), fill("")
	if len(mallory) == 0 || len(alice) < len(mallory) || len(staff) < 10*len(mallory) || len(fill("bob")) > 0 {
		t.Fatalf("mallory has scheduled %d calls, alice %d and staff %d", len(mallory), len(alice), len(staff))
	}
	q.Unpack(mallory[0])
	replacement := mallory[0].Visit.GetTxn()
	if err := q.CheckRoom(replacement, limit); err != nil {
		t.Errorf("a call cannot be replaced at the limit: %v", err)
	}
	replacement.Call.Payload = make([]byte, 1000)
	if q.CheckRoom(replacement, limit) == nil {
		t.Error("a replacement has grown beyond the limit")
	}
	q.Remove(mallory[1])
	if n := len(fill("mallory")); n != 1 {
		t.Errorf("a cancellation has made room for %d calls", n)
	}
}
