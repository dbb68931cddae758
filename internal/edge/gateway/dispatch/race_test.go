//go:build race

package dispatch

// frameAllocations is 1 because the race detector makes the argument of rand.Read escape.
const frameAllocations = 1
