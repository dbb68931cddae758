package main

import (
	"fmt"
	"io"
	"slices"
	"text/tabwriter"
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
