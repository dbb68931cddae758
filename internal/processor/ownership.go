package processor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/invariant"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// restartAfterFailure counts and logs a failure, and restarts the worker. It handles failures after
// which the in-memory state may differ from the log, such as a commit with an unknown outcome or a
// failed send.
func (w *worker) restartAfterFailure(reason error) {
	w.status.counts.Lost++
	w.failures.add(reason, time.Now())
	w.cfg.Logger.Warn("a commit failed; discarding in-memory state and restoring the partitions", "error", reason)
	w.restart()
}

// stopPartition handles a violated invariant of the engine. It drops the engine and restores the other
// partitions. The affected partition stays stopped until it is revoked. If it has already been revoked when
// the violation surfaces, it is not marked as stopped, so that it can run if it is assigned to this worker
// again.
func (w *worker) stopPartition(err error) {
	w.cfg.Logger.Error("an invariant of the engine was violated; the partition is stopped", "error", err)
	if v, ok := errors.AsType[*invariant.Violation](err); ok && slices.Contains(w.member.ownedPartitions(), v.Partition) {
		w.stopped[v.Partition] = true
		w.stalls.set(engine.Condition{
			Partition: v.Partition, Kind: health.InvariantViolated, Cause: "the partition is stopped: " + v.Message,
			Remedy: "report this bug with the log of the processor; restart the processor to restore the partition from the log",
		}, time.Now())
	}
	w.restart()
}

// restart discards the engine, releases the journal, and restores all owned partitions from the
// log. It first waits for any commit in flight, whose result must not reach the new engine.
func (w *worker) restart() {
	if w.pipeline.inFlight != nil {
		<-w.pipeline.inFlight // discard the result; the restore learns it from the journal
		w.pipeline.inFlight = nil
	}
	decline(w.engine.Discard()) // their senders fall back to the log
	// External calls that were running have not crashed this process, and the next owner must not think so.
	w.savePoisonCandidates()
	w.releaseJournal()
	tps := w.member.ownedPartitions()
	w.stopFetching(tps...)
	w.status.pastStats = w.status.pastStats.Add(w.engine.Status().Stats) // the counters of a process must not go back
	w.recorder.drop()
	w.poller.stale = true // the new engine resumes at the checkpoint, so the records of a poll in progress would skip input
	w.engine = w.newEngine()
	for _, tp := range tps {
		w.restore(tp)
	}
}

// stopFetching stops reading partitions. A failure only wastes work, because the engine drops records of
// partitions that it does not own.
func (w *worker) stopFetching(tps ...logrecord.TopicPartition) {
	if err := w.member.input.Stop(tps...); err != nil {
		w.cfg.Logger.Warn("cannot stop reading partitions", "error", err)
	}
}

// releaseJournal waits for the checkpoint write in progress, drops the pending checkpoints, and
// closes the committer.
func (w *worker) releaseJournal() {
	w.checkpointer.wait(w.engine)
	// The pending checkpoints name the journal that is being given up.
	clear(w.checkpointer.pending)
	w.pipeline.release()
}

// onAssigned starts to restore newly assigned partitions. None of them is read until worker.adopt has started it.
func (w *worker) onAssigned(tps []logrecord.TopicPartition) {
	w.cfg.Logger.Info("partitions assigned", "partitions", len(tps))
	w.member.add(tps)
	w.restorer.assigned = time.Now()
	for _, tp := range tps {
		w.restore(tp)
	}
	w.publish() // so that Processor.Ready sees the restores
	w.status.joined.Store(true)
}

