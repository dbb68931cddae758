package heap_test

import (
	"fmt"
	"math"
	"os"
	"os/exec"
	"runtime/debug"
	"strconv"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/base/heap"
)

// TestTune runs each case in a child process, because Tune cannot be undone.
func TestTune(t *testing.T) {
	const keepVariable = "RKCY_TEST_HEAP_KEEP"
	if keep := os.Getenv(keepVariable); keep != "" {
		n, err := strconv.ParseInt(keep, 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		heap.Tune(n)
		t.Logf("limit=%d", debug.SetMemoryLimit(-1))
		return
	}
	none := fmt.Sprintf("limit=%d", int64(math.MaxInt64))
	for name, c := range map[string]struct {
		set  []string
		want string
	}{
		"no limit":          {[]string{keepVariable + "=0"}, none},
		"a cache":           {[]string{keepVariable + "=1073741824"}, "limit=1489816780"},
		"GOGC is set":       {[]string{keepVariable + "=1073741824", "GOGC=80"}, none},
		"GOMEMLIMIT is set": {[]string{keepVariable + "=1073741824", "GOMEMLIMIT=500MiB"}, "limit=524288000"},
	} {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestTune$", "-test.v") //nolint:gosec // runs this same executable
		for _, v := range os.Environ() {
			if !strings.HasPrefix(v, "GOGC=") && !strings.HasPrefix(v, "GOMEMLIMIT=") {
				cmd.Env = append(cmd.Env, v)
			}
		}
		cmd.Env = append(cmd.Env, c.set...)
		out, err := cmd.CombinedOutput()
		if err != nil || !strings.Contains(string(out), c.want) {
			t.Errorf("%s: %v, want %s:\n%s", name, err, c.want, out)
		}
	}
}
