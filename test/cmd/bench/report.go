package main

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"os"
	"strings"
)

// report implements "bench report", which draws the chart from a recorded run, and prints the table for
// docs/performance.md.
func report(args []string, out io.Writer) error {
	f := flag.NewFlagSet("bench report", flag.ContinueOnError)
	file := f.String("recorded", "", "JSON result file of the benchmark run (default: the latest file in docs/bench)")
	chart := f.String("chart", "docs/bench/throughput.svg", "SVG file to write")
	if err := f.Parse(args); err != nil {
		return err
	}
	r, err := resultOr(*file, "docs/bench")
	if err != nil {
		return err
	}
	rows := r.headlines()
	if len(rows) == 0 {
		return errors.New("the run has no comparison to report; run the service workload on Apache Kafka")
	}
	if _, err := io.WriteString(out, headlineTable(rows)); err != nil {
		return err
	}
	return os.WriteFile(*chart, headlineChart(r, rows), 0o600)
}

// headline is a comparison with PostgreSQL that the documentation shows.
type headline struct {
	title, condition string
	ours, theirs     cell
	ratio            ratio
}

// headlines returns the comparisons that the run has measured completely.
func (r *result) headlines() (rows []headline) {
	for _, w := range []struct {
		title, condition string
		workload         string
		callers          int
	}{
		{"Trades", "hot keys", skewedTrade, scaleInFlight},
		{"Trades", "uniform keys", uniformTrade, scaleInFlight},
		{"Trades", "uniform, 1 caller", uniformTrade, 1},
		{"TPC-C new orders", "64 callers", "TPC-C new orders", tpccTerminals},
	} {
		ours := r.repeats(brokerKafka, sysGRPC, w.workload, w.callers)
		theirs := append(r.repeats(brokerKafka, sysService, w.workload, w.callers),
			r.repeats(brokerNone, sysGoTPC, w.workload, w.callers)...)
		if len(ours) != r.Options.Rounds || len(theirs) != r.Options.Rounds {
			continue
		}
		var rounds []float64
		for i := range ours {
			rounds = append(rounds, ours[i].Rate/theirs[i].Rate)
		}
		var one ratio
		name := fmt.Sprintf("%s, %d in flight: ", w.workload, w.callers)
		if theirs[0].System == sysGoTPC {
			name = "TPC-C, "
		}
		for _, recorded := range r.Ratios {
			if strings.HasPrefix(recorded.Name, name) {
				one.Target = recorded.Target
			}
		}
		rows = append(rows, headline{w.title, w.condition, medianCell(ours), medianCell(theirs), one.over(rounds).judged()})
	}
	return rows
}

// headlineTable formats the comparisons as a Markdown table.
func headlineTable(rows []headline) string {
	table := "| workload | Rocketcycle | PostgreSQL alone | ratio (range) | target |\n|---|---|---|---|---|\n"
	side := func(c cell) string {
		return fmt.Sprintf("%s (%.*f ms)", rounded(c.Rate), choose(ms(c.P50) < 10, 1, 0), ms(c.P50))
	}
	for _, h := range rows {
		target := "none"
		if h.ratio.Target != 0 {
			target = fmt.Sprintf("%g, %s", h.ratio.Target, choose(h.ratio.Met, "met", "**missed**"))
		}
		table += fmt.Sprintf("| %s, %s | %s | %s | %.2f (%s) | %s |\n",
			h.title, h.condition, side(h.ours), side(h.theirs), h.ratio.Value, h.ratio.Note, target)
	}
	return table
}

// rounded formats a rate with three significant digits and a thousands separator.
func rounded(rate float64) string {
	unit := max(1, math.Pow(10, math.Floor(math.Log10(rate))-2))
	n := int(math.Round(rate/unit) * unit)
	if n < 1000 {
		return fmt.Sprint(n)
	}
	return fmt.Sprintf("%d,%03d", n/1000, n%1000)
}

// headlineChart draws two bars for each comparison, all to the same scale. It has its own background, so that it is
// readable on light and dark pages.
func headlineChart(r *result, rows []headline) []byte {
	const (
		width, height             = 720, 310
		margin, top, bottom       = 22, 84, 272
		barLeft, barWidth, bar    = 200, 345, 17
		bright, dim, ours, theirs = "#eef1f6", "#aab3c2", "#22d3a0", "#7f9cf5"
	)
	var b bytes.Buffer
	put := func(format string, args ...any) { _, _ = fmt.Fprintf(&b, format+"\n", args...) }
	text := func(x, y, size int, color, attributes, content string) {
		put(`<text x="%d" y="%d" font-size="%d" fill="%s"%s>%s</text>`, x, y, size, color, attributes, content)
	}
	const bold, right = ` font-weight="bold"`, ` text-anchor="end"`
	put(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" font-family="Helvetica, Arial, sans-serif">`,
		width, height)
	put(`<rect width="%d" height="%d" rx="8" fill="#10141c"/>`, width, height)
	text(margin, 38, 23, bright, bold, "Transactions per second")
	text(barLeft, 68, 18, ours, "", "■ Rocketcycle")
	text(barLeft+150, 68, 18, theirs, "", "■ PostgreSQL alone")
	text(width-margin, 68, 18, dim, right, "ratio")
	highest := 0.0
	for _, h := range rows {
		highest = max(highest, h.ours.Rate, h.theirs.Rate)
	}
	for i, h := range rows {
		y := top + i*(bottom-top)/len(rows)
		text(margin, y+15, 18, bright, "", h.title)
		text(margin, y+34, 16, dim, "", h.condition)
		for j, c := range []cell{h.ours, h.theirs} {
			color, at, length := choose(j == 0, ours, theirs), y+j*(bar+2), int(math.Round(barWidth*c.Rate/highest))
			put(`<rect x="%d" y="%d" width="%d" height="%d" fill="%s"/>`, barLeft, at, length, bar, color)
			text(barLeft+length+7, at+bar-3, 16, color, "", rounded(c.Rate))
		}
		text(width-margin, y+26, 22, bright, bold+right, fmt.Sprintf("%.1f×", h.ratio.Value))
	}
	text(margin, height-16, 15, dim, "", fmt.Sprintf(
		"%d callers unless noted. Callers and servers share %d cores. Medians of %d short rounds.",
		scaleInFlight, r.CPUs, r.Options.Rounds))
	put(`</svg>`)
	return b.Bytes()
}
