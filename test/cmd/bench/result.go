package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"text/tabwriter"
	"time"
)

// result holds all measurements of a run.
type result struct {
	Time     time.Time   `json:"time"`
	Go       string      `json:"go"`
	System   string      `json:"system"`
	CPUs     int         `json:"cpus"`
	Options  options     `json:"options"`
	Cells    []cell      `json:"cells"`
	Database []phaseCell `json:"database,omitempty"`
	Bursts   []burstCell `json:"bursts,omitempty"`
	// Sync is the median time to write and fsync one page.
	Sync time.Duration `json:"sync_ns"`
	// Load is the machine's load average before and after the run.
	Load   [2]float64 `json:"load_average"`
	Ratios []ratio    `json:"ratios"`
}

func newResult(o options) *result {
	return &result{
		Time: time.Now().UTC().Truncate(time.Second), Go: runtime.Version(), System: runtime.GOOS + "/" + runtime.GOARCH,
		CPUs: runtime.NumCPU(), Options: o,
	}
}

// Values of cell.System: the platform, and the baselines with which it is compared.
const (
	sysGRPC    = "rocketcycle gRPC"
	sysService = "pgx service"
	sysGoTPC   = "go-tpc"
)

// brokerNone is the value of cell.Broker for the PostgreSQL baselines, which use no broker.
const brokerNone = "-"

// cell is one entry in the results table: the measurement of one workload on one system.
type cell struct {
	Broker   string `json:"broker"`
	System   string `json:"system"`
	Workload string `json:"workload"`
	InFlight int    `json:"in_flight"`
	measured
	// These fields are the CPU time per operation, in µs, used by the load generator (this
	// process), the broker and PostgreSQL. They include the warm-up.
	LoadCPUPer     float64 `json:"load_cpu_us_per_op"`
	BrokerCPUPer   float64 `json:"broker_cpu_us_per_op,omitempty"`
	DatabaseCPUPer float64 `json:"database_cpu_us_per_op,omitempty"`
	// LogBytesPer and WALBytesPer are the bytes per operation that were written to the brokers' logs, including
	// replicas, and to PostgreSQL's write-ahead log. They are measured only for a deployment.
	LogBytesPer float64 `json:"log_bytes_per_op,omitempty"`
	WALBytesPer float64 `json:"wal_bytes_per_op,omitempty"`
	// LoadAverage is the machine's load average at the end of the measurement. On two cores the
	// benchmark alone produces a value of about 4, so a higher value means that other programs were
	// running.
	LoadAverage float64 `json:"load_average"`
	// Node holds the measurements of the server processes. It is nil for baselines that have none.
	Node *nodeCell `json:"node,omitempty"`
}

// nodeCell holds the measurements of the node process for one cell. Fields whose names end in Per
// are averages per operation, except RecordsPer, which is per commit.
type nodeCell struct {
	CommitsPerSecond float64 `json:"commits_per_second"`
	RecordsPer       float64 `json:"records_per_commit"`
	AllocPer         float64 `json:"alloc_bytes_per_op"`
	ObjectsPer       float64 `json:"alloc_objects_per_op"`
	CPUPer           float64 `json:"cpu_us_per_op"`
	BusyPer          float64 `json:"worker_us_per_op"`
	RSS              uint64  `json:"rss_bytes"`
	GCShare          float64 `json:"gc_share"`
	Attempts         float64 `json:"attempts_per_op"`
	DeathsPer        float64 `json:"deaths_per_op"`
	HopsPer          float64 `json:"hops_per_op"`
	RerunsPer        float64 `json:"reruns_per_op"`
	LoadedPer        float64 `json:"loaded_per_op"`
	Lost             uint64  `json:"commits_lost"`
}

// medianCell summarizes the rounds of a measurement. Its rate and its p50 are the medians over all rounds. The other
// fields come from the middle round by rate, or from the slower of the two middle ones.
func medianCell(rounds []cell) cell {
	rounds = slices.SortedFunc(slices.Values(rounds), func(a, b cell) int { return cmp.Compare(a.Rate, b.Rate) })
	var rates, p50s []float64
	for _, c := range rounds {
		rates, p50s = append(rates, c.Rate), append(p50s, float64(c.P50))
	}
	middle := rounds[(len(rounds)-1)/2]
	middle.Rate, middle.P50 = median(rates), time.Duration(median(p50s))
	return middle
}

