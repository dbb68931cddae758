package writer

import (
	"context"
	"fmt"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/frontier"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// IndexedTarget is a target that has tables for unique fields and secondary indexes.
type IndexedTarget interface {
	storage.Target
	// CompleteValues backfills the index tables that are not complete from the rows. The target must
	// have caught up with the log at the given position. The call may take a long time. Its error has
	// errcode.Unavailable if the database is unreachable, is no longer at or past the position, or has
	// rejected some of the rows.
	CompleteValues(ctx context.Context, at storage.Position) error
}

// CompleteValues backfills the index tables if the target has consumed the whole cut topic, as
// at the first start of a platform. Otherwise it does nothing, and the storage worker backfills them once it has
// caught up.
//
// Only a comparison with the end of the cut topic shows that the target is current. A database that has never
// been written may still be behind the log, and the consumer group's offsets prove nothing, because they are
// rewound to match a restored database.
func CompleteValues(ctx context.Context, log kafka.Config, config *rkcyv1.PlatformConfig, target IndexedTarget) error {
	at, current, err := isCurrent(ctx, log, config, target)
	if err != nil {
		return txn.Errorf(errcode.Unavailable, "compare the database with the log: %w", err)
	}
	if !current {
		return nil
	}
	return target.CompleteValues(ctx, storage.Position{Log: topology.LogOf(config), CutNumber: at.CutNumber})
}

// isCurrent returns the position of a target, and reports whether it is at the end of the log.
func isCurrent(ctx context.Context, log kafka.Config, config *rkcyv1.PlatformConfig, target storage.Target) (at storage.Position, current bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	if at, err = target.Position(ctx); err != nil || checkBinding(config, at) != nil {
		return at, false, err
	}
	f, err := frontier.Decode(at.Frontier)
	if err != nil {
		return at, false, err
	}
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		return at, false, err
	}
	defer admin.Close()
	cutTopic := record.TopicPartition{Topic: topology.NewNames(config).CutTopic()}
	ends, err := admin.EndOffsets(ctx, []record.TopicPartition{cutTopic})
	goal, obstacle := unindexedChanges(config, f)
	return at, err == nil && ends[cutTopic] == f.Next() && obstacle == "" && hasApplied(at, goal), err
}

// unindexedChanges returns, for the partitions of each Concern that has gained an index, a sequence number after which
// every change maintains that index. A backfill must wait for the changes up to these numbers. If an older program can
// still change a partition, the number is not known yet, and obstacle names the partition.
func unindexedChanges(config *rkcyv1.PlatformConfig, f *frontier.Frontier) (last map[storage.Partition]uint64, obstacle string) {
	last = map[storage.Partition]uint64{}
	for _, c := range config.GetConcerns() {
		revision, added := topology.IndexRevision(config, c.GetName())
		if !added {
			continue
		}
		for i := range c.GetPartitions() {
			if f.IndexRevision(storage.Partition{Concern: c.GetName(), Generation: c.GetGeneration(), Partition: i}) < revision {
				return nil, fmt.Sprintf("a new index of %s cannot be backfilled until a processor with that index has taken over partition %d, "+
					"and has ended the transactions that it found there; replace the older processors", c.GetName(), i)
			}
		}
		for p, number := range f.Changes() {
			if p.Concern == c.GetName() {
				last[p] = number
			}
		}
	}
	return last, ""
}

// hasApplied reports whether a position includes the changes up to the given sequence numbers.
func hasApplied(at storage.Position, numbers map[storage.Partition]uint64) bool {
	for p, number := range numbers {
		if at.Applied[p].Number < number {
			return false
		}
	}
	return true
}

// isIdle reports whether the target has every cut that the session has seen, including those that were
// complete when the session began.
func (w *Writer) isIdle() bool {
	s := w.session
	return s.update == nil && s.cut == nil && s.frontier.CutNumber() == s.position.CutNumber && s.frontier.Next() >= w.endOfReports
}

// noteCaughtUp stores the session's position in w.caughtUp when the target first catches up with the log, and has
// every change that lacks its index updates. It then wakes the watchValues goroutine, which may now backfill.
func (w *Writer) noteCaughtUp() {
	s := w.session
	if w.caughtUp.Load() != nil || !w.isIdle() {
		return
	}
	if s.unindexed == nil {
		s.unindexed, s.indexObstacle = unindexedChanges(w.cfg.Published(), s.frontier)
	}
	if s.unindexed == nil || !hasApplied(s.position, s.unindexed) {
		return
	}
	w.caughtUp.Store(&storage.Position{Log: w.session.position.Log, CutNumber: w.session.position.CutNumber})
	select {
	case w.wakeValues <- struct{}{}:
	default:
	}
}

// watchValues backfills the index tables whenever the target has caught up with the log. It
// checks them periodically, because a database can lose the result of a backfill and keep its position. It runs on
// its own goroutine until ctx ends, so that neither a slow nor a failing backfill stops the writer.
func (w *Writer) watchValues(ctx context.Context, target IndexedTarget) {
	var failure backoff
	tick := time.NewTicker(positionInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.wakeValues:
		case <-tick.C:
		}
		if at := w.caughtUp.Load(); at == nil {
			failure = backoff{}
		} else if failure.due() {
			switch err := target.CompleteValues(ctx, *at); {
			case err == nil:
				failure = backoff{}
			case ctx.Err() != nil, txn.CodeOf(err) == errcode.Unavailable: // the status already has the cause
				w.cfg.Logger.Debug("cannot check or backfill the indexes", "error", err)
			case failure.fail(maxRetryInterval, err):
				w.cfg.Logger.Error("cannot index the existing rows; retrying", "error", err)
			}
		}
		w.status.mu.Lock()
		w.status.values = failure.reason
		w.status.mu.Unlock()
	}
}
