package main

import (
	"math/rand/v2"
	"sync"
)

// picker chooses two distinct numbers below n.
type picker func(rnd *rand.Rand, n int) (a, b int)

// zipfGenerator draws numbers below n from whichever source its field Source has. Building one costs more than a draw.
type zipfGenerator struct {
	rand.Source
	n    int
	zipf *rand.Zipf
}

var zipfGenerators = sync.Pool{New: func() any { return &zipfGenerator{} }}

// zipf returns a number below n. Number k has a probability proportional to (k+1)^-1.5, so 0 has about 39%.
func zipf(rnd *rand.Rand, n int) int {
	g := zipfGenerators.Get().(*zipfGenerator)
	defer zipfGenerators.Put(g)
	if g.n != n {
		g.n, g.zipf = n, rand.NewZipf(rand.New(g), 1.5, 1, uint64(n-1)) //nolint:gosec // rnd decides
	}
	g.Source = rnd
	return int(g.zipf.Uint64())
}

func bothSidesZipf(rnd *rand.Rand, n int) (a, b int) {
	for a = zipf(rnd, n); ; {
		if b = zipf(rnd, n); b != a {
			return a, b
		}
	}
}
