package verify

import (
	"context"
	"iter"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// rowsAtOnce is the number of rows per query.
	rowsAtOnce = 1000
	// cachedAtOnce is the number of keys per request to a processor.
	cachedAtOnce = 200
)

// observation holds the states of one instance. A state that is nil or has version 0 means that the
// instance does not exist.
type observation struct {
	key string
	// logged is the log's state at the database's position, if known is true.
	logged *rkcyv1.Instance
	known  bool
	// row is the database's state, unless unreadable is set.
	row        *rkcyv1.Instance
	unreadable error
	// cached is the processor's state, or nil if the instance is not cached.
	cached *rkcyv1.Instance
	// changes is the sequence number of the partition's last change when the cache was read.
	changes uint64
	// later is the instance's last change between the snapshot's position and the sequence number in
	// changes, or nil. It is looked up only if the cache differs from the snapshot's state, or if a
	// single instance is selected.
	later *rkcyv1.Change
}

// pass compares the selected instances of a Concern in one snapshot of a storage target.
type pass struct {
	*Verifier
	concern *rkcyv1.ConcernConfig
	table   table
	target  string
	of      selection
	// also lists keys to visit even if they have neither a row nor a change.
	also []string
	// progress receives the completed fraction of the pass.
	progress func(float64)
	// observe receives each instance once.
	observe func(*observation)

	at  storageapi.Position
	cut *logCut
	// state is the state of the platform topic, which is used to skip paused partitions. It is nil if
	// the caches are not read.
	state *registry.State
	// visited is the set of keys that have been loaded.
	visited map[string]bool
	// queued holds, by partition, the instances whose cached state has yet to be read.
	queued map[int32][]*observation
	// differing holds, by partition, the instances whose cached state differs from the snapshot, or the single
	// instance that was selected by key. A change after the snapshot may explain such a difference, so readLater
	// looks for one in the log.
	differing map[int32][]*observation
}

func (p *pass) run(ctx context.Context) error {
	p.visited, p.queued, p.differing = map[string]bool{}, map[int32][]*observation{}, map[int32][]*observation{}
	if err := pg.ReadSnapshot(ctx, p.cfg.Targets[p.target], p.concern.GetName(), func(s *pg.Snapshot) (err error) {
		p.at = s.Position
		if err := p.checkLog(ctx); err != nil {
			return err
		}
		p.cut, err = p.log.cut(ctx, p.concern, p.at, p.of, func(done float64) { p.progress(done / 2) })
		if err != nil {
			return err
		}
		migrated, err := s.Migrated(ctx)
		if err != nil {
			return err
		}
		// In each of these cases, the table can have valid rows that no change in this log has written.
		p.cut.complete = p.cut.complete && !p.cfg.Published.GetRecovered() && !p.table.hasUnloggedRows() && !migrated
		return p.readRows(ctx, s)
	}); err != nil {
		return err
	}
	// The rest needs no snapshot. The caches are read after the rows, so they can only be ahead, which readLater then
	// accounts for.
	for partition := range p.queued {
		if err := p.readCache(ctx, partition); err != nil {
			return err
		}
	}
	for partition := range p.differing {
		if err := p.readLater(ctx, partition); err != nil {
			return err
		}
	}
	return nil
}

// checkLog checks that the snapshot's position matches the log, and that the Concern has not been
// repartitioned since the Verifier was created. It sets p.state if the caches are to be compared, which
// requires the primary target and a running processor.
func (p *pass) checkLog(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, stallTimeout)
	defer cancel()
	state, err := registry.Read(ctx, p.cfg.Log, p.log.names)
	if err != nil {
		return err
	}
	if now, err := topology.ConcernOf(state.Current.GetConfig(), p.concern.GetName()); err != nil ||
		now.GetGeneration() != p.concern.GetGeneration() {
		return txn.Errorf(errcode.Aborted, "the Concern %s was repartitioned during the comparison; run the command again",
			p.concern.GetName())
	}
	if err := writer.Check(ctx, p.cfg.Log, state.Current.GetConfig(), p.at); txn.CodeOf(err) == errcode.FailedPrecondition {
		return err
	} else if err != nil {
		return kafka.Unavailable(err)
	}
	if p.target != p.cfg.Primary {
		return nil
	}
	// readLater searches only the current generation, so the primary must have applied all retired
	// ones. A primary that was restored from a backup may not have done so yet.
	if p.at.CutNumber < topology.BaseCut(p.concern) {
		return txn.Errorf(errcode.Unavailable,
			"the database has not caught up with the last repartitioning; wait until \"status\" shows no lag")
	}
	groups, err := p.log.admin.DescribeGroups(ctx, []string{p.log.names.ProcessGroup()})
	if err != nil {
		return kafka.Unavailable(err)
	}
	if len(groups[p.log.names.ProcessGroup()].Members) > 0 {
		p.state = state
	}
	return nil
}

// readRows visits the selected instances that have a row or a change.
func (p *pass) readRows(ctx context.Context, s *pg.Snapshot) error {
	if p.of.key != "" {
		return p.load(ctx, s, []string{p.of.key})
	}
	estimate, _, err := s.Size(ctx)
	if err != nil {
		return err
	}
	var batch []string
	add := func(keys iter.Seq[string]) error {
		for key := range keys {
			if !p.of.has([]byte(key)) || p.visited[key] {
				continue
			}
			p.visited[key], batch = true, append(batch, key)
			if len(batch) < rowsAtOnce {
				continue
			}
			p.progress(0.5 + min(float64(len(p.visited))*float64(p.of.count)/float64(estimate+1), 1)/2)
			if err := p.load(ctx, s, batch); err != nil {
				return err
			}
			batch = batch[:0]
		}
		return nil
	}
	if err := add(slices.Values(p.also)); err != nil {
		return err
	}
	if err := s.Keys(ctx, func(keys []string) error { return add(slices.Values(keys)) }); err != nil {
		return err
	}
	// A row that was deleted by hand is found only through the log.
	if err := add(p.cut.keys); err != nil {
		return err
	}
	return p.load(ctx, s, batch)
}

