package main

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func measured(name string, instructions int64) []*measurement {
	p := profile{"f": {self: 10 * instructions}}
	return []*measurement{{name: name, report: childReport{Transactions: 10}, profile: p}}
}

func TestCheckAllowsThreePercent(t *testing.T) {
	recorded := counts{{name: "hot", release: "5000", recorded: 1000}}
	for instructions, passes := range map[int64]bool{500: true, 1030: true, 1031: false} {
		if err := recorded.check(measured("hot", instructions)); (err == nil) != passes {
			t.Errorf("%d instructions: %v", instructions, err)
		}
	}
	if err := recorded.check(measured("new", 1)); err == nil {
		t.Error("a workload without a count has passed")
	}
}

func TestRecordingKeepsOtherCounts(t *testing.T) {
	old := counts{{"hot", "5000", 1000}, {"order", "9000", 8000}}
	path := filepath.Join(t.TempDir(), "counts.txt")
	text := old.with(slices.Concat(measured("hot", 700), measured("new", 30))).format()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	got, err := readCounts(path)
	if err != nil {
		t.Fatal(err)
	}
	if want := (counts{{"hot", "5000", 700}, {"order", "9000", 8000}, {"new", "-", 30}}); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestEveryWorkloadHasCount(t *testing.T) {
	all, err := readCounts("counts.txt")
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, c := range all {
		names = append(names, c.name)
	}
	want := workloadNames()
	slices.Sort(names)
	slices.Sort(want)
	if !slices.Equal(names, want) {
		t.Errorf("counts.txt has %v, but the workloads are %v", names, want)
	}
}
