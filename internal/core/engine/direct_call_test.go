package engine

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// onDo gives alpha the command Do, which calls do, and then adds the entry "done".
func (x *table) onDo(do func()) {
	newList := func() proto.Message { return &list{} }
	x.redefine("alpha", func(def *rkcyimpl.Concern) {
		def.Commands = append(def.Commands, rkcyimpl.Command{
			Name: "Do", NewPayload: newList, NewResult: newList,
			Run: func(_ concern.Context, instance, _ proto.Message) (proto.Message, error) {
				l := instance.(*list)
				l.Paths = append(l.Paths, "done")
				do()
				return l, nil
			},
		})
	})
}

// entriesOf returns the entries of an instance.
func (x *table) entriesOf(at string) []string {
	x.t.Helper()
	s, got := x.submitFunc(request{}, lines(at+" read")), &list{}
	x.rest()
	wantCode(x.t, s, 0)
	if err := proto.Unmarshal(s.response.GetValue(), got); err != nil {
		x.t.Fatal(err)
	}
	return got.GetPaths()
}

// A direct run is not ready to recover in each call, so a handler's panic passes through the function.
func TestFunctionCannotHideThePanicOfAHandler(t *testing.T) {
	for name, run := range map[string]body{
		"passes": lines("alpha/k0 Append", "alpha/k0 Do"),
		"recovers": func(tx txn.Tx) (proto.Message, error) {
			defer func() { _ = recover() }()
			return lines("alpha/k0 Append", "alpha/k0 Do")(tx)
		},
		"continues": func(tx txn.Tx) (proto.Message, error) {
			func() {
				defer func() { _ = recover() }()
				callLine(tx, "alpha/k0 Do")
			}()
			return lines("alpha/k0 Append")(tx)
		},
	} {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			x.onDo(func() { panic("on purpose") })
			x.create("alpha/k0", "alpha/k0")
			d := &steppedWatchdog{x: x}
			x.engines["alpha"].engine.watchWith(d)
			var s *simTxn
			x.wantStarts(map[Path]int{PathUnusual: 1}, func() { s = x.submitFunc(request{}, run) })
			x.rest()
			wantFailure(t, s, errcode.Internal, "the handler of Do panicked")
			if n, entries := x.stats("alpha").Panics, x.entriesOf("alpha/k0"); n != 1 || len(entries) != 2 || d.running() != "" {
				t.Errorf("got %d panics and the entries %q, and %q is still watched", n, entries, d.running())
			}
		})
	}
}

func TestFunctionCannotHideAPanicOfTheEngineInAPlainCall(t *testing.T) {
	x := newTable(t)
	x.create("alpha/k0")
	x.engines["alpha"].engine.env.cfg.Observer = panickingObserver{}
	x.submitFunc(request{}, func(tx txn.Tx) (proto.Message, error) {
		defer func() { _ = recover() }()
		return lines("alpha/k0 Append")(tx)
	})
	defer func() {
		if got := fmt.Sprint(recover()); !strings.Contains(got, "has recovered from a panic of the engine") {
			t.Errorf("the worker got %s, want a panic", got)
		}
	}()
	x.rest()
}

// The engine has been discarded by the time at which abandoned code returns, so that must not reach it.
func TestDirectRunCanBeAbandoned(t *testing.T) {
	for _, in := range []string{"handler", "function before a plain call", "function before another call"} {
		t.Run(in, func(t *testing.T) {
			x := newTable(t)
			d, handled := &steppedWatchdog{x: x}, 0
			x.onDo(func() {
				handled++
				d.abandon()
			})
			x.create("alpha/k0")
			x.engines["alpha"].engine.watchWith(d)
			x.submitFunc(request{}, func(tx txn.Tx) (proto.Message, error) {
				defer callLine(tx, "alpha/k0 Do")
				step := parseLine(tx.ID(), "alpha/k0 Do")
				if in != "handler" {
					d.abandon()
				}
				if in == "function before another call" {
					step = step.AsCaller()
				}
				return txn.Call(tx, step).Get()
			})
			exited := make(chan bool)
			go func() {
				returned := false
				defer func() { exited <- !returned }()
				x.rest()
				returned = true
			}()
			if abandoned := <-exited; !abandoned || (handled == 1) != (in == "handler") || handled > 1 {
				t.Errorf("the worker was abandoned: %v; the handler has run %d times", abandoned, handled)
			}
		})
	}
}

func TestInstancesThatShareAHotRowStayApart(t *testing.T) {
	var h hotRows
	other := ""
	for n := 0; other == ""; n++ {
		if key := fmt.Sprint("k", n+1); h.slot(key) == h.slot("k0") {
			other = "alpha/" + key
		}
	}
	x := newTable(t)
	x.onDo(func() {})
	x.send(0, "alpha/k0 Append", other+" create")
	x.rest()
	want := map[string]int{"alpha/k0": 1, other: 1}
	for _, instances := range [][]string{
		{"alpha/k0"}, {"alpha/k0", other}, {other, "alpha/k0"}, {other}, {"alpha/k0", other, "alpha/k0"}, {other, "alpha/k0", other},
	} {
		var script []string
		for _, at := range instances {
			script = append(script, at+" Do")
			want[at] += 2
		}
		x.wantStarts(map[Path]int{PathDirect: 2}, func() {
			x.submitFunc(request{}, lines(script...))
			x.submitFunc(request{}, lines(script...))
		})
	}
	for at, n := range want {
		if got := x.entriesOf(at); len(got) != n {
			t.Errorf("%s has %d entries, want %d", at, len(got), n)
		}
	}
}

// A wide run finds its entries through hash chains, which must not keep one that has gone back to its hot row.
func TestWideRunLeavesNoHotRowInItsChains(t *testing.T) {
	x := newTable(t)
	var creates, script []string
	for n := range 3 * maxUnhashed {
		creates = append(creates, fmt.Sprintf("alpha/w%d create", n))
		script = append(script, fmt.Sprintf("alpha/w%d Append", n))
	}
	x.send(0, creates...)
	x.rest()
	run := &x.engines["alpha"].engine.dispatcher.direct.run
	for range 3 {
		x.wantStarts(map[Path]int{PathDirect: 1}, func() {
			x.submitFunc(request{}, func(tx txn.Tx) (proto.Message, error) {
				for n := range script { // an instance with a timer gets a new entry in its row
					later := parseLine(tx.ID(), script[n]).At(tx.Now().Add(time.Hour))
					txn.Call(tx, txn.ScheduleCall("alpha", fmt.Sprint("w", n), "timer", later))
				}
				return lines(script...)(tx)
			})
		})
		run.reset()
		if slices.ContainsFunc(run.buckets, func(e *entry) bool { return e != nil }) {
			t.Fatal("a chain has outlived its run")
		}
	}
}
