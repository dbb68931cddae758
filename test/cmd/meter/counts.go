package main

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
)

// tolerance is the percentage by which a count may exceed the recorded one.
const tolerance = 3

const countsHeader = `# Instructions per transaction. "make meter METERFLAGS=-record" rewrites the last column.
# workload     0.2.0  recorded
`

// counts is the file of recorded counts.
type counts []count

type count struct {
	name string
	// release is the count of release 0.2.0, or "-" if that was not measured. It is only for the reader.
	release  string
	recorded int
}

func readCounts(path string) (counts, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var all counts
	for line := range strings.Lines(string(text)) {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		fields := strings.Fields(line)
		recorded, err := strconv.Atoi(fields[len(fields)-1])
		if err != nil || len(fields) != 3 {
			return nil, fmt.Errorf("%s: the line %q must have a workload and two counts", path, line)
		}
		all = append(all, count{name: fields[0], release: fields[1], recorded: recorded})
	}
	return all, nil
}

func (all counts) format() string {
	var b strings.Builder
	b.WriteString(countsHeader)
	for _, c := range all {
		fmt.Fprintf(&b, "%-10s %9s %9d\n", c.name, c.release, c.recorded)
	}
	return b.String()
}

func (all counts) index(name string) int {
	return slices.IndexFunc(all, func(c count) bool { return c.name == name })
}

// check returns an error that lists the measurements that are too high, or have no recorded count.
func (all counts) check(measured []*measurement) error {
	var problems []string
	for _, m := range measured {
		i := all.index(m.name)
		if i < 0 {
			problems = append(problems, m.name+" has no recorded count")
			continue
		}
		got, recorded := m.instructions(), all[i].recorded
		if got*100 > recorded*(100+tolerance) {
			problems = append(problems, fmt.Sprintf("%s takes %d instructions, more than %d%% above the recorded %d",
				m.name, got, tolerance, recorded))
		}
	}
	if len(problems) == 0 {
		return nil
	}
	const remedy = "METERFLAGS='-top 30' shows where the instructions go, and METERFLAGS=-record accepts them"
	return errors.New(strings.Join(append(problems, remedy), "\n"))
}

// with returns the counts after recording the measurements.
func (all counts) with(measured []*measurement) counts {
	all = slices.Clone(all)
	for _, m := range measured {
		if i := all.index(m.name); i >= 0 {
			all[i].recorded = m.instructions()
		} else {
			all = append(all, count{name: m.name, release: "-", recorded: m.instructions()})
		}
	}
	return all
}
