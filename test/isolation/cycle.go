package isolation

import (
	"cmp"
	"slices"
)

// maxTries returns how many starting edges the search for a short cycle may try in a strongly
// connected component of the given size. The limit keeps the check fast for histories with many
// anomalies. If it is reached, a G-single anomaly may be reported as G2-item.
func maxTries(component int) int { return min(200, max(8, 4_000_000/component)) }

// level describes a class of dependency cycles, such as G0 or G-single. A cycle belongs to the class if one of its
// edges has the type in the field "with", and all its other edges have types in the bit set "rest".
type level struct {
	with, rest edgeType
}

var levels = [...]level{
	{with: ww, rest: ww},
	{with: wr, rest: ww | wr},
	{with: rw, rest: ww | wr},
	{with: rw, rest: ww | wr | rw},
}

// cycles reports cycles of each class, first without and then with real-time edges.
func (c *checker) cycles() {
	f := newFinder(c.g)
	for _, also := range []edgeType{0, rt} {
		single := map[int32]bool{} // nodes of components that have a G-single
		for _, l := range levels {
			mask := l.with | l.rest | also
			sets, in := c.g.components(mask)
			for comp, set := range sets {
				if l.with == rw && l.rest&rw != 0 && single[set[0]] {
					continue // a more severe anomaly was already reported for this component
				}
				cycle := c.shortest(f, l, also, set, in, int32(comp))
				if cycle == nil {
					continue
				}
				if l.with == rw && l.rest&rw == 0 {
					for _, n := range set {
						single[n] = true
					}
				}
				// The second pass (also == rt) can find a cycle that has no real-time edge. Skip such a cycle, because
				// the first pass has already reported it.
				if slices.ContainsFunc(cycle, func(e edge) bool { return e.kind == rt }) == (also == rt) {
					c.report.add(c.anomaly(cycle))
				}
			}
		}
	}
}

// shortest returns the shortest cycle that it finds in a component, or nil.
func (c *checker) shortest(f *finder, l level, also edgeType, set, in []int32, comp int32) []edge {
	var best []edge
	left := maxTries(len(set))
	slices.Sort(set)
	for _, n := range set {
		for _, e := range c.g.of(n) {
			if e.kind != l.with || in[e.to] != comp {
				continue
			}
			left--
			if left < 0 {
				return best
			}
			path := f.path(e.to, n, l.rest|also, in, comp)
			if path == nil {
				continue
			}
			cycle := append([]edge{e}, path...)
			if best == nil || c.size(cycle) < c.size(best) {
				best = cycle
			}
			if c.size(best) == 2 {
				return best
			}
		}
	}
	return best
}

// size returns the number of operations in a cycle.
func (c *checker) size(cycle []edge) int {
	n := 0
	for _, e := range cycle {
		if int(e.from) < c.g.real {
			n++
		}
	}
	return n
}

// anomaly converts a cycle to an Anomaly: it determines the cycle's kind and drops the virtual
// nodes.
func (c *checker) anomaly(cycle []edge) Anomaly {
	// Rotate the cycle so that it starts at an operation instead of a virtual node.
	start := slices.IndexFunc(cycle, func(e edge) bool { return int(e.from) < c.g.real })
	cycle = slices.Concat(cycle[start:], cycle[:start])
	var a Anomaly
	count := map[edgeType]int{}
	for _, e := range cycle {
		if int(e.from) < c.g.real {
			count[e.kind]++
			a.Operations = append(a.Operations, int(e.from))
			a.Cycle = append(a.Cycle, Edge{From: int(e.from), Type: e.kind.String()})
		}
		last := &a.Cycle[len(a.Cycle)-1]
		if int(e.to) < c.g.real {
			last.To, last.Value = int(e.to), e.value
			if e.object >= 0 {
				last.Object = c.objects[e.object].name
			}
		}
	}
	switch {
	case count[rw] > 1:
		a.Kind = G2
	case count[rw] == 1:
		a.Kind = GSingle
	case count[wr] > 0:
		a.Kind = G1c
	default:
		a.Kind = G0
	}
	if count[rt] > 0 {
		a.Kind += Realtime
	}
	// List the oldest operation first.
	first := 0
	for i := range a.Cycle {
		if cmp.Less(c.h[a.Cycle[i].From].Invoke, c.h[a.Cycle[first].From].Invoke) {
			first = i
		}
	}
	a.Cycle = slices.Concat(a.Cycle[first:], a.Cycle[:first])
	a.Operations = slices.Concat(a.Operations[first:], a.Operations[:first])
	return a
}
