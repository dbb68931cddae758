package main

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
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
		var into *uint64
		switch name {
		case "VmRSS":
			into = &u.RSSBytes
		case "VmHWM":
			into = &u.PeakRSSBytes
		default:
			continue
		}
		n, err := strconv.ParseUint(strings.TrimSuffix(strings.TrimSpace(value), " kB"), 10, 64)
		if err != nil {
			return fmt.Errorf("%s of this process: %w", name, err)
		}
		*into = n << 10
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

// splitCores runs f with PostgreSQL pinned to one half of the CPU cores, and the other given
// processes pinned to the other half.
func splitCores(postgres int, others []int, f func() error) error {
	var all unix.CPUSet
	if err := unix.SchedGetaffinity(0, &all); err != nil {
		return err
	}
	if all.Count() < 2 {
		return errors.ErrUnsupported
	}
	var halves [2]unix.CPUSet
	for core, n := 0, 0; n < all.Count(); core++ {
		if all.IsSet(core) {
			halves[2*n/all.Count()].Set(core)
			n++
		}
	}
	pin := func(rest, database *unix.CPUSet) error {
		threads, err := filepath.Glob("/proc/[0-9]*/task/*")
		for _, path := range threads {
			var pid, thread int
			_, _ = fmt.Sscanf(path, "/proc/%d/task/%d", &pid, &thread)
			cores := rest
			if pid == postgres || statOf(pid).parent == postgres {
				cores = database
			} else if !slices.Contains(others, pid) {
				continue
			}
			if e := unix.SchedSetaffinity(thread, cores); !errors.Is(e, unix.ESRCH) {
				err = errors.Join(err, e)
			}
		}
		return err
	}
	err := pin(&halves[0], &halves[1])
	if err == nil {
		err = f()
	}
	return errors.Join(err, pin(&all, &all))
}

// threadsAndConnections counts the threads of a process, and its connections to the port of a broker's address.
func threadsAndConnections(pid int, broker string) (threads, connections int) {
	dir := "/proc/" + strconv.Itoa(pid)
	tasks, _ := filepath.Glob(dir + "/task/*")
	files, _ := filepath.Glob(dir + "/fd/*")
	open := map[string]bool{}
	for _, file := range files {
		if target, err := os.Readlink(file); err == nil {
			open[target] = true
		}
	}
	port, _ := strconv.Atoi(broker[strings.LastIndex(broker, ":")+1:])
	table, _ := os.ReadFile(dir + "/net/tcp")
	for line := range strings.Lines(string(table)) {
		// The third field is the remote address, and the tenth the socket's inode.
		if f := strings.Fields(line); len(f) > 9 && strings.HasSuffix(f[2], fmt.Sprintf(":%04X", port)) && open["socket:["+f[9]+"]"] {
			connections++
		}
	}
	return len(tasks), connections
}
