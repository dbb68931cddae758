package rollout

import (
	"cmp"
	"slices"
)

// replicaPlacer chooses brokers for new replicas. It spreads those of a partition over the racks, and all of them evenly
// over the brokers.
type replicaPlacer struct {
	running []int32
	racks   map[int32]string
	// added counts the replicas that each broker has been given.
	added map[int32]int
}

// fill returns replicas with more brokers appended, up to the wanted number. That many must be running.
func (r replicaPlacer) fill(replicas []int32, want int) []int32 {
	replicas = slices.Clone(replicas)
	inRack := func(broker int32) (n int) {
		for _, other := range replicas {
			if r.racks[other] == r.racks[broker] {
				n++
			}
		}
		return n
	}
	for len(replicas) < want {
		free := slices.DeleteFunc(slices.Clone(r.running), func(id int32) bool { return slices.Contains(replicas, id) })
		best := slices.MinFunc(free, func(a, b int32) int { return cmp.Or(inRack(a)-inRack(b), r.added[a]-r.added[b]) })
		replicas = append(replicas, best)
		r.added[best]++
	}
	return replicas
}

// inZone returns a broker of a rack, which must have one.
func (r replicaPlacer) inZone(rack string) int32 {
	var brokers []int32
	for id, has := range r.racks {
		if has == rack {
			brokers = append(brokers, id)
		}
	}
	best := slices.MinFunc(brokers, func(a, b int32) int { return cmp.Or(r.added[a]-r.added[b], cmp.Compare(a, b)) })
	r.added[best]++
	return best
}
