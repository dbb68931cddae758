package processor

import (
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// KeyLoader reads completed idempotency records from a database. It must be safe for concurrent use.
type KeyLoader interface {
	// LoadKeys returns the idempotency records that were written for keys within the window, and
	// the start of the window by the database's clock. It reports errors as Loader.LoadWithDeleted does.
	LoadKeys(
		ctx context.Context, keys []string, window time.Duration,
	) (found map[string]*rkcyv1.IdempotencyRecord, since time.Time, err error)
	// ScanKeys reads the data for a partition's Bloom filter of idempotency keys. It calls add with
	// the index terms (see idempotency.Row) of each row that is indexed by key hashes and belongs
	// either to the partition or to another generation, unless it has expired. It may include other rows as well.
	ScanKeys(ctx context.Context, generation uint32, partition int32, window time.Duration, add func(terms []int64)) error
}

// CallLoader reads scheduled calls from a database. It must be safe for concurrent use.
type CallLoader interface {
	// LoadCalls returns the calls that q selects. It fails under the same conditions as Loader.LoadWithDeleted.
	LoadCalls(ctx context.Context, q txnstate.CallQuery) ([]txnstate.StoredCall, error)
	// CallTotals summarizes the calls by Concern. It is called once a second.
	CallTotals(ctx context.Context) (map[string]txnstate.CallTotals, error)
}

// TableScanner reads the data for the filters of existing keys, with which a key that does not exist needs no load,
// and for preloading. It must be safe for concurrent use.
type TableScanner interface {
	// TableVersions returns a value for each Concern into whose table no other program can insert. The value is not empty, and
	// changes whenever rows may have been inserted nevertheless; see engine.Input.TableVersions.
	TableVersions(ctx context.Context) (map[string]string, error)
	// ScanInstanceKeys calls add with the keys of all instances of a Concern, in batches, and stops if add fails. It
	// fails under the same conditions as Loader.LoadWithDeleted, and while the table still belongs to another program.
	// It may repeat keys, and include deleted ones. If the table occupies more than largeBytes, the recently written
	// rows come first, as far as the database can tell. That may cost more if the scan reads all keys.
	ScanInstanceKeys(ctx context.Context, concern string, largeBytes int64, add func(keys []string) error) error
}

const (
	keyScanTimeout = 10 * time.Minute
	keyScanPause   = time.Second // after a failed scan of idempotency records
	// pollInterval is the time between calls of TableScanner.TableVersions, and of CallLoader.CallTotals.
	pollInterval = time.Second
)

// database connects a worker's engine to the primary database. It makes all reads in the background, and
// collects their results for the engine's next step. It implements engine.Database.
type database struct {
	member *member

	// scans maps each running scan to the function that cancels it. It belongs to the worker goroutine.
	scans map[*engine.KeyScan]context.CancelFunc
	// offers carries the rows that direct reads have loaded to the worker goroutine.
	offers chan engine.Offer

	// mu guards the remaining fields. Background goroutines set them, and the fill method clears
	// them.
	mu sync.Mutex
	// applied maps each process partition to the sequence number of the last change that the
	// database has applied.
	applied map[logrecord.TopicPartition]uint64
	// endedLoads and endedScans list the reads that have ended.
	endedLoads []*engine.Load
	endedScans []*engine.KeyScan
}

func newDatabase(m *member) *database {
	return &database{member: m, scans: map[*engine.KeyScan]context.CancelFunc{}, offers: make(chan engine.Offer, 1024)}
}

// fill moves the results of background work since the last call into the engine's input.
func (d *database) fill(in *engine.Input) {
	d.mu.Lock()
	in.Applied, in.Loads, in.KeyScans = d.applied, d.endedLoads, d.endedScans
	d.applied, d.endedLoads, d.endedScans = nil, nil, nil
	d.mu.Unlock()
	in.TableVersions, _ = d.member.p.tableVersions.last()
	in.CallTotals, _ = d.member.p.callTotals.last()
	for _, scan := range in.KeyScans {
		delete(d.scans, scan)
	}
	for range len(d.offers) { // only those that are queued now, so that a stream of reads cannot keep the worker here
		in.Offers = append(in.Offers, <-d.offers)
	}
}

// Load implements engine.Database.
func (d *database) Load(concern string, keys []string) engine.Rows {
	ctx, cancel := context.WithTimeout(d.member.base, d.member.cfg.LoadTimeout)
	defer cancel()
	return d.member.p.load(ctx, concern, keys, logrecord.DeletedVersions{})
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

// LoadCalls implements engine.Database.
func (d *database) LoadCalls(q txnstate.CallQuery) ([]txnstate.StoredCall, error) {
	ctx, cancel := context.WithTimeout(d.member.base, d.member.cfg.LoadTimeout)
	defer cancel()
	calls, err := d.member.cfg.Loader.LoadCalls(ctx, q)
	if err != nil {
		return nil, loadError(d.member.cfg.Logger, "scheduled calls of "+q.Concern, 0, err)
	}
	return calls, nil
}

// startLoads starts the loads that an engine needs.
func (d *database) startLoads(e *engine.Engine) {
	for _, load := range e.Loads() {
		d.member.wg.Go(func() {
			load.Run(d)
			d.mu.Lock()
			d.endedLoads = append(d.endedLoads, load)
			d.mu.Unlock()
			supervise.Signal(d.member.wake)
		})
	}
}

// startScans starts the scans that an engine needs, and cancels those whose partitions are gone.
func (d *database) startScans(e *engine.Engine) {
	for scan, cancel := range d.scans {
		if scan.Obsolete() { // the engine runs one scan of each kind, so a useless one would delay the next
			cancel()
		}
	}
	for scan := e.NextKeyScan(); scan != nil; scan = e.NextKeyScan() {
		ctx, cancel := context.WithTimeout(d.member.base, keyScanTimeout)
		d.scans[scan] = cancel
		d.member.wg.Go(func() {
			defer cancel()
			scan.Failed = !d.scan(ctx, scan)
			d.mu.Lock()
			d.endedScans = append(d.endedScans, scan)
			d.mu.Unlock()
			supervise.Signal(d.member.wake) // tables are scanned one at a time, so waiting for a tick would delay all later ones
		})
	}
}

// scan reads the keys of a scan, and reports whether it has succeeded.
func (d *database) scan(ctx context.Context, scan *engine.KeyScan) bool {
	cfg := &d.member.cfg
	if scan.Concern != "" {
		err := cfg.Tables.ScanInstanceKeys(ctx, scan.Concern, math.MaxInt64, scan.AddKeys)
		// The deleted versions are read after the keys. An instance that is deleted in between is then in both, rather
		// than in neither.
		if err == nil {
			scan.Deleted, err = cfg.Loader.LoadDeleted(ctx, scan.Concern)
		}
		if err != nil {
			cfg.Logger.Debug("cannot scan the keys of a table; retrying", "concern", scan.Concern, "error", err)
		}
		return err == nil
	}
	err := cfg.Loader.ScanKeys(ctx, scan.Generation, scan.Partition.Partition, scan.Window, scan.AddTerms)
	if err != nil {
		cfg.Logger.Debug("cannot scan idempotency keys; retrying", "topic", scan.Partition.Topic,
			"partition", scan.Partition.Partition, "error", err)
		_ = supervise.Sleep(ctx, keyScanPause) // the engine paces the scans of tables, but would repeat this one at once
	}
	return err == nil
}

// polled is the last result of a read that a processor repeats for all its workers. While the database is unavailable, that
// result remains valid. It is safe for concurrent use.
type polled[T any] struct {
	result atomic.Pointer[T]
	// attempted, unless it is nil, is signaled after each read, even one that has failed.
	attempted chan struct{}
}

// last returns the result, which the caller must not modify. ok is false until a read has succeeded.
func (p *polled[T]) last() (result T, ok bool) {
	if r := p.result.Load(); r != nil {
		return *r, true
	}
	return result, false
}

// run repeats read until ctx ends.
func (p *polled[T]) run(ctx context.Context, cfg *Config, what string, read func(context.Context) (T, error)) {
	for ; ctx.Err() == nil; _ = supervise.Sleep(ctx, pollInterval) {
		limited, cancel := context.WithTimeout(ctx, cfg.LoadTimeout)
		result, err := read(limited)
		cancel()
		if err == nil {
			p.result.Store(&result)
		} else if ctx.Err() == nil {
			cfg.Logger.Debug("cannot read "+what, "error", err)
		}
		supervise.Signal(p.attempted)
	}
}

// scheduledCalls returns the last known number of scheduled calls in the database.
func (p *Processor) scheduledCalls() (n int64) {
	all, _ := p.callTotals.last()
	for _, totals := range all {
		n += totals.Calls
	}
	return n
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
	for supervise.Sleep(ctx, d.member.cfg.AppliedOffsetInterval) == nil {
		processOf := map[logrecord.TopicPartition]logrecord.TopicPartition{}
		for _, tp := range d.member.ownedPartitions() {
			if d.member.p.served[tp.Topic].Retired == nil { // a retired partition has no changes to evict
				processOf[d.member.p.storageOf(tp)] = tp
			}
		}
		positions, err := d.member.admin.GroupPositions(ctx, d.member.cfg.TargetGroup, slices.Collect(maps.Keys(processOf)))
		if err != nil { // the engine keeps its changes in memory for longer, which is safe
			if ctx.Err() == nil {
				d.member.cfg.Logger.Debug("cannot read applied offsets", "group", d.member.cfg.TargetGroup, "error", err)
			}
			continue
		}
		applied := map[logrecord.TopicPartition]uint64{}
		for tp, at := range positions {
			// Call Require before the engine learns the applied offset. The engine may then evict the instances whose
			// changes were applied, so later loads must fail on a database that lacks those changes.
			d.member.cfg.Loader.Require(at.CutNumber())
			applied[processOf[tp]] = at.AppliedOffset().Number
		}
		d.mu.Lock()
		d.applied = applied
		d.mu.Unlock()
	}
}
