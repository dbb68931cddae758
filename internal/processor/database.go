package processor

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/engine"
	"github.com/rocketcycle/rocketcycle/internal/record"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// KeyLoader reads completed idempotency records from a database. It must be safe for concurrent use.
type KeyLoader interface {
	// LoadKeys returns the idempotency records that were written for keys within the window, and
	// the start of the window by the database's clock. It reports errors as Loader.Load does.
	LoadKeys(ctx context.Context, keys []string, window time.Duration) (found map[string]*rkcyv1.IdempotencyRecord, since time.Time, err error)
	// ScanKeys reads the data for a partition's Bloom filter of idempotency keys. It calls add with
	// the index terms (see idempotency.Row) of each row that is indexed by key hashes and belongs
	// either to the partition or to another generation. It may include other rows as well.
	ScanKeys(ctx context.Context, generation uint32, partition int32, add func(terms []int64)) error
}

const (
	keyScanTimeout = 10 * time.Minute
	keyScanPause   = time.Second // after a failed scan
)

// keyScan rebuilds one partition's Bloom filter of idempotency keys in the background. A worker
// runs one scan at a time.
type keyScan struct {
	scan   *engine.KeyScan
	cancel context.CancelFunc
	done   chan struct{}
}

// database connects a worker's engine to the primary database. It implements engine.Database, and
// collects the results of background reads for the engine's next step.
type database struct {
	member *member

	// keyScan is the running scan of idempotency keys, or nil. It belongs to the worker goroutine.
	keyScan *keyScan
	// offers carries the rows that direct reads have loaded to the worker goroutine.
	offers chan engine.Offer

	// mu guards the remaining fields. Background goroutines set them, and the fill method clears
	// them.
	mu sync.Mutex
	// applied maps each process partition to the sequence number of the last change that the
	// database has applied.
	applied map[record.TopicPartition]uint64
	// stale maps Concern names to the keys of rows that other programs have changed.
	stale map[string][]string
	// allStale is set if other programs may have changed any row.
	allStale bool
}

// fill moves the results of background work since the last call into the engine's input: the applied offsets, the
// keys of rows that other programs have changed, and the rows that direct reads have loaded and offer for caching.
func (d *database) fill(in *engine.Input) {
	d.mu.Lock()
	in.Applied, in.Stale, in.AllStale = d.applied, d.stale, d.allStale
	d.applied, d.stale, d.allStale = nil, nil, false
	d.mu.Unlock()
	for range len(d.offers) {
		in.Offers = append(in.Offers, <-d.offers)
	}
}

// Load implements engine.Database.
func (d *database) Load(concern string, keys []string) engine.Rows {
	ctx, cancel := context.WithTimeout(d.member.base, d.member.cfg.LoadTimeout)
	defer cancel()
	return d.member.p.load(ctx, concern, keys)
}

// LoadKeys implements engine.Database.
func (d *database) LoadKeys(keys []string, window time.Duration) engine.KeyLookup {
	ctx, cancel := context.WithTimeout(d.member.base, d.member.cfg.LoadTimeout)
	defer cancel()
	found, since, err := d.member.cfg.Loader.LoadKeys(ctx, keys, window)
	if err != nil {
		err = loadError(d.member.cfg.Logger, "idempotency records", len(keys), err)
	}
	return engine.KeyLookup{Found: found, Since: since, Err: err}
}

// finishedKeyScan returns the current scan if it has finished, and nil otherwise.
func (d *database) finishedKeyScan() *engine.KeyScan {
	s := d.keyScan
	if s == nil {
		return nil
	}
	if s.scan.Obsolete() {
		s.cancel()
	}
	select {
	case <-s.done:
		d.keyScan = nil
		return s.scan
	default:
		return nil
	}
}

