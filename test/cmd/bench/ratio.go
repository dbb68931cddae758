package main

import (
	"fmt"
	"io"
	"slices"
	"text/tabwriter"
	"time"
)

// ratio compares two measurements from the same run, or one measurement with a fixed limit. Unlike
// absolute figures, ratios are comparable across runs and machines.
type ratio struct {
	Broker string  `json:"broker"`
	Name   string  `json:"name"`
	Value  float64 `json:"value"`
	// Target is the value that the ratio should reach when the broker is Apache Kafka, or 0 if the
	// ratio has no target.
	Target float64 `json:"target,omitempty"`
	// Less means that smaller values are better, and that Target is an upper bound.
	Less bool `json:"less,omitempty"`
	Met  bool `json:"met"`
	// Absolute is true if the value depends on the machine. "bench compare" ignores such values.
	Absolute bool   `json:"absolute,omitempty"`
	Note     string `json:"note,omitempty"`
}

func (r ratio) judged() ratio {
	r.Met = r.Target == 0 || (r.Less && r.Value <= r.Target) || (!r.Less && r.Value >= r.Target)
	return r
}

// over returns r with the median of the rounds as its value. If there are several rounds, its note is their range.
func (r ratio) over(rounds []float64) ratio {
	r.Value = median(rounds)
	if len(rounds) > 1 {
		r.Note = fmt.Sprintf("%.2f to %.2f", slices.Min(rounds), slices.Max(rounds))
	}
	return r
}

// slowSync is the fsync latency of the simulated slow disk.
const slowSync = 500 * time.Microsecond

// onSlowDisk is appended to the name of a baseline that simulates a slow disk by delaying its
// commits (see slowSync).
const onSlowDisk = ", slow disk"

// cacheSlack is the memory that a processor may use in addition to its cache.
const cacheSlack = 300 << 20

// judge computes r.Ratios from the run's measurements, and marks the ratios that meet their
// targets.
func (r *result) judge() {
	r.Ratios = nil
	add := func(one ratio) { r.Ratios = append(r.Ratios, one.judged()) }
	for _, one := range r.Deployed {
		add(one)
	}
	for _, broker := range r.Options.Brokers {
		rate := func(name, workload string, inFlight int, against string, target float64) {
			ours := r.find(broker, sysRocketcycle, workload, inFlight)
			theirs := r.find(brokerNone, against, workload, inFlight)
			if ours != nil && theirs != nil {
				add(ratio{
					Broker: broker, Name: fmt.Sprintf("%s, %d in flight: rate / %s", name, inFlight, against),
					Value: ours.Rate / theirs.Rate, Target: target,
				})
			}
		}
		rate("trade", wlTrade, 512, sysSerializable, 0)
		r.judgeRivals(broker, add)
		rate("trade on 10 hot", wlHot, hotInFlight, sysRowLocked, 1)
		rate("trade on 10 hot", wlHot, hotInFlight, sysTuned, 0)
		r.judgeSaga(broker, add)
		rate("fund", wlFund, 512, sysStatement, 0)
		rate("read through the log", wlRead, 512, sysStatement, 1)
		r.judgeDirect(broker, add)
		r.judgeScale(broker, add)
		r.judgeTelemetry(broker, add)
		r.judgeHistory(broker, add)
		r.judgeKeys(broker, add)
		r.judgeSnapshots(broker, add)
		r.judgeBounds(broker, add)
	}
}

// judgeRivals adds a ratio for each workload that was measured alternately with a baseline (its
// "rival"). The ratio is the median over all rounds.
func (r *result) judgeRivals(broker string, add func(ratio)) {
	for _, t := range []struct {
		name, workload string
		inFlight       int
		rival          string
		target         float64
	}{
		{"trade", wlTrade, 512, sysTuned, 2},
		{"trade", wlTrade, 64, sysTuned, 0.75},
		{"trade", wlTrade, 64, sysTuned + onSlowDisk, 1},
		{"fund", wlFund, 512, sysStatement + onSlowDisk, 3},
	} {
		var all []float64
		for _, c := range r.repeats(broker, sysRocketcycle, t.workload, t.inFlight) {
			if theirs, ok := c.Rivals[t.rival]; ok {
				all = append(all, c.Rate/theirs.Rate)
			}
		}
		if len(all) > 0 {
			name := fmt.Sprintf("%s, %d in flight: rate / %s", t.name, t.inFlight, t.rival)
			add(ratio{Broker: broker, Name: name, Target: t.target}.over(all))
		}
	}
}

