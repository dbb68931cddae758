//go:build !race

package programtest

// RaceEnabled is described in race.go.
const RaceEnabled = false
