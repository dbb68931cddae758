package faults

import (
	"bytes"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// busyPercent is the share of the CPU time above which other programs make a machine busy.
const busyPercent = 33

// measureOthers begins to measure the programs that the suite has not started. Its result returns the percentage of the
// machine's CPU time that they have taken since. Without /proc, that is 0.
func measureOthers() (percent func() int) {
	othersBefore, allBefore := cpuTicks()
	return func() int {
		others, all := cpuTicks()
		return 100 * max(others-othersBefore, 0) / max(all-allBefore, 1)
	}
}

// cpuTicks returns the CPU time of the processes that do not descend from this one, and that of the whole machine.
func cpuTicks() (others, all int) {
	text, err := os.ReadFile("/proc/stat")
	if err != nil {
		return 0, 0
	}
	// See proc_stat(5). After its label, the first line has user, nice, system, idle, iowait, irq, softirq and steal.
	machine := strings.Fields(string(text))[1:9]
	all = sumOfNumbers(machine)
	idle := sumOfNumbers(machine[3:5])
	return all - idle - ticksOfTree(os.Getpid()), all
}

// ticksOfTree returns the CPU time of a process and of its descendants, including those that have ended.
func ticksOfTree(root int) (ticks int) {
	children, used := map[int][]int{}, map[int]int{}
	files, _ := filepath.Glob("/proc/[0-9]*/stat") // the pattern is valid
	for _, file := range files {
		text, _ := os.ReadFile(file) // it is empty if the process has just ended
		// See proc_pid_stat(5). The fields follow the name of the program, which may contain spaces.
		const parentField, firstTimeField, timeFields = 1, 11, 4
		fields := strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:]))
		if len(fields) < firstTimeField+timeFields {
			continue
		}
		pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(file)))
		parent, _ := strconv.Atoi(fields[parentField])
		children[parent] = append(children[parent], pid)
		used[pid] = sumOfNumbers(fields[firstTimeField:][:timeFields])
	}
	for todo := []int{root}; len(todo) > 0; {
		ticks += used[todo[0]]
		todo = append(todo[1:], children[todo[0]]...)
	}
	return ticks
}

func sumOfNumbers(fields []string) (sum int) {
	for _, field := range fields {
		n, _ := strconv.Atoi(field)
		sum += n
	}
	return sum
}
