package processor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// restorer rebuilds partitions from the log, each on its own goroutine, while the worker continues
// to serve its other partitions.
type restorer struct {
	member *member
	// pipeline acquires a journal for the worker during the first restore.
	pipeline *commitPipeline
	// stalls receives the reasons for which restores fail.
	stalls *stallSet

	// running maps each partition that is being restored or awaits adoption to its restore. It belongs to
	// the worker goroutine.
	running map[logrecord.TopicPartition]runningRestore
	// assigned is when the worker last received partitions. It belongs to the worker goroutine.
	assigned time.Time
	// results carries restored partitions to the worker goroutine.
	results chan restoredPartition
	// tails is shared by the restore goroutines.
	tails tailCache
}

// runningRestore is the worker's handle on the goroutine of a restore.
type runningRestore struct {
	cancel context.CancelFunc
	// ended receives the standby's copy that the goroutine has used, or nil, when the goroutine ends.
	ended chan *engine.WarmCopy
}

// restoredPartition is the result of a successful restore. The worker does not own the partition yet: worker.adopt
// must first append the checkpoint that begins the partition's next epoch.
type restoredPartition struct {
	ctx       context.Context //nolint:containedctx // shows whether the restore was canceled
	partition logrecord.TopicPartition
	restorer  *engine.Restorer
	// checkpoint is the previous owner's checkpoint, advanced to the end of its journal.
	checkpoint engine.Checkpoint
}

// cancel stops the restore of tp, if any, invalidates a result that awaits adoption, and forgets the standby's copy.
// It must be called on the worker goroutine.
func (rs *restorer) cancel(tp logrecord.TopicPartition) {
	if r, ok := rs.running[tp]; ok {
		r.cancel()
		delete(rs.running, tp)
	}
}

// start restores tp in the background, and retries until it succeeds or is canceled. It replaces any
// earlier restore of tp. It must be called on the worker goroutine.
func (rs *restorer) start(tp logrecord.TopicPartition) {
	earlier, replaces := rs.running[tp]
	rs.cancel(tp)
	ctx, cancel := context.WithCancel(rs.member.base)
	ended := make(chan *engine.WarmCopy, 1)
	rs.running[tp] = runningRestore{cancel, ended}
	assigned := rs.assigned
	rs.member.wg.Go(func() {
		began := time.Now()
		// The last steps of a takeover fail whenever the group rebalances at that moment. That must not cost the cache,
		// so a restore inherits the copy of the one that it replaces.
		var warm *engine.WarmCopy
		if replaces {
			warm = <-earlier.ended
		} else {
			warm = rs.member.p.standby.take(tp)
		}
		defer func() { ended <- warm }()
		defer rs.stalls.clear(tp, health.RestoreFailing, health.DataLoss)
		backoff := supervise.Backoff{Min: 100 * time.Millisecond, Max: 5 * time.Second}
		for {
			r, c, err := rs.takeOver(ctx, tp, warm)
			switch {
			case err == nil:
				rs.awaitClosedIndexes(ctx, began)
				// An owner that has released the partition has given up its lease. Any other may still serve direct reads.
				if c.Writer != 0 && awaitFormerLease(ctx, assigned, rs.member.cfg.Lease) != nil {
					return
				}
				select {
				case rs.results <- restoredPartition{ctx, tp, r, c}:
					supervise.Signal(rs.member.wake)
				case <-ctx.Done():
				}
				return
			case ctx.Err() != nil: // the partition was revoked, or another restore has replaced this one
				return
			case warm != nil && mayBlameCopy(warm, err):
				// Only a takeover without the copy can tell whether the copy or the log is at fault.
				rs.member.p.standby.discard(tp, err)
				warm = nil
				continue
			}
			// Even data loss is retried, because the brokers that have the records may come back.
			rs.stalls.set(restoreCondition(tp, err), time.Now())
			rs.member.cfg.Logger.Warn("restore failed; retrying", "topic", tp.Topic, "partition", tp.Partition, "error", err)
			if backoff.Wait(ctx) != nil {
				return
			}
		}
	})
}

// mayBlameCopy reports whether a takeover that has failed with err could succeed without the standby's copy.
func mayBlameCopy(warm *engine.WarmCopy, err error) bool {
	return warm.Err() != nil || errors.Is(err, errFarBehind) || txn.CodeOf(err) == errcode.DataLoss
}

// indexCloseWait limits the time for which a takeover waits until the indexes that the program lacks are closed.
const indexCloseWait = 2 * time.Second

