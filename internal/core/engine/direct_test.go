package engine

import (
	"maps"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// newWarmTable returns a table whose instances are all cached.
func newWarmTable(t *testing.T) *table {
	x := newTable(t)
	for _, at := range []string{"alpha/k0", "alpha/k1", "beta/k0", "beta/k1"} {
		x.send(time.Hour, at+" Append") // the unflushed change keeps the instance in memory
	}
	x.rest()
	return x
}

// wantStarts checks the paths of the requests that alpha starts while do runs, and in its next batch.
func (x *table) wantStarts(want map[Path]int, do func()) {
	x.t.Helper()
	before := x.stats("alpha").Paths
	do()
	x.work("alpha")
	got := map[Path]int{}
	for path, n := range x.stats("alpha").Paths {
		if n > before[path] {
			got[Path(path)] = int(n - before[path])
		}
	}
	if !maps.Equal(got, want) {
		x.t.Errorf("the requests have the paths %v, want %v", got, want)
	}
}

func TestRequestIsCountedWithItsPath(t *testing.T) {
	const line = "alpha/k0 Append"
	as := func(r request, lines ...string) func(*table) *simTxn {
		return func(x *table) *simTxn { return x.submitAs(r, lines...) }
	}
	cases := []struct {
		name string
		// prepare, if not nil, runs before the request.
		prepare func(*table)
		submit  func(*table) *simTxn
		path    Path
		code    errcode.Code
		// appends is the number of times that the request must take effect on alpha/k0.
		appends int
	}{
		{name: "command", submit: as(request{}, line), path: PathDirect, appends: 1},
		{name: "function", submit: as(request{}, line, "alpha/k1 Append"), path: PathDirect, appends: 1},
		{name: "new key", submit: as(request{key: "key"}, line), path: PathDirect, appends: 1},
		{name: "refusal", submit: as(request{}, line, "alpha/k1 create"), path: PathDirect, code: errcode.AlreadyExists},
		{name: "other worker", submit: as(request{}, line, "beta/k0 Append"), path: PathRemote, appends: 1},
		{name: "miss", submit: as(request{}, line, "alpha/n0 create"), path: PathUncached, appends: 1},
		{
			name: "lock", prepare: func(x *table) { x.send(time.Hour, "alpha/k1 Append", "beta/k0 Append") },
			submit: as(request{}, line, "alpha/k1 Append"), path: PathLocked, appends: 1,
		},
		{
			name: "retry", prepare: func(x *table) { x.submitAs(request{key: "key"}, line) },
			submit: as(request{key: "key"}, line), path: PathKnownKey,
		},
		{
			name: "missed deadline",
			submit: func(x *table) *simTxn {
				s := x.send(time.Second, line)
				x.now = x.now.Add(time.Minute)
				return s
			},
			path: PathBusy, code: errcode.DeadlineExceeded,
		},
		{
			name: "cancellation", prepare: func(x *table) { x.cancel(&simTxn{id: x.nextID()}) },
			submit: as(request{}, line), path: PathBusy, code: errcode.Cancelled,
		},
		{
			name: "too many changes", prepare: func(x *table) { x.engines["alpha"].engine.env.cfg.UnflushedBytes = 1 },
			submit: as(request{}, line), path: PathBusy, code: errcode.ResourceExhausted,
		},
		{
			name: "over budget",
			prepare: func(x *table) {
				x.engines["alpha"].engine.env.cfg.Budgets = &fixedThrottle{wait: time.Second}
			},
			submit: as(request{caller: txn.Caller{ID: "jwt:ann", Name: "ann", EndUser: true}}, line),
			path:   PathBusy, code: errcode.ResourceExhausted,
		},
		{
			name: "unknown function",
			submit: func(x *table) *simTxn {
				return x.submitCall(request{key: "key"}, txn.Invoke[*list](txn.Function{Name: "test.Gone"}, &list{}).Step)
			},
			path: PathUnusual, code: errcode.Unimplemented,
		},
		{
			name: "avoided", prepare: func(x *table) { x.engines["alpha"].engine.env.cfg.AvoidDirect = func() bool { return true } },
			submit: as(request{}, line), path: PathSkipped, appends: 1,
		},
		{name: "saga", submit: as(request{saga: true}, line), path: PathSaga, appends: 1},
		{
			name:   "start time",
			submit: func(x *table) *simTxn { return x.submitAs(request{notBefore: x.now.Add(time.Minute)}, line) },
			path:   PathScheduled, appends: 1,
		},
		{
			name: "log routing", prepare: func(x *table) { x.routing = routeThroughLog },
			submit: as(request{}, line), path: PathLogRouting, appends: 1,
		},
	}
	tested := map[Path]bool{}
	for _, c := range cases {
		tested[c.path] = true
		t.Run(c.name, func(t *testing.T) {
			x := newWarmTable(t)
			if c.prepare != nil {
				c.prepare(x)
				x.work("alpha")
			}
			var s *simTxn
			x.wantStarts(map[Path]int{c.path: 1}, func() { s = c.submit(x) })
			x.restAll()
			wantCode(t, s, c.code)
			x.wantPaths(s, c.appends, "alpha/k0") // a run that has given up must not count
		})
	}
	for path := range pathCount {
		if !tested[path] {
			t.Errorf("no case has the path %v", path)
		}
	}
}

// The batch has written the instance, so the last request finds it among the hot rows.
func TestDirectRunRespectsLockOnHotRow(t *testing.T) {
	x := newWarmTable(t)
	var all []*simTxn
	x.wantStarts(map[Path]int{PathDirect: 1, PathRemote: 1, PathLocked: 1}, func() {
		all = append(all, x.send(time.Hour, "alpha/k0 Append"))
		all = append(all, x.send(time.Hour, "alpha/k0 Append", "beta/k0 Append"))
		all = append(all, x.send(time.Hour, "alpha/k0 Append"))
	})
	x.rest()
	for _, s := range all {
		x.wantPaths(s, 1, "alpha/k0")
	}
}

func TestFunctionThatKeepsGivingUpSkipsDirectRuns(t *testing.T) {
	x := newWarmTable(t)
	other := "beta/k0 Look"
	call := x.function(func(tx txn.Tx) (proto.Message, error) { return lines("alpha/k0 Look", other)(tx) })
	submit := func(n int) func() {
		return func() {
			for range n {
				x.submitCall(request{}, call.Step)
				x.rest()
			}
		}
	}
	x.wantStarts(map[Path]int{PathRemote: maxLosses + 1}, submit(maxLosses+1))
	x.wantStarts(map[Path]int{PathDirect: 2}, func() { // other functions and commands have their own record
		x.send(time.Hour, "alpha/k0 Look", "alpha/k1 Look")
		x.send(time.Hour, "alpha/k0 Look")
	})
	x.wantStarts(map[Path]int{PathSkipped: skippedRuns, PathRemote: 1}, submit(skippedRuns+1))

	other = "alpha/k1 Look"
	x.wantStarts(map[Path]int{PathSkipped: skippedRuns}, submit(skippedRuns))
	x.wantStarts(map[Path]int{PathDirect: 3}, submit(3))
}

func TestBackoffToleratesRunsThatGiveUpUnlessMostDo(t *testing.T) {
	for _, c := range []struct {
		name string
		// Of every four runs, this many give up.
		losses int
		skips  bool
	}{{"few", 1, false}, {"half", 2, false}, {"most", 3, true}} {
		var b backoff
		skipped := false
		for i := range 1000 {
			if b.skips() {
				skipped = true
				continue
			}
			b.note(i%4 >= c.losses)
		}
		if skipped != c.skips {
			t.Errorf("%s: skipped = %v, want %v", c.name, skipped, c.skips)
		}
	}
}
