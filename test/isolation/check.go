package isolation

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
)

// Check searches h for anomalies. It returns an error if the history is malformed: a value is
// written twice to one object, or an object is used as both a list and a register.
func Check(h History) (*Report, error) {
	c := &checker{
		h: h, committed: make([]bool, len(h)), byName: map[Object]int32{}, g: newGraph(len(h)),
		report: &Report{history: h, More: map[Kind]int{}, OK: h.Count(OK), Failed: h.Count(Failed), Unknown: h.Count(Unknown)},
	}
	if err := c.collect(); err != nil {
		return nil, err
	}
	for i := range c.objects {
		o := &c.objects[i]
		if o.list {
			c.listOrder(o)
		} else {
			c.registerReads(o)
		}
	}
	for i := range h {
		if h[i].Outcome == Unknown && c.committed[i] {
			c.report.Observed++
		}
	}
	for i := range c.objects {
		if o := &c.objects[i]; o.list {
			c.listEdges(int32(i), o)
		} else {
			c.registerEdges(int32(i), o)
		}
	}
	c.report.Objects, c.report.Edges = len(c.objects), len(c.g.edges)
	c.realtime()
	c.g.sort()
	c.cycles()
	return c.report, nil
}

type checker struct {
	h History
	// committed[i] is true if operation i is known to have taken effect, because it was
	// acknowledged or a read saw one of its writes.
	committed []bool
	objects   []object
	byName    map[Object]int32
	g         *graph
	report    *Report
}

// object holds all reads and writes of one instance.
type object struct {
	name    Object
	list    bool
	writes  map[int64]write
	ordered []int64 // written values, in the order of the history
	reads   []read
	// order is the longest observed sequence of a list's elements.
	order []int64
}

type write struct {
	op int32
	// final is true for the operation's last write to the object.
	final bool
}

// read is one read of an object by a successful operation. The field seen holds the values that it
// returned, and base holds the same values without those that the operation itself appended.
type read struct {
	op   int32
	seen []int64
	base []int64
	// consistent is false if the read is itself anomalous: it saw a duplicate or never-written value, or a list
	// order that contradicts the longest read. No dependencies are inferred from such a read.
	consistent bool
}

// collect groups all steps by object.
func (c *checker) collect() error {
	var faults []error
	for i := range c.h {
		op := &c.h[i]
		c.committed[i] = op.Outcome == OK
		mine := map[int32][]int64{} // the value that the operation expects in each object, including its own writes
		wrote := map[int32][]int64{}
		for _, s := range op.Steps {
			list := s.Verb == Append || s.Verb == ReadList
			at, ok := c.byName[s.Object]
			if !ok {
				at = int32(len(c.objects))
				c.byName[s.Object] = at
				c.objects = append(c.objects, object{name: s.Object, list: list, writes: map[int64]write{}})
			}
			o := &c.objects[at]
			if o.list != list {
				faults = append(faults, fmt.Errorf("operation %d: %v is used both as a list and as a register", i, s.Object))
				continue
			}
			if !s.Verb.reads() {
				if _, ok := o.writes[s.Value]; ok {
					faults = append(faults, fmt.Errorf("operation %d: value %d is written to %v twice; written values must be unique",
						i, s.Value, s.Object))
					continue
				}
				if n := len(wrote[at]); n > 0 {
					last := wrote[at][n-1]
					o.writes[last] = write{op: int32(i)}
				}
				o.writes[s.Value] = write{op: int32(i), final: true}
				o.ordered = append(o.ordered, s.Value)
				wrote[at] = append(wrote[at], s.Value)
				if view, ok := mine[at]; ok && list {
					mine[at] = append(slices.Clip(view), s.Value)
				} else if !list {
					mine[at] = []int64{s.Value}
				}
				continue
			}
			if op.Outcome != OK {
				continue
			}
			c.internal(i, s, list, mine, wrote, at)
			base := s.Seen
			if list {
				for own := wrote[at]; len(own) > 0 && len(base) > 0 && base[len(base)-1] == own[len(own)-1]; own = own[:len(own)-1] {
					base = base[:len(base)-1]
				}
			}
			o.reads = append(o.reads, read{op: int32(i), seen: s.Seen, base: base, consistent: true})
			mine[at] = s.Seen
		}
	}
	if err := errors.Join(faults...); err != nil {
		return fmt.Errorf("history: %w", err)
	}
	return nil
}