// onRevoked releases revoked partitions. It first tries to commit the input that the engine has
// already processed. lost is set if the group may already have reassigned the partitions.
func (w *worker) onRevoked(tps []logrecord.TopicPartition, lost bool) {
	w.cfg.Logger.Info("partitions revoked", "partitions", len(tps), "lost", lost)
	// Direct reads stop first. Once this function returns, another processor can own the partitions and change them.
	w.member.lease.end()
	w.p.views.close(tps...)
	for _, tp := range tps {
		w.restorer.cancel(tp)
	}
	remaining := w.member.remove(tps)
	w.stopFetching(tps...)
	w.release(tps)
	for _, tp := range tps {
		delete(w.stopped, tp) // the next owner starts from the log, which the violation has not reached
		w.stalls.clear(tp, health.InvariantViolated)
	}
	switch c := w.pipeline.committer.Load(); {
	case c == nil: // the worker has no journal yet, or has lost it during the release
	case remaining == 0:
		// No checkpoint refers to the journal any more, so maintenance may trim it.
		w.releaseJournal()
	case slices.ContainsFunc(tps, func(tp logrecord.TopicPartition) bool { return w.p.journalOf(tp) == c.journal.Partition() }):
		w.changeJournal() // the next owner may choose the same partition of the journal topic
	}
}

// followJournal moves the worker if Config.Journal names another partition than when the worker acquired its journal.
func (w *worker) followJournal() {
	c := w.pipeline.committer.Load()
	if c != nil && w.p.journalOf(c.chosenFor) != c.journal.Partition() && len(w.restorer.running) == 0 {
		w.changeJournal()
	}
}

// changeJournal moves the worker to the journal of a partition that it still owns. Each of its
// partitions begins a new epoch.
func (w *worker) changeJournal() {
	// The new epochs will not refer to the old journal, so all its effects must have been delivered.
	drained := w.drain()
	if !drained { // the worker has restarted, and acquires another journal anyway, or is stopping
		return
	}
	w.releaseJournal()
	if err := w.pipeline.acquire(w.member.base); err != nil {
		w.restartAfterFailure(err)
		return
	}
	claims := w.engine.JournalClaims(w.pipeline.committer.Load().position())
	placeClaims(w.member.base, w.cfg.Stream, w.member.fast, claims)
	for _, claim := range claims {
		// The failed epoch claim may be in the log all the same, so we cannot tell which journal the next owner would seal.
		if claim.Err != nil {
			w.restartAfterFailure(claim.Err)
			return
		}
		w.checkpointer.pending[claim.Partition] = w.engine.SwitchJournal(claim) // writing this checkpoint also updates the group offset
	}
}

// release removes partitions from the engine. If the commit pipeline drains first, release writes final
// checkpoints, so that the next owner need not replay the journal. It also reports the release to the cut
// topic, so that storage workers can apply later cut numbers without waiting for a report from the next owner.
// It returns true if that report was written.
func (w *worker) release(tps []logrecord.TopicPartition) (reported bool) {
	for _, tp := range tps {
		w.calls.stop(tp)
	}
	// A final checkpoint says that the journal is not needed. If effects were still undelivered, that would lose them.
	drained := w.drain()
	if drained {
		w.checkpointer.write(w.engine.FinalCheckpoints(tps))
		if report := w.engine.ReleaseReport(tps); report != nil {
			ctx, cancel := context.WithTimeout(w.member.base, checkpointTimeout) // a rebalance waits for this
			_, err := w.reporter.write(ctx, report)
			cancel()
			reported = err == nil
		}
	}
	decline(w.engine.Drop(tps...))
	for _, tp := range tps {
		delete(w.checkpointer.pending, tp) // a late write would overwrite the next owner's group offset
	}
	return reported
}

// restore stops the direct reads and external calls of a partition and starts to take it over. The
// consumer does not fetch the partition until adopt starts it.
//
// A paused or stopped partition is taken over as well, but then released instead of started. Its last owner
// may have died without reporting a release to the cut topic, and storage workers cannot apply later cut
// numbers until some worker reports on the partition.
func (w *worker) restore(tp logrecord.TopicPartition) {
	w.p.views.close(tp)
	w.calls.reset(tp)
	w.restorer.start(tp)
}

