package faults

import (
	"bytes"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"
)

// These are the default limits of an end user, as docs/design/limits.md states them.
const (
	// workPerSecond applies at each edge and at each processor, and so does loggedPerSecond.
	workPerSecond   = 100 * time.Millisecond
	loggedPerSecond = 100_000
	// savedUp is the time for which a new user has saved up its budget.
	savedUp = 20 * time.Second
	// shareMiB is a user's share of an edge: 5% each of 128 MiB for messages, of 128 MiB for live results, and of 10,000
	// subscriptions, which take about 100 KiB with their connections from the proxy.
	shareMiB = 6 + 6 + 49
)

const (
	// overhead is the factor by which CPU time and memory may exceed a budget. It stands for the garbage collector, which
	// works on other threads and lets the heap double, and for the network.
	overhead = 2
	// logCopies counts where bytes are written: in a process topic by the edge, and in the journal and one other topic by
	// the processor.
	logCopies = 3
)

// consumption is what the platform has used during some time. The maps are indexed by role.
type consumption struct {
	time    time.Duration
	cpu     map[string]time.Duration
	peakMiB map[string]int
	// edgeLoad is the edge's CPU time per second, once the attackers have opened their subscriptions.
	edgeLoad float64
	// edgeGrowthMiB is the edge's peak, minus what it had at the start. The runtime is slow to give back earlier peaks.
	edgeGrowthMiB int
	logged        int64
}

// startMeter begins to measure the platform, and returns the function that ends that.
func (b *besieged) startMeter(t *testing.T) (end func() consumption) {
	began, logged, cpuBefore := time.Now(), b.kafkaBytes(t), map[string]time.Duration{}
	for role, p := range b.running {
		cpuBefore[role] = cpuTime(t, p)
	}
	takePeakMiB(t, b.running["edge"]) // the next peak is the present size
	edgeBefore := takePeakMiB(t, b.running["edge"])
	return func() consumption {
		u := consumption{time: time.Since(began), cpu: map[string]time.Duration{}, peakMiB: map[string]int{}, logged: logged()}
		for role, p := range b.running {
			u.peakMiB[role] = takePeakMiB(t, p)
			u.cpu[role] = cpuTime(t, p) - cpuBefore[role]
		}
		u.edgeGrowthMiB = u.peakMiB["edge"] - edgeBefore
		return u
	}
}

// checkBudgets compares what each attacker has added to the consumption of an idle platform with its budget.
func (u consumption) checkBudgets(t *testing.T, idle consumption, a attack, attackers int) {
	t.Helper()
	each := func(used, whileIdle float64) float64 {
		return (used - whileIdle*u.time.Seconds()/idle.time.Seconds()) / float64(attackers)
	}
	earning := (savedUp + u.time).Seconds()
	var report []string
	check := func(what string, used, budget, factor float64) {
		t.Helper()
		report = append(report, fmt.Sprintf("%s: %.1f of %.1f", what, used, budget))
		if used > factor*budget {
			t.Errorf("%s: each attacker has used %.1f, which is more than %v times its budget of %.1f", what, used, factor, budget)
		}
	}
	for _, role := range []string{"edge", "process"} {
		check("CPU seconds of "+role, each(u.cpu[role].Seconds(), idle.cpu[role].Seconds()), earning*workPerSecond.Seconds(), overhead)
	}
	if a.dormant { // what it has saved up cannot pay for a cost that never ends
		check("lasting CPU percent of edge", 100*(u.edgeLoad-idle.edgeLoad)/float64(attackers), 100*workPerSecond.Seconds(), 1)
	}
	check("MiB of edge", float64(u.edgeGrowthMiB)/float64(attackers), shareMiB, overhead)
	check("MB logged", each(float64(u.logged), float64(idle.logged))/1e6, earning*loggedPerSecond/1e6, logCopies)
	t.Logf("each attacker has used %s", strings.Join(report, "; "))
}

// cpuTime returns the CPU time that a process has used since its start.
func cpuTime(t *testing.T, p *process) time.Duration {
	t.Helper()
	text, err := os.ReadFile(fmt.Sprint("/proc/", p.cmd.Process.Pid, "/stat"))
	if err != nil {
		t.Fatalf("%s has exited: %v\n%s", p.name, err, p.log(4<<10))
	}
	// See proc_pid_stat(5). The fields follow the name of the program, which may contain spaces.
	const userField, systemField, tick = 11, 12, 10 * time.Millisecond
	fields := strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:]))
	user, _ := strconv.Atoi(fields[userField])
	system, _ := strconv.Atoi(fields[systemField])
	return time.Duration(user+system) * tick
}

var peakMemory = regexp.MustCompile(`VmHWM:\s*(\d+) kB`)

// takePeakMiB returns the most resident memory that a process has had since the last call.
func takePeakMiB(t *testing.T, p *process) int {
	t.Helper()
	dir := fmt.Sprint("/proc/", p.cmd.Process.Pid)
	text, err := os.ReadFile(dir + "/status")
	match := peakMemory.FindSubmatch(text)
	if match == nil {
		t.Fatalf("%s has exited: %v\n%s", p.name, err, p.log(4<<10))
	}
	_ = os.WriteFile(dir+"/clear_refs", []byte("5"), 0) // without the reset, later attacks report this peak again
	kib, _ := strconv.Atoi(string(match[1]))
	return kib >> 10
}
