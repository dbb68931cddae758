package depstest

import (
	"os"
	"os/exec"
	"testing"
)

// Applications run their unit tests with concerntest, which must not need a C compiler. Without cgo,
// the build fails as soon as the engine depends on the Kafka client.
func TestConcerntestBuildsWithoutCgo(t *testing.T) {
	touch(t)
	cmd := exec.CommandContext(t.Context(), "go", "build", module+"pkg/concern/concerntest", module+"pkg/storage/column",
		module+"internal/core/engine/...")
	cmd.Dir = root
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}
}
