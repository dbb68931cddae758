package writer

import (
	"context"
	"maps"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/consistentcut"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// IndexedTarget is a target that has tables for unique fields and secondary indexes.
type IndexedTarget interface {
	storageapi.Target
	// CompleteValues backfills the index tables that are not complete from the rows. The target must
	// have caught up with the log at the given position. The call may take a long time. Its error has
	// errcode.Unavailable if the database is unreachable, is no longer at or past the position, or has
	// rejected some of the rows. It backfills none of the given indexes that was added later, or is not active. If
	// onlySmall is true, it skips those of large tables too, and so takes little time.
	CompleteValues(ctx context.Context, at storageapi.Position, onlySmall bool, indexes ...*rkcyv1.IndexState) error
}

// CompleteValues backfills the indexes of small tables if the target has consumed the whole cut topic, as at the first
// start of a platform. The storage worker backfills all others in the background, once it has caught up.
//
// Only a comparison with the end of the cut topic shows that the target is current. A database that has never
// been written may still be behind the log, and the consumer group's offsets prove nothing, because they are
// rewound to match a restored database.
func CompleteValues(
	ctx context.Context, log kafka.Config, config *rkcyv1.PlatformConfig, target IndexedTarget, indexes ...*rkcyv1.IndexState,
) error {
	at, current, err := isCurrent(ctx, log, config, target)
	if err != nil {
		return txn.Errorf(errcode.Unavailable, "compare the database with the log: %w", err)
	}
	if !current {
		return nil
	}
	return target.CompleteValues(ctx, storageapi.Position{Log: topology.LogOf(config), CutNumber: at.CutNumber}, true, indexes...)
}

// isCurrent returns the position of a target, and reports whether it is at the end of the log.
func isCurrent(
	ctx context.Context, log kafka.Config, config *rkcyv1.PlatformConfig, target storageapi.Target,
) (at storageapi.Position, current bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	// A database that belongs to another log is not current. That is no error here, because Check reports it.
	if at, err = target.Position(ctx); err != nil || checkBinding(config, at) != nil {
		return at, false, err
	}
	f, err := consistentcut.Decode(at.Frontier)
	if err != nil {
		return at, false, err
	}
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		return at, false, err
	}
	defer admin.Close()
	cutTopic := logrecord.TopicPartition{Topic: topology.NewNames(config).CutTopic()}
	ends, err := admin.EndOffsets(ctx, []logrecord.TopicPartition{cutTopic})
	return at, err == nil && ends[cutTopic] == f.Next(), err
}

// isIdle reports whether the target has every cut that the session has seen, including those that were
// complete when the session began.
func (w *Writer) isIdle() bool {
	s := w.session
	return s.update == nil && s.cut == nil && s.frontier.CutNumber() == s.position.CutNumber && s.frontier.Next() >= w.endOfReports
}

// noteCaughtUp stores the session's position in w.caughtUp when the target first catches up with the log. It then wakes
// the watchValues goroutine, which may now backfill.
func (w *Writer) noteCaughtUp() {
	if w.caughtUp.Load() != nil || !w.isIdle() {
		return
	}
	w.caughtUp.Store(&storageapi.Position{Log: w.session.position.Log, CutNumber: w.session.position.CutNumber})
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
		// A backfill from rows that are behind the log would miss values. Its earlier failure says nothing until it can
		// run again.
		if at := w.caughtUp.Load(); at == nil {
			failure = backoff{}
		} else if failure.due() {
			switch err := target.CompleteValues(ctx, *at, false, w.cfg.State().Indexes()...); {
			case err == nil:
				failure = backoff{}
			case ctx.Err() != nil, txn.CodeOf(err) == errcode.Unavailable: // the status already has the cause
				w.cfg.Logger.Debug("cannot check or backfill the indexes", "error", err)
			default:
				isNew := failure.fail(maxRetryInterval, err)
				if isNew {
					w.cfg.Logger.Error("cannot index the existing rows; retrying", "error", err)
				}
			}
		}
		w.status.mu.Lock()
		w.status.values = failure.reason
		w.status.mu.Unlock()
	}
}

// indexPhases returns what the log says about the indexes at a cut that the session has reached, or nil if the platform
// has never had one.
func (w *Writer) indexPhases(cutNumber uint64) *storageapi.IndexPhases {
	state := w.cfg.State() // the phases and the revision must belong together
	indexes, deleted := state.Indexes(), w.cfg.Published().GetDeletedIndexes()
	if len(indexes)+len(deleted) == 0 {
		return nil
	}
	p := &storageapi.IndexPhases{
		Revision: state.IndexRevision(), Reported: w.session.frontier.IndexRevision(), Complete: map[string]uint64{},
	}
	for _, x := range indexes {
		// An active index is complete only from a certain cut on, which this database may not have reached.
		if x.GetPhase() == rkcyv1.IndexState_PHASE_ACTIVE && x.GetCompleteFrom() <= cutNumber {
			p.Complete[x.GetName()] = x.GetCompleteFrom()
		}
	}
	for _, c := range deleted {
		p.Deleted = append(p.Deleted, c.GetName())
	}
	return p
}

// advanceMarks updates the marks of a target that is at the given position, and has no changes to receive.
func (w *Writer) advanceMarks(ctx context.Context, at storageapi.Position) error {
	phases := w.indexPhases(at.CutNumber)
	if phases == nil || maps.Equal(phases.Advance(at.Indexes), at.Indexes) { // the usual case, which needs no write
		return nil
	}
	at.Applied = nil // the update moves no offset
	return w.cfg.Target.Apply(ctx, storageapi.Update{From: at.CutNumber, To: at, Indexes: phases})
}