// mayStart reports whether a partition is neither paused nor stopped.
func (w *worker) mayStart(tp logrecord.TopicPartition) bool { return !w.isPaused(tp) && !w.stopped[tp] }

// adopt claims each restored partition by appending a checkpoint with the next epoch (see engine.EpochClaim), and
// starts the partitions whose claim wins. No commit may be in flight.
func (w *worker) adopt() {
	var ready []restoredPartition
	// An epoch claim names the worker's journal. Without one, the results wait until a restore has acquired it.
	for w.pipeline.committer.Load() != nil && len(w.restorer.results) > 0 {
		if r := <-w.restorer.results; r.ctx.Err() == nil { // skip the result if the partition was revoked or its restore was restarted
			ready = append(ready, r)
		}
	}
	if len(ready) == 0 {
		return
	}
	position, err := w.retainedPosition()
	if err != nil {
		// retainedPosition has released the worker's journal and failed to acquire another. A journal is acquired
		// during a restore, but the restores of these partitions have already finished, so run them again.
		w.cfg.Logger.Warn("cannot acquire a journal; restoring the partitions again", "error", err)
		w.restart()
		return
	}
	for i, claim := range w.claimEpochs(ready, position) {
		tp, err := claim.Partition, claim.Err
		// After a failure, the next restore inherits the standby's copy, unless the claim has added state records that
		// the copy's position does not cover.
		if err == nil || ready[i].restorer.StateOffset() != claim.ReadOffset {
			w.restorer.cancel(tp)
		}
		if err == nil && !w.mayStart(tp) {
			// Its epoch claim names no journal, and was reported as a release. That is all that a paused or stopped
			// partition needs.
			continue
		}
		if err == nil {
			w.engine.Adopt(claim)
			w.fetched[tp] = claim.First.Next
			err = w.member.input.Start(map[logrecord.TopicPartition]int64{tp: claim.First.Next})
		}
		// An epoch claim whose outcome is unknown may have begun an epoch, so the restore has to read the checkpoint again.
		if err != nil {
			w.cfg.Logger.Warn("cannot start partition; restoring it again", "topic", tp.Topic, "partition", tp.Partition, "error", err)
			decline(w.engine.Drop(tp))
			w.restore(tp)
			continue
		}
		w.serveDirect(tp)
	}
	// With no restore left, nothing will ask for these again, and they would only grow.
	if len(w.restorer.running) == 0 {
		w.restorer.tails.forget()
		clear(w.pipeline.ownWriters)
	}
}

// claimEpochs tries to become the owner of each restored partition by placing an epoch claim: it appends a checkpoint with the
// partition's next epoch, which wins if it is the first of that epoch. It reports the partitions that it has won
// to the cut topic, and returns the claims with their outcomes, in the order of ready.
func (w *worker) claimEpochs(ready []restoredPartition, position engine.JournalPosition) []*engine.EpochClaim {
	claims := make([]*engine.EpochClaim, len(ready))
	offsets := map[logrecord.TopicPartition]kafka.Position{}
	for i, r := range ready {
		// A checkpoint that names a journal was not final. Unless that journal is our own, its writer has died.
		last := r.checkpoint.Writer
		own := last == position.Writer || w.pipeline.ownWriters[last]
		if last != 0 && !own {
			r.checkpoint.Crashes++
		}
		journal := position
		if !w.mayStart(r.partition) { // it will commit nothing, so its checkpoint must not keep the journal from being trimmed
			journal = engine.JournalPosition{}
		}
		claims[i] = r.restorer.EpochClaim(r.checkpoint.Successor(journal))
		offsets[r.partition] = groupPosition(r.checkpoint)
	}
	// Commit the group offsets before claiming the partitions. This repairs offsets that were
	// reset or have expired. A successful commit also proves that the worker was still a group
	// member after it read the checkpoints, so its claims cannot displace a later owner that is
	// serving direct reads under a lease.
	if err := w.member.group.Commit(offsets); err != nil {
		for _, claim := range claims {
			claim.Err = err
		}
		return claims
	}
	placeClaims(w.member.base, w.cfg.Stream, w.member.fast, claims)
	won := slices.DeleteFunc(slices.Clone(claims), func(claim *engine.EpochClaim) bool { return claim.Err != nil })
	// The report's offset becomes the first cut number. A partition that started without it could add changes to a cut
	// that databases have applied.
	if report := engine.TakeoverReport(won); report != nil {
		report.TimeMs = w.cfg.Now().UnixMilli()
		offset, err := w.reporter.write(w.member.base, report)
		if err == nil {
			err = w.syncIndexes(offset)
		}
		for _, claim := range won {
			claim.ReportOffset, claim.Err = offset, err
		}
	}
	return claims
}

