package engine

import (
	"strconv"
	"testing"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestRowsKeepTheirEntriesUntilReset(t *testing.T) {
	var all rows
	// Each key is in two Concerns. The sizes make the table grow, and then reuse more memory than it needs.
	step := func(i int) *rkcyv1.Step { return &rkcyv1.Step{Concern: strconv.Itoa(i % 2), Key: strconv.Itoa(i / 2)} }
	for _, n := range []int{3, 3 * maxChunkEntries, 1, 100} {
		for i := range n {
			s := step(i)
			found, hash := all.lookUp(s.GetConcern(), s.GetKey())
			if found != nil {
				t.Fatalf("%v has an entry before its first call: that of %v", s, found.first)
			}
			e := all.insert(s, hash)
			if e.write || len(e.Notes) > 0 {
				t.Fatalf("the entry of %v has the state of an earlier one", s)
			}
			e.write, e.Notes = true, append(e.Notes, "note")
		}
		for i := range n {
			if e := all.find(step(i)); e == nil || e != all.entries[i] {
				t.Fatalf("entry %d of %d is lost or has moved", i, n)
			}
		}
		all.reset()
	}
}
