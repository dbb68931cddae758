package engine

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// maxKeptFunctions limits keptFunctions, and so its memory. Further sagas are replayed.
const maxKeptFunctions = 64

// keptFunctions holds the functions of the sagas that go from step to step in memory, because a replay after every step
// would take quadratic time. A saga that has to wait is stored anyway, so no function outlasts executor.drain.
type keptFunctions struct {
	runner *runner
	kept   []keptFunction
}

type keptFunction struct {
	// saga is the identity that driver.Sequencer.Progress returns.
	saga any
	// visit is the saga's visit when the function was suspended.
	visit    *rkcyv1.Visit
	function *txnfunc.Coroutine
}

// take returns the coroutine for the function of v's saga, which the caller must pass to run. It returns nil if the
// function is to be replayed without one, which is cheaper while the saga is short.
func (f *keptFunctions) take(v *rkcyv1.Visit) *txnfunc.Coroutine {
	cfg := &f.runner.env.cfg
	saga, steps := cfg.Sequencer.Progress(v)
	i := slices.IndexFunc(f.kept, func(k keptFunction) bool { return k.saga == saga })
	if i >= 0 {
		function := f.kept[i].function
		f.kept = slices.Delete(f.kept, i, i+1)
		return function
	}
	if steps < cfg.keepAfter || cfg.StrictReplay || len(f.kept) == maxKeptFunctions {
		return nil
	}
	return &txnfunc.Coroutine{}
}

// run runs the function of a saga until it needs a new result, and then keeps it.
func (f *keptFunctions) run(v *rkcyv1.Visit, function *txnfunc.Coroutine) txnfunc.Outcome {
	kept := false
	defer func() {
		if !kept { // after a timeout, Engine.Discard would not find the function
			function.Stop()
		}
	}()
	cfg := &f.runner.env.cfg
	watch := f.runner.gauge.Begin(v, v.GetTxn().GetCall())
	out := cfg.Sequencer.Replay(v, cfg.Functions, function)
	f.runner.gauge.End(watch)
	kept = function.IsSuspended()
	if kept {
		saga, _ := cfg.Sequencer.Progress(v)
		f.kept = append(f.kept, keptFunction{saga, v, function})
	}
	return out
}

// stop ends all functions.
func (f *keptFunctions) stop() {
	for len(f.kept) > 0 {
		k := shift(&f.kept)
		f.runner.stopFunction(k.visit, k.visit.GetTxn().GetCall(), k.function)
	}
}

// stopFunction ends a suspended function. Its code still runs until it returns, so the watchdog has to watch it.
func (r *runner) stopFunction(v *rkcyv1.Visit, call *rkcyv1.Step, function *txnfunc.Coroutine) {
	if function.IsSuspended() {
		watch := r.gauge.Begin(v, call)
		function.Stop()
		r.gauge.End(watch)
	}
}
