package locktable

import (
	"slices"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func newTable() *Table {
	var tp logrecord.TopicPartition
	return New(tp, statelog.New(tp), cache.NewTable(tp))
}

// visit returns a visit of the transaction with age n, whose deadline is n seconds.
func visit(n int) *rkcyv1.Visit {
	id := age(n).ID
	return &rkcyv1.Visit{Attempt: 1, Txn: &rkcyv1.Transaction{Id: id[:], SubmitTimeMs: int64(n), DeadlineMs: int64(n) * 1000}}
}

func lock(table *Table, n int, key string) *Lock {
	l := table.Acquire(visit(n), 0, key, true, &rkcyv1.Change{Key: key, After: &rkcyv1.Instance{Version: 7}})
	table.Update(l, 10)
	return l
}

func releaseAll(*Lock, *Entry) bool { return true }

func TestLockWithinOneBatchIsNotPersisted(t *testing.T) {
	table := newTable()
	lock(table, 1, "a")
	table.Release(age(1).ID, 1, releaseAll)
	table.SaveFresh()
	if table.log.Dirty() || table.Holders() != 0 {
		t.Errorf("%d holders, state log dirty: %v", table.Holders(), table.log.Dirty())
	}
}

func TestRestoredLockKeepsIntentAndBlocks(t *testing.T) {
	table, id := newTable(), age(1).ID
	key := lock(table, 1, "a").stateKey()
	table.SaveFresh()
	next := newTable()
	next.Restore(table.log.Get(key).GetLock(), func(string, *rkcyv1.Change) int { return 10 })
	if got := next.Exclusive("a").Intent().GetVersion(); got != 7 || next.BytesOf(id) != 10 || next.Ask(visit(2), "a", false) != Wait {
		t.Errorf("intent of version %d and %d bytes, or a reader does not wait", got, next.BytesOf(id))
	}
	if next.instances.View().Read("a", &cache.Barrier{}).Wait == nil {
		t.Error("a read does not wait for the intent")
	}
	if !next.Conflicts(visit(2), "a", false) || next.Conflicts(visit(1), "a", true) {
		t.Error("the lock must conflict with other transactions, and only with them")
	}
}

// The next step of a saga can arrive before the marker of the previous one.
func TestAttemptsOfOneTransactionConflict(t *testing.T) {
	table, next := newTable(), visit(1)
	lock(table, 1, "a")
	next.Attempt = 2
	if table.Find(txnstate.AgeOf(next), "a") != nil || table.Ask(next, "a", false) != Wait {
		t.Error("an attempt uses the lock of an earlier one")
	}
	next.Participants = []*rkcyv1.Participant{{}}
	if table.Ask(next, "a", false) != Die {
		t.Error("an attempt that has locks waits for an earlier one")
	}
}

func TestReleaseCanBeResumed(t *testing.T) {
	table, id := newTable(), age(1).ID
	for _, key := range []string{"a", "b", "c"} {
		lock(table, 1, key)
	}
	table.SaveFresh()
	table.Release(id, 2, releaseAll)
	if len(table.Of(id)) != 3 {
		t.Error("the marker of another attempt has released locks")
	}
	if table.Release(id, 1, func(l *Lock, _ *Entry) bool { return l.Key != "b" }) || table.Held("a") ||
		!table.Held("c") || table.BytesOf(id) != 20 {
		t.Errorf("after a pause at b: %d locks of %d bytes", len(table.Of(id)), table.BytesOf(id))
	}
	if !table.Release(id, 1, releaseAll) || table.Holders() != 0 || table.log.Len() != 0 {
		t.Errorf("%d holders and %d state records are left", table.Holders(), table.log.Len())
	}
}

func TestWaitersExpireAreCancelledOrProceed(t *testing.T) {
	table := newTable()
	lock(table, 9, "a")
	var entry *Entry
	for i, n := range []int{2, 1, 3, 4} {
		entry = table.Enqueue(&Waiter{Sequence: uint64(i), Visit: visit(n), Key: "a", Write: true})
	}
	var order []int64
	end := func(w *Waiter, _ *Entry) { order = append(order, w.Visit.GetTxn().GetSubmitTimeMs()) }
	table.Expire(2500, func() bool { return len(order) == 1 }, end)
	if table.ExpiryMs() >= 2500 {
		t.Error("a paused Expire is not due again")
	}
	table.Expire(2500, func() bool { return false }, end)
	table.Cancel(func(w *Waiter) bool { return txnstate.AgeOf(w.Visit).ID == age(4).ID }, end)
	if table.ExpiryMs() != txnstate.WaitLimitMs(visit(3)) || table.Next(entry, 0) != nil {
		t.Errorf("next expiry at %d, or a waiter passed the lock", table.ExpiryMs())
	}
	table.Release(age(9).ID, 1, releaseAll)
	end(table.Next(entry, 0), entry)
	table.Free(entry)
	if !slices.Equal(order, []int64{2, 1, 4, 3}) || table.Entries() != 0 || table.WaiterBytes() != 0 || table.log.Len() != 0 {
		t.Errorf("order %v; %d entries, %d bytes and %d state records are left",
			order, table.Entries(), table.WaiterBytes(), table.log.Len())
	}
}
