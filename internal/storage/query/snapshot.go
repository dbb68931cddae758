package query

import (
	"context"
	"fmt"
	"maps"
	"math"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnclient"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/record/wire"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// readerPool keeps one Kafka reader for reuse between snapshots, because connecting costs more than
// reading.
type readerPool struct {
	mu     sync.Mutex
	idle   *kafka.Reader
	closed bool
}

func (p *readerPool) get(log kafka.Config) (*kafka.Reader, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.idle == nil {
		return kafka.NewReader(log)
	}
	r := p.idle
	p.idle = nil
	return r, nil
}

// put returns a reader to the pool. It closes the reader if it has failed or is not needed.
func (p *readerPool) put(r *kafka.Reader, failure error) {
	p.mu.Lock()
	keep := failure == nil && !p.closed && p.idle == nil
	if keep {
		p.idle = r
	}
	p.mu.Unlock()
	if !keep {
		r.Close()
	}
}

func (p *readerPool) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.idle != nil {
		p.idle.Close()
	}
	p.idle, p.closed = nil, true
}

// Read calls fn in a read-only transaction over all tables, with the given consistency.
func (f *Database) Read(ctx context.Context, seen storage.Consistency, fn func(postgres.Tx) error) error {
	if f.Target == nil {
		return ErrNoDatabase()
	}
	config, _ := f.Published()
	var names []string
	for _, c := range config.GetConcerns() {
		names = append(names, c.GetName())
	}
	switch seen {
	case storage.Eventual:
	case storage.Acknowledged:
		var g errgroup.Group
		for _, name := range names {
			g.Go(func() error { return f.Await(ctx, name, nil) })
		}
		if err := g.Wait(); err != nil {
			return err
		}
	case storage.Snapshot:
		router := topology.NewRouter(config)
		partitions := partitionsOf(router, names...)
		return f.Target.Read(ctx, partitions, func(ctx context.Context, marks map[storage.Partition]storage.AppliedOffset) (map[string][]*rkcyv1.Change, error) {
			return f.tail(ctx, router, partitions, marks)
		}, fn)
	default:
		return txn.Errorf(errcode.InvalidArgument, "invalid storage.Consistency value %d", seen)
	}
	return f.Target.Read(ctx, nil, nil, fn)
}

// ErrNoDatabase returns the error for a query when there is no Target.
func ErrNoDatabase() error {
	return txn.Errorf(errcode.Unimplemented, "this edge has no address for the primary storage target; add it to the platform file")
}

// tail starts a new read epoch, and returns the changes from earlier read epochs that the database
// has not applied. The database's snapshot was taken before the new read epoch started, so it
// contains no change from that epoch or a later one.
func (f *Database) tail(ctx context.Context, router *topology.Router, partitions []storage.Partition, marks appliedOffsets) (map[string][]*rkcyv1.Change, error) {
	if failpoint.Off(failpoint.SnapshotTail) {
		return nil, nil
	}
	client, err := f.Client()
	if err != nil {
		return nil, err
	}
	cut, ends, err := makeCut(ctx, client, router, partitions)
	if err != nil {
		return nil, moved(err)
	}
	tails := map[record.TopicPartition]*storageTail{}
	for p, end := range ends {
		tp := record.TopicPartition{Topic: router.Names().StorageTopic(p.Concern), Partition: p.Partition}
		tails[tp] = &storageTail{concern: p.Concern, read: marks[p], last: end.GetChanges()}
	}
	reader, err := f.readers.get(f.Log)
	if err != nil {
		return nil, err
	}
	changes, err := readTails(ctx, reader, tails, cut)
	f.readers.put(reader, err)
	return changes, err
}

// makeCut starts a new read epoch in all partitions. It returns that epoch and, for each partition,
// a position that includes all changes from earlier read epochs.
func makeCut(ctx context.Context, client *txnclient.Client, router *topology.Router, partitions []storage.Partition) (uint64, positions, error) {
	for {
		cut := client.NewReadEpoch()
		ends, err := ask(ctx, client, router, cut, partitions)
		if err != nil {
			return 0, nil, err
		}
		var locked []storage.Partition
		latest := cut
		for p, end := range ends {
			latest = max(latest, end.GetReadEpoch())
			if !end.GetLocksResolved() {
				locked = append(locked, p)
			}
		}
		if latest > cut { // another caller has started a later read epoch, so start over
			continue
		}
		// All commit markers of earlier read epochs are in the log by now, but may not have been
		// applied yet. That matters only for partitions with unresolved locks, so request their
		// positions again.
		later, err := ask(ctx, client, router, 0, locked)
		maps.Copy(ends, later)
		return cut, ends, err
	}
}

func moved(err error) error {
	if txn.CodeOf(err) == errcode.Aborted {
		return txn.Errorf(errcode.Unavailable, "the Concern is being repartitioned; try again")
	}
	return err
}

// storageTail is the part of a storage partition that a snapshot needs.
type storageTail struct {
	concern string
	read    storage.AppliedOffset
	last    uint64 // sequence number of the last change needed
}

// readTails reads the given parts of the storage partitions. It returns, by Concern, the changes
// whose read epoch is less than cut.
func readTails(ctx context.Context, reader *kafka.Reader, tails map[record.TopicPartition]*storageTail, cut uint64) (map[string][]*rkcyv1.Change, error) {
	ctx, cancel := context.WithTimeout(ctx, protocol.DefaultTimeout)
	defer cancel()
	out := map[string][]*rkcyv1.Change{}
	from, until, order := map[record.TopicPartition]int64{}, map[record.TopicPartition]int64{}, map[record.TopicPartition]*record.Sequence{}
	for tp, t := range tails {
		if t.read.Number < t.last { // the last change's offset is unknown, so read until its sequence number appears
			from[tp], until[tp], order[tp] = t.read.Next, math.MaxInt64, &record.Sequence{}
			order[tp].Begin(t.read.Number)
		}
	}
	err := reader.FollowMany(ctx, from, until, func(records []record.Record) error {
		for _, r := range records {
			tp := record.TopicPartition{Topic: r.Topic, Partition: r.Partition}
			if order[tp] == nil || !order[tp].Take(&r) {
				continue
			}
			c, err := wire.Change(r.Value)
			if err != nil {
				return fmt.Errorf("%s[%d]@%d: %w", r.Topic, r.Partition, r.Offset, err)
			}
			t := tails[tp]
			if c.GetReadEpoch() < cut && c.GetIdempotency() == nil {
				out[t.concern] = append(out[t.concern], c)
			}
			if r.Sequence == t.last {
				delete(order, tp)
			}
		}
		if len(order) == 0 {
			cancel()
		}
		return nil
	})
	if err == nil && len(order) > 0 {
		err = txn.Errorf(errcode.Unavailable, "timed out reading the changes that the database has not applied yet; try again when it has caught up: %w", ctx.Err())
	}
	return out, err
}
