package storagetest

import (
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// NewCall returns a scheduled call that an instance has named.
func NewCall(concern, key, name string, order txnstate.CallOrder) *rkcyv1.Transaction {
	id := txn.NewID()
	return &rkcyv1.Transaction{
		Id: id[:], NotBeforeMs: order.DueMs, Call: &rkcyv1.Step{Function: "expire"},
		Scheduled: &rkcyv1.Scheduled{Concern: concern, Key: key, Name: name, Position: order.Position},
	}
}

// Schedule returns the change that stores a scheduled call.
func Schedule(call *rkcyv1.Transaction) *rkcyv1.Change {
	change := Unschedule(call)
	change.Pending.TxnId = call.GetId()
	change.Pending.Next = &rkcyv1.SuspendedVisit{Visit: txnstate.HolderOf(call), DueMs: call.GetNotBeforeMs()}
	return change
}

// Unschedule returns the change that removes whichever call has the name of the given one.
func Unschedule(call *rkcyv1.Transaction) *rkcyv1.Change {
	return &rkcyv1.Change{Pending: &rkcyv1.Pending{Key: call.GetScheduled().GetKey(), Name: call.GetScheduled().GetName()}}
}

func (s *suite) wantCalls(q txnstate.CallQuery, want ...*rkcyv1.Transaction) {
	s.Helper()
	rows, err := s.target.LoadCalls(s.Context(), q)
	equal := slices.EqualFunc(rows, want, func(row txnstate.StoredCall, call *rkcyv1.Transaction) bool {
		got := &rkcyv1.Transaction{}
		hasTxn := proto.Unmarshal(row.Txn, got) == nil && proto.Equal(got, call)
		hasName := row.Key == call.GetScheduled().GetKey() && row.Name == call.GetScheduled().GetName()
		return hasName && row.Order == txnstate.OrderOf(call) && hasTxn != q.KeysOnly
	})
	if err != nil || !equal {
		s.Errorf("LoadCalls(%+v) = %v, %v; want %v", q, rows, err, want)
	}
}

func (s *suite) scheduledCalls() {
	at := func(dueMs int64, position uint64) txnstate.CallOrder {
		return txnstate.CallOrder{DueMs: dueMs, Position: position}
	}
	a, b, c := NewCall(First, "k", "a", at(10, 7)), NewCall(First, "k", "b", at(20, 1)), NewCall(First, "other", "a", at(20, 2))
	s.apply(First, Schedule(c), Schedule(a), Schedule(b))
	s.apply(Second, Schedule(NewCall(Second, "k", "a", at(15, 1))))
	const plenty = 1 << 20
	all := txnstate.CallQuery{Concern: First, Limit: 10, MaxBytes: plenty}
	s.wantCalls(all, a, b, c)
	s.wantCalls(txnstate.CallQuery{Concern: First, From: at(20, 2), Limit: 10, MaxBytes: plenty}, c)
	s.wantCalls(txnstate.CallQuery{Concern: First, From: at(20, 3), Limit: 10, MaxBytes: plenty})
	s.wantCalls(txnstate.CallQuery{Concern: First, Limit: 2, MaxBytes: plenty}, a, b)
	s.wantCalls(txnstate.CallQuery{Concern: First, Limit: 10, MaxBytes: 1}, a)
	s.wantCalls(txnstate.CallQuery{Concern: First, Limit: 10, MaxBytes: txnstate.CallBytes(a) + 1}, a, b)
	s.wantCalls(txnstate.CallQuery{Concern: First, Limit: 10, KeysOnly: true}, a, b, c)
	s.wantCalls(txnstate.CallQuery{Concern: First, ID: txn.ID(b.GetId()), From: at(30, 0)}, b)
	s.wantCalls(txnstate.CallQuery{Concern: Second, ID: txn.ID(b.GetId())})

	replacement := NewCall(First, "k", "a", at(30, 9))
	s.apply(First, Schedule(replacement), Unschedule(b), Unschedule(NewCall(First, "k", "unknown", at(1, 1))))
	s.wantCalls(all, c, replacement)

	s.target.Require(1 << 40)
	if rows, err := s.target.LoadCalls(s.Context(), all); txn.CodeOf(err) != errcode.Unavailable {
		s.Errorf("a database that is behind has returned %v, %v; want Unavailable", rows, err)
	}
}

func (s *suite) callTotals() {
	var calls []*rkcyv1.Transaction
	for i, user := range []string{"mallory", "mallory", "mallory", "alice", ""} {
		call := NewCall(First, "k", fmt.Sprint(i), txnstate.CallOrder{DueMs: int64(i)})
		call.Call.Payload = make([]byte, txnstate.UserCallBytes/3)
		txnstate.SetCaller(call, txn.Caller{ID: "jwt:" + user, Name: user, EndUser: user != ""})
		calls = append(calls, call)
		s.apply(First, Schedule(call))
	}
	want := func(count int64, overQuota ...string) {
		s.Helper()
		all, err := s.target.CallTotals(s.Context())
		if got := all[First]; err != nil || got.Calls != count || !slices.Equal(slices.Collect(maps.Keys(got.OverQuota)), overQuota) {
			s.Errorf("CallTotals = %v, %v; want %d calls, and %q over the quota", all, err, count, overQuota)
		}
	}
	want(5, txnstate.SubmitterOf(calls[0]))
	s.apply(First, Schedule(calls[3]), Unschedule(calls[0])) // a replacement is counted once
	want(4)
	s.apply(First, Unschedule(calls[1]), Unschedule(calls[2]), Unschedule(calls[3]), Unschedule(calls[4]))
	want(0)
}
