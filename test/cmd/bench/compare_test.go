package main

import (
	"bytes"
	"strings"
	"testing"
	"time"
)

// aRun returns a result with one ratio that should be high, and one that should be low.
func aRun(rate float64, p50 time.Duration) *result {
	r := &runner{result: &result{Cells: []cell{{measured: measured{Rate: rate}}}}, at: &broker{kind: brokerKafka}}
	r.record(ratio{Name: "rate / baseline", Target: 1}, rate/5000, rate/10_000, rate/20_000)
	r.record(ratio{Name: "p50 / baseline", Target: 1.5, Less: true}, ms(p50)/2.5)
	return r.result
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

func TestRatiosAreComparedWithTargets(t *testing.T) {
	r := aRun(9000, 3*time.Millisecond)
	for _, c := range []struct {
		name  string
		value float64
		met   bool
	}{
		{"rate / baseline", 0.9, false},
		{"p50 / baseline", 1.2, true},
	} {
		got := r.ratio(t, c.name)
		if diff := got.Value - c.value; diff > 0.001 || diff < -0.001 || got.Met != c.met {
			t.Errorf("%s: %v, met %v; want %v, %v", c.name, got.Value, got.Met, c.value, c.met)
		}
	}
	if got := aRun(9000, 4*time.Millisecond).ratio(t, "p50 / baseline"); got.Met {
		t.Errorf("%v is met with a p50 of 1.6 times the baseline's", got)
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
		"lower rate":     {aRun(6000, 6*time.Millisecond), "rate / baseline"},
		"higher latency": {aRun(9000, 9*time.Millisecond), "p50 / baseline"},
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
	if len(back.Ratios) != len(r.Ratios) || back.Cells[0].Rate != 9000 {
		t.Errorf("something was lost: %+v", back)
	}
}

func TestMedianOfTwoRoundsLiesBetweenThem(t *testing.T) {
	c := medianCell([]cell{{measured: measured{Rate: 300, P50: time.Second}}, {measured: measured{Rate: 100, P50: 3 * time.Second}}})
	if c.Rate != 200 || c.P50 != 2*time.Second {
		t.Errorf("rate %v and p50 %v, want 200 and 2s", c.Rate, c.P50)
	}
	if got := (ratio{}).over([]float64{4, 9, 1, 2}); got.Value != 3 || got.Note != "1.00 to 9.00" {
		t.Errorf("%v (%s), want 3 (1.00 to 9.00)", got.Value, got.Note)
	}
}
