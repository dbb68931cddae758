package depstest

import (
	"os"
	"os/exec"
	"testing"
)

// Applications run their unit tests with concerntest, and generate code with rkcy. Neither must need a C compiler.
// Without cgo, the build fails as soon as one of them depends on the Kafka client.
func TestConcerntestAndToolsBuildWithoutCgo(t *testing.T) {
	touch(t)
	cmd := exec.CommandContext(t.Context(), "go", "build", module+"pkg/concern/concerntest", module+"pkg/rkcyimpl/column",
		module+"internal/core/engine/...", module+"cmd/...")
	cmd.Dir = root
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}
}
