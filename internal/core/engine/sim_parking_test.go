package engine

import "math"

// The simulation's functions are short, so few would be kept in memory by default. Its engines therefore keep them from
// the start, after one replay, as in production, or never, like those of release 0.1.0.
var simKeepAfter = []uint32{0, 0, 1, maxReloads, math.MaxUint32}

// chooseKeeping decides when a new engine keeps functions in memory.
func (cl *simCluster) chooseKeeping(e *Engine) {
	if cl.sim.table {
		return
	}
	e.env.cfg.keepAfter = simKeepAfter[(cl.sim.seed+uint64(len(cl.engines)))%uint64(len(simKeepAfter))]
	cl.engines = append(cl.engines, e)
}

// dropRuns drops some of the parked runs, which must always be safe.
func (cl *simCluster) dropRuns(e *Engine) {
	for _, p := range e.env.sorted {
		for _, w := range p.loads.matching(func(w *loadWaiter) bool { return w.run != nil }) {
			if cl.sim.rng.IntN(12) == 0 {
				e.executor.rewind(w)
			}
		}
	}
}

// stopFunctions ends the goroutines of all engines that the run has had.
func (cl *simCluster) stopFunctions() {
	for _, e := range cl.engines {
		for _, function := range e.executor.takeFunctions() {
			function.Stop()
		}
	}
}

// isFirstRun reports whether the run that an engine has last worked on began its attempt in the current Step.
func isFirstRun(e *Engine) bool {
	r := e.executor.runner.pager.run
	return !r.resumed && (r.parking == nil || r.parking.saved == nil)
}
