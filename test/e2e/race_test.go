//go:build race

package e2e

// raceEnabled reports whether the tests run with the race detector. If so, the program under test
// is also built with it.
const raceEnabled = true