// judgeSaga adds the ratio that compares saga trades with the tuned PostgreSQL baseline, when all
// callers contend for the same few characters.
func (r *result) judgeSaga(broker string, add func(ratio)) {
	ours := r.find(broker, sysRocketcycle, wlSaga, hotInFlight)
	if theirs := r.find(brokerNone, sysTuned, wlHot, hotInFlight); ours != nil && theirs != nil {
		add(ratio{
			Broker: broker, Name: fmt.Sprintf("trade as a saga on 10 hot, %d in flight: rate / %s", hotInFlight, sysTuned),
			Value: ours.Rate / theirs.Rate, Target: 1,
		})
	}
}

// judgeScale adds the ratios of the scaling workloads and the database workload.
func (r *result) judgeScale(broker string, add func(ratio)) {
	if cells := r.sizes(broker, wlInstances); len(cells) > 1 {
		for _, c := range cells[1:] {
			add(ratio{
				Broker: broker, Name: fmt.Sprintf("fund, %d instances: rate / that of %d", c.Size, cells[0].Size),
				Value: c.Rate / cells[0].Rate, Target: 0.9,
				Note: fmt.Sprintf("%.2f %% misses", 100*c.Node.LoadedPer),
			})
		}
	}
	if cells := r.sizes(broker, wlPartitions); len(cells) > 1 {
		for _, c := range cells[1:] {
			add(ratio{
				Broker: broker, Name: fmt.Sprintf("trade, %d partitions: CPU / that of %d", c.Size, cells[0].Size),
				Value: c.cpu() / cells[0].cpu(), Target: 1.5, Less: true,
				Note: fmt.Sprintf("rate %.2f", c.Rate/cells[0].Rate),
			})
		}
	}
	// Check that a transaction's cost is linear in its number of steps: compare the time for the
	// largest transaction with a linear extrapolation from the smallest and the middle one.
	if cells := r.sizes(broker, wlSteps); len(cells) > 2 {
		first, middle, last := cells[0], cells[len(cells)/2], cells[len(cells)-1]
		per := (1/middle.Rate - 1/first.Rate) / float64(middle.Size-first.Size)
		expected := 1/first.Rate + per*float64(last.Size-first.Size)
		add(ratio{
			Broker: broker, Name: fmt.Sprintf("%d steps: time / a line through %d and %d", last.Size, first.Size, middle.Size),
			Value: 1 / last.Rate / expected, Target: 1.1, Less: true,
		})
	}
	phase := func(name string) *phaseCell {
		i := slices.IndexFunc(r.Database, func(c phaseCell) bool {
			return c.Broker == broker && c.System == sysRocketcycle && c.Phase == name
		})
		if i < 0 {
			return nil
		}
		return &r.Database[i]
	}
	failed := ratio{
		Broker: broker, Name: "trades that failed while the database did, and 1", Value: 1, Target: 1,
		Less: true, Absolute: true,
	}
	names := phases()
	for _, name := range names {
		if c := phase(name); c != nil {
			failed.Value += float64(c.Failed)
		}
	}
	if phase(names[0]) != nil {
		add(failed)
	}
	for _, name := range names[1:] {
		if healthy, c := phase(names[0]), phase(name); healthy != nil && c != nil && healthy.P50 > 0 {
			add(ratio{
				Broker: broker, Name: "trade, database " + name + ": p50 / healthy",
				Value: float64(c.P50) / float64(healthy.P50), Less: true,
			})
		}
	}
}