// awaitClosedIndexes delays a takeover while the processor would refuse writes because it lacks an index. The index is
// being closed, and requests had better wait for that than fail. The wait is limited, because the index cannot close
// before the takeover if the previous owner has crashed or left locks.
func (rs *restorer) awaitClosedIndexes(ctx context.Context, began time.Time) {
	cfg := &rs.member.p.cfg
	refusesWrites := func(s Served) bool {
		phases := cfg.Indexes()
		return s.Placeholder == nil && phases != nil && phases.Lacking[s.Definition.Name] != ""
	}
	for slices.ContainsFunc(cfg.Concerns, refusesWrites) && time.Since(began) < indexCloseWait {
		if supervise.Sleep(ctx, 10*time.Millisecond) != nil {
			return
		}
	}
}

// takeOver rebuilds a partition from the log. It reads the state partition, seals and replays the previous owner's
// journal, acquires a journal for this worker, and reads the changes that the primary database lacks. The last
// step of a takeover, appending the checkpoint with the next epoch, is left to worker.adopt; see "Taking over a
// partition" in docs/design/takeover.md. takeOver returns the restored partition and the previous owner's
// checkpoint, advanced to the end of its journal. If warm is not nil, takeOver reads only the records that this
// copy lacks.
func (rs *restorer) takeOver(
	ctx context.Context, tp logrecord.TopicPartition, warm *engine.WarmCopy,
) (*engine.Restorer, engine.Checkpoint, error) {
	began := time.Now()
	served := rs.member.p.served[tp.Topic]
	changes, state := rs.member.p.storageOf(tp), rs.member.p.stateOf(tp)
	r := engine.NewRestorer(tp, served)
	if warm != nil {
		r = warm.Restorer()
	}
	reader, err := kafka.NewReader(rs.member.cfg.Stream)
	if err != nil {
		return nil, engine.Checkpoint{}, err
	}
	defer rs.member.wg.Go(reader.Close) // closing a client can take 100 ms
	logs := []logrecord.TopicPartition{tp, state}
	if served.Retired == nil { // a retired partition only forwards its input, so it needs neither its changes nor its state
		logs = append(logs, changes)
	}
	var ends map[logrecord.TopicPartition]int64
	readState := func() (err error) {
		if ends, err = rs.member.admin.EndOffsets(ctx, logs); err != nil {
			return err
		}
		if warm != nil {
			return warm.CatchUpState(ends[state], rangeReader(ctx, reader, state))
		}
		// A later call continues where the last one has ended.
		_, err = reader.ReadUntil(ctx, state, cmp.Or(r.StateOffset(), kafka.OffsetBeginning), ends[state], r.AddState)
		return err
	}
	if err := readState(); err != nil {
		return nil, engine.Checkpoint{}, fmt.Errorf("read the state partition: %w", err)
	}
	c := r.Checkpoint()
	// This precedes the seal, so that a processor with old topics disturbs nothing.
	if err := rs.checkGenerations(ctx, c); err != nil {
		return nil, c, err
	}
	// The repartitioning has copied the records before that offset. They must not be forwarded as well.
	if old := served.Retired; old != nil && int(tp.Partition) < len(old.Ends) {
		c.Next = max(c.Next, old.Ends[tp.Partition])
	}
	if c.Writer != 0 { // the previous owner has not released it in order, so its journal may have later commits
		recovered, err := rs.tails.read(ctx, rs, c)
		if err != nil {
			return nil, c, fmt.Errorf("replay the journal of the previous owner: %w", err)
		}
		c = c.Follow(tp, changes, recovered.tail, recovered.last)
		// The replay has just written the journal's state records, which the first read could not have.
		if err := readState(); err != nil {
			return nil, c, fmt.Errorf("read the state partition: %w", err)
		}
	}
	// Our position is in the journal of an owner that has been replaced meanwhile. The next attempt starts from the new
	// checkpoint.
	if r.Checkpoint().Epoch != c.Epoch {
		return nil, c, fmt.Errorf("another worker has taken over the partition and begun epoch %d", r.Checkpoint().Epoch)
	}
	lows, err := rs.member.admin.LowWatermarks(ctx, []logrecord.TopicPartition{tp})
	if err == nil {
		err = c.CheckRetained(tp, lows[tp], ends[tp], ends[state]+ends[changes] > 0)
	}
	if err == nil && served.Retired == nil {
		// A missing state record could be a lock, whose committed write would then be lost.
		err = r.CheckState(ends[state])
	}
	if err == nil {
		err = rs.pipeline.acquire(ctx)
	}
	if err == nil && served.Retired == nil {
		r.SetBacklog(ends[tp])
		// A former leader may have reported a stale end offset, so read at least to the end
		// recorded in the checkpoint.
		if end := max(ends[changes], c.StorageEnd); warm != nil {
			err = rs.catchUp(ctx, reader, warm, c, tp, end)
		} else {
			err = rs.readChanges(ctx, reader, r, c, tp, changes, end)
		}
	}
	if err == nil && served.Retired == nil {
		err = rs.checkNotBehind(r, c, tp, readState)
	}
	if err != nil {
		return nil, c, err
	}
	records, instances := r.Size()
	rs.member.cfg.Logger.Info("partition restored", "topic", tp.Topic, "partition", tp.Partition, "offset", c.Next,
		"state_records", records, "instances", instances, "warm", warm != nil, "took", time.Since(began).Round(time.Millisecond))
	return r, c, nil
}

