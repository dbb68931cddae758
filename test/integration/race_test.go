//go:build race

package integration

// raceEnabled reports whether the tests run with the race detector. If so, the program under test
// is also built with it.
const raceEnabled = true
