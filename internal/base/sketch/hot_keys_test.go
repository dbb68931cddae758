package sketch

import (
	"math/rand/v2"
	"strconv"
	"testing"
)

func key(n uint64) Key { return Key{"account", strconv.FormatUint(n, 10)} }

func TestCountsOfSkewedStreamAreCloseLowerBounds(t *testing.T) {
	var s HotKeys
	random := rand.New(rand.NewPCG(1, 2))
	zipf, exact := rand.NewZipf(random, 1.5, 1, 99_999), map[Key]int{}
	for range window / 2 {
		for _, k := range []Key{key(zipf.Uint64()), key(random.Uint64N(100_000))} {
			exact[k]++
			if got := s.Add(k); got != s.Count(k) {
				t.Fatalf("Add(%v) = %d, but Count = %d", k, got, s.Count(k))
			}
		}
	}
	for k, want := range exact {
		if got := s.Count(k); got > want || got < want-s.Total()/200 {
			t.Errorf("Count(%v) = %d; it occurred %d times in %d", k, got, want, s.Total())
		}
	}
	top := s.Top(3)
	if len(top) != 3 || top[0].Key != key(0) || top[1].Key != key(1) || top[2].Key != key(2) {
		t.Errorf("Top(3) = %v, want keys 0, 1 and 2", top)
	}
}

func TestFormerHotKeyFades(t *testing.T) {
	var s HotKeys
	for range 10 * window {
		s.Add(key(1))
	}
	for range 8 * window {
		s.Add(key(2))
	}
	if top := s.Top(5); len(top) != 1 || top[0].Key != key(2) || s.Total() > window {
		t.Errorf("Top = %v with total %d, want only key 2", top, s.Total())
	}
}