// appliedOffsets returns the primary target's applied offsets for process partitions. It also calls
// Loader.Require, so that loads fail while the database is older than those offsets. It normally uses the offsets
// committed by the target's consumer group. They may lag behind the database, which only means that
// more changes are read from the log. If one has expired or was reset, the position stored in the database is
// used instead. If that is unknown too, the partition is omitted.
func (m *member) appliedOffsets(
	ctx context.Context, tps []logrecord.TopicPartition,
) (map[logrecord.TopicPartition]logrecord.AppliedOffset, error) {
	logs := make([]logrecord.TopicPartition, len(tps))
	for i, tp := range tps {
		logs[i] = m.p.storageOf(tp)
	}
	positions, err := m.admin.GroupPositions(ctx, m.cfg.TargetGroup, logs)
	if err != nil {
		return nil, err
	}
	applied, position := map[logrecord.TopicPartition]logrecord.AppliedOffset{}, m.cfg.Position()
	var unknown []logrecord.TopicPartition
	for i, tp := range tps {
		switch at := positions[logs[i]]; {
		case at.IsGenuine(): // not set by a tool, which could have moved it past changes that the database lacks
			m.cfg.Loader.Require(at.CutNumber())
			applied[tp] = at.AppliedOffset()
		case position != nil:
			m.cfg.Loader.Require(position.CutNumber)
			applied[tp] = logrecord.AppliedOffset(position.Applied[m.p.storagePartition(tp)])
		default:
			unknown = append(unknown, logs[i])
		}
	}
	if len(unknown) == 0 {
		return applied, nil
	}
	lows, err := m.admin.LowWatermarks(ctx, unknown)
	for i, tp := range tps {
		if low, asked := lows[logs[i]]; asked && low == 0 { // all changes are still in the log
			applied[tp] = logrecord.AppliedOffset{}
		}
	}
	return applied, err
}

// appliedOffset is like member.appliedOffsets for one partition. An unknown offset is an error.
func (rs *restorer) appliedOffset(ctx context.Context, tp, changes logrecord.TopicPartition) (logrecord.AppliedOffset, error) {
	applied, err := rs.member.appliedOffsets(ctx, []logrecord.TopicPartition{tp})
	if at, known := applied[tp]; known || err != nil {
		return at, err
	}
	return logrecord.AppliedOffset{}, txn.Errorf(errcode.Unavailable,
		"the offset of group %s in %s[%d] has expired or was reset; the partition waits for the primary database",
		rs.member.cfg.TargetGroup, changes.Topic, changes.Partition)
}

// storagePartition returns the name by which a storage target knows a process partition.
func (p *Processor) storagePartition(tp logrecord.TopicPartition) storageapi.Partition {
	c := p.served[tp.Topic]
	return storageapi.Partition{Concern: c.Name(), Generation: c.Generation, Partition: tp.Partition}
}

