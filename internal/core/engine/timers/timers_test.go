package timers

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/invariant"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func newQueue() *Queue {
	return New(logrecord.TopicPartition{}, statelog.New(logrecord.TopicPartition{}))
}

func timer(n byte, dueMs int64) *Timer {
	id := txn.ID{n}
	return &Timer{Sequence: uint64(n), DueMs: dueMs, Visit: &rkcyv1.Visit{Attempt: 1, Txn: &rkcyv1.Transaction{Id: id[:]}}}
}

func TestTimersAreDueByTimeThenArrival(t *testing.T) {
	q := newQueue()
	moved, calling, stuck := timer(4, 1), timer(5, 1), timer(6, 0)
	stuck.Stuck = true
	for _, one := range []*Timer{timer(2, 20), timer(1, 20), timer(3, 10), moved, calling, stuck} {
		q.Add(one)
	}
	q.Schedule(moved, 30)
	q.Unschedule(calling)
	var order []uint64
	for next := q.Next(); next != nil; next = q.Next() {
		order = append(order, next.Sequence)
		q.Remove(next)
	}
	if !slices.Equal(order, []uint64{3, 1, 2, 4}) {
		t.Errorf("order %v, want [3 1 2 4]", order)
	}
	if q.Len() != 2 || q.log.Len() != 2 || !q.Contains(calling) || !slices.Equal(q.Of(txn.ID{6}), []*Timer{stuck}) {
		t.Errorf("%d timers and %d state records, want the unscheduled and the stuck one", q.Len(), q.log.Len())
	}
}

func TestExemptTimerIsNotCounted(t *testing.T) {
	q, delayed, retry := newQueue(), timer(1, 1), timer(2, 1)
	retry.Exempt = true
	q.Add(delayed)
	q.Add(retry)
	if want := int64(proto.Size(delayed.Visit) + timerOverhead); q.Bytes(Requested) != want {
		t.Errorf("%d bytes, want %d", q.Bytes(Requested), want)
	}
	q.Remove(delayed)
	if q.Bytes(Requested) != 0 {
		t.Errorf("%d bytes with only a retry", q.Bytes(Requested))
	}
}

func TestRemovedTimerCannotBeUsed(t *testing.T) {
	q, one := newQueue(), timer(1, 1)
	q.Add(one)
	if invariant.Catch(func() { q.Add(one) }) == nil {
		t.Error("a second Add violates no invariant")
	}
	q.Remove(one)
	for name, use := range map[string]func(){
		"Remove": func() { q.Remove(one) }, "Save": func() { q.Save(one) }, "Schedule": func() { q.Schedule(one, 2) },
	} {
		if invariant.Catch(use) == nil {
			t.Errorf("%s violates no invariant", name)
		}
	}
}
