package order_test

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/order"
)

func TestSetAgreesWithMap(t *testing.T) {
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 1))
		var sets [2]order.Set
		want := [2]map[uint64]bool{{}, {}}
		for range rng.IntN(200) {
			i, n := rng.IntN(2), 1+rng.Uint64N(80)
			if added := sets[i].Add(n); added == want[i][n] {
				t.Fatalf("seed %d: Add(%d) = %v", seed, n, added)
			}
			want[i][n] = true
		}
		union := &sets[0]
		union.Merge(sets[1].Encode())
		floor := union.Trim(5)
		if n := len(union.Encode()) / 2; n > 5 {
			t.Fatalf("seed %d: %d ranges after Trim(5)", seed, n)
		}
		for n := range uint64(82) {
			if got := union.Has(n); got != (n > floor && (want[0][n] || want[1][n])) {
				t.Fatalf("seed %d: Has(%d) = %v with floor %d", seed, n, got, floor)
			}
		}
	}
}

func TestSetJoinsAdjacentRanges(t *testing.T) {
	var s order.Set
	for _, n := range []uint64{1, 3, 7, 2, 8} {
		s.Add(n)
	}
	if got, want := s.Encode(), []uint64{1, 2, 4, 1}; !slices.Equal(got, want) {
		t.Errorf("Encode() = %v, want %v", got, want)
	}
}
