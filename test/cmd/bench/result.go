package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"text/tabwriter"
	"time"
)

// result holds all measurements of a run.
type result struct {
	Time      time.Time      `json:"time"`
	Go        string         `json:"go"`
	System    string         `json:"system"`
	CPUs      int            `json:"cpus"`
	Options   options        `json:"options"`
	Cells     []cell         `json:"cells"`
	Storage   []storageCell  `json:"storage,omitempty"`
	Lags      []lagCell      `json:"lags,omitempty"`
	Snapshots []ratio        `json:"snapshots,omitempty"`
	KeyVolume []ratio        `json:"key_volume,omitempty"`
	Takeovers []takeoverCell `json:"takeovers,omitempty"`
	Push      []pushCell     `json:"push,omitempty"`
	Live      []liveCell     `json:"live,omitempty"`
	Database  []phaseCell    `json:"database,omitempty"`
	Latencies []latencyCell  `json:"latencies,omitempty"`
	Bursts    []burstCell    `json:"bursts,omitempty"`
	Deployed  []ratio        `json:"deployed,omitempty"`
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
	sysRocketcycle  = "rocketcycle"
	sysGRPC         = "rocketcycle gRPC"
	sysService      = "pgx service"
	sysCeiling      = "ceiling"
	sysGoTPC        = "go-tpc"
	sysSerializable = "pgx serializable"
	sysRowLocked    = "pgx row-locked"
	sysTuned        = "pgx tuned"
	sysStatement    = "pgx statement"
)

// brokerNone is the value of cell.Broker for the PostgreSQL baselines, which use no broker.
const brokerNone = "-"

// cell is one entry in the results table: the measurement of one workload on one system.
type cell struct {
	Broker   string `json:"broker"`
	System   string `json:"system"`
	Workload string `json:"workload"`
	InFlight int    `json:"in_flight"`
	// Size is the parameter of a scaling workload: the number of steps, partitions or instances.
	Size int `json:"size,omitempty"`
	measured
	// Rivals holds the results of the baselines that ran immediately before this measurement, keyed
	// by system name.
	Rivals map[string]measured `json:"rivals,omitempty"`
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
	// Retries is a baseline's number of retries per operation.
	Retries float64 `json:"retries,omitempty"`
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
	// StorageLag is the storage worker's lag, in offsets, when the load ended. DrainSeconds is how
	// long the worker then took to catch up.
	StorageLag   int64   `json:"storage_lag"`
	DrainSeconds float64 `json:"drain_seconds"`
	// ActiveCPUPer is CPUPer without the standbys. It is measured only for a deployment.
	ActiveCPUPer float64 `json:"active_cpu_us_per_op,omitempty"`
}

// storageCell is the result of the storage workload, which runs a storage worker without a
// processor.
type storageCell struct {
	Broker  string  `json:"broker"`
	Changes int     `json:"changes"`
	Rows    int     `json:"rows"`
	Seconds float64 `json:"seconds"`
	RowRate float64 `json:"rows_per_second"`
	Batches uint64  `json:"batches"`
	RSS     uint64  `json:"rss_bytes"`
	CPUPer  float64 `json:"cpu_us_per_row"`
}

// takeoverCell is the result of the takeover workload, in which a new owner restores all
// partitions.
type takeoverCell struct {
	Broker    string `json:"broker"`
	Instances int    `json:"instances"`
	// Seconds is the time from the last partition assignment until all partitions were served.
	// SinceFirst is measured from the first assignment, and so includes the rebalances.
	Seconds    float64    `json:"seconds"`
	SinceFirst float64    `json:"seconds_since_first"`
	Restores   []restored `json:"restores"`
	RSS        uint64     `json:"rss_bytes"`
	CacheBytes int64      `json:"cache_bytes"`
	CPUSeconds float64    `json:"cpu_seconds"`
	// Others holds the throughput and latency of reads from partitions that the worker already
	// serves while it is still restoring the rest.
	Others measured `json:"others"`
}

