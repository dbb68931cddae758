//go:build !race

package dispatch

// frameAllocations is what Calls.Call allocates for a frame.
const frameAllocations = 0
