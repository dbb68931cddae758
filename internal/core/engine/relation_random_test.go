package engine

import (
	"fmt"
	"math/rand/v2"
	"testing"
)

// No child loses its parent, and the lists are exact, after any sequence of transactions, evictions, lost batches,
// takeovers and database outages.
func TestRelationsAtRandom(t *testing.T) {
	seeds := uint64(400)
	if testing.Short() {
		seeds = 50
	}
	for seed := range seeds {
		for _, together := range []bool{false, true} {
			k := newRelationRig(t, together)
			k.withRelation()
			rng := rand.New(rand.NewPCG(seed, 1))
			parents := []string{"p1", "p2", "p3"}
			for _, p := range parents {
				k.run(0, create("parent", p, "name of "+p, ""))
			}
			parent := func() string { return parents[rng.IntN(len(parents))] }
			child := func() string { return fmt.Sprint("c", rng.IntN(4)) }
			for step := range 60 {
				name := fmt.Sprint("x", step)
				switch rng.IntN(24) {
				case 0, 1:
					k.submitSteps(create("child", child(), name, parent()))
				case 2:
					k.submit(addTo(parent(), child(), name))
				case 3, 4:
					k.submitSteps(rename("child", child(), name))
				case 5:
					k.submitSteps(moveTo(child(), parent()))
				case 6:
					k.submitSteps(remove("child", child()))
				case 7:
					k.submitSteps(rename("child", child(), name), do("parent", parent(), "Touch", &person{}), remove("child", child()))
				case 8:
					k.persist()
				case 9:
					k.takeOver(k.concerns[rng.IntN(len(k.concerns))])
				case 10:
					k.work(k.concerns[rng.IntN(len(k.concerns))], true)
				case 11:
					k.unavailable = !k.unavailable
				case 12:
					k.submitSteps(rename("child", child(), name), do("parent", parent(), "Show", &person{}))
				case 13, 14:
					k.submitSteps(remove("parent", parent()))
				case 15:
					k.submitSteps(create("parent", parent(), name, ""))
				case 16:
					k.submitSteps(remove("parent", parent()), moveTo(child(), parent()))
				default:
					k.work(k.concerns[rng.IntN(len(k.concerns))], false)
				}
			}
			k.unavailable = false
			k.consistent()
			k.free()
			if t.Failed() {
				t.Fatalf("seed %d, together: %v", seed, together)
			}
		}
	}
}
