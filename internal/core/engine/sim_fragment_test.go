package engine

import (
	"cmp"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// simFragments makes a run split its commits, and append their records one event at a time.
type simFragments struct {
	// bytes is the size of a fragment, or 0 if commits are never split.
	bytes int
	// These count the commits between whose records the worker crashed, was sealed, or another writer appended, and
	// those that a takeover has assembled.
	crashed, sealed, interleaved, assembled int
	// If checkOff is true, a worker checks only the offset of a commit's first record. If manifestOff is true, a takeover
	// joins the fragments that precede a manifest, instead of those that it lists.
	checkOff, manifestOff bool
}

// fragment splits most commits of a run.
func (s *sim) fragment() { s.fragments.bytes = 1500 }

// joinFragments is the wrong way to assemble the commit whose manifest is the last of records.
func joinFragments(records []journaled) (value []byte) {
	manifest := records[len(records)-1]
	for _, r := range records[:len(records)-1] {
		switch {
		case r.writer != manifest.writer:
		case r.kind == logrecord.JournalFragment:
			value = append(value, r.value...)
		default:
			value = nil
		}
	}
	return value
}

func TestSimulationWithFragments(t *testing.T) {
	t.Parallel()
	var sum simFragments
	covered := func() bool { return min(sum.crashed, sum.sealed, sum.interleaved, sum.assembled) > 0 }
	for seed := uint64(1); seed <= uint64(*simSeeds/4) || !covered() && seed <= 200; seed++ {
		s, err := runSeed(t, cmp.Or(*simSeed, seed), func(s *sim) {
			s.fragment()
			s.verbose = *simSeed != 0
			if cmp.Or(*simSeed, seed)%3 == 0 {
				s.runPrograms()
			}
		})
		if err != nil {
			t.Fatalf("run it again with -sim.seed=%d: %v", cmp.Or(*simSeed, seed), err)
		}
		if *simSeed != 0 {
			return
		}
		f := s.fragments
		sum.crashed, sum.sealed = sum.crashed+f.crashed, sum.sealed+f.sealed
		sum.interleaved, sum.assembled = sum.interleaved+f.interleaved, sum.assembled+f.assembled
	}
	if !covered() {
		t.Errorf("a kind of fault never hit a fragmented commit: %+v", sum)
	}
}
