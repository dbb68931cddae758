package main

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// report prints the tables of docs/performance.md for the run in a JSON file, and draws its chart next to that file.
func report(args []string, out io.Writer) error {
	if len(args) != 1 {
		return errors.New("bench report takes one argument, the JSON file of a run")
	}
	r, err := readResult(args[0])
	if err != nil {
		return err
	}
	chart := filepath.Join(filepath.Dir(args[0]), "throughput.svg")
	if err := os.WriteFile(chart, r.chart(), 0o600); err != nil { //nolint:gosec // the user names the file
		return err
	}
	_, err = fmt.Fprintf(out, "%s\nThe run is in %s, and its chart in %s.\n", r.tables(), args[0], chart)
	return err
}

// tables returns the conditions and the results of a run as Markdown.
func (r *result) tables() string {
	o := r.Options
	conditions := fmt.Sprintf("Commit `%s`, %s: %d cores, %s rows, %d rounds of up to %v, broker %s. The disk syncs in %.2f ms. "+
		"The load average was %.1f before the run.\n",
		r.Commit, r.Time.Format("2 January 2006"), r.CPUs, number(float64(o.Rows)), o.Rounds, o.Duration, o.Broker, ms(r.Sync), r.Load[0])
	var figures [][]string
	for _, f := range r.Figures {
		figures = append(figures, []string{f.Name, spread(f.Rounds)})
	}
	return conditions +
		table(r.rateRows(), "per second", sysPlatform, sysPlain, "ratio", sysBatched, "ratio", sysTarantool, "ratio") +
		table(r.latencyRows(), "median / 99th percentile, ms", sysPlatform, sysPlain) +
		table(r.costRows(), "workload", "system", "median, ms", "99th percentile, ms", "CPU µs: server", "broker", "PostgreSQL", "all") +
		table(r.readRows(), "reads", sysPlatform, sysPlain, "ratio") +
		table(r.saleRows(), "sale", "seconds until answered", "unanswered, worst round") +
		table(r.featureRows(), "operation", "size", "CPU µs: callers", "node", "all servers", "bytes: log", "WAL", "received") +
		table(figures, "measurement", "median (range)")
}

// table formats a Markdown table after an empty line, or nothing if it has no rows.
func table(rows [][]string, header ...string) string {
	if len(rows) == 0 {
		return ""
	}
	line := func(cells []string) string { return "| " + strings.Join(cells, " | ") + " |\n" }
	text := "\n" + line(header) + strings.Repeat("|---", len(header)) + "|\n"
	for _, row := range rows {
		text += line(row)
	}
	return text
}

// systems returns the systems that are compared.
func systems() []string { return []string{sysPlatform, sysPlain, sysBatched, sysTarantool} }

// compared returns the workloads whose rates are compared, if the run has measured them.
func (r *result) compared() []string {
	all := []string{zonesHotTrades, zonesUniformTrades, hotTrades, uniformTrades, unlistedTrades, singleTrades, newOrders}
	return slices.DeleteFunc(all, func(w string) bool { return len(r.rates(sysPlatform, w)) == 0 })
}

// rounds returns a value for each round of a workload on a system.
func (r *result) rounds(system, workload string, value func(cell) float64) (values []float64) {
	for _, c := range r.Cells {
		if c.System == system && c.Workload == workload {
			values = append(values, value(c))
		}
	}
	return values
}

func (r *result) rates(system, workload string) []float64 {
	return r.rounds(system, workload, func(c cell) float64 { return c.StoredRate })
}

// rateRows compares the rates. A ratio is taken within each round, because the machine's speed varies between them.
func (r *result) rateRows() (rows [][]string) {
	for _, w := range r.compared() {
		ours := r.rates(sysPlatform, w)
		row := []string{w, number(median(ours))}
		for _, baseline := range systems()[1:] {
			theirs := r.rates(baseline, w)
			if len(theirs) != len(ours) { // the baseline does not run this workload, or a round has failed
				row = append(row, "", "")
				continue
			}
			row = append(row, number(median(theirs)), spread(ratios(ours, theirs)))
		}
		rows = append(rows, row)
	}
	return rows
}

