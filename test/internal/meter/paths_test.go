package meter

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
)

// These tests run the same requests with direct runs and without, and require the same records.

func avoidDirect(cfg *engine.Config) { cfg.AvoidDirect = func() bool { return true } }

func TestPathsWriteSameRecordsForWorkloads(t *testing.T) {
	for _, d := range Workloads() {
		if w := d.New(); w.Workers > 1 || w.Misses > 0 { // no transaction would run directly
			continue
		}
		t.Run(d.Name, func(t *testing.T) {
			runWorkload(t, d.New(), true).requireSame(runWorkload(t, d.New(), false))
		})
	}
}

// runWorkload runs a workload, and requires that its measured part runs directly, or that nothing does.
func runWorkload(t *testing.T, w *Workload, direct bool) *transcript {
	if testing.Short() {
		w.Measured = 2
	}
	s := &transcript{t: t}
	var worker *engine.Engine
	var before uint64
	directRuns := func() uint64 { return worker.Status().Stats.Paths[engine.PathDirect] }
	transactions, err := Run(w, Hooks{
		Configure: func(cfg *engine.Config) { cfg.AvoidDirect = func() bool { return !direct } },
		Started:   func(e *engine.Engine) { worker = e },
		Committed: s.add,
		Begin:     func() { before = directRuns() },
	})
	if err != nil {
		t.Fatal(err)
	}
	if got := directRuns() - before; direct && got != uint64(transactions) || !direct && directRuns() > 0 {
		t.Errorf("with direct = %v, %d of %d measured transactions have run directly", direct, got, transactions)
	}
	return s
}

func TestPathsWriteSameRecordsForRandomMixes(t *testing.T) {
	// The lowest four bits of a seed select the options. These seeds turn each option on and off.
	seeds := []uint64{0b0000, 0b0111, 0b1010, 0b1101}
	if !testing.Short() {
		for seed := range uint64(48) {
			seeds = append(seeds, 16+seed)
		}
	}
	totals, passed := map[string]*kindTally{}, 0
	for _, seed := range seeds {
		o := mixOptions{seed: seed, traceCalls: seed&1 != 0, history: seed&2 != 0, keys: seed&4 != 0, tunnel: seed&8 != 0}
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Logf("%+v", o)
			direct := runMix(t, o, nil, totals)
			direct.requireSame(runMix(t, o, avoidDirect, nil))

			// Each path must also notice what the other has written in the same batch.
			random := rand.New(rand.NewPCG(seed, 0))
			either := func(cfg *engine.Config) { cfg.AvoidDirect = func() bool { return random.IntN(3) == 0 } }
			direct.requireSame(runMix(t, o, either, nil))
			passed++
		})
	}
	if passed < len(seeds) { // one has failed, or the flag -run has selected too few for the following
		return
	}
	// Equal records would prove nothing if a kind took the general path on both sides, or never got to do its work.
	for _, k := range newMixApplication().kinds {
		n := totals[k.name]
		t.Logf("%-16s paths %v, codes %v", k.name, n.paths, n.codes)
		if got := n.paths[engine.PathDirect]; k.direct && got*10 < n.requests*9 {
			t.Errorf("%s: %d of %d requests have run directly, want 90%%; all paths: %v", k.name, got, n.requests, n.paths)
		}
		for _, code := range k.codes {
			if n.codes[code] == 0 {
				t.Errorf("%s: no request has ended with %v; all codes: %v", k.name, code, n.codes)
			}
		}
	}
}

// runMix runs the random requests of a seed. If totals is not nil, it adds how the requests of each kind have fared.
func runMix(t *testing.T, o mixOptions, configure func(*engine.Config), totals map[string]*kindTally) *transcript {
	const mixedBatch, unmixedBatch = 24, 12
	app := newMixApplication()
	c := newMixClient(t, app, o, configure)
	for _, step := range app.setup() {
		c.run([]mixRequest{{Request: Request{Step: step}}})
	}
	c.requireNoFailures()

	kinds := slices.Clone(app.kinds)
	c.random.Shuffle(len(kinds), func(i, j int) { kinds[i], kinds[j] = kinds[j], kinds[i] })
	for _, k := range kinds {
		var mixed, unmixed []mixRequest
		for range mixedBatch {
			mixed = append(mixed, kinds[c.random.IntN(len(kinds))].request(c.random))
		}
		c.run(mixed)

		// The statistics can be attributed to a kind only if it has a batch of its own.
		for range unmixedBatch {
			unmixed = append(unmixed, k.request(c.random))
		}
		n := c.run(unmixed)
		if totals != nil {
			totals[k.name] = n.plus(totals[k.name])
		}
	}
	app.kept.check(t)
	return c.transcript
}
