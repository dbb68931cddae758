package processor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

const (
	// firstPreloadShare is the number of bytes that a Concern may load in the first round.
	firstPreloadShare = 256 << 10
	// The pause after a failure doubles from minPreloadPause to maxPreloadPause.
	minPreloadPause, maxPreloadPause = time.Second, 16 * time.Second
	// preloadBytes is the size of the rows that one query should return, and maxPreloadRows their maximum number.
	preloadBytes, maxPreloadRows = 1 << 20, 1000
	// A table that occupies more than 1/largeTableDivisor of the cache's size on disk may not fit, so its recent rows are
	// loaded first. A row is several times as large in memory, and shares the cache with other tables.
	largeTableDivisor = 16
	// preloadAttempts is the number of times that a row is read if its cache rejects it as possibly stale.
	preloadAttempts = 5
	// refillInterval is the time between checks for caches that ask to be preloaded again.
	refillInterval = time.Second
	// refillRest is how many times its own duration the preloader rests after such a refill. The rows of a table with
	// constant deletions are all rejected, so its scan would otherwise run all the time.
	refillRest = 4
)

// preloader fills the caches of a processor from the primary database, for the Concerns that have Served.Preload
// set. It preloads each partition when it gets a new cache, whether that belongs to a worker or to the standby, and
// again if the cache asks for that. See docs/design/cache.md#preloading.
type preloader struct {
	p *Processor
	// wake is signaled when a partition gets a new cache.
	wake chan struct{}

	// The remaining fields belong to the goroutine that calls run.

	// open maps each partition that the running scan still fills to the view of its cache.
	open map[logrecord.TopicPartition]*cache.View
	// rows is the number of rows to read with the next query.
	rows int
	// share is the number of bytes that the running scan may still load.
	share int64
	// wasted is the size of the rows that the running scan has read in vain, because they were rejected.
	wasted int64
}

var (
	// errNothingOpen ends a scan that has no partition left that it can fill.
	errNothingOpen = errors.New("no partition is left to preload")
	// errShareUsed ends a scan that has used up its Concern's share of a round.
	errShareUsed = errors.New("the Concern has used its share of the round")
)

// run preloads caches until ctx ends.
//
// It works in rounds, in each of which a Concern may load four times as much as in the one before. Small tables, which
// tend to be the hot ones, are thus complete first, and a large one cannot take the whole cache.
func (pl *preloader) run(ctx context.Context) {
	share := int64(firstPreloadShare)
	backoff := supervise.Backoff{Min: minPreloadPause, Max: maxPreloadPause}
	refilling := false // whether the round follows one that has left nothing to do
	for ctx.Err() == nil {
		began := time.Now()
		unfinished, failure := pl.round(ctx, share)
		var next <-chan time.Time
		switch {
		case unfinished:
			// The share stops growing at the size of the cache, which also keeps it from overflowing.
			share = min(4*share, max(pl.p.cfg.CacheBytes, share))
			next = time.After(0)
		case failure != nil:
			pause := backoff.Next()
			// A short failure is normal while an index is backfilled, and a long one is logged only once.
			if pause == maxPreloadPause/2 {
				pl.p.cfg.Logger.Warn("cannot preload instances, so they are loaded on demand; retrying", "error", failure)
			}
			next = time.After(pause)
		default:
			// Every cache is complete or full. Look again later, because a cache can ask for more.
			backoff.Reset()
			rest := refillInterval
			if refilling {
				rest += refillRest * time.Since(began)
			}
			next = time.After(rest)
		}
		refilling = !unfinished && failure == nil
		select {
		case <-pl.wake: // the small tables of the new caches go first
			share = firstPreloadShare
			refilling = false
		case <-next:
		case <-ctx.Done():
		}
	}
}

// round lets each Concern load about share bytes. It reports whether any has more to load, and the last failure.
func (pl *preloader) round(ctx context.Context, share int64) (unfinished bool, failure error) {
	for _, c := range pl.p.cfg.Concerns {
		err := pl.preload(ctx, c, share)
		// A Concern that fails does not keep the others from being preloaded.
		if errors.Is(err, errShareUsed) {
			unfinished = true
		} else if err != nil {
			failure = fmt.Errorf("the table of %s: %w", c.Definition.Name, err)
		}
	}
	return unfinished, failure
}

// pending returns the number of partitions whose preloading has not ended. It is safe for concurrent use.
func (pl *preloader) pending() (n int) {
	for _, c := range pl.p.cfg.Concerns {
		n += len(pl.needed(c))
	}
	return n
}

// needed returns the views of the partitions of c that have a cache and are to be preloaded.
func (pl *preloader) needed(c Served) map[logrecord.TopicPartition]*cache.View {
	if !c.Preload {
		return nil
	}
	views := map[logrecord.TopicPartition]*cache.View{}
	for _, tp := range logrecord.Partitions(c.Topics.Process, c.Partitions) {
		var view *cache.View
		if at := pl.p.views.get(tp); at != nil { // the processor owns it; otherwise it may have a standby's copy
			view = at.view
		} else {
			view = pl.p.standby.view(tp)
		}
		if view != nil && !view.Closed() && !view.Preloaded() {
			views[tp] = view
		}
	}
	return views
}

