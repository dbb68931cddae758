package engine

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// rewrite sets the required protocol version of the visit at the end of a process log.
func (x *table) rewrite(concern string, wire uint32) {
	x.t.Helper()
	v := proto.CloneOf(x.lastVisit(concern))
	v.Txn.Wire = wire
	hidden := x.hide(concern)
	hidden[len(hidden)-1].Value = x.marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: v}})
	x.show(hidden)
}

// A transaction that needs a newer protocol version is rejected at its first visit, with an error
// that names the remedy. Its record is dead-lettered, so that accepted work can be redriven.
func TestNewerTransactionIsRejected(t *testing.T) {
	x := newTable(t)
	for _, r := range []request{{}, {saga: true}, {key: "k", accepted: true}} {
		s := x.submitAs(r, "alpha/k0 Append", "beta/k0 Append")
		x.rewrite("alpha", txnstate.WireVersion+1)
		x.restAll()
		wantCode(t, s, errcode.Unimplemented)
		if text := s.response.GetError().GetMessage(); !strings.Contains(text, "upgrade processors") {
			t.Error(text)
		}
		x.wantPaths(s, 0, "alpha/k0", "beta/k0")
	}
	x.wantFree()
	for _, q := range x.wantDispositions("alpha", rkcyv1.Disposition_DISPOSITION_RETURNED,
		rkcyv1.Disposition_DISPOSITION_RETURNED, rkcyv1.Disposition_DISPOSITION_ABORTED) {
		r := &rkcyv1.ProcessRecord{}
		if err := proto.Unmarshal(q.GetValue(), r); err != nil || r.GetVisit().GetTxn().GetCall().GetFunction() == "" {
			t.Errorf("%v %v", r, err)
		}
	}
	// A transaction of the current version runs.
	s := x.send(time.Hour, "alpha/k0 Append", "beta/k0 Append")
	x.rewrite("alpha", txnstate.WireVersion)
	x.restAll()
	wantCode(t, s, 0)
}

// An older program does not abort a newer transaction that has already started. The locks stay
// until the record is redriven after an upgrade.
func TestNewerTransactionUnderWayIsKept(t *testing.T) {
	x := newTable(t)
	s := x.send(time.Hour, "alpha/k0 Append", "beta/k0 Append")
	x.work("alpha")
	x.rewrite("beta", txnstate.WireVersion+1)
	x.restAll()
	if s.responses != 0 {
		t.Fatalf("unexpected response: %v", s.response)
	}
	q := x.wantDispositions("beta", rkcyv1.Disposition_DISPOSITION_UNREADABLE)[0]
	waits := x.send(time.Hour, "alpha/k0 Append")
	x.takeOver("alpha")
	x.restAll()
	if waits.responses != 0 || x.part("alpha").locks.Holders() != 1 {
		t.Fatal("the lock was released")
	}
	// To an upgraded program, the record looks as one of the current version does to this program.
	r := &rkcyv1.ProcessRecord{}
	if err := proto.Unmarshal(q.GetValue(), r); err != nil {
		t.Fatal(err)
	}
	r.GetVisit().GetTxn().Wire = txnstate.WireVersion
	x.brokers.append([]logrecord.Record{{Topic: q.GetTopic(), Partition: q.GetPartition(), Key: q.GetKey(), Value: x.marshal(r)}})
	x.restAll()
	wantCode(t, s, 0)
	wantCode(t, waits, 0)
	x.wantPaths(s, 1, "alpha/k0", "beta/k0")
	x.wantFree()
}

// An older program refuses to restore a partition in which a newer transaction waits, because it
// would abort that transaction when its turn came.
func TestNewerWaiterPreventsRestore(t *testing.T) {
	x := newTable(t)
	v := func(wire uint32) *rkcyv1.StateRecord {
		x.send(time.Hour, "alpha/k0 Append")
		visit := proto.CloneOf(x.lastVisit("alpha"))
		visit.Txn.Wire = wire
		return &rkcyv1.StateRecord{
			Kind: &rkcyv1.StateRecord_SuspendedVisit{SuspendedVisit: &rkcyv1.SuspendedVisit{Visit: visit, Key: "k0"}},
		}
	}
	r := x.restorer("alpha", 0, 0)
	if err := r.AddState(logrecord.Record{Key: []byte("pk"), Value: x.marshal(v(txnstate.WireVersion))}); err != nil {
		t.Error(err)
	}
	if err := r.AddState(logrecord.Record{Key: []byte("pk"), Value: x.marshal(v(txnstate.WireVersion + 1))}); err == nil ||
		!strings.Contains(err.Error(), fmt.Sprintf("needs version %d", txnstate.WireVersion+1)) {
		t.Error(err)
	}
}

// An unreadable marker leaves its lock in place, across a takeover, until a readable copy arrives.
func TestUnreadableMarkerLeavesLock(t *testing.T) {
	for _, commit := range []bool{true, false} {
		x := newTable(t)
		steps := []string{"alpha/k0 Append", "beta/k0 Append"}
		if !commit {
			steps[1] = "beta/k0 Refuse"
		}
		s := x.send(time.Hour, steps...)
		x.work("alpha")
		x.work("beta")
		marker := x.hide("alpha")
		if len(marker) != 1 {
			t.Fatalf("%d records, want the marker", len(marker))
		}
		broken := marker[0]
		broken.Value = append([]byte{0xff, 0xff}, broken.Value...)
		x.show([]logrecord.Record{broken})
		waits := x.send(time.Hour, "alpha/k0 Append")
		x.restAll()
		x.takeOver("alpha")
		x.restAll()
		x.wantDispositions("alpha", rkcyv1.Disposition_DISPOSITION_UNREADABLE)
		if waits.responses != 0 || x.part("alpha").locks.Holders() != 1 {
			t.Fatal("the lock was released")
		}
		for range 2 { // the duplicate has no effect
			x.show(marker)
			x.restAll()
			wantCode(t, waits, 0)
			want := 0
			if commit {
				want = 1
			}
			x.wantPaths(s, want, "alpha/k0")
			x.wantFree()
		}
	}
}
