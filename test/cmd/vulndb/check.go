package main

import (
	"bytes"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os/exec"
	"slices"
	"strings"
)

// accepted lists the accepted vulnerabilities, one per line: ID, module, fixed version, and why it
// is not fixed here. # starts a comment.
//
//go:embed accepted.txt
var accepted string

// acceptance is a parsed line of accepted.txt.
type acceptance struct{ module, fixed, why string }

func readAccepted(text string) (map[string]acceptance, error) {
	out := map[string]acceptance{}
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		f := strings.Fields(line)
		if len(f) < 4 || out[f[0]].why != "" {
			return nil, fmt.Errorf("accepted.txt: %q: want ID, module, fixed version (or -) and a reason, with each ID listed once", line)
		}
		out[f[0]] = acceptance{f[1], f[2], strings.Join(f[3:], " ")}
	}
	return out, nil
}

// fault is a vulnerability in reachable code.
type fault struct{ id, module, version, fixed, summary, example string }

// message holds the relevant fields of govulncheck's JSON output.
type message struct {
	OSV *struct {
		ID      string `json:"id"`
		Summary string `json:"summary"`
	} `json:"osv"`
	Finding *struct {
		OSV   string `json:"osv"`
		Fixed string `json:"fixed_version"`
		Trace []struct {
			Module   string `json:"module"`
			Version  string `json:"version"`
			Package  string `json:"package"`
			Function string `json:"function"`
		} `json:"trace"`
	} `json:"finding"`
}

// check runs govulncheck, and returns an error if it finds a reachable vulnerability that is not in
// the given list of accepted ones.
func check(out io.Writer, list map[string]acceptance, program, database string, patterns ...string) error {
	faults, err := find("", program, database, patterns...)
	if err != nil {
		return err
	}
	if bad := judge(out, list, faults); bad > 0 {
		return fmt.Errorf(
			"%d reachable vulnerabilities; upgrade the affected modules, or add them to test/cmd/vulndb/accepted.txt with a reason. "+
				"All traces: %s -show traces -db %s %s", bad, program, database, strings.Join(patterns, " "))
	}
	return nil
}

// find runs govulncheck in dir and returns the reachable vulnerabilities.
func find(dir, program, database string, patterns ...string) ([]fault, error) {
	cmd := exec.Command(program, append([]string{"-format", "json", "-db", database}, patterns...)...)
	cmd.Dir = dir
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	raw, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s: %w\n%s", program, err, stderr.String())
	}
	faults, err := called(raw)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", program, err)
	}
	return faults, nil
}

// judge prints the vulnerabilities, and returns how many are not accepted.
func judge(out io.Writer, list map[string]acceptance, faults []fault) (bad int) {
	for _, f := range faults {
		a, known := list[f.id]
		if known && a.module == f.module && a.fixed == f.fixed {
			_, _ = fmt.Fprintf(out, "%s in %s@%s, fixed in %s, is accepted: %s (%s)\n",
				f.id, f.module, f.version, f.fixed, a.why, f.summary)
			continue
		}
		bad++
		_, _ = fmt.Fprintf(out, "%s in %s@%s, fixed in %s, called by %s: %s\n", f.id, f.module, f.version, f.fixed, f.example, f.summary)
	}
	return bad
}

// called returns the reachable vulnerabilities in govulncheck's output, sorted by ID.
func called(raw []byte) ([]fault, error) {
	summaries, faults := map[string]string{}, map[string]fault{}
	for d := json.NewDecoder(bytes.NewReader(raw)); ; {
		var m message
		if err := d.Decode(&m); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return nil, err
		}
		if m.OSV != nil {
			summaries[m.OSV.ID] = m.OSV.Summary
		}
		if m.Finding == nil || len(m.Finding.Trace) == 0 || m.Finding.Trace[0].Function == "" {
			continue // the package or module is used, but not the vulnerable function
		}
		at, from := m.Finding.Trace[0], m.Finding.Trace[len(m.Finding.Trace)-1]
		faults[m.Finding.OSV] = fault{
			id: m.Finding.OSV, module: at.Module, version: at.Version, fixed: m.Finding.Fixed,
			example: from.Package + "." + from.Function,
		}
	}
	var out []fault
	for _, id := range slices.Sorted(maps.Keys(faults)) {
		f := faults[id]
		f.summary = summaries[id]
		if f.fixed == "" {
			f.fixed = "-"
		}
		out = append(out, f)
	}
	return out, nil
}