// checkNotBehind returns a DATA_LOSS error if the storage partition or the database has changes that
// the checkpoint and the journal lack. Serving the partition would give their numbers to other
// changes. readState must read the new records of the state partition into r.
func (rs *restorer) checkNotBehind(r *engine.Restorer, c engine.Checkpoint, tp logrecord.TopicPartition, readState func() error) error {
	known := r.Changes()
	if position := rs.member.cfg.Position(); position != nil {
		known = max(known, position.Applied[rs.member.p.storagePartition(tp)].Number)
	}
	if known <= c.Changes {
		return nil
	}
	// The extra changes are not data loss if another worker has taken the partition over in the meantime and made
	// them. Its checkpoint with a later epoch is then in the state partition by now.
	if err := readState(); err != nil {
		return fmt.Errorf("read the state partition: %w", err)
	}
	if r.Checkpoint().Epoch != c.Epoch {
		return fmt.Errorf("another worker has begun epoch %d", r.Checkpoint().Epoch)
	}
	return txn.Errorf(errcode.DataLoss, "%s[%d] has committed %d changes, but its checkpoint and journal have only %d: "+
		"the brokers have lost acknowledged records",
		tp.Topic, tp.Partition, known, c.Changes)
}

// readChanges passes to r the changes that the primary target has not applied yet, reading up to
// the given end offset.
func (rs *restorer) readChanges(
	ctx context.Context, reader *kafka.Reader, r *engine.Restorer, c engine.Checkpoint,
	tp, feed logrecord.TopicPartition, end int64,
) (err error) {
	var applied logrecord.AppliedOffset
	if end > 0 { // an empty partition has no applied offset to wait for
		if applied, err = rs.appliedOffset(ctx, tp, feed); err != nil {
			return fmt.Errorf("read the applied offset: %w", err)
		}
	}
	r.SetApplied(applied.Number)
	change := func(rec logrecord.Record) error {
		if rec.Sequence%64 == 0 {
			runtime.Gosched() // yield, or each restore would delay other requests by whole 10 ms time slices
		}
		return r.AddChange(rec)
	}
	if _, err := reader.ReadUntil(ctx, feed, applied.Next, end, change); err != nil {
		return fmt.Errorf("read the storage partition: %w", err)
	}
	if err = r.CheckChanges(c.Changes); err != nil {
		// Missing changes are not necessarily lost: maintenance may delete a change as soon as the primary target has
		// it. If the applied offset has advanced during the read, return an ordinary error instead of reporting data
		// loss.
		if now, nowErr := rs.appliedOffset(ctx, tp, feed); nowErr == nil && now.Next > applied.Next {
			return fmt.Errorf("%s[%d] may have been trimmed during the read, because the applied offset has moved from %d to %d",
				feed.Topic, feed.Partition, applied.Next, now.Next)
		}
	}
	return err
}

// rangeReader returns a function that reads from a partition with reader.
func rangeReader(ctx context.Context, reader *kafka.Reader, tp logrecord.TopicPartition) engine.ReadRange {
	return func(from, end int64, fn func(logrecord.Record) error) error {
		_, err := reader.ReadUntil(ctx, tp, from, end, fn)
		return err
	}
}

// maxWarmLag is the number of offsets by which a standby's copy may be behind the primary target. Beyond that, a
// takeover is faster without the copy.
const maxWarmLag = 10_000

var errFarBehind = errors.New("the copy is far behind the primary database")

// catchUp passes to a standby's copy the changes that it lacks, reading up to the given end offset.
func (rs *restorer) catchUp(
	ctx context.Context, reader *kafka.Reader, warm *engine.WarmCopy, c engine.Checkpoint, tp logrecord.TopicPartition, end int64,
) error {
	changes := rs.member.p.storageOf(tp)
	// A copy that is far behind the log is still the best start, unless the database is far ahead of it too.
	if _, next := warm.Offsets(); end-next > maxWarmLag {
		if applied, err := rs.appliedOffset(ctx, tp, changes); err == nil && applied.Next-next > maxWarmLag {
			return errFarBehind
		}
	}
	if err := warm.CatchUpChanges(end, rangeReader(ctx, reader, changes)); err != nil {
		return fmt.Errorf("read the storage partition: %w", err)
	}
	return warm.Restorer().CheckChanges(c.Changes)
}

// checkGenerations returns an error if a repartitioning has replaced the worker's topics, or if the repartitioning
// that is recorded in the checkpoint c could still do so. It checks nothing if c records no repartitioning.
func (rs *restorer) checkGenerations(ctx context.Context, c engine.Checkpoint) error {
	if c.Announcement == 0 {
		return nil
	}
	outdated, err := rs.member.cfg.Outdated(ctx, c.Announcement)
	if err != nil {
		return fmt.Errorf("check whether the last repartitioning took effect: %w", err)
	}
	if outdated {
		return errOutdated
	}
	return nil
}

var errOutdated = errors.New("the number of partitions has changed, and this processor has not loaded the new version yet")
