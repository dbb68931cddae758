package testkit

import (
	"bytes"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

// RerunAlone runs t in a process of its own, and returns true. In that process, it returns false, and the test goes on.
// It serves a test that changes its whole process. The process inherits the variables that t.Setenv has set.
func RerunAlone(t *testing.T) bool {
	t.Helper()
	const variable = "RKCY_TEST_ALONE"
	if os.Getenv(variable) != "" {
		return false
	}
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	pattern := "^" + strings.ReplaceAll(regexp.QuoteMeta(t.Name()), "/", "$/^") + "$"
	cmd := exec.CommandContext(t.Context(), program, "-test.v", "-test.run="+pattern)
	cmd.Env = append(os.Environ(), variable+"=true")
	// A pattern that matches no test would succeed too.
	if out, err := cmd.CombinedOutput(); err != nil || !bytes.Contains(out, []byte("--- PASS: "+t.Name())) {
		t.Errorf("%v\n%s", err, out)
	}
	return true
}
