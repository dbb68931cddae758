package faults

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/apachekafka"
)

// brokerDiskFull fills the disk of one of three brokers, which makes that broker exit. The others
// must continue, and the broker must catch up after it is restarted with free space.
func brokerDiskFull(t *testing.T) {
	dir := t.TempDir()
	const full = 1
	small := apachekafka.BrokerDir(dir, full)
	mountSmall(t, small, "size=256m,mode=755")
	k, a, edge, l := threeBrokers(t, dir)
	filler := filepath.Join(small, "filler")
	if n := fill(t, filler); n < 1<<20 {
		t.Fatalf("%d bytes were free", n)
	}
	began := time.Now()
	testkit.Eventually(t, "the broker with the full disk exits", func() error {
		if k.Running(full) {
			return errors.New("it is still running")
		}
		return nil
	})
	ended := time.Since(began)
	l.succeed(50)
	t.Logf("broker %d ended %v after its disk was full; 50 operations had succeeded %v after that", full+1,
		ended.Round(10*time.Millisecond), (time.Since(began) - ended).Round(10*time.Millisecond))
	if err := os.Remove(filler); err != nil {
		t.Fatal(err)
	}
	if err := k.StartBroker(t.Context(), full); err != nil {
		t.Fatal(err)
	}
	l.succeed(50)
	// With another broker down, writes succeed only if the restarted one has caught up.
	if err := k.KillBroker(2); err != nil {
		t.Fatal(err)
	}
	began = time.Now()
	l.succeed(50)
	t.Logf("with space freed and another broker killed: 50 operations within %v", time.Since(began).Round(10*time.Millisecond))
	if err := k.StartBroker(t.Context(), 2); err != nil {
		t.Fatal(err)
	}
	l.stop()
	l.verify(a, 200, edge)
}

// memoryLimit makes the kernel kill a busy processor for exceeding its memory limit.
func memoryLimit(t *testing.T) {
	a := shared(t, allActive)
	edge := a.launch("edge", edger)
	a.launch("storage", storer)
	victim := a.launch("victim", processor).await()
	l := startLoad(t, edge)
	l.succeed(50)
	limitMemory(t, victim, 24<<20)
	began := time.Now()
	n := 0
	for killed := false; !killed; n++ {
		select {
		case <-victim.done:
			killed = true
		default:
			if n == 1000 {
				t.Fatal("it has not been killed")
			}
			// Ignore the error: the outcome is unknown while the victim is dying.
			_ = bulky(t.Context(), edge, n, 500<<10)
		}
	}
	if state, ok := victim.cmd.ProcessState.Sys().(syscall.WaitStatus); !ok || state.Signal() != syscall.SIGKILL {
		t.Fatalf("it was not killed: %v\n%s", victim.cmd.ProcessState, victim.log(2<<10))
	}
	took := time.Since(began)
	a.launch("heir", processor).await()
	t.Logf("killed by the kernel after %d lists of 500 KiB (%v); operations succeed again within %v", n,
		took.Round(10*time.Millisecond), l.succeed(50).Round(10*time.Millisecond))
	l.stop()
	l.verify(a, 100, edge)
}

// limitMemory moves p to a new control group that limits how many additional bytes p can allocate.
// The parameter "more" is that limit.
func limitMemory(t *testing.T, p *process, more int64) {
	t.Helper()
	now := residentBytes(t, p.cmd.Process.Pid)
	const v1, v2 = "/sys/fs/cgroup/memory", "/sys/fs/cgroup"
	name := fmt.Sprintf("rkcy-chaos-%d", p.cmd.Process.Pid)
	dir, limit := filepath.Join(v1, name), "memory.limit_in_bytes"
	if _, err := os.Stat(filepath.Join(v1, "memory.limit_in_bytes")); err != nil {
		dir, limit = filepath.Join(v2, name), "memory.max"
		// Ignore the error: the memory controller may already be enabled.
		_ = os.WriteFile(filepath.Join(v2, "cgroup.subtree_control"), []byte("+memory"), 0o600)
	}
	if err := os.Mkdir(dir, 0o750); err != nil {
		t.Skipf("cannot create a control group (needs root): %v", err)
	}
	t.Cleanup(func() { _ = os.Remove(dir) })
	if _, err := os.Stat(filepath.Join(dir, limit)); err != nil {
		t.Skipf("control groups here do not limit memory: %v", err)
	}
	// Only memory allocated from now on is charged to the group.
	set := func(file string, value int64) {
		t.Helper()
		if err := os.WriteFile(filepath.Join(dir, file), []byte(strconv.FormatInt(value, 10)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	set(limit, more)
	if _, err := os.Stat(filepath.Join(dir, "memory.swap.max")); err == nil {
		set("memory.swap.max", 0)
	}
	set("cgroup.procs", int64(p.cmd.Process.Pid))
	t.Logf("%d MiB resident, %d MiB more allowed", now>>20, more>>20)
}

// residentBytes returns the resident set size of a process.
func residentBytes(t testing.TB, pid int) int64 {
	t.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	if err != nil {
		t.Fatal(err)
	}
	pages, err := strconv.ParseInt(strings.Fields(string(text))[1], 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	return pages * int64(os.Getpagesize())
}
