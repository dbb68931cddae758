//go:build race

package storagetest

// largeRowBytes is smaller than in norace.go, because the race detector makes encoding ten times
// slower. A statement of the maximum size would take so long that the database could abort the
// transaction as idle.
const largeRowBytes = 32 << 10
