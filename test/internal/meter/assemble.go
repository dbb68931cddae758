package meter

import (
	"cmp"
	"fmt"
	"math"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/saga"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// newCluster returns the workers of a workload, which own their partitions and have empty caches. configure may be nil.
func newCluster(w *Workload, r *router, configure func(*engine.Config)) (*cluster, error) {
	concerns := withIndexes(w.Concerns)
	served, err := serve(concerns, w.Concerns)
	if err != nil {
		return nil, err
	}
	functions, err := txnfunc.NewSet(w.Functions...)
	if err != nil {
		return nil, err
	}
	c := &cluster{database: &database{stored: w.Stored}, ends: map[logrecord.TopicPartition]int64{}}
	for range cmp.Or(w.Workers, 1) {
		o := &observer{}
		cfg := engine.Config{
			Concerns: served, Functions: functions, Sequencer: saga.Driver{}, Router: r,
			ResponseTopic: "response", History: true,
			CacheBytes: math.MaxInt64, UnflushedBytes: math.MaxInt64,
			// These are small, so that a short warm-up brings a partition to where it evicts idempotency records.
			IdempotencyBytes: 1 << 20, IdempotencyFilterBytes: 1 << 10,
			Watchdog: newWatchdog(), Observer: o,
		}
		if configure != nil {
			configure(&cfg)
		}
		c.workers = append(c.workers, &worker{engine: engine.New(cfg), observer: o, database: c.database, hasEdge: !w.Tunnel})
	}
	for _, d := range concerns {
		for _, tp := range logrecord.Partitions(d.Name, partitions) {
			claim := engine.NewRestorer(tp, served[d.Name]).EpochClaim(engine.Checkpoint{})
			c.ownerOf(tp.Partition).engine.Adopt(claim)
		}
	}
	for _, worker := range c.workers {
		worker.engine.SetIndexes(&modelapi.Indexes{ // a node always has these, even if all indexes are complete
			Unmaintained: map[string]bool{}, Unreadable: map[string]bool{}, Rebuilding: map[string]bool{},
			Lacking: map[string]string{},
		})
		if err := buildFilters(worker.engine, filteredKeys(w, concerns)); err != nil {
			return nil, err
		}
	}
	return c, nil
}

// withIndexes returns each Concern followed by those of its indexes, as a node derives them.
func withIndexes(concerns []rkcyimpl.Concern) (all []rkcyimpl.Concern) {
	for _, c := range concerns {
		c = datamodel.WithReferrers(c, concerns)
		all = append(all, c)
		for _, u := range c.Unique {
			all = append(all, datamodel.UniqueConcern(u))
		}
		for _, x := range c.Indexes {
			all = append(all, datamodel.IndexConcern(x, c))
		}
	}
	return all
}

// serve returns engine.Config.Concerns for all Concerns. Only the application's own have access rules.
func serve(all, own []rkcyimpl.Concern) (map[string]*engine.Concern, error) {
	rules, err := access.NewRules(own...)
	if err != nil {
		return nil, err
	}
	served := map[string]*engine.Concern{}
	for _, d := range all {
		model, err := datamodel.New(d)
		if err != nil {
			return nil, err
		}
		model.Rules = rules
		topics := engine.Topics{Process: d.Name, State: d.Name + ".state", Storage: d.Name + storageSuffix}
		served[d.Name] = &engine.Concern{Model: model, Topics: topics}
	}
	return served, nil
}

// filteredKeys returns Workload.Filtered, or its default.
func filteredKeys(w *Workload, all []rkcyimpl.Concern) map[string][]string {
	if w.Stored != nil {
		return w.Filtered
	}
	keys := map[string][]string{}
	for _, d := range all {
		keys[d.Name] = nil
	}
	return keys
}

// buildFilters answers the scans with which a new engine builds its filters of existing keys and of idempotency keys.
func buildFilters(e *engine.Engine, keys map[string][]string) error {
	now := func() time.Time { return timeOf(0) }
	versions := map[string]string{}
	for concern := range keys {
		versions[concern] = "unchanged"
	}
	e.Step(engine.Input{Now: now, TableVersions: versions})
	for scan := e.NextKeyScan(); scan != nil; scan = e.NextKeyScan() {
		if err := scan.AddKeys(keys[scan.Concern]); err != nil {
			return fmt.Errorf("keys of %s: %w", scan.Concern, err)
		}
		e.Step(engine.Input{Now: now, KeyScans: []*engine.KeyScan{scan}})
	}
	return nil
}
