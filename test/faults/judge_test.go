package faults

import (
	"strings"
	"testing"

	"google.golang.org/grpc/codes"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/test/isolation"
)

// load.judge accepts a valid history, and detects each kind of violation in a corrupted one.
func TestJudgeDetectsEachViolation(t *testing.T) {
	at := func(c string) isolation.Object { return isolation.Object{Concern: c, Key: "k0"} }
	world := func() (*load, *feed) {
		l := &load{t: t}
		f := newFeed()
		for _, o := range l.objects() {
			f.last[o] = row{firstEntry(o.Concern), 1}
		}
		for i, outcome := range []isolation.Outcome{isolation.OK, isolation.Failed, isolation.Unknown, isolation.Unknown} {
			o := l.begin([]step{
				{Concern: left, Key: "k0", Command: commandEnter, Entry: "-5"},
				{Concern: right, Key: "k0", Command: commandEnter, Entry: "5"},
			})
			o.outcome = outcome
			if i == 0 || i == 2 {
				f.ops[o.number] = map[isolation.Object]string{at(left): o.steps[0].Entry, at(right): o.steps[1].Entry}
			}
		}
		f.last[at(left)], f.last[at(right)] = row{"0:1000 1:-5 3:-5", 3}, row{"0:1000 1:5 3:5", 3}
		return l, f
	}
	l, f := world()
	if wrong := l.judge(f); len(wrong) > 0 {
		t.Errorf("valid history: got violations %q", wrong)
	}
	for name, c := range map[string]struct {
		spoil func(*feed)
		want  string
	}{
		"lost":      {func(f *feed) { delete(f.ops, 1) }, "lost"},
		"half lost": {func(f *feed) { delete(f.ops[1], at(left)) }, "1 of 2 effects are lost"},
		"refused":   {func(f *feed) { f.ops[2] = map[isolation.Object]string{at(left): "2:-5"} }, "was refused"},
		"torn":      {func(f *feed) { delete(f.ops[3], at(right)) }, "torn"},
		"elsewhere": {func(f *feed) { f.ops[1][at(counter)] = "1:5" }, "but should be only in"},
		"altered":   {func(f *feed) { f.ops[1][at(left)] = "1:-6" }, "not \"1:-5\""},
		"invented":  {func(f *feed) { f.ops[9] = map[isolation.Object]string{at(left): "9:1"} }, "no client sent"},
		"sum":       {func(f *feed) { f.last[at(left)] = row{"0:1000", 1} }, "all accounts together have"},
		"negative":  {func(f *feed) { f.last[at(list)] = row{"0:-1", 1} }, "has -1"},
		"feed":      {func(f *feed) { f.fault("gap") }, "gap"},
	} {
		l, f := world()
		c.spoil(f)
		if wrong := strings.Join(l.judge(f), "\n"); !strings.Contains(wrong, c.want) {
			t.Errorf("%s: got %q", name, wrong)
		}
	}
	ok, rejected := response{codes.OK, "a"}, response{codes.FailedPrecondition, "too little"}
	for name, c := range map[string]struct {
		operation int
		responses []response
		want      string
	}{
		"another result":             {1, []response{ok, {codes.OK, "b"}}, "different responses"},
		"rejected on repeat":         {1, []response{ok, ok, rejected}, "different responses"},
		"replay hides an effect":     {3, []response{rejected}, "was refused"},
		"replay invents its success": {4, []response{ok}, "lost"},
	} {
		l, f := world()
		l.ops[c.operation-1].responses = c.responses
		if wrong := strings.Join(l.judge(f), "\n"); !strings.Contains(wrong, c.want) {
			t.Errorf("%s: got %q, want %q", name, wrong, c.want)
		}
	}
}

// A ledger keeps the changes of each load apart, and reports a change that follows its load's verification.
func TestLedgerDetectsLateChange(t *testing.T) {
	g := newLedger()
	first, second := newFeed(), newFeed()
	g.open["r1-"], g.open["r10-"] = first, second
	add := func(key, entries string, version uint64) {
		t.Helper()
		if err := g.add(logrecord.Record{}, isolation.Object{Concern: list, Key: key}, row{entries, version}); err != nil {
			t.Fatal(err)
		}
	}
	for _, key := range []string{"r1-k0", "r10-k0"} {
		add(key, "0:0", 1)
		add(key, "0:0 1:0", 2)
	}
	g.close("r1-")
	if len(first.ops[1]) != 1 || len(second.ops[1]) != 1 || len(first.faults)+len(second.faults)+len(g.closed.faults) > 0 {
		t.Fatalf("valid changes: got feeds %+v, %+v and %+v", first, second, g.closed)
	}
	add("r1-k0", "0:0 1:0 2:0", 3)
	add("r10-k0", "0:0 1:0 1:0", 3)
	if len(g.closed.faults) != 1 || len(second.faults) != 1 {
		t.Errorf("got violations %q and %q, want a late change and a duplicate", g.closed.faults, second.faults)
	}
}
