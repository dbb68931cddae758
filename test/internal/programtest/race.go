//go:build race

package programtest

// RaceEnabled reports whether the tests run with the race detector. If so, the program under test
// is also built with it.
const RaceEnabled = true
