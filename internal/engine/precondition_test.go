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

// Of two that saw the same version only the first changes it, in one batch.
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

// A transaction of several visits is refused as a whole, wherever the instance
// comes.
func TestPreconditionOfOneOfSeveralInstances(t *testing.T) {
	for about, at := range []string{"alpha/k0", "beta/k0"} {
		x := newTable(t)
		x.send(0, at+" Append") // version 2
		x.rest()
		old := x.submitAs(request{require: atVersion(1), about: about}, "alpha/k0 Append", "beta/k0 Append")
		x.rest()
		wantUnmet(t, old, "2")
		x.wantPaths(old, 0, "alpha/k0", "beta/k0")
		x.wantFree()
		now := x.submitAs(request{require: atVersion(2), about: about}, "alpha/k0 Append", "beta/k0 Append")
		x.rest()
		wantCode(t, now, 0)
		x.wantPaths(now, 1, "alpha/k0", "beta/k0")
		x.wantFree()
	}
}

// One that waits for a hold is compared with what the holder leaves, not with
// what was there when it came.
func TestPreconditionAfterLockWait(t *testing.T) {
	x := newTable(t)
	holder := x.send(0, "alpha/k0 Append", "beta/k0 Append")
	x.work("alpha")
	old := x.submitAs(request{require: atVersion(1)}, "alpha/k0 Append")
	next := x.submitAs(request{require: atVersion(2)}, "alpha/k0 Append")
	x.work("alpha")
	if old.responses+next.responses != 0 {
		t.Fatal("they do not wait")
	}
	x.rest()
	wantCode(t, holder, 0)
	wantUnmet(t, old, "2")
	wantCode(t, next, 0)
	x.wantFree()
}

// Also after a takeover, which reads the precondition from the log.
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

// It is about the beginning of the transaction: what it changes itself does not
// count.
func TestPreconditionAndOwnChanges(t *testing.T) {
	x := newTable(t)
	s := x.submitAs(request{require: atVersion(1)}, "alpha/k0 Append", "beta/k0 Append <0", "alpha/k0 Append <1")
	x.rest()
	wantCode(t, s, 0)
	x.wantFree()
}

func TestPreconditionOfWhatIsNotThere(t *testing.T) {
	exists, absent := &rkcyv1.Precondition{Exists: true}, &rkcyv1.Precondition{Absent: true}
	for name, c := range map[string]struct {
		require *txn.Precondition
		step    string
		has     string // "": it is met
	}{
		"version of nothing":         {atVersion(1), "alpha/new update", "0"},
		"nothing is there":           {exists, "alpha/new update", "0"},
		"something is there":         {exists, "alpha/k0 Append", ""},
		"must not be there, and is":  {absent, "alpha/k0 Append", "1"},
		"must not be there, and not": {absent, "alpha/new create", ""},
		"another version":            {&rkcyv1.Precondition{OtherThan: []uint64{7}}, "alpha/k0 Append", ""},
		"not that version":           {&rkcyv1.Precondition{OtherThan: []uint64{1}}, "alpha/k0 Append", "1"},
		"of nothing, not that":       {&rkcyv1.Precondition{OtherThan: []uint64{1}}, "alpha/new create", ""},
		"one of several":             {&rkcyv1.Precondition{Versions: []uint64{3, 1}}, "alpha/k0 Append", ""},
		"a read":                     {atVersion(1), "alpha/k0 read", ""},
		"a read of an old version":   {atVersion(9), "alpha/k0 read", "1"},
		"a read of nothing":          {exists, "alpha/new read", "0"},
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

// A saga that finds the version changed undoes what it did; its compensations
// have no precondition.
func TestPreconditionOfASaga(t *testing.T) {
	x := newTable(t)
	x.send(0, "beta/k0 Append")
	x.rest()
	s := x.submitAs(request{saga: true, require: atVersion(1), about: 1}, "alpha/k0 Append", "beta/k0 Append <0")
	x.rest()
	wantUnmet(t, s, "2")
	x.wantPaths(s, 0, "alpha/k0", "beta/k0")
	undone := x.submitAs(request{saga: true, require: atVersion(3)}, "alpha/k0 Append", "beta/k0 Refuse <0")
	x.restAll()
	if s.responses != 1 || undone.responses != 1 || undone.response.GetError().GetDetails()[errdetail.Saga] != errdetail.SagaCompensated {
		t.Errorf("%v", undone.response)
	}
	x.wantPaths(undone, 0, "alpha/k0", "beta/k0")
	x.wantFree()
}

// A repeat is answered as the first was, though the version is another by then.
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