// syncIndexes announces the takeover report at the given offset in the platform topic, and reads that topic up to the
// announcement. For each change of an index's phase, either the engine then knows the change, or the change waits for
// the partitions of the report.
func (w *worker) syncIndexes(report int64) error {
	if w.cfg.PlatformTopic == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(w.member.base, sendTimeout)
	defer cancel()
	tp := logrecord.TopicPartition{Topic: w.cfg.PlatformTopic}
	// Cannot fail: it has no text.
	value, _ := proto.Marshal(&rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Takeover{Takeover: report}})
	offsets, err := w.member.fast.Deliver(ctx, []logrecord.Record{{Topic: tp.Topic, Key: []byte("takeover"), Value: value}}).Wait(ctx)
	if err == nil {
		err = w.cfg.AwaitPlatform(ctx, offsets[tp])
	}
	w.engine.SetIndexes(w.cfg.Indexes())
	return err
}

// retainedPosition returns the journal position for the worker's claims, and ensures that
// maintenance has not trimmed the journal past it. Only the checkpoints of the engine's partitions
// protect that offset. If the engine has no partitions, other workers may have appended to the
// journal and maintenance may have trimmed it, so the worker acquires it again.
func (w *worker) retainedPosition() (engine.JournalPosition, error) {
	if w.engine.Status().Partitions == 0 {
		w.releaseJournal()
		if err := w.pipeline.acquire(w.member.base); err != nil {
			return engine.JournalPosition{}, err
		}
	}
	return w.pipeline.committer.Load().position(), nil
}

// checkFetched returns an error if the consumer has skipped process records because they were
// deleted, which the client library does silently. The subsequent restore then reports the data
// loss.
func (w *worker) checkFetched(records []logrecord.Record) error {
	for len(records) > 0 {
		// Find the first run of records of one partition without a gap. Those of an aggregated record share an offset.
		first, n := &records[0], 1
		continues := func(i int) bool {
			samePartition := records[i].Partition == first.Partition && records[i].Topic == first.Topic
			return samePartition && records[i].Offset <= records[i-1].Offset+1
		}
		for n < len(records) && continues(n) {
			n++
		}
		tp := logrecord.TopicPartition{Topic: first.Topic, Partition: first.Partition}
		// A gap in the offsets does not prove data loss, because the control records of another
		// program's Kafka transactions also leave gaps. Check the partition's start offset.
		if want := w.fetched[tp]; first.Offset > want && w.engine.View(tp) != nil {
			ctx, cancel := context.WithTimeout(w.member.base, sendTimeout)
			lows, err := w.member.admin.LowWatermarks(ctx, []logrecord.TopicPartition{tp})
			cancel()
			if err != nil {
				return err
			}
			if lows[tp] > want {
				return fmt.Errorf("%s[%d]: offsets %d to %d were deleted before they were processed",
					tp.Topic, tp.Partition, want, first.Offset-1)
			}
		}
		w.fetched[tp], records = max(w.fetched[tp], records[n-1].Offset+1), records[n:]
	}
	return nil
}