// preload scans the keys of a Concern, and loads the missing instances of the partitions that need it. It returns
// errShareUsed after about share bytes. The next scan starts over, and passes the cached instances without a load.
func (pl *preloader) preload(ctx context.Context, c Served, share int64) error {
	// The first query is small, because nothing is known yet about the size of the rows.
	pl.open, pl.rows, pl.share = pl.needed(c), 8, share
	pl.wasted = 0
	if len(pl.open) == 0 {
		return nil
	}
	defer clear(pl.open)
	ctx, cancel := context.WithTimeout(ctx, keyScanTimeout) // a dead connection must not keep other scans waiting forever
	defer cancel()
	name := c.Definition.Name
	err := pl.p.cfg.Tables.ScanInstanceKeys(ctx, name, pl.p.cfg.CacheBytes/largeTableDivisor, func(keys []string) error {
		for len(keys) > 0 {
			if pl.share < 0 {
				return errShareUsed
			}
			batch := keys[:min(pl.rows, len(keys))]
			keys = keys[len(batch):]
			// Each pass reads again only the rows that the last one has had rejected.
			for range preloadAttempts {
				var err error
				if batch, err = pl.load(ctx, name, batch); err != nil {
					return err
				}
			}
			// Rejected rows fill no cache, so during a purge the scan would read the whole table, however large. A table
			// that fits in the cache cannot waste this much.
			hopeless := pl.wasted/preloadAttempts > pl.p.cfg.CacheBytes
			if len(pl.open) == 0 || hopeless {
				return errNothingOpen
			}
		}
		return nil
	})
	if err != nil && !errors.Is(err, errNothingOpen) {
		return err
	}
	// The scan has ended, or was given up as hopeless. Either way, repeating it at once would not help.
	for _, view := range pl.open {
		view.SetPreloaded(true)
	}
	pl.p.cfg.Logger.Debug("preloading has ended", "concern", name, "complete_partitions", len(pl.open))
	return nil
}

// load reads the uncached instances among keys, and offers them to their caches. It returns the keys of the rows
// that were rejected, because they may have become stale during the read.
func (pl *preloader) load(ctx context.Context, concern string, keys []string) (rejected []string, _ error) {
	offers := map[logrecord.TopicPartition][]engine.Offer{}
	var missing []string
	for _, key := range keys {
		topic, partition, err := pl.p.cfg.Router.Route(concern, key)
		tp := logrecord.TopicPartition{Topic: topic, Partition: partition}
		view := pl.open[tp]
		if err != nil || view == nil { // another processor's key, or one of a cache that is full
			continue
		}
		// The view's version is taken before the read, so that the cache can tell whether the row may be stale.
		if found := view.Lookup(key); found.Value == nil {
			offers[tp] = append(offers[tp], engine.Offer{View: view, Key: key, Version: found.Version})
			missing = append(missing, key)
		}
	}
	if len(missing) == 0 {
		return nil, nil
	}
	// A read that runs into its full timeout opens the loader's circuit breaker, which fails the loads of transactions.
	// One that was given less than half of it proves nothing about the database.
	timeout := pl.p.cfg.LoadTimeout / 3
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	began := time.Now()
	rows, err := pl.p.cfg.Loader.LoadWithDeleted(ctx, concern, missing, nil)
	if err != nil && rows == nil { // unreadable rows are reported when a transaction needs them
		return nil, err
	}
	size := 1 // not 0, because it is a divisor below
	for key, row := range rows {
		size += int(cache.SizeOf(key, row))
	}
	// On a slow database, queries that kept doubling would run into their timeout, and start the scan over each time.
	if time.Since(began) < timeout/3 {
		pl.rows *= 2
	}
	// At the size of these rows, the next query should return about preloadBytes.
	pl.rows = max(min(len(missing)*preloadBytes/size, pl.rows, maxPreloadRows), 1)
	for tp, some := range offers {
		for i := range some {
			some[i].Instance = rows[some[i].Key]
		}
		// A key has no row if it was deleted since the scan, or if its row is unreadable.
		some = slices.DeleteFunc(some, func(o engine.Offer) bool { return o.Instance == nil })
		wantsMore := pl.offer(tp, some)
		if !wantsMore {
			delete(pl.open, tp)
			continue
		}
		for _, o := range some {
			if o.View.Lookup(o.Key).Value == nil {
				rejected = append(rejected, o.Key)
				pl.wasted += cache.SizeOf(o.Key, o.Instance)
			} else { // only progress counts, so that the rounds end
				pl.share -= cache.SizeOf(o.Key, o.Instance)
			}
		}
	}
	return rejected, nil
}

// offer passes rows to the cache of an open partition, and reports whether the scan should continue to fill it. A
// full cache counts as preloaded. A cache that is not found is either gone, or is being taken over and needs
// another scan.
func (pl *preloader) offer(tp logrecord.TopicPartition, offers []engine.Offer) bool {
	view := pl.open[tp]
	found, full := pl.p.standby.preload(tp, view, offers)
	// The standby's copy keeps its view when it is taken over, so the rows are still valid for the worker that has it now.
	if at := pl.p.views.get(tp); !found && at != nil && at.view == view {
		at.worker.call(func() { found, full = !view.Closed(), at.worker.engine.Preload(view, offers) })
	}
	if found && full { // scanning again would find no more room
		view.SetPreloaded(true)
	}
	return found && !full
}
