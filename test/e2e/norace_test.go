//go:build !race

package e2e

// raceEnabled is described in race_test.go.
const raceEnabled = false
