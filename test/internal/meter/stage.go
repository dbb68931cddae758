package meter

// Stage is a workload of any part of a node.
type Stage struct {
	Name string
	// Run returns the number of transactions between the calls of Begin and End.
	Run func(begin, end func()) (transactions int, _ error)
}

// Stages returns the workloads of the workers, followed by those of the parts around them.
func Stages() (all []Stage) {
	for _, d := range Workloads() {
		all = append(all, Stage{d.Name, func(begin, end func()) (int, error) { return Run(d.New(), Hooks{Begin: begin, End: end}) }})
	}
	return append(all,
		Stage{"edge", throughEdge(openStream)},
		Stage{"client", throughEdge(openClient)},
		Stage{"socket", throughEdge(openSocket)},
		Stage{"http", throughEdge(openHTTP)},
		Stage{"storage", storeTrades},
	)
}
