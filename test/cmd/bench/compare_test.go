package main

import (
	"bytes"
	"strings"
	"testing"
	"time"
)

// aRun returns a result with one measurement of each kind that has a target.
func aRun(rate float64, p50 time.Duration) *result {
	r := &result{Options: options{Brokers: []string{brokerKafka}, InFlight: []int{1, 512}, CacheBytes: 256 << 20}}
	add := func(broker, system, workload string, inFlight int, rate float64, p50 time.Duration, n *nodeCell) {
		r.Cells = append(r.Cells, cell{
			Broker: broker, System: system, Workload: workload, InFlight: inFlight, measured: measured{Rate: rate, P50: p50}, Node: n,
		})
	}
	add(brokerNone, sysSerializable, wlTrade, 512, 4000, 0, nil)
	// Add three rounds. The machine is slow while the baselines run in the first round, and fast
	// while they run in the last.
	for _, speed := range []float64{0.5, 1, 2} {
		add(brokerKafka, sysRocketcycle, wlTrade, 512, rate, 0, &nodeCell{RSS: 500 << 20})
		r.Cells[len(r.Cells)-1].Rivals = map[string]measured{sysTuned: {Rate: 10_000 * speed}}
	}
	r.Deployed = []ratio{{Broker: brokerKafka, Name: "p50 / ceiling", Value: ms(p50) / 2.5, Target: 1.5, Less: true}}
	r.judge()
	return r
}

func (r *result) ratio(t *testing.T, name string) ratio {
	t.Helper()
	for _, one := range r.Ratios {
		if strings.Contains(one.Name, name) {
			return one
		}
	}
	t.Fatalf("there is no ratio %q in %v", name, r.Ratios)
	return ratio{}
}

func TestJudgeComparesRatiosWithTargets(t *testing.T) {
	r := aRun(9000, 3*time.Millisecond)
	for _, c := range []struct {
		name  string
		value float64
		met   bool
	}{
		{"trade, 512 in flight: rate / " + sysSerializable, 2.25, true},
		{"trade, 512 in flight: rate / " + sysTuned, 0.9, false},
		{"p50 / ceiling", 1.2, true},
		{"memory", 244.0 / 300, true},
	} {
		got := r.ratio(t, c.name)
		if diff := got.Value - c.value; diff > 0.001 || diff < -0.001 || got.Met != c.met {
			t.Errorf("%s: %v, met %v; want %v, %v", c.name, got.Value, got.Met, c.value, c.met)
		}
	}
	if got := aRun(9000, 4*time.Millisecond).ratio(t, "p50 / ceiling"); got.Met {
		t.Errorf("%v is met with a p50 of 1.6 times the ceiling's", got)
	}
}

func TestCompareReportsRegressions(t *testing.T) {
	recorded := aRun(9000, 6*time.Millisecond)
	for name, c := range map[string]struct {
		run   *result
		worse string
	}{
		"the same":       {aRun(9000, 6*time.Millisecond), ""},
		"better":         {aRun(12_000, 4*time.Millisecond), ""},
		"within":         {aRun(8500, 6*time.Millisecond), ""},
		"lower rate":     {aRun(6000, 6*time.Millisecond), "trade, 512 in flight: rate / " + sysTuned},
		"higher latency": {aRun(9000, 9*time.Millisecond), "p50 / ceiling"},
	} {
		t.Run(name, func(t *testing.T) {
			var out bytes.Buffer
			err := compareResults(recorded, c.run, 0.15, &out)
			if (err != nil) != (c.worse != "") {
				t.Fatalf("%v\n%s", err, out.String())
			}
			found := false
			for line := range strings.Lines(out.String()) {
				if strings.Contains(line, "WORSE") && strings.Contains(line, c.worse) {
					found = true
				}
			}
			if found != (c.worse != "") {
				t.Errorf("the table does not mark %q:\n%s", c.worse, out.String())
			}
		})
	}
}

func TestResultRoundTrip(t *testing.T) {
	r := aRun(9000, 6*time.Millisecond)
	r.Time = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	file, err := r.write(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	back, err := readResult(file)
	if err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	if err := compareResults(r, back, 0.0001, &out); err != nil {
		t.Fatalf("%v\n%s", err, out.String())
	}
	if len(back.Ratios) != len(r.Ratios) || back.find(brokerKafka, sysRocketcycle, wlTrade, 512).Rate != 9000 {
		t.Errorf("something was lost: %+v", back)
	}
}

func TestMedianOfTwoRoundsLiesBetweenThem(t *testing.T) {
	r := &result{}
	for _, m := range []measured{{Rate: 300, P50: time.Second}, {Rate: 100, P50: 3 * time.Second}} {
		r.Cells = append(r.Cells, cell{Broker: brokerKafka, Workload: wlSteps, Size: 1, measured: m})
	}
	for _, c := range []cell{*r.find(brokerKafka, "", wlSteps, 0), r.sizes(brokerKafka, wlSteps)[0]} {
		if c.Rate != 200 || c.P50 != 2*time.Second {
			t.Errorf("rate %v and p50 %v, want 200 and 2s", c.Rate, c.P50)
		}
	}
	if got := (ratio{}).over([]float64{4, 9, 1, 2}); got.Value != 3 || got.Note != "1.00 to 9.00" {
		t.Errorf("%v (%s), want 3 (1.00 to 9.00)", got.Value, got.Note)
	}
}