// repeats returns all cells with the given parameters, one for each time that the measurement was
// repeated.
func (r *result) repeats(broker, system, workload string, inFlight int) []cell {
	return slices.DeleteFunc(slices.Clone(r.Cells), func(c cell) bool {
		return c.Broker != broker || c.System != system || c.Workload != workload || c.InFlight != inFlight
	})
}

// cpu returns the CPU time per operation of all processes together, in µs.
func (c cell) cpu() float64 {
	cost := c.LoadCPUPer + c.BrokerCPUPer + c.DatabaseCPUPer
	if c.Node != nil {
		cost += c.Node.CPUPer
	}
	return cost
}

// print writes the results to out as text tables.
func (r *result) print(out io.Writer) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', tabwriter.AlignRight)
	row := func(format string, args ...any) { _, _ = fmt.Fprintf(w, format+"\t\n", args...) }
	if len(r.Cells) > 0 {
		row("workload\tbroker\tsystem\tin flight\tper second\tp50 ms\tp99 ms\trecords/commit\tKiB/op\tobjects/op\tCPU µs/op: " +
			"load\tPostgreSQL\tbroker\tnode\tRSS MiB\tattempts\tmisses %%\tload average\tworker µs/op\tlog B/op\tWAL B/op")
	}
	for _, c := range r.Cells {
		text := fmt.Sprintf("%s\t%s\t%s\t%d\t%.0f\t%.2f\t%.2f", c.Workload, c.Broker, c.System, c.InFlight, c.Rate, ms(c.P50), ms(c.P99))
		if n := c.Node; n != nil {
			row("%s\t%.1f\t%.1f\t%.0f\t%.0f\t%.0f\t%.0f\t%.0f\t%d\t%.3f\t%.2f\t%.1f\t%.0f\t%.0f\t%.0f",
				text, n.RecordsPer, n.AllocPer/1024, n.ObjectsPer, c.LoadCPUPer, c.DatabaseCPUPer, c.BrokerCPUPer,
				n.CPUPer, n.RSS>>20, n.Attempts, 100*n.LoadedPer, c.LoadAverage,
				n.BusyPer, c.LogBytesPer, c.WALBytesPer)
		} else {
			row("%s\t\t\t\t%.0f\t%.0f\t%.0f\t\t\t\t\t%.1f", text, c.LoadCPUPer, c.DatabaseCPUPer, c.BrokerCPUPer, c.LoadAverage)
		}
	}
	if err := w.Flush(); err != nil {
		return err
	}
	if err := printBursts(out, r.Bursts); err != nil {
		return err
	}
	for _, p := range r.Database {
		_, _ = fmt.Fprintf(out, "database %s, %s, %s: %d trades, p50 %.1f ms, p99 %.1f ms, %d failed\n",
			p.Phase, p.Broker, p.System, p.Ops, ms(p.P50), ms(p.P99), p.Failed)
	}
	_, _ = fmt.Fprintf(out, "the disk takes %.3f ms to sync\n", ms(r.Sync))
	_, _ = fmt.Fprintf(out, "load average of the machine: %.1f before, %.1f after\n", r.Load[0], r.Load[1])
	_, _ = fmt.Fprintln(out)
	return printRatios(out, r.Ratios)
}

func ms(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

// write saves the result in dir as a JSON file, and returns that file's path.
func (r *result) write(dir string) (string, error) {
	raw, err := json.MarshalIndent(r, "", "\t")
	if err != nil {
		return "", err
	}
	file := filepath.Join(dir, r.Time.Format("2006-01-02T150405Z")+".json")
	return file, os.WriteFile(file, append(raw, '\n'), 0o600)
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
	if len(r.Cells)+len(r.Bursts) == 0 {
		return nil, errors.New(file + " contains no measurements")
	}
	return &r, nil
}
