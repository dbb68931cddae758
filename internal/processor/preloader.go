package processor

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"
	"weak"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/engine"
	"github.com/rocketcycle/rocketcycle/internal/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/record"
)

const (
	// preloadInterval is the time between checks for partitions that need preloading.
	preloadInterval = 250 * time.Millisecond
	// preloadPause is the pause after a failure.
	preloadPause = 5 * time.Second
	// preloadBytes is the size of the rows that one query should return, and maxPreloadRows their maximum number.
	preloadBytes, maxPreloadRows = 1 << 20, 1000
	// preloadAttempts is the number of times that a row is read if its cache rejects it as possibly stale.
	preloadAttempts = 5
)

// preloader fills the caches of a processor from the primary database, for the Concerns that have Served.Preload
// set. It preloads each partition once per cache, whether that belongs to a worker or to the standby. See
// docs/design/cache.md#preloading.
type preloader struct {
	p *Processor
	// pending is the number of partitions that are being preloaded, or whose preloading has failed. Any goroutine
	// may load it.
	pending atomic.Int64

	// The remaining fields belong to the goroutine that calls run.

	// done maps each preloaded process partition to the view that identifies its cache. The pointers are weak, so
	// that they do not keep a discarded cache in memory.
	done map[record.TopicPartition]weak.Pointer[cache.View]
	// open maps each partition that the running scan still fills to the view of its cache.
	open map[record.TopicPartition]*cache.View
	// rows is the number of rows to read with the next query.
	rows int
}

// errNothingOpen ends a scan that has no partition left to fill.
var errNothingOpen = errors.New("no partition is left to preload")

// run preloads new caches until ctx ends.
func (pl *preloader) run(ctx context.Context) {
	concerns := slices.DeleteFunc(slices.Clone(pl.p.cfg.Concerns), func(c Served) bool { return !c.Preload })
	pl.done = map[record.TopicPartition]weak.Pointer[cache.View]{}
	for len(concerns) > 0 {
		wait, pending := preloadInterval, 0
		for _, c := range concerns {
			pending += len(pl.needed(c))
		}
		pl.pending.Store(int64(pending))
		for _, c := range concerns {
			if err := pl.preload(ctx, c); err != nil && ctx.Err() == nil {
				pl.p.cfg.Logger.Warn("cannot preload instances; retrying", "concern", c.Definition.Name, "error", err)
				wait = preloadPause
			}
		}
		if supervise.Sleep(ctx, wait) != nil {
			return
		}
	}
}

// needed returns the views of the partitions of c that have a cache and have not been preloaded.
func (pl *preloader) needed(c Served) map[record.TopicPartition]*cache.View {
	views := map[record.TopicPartition]*cache.View{}
	for i := range c.Partitions {
		tp := record.TopicPartition{Topic: c.Topics.Process, Partition: i}
		var view *cache.View
		if at := pl.p.views.get(tp); at != nil {
			view = at.view
		} else if c.Definition.Keep == nil { // a standby keeps no rows that other programs can change
			view = pl.p.standby.view(tp)
		}
		if view != nil && !view.Closed() && pl.done[tp] != weak.Make(view) {
			views[tp] = view
		}
	}
	return views
}

// preload scans the keys of a Concern, and loads the missing instances of the partitions that need it.
func (pl *preloader) preload(ctx context.Context, c Served) error {
	pl.open, pl.rows = pl.needed(c), 8
	if len(pl.open) == 0 {
		return nil
	}
	defer clear(pl.open)
	name, began := c.Definition.Name, time.Now()
	err := pl.p.cfg.Tables.ScanInstanceKeys(ctx, name, func(keys []string) error {
		for len(keys) > 0 {
			batch := keys[:min(pl.rows, len(keys))]
			keys = keys[len(batch):]
			for range preloadAttempts {
				var err error
				if batch, err = pl.load(ctx, name, batch); err != nil {
					return err
				}
			}
			if len(pl.open) == 0 {
				return errNothingOpen
			}
		}
		return nil
	})
	if err != nil && !errors.Is(err, errNothingOpen) {
		return err
	}
	for tp, view := range pl.open {
		pl.done[tp] = weak.Make(view)
	}
	pl.p.cfg.Logger.Info("preloading has ended", "concern", name, "complete_partitions", len(pl.open),
		"took", time.Since(began).Round(time.Millisecond))
	return nil
}

// load reads the uncached instances among keys, and offers them to their caches. It returns the keys of the rows
// that were rejected, because they may have become stale during the read.
func (pl *preloader) load(ctx context.Context, concern string, keys []string) (rejected []string, _ error) {
	offers := map[record.TopicPartition][]engine.Offer{}
	var missing []string
	for _, key := range keys {
		topic, partition, err := pl.p.cfg.Router.Route(concern, key)
		tp := record.TopicPartition{Topic: topic, Partition: partition}
		if view := pl.open[tp]; err == nil && view != nil {
			if found := view.Lookup(key, false, nil); found.Value == nil {
				offers[tp], missing = append(offers[tp], engine.Offer{View: view, Key: key, Version: found.Version}), append(missing, key)
			}
		}
	}
	if len(missing) == 0 {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, pl.p.cfg.LoadTimeout)
	defer cancel()
	rows, err := pl.p.cfg.Loader.LoadWithDeleted(ctx, concern, missing, nil)
	if err != nil && rows == nil { // unreadable rows are reported when a transaction needs them
		return nil, err
	}
	size := 1
	for key, row := range rows {
		size += int(cache.SizeOf(key, row))
	}
	pl.rows = max(min(len(missing)*preloadBytes/size, 2*pl.rows, maxPreloadRows), 1)
	for tp, some := range offers {
		for i := range some {
			some[i].Instance = rows[some[i].Key]
		}
		if !pl.offer(tp, slices.DeleteFunc(some, func(o engine.Offer) bool { return o.Instance == nil })) {
			delete(pl.open, tp)
			continue
		}
		for _, o := range some {
			if o.Instance != nil && o.View.Lookup(o.Key, false, nil).Value == nil {
				rejected = append(rejected, o.Key)
			}
		}
	}
	return rejected, nil
}

// offer passes rows to the cache of an open partition, and reports whether the scan should continue to fill it. A
// full cache counts as preloaded. A cache that is not found is either gone, or is being taken over and needs
// another scan.
func (pl *preloader) offer(tp record.TopicPartition, offers []engine.Offer) bool {
	view := pl.open[tp]
	found, full := pl.p.standby.preload(tp, view, offers)
	if at := pl.p.views.get(tp); !found && at != nil && at.view == view {
		at.worker.call(func() { found, full = !view.Closed(), at.worker.engine.Preload(offers) })
	}
	if found && full {
		pl.done[tp] = weak.Make(view)
	}
	return found && !full
}
