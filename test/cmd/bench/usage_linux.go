package main

import (
	"bufio"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// readProcess fills in this process's memory and CPU use.
func (u *usage) readProcess() error {
	f, err := os.Open("/proc/self/status")
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	lines := bufio.NewScanner(f)
	for lines.Scan() {
		name, value, _ := strings.Cut(lines.Text(), ":")
		if name != "VmRSS" {
			continue
		}
		n, err := strconv.ParseUint(strings.TrimSuffix(strings.TrimSpace(value), " kB"), 10, 64)
		if err != nil {
			return fmt.Errorf("%s of this process: %w", name, err)
		}
		u.RSSBytes = n << 10
	}
	if err := lines.Err(); err != nil {
		return err
	}
	u.CPU = ownCPU()
	return nil
}

// ownCPU returns the CPU time that this process has used.
func ownCPU() time.Duration {
	var r syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &r); err != nil {
		return 0
	}
	return time.Duration(r.Utime.Nano() + r.Stime.Nano())
}

// cpuOf returns the CPU time that a process has used, with a resolution of 10 ms, or 0 if it is
// unknown.
func cpuOf(pid int) time.Duration { return statOf(pid).own }

// cpuOfFamily returns the CPU time of a process and all its children, including exited ones.
func cpuOfFamily(pid int) time.Duration {
	head := statOf(pid)
	sum := head.own + head.ended
	all, err := os.ReadDir("/proc")
	if err != nil {
		return 0
	}
	for _, entry := range all {
		if n, err := strconv.Atoi(entry.Name()); err == nil {
			if s := statOf(n); s.parent == pid {
				sum += s.own
			}
		}
	}
	return sum
}

// processStat holds fields of /proc/PID/stat.
type processStat struct {
	parent     int
	own, ended time.Duration // CPU time of the process, and of its exited children
}

func statOf(pid int) (s processStat) {
	raw, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return s
	}
	// The second field is a name in parentheses, which may contain spaces.
	_, rest, _ := strings.Cut(string(raw), ") ")
	fields := strings.Fields(rest)
	if len(fields) < 15 {
		return s
	}
	number := func(i int) int64 {
		n, _ := strconv.ParseInt(fields[i], 10, 64)
		return n
	}
	const tick = 10 * time.Millisecond
	s.parent = int(number(1))
	s.own, s.ended = time.Duration(number(11)+number(12))*tick, time.Duration(number(13)+number(14))*tick
	return s
}

// loadAverage returns the one-minute load average, or 0 if it is unknown.
func loadAverage() float64 {
	raw, err := os.ReadFile("/proc/loadavg")
	if err != nil {
		return 0
	}
	first, _, _ := strings.Cut(string(raw), " ")
	load, _ := strconv.ParseFloat(first, 64)
	return load
}

// bytesRead returns the number of bytes that this process has read from files and sockets, or 0 if it is unknown.
func bytesRead() (n int64) {
	raw, _ := os.ReadFile("/proc/self/io")
	_, _ = fmt.Sscanf(string(raw), "rchar: %d", &n)
	return n
}
