package programtest

import (
	"flag"
	"math/rand/v2"
	"testing"
)

// Seed is the flag -seed. A test that uses it logs it, so that a failure can be repeated.
var Seed = flag.Uint64("seed", rand.Uint64(), "random seed for the workloads")

// LongDrill marks a test as parallel, and skips it with -short.
func LongDrill(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip(`run "make test-all SLICE=drill", or SLICE=releases`)
	}
	t.Parallel()
}
