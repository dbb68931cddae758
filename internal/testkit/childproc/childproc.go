// Package childproc lets a test re-execute its own binary as child processes that it can kill. An
// environment variable carries the child's task as JSON. The child exits when its standard input
// closes, so it never outlives the parent.
package childproc

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// Run calls work with the task in the environment variable and then exits the process. If the
// variable is not set, the process is not a child and Run returns immediately. Call it at the very
// start of the program.
func Run[T any](variable string, work func(T) error) {
	text := os.Getenv(variable)
	if text == "" {
		return
	}
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(1)
	}()
	var task T
	err := json.Unmarshal([]byte(text), &task)
	if err == nil {
		err = work(task)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, variable+":", err)
		os.Exit(1)
	}
	os.Exit(0)
}

// Command returns a command that runs program as a child with the given task. Closing the returned
// Closer makes the child exit.
func Command(program, variable string, task any) (*exec.Cmd, io.Closer, error) {
	text, err := json.Marshal(task)
	if err != nil {
		return nil, nil, err
	}
	cmd := exec.Command(program) // runs our own program, which exits when its standard input closes
	cmd.Env = append(os.Environ(), variable+"="+string(text))
	stdin, err := cmd.StdinPipe()
	return cmd, stdin, err
}

// Need returns the path of the first of the named programs that is installed. If none is, it skips
// the test with a prominent message, or fails it if the variable CI is set.
func Need(t testing.TB, names ...string) string {
	t.Helper()
	for _, name := range names {
		if path, err := exec.LookPath(name); err == nil {
			return path
		}
	}
	missing := strings.Join(names, " or ") + " is not installed; .ci/setup installs it"
	if os.Getenv("CI") != "" {
		t.Fatal(missing)
	}
	t.Skip("SKIPPED, NOT TESTED: " + missing)
	return ""
}

// Build builds a program of the main module, such as "examples/rpg", and returns its path. All
// packages and test runs share the binaries in build/test, so a program is relinked only when it
// has changed.
func Build(t testing.TB, program string, flags ...string) string {
	t.Helper()
	dir := moduleDir(t)
	path := filepath.Join(dir, "build", "test", strings.Join(append(flags, filepath.Base(program)), ""))
	cmd := exec.Command("go", append(append([]string{"build", "-ldflags=-w", "-o", path}, flags...), "./"+program)...)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("build %s: %v\n%s", program, err, out)
	}
	return path
}

// moduleDir returns the directory of the main module.
func moduleDir(t testing.TB) string {
	t.Helper()
	dir, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/rocketcycle/rocketcycle").Output()
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(string(dir))
}