// ratios divides two values round by round. It omits a round that lacks one of them.
func ratios(dividends, divisors []float64) (out []float64) {
	for i := range min(len(dividends), len(divisors)) {
		out = append(out, dividends[i]/divisors[i])
	}
	return out
}

// readRows compares the systems in the "reads" workload.
func (r *result) readRows() (rows [][]string) {
	of := func(workload string, value func(cell) float64) func(string) []float64 {
		return func(system string) []float64 { return r.rounds(system, workload, value) }
	}
	rate := func(c cell) float64 { return c.Rate }
	for _, row := range []struct {
		label  string
		rounds func(system string) []float64
	}{
		{"median response time for one seat, ms", of(singleReads, func(c cell) float64 { return ms(c.P50) })},
		{"CPU µs per seat map, with 200 readers", of(crowdedSeatMaps, func(c cell) float64 { return c.CPU.servers() })},
		{"requests per second of the mixed load", of(mixedReads, rate)},
		{"reservations per second beside 200 readers of the seat map", of(besideSeatMaps, rate)},
		{"the same, divided by the rate beside readers of a static file", func(system string) []float64 {
			return ratios(of(besideSeatMaps, rate)(system), of(besideFiles, rate)(system))
		}},
	} {
		if ours, theirs := row.rounds(sysPlatform), row.rounds(sysPlain); len(ours) > 0 && len(theirs) > 0 {
			rows = append(rows, []string{row.label, spread(ours), spread(theirs), spread(ratios(ours, theirs))})
		}
	}
	return rows
}

// latencyRows compares the response times of the reads and of the writes under the ordinary loads.
func (r *result) latencyRows() (rows [][]string) {
	for _, load := range []string{zonesOrdinaryLoad, zonesLocalPrimary, ordinaryLoad} {
		for _, w := range []string{load + readsOf, load + writesOf} {
			times := func(system string) string {
				p50 := r.rounds(system, w, func(c cell) float64 { return ms(c.P50) })
				p99 := r.rounds(system, w, func(c cell) float64 { return ms(c.P99) })
				return choose(len(p50) == 0, "", number(median(p50))+" / "+number(median(p99)))
			}
			if ours, theirs := times(sysPlatform), times(sysPlain); ours != "" || theirs != "" {
				rows = append(rows, []string{w, ours, theirs})
			}
		}
	}
	return rows
}

// costRows shows the response times, and the CPU time per request.
func (r *result) costRows() (rows [][]string) {
	for _, w := range []string{
		zonesOrdinaryLoad, zonesSteadyTrades(100), zonesSteadyTrades(1000), zonesUniformTrades, zonesHotTrades,
		ordinaryLoad, uniformTrades, hotTrades, singleReads, loneSeatMaps, crowdedSeatMaps, mixedReads,
	} {
		label := w
		for _, system := range systems() {
			if len(r.rates(system, w)) == 0 {
				continue
			}
			row := []string{label, system}
			for _, value := range []func(cell) float64{
				func(c cell) float64 { return ms(c.P50) },
				func(c cell) float64 { return ms(c.P99) },
				func(c cell) float64 { return c.CPU.Server },
				func(c cell) float64 { return c.CPU.Broker },
				func(c cell) float64 { return c.CPU.Database },
				func(c cell) float64 { return c.CPU.servers() },
			} {
				row = append(row, number(median(r.rounds(system, w, value))))
			}
			rows, label = append(rows, row), ""
		}
	}
	return rows
}

// featureRows shows the "costs" workload, with the sizes of an operation next to each other.
func (r *result) featureRows() (rows [][]string) {
	shown := map[string]bool{}
	for _, first := range r.Costs {
		if shown[first.Operation] {
			continue
		}
		shown[first.Operation] = true
		label := first.Operation
		for _, c := range r.Costs {
			if c.Operation == first.Operation {
				rows = append(rows, []string{
					label, withCommas(c.Size), number(c.CPU.Callers), number(c.CPU.Server), number(c.CPU.servers()),
					number(c.LogBytes), number(c.WALBytes), number(c.ReceivedBytes),
				})
				label = ""
			}
		}
	}
	return rows
}