// judgeBounds adds the ratios whose target is a fixed limit, such as a takeover time, instead of a
// comparison with a baseline.
func (r *result) judgeBounds(broker string, add func(ratio)) {
	for _, s := range r.Storage {
		if s.Broker == broker {
			add(ratio{Broker: broker, Name: "storage worker alone: coalesced rows/s", Value: s.RowRate, Target: 60_000, Absolute: true})
		}
	}
	for _, l := range r.Lags {
		if l.Broker == broker {
			add(ratio{
				Broker: broker, Name: fmt.Sprintf("database: maximum lag in s, processors: %d", l.Processors), Value: l.Lag.Max.Seconds(),
				Target: 1, Less: true, Absolute: true,
			})
		}
	}
	for _, l := range r.Live {
		if l.Broker == broker && !l.Shared {
			add(ratio{
				Broker: broker, Name: "live list: p50 from request to event in ms", Value: ms(l.Latency.P50),
				Target: 100, Less: true, Absolute: true,
			})
		}
	}
	for _, t := range r.Takeovers {
		if t.Broker == broker {
			one := ratio{
				Broker: broker, Name: "takeover: s per million unpersisted instances", Target: 5, Less: true, Absolute: true,
				Value: t.Seconds * 1e6 / float64(t.Instances),
			}
			if t.Instances < 1_000_000 {
				one.Note = fmt.Sprintf("from %d instances", t.Instances)
			}
			add(one)
		}
	}
	if c := r.find(broker, sysRocketcycle, wlTrade, 512); c != nil {
		// Express the storage lag as the time to drain it.
		add(ratio{
			Broker: broker, Name: "storage worker: s until drained after trade, 512 in flight", Value: c.Node.DrainSeconds,
			Target: 1, Less: true, Absolute: true, Note: fmt.Sprintf("%d offsets behind", c.Node.StorageLag),
		})
	}
	var peak uint64
	for _, c := range r.Cells {
		// Find the node's peak memory use. Skip the workload that varies the number of instances (wlInstances): it
		// uses a smaller cache, so it gets its own memory ratio below. Also skip deployments, which can have several nodes.
		if c.Broker == broker && c.Node != nil && c.Workload != wlInstances && c.System == sysRocketcycle {
			peak = max(peak, c.Node.RSS)
		}
	}
	if peak > 0 {
		add(ratio{
			Broker: broker, Name: "memory: RSS beyond the cache / 300 MiB", Target: 1, Less: true,
			Value: (float64(peak) - float64(r.Options.CacheBytes)) / cacheSlack, Note: fmt.Sprintf("RSS at most %d MiB", peak>>20),
		})
	}
	peak = 0
	for _, c := range r.sizes(broker, wlInstances) {
		peak = max(peak, c.Node.RSS)
	}
	if peak > 0 {
		add(ratio{
			Broker: broker, Name: "memory with a cache of 1 MiB: RSS beyond it / 300 MiB", Target: 1, Less: true,
			Value: (float64(peak) - instanceCache) / cacheSlack, Note: fmt.Sprintf("RSS at most %d MiB", peak>>20),
		})
	}
	for _, t := range r.Takeovers {
		if t.Broker == broker {
			add(ratio{
				Broker: broker, Name: "memory at a takeover: RSS beyond the cache / 300 MiB", Target: 1, Less: true,
				Value: (float64(t.RSS) - float64(t.CacheBytes)) / cacheSlack, Note: fmt.Sprintf("RSS at most %d MiB", t.RSS>>20),
			})
		}
	}
}

func printRatios(out io.Writer, ratios []ratio) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	_, _ = fmt.Fprintln(w, "broker\tratio\tvalue\ttarget\t\t")
	for _, r := range ratios {
		target, verdict := "", ""
		if r.Target != 0 {
			target, verdict = choose(r.Less, "≤ ", "≥ ")+number(r.Target), choose(r.Met, "met", "NOT MET")
		}
		_, _ = fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", r.Broker, r.Name, number(r.Value), target, verdict, r.Note)
	}
	return w.Flush()
}

func number(v float64) string {
	if v >= 100 {
		return fmt.Sprintf("%.0f", v)
	}
	return fmt.Sprintf("%.2f", v)
}

// median returns the median of values, which must not be empty.
func median(values []float64) float64 {
	values = slices.Sorted(slices.Values(values))
	return (values[(len(values)-1)/2] + values[len(values)/2]) / 2
}
