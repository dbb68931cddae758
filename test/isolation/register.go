package isolation

// registerReads checks the values returned by a register's reads.
func (c *checker) registerReads(o *object) {
	for i := range o.reads {
		r := &o.reads[i]
		if len(r.seen) > 0 {
			r.consistent = c.witness(o, *r, r.seen[0])
			c.final(o, *r)
		}
	}
}

// registerEdges adds the dependencies implied by a register. The order of its values is only partly
// known, from two rules: the unset state precedes every value; and if an operation read value a and
// then wrote value b, b immediately follows a.
func (c *checker) registerEdges(at int32, o *object) {
	readers := map[int64][]int32{} // by value
	var first []int32              // operations that read the unset register
	for _, r := range o.reads {
		switch {
		case !r.consistent:
		case len(r.seen) == 0:
			first = append(first, r.op)
		default:
			readers[r.seen[0]] = append(readers[r.seen[0]], r.op)
			c.g.add(wr, o.writes[r.seen[0]].op, r.op, at, r.seen[0])
		}
	}
	var all []target
	lastOf := map[int32]int64{} // the last value that an operation wrote
	for _, v := range o.ordered {
		w := o.writes[v]
		if c.committed[w.op] {
			all = append(all, target{w.op, v})
		}
		if w.final {
			lastOf[w.op] = v
		}
	}
	c.g.fan(rw, first, all, at)

	nothing := int64(-1) << 62 // the version of an unset register
	replaced := map[int64][]int32{}
	looked := map[int32]bool{}
	for _, r := range o.reads { // in step order, so an operation's first read shows the value that it replaced
		value, writes := lastOf[r.op]
		if !r.consistent || looked[r.op] || !writes {
			continue
		}
		looked[r.op] = true
		if len(r.seen) == 0 {
			replaced[nothing] = append(replaced[nothing], r.op)
			continue
		}
		found := r.seen[0]
		if o.writes[found].op == r.op {
			continue // it read its own write
		}
		replaced[found] = append(replaced[found], r.op)
		c.g.add(ww, o.writes[found].op, r.op, at, value)
	}
	for found, ops := range replaced {
		if found == nothing {
			continue
		}
		var next []target
		for _, op := range ops {
			next = append(next, target{op, lastOf[op]})
		}
		c.g.fan(rw, readers[found], next, at)
	}
	c.lostUpdates(o, replaced)
}