// find returns the median of the rounds of a measurement, or nil if the run lacks it.
func (r *result) find(broker, system, workload string, inFlight int) *cell {
	same := r.repeats(broker, system, workload, inFlight)
	if len(same) == 0 {
		return nil
	}
	return new(medianCell(same))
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

// sizes returns the median of the rounds for each size of a scaling workload, in ascending order.
func (r *result) sizes(broker, workload string) (cells []cell) {
	all := map[int][]cell{}
	for _, c := range r.Cells {
		if c.Broker == broker && c.Workload == workload && c.Size > 0 {
			all[c.Size] = append(all[c.Size], c)
		}
	}
	for _, size := range slices.Sorted(maps.Keys(all)) {
		cells = append(cells, medianCell(all[size]))
	}
	return cells
}

// name returns the workload and its size.
func (c cell) name() string {
	if c.Size == 0 {
		return c.Workload
	}
	return fmt.Sprintf("%s %d", c.Workload, c.Size)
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
			"load\tPostgreSQL\tbroker\tnode\tRSS MiB\tattempts\tmisses %%\tlag\tdrain s\tload average\tworker µs/op\tlog B/op\tWAL B/op")
	}
	for _, c := range r.Cells {
		text := fmt.Sprintf("%s\t%s\t%s\t%d\t%.0f\t%.2f\t%.2f", c.name(), c.Broker, c.System, c.InFlight, c.Rate, ms(c.P50), ms(c.P99))
		switch n := c.Node; {
		case n != nil:
			row("%s\t%.1f\t%.1f\t%.0f\t%.0f\t%.0f\t%.0f\t%.0f\t%d\t%.3f\t%.2f\t%d\t%.2f\t%.1f\t%.0f\t%.0f\t%.0f",
				text, n.RecordsPer, n.AllocPer/1024, n.ObjectsPer, c.LoadCPUPer, c.DatabaseCPUPer, c.BrokerCPUPer,
				n.CPUPer, n.RSS>>20, n.Attempts, 100*n.LoadedPer, n.StorageLag, n.DrainSeconds, c.LoadAverage,
				n.BusyPer, c.LogBytesPer, c.WALBytesPer)
		case c.Retries > 0:
			row("%s\t\t\t\t%.0f\t%.0f\t\t\t\t%.3f\t\t\t\t%.1f", text, c.LoadCPUPer, c.DatabaseCPUPer, 1+c.Retries, c.LoadAverage)
		default:
			row("%s\t\t\t\t%.0f\t%.0f\t%.0f\t\t\t\t\t\t%.1f", text, c.LoadCPUPer, c.DatabaseCPUPer, c.BrokerCPUPer, c.LoadAverage)
		}
	}
	if err := w.Flush(); err != nil {
		return err
	}
	if err := printBursts(out, r.Bursts); err != nil {
		return err
	}
	for _, s := range r.Storage {
		_, _ = fmt.Fprintf(out, "storage worker alone, %s: %d changes, %d rows in %.2f s: %.0f rows/s, "+
			"%d database transactions, %.0f µs CPU per row, RSS %d MiB\n",
			s.Broker, s.Changes, s.Rows, s.Seconds, s.RowRate, s.Batches, s.CPUPer, s.RSS>>20)
	}
	for _, l := range r.Lags {
		_, _ = fmt.Fprintf(out, "lag of the database, %s: %s\n", l.Broker, l)
	}
	for _, p := range r.Push {
		p.print(out)
	}
	for _, l := range r.Live {
		l.print(out)
	}
	for _, t := range r.Takeovers {
		_, _ = fmt.Fprintf(out, "takeover, %s: %d unpersisted instances restored in %.2f s (%.2f s with the "+
			"rebalances of the start), CPU %.2f s, RSS %d MiB with a cache of %d MiB; "+
			"other partitions: %d reads, p50 %.1f ms, p99 %.1f ms, at most %.0f ms\n",
			t.Broker, t.Instances, t.Seconds, t.SinceFirst, t.CPUSeconds, t.RSS>>20, t.CacheBytes>>20, t.Others.Ops,
			ms(t.Others.P50), ms(t.Others.P99), ms(t.Others.Max))
	}
	for _, p := range r.Database {
		_, _ = fmt.Fprintf(out, "database %s, %s, %s: %d trades, p50 %.1f ms, p99 %.1f ms, %d failed\n",
			p.Phase, p.Broker, p.System, p.Ops, ms(p.P50), ms(p.P99), p.Failed)
	}
	for _, l := range r.Latencies {
		_, _ = fmt.Fprintln(out, "open loop,", l)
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
