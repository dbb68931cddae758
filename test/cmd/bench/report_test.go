package main

import (
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/test/internal/apps/sale"
)

func TestReportComparesStoredRatesWithinRounds(t *testing.T) {
	r := &result{Figures: []figure{{"wait", []float64{4, 9, 1, 2}}}}
	for _, round := range [][4]float64{{6000, 3000, 12_000, 24_000}, {9000, 3000, 9000, 18_000}, {12_345, 12_345, 49_380, 12_345}} {
		for i, system := range systems() {
			r.Cells = append(r.Cells, cell{System: system, Workload: hotTrades, StoredRate: round[i], measured: measured{Rate: 1e6}})
		}
	}
	// A workload that failed in its first round has no ratio.
	r.Cells = append(r.Cells, cell{System: sysPlatform, Workload: newOrders, StoredRate: 412.6})
	for _, succeeded := range []int{100, 5, 100} {
		r.Bursts = append(r.Bursts, burstCell{Burst: "restart", Requests: 100, Tally: sale.Tally{Succeeded: succeeded}, Seconds: 1.5})
	}
	for _, c := range []struct {
		system, workload string
		rate             float64
	}{
		{sysPlatform, besideSeatMaps, 600}, {sysPlatform, besideFiles, 800}, {sysPlain, besideSeatMaps, 100}, {sysPlain, besideFiles, 400},
	} {
		r.Cells = append(r.Cells, cell{System: c.system, Workload: c.workload, measured: measured{Rate: c.rate}})
	}
	r.Costs = []costCell{
		{Operation: "a saga", Size: 100, CPU: cpuCost{Server: 18, Broker: 2}, LogBytes: 300}, {Operation: "a load"},
		{Operation: "a saga", Size: 1000, CPU: cpuCost{Server: 27}},
	}
	file, err := r.write(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	if err := report([]string{file}, &out); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		"| Trades, hot keys | 9,000 | 3,000 | 2.0 (1.0 to 3.0) | 12,000 | 0.50 (0.25 to 1.0) | 18,000 | 0.50 (0.25 to 1.0) |",
		"| a saga | 100 | 0 | 18 | 20 | 300 | 0 | 0 |\n|  | 1,000 | 0 | 27 | 27 | 0 | 0 | 0 |\n| a load |",
		"| TPC-C new orders | 413 |  |  |  |  |",
		"| just restarted | 1.5 (1.5 to 1.5) | 95 |", // one round that collapses must not hide behind the others
		"| the same, divided by the rate beside readers of a static file | 0.75 | 0.25 | 3.0 |",
		"| wait | 3.0 (1.0 to 9.0) |",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the report lacks %q:\n%s", want, &out)
		}
	}
}