// saleRows shows the bursts. The unanswered requests are those of the worst round, because a median would hide a collapse.
func (r *result) saleRows() (rows [][]string) {
	for _, b := range bursts() {
		var seconds []float64
		unanswered := 0
		for _, c := range r.Bursts {
			if c.Burst == b.name {
				seconds = append(seconds, c.Seconds)
				unanswered = max(unanswered, c.Requests-c.Answered())
			}
		}
		if len(seconds) > 0 {
			rows = append(rows, []string{b.title, spread(seconds), strconv.Itoa(unanswered)})
		}
	}
	return rows
}

// chart draws a bar for each system and workload, all to the same scale.
func (r *result) chart() []byte {
	const margin, top, barLeft, barWidth, bar, group = 22, 88, 270, 400, 16, 84
	workloads := r.compared()
	height := top + group*len(workloads) + 48
	s := newSVG(760, height)
	s.text(margin, 38, 23, colorBright, bold, "Transactions per second")
	colors := []string{colorGreen, colorBlue, colorAmber, colorDim}
	s.text(margin, 68, 17, colors[0], "", "■ Rocketcycle")
	s.text(170, 68, 17, colors[1], "", "■ PostgreSQL")
	s.text(320, 68, 17, colors[2], "", "■ with handwritten group commit")
	s.text(630, 68, 17, colors[3], "", "■ Tarantool")
	highest := 0.0
	for _, w := range workloads {
		for _, system := range systems() {
			highest = max(highest, median(r.rates(system, w)))
		}
	}
	for i, w := range workloads {
		y := float64(top + i*group)
		s.text(margin, y+bar+15, 17, colorBright, "", w)
		for j, system := range systems() {
			if rate := median(r.rates(system, w)); rate > 0 {
				at, length := y+float64(j*(bar+2)), barWidth*rate/highest
				s.rect(barLeft, at, length, bar, colors[j], "")
				s.text(barLeft+length+7, at+bar-3, 15, colors[j], "", number(rate))
			}
		}
	}
	s.text(margin, float64(height-36), 14, colorDim, "", fmt.Sprintf(
		"Trades among %s rows, counted until the database has them. Callers and servers share %d cores.",
		number(float64(r.Options.Rows)), r.CPUs))
	s.text(margin, float64(height-16), 14, colorDim, "",
		"Between zones, both sides wait for their replicas. PostgreSQL also syncs its disk; Kafka and Tarantool do not.")
	return s.finish()
}

// spread formats the median of the rounds and, if there are several, their range.
func spread(rounds []float64) string {
	text := number(median(rounds))
	if len(rounds) > 1 {
		text += fmt.Sprintf(" (%s to %s)", number(slices.Min(rounds)), number(slices.Max(rounds)))
	}
	return text
}

// number formats a value with two significant digits below 100, and with three from there on.
func number(v float64) string {
	switch {
	case v == 0:
		return "0"
	case v < 1:
		return fmt.Sprintf("%.2f", v)
	case v < 10:
		return fmt.Sprintf("%.1f", v)
	}
	unit := max(1, math.Pow(10, math.Floor(math.Log10(v))-2))
	return withCommas(int(math.Round(v/unit) * unit))
}

func withCommas(n int) string {
	if n < 1000 {
		return strconv.Itoa(n)
	}
	return fmt.Sprintf("%s,%03d", withCommas(n/1000), n%1000)
}

// median returns the median of values, or 0 if there are none.
func median(values []float64) float64 {
	if len(values) == 0 {
		return 0
	}
	values = slices.Sorted(slices.Values(values))
	return (values[(len(values)-1)/2] + values[len(values)/2]) / 2
}
