package isolation

import (
	"fmt"
	"slices"
)

// listOrder takes the order of a list's elements from the longest read, and checks that every other
// read is a prefix of it.
func (c *checker) listOrder(o *object) {
	longest := -1
	for i, r := range o.reads {
		if longest < 0 || len(r.seen) > len(o.reads[longest].seen) {
			longest = i
		}
	}
	if longest < 0 {
		return
	}
	o.order = c.elements(o, o.reads[longest])
	for i := range o.reads {
		r := &o.reads[i]
		c.final(o, *r)
		if i == longest {
			r.consistent = len(o.order) == len(r.seen)
			continue
		}
		if len(r.seen) <= len(o.order) && slices.Equal(r.seen, o.order[:len(r.seen)]) {
			continue
		}
		r.consistent = false
		c.elements(o, *r)
		c.report.add(Anomaly{Kind: Incompatible, Operations: []int{int(o.reads[longest].op), int(r.op)}, Text: fmt.Sprintf(
			"T%d saw %s in %v, and T%d saw %s", o.reads[longest].op, values(o.reads[longest].seen), o.name, r.op, values(r.seen))})
	}
	c.lostWrites(o)
}

// elements checks each list element that r saw. It returns the elements after removing duplicates
// and any values that were never written.
func (c *checker) elements(o *object, r read) []int64 {
	sound := make([]int64, 0, len(r.seen))
	seen := make(map[int64]bool, len(r.seen))
	for _, v := range r.seen {
		if seen[v] {
			c.report.add(Anomaly{Kind: Duplicate, Operations: []int{int(r.op)}, Text: fmt.Sprintf(
				"T%d saw %d in %v twice: %s", r.op, v, o.name, values(r.seen))})
			continue
		}
		seen[v] = true
		if c.witness(o, r, v) {
			sound = append(sound, v)
		}
	}
	return sound
}

// lostWrites reports each acknowledged append that no read saw, even though some read started after
// the append had ended.
func (c *checker) lostWrites(o *object) {
	seen := make(map[int64]bool, len(o.order))
	for _, v := range o.order {
		seen[v] = true
	}
	newest := o.reads[0]
	for _, r := range o.reads {
		if c.h[r.op].Invoke > c.h[newest.op].Invoke {
			newest = r
		}
	}
	for _, v := range o.ordered {
		op := o.writes[v].op
		if !seen[v] && c.h[op].Outcome == OK && c.h[op].Return < c.h[newest.op].Invoke {
			c.report.add(Anomaly{Kind: LostWrite, Operations: []int{int(op), int(newest.op)}, Text: fmt.Sprintf(
				"T%d appended %d to %v, and no read saw it, not even T%d's, which began later", op, v, o.name, newest.op)})
		}
	}
}

// listEdges adds the dependencies implied by a list. Committed appends that no read saw are ordered
// after all observed ones.
func (c *checker) listEdges(at int32, o *object) {
	if len(o.reads) == 0 {
		return // without reads, the order of the appends is unknown
	}
	position := make(map[int64]int, len(o.order))
	for i, v := range o.order {
		position[v] = i
		if i > 0 {
			c.g.add(ww, o.writes[o.order[i-1]].op, o.writes[v].op, at, v)
		}
	}
	var unseen []target
	for _, v := range o.ordered {
		if _, ok := position[v]; !ok && c.committed[o.writes[v].op] {
			unseen = append(unseen, target{o.writes[v].op, v})
		}
	}
	if n := len(o.order); n > 0 {
		c.g.fan(ww, []int32{o.writes[o.order[n-1]].op}, unseen, at)
	}
	var newest []int32 // operations that read the whole observed list
	replaced := map[int64][]int32{}
	writers := map[int32]bool{}
	for _, w := range o.writes {
		writers[w.op] = true
	}
	for _, r := range o.reads {
		if !r.consistent {
			continue
		}
		if n := len(r.base); n > 0 {
			v := r.base[n-1]
			c.g.add(wr, o.writes[v].op, r.op, at, v)
		}
		if n := len(r.seen); n < len(o.order) {
			c.g.add(rw, r.op, o.writes[o.order[n]].op, at, o.order[n])
		} else {
			newest = append(newest, r.op)
		}
		// Only a read that precedes the operation's own appends can cause a lost update.
		if writers[r.op] && len(r.base) == len(r.seen) {
			replaced[int64(len(r.seen))] = append(replaced[int64(len(r.seen))], r.op)
		}
	}
	c.g.fan(rw, newest, unseen, at)
	c.lostUpdates(o, replaced)
}
