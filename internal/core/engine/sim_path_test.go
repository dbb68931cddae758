package engine

// choosePaths makes an engine choose at random whether a request tries a direct run. Some engines always try, as in
// production, and some never do, like those of release 0.2.0.
func (cl *simCluster) choosePaths(e *Engine) {
	if cl.sim.table {
		return
	}
	avoided := []int{0, 0, 1, 2, 4}[cl.sim.rng.IntN(5)] // of four requests
	e.env.cfg.AvoidDirect = func() bool { return cl.sim.rng.IntN(4) < avoided }
}