// load reads the rows of instances, and queues them for a comparison with the cache.
func (p *pass) load(ctx context.Context, s *pg.Snapshot, keys []string) error {
	rows, unreadable, err := s.Load(ctx, keys)
	if err != nil {
		return err
	}
	for _, key := range keys {
		o := &observation{key: key, row: rows[key], unreadable: unreadable[key]}
		o.logged, o.known = p.cut.lookup(key)
		partition := p.cut.partitioner.Partition(key, p.concern.GetPartitions())
		hasCache := p.state != nil && p.state.Paused(p.concern.GetName(), partition) == nil
		// Do not ask the processor about a deleted instance. Its key may have been erased as personal data, and
		// the request would write that key to the process topic again.
		if !hasCache || p.isDeleted(o) {
			p.observe(o)
			continue
		}
		p.queued[partition] = append(p.queued[partition], o)
		if len(p.queued[partition]) == cachedAtOnce {
			if err := p.readCache(ctx, partition); err != nil {
				return err
			}
		}
	}
	return nil
}

// isDeleted reports whether neither the log nor the table has an instance, and nobody has asked for it by key.
func (p *pass) isDeleted(o *observation) bool {
	absent := o.logged.GetVersion() == 0 && o.row.GetVersion() == 0 && o.unreadable == nil
	named := p.of.key != "" || slices.Contains(p.also, o.key)
	return absent && !named
}

// readCache asks the owner of a partition for the cached states of the queued instances.
func (p *pass) readCache(ctx context.Context, partition int32) error {
	for queue := p.queued[partition]; len(queue) > 0; {
		keys := make([]string, len(queue))
		for i, o := range queue {
			keys[i] = o.key
		}
		response, err := p.cfg.Client.Position(ctx, p.log.names.ProcessTopic(p.concern.GetName()), partition, keys...)
		if err != nil {
			return err
		}
		results := response.GetCached()
		if len(results) == 0 || len(results) > len(queue) {
			return txn.Errorf(errcode.Unimplemented, "the owner of %s[%d] returned %d states for %d instances; upgrade the processors",
				p.concern.GetName(), partition, len(results), len(queue))
		}
		for i, r := range results {
			o := queue[i]
			o.changes = response.GetChanges()
			if !r.GetMissing() {
				o.cached = &rkcyv1.Instance{Value: slices.Clone(r.GetValue()), Version: r.GetVersion()}
			}
			// A repair must learn of a later change even if the cache agrees with the snapshot.
			if p.of.key != "" || p.cacheDiffers(o) {
				p.differing[partition] = append(p.differing[partition], o)
			} else {
				p.observe(o)
			}
		}
		// The owner may answer only the first keys.
		queue = queue[len(results):]
	}
	p.queued[partition] = nil
	return nil
}

// readLater searches the log for changes made after the snapshot to the instances in p.differing[partition]. Such a
// change can explain why a cached instance differs from the snapshot.
func (p *pass) readLater(ctx context.Context, partition int32) error {
	until := map[string]uint64{}
	for _, o := range p.differing[partition] {
		until[o.key] = o.changes
	}
	name := p.concern.GetName()
	applied := p.at.Applied[storageapi.Partition{Concern: name, Generation: p.concern.GetGeneration(), Partition: partition}]
	last, err := p.log.tail(ctx, logrecord.TopicPartition{Topic: p.log.names.StorageTopic(name), Partition: partition}, applied, until)
	if err != nil {
		return err
	}
	for _, o := range p.differing[partition] {
		// A change can follow the applied offset and still be in the snapshot, if a postponed one precedes it.
		if c := last[o.key]; c != nil && c.GetCutNumber() >= p.at.CutNumber {
			o.later = c
		}
		p.observe(o)
	}
	return nil
}

// current returns the state that the cache must have: the result of the instance's last change in the log or, if
// the log no longer has that change, the database row.
func (o *observation) current() *rkcyv1.Instance {
	switch {
	case o.later != nil:
		return o.later.GetAfter()
	case o.known:
		return o.logged
	}
	return o.row
}

func (p *pass) cacheDiffers(o *observation) bool {
	// If the log lacks the instance and its row is unreadable, there is nothing to compare the cache with.
	hasReference := o.known || o.later != nil || o.unreadable == nil
	return o.cached != nil && hasReference && !p.table.matches(o.key, o.current(), o.cached)
}

// differences returns the differences in the row and in the cache of an instance.
func (p *pass) differences(o *observation) (out []Difference) {
	add := func(kind string, expected, found *rkcyv1.Instance, err error) {
		out = append(out, Difference{
			Concern: p.concern.GetName(), Key: o.key, Target: p.target, Kind: kind, Expected: expected, Found: found, Err: err,
		})
	}
	switch {
	case o.unreadable != nil:
		add(KindUnreadable, o.logged, nil, o.unreadable)
	case !o.known || p.table.matches(o.key, o.logged, o.row):
	case o.row.GetVersion() == 0:
		add(KindDeleted, o.logged, nil, nil)
	case o.logged.GetVersion() == 0:
		add(KindInserted, nil, o.row, nil)
	default:
		add(KindEdited, o.logged, o.row, nil)
	}
	switch {
	case !p.cacheDiffers(o):
	case o.known || o.later != nil:
		add(KindCached, o.current(), o.cached, nil)
	default:
		// Without the log, nothing shows whether the row or the cache is right.
		add(KindUncertain, o.cached, o.row, nil)
	}
	return out
}