// startKeyScan starts the next scan that is due, unless one is running.
func (d *database) startKeyScan(e *engine.Engine) {
	if d.keyScan != nil {
		return
	}
	scan := e.NextKeyScan()
	if scan == nil {
		return
	}
	ctx, cancel := context.WithTimeout(d.member.base, keyScanTimeout)
	done := make(chan struct{})
	d.keyScan = &keyScan{scan, cancel, done}
	d.member.wg.Go(func() {
		defer close(done)
		defer cancel()
		if err := d.member.cfg.Loader.ScanKeys(ctx, scan.Generation, scan.Partition.Partition, scan.Add); err != nil {
			d.member.cfg.Logger.Debug("cannot scan idempotency keys; retrying", "topic", scan.Partition.Topic, "partition", scan.Partition.Partition, "error", err)
			scan.Failed = true
			select {
			case <-time.After(keyScanPause):
			case <-ctx.Done():
			}
		}
	})
}

// offer passes a loaded instance to the engine for caching. It never blocks: if the queue is full,
// the offer is dropped and the next read loads the instance again.
func (d *database) offer(l engine.Offer) {
	select {
	case d.offers <- l:
	default:
	}
}

// pollAppliedOffsets periodically reads the primary target's applied offsets for the owned
// partitions from its consumer group, until ctx ends.
func (d *database) pollAppliedOffsets(ctx context.Context) {
	tick := time.NewTicker(d.member.cfg.AppliedOffsetInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		processOf := map[record.TopicPartition]record.TopicPartition{}
		for _, tp := range d.member.ownedPartitions() {
			if c := d.member.p.served[tp.Topic]; c.Retired == nil {
				processOf[record.TopicPartition{Topic: c.Topics.Storage, Partition: tp.Partition}] = tp
			}
		}
		positions, err := d.member.admin.GroupPositions(ctx, d.member.cfg.TargetGroup, slices.Collect(maps.Keys(processOf)))
		if err != nil {
			if ctx.Err() == nil {
				d.member.cfg.Logger.Debug("cannot read applied offsets", "group", d.member.cfg.TargetGroup, "error", err)
			}
			continue
		}
		applied := map[record.TopicPartition]uint64{}
		for tp, at := range positions {
			// Call Require before the engine learns the applied offset. The engine may then evict the instances whose
			// changes were applied, so later loads must fail on a database that lacks those changes.
			d.member.cfg.Loader.Require(at.ReadEpoch())
			applied[processOf[tp]] = at.AppliedOffset().Number
		}
		d.mu.Lock()
		d.applied = applied
		d.mu.Unlock()
	}
}

// Follower is implemented by a Loader that shares its tables with other programs; see
// concern.Definition.Keep.
type Follower interface {
	// Changed returns, by Concern, the keys of the rows that other programs have changed after the
	// given position. It also returns the position to pass to the next call. If the given position
	// is empty or comes from another database, the map is nil, which means that any row may have
	// changed.
	Changed(ctx context.Context, since string) (keys map[string][]string, mark string, err error)
}

// changePollInterval is the time between polls of the database for changes made by other programs.
const changePollInterval = 100 * time.Millisecond

// pollChanges collects the keys of rows that other programs have changed, until ctx ends. It
// returns at once if no Concern shares its table or the Loader is not a Follower.
func (d *database) pollChanges(ctx context.Context) {
	follower, ok := d.member.cfg.Loader.(Follower)
	shared := false
	for _, c := range d.member.p.served {
		shared = shared || c.Commands.Definition.Keep != nil
	}
	if !ok || !shared {
		return
	}
	mark := ""
	tick := time.NewTicker(changePollInterval)
	defer tick.Stop()
	for {
		readCtx, cancel := context.WithTimeout(ctx, d.member.cfg.LoadTimeout)
		keys, now, err := follower.Changed(readCtx, mark)
		cancel()
		if err == nil {
			mark = now
			d.mu.Lock()
			if d.stale == nil {
				d.stale = map[string][]string{}
			}
			for name, changed := range keys {
				d.stale[name] = append(d.stale[name], changed...)
			}
			d.allStale = d.allStale || keys == nil
			d.mu.Unlock()
		} else if ctx.Err() == nil {
			d.member.cfg.Logger.Debug("cannot read the changes made by other programs", "error", err)
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}
