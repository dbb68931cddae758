package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
)

// checkMachine returns an error unless this machine can measure.
func checkMachine() error {
	if platform := runtime.GOOS + "/" + runtime.GOARCH; platform != "linux/amd64" {
		return fmt.Errorf("this machine is %s; the meter needs linux/amd64, where valgrind counts instructions", platform)
	}
	if _, err := exec.LookPath("valgrind"); err != nil {
		return errors.New("valgrind is not installed; .ci/setup installs it on Debian")
	}
	return nil
}

// measurement is the result of one workload.
type measurement struct {
	name    string
	report  childReport
	profile profile
}

// measure runs a workload under callgrind, and leaves its profile in dir.
func measure(ctx context.Context, name, dir string) (*measurement, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o750); err != nil {
		return nil, err
	}
	path := filepath.Join(dir, name+".callgrind")
	cmd := exec.CommandContext(ctx, "valgrind", "--quiet", "--tool=callgrind", "--callgrind-out-file="+path,
		"--instr-atstart=no", "--read-inline-info=no", self, "-"+childFlag, name)
	cmd.Env = append(os.Environ(),
		// The caller's settings of the runtime must not change the counts.
		"GOMAXPROCS=1", "GOGC=100", "GOMEMLIMIT=off",
		// Signals for preemption confuse callgrind, and a stack that has shrunk would grow again while it counts. With
		// ERMS, the runtime copies memory with REP MOVSB, which valgrind counts once for each byte.
		"GODEBUG=asyncpreemptoff=1,gcshrinkstackoff=1,cpu.erms=off",
	)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%w\n%s", err, bytes.TrimSpace(stderr.Bytes()))
	}
	m := &measurement{name: name}
	if err := json.Unmarshal(out, &m.report); err != nil {
		return nil, fmt.Errorf("output of the workload: %w", err)
	}
	// The dump that the child has requested replaces the one from its exit, which is empty.
	if err := os.Rename(path+".1", path); err != nil {
		return nil, err
	}
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	m.profile, err = parseProfile(string(text))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return m, nil
}

// instructions returns the count per transaction.
func (m *measurement) instructions() int {
	n := int64(m.report.Transactions)
	return int((m.profile.total() + n/2) / n)
}

// format returns the line of m, followed by tables of the top functions if top is not 0.
func (m *measurement) format(top int) string {
	var b strings.Builder
	n := float64(m.report.Transactions)
	fmt.Fprintf(&b, "%s instructions=%d allocs=%.1f heap_bytes=%.0f\n",
		m.name, m.instructions(), float64(m.report.Allocations)/n, float64(m.report.HeapBytes)/n)
	if top <= 0 {
		return b.String()
	}
	table := func(title string, cost func(*function) int64) {
		fmt.Fprintf(&b, "\n%9s %9s %7s  %s\n", "self", "inclusive", "calls", title)
		for _, f := range m.profile.top(top, cost) {
			fmt.Fprintf(&b, "%9.0f %9.0f %7.1f  %s\n",
				float64(f.self)/n, float64(f.inclusive())/n, float64(f.calls)/n, f.name)
		}
	}
	table("function, by self", func(f *function) int64 { return f.self })
	table("function, by inclusive", (*function).inclusive)
	return b.String() + "\n"
}
