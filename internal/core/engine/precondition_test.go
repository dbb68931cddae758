package engine

import (
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func atVersion(n uint64) *txn.Precondition { return &rkcyv1.Precondition{Versions: []uint64{n}} }

func wantUnmet(t *testing.T, s *simTxn, has string) {
	t.Helper()
	wantCode(t, s, errcode.FailedPrecondition)
	if d := s.response.GetError().GetDetails(); d[errdetail.Version] != has || d[errdetail.Precondition] == "" || d[errdetail.Key] == "" {
		t.Errorf("details %v; the instance has version %s", d, has)
	}
}

// If two transactions in one batch require the same version, only the first succeeds.
func TestPreconditionFirstWins(t *testing.T) {
	x := newTable(t)
	one := x.submitAs(request{require: atVersion(1)}, "alpha/k0 Append")
	two := x.submitAs(request{require: atVersion(1)}, "alpha/k0 Append")
	three := x.submitAs(request{require: atVersion(2)}, "alpha/k0 Append")
	x.rest()
	wantCode(t, one, 0)
	wantUnmet(t, two, "2")
	wantCode(t, three, 0)
	x.wantPaths(one, 1, "alpha/k0")
	x.wantPaths(two, 0, "alpha/k0")
	x.wantPaths(three, 1, "alpha/k0")
	x.wantFree()
}

// An unmet precondition aborts the whole transaction, whichever visit it applies to.
func TestPreconditionOfOneOfSeveralInstances(t *testing.T) {
	for about, at := range []string{"alpha/k0", "beta/k0"} {
		lines := []string{"alpha/k0 Append", "beta/k0 Append"}
		lines[about] += " about"
		x := newTable(t)
		x.send(0, at+" Append") // version 2
		x.rest()
		old := x.submitAs(request{require: atVersion(1)}, lines...)
		x.rest()
		wantUnmet(t, old, "2")
		x.wantPaths(old, 0, "alpha/k0", "beta/k0")
		x.wantFree()
		now := x.submitAs(request{require: atVersion(2)}, lines...)
		x.rest()
		wantCode(t, now, 0)
		x.wantPaths(now, 1, "alpha/k0", "beta/k0")
		x.wantFree()
	}
}

// A waiter's precondition is checked against the version that the lock holder commits, not the
// version at its arrival.
func TestPreconditionAfterLockWait(t *testing.T) {
	x := newTable(t)
	holder := x.send(0, "alpha/k0 Append", "beta/k0 Append")
	x.work("alpha")
	old := x.submitAs(request{require: atVersion(1)}, "alpha/k0 Append")
	next := x.submitAs(request{require: atVersion(2)}, "alpha/k0 Append")
	x.work("alpha")
	if old.responses+next.responses != 0 {
		t.Fatal("the transactions did not wait for the lock")
	}
	x.rest()
	wantCode(t, holder, 0)
	wantUnmet(t, old, "2")
	wantCode(t, next, 0)
	x.wantFree()
}

// A waiter's precondition is restored from the state log after a takeover.
func TestPreconditionAfterTakeover(t *testing.T) {
	x := newTable(t)
	x.send(0, "alpha/k0 Append", "beta/k0 Append")
	x.work("alpha")
	old := x.submitAs(request{require: atVersion(1)}, "alpha/k0 Append")
	x.work("alpha")
	x.takeOver("alpha")
	x.rest()
	wantUnmet(t, old, "2")
}

// A precondition applies to the version before the transaction, and ignores the transaction's own
// changes.
func TestPreconditionAndOwnChanges(t *testing.T) {
	x := newTable(t)
	s := x.submitAs(request{require: atVersion(1)}, "alpha/k0 Append about", "beta/k0 Append <0", "alpha/k0 Append <1")
	x.rest()
	wantCode(t, s, 0)
	x.wantFree()
}

func TestPreconditionOnExistenceAndVersion(t *testing.T) {
	exists, absent := &rkcyv1.Precondition{Exists: true}, &rkcyv1.Precondition{Absent: true}
	for name, c := range map[string]struct {
		require *txn.Precondition
		step    string
		has     string // version reported in the error, or "" if the precondition holds
	}{
		"version, missing instance":    {atVersion(1), "alpha/new update", "0"},
		"exists, missing instance":     {exists, "alpha/new update", "0"},
		"exists, existing instance":    {exists, "alpha/k0 Append", ""},
		"absent, existing instance":    {absent, "alpha/k0 Append", "1"},
		"absent, missing instance":     {absent, "alpha/new create", ""},
		"another version":              {&rkcyv1.Precondition{OtherThan: []uint64{7}}, "alpha/k0 Append", ""},
		"not that version":             {&rkcyv1.Precondition{OtherThan: []uint64{1}}, "alpha/k0 Append", "1"},
		"other than, missing instance": {&rkcyv1.Precondition{OtherThan: []uint64{1}}, "alpha/new create", ""},
		"one of several":               {&rkcyv1.Precondition{Versions: []uint64{3, 1}}, "alpha/k0 Append", ""},
		"a read":                       {atVersion(1), "alpha/k0 read", ""},
		"a read of an old version":     {atVersion(9), "alpha/k0 read", "1"},
		"a read of a missing instance": {exists, "alpha/new read", "0"},
	} {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			s := x.submitAs(request{require: c.require}, c.step)
			x.rest()
			if c.has != "" {
				wantUnmet(t, s, c.has)
			} else if s.response.GetError().GetCode() == errcode.FailedPrecondition || s.responses != 1 {
				t.Errorf("%v", s.response)
			}
			x.wantFree()
		})
	}
}

// A saga with an unmet precondition undoes its earlier visits. Compensations have no precondition.
func TestPreconditionOfASaga(t *testing.T) {
	x := newTable(t)
	x.send(0, "beta/k0 Append")
	x.rest()
	s := x.submitAs(request{saga: true, require: atVersion(1)}, "alpha/k0 Append", "beta/k0 Append <0 about")
	x.rest()
	wantUnmet(t, s, "2")
	x.wantPaths(s, 0, "alpha/k0", "beta/k0")
	undone := x.submitAs(request{saga: true, require: atVersion(3)}, "alpha/k0 Append about", "beta/k0 Refuse <0")
	x.restAll()
	if s.responses != 1 || undone.responses != 1 || undone.response.GetError().GetDetails()[errdetail.Saga] != errdetail.SagaCompensated {
		t.Errorf("%v", undone.response)
	}
	x.wantPaths(undone, 0, "alpha/k0", "beta/k0")
	x.wantFree()
}

// A retry gets the original response although the version has changed since.
func TestPreconditionWithIdempotencyKey(t *testing.T) {
	x := newTable(t)
	first := x.submitAs(request{key: "one", print: "p", require: atVersion(1)}, "alpha/k0 Append")
	x.rest()
	repeat := x.submitAs(request{key: "one", print: "p", require: atVersion(1), timeout: time.Minute}, "alpha/k0 Append")
	x.rest()
	wantCode(t, first, 0)
	wantCode(t, repeat, 0)
	x.wantPaths(first, 1, "alpha/k0")
	x.wantPaths(repeat, 0, "alpha/k0")
}
