package processor

import (
	"maps"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
)

// startAgain throws away all that is in memory, after a commit whose outcome is not
// known or effects that may not have arrived, and takes the partitions over from itself.
func (w *worker) startAgain(why error) {
	w.counts.Lost++
	w.failures.add(why, time.Now())
	w.cfg.Logger.Warn("a commit failed; what is in memory is dropped and the partitions restored", "error", why)
	w.giveUp()
	tps := w.ownedPartitions()
	if err := w.group.Pause(tps...); err != nil {
		// Records of a partition that is not in the engine are dropped, so
		// this costs time only.
		w.cfg.Logger.Warn("partitions could not be paused", "error", err)
	}
	w.past = w.past.Add(w.engine.total())
	w.recorder.drop()
	w.refuse(nil)
	w.poller.stale = true
	w.engine, w.built, w.builtBytes = w.newEngine(), 0, 0
	w.engine.orders = w.paused
	for _, tp := range tps {
		w.restore(tp)
	}
}

// giveUp ends the journal.
func (w *worker) giveUp() {
	w.awaitNotes()
	w.claiming.Lock()
	defer w.claiming.Unlock()
	if c := w.committer.Swap(nil); c != nil {
		c.close()
	}
}

func (w *worker) ownedPartitions() []kafka.TopicPartition {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.owned)
}

// gain takes in partitions that the group has assigned. They are paused.
func (w *worker) gain(tps []kafka.TopicPartition) {
	w.cfg.Logger.Info("partitions assigned", "partitions", len(tps))
	w.mu.Lock()
	w.owned = append(w.owned, tps...)
	w.mu.Unlock()
	for _, tp := range tps {
		delete(w.released, tp)
		w.restore(tp)
	}
	w.publish() // before others may see it as joined
	w.joined.Store(true)
	w.askForLease() // of what it kept
}

// lose gives up partitions that the group takes away. What was taken in is committed, as far as
// the group still lets this member.
func (w *worker) lose(tps []kafka.TopicPartition, lost bool) {
	w.cfg.Logger.Info("partitions revoked", "partitions", len(tps), "lost", lost)
	w.lease.end()
	w.p.mirrors.close(tps...)
	for _, tp := range tps {
		w.cancelRestore(tp)
	}
	w.mu.Lock()
	w.owned = slices.DeleteFunc(w.owned, func(tp kafka.TopicPartition) bool { return slices.Contains(tps, tp) })
	left := len(w.owned)
	w.mu.Unlock()
	w.release(tps)
	switch c := w.committer.Load(); {
	case c == nil:
	case left == 0:
		w.giveUp()
	case slices.ContainsFunc(tps, func(tp kafka.TopicPartition) bool { return w.p.journalOf(tp) == c.journal.Partition() }):
		w.changeJournal()
	}
}

// changeJournal makes the worker another writer, in the journal of a partition that it has.
func (w *worker) changeJournal() {
	if !w.settle() {
		return
	}
	w.giveUp()
	err := w.claim(w.base)
	if err == nil {
		j := w.committer.Load().journal
		err = w.group.Commit(w.engine.settled(w.ownedPartitions(), j.Writer(), j.Partition(), j.Next()))
	}
	if err != nil {
		w.startAgain(err)
	}
}

// release gives partitions up. If all that was committed has arrived, their next owner need not look
// at the journal.
func (w *worker) release(tps []kafka.TopicPartition) {
	for _, tp := range tps {
		w.stopCalls(tp)
	}
	if w.settle() {
		notes := w.engine.settled(tps, 0, kafka.TopicPartition{}, 0)
		if err := w.group.Commit(notes); err != nil {
			w.cfg.Logger.Debug("the end of the work on partitions could not be noted", "error", err)
		}
		maps.Copy(w.released, notes)
	}
	for _, tp := range tps {
		w.engine.drop(tp)
	}
	w.refuse(tps)
}

func (w *worker) cancelRestore(tp kafka.TopicPartition) {
	if cancel := w.restoring[tp]; cancel != nil {
		cancel()
		delete(w.restoring, tp)
	}
}

// adopt starts the partitions whose restore has ended. Before anything of theirs is in the journal,
// the group notes where it will be.
func (w *worker) adopt() {
	var ready []restoredPartition
	notes := map[kafka.TopicPartition]kafka.Position{}
	for c := w.committer.Load(); c != nil && len(w.restored) > 0; {
		r := <-w.restored
		if r.ctx.Err() != nil {
			continue // revoked, or restored again, meanwhile
		}
		ready = append(ready, r)
		notes[r.restorer.p.tp] = r.restorer.p.checkpoint(r.checkpoint.next, c.journal.Writer(), c.journal.Partition(), c.journal.Next()).position()
	}
	if len(ready) == 0 {
		return
	}
	err := w.group.Commit(notes)
	for _, r := range ready {
		tp := r.restorer.p.tp
		w.cancelRestore(tp)
		if err == nil {
			r.restorer.finish(w.engine, r.checkpoint.next)
			err = w.group.Start(tp, r.checkpoint.next)
		}
		if err != nil {
			w.cfg.Logger.Warn("partition could not be started; it is restored again", "topic", tp.Topic, "partition", tp.Partition, "error", err)
			w.engine.drop(tp)
			w.restore(tp)
			continue
		}
		w.serveDirect(r.restorer.p)
	}
	if len(w.restoring) == 0 {
		w.tails.forget()
	}
}
