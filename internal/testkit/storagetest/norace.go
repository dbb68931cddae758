//go:build !race

package storagetest

// largeRowBytes is the size of each large row in the ManyRows test. Together, these rows exceed the size
// limit of one statement.
const largeRowBytes = 1 << 20
