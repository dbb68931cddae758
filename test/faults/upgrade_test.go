package faults

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/node"
)

// envPrevious is the environment variable that names the Git revision from which the upgrade scenario upgrades.
const envPrevious = "RKCY_CHAOS_PREVIOUS"

// buildRevision builds the suite's test binary from a Git revision.
func buildRevision(t *testing.T, commit string) string {
	t.Helper()
	dir := t.TempDir()
	run := func(cmd *exec.Cmd) {
		t.Helper()
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v: %v\n%s", cmd, err, out)
		}
	}
	root, err := exec.CommandContext(t.Context(), "git", "rev-parse", "--show-toplevel").Output()
	if err != nil {
		t.Fatal(err)
	}
	archive := filepath.Join(dir, "source.tar")
	export := exec.CommandContext(t.Context(), "git", "archive", "-o", archive, commit)
	export.Dir = strings.TrimSpace(string(root))
	run(export)
	run(exec.CommandContext(t.Context(), "tar", "-x", "-f", archive, "-C", dir))
	program := filepath.Join(dir, "previous.test")
	build := exec.CommandContext(t.Context(), "go", "test", "-C", "test", "-c", "-o", program, "./faults")
	build.Dir = dir
	run(build)
	return program
}

// upgrade does a rolling upgrade from an older revision under load (processors first), a rollback (edges first), and
// another upgrade.
func upgrade(t *testing.T) {
	previous := os.Getenv(envPrevious)
	if previous == "" {
		t.Skipf("there is no release to upgrade from; set %s to an older Git revision", envPrevious)
	}
	old := buildRevision(t, previous)
	a := shared(t, allActive)
	before := func(s *site) { s.Program = old }
	names := []string{"processor-1", "processor-2", "storage", "edge"}
	roles := map[string]node.Roles{"processor-1": processor, "processor-2": processor, "storage": storer, "edge": edger}
	running := map[string]*process{}
	for _, n := range names {
		running[n] = a.launch(n+"-before", roles[n], before)
	}
	for _, p := range running {
		p.await()
	}
	l := startLoad(t, running["edge"])
	l.succeed(50)
	replace := func(name, suffix string, change ...func(*site)) {
		t.Helper()
		next := a.launch(name+suffix, roles[name], change...).await()
		l.succeed(15) // while both versions are running
		if name == "edge" {
			l.replace(0, next)
			l.succeed(5)
		}
		running[name].stop()
		running[name] = next
		l.succeed(15)
	}
	for _, n := range names {
		replace(n, "-after")
	}
	t.Log("upgraded")
	for i := range names {
		replace(names[len(names)-1-i], "-back", before)
	}
	t.Log("rolled back")
	for _, n := range names {
		replace(n, "-again")
	}
	t.Log("upgraded again")
	l.stop()
	l.verify(a, 300, running["edge"])
}
