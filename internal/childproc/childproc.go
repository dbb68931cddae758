// Package childproc lets a test start its own program again, as processes of their
// own that can be killed. A variable of the environment carries what the child is to
// do, as JSON; standard input ends with the parent, and the child with it.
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

// Run does a child's work and ends the process, if it was started as one; else it
// returns at once. The program calls it first of all.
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

// Command returns the command that starts a program as a child with a task, and what
// ends it when it is closed.
func Command(program, variable string, task any) (*exec.Cmd, io.Closer, error) {
	text, err := json.Marshal(task)
	if err != nil {
		return nil, nil, err
	}
	cmd := exec.Command(program) //nolint:noctx,gosec // a program of ours, which ends with its standard input
	cmd.Env = append(os.Environ(), variable+"="+string(text))
	stdin, err := cmd.StdinPipe()
	return cmd, stdin, err
}

// Need returns the path of a program that a test starts, the first of these names
// that is installed. Where there is none the test is skipped, loudly; in continuous
// integration, where CI is set, it fails.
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

// Build returns the path of a program of the main module, such as "examples/rpg", which is
// linked only if it has changed: all packages and runs share what is in build/test.
func Build(t testing.TB, program string, flags ...string) string {
	t.Helper()
	module, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/rocketcycle/rocketcycle").Output()
	if err != nil {
		t.Fatal(err)
	}
	dir := strings.TrimSpace(string(module))
	path := filepath.Join(dir, "build", "test", strings.Join(append(flags, filepath.Base(program)), ""))
	cmd := exec.Command("go", append(append([]string{"build", "-ldflags=-w", "-o", path}, flags...), "./"+program)...) //nolint:gosec // a test
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("build %s: %v\n%s", program, err, out)
	}
	return path
}