// internal checks that a read is consistent with the earlier reads and writes of the same
// operation, and reports an Internal anomaly if it is not.
func (c *checker) internal(op int, s Step, list bool, mine, wrote map[int32][]int64, at int32) {
	view, known := mine[at]
	own := wrote[at]
	switch {
	case known && !slices.Equal(view, s.Seen):
		c.report.add(Anomaly{Kind: Internal, Operations: []int{op}, Text: fmt.Sprintf(
			"T%d saw %s in %v, but its earlier steps imply %s", op, values(s.Seen), s.Object, values(view))})
	case !known && list && len(own) > 0 && (len(s.Seen) < len(own) || !slices.Equal(s.Seen[len(s.Seen)-len(own):], own)):
		c.report.add(Anomaly{Kind: Internal, Operations: []int{op}, Text: fmt.Sprintf(
			"T%d saw %s in %v, to which it had appended %s", op, values(s.Seen), s.Object, values(own))})
	}
}

// witness checks that a value seen by a read was written by an operation that did not fail, and
// marks that operation as committed. It reports whether any operation wrote the value.
func (c *checker) witness(o *object, r read, value int64) bool {
	w, ok := o.writes[value]
	if !ok {
		c.report.add(Anomaly{Kind: Garbage, Operations: []int{int(r.op)}, Text: fmt.Sprintf(
			"T%d saw %d in %v, which no transaction wrote", r.op, value, o.name)})
		return false
	}
	if c.h[w.op].Outcome == Failed && w.op != r.op {
		c.report.add(Anomaly{Kind: G1a, Operations: []int{int(w.op), int(r.op)}, Text: fmt.Sprintf(
			"T%d saw %d in %v, which T%d wrote, but T%d failed", r.op, value, o.name, w.op, w.op)})
	}
	c.committed[w.op] = true
	return true
}

// final reports a G1b anomaly (intermediate read) if the newest value that r saw was written by
// another operation that later wrote to the same object again.
func (c *checker) final(o *object, r read) {
	if len(r.base) == 0 {
		return
	}
	value := r.base[len(r.base)-1]
	if w, ok := o.writes[value]; ok && !w.final && w.op != r.op {
		c.report.add(Anomaly{Kind: G1b, Operations: []int{int(w.op), int(r.op)}, Text: fmt.Sprintf(
			"T%d saw %d in %v as the newest value, but it is an intermediate write of T%d", r.op, value, o.name, w.op)})
	}
}

// lostUpdates reports a LostUpdate anomaly for each version of o that several operations read and then overwrote.
// The "versions" argument maps each version (the length of a list, or the value of a register) to the operations
// that read and overwrote it.
func (c *checker) lostUpdates(o *object, versions map[int64][]int32) {
	for _, ops := range versions {
		slices.Sort(ops)
		if ops = slices.Compact(ops); len(ops) > 1 {
			a := Anomaly{
				Kind: LostUpdate,
				Text: fmt.Sprintf("these transactions read the same version of %v and wrote the next one", o.name),
			}
			for _, op := range ops[:min(len(ops), 6)] {
				a.Operations = append(a.Operations, int(op))
			}
			c.report.add(a)
		}
	}
}

// realtime adds the real-time dependencies: a path from each operation to every operation that
// started after it ended. To keep the number of edges linear, each operation's end time is
// represented by a virtual node, and those nodes are chained in time order.
func (c *checker) realtime() {
	var ended, began []int32
	for i := range c.h {
		if !c.committed[i] {
			continue
		}
		began = append(began, int32(i))
		if c.h[i].Outcome == OK { // other operations have no known end
			ended = append(ended, int32(i))
		}
	}
	slices.SortFunc(ended, func(a, b int32) int { return cmp.Compare(c.h[a].Return, c.h[b].Return) })
	slices.SortFunc(began, func(a, b int32) int { return cmp.Compare(c.h[a].Invoke, c.h[b].Invoke) })
	next, last := 0, int32(-1)
	for _, op := range began {
		for ; next < len(ended) && c.h[ended[next]].Return < c.h[op].Invoke; next++ {
			v := c.g.virtual()
			c.g.add(rt, ended[next], v, -1, 0)
			if last >= 0 {
				c.g.add(rt, last, v, -1, 0)
			}
			last = v
		}
		if last >= 0 {
			c.g.add(rt, last, op, -1, 0)
		}
	}
}
