package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"time"
)

// result holds all measurements of a run.
type result struct {
	Time    time.Time `json:"time"`
	Commit  string    `json:"commit"`
	Go      string    `json:"go"`
	System  string    `json:"system"`
	CPUs    int       `json:"cpus"`
	Options options   `json:"options"`
	// Sync is the median time to write and fsync one page.
	Sync time.Duration `json:"sync_ns"`
	// Load is the machine's load average before and after the run.
	Load    [2]float64  `json:"load_average"`
	Cells   []cell      `json:"cells,omitempty"`
	Bursts  []burstCell `json:"bursts,omitempty"`
	Costs   []costCell  `json:"costs,omitempty"`
	Figures []figure    `json:"figures,omitempty"`
}

func newResult(ctx context.Context, o options) *result {
	return &result{
		Time: time.Now().UTC().Truncate(time.Second), Commit: commit(ctx), Go: runtime.Version(),
		System: runtime.GOOS + "/" + runtime.GOARCH, CPUs: runtime.NumCPU(), Options: o,
	}
}

// commit returns the commit of the working directory, from which make has just built this program.
func commit(ctx context.Context) string {
	out, err := exec.CommandContext(ctx, "git", "describe", "--always", "--abbrev=8", "--dirty=-modified", "--exclude=*").Output()
	if err != nil {
		return "unknown"
	}
	return strings.TrimSpace(string(out))
}

// figure is a measurement that needs no table of its own.
type figure struct {
	Name   string    `json:"name"`
	Rounds []float64 `json:"rounds"`
}

// Values of cell.System.
const (
	sysPlatform = "Rocketcycle"
	// sysPlain is PostgreSQL alone, with a transaction for each request.
	sysPlain = "PostgreSQL"
	// sysBatched is PostgreSQL alone, with group commit in the application.
	sysBatched   = "group commit"
	sysTarantool = "Tarantool"
)

// cell is one round of one workload on one system.
type cell struct {
	System   string `json:"system"`
	Workload string `json:"workload"`
	// Committers is nodeConfig.Committers.
	Committers int `json:"committers,omitempty"`
	// measured describes the responses.
	measured
	// StoredRate is the operations per second from the first request until the database had all of them.
	StoredRate float64 `json:"stored_per_second"`
	// RowsPer is the number of the application's rows that were updated per operation. PostgreSQL's statistics lag by
	// a second, so it is unreliable for a short round.
	RowsPer float64 `json:"rows_per_op"`
	// LogBytes is what an operation has added to Apache Kafka's log. It is measured only for hot trades.
	LogBytes float64 `json:"log_bytes_per_op,omitempty"`
	CPU      cpuCost `json:"cpu_us_per_op"`
	// LoadAverage is the machine's load average at the end of the measurement. On two cores the
	// benchmark alone produces a value of about 4, so a higher value means that other programs were
	// running.
	LoadAverage float64    `json:"load_average"`
	Server      serverCell `json:"server,omitzero"`
}

// cpuCost is CPU time in µs.
type cpuCost struct {
	Callers  float64 `json:"callers"`
	Server   float64 `json:"server"`
	Broker   float64 `json:"broker"`
	Database float64 `json:"database"`
}

// servers returns the time of all processes but the callers, which are not part of the system.
func (c cpuCost) servers() float64 { return c.Server + c.Broker + c.Database }

// serverCell holds the counters of the servers, which the report leaves out. They help to explain a change. Fields whose
// names end in Per are averages per operation, except RecordsPer, which is per commit.
type serverCell struct {
	RecordsPer  float64 `json:"records_per_commit,omitempty"`
	AllocPer    float64 `json:"alloc_bytes_per_op"`
	ObjectsPer  float64 `json:"alloc_objects_per_op"`
	BusyPer     float64 `json:"worker_us_per_op,omitempty"`
	RSS         uint64  `json:"rss_bytes"`
	RestartsPer float64 `json:"restarts_per_op,omitempty"`
	HopsPer     float64 `json:"hops_per_op,omitempty"`
	RerunsPer   float64 `json:"reruns_per_op,omitempty"`
	LoadedPer   float64 `json:"loaded_per_op,omitempty"`
}

func newServerCell(from, to usage, m measured) serverCell {
	per := func(a, b uint64) float64 { return float64(b-a) / float64(m.all) }
	p, q := from.Processor, to.Processor
	return serverCell{
		RecordsPer:  float64(q.Records-p.Records) / float64(max(q.Commits-p.Commits, 1)),
		AllocPer:    per(from.AllocBytes, to.AllocBytes),
		ObjectsPer:  per(from.AllocObjects, to.AllocObjects),
		BusyPer:     float64((q.Busy - p.Busy).Microseconds()) / float64(m.all),
		RSS:         to.RSSBytes,
		RestartsPer: per(p.Stats.Restarts, q.Stats.Restarts),
		HopsPer:     per(p.Stats.Hops, q.Stats.Hops),
		RerunsPer:   per(p.Stats.Reruns, q.Stats.Reruns),
		LoadedPer:   per(p.Stats.Cache.Loads, q.Stats.Cache.Loads),
	}
}

func ms(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

// write saves the result in dir as a JSON file, and returns that file's path.
func (r *result) write(dir string) (string, error) {
	raw, err := json.MarshalIndent(r, "", "\t")
	if err != nil {
		return "", err
	}
	file := filepath.Join(dir, r.Time.Format("2006-01-02T150405Z")+".json")
	return file, os.WriteFile(file, append(raw, '\n'), 0o600) //nolint:gosec // the user names the directory
}

func readResult(file string) (*result, error) {
	raw, err := os.ReadFile(file) //nolint:gosec // the user chose the file
	if err != nil {
		return nil, err
	}
	var r result
	if err := json.Unmarshal(raw, &r); err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	return &r, nil
}
