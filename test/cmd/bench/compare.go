package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"text/tabwriter"
)

// compare implements "bench compare", which compares the ratios of a new run with those of a
// recorded run. It returns an error if any ratio has regressed by more than the tolerance.
func compare(args []string, out io.Writer) error {
	f := flag.NewFlagSet("bench compare", flag.ContinueOnError)
	tolerance := f.Float64("tolerance", 0.15,
		"fail if a performance ratio is worse than in the recorded run by more than this fraction (0.15 means 15%)")
	before := f.String("recorded", "",
		"JSON result file of the earlier benchmark run to compare against (default: the latest file in docs/bench)")
	after := f.String("run", "", "JSON result file of the benchmark run to check for regressions (default: the latest file in build/bench)")
	if err := f.Parse(args); err != nil {
		return err
	}
	recorded, err := resultOr(*before, "docs/bench")
	if err != nil {
		return err
	}
	run, err := resultOr(*after, "build/bench")
	if err != nil {
		return err
	}
	if recorded.Options.Quick != run.Options.Quick {
		return errors.New("cannot compare a -quick run with a full run")
	}
	return compareResults(recorded, run, *tolerance, out)
}

func resultOr(file, dir string) (*result, error) {
	if file == "" {
		files, err := filepath.Glob(filepath.Join(dir, "*.json"))
		if err != nil || len(files) == 0 {
			return nil, fmt.Errorf("no run found in %s; run make bench first", dir)
		}
		slices.Sort(files)
		file = files[len(files)-1]
	}
	return readResult(file)
}

func compareResults(recorded, run *result, tolerance float64, out io.Writer) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	_, _ = fmt.Fprintln(w, "broker\tratio\trecorded\tnow\tbetter by\t")
	worse := 0
	for _, old := range recorded.Ratios {
		if old.Absolute {
			continue
		}
		i := slices.IndexFunc(run.Ratios, func(r ratio) bool { return r.Broker == old.Broker && r.Name == old.Name })
		if i < 0 {
			_, _ = fmt.Fprintf(w, "%s\t%s\t%s\t\t\tnot measured now\n", old.Broker, old.Name, number(old.Value))
			continue
		}
		now := run.Ratios[i]
		gain, verdict := better(old, now), ""
		if gain < -tolerance {
			worse++
			verdict = "WORSE"
		}
		_, _ = fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%+.0f %%\t%s\n",
			old.Broker, old.Name, number(old.Value), number(now.Value), 100*gain, verdict)
	}
	if err := w.Flush(); err != nil {
		return err
	}
	if worse > 0 {
		return fmt.Errorf("%d performance ratios are more than %.0f%% worse than in the recorded run", worse, 100*tolerance)
	}
	return nil
}

// better returns the relative improvement of a ratio, which is negative for a regression.
func better(old, now ratio) float64 {
	if old.Less {
		if old.Value <= 0 || now.Value <= 0 { // memory ratios (RSS minus cache size) can be negative; report no change
			return 0
		}
		return old.Value/now.Value - 1
	}
	return now.Value/old.Value - 1
}
