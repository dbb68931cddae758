package engine

import (
	"cmp"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/writerid"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// journaled is a record of a journal.
type journaled struct {
	kind   logrecord.JournalKind
	writer uint64
	value  []byte
}

// simOutbox holds the effects that a worker has committed but not yet delivered, in order.
type simOutbox struct {
	items []simItem
	// broken is set after a failed send. No further responses are delivered.
	broken bool
}

// simItem is a record in transit. An item without a topic marks the end of a batch.
type simItem struct {
	logrecord.Record
	response bool
	bulk     bool              // goes to a state or storage topic, so responses need not wait for it
	relay    *simRelay         // is also sent directly
	report   *rkcyv1.CutReport // goes to the cut topic, after all earlier messages
	batch    *Batch            // the batch that ends here
	from     int64             // journal offset after that batch
	last     map[logrecord.TopicPartition]int64
}

// counts reports whether a record that writer appends to a journal now is valid, that is, whether
// the writer has not been sealed.
func (br *simBrokers) counts(journal logrecord.TopicPartition, writer uint64) bool {
	for _, r := range slices.Backward(br.journals[journal]) {
		if r.writer == writer && (r.kind == logrecord.JournalAcquire || r.kind == logrecord.JournalSeal) {
			return r.kind == logrecord.JournalAcquire
		}
	}
	return false
}

// land appends the batch in flight to the journal. The writer may turn out to be fenced, and the
// worker may crash before or after each record. Unless calm is set, land may also stop after a fragment, and leave the
// batch in flight. The result reports whether the worker has done either, or lost its in-memory state.
func (cl *simCluster) land(w *simWorker, calm bool) (unfinished bool) {
	b := w.flight
	if cl.sim.bugs.earlyCalls && w.records == nil {
		cl.strays = append(cl.strays, requestsOf(b)...)
		cl.stray(true)
	}
	if !calm && cl.sim.crashes(12) {
		cl.sim.say("crash before the commit")
		if w.records != nil {
			cl.sim.fragments.crashed++
		}
		cl.crash(w)
		return true
	}
	if !b.IsEmpty() && !cl.appendFlight(w, calm) {
		return true
	}
	w.flight = nil
	cl.sim.checker.checkDirect(b.Responses)
	w.engine.commit()
	cl.sim.edge.acknowledge(b)
	w.calls = append(w.calls, requestsOf(b)...)
	cl.dispatch(w, b)
	if calm {
		cl.deliver(w.out, w, -1)
	}
	return false
}

// appendFlight appends the remaining records of the batch in flight, or some of them, and reports whether the worker
// has learned that the batch is committed.
func (cl *simCluster) appendFlight(w *simWorker, calm bool) bool {
	b, br, f := w.flight, &cl.sim.brokers, &cl.sim.fragments
	resumed := w.records != nil
	if !resumed {
		b.Offset = w.next
		cl.sim.edge.hold(b)
		value := b.Marshal(nil)
		cl.sim.checker.checkSizes(b, value)
		cl.sim.noteUnrecorded(b, value)
		w.records = new(logrecord.SplitCommit(value, cmp.Or(f.bytes, len(value))))
	}
	for last := false; !last; {
		kind, value := w.records.Next()
		counts, at := br.counts(w.journal, w.writer), int64(len(br.journals[w.journal]))
		br.journals[w.journal] = append(br.journals[w.journal], journaled{kind, w.writer, value})
		last = w.records.Appended(at)
		if last && counts {
			for _, r := range b.Changes {
				cl.sim.checker.remember(r)
			}
			if cl.sim.programs != nil {
				cl.sim.programs.commit(w.engine, b)
			}
		}
		cl.sim.say("%s[%d]@%d %c by %x, valid: %v", w.journal.Topic, w.journal.Partition, at, kind, w.writer, counts)
		if !cl.sim.bugs.orderOff && (!resumed || !f.checkOff) && at != w.next && !counts {
			cl.sim.say("the writer has been sealed")
			if resumed {
				f.sealed++
			}
			cl.crash(w)
			return false
		}
		if resumed && at != w.next && br.journals[w.journal][at-1].writer != w.writer {
			f.interleaved++
		}
		w.next = at + 1
		if !last && !calm && cl.sim.rng.IntN(3) == 0 {
			return false
		}
	}
	w.records = nil
	if !calm && cl.sim.crashes(12) {
		cl.sim.say("crash after the commit")
		cl.crash(w)
		return false
	}
	return true
}

// dispatch adds the effects of a batch to the worker's outbox.
func (cl *simCluster) dispatch(w *simWorker, b *Batch) {
	last := map[logrecord.TopicPartition]int64{}
	for _, r := range slices.Concat(b.StateRecords, logrecord.AggregateChanges(b.Changes)) {
		w.out.items = append(w.out.items, simItem{Record: r, last: last, bulk: true})
	}
	for _, r := range b.Messages {
		w.out.items = append(w.out.items, simItem{Record: r, last: last, relay: cl.sim.relays.send(r)})
	}
	for _, r := range logrecord.Aggregate(slices.Clone(b.Responses)) {
		w.out.items = append(w.out.items, simItem{Record: r, response: true, last: last})
	}
	if b.Report != nil && cl.sim.bugs.earlyReports {
		cl.report(b.Report)
	} else if b.Report != nil {
		w.out.items = append(w.out.items, simItem{Record: logrecord.Record{Topic: "cut"}, response: true, report: b.Report})
	}
	w.out.items = append(w.out.items, simItem{batch: b, from: w.next, last: last})
}

// deliver delivers up to n items of an outbox, or all of them if n < 0. Records keep their order
// within a partition, and a response follows all earlier messages. w is nil if the sender has crashed.
func (cl *simCluster) deliver(o *simOutbox, w *simWorker, n int) {
	for ; len(o.items) > 0 && n != 0; n-- {
		i := 0
		if n > 0 {
			i = cl.sim.rng.IntN(min(len(o.items), 8))
		}
		if n > 0 && cl.sim.bugs.earlyResponses { // hold the messages back, or a client's next request would rarely overtake them
			if at := slices.IndexFunc(o.items, func(it simItem) bool { return it.response }); at >= 0 {
				i = at
			} else if cl.sim.rng.IntN(4) > 0 {
				return
			}
		}
		for j := 0; j < i; j++ {
			first, it := &o.items[j], &o.items[i]
			same := first.Topic == it.Topic && first.Partition == it.Partition
			message := !first.response && !first.bulk && first.batch == nil
			if same || it.batch != nil || it.response && message && !cl.sim.bugs.earlyResponses {
				i = j
				break
			}
		}
		item := o.items[i]
		if n > 0 && (cl.sim.relays.isAwaited(item.relay) || cl.sim.isSlow(o, item)) {
			continue
		}
		o.items = slices.Delete(o.items, i, i+1)
		switch {
		case item.batch != nil:
			if w != nil && !o.broken {
				cl.arrived(w, item)
			}
		case item.response && o.broken:
		case item.relay != nil && item.relay.confirmed:
		case item.report != nil:
			cl.lateReports = append(cl.lateReports, item.report)
		case n > 0 && cl.sim.crashes(40):
			cl.sim.say("%s[%d] could not be written; later records may arrive", item.Topic, item.Partition)
			o.broken = true
		case n > 0 && cl.sim.brokers.falseAck(item.Record):
			o.broken = o.broken || !cl.sim.env.trustAcks
		default:
			for tp, at := range cl.sim.brokers.append([]logrecord.Record{item.Record}) {
				item.last[tp] = at
			}
		}
	}
	if o.broken && w != nil && w.out == o {
		cl.crash(w)
	}
}

// arrived is called when all effects of a batch have been delivered.
func (cl *simCluster) arrived(w *simWorker, item simItem) {
	w.delivered = item.from
	w.engine.env.recordStorageEnds(item.last)
	for _, tp := range sortedPartitions(item.batch.Obsolete) {
		cl.sim.brokers.truncations = append(cl.sim.brokers.truncations, truncation{tp, item.batch.Obsolete[tp]})
	}
	if cl.sim.rng.IntN(2) == 0 || cl.sim.table {
		cl.sim.brokers.truncate()
	}
	cl.writeCheckpoints(w, w.engine.checkpoints(item.batch, JournalPosition{w.writer, w.journal, item.from}))
}

// rebalance reassigns the partitions. If the argument is false, some workers miss the rebalance and
// keep running until they are fenced.
func (cl *simCluster) rebalance(all bool) {
	orderly := map[*simWorker]bool{}
	for _, w := range cl.workers {
		if w.engine != nil && w.flight == nil && cl.sim.rng.IntN(3) == 0 {
			cl.release(w)
			orderly[w] = true
		}
	}
	cl.generation++
	cl.deal = map[*simWorker][]logrecord.TopicPartition{}
	for _, c := range cl.sim.concerns {
		for p := range cl.sim.count(c) {
			w := cl.workers[cl.sim.rng.IntN(len(cl.workers))]
			if cl.sim.partitioner != logrecord.NoPartitionKey {
				w = cl.workers[(int(p)+cl.generation)%len(cl.workers)]
			}
			cl.deal[w] = append(cl.deal[w], logrecord.TopicPartition{Topic: cl.sim.topic(c), Partition: p})
		}
	}
	cl.dealRetired()
	for _, w := range cl.workers {
		if all || w.engine == nil || orderly[w] || cl.sim.rng.IntN(4) > 0 {
			cl.join(w)
		}
	}
}

// release hands over all partitions of a worker gracefully, so that the next owners do not need its
// journal.
func (cl *simCluster) release(w *simWorker) {
	if cl.flush(w) {
		cl.writeCheckpoints(w, w.engine.FinalCheckpoints(w.owns))
		if r := w.engine.ReleaseReport(w.owns); r != nil {
			cl.lateReports = append(cl.lateReports, r)
		}
		cl.sim.say("partitions released gracefully")
	}
}

// flush saves the state of a worker and delivers all its effects. It reports whether that succeeded.
func (cl *simCluster) flush(w *simWorker) bool {
	if w.writer == 0 {
		return false
	}
	cl.deliver(w.out, w, -1)
	if w.writer == 0 {
		return false // a failed send crashed the worker
	}
	b := w.engine.finish(true)
	if !b.IsEmpty() {
		w.flight = b
		if cl.land(w, true) {
			return false
		}
	} else {
		w.engine.commit()
		cl.dispatch(w, b)
		cl.deliver(w.out, w, -1)
	}
	return w.writer != 0
}

// join gives a worker its current assignment.
func (cl *simCluster) join(w *simWorker) {
	if w.engine == nil {
		w.engine = cl.newEngine()
	}
	w.owns, w.generation = cl.deal[w], cl.generation
	cl.crash(w)
}

// crash discards the memory of a worker. Effects that it has committed may still arrive.
func (cl *simCluster) crash(w *simWorker) {
	w.engine.crashes.discard() // a real worker does this unless a handler has killed its process
	cl.savePoisonCandidates(w.engine)
	cl.stats = cl.stats.Add(w.engine.env.stats)
	if len(w.out.items) > 0 && cl.sim.rng.IntN(2) == 0 {
		cl.zombies = append(cl.zombies, w.out)
	}
	w.engine, w.restoring, w.flight, w.writer, w.out = cl.newEngine(), nil, nil, 0, &simOutbox{}
	w.direct, w.taken, w.records = nil, nil, nil
	cl.strays, w.calls = append(cl.strays, w.calls...), nil
	for _, tp := range w.owns {
		w.restoring = append(w.restoring, &simRestore{tp: tp})
	}
}

// restore restores all partitions of a worker in a single step.
func (cl *simCluster) restore(w *simWorker) {
	if w.engine == nil {
		w.engine = cl.newEngine()
	}
	cl.crash(w)
	for len(w.restoring) > 0 {
		cl.adopt(w, true)
	}
}

// adopt advances each of a worker's restores by one step. The first step reads the partition and
// confirms the group membership; the second places the claim. A worker that is removed from the group
// between the two steps still places its claim.
func (cl *simCluster) adopt(w *simWorker, calm bool) {
	if w.flight != nil {
		return
	}
	w.restoring = slices.DeleteFunc(w.restoring, func(r *simRestore) bool {
		switch {
		case !calm && cl.sim.rng.IntN(3) == 0, r.restorer == nil && w.generation != cl.generation:
			return false
		case r.restorer == nil:
			cl.takeOver(w, r, calm)
			return false
		}
		p := r.restorer.p
		if cl.sim.lethal.counted && r.from.Writer != 0 {
			r.from.Crashes++
		}
		at := JournalPosition{w.writer, w.journal, w.delivered}
		if cl.sim.bugs.lateClaims {
			at.From = w.next
		}
		b := &EpochClaim{State: p.stateTP(), First: r.from.Successor(at), ReadOffset: r.restorer.StateOffset(), restorer: r.restorer}
		if !cl.placeClaim(b, calm) {
			*r = simRestore{tp: r.tp}
			return false
		}
		cl.sim.brokers.commitOffset(w, r.tp, b.First)
		if unread := cl.sim.brokers.read(p.tp, b.First.Next); len(unread) > 0 {
			p.backlog = unread[len(unread)-1].Offset + 1
		}
		if report := TakeoverReport([]*EpochClaim{b}); report != nil {
			b.ReportOffset = cl.report(report)
			w.cutTopic.Add(b.ReportOffset, report)
		}
		p.beginEpoch(b)
		w.engine.out.beginAfter(b.ReportOffset)
		r.restorer.finish(w.engine, b.First.Next)
		return true
	})
}

// takeOver models the processor's takeover: it seals the previous owner's journal, resends its
// effects, and reads the state and storage partitions.
func (cl *simCluster) takeOver(w *simWorker, r *simRestore, calm bool) {
	served := cl.sim.served[r.tp.Topic]
	storage := logrecord.TopicPartition{Topic: served.Topics.Storage, Partition: r.tp.Partition}
	restorer := newRestorer(newPartition(r.tp, served), cl.sim.database.applied[storage].Number)
	readState := func() { cl.readState(restorer) }
	warm := cl.takeCopy(w, r.tp)
	if warm != nil {
		restorer = warm.Restorer()
		state := restorer.p.stateTP()
		readState = func() { cl.sim.must(warm.CatchUpState(cl.sim.brokers.end(state), cl.sim.brokers.reader(state))) }
	}
	readState()
	c := restorer.checkpoint
	if cl.sim.bugs.offsetsOnly {
		c = cl.sim.brokers.offsets[r.tp]
		c.Epoch = restorer.checkpoint.Epoch
	}
	if served.Retired != nil {
		c.Next = max(c.Next, served.Retired.Ends[r.tp.Partition])
	}
	if c.Writer != 0 {
		t := cl.sim.brokers.tail(c)
		records := slices.Concat(t.Stages()...)
		if !calm && cl.sim.rng.IntN(8) == 0 {
			cl.sim.say("the takeover of %s[%d] crashes halfway", r.tp.Topic, r.tp.Partition)
			cl.sim.brokers.append(records[:cl.sim.rng.IntN(len(records)+1)])
			return
		}
		c = c.Follow(r.tp, storage, t, cl.sim.brokers.append(records))
		cl.sim.checker.checkResent(t.Messages)
		readState()
	}
	if w.writer == 0 {
		cl.acquireJournal(w)
	}
	if served.Retired == nil {
		state := restorer.p.stateTP()
		cl.sim.must(restorer.checkComplete(state, cl.sim.brokers.end(state)))
		if read, end := cl.sim.brokers.reader(storage), cl.sim.brokers.end(storage); warm != nil {
			cl.sim.must(warm.CatchUpChanges(end, read))
		} else {
			cl.sim.must(read(cl.sim.database.applied[storage].Next, end, restorer.AddChange))
		}
		if got := restorer.p.changes; got != c.Changes && !cl.sim.bugs.offsetsOnly {
			cl.sim.fail("%s[%d] has %d changes, not %d", storage.Topic, storage.Partition, got, c.Changes)
		}
	}
	r.restorer, r.from = restorer, c
}

// checkResent fails if a takeover has resent a message whose predecessor is neither in the log nor committed by its
// receiver. The receiver would drop it, and the responses of the takeover would overtake it.
func (ch *simChecker) checkResent(messages []logrecord.Record) {
	for _, m := range messages {
		precedes := func(r logrecord.Record) bool {
			return r.Writer == m.Writer && r.Sequence == m.Sequence-1 && r.Topic == m.Topic && r.Partition == m.Partition
		}
		if _, n := logrecord.SplitSequenceNumber(m.Sequence); n <= 1 || writerid.SendsRequests(m.Writer) ||
			slices.ContainsFunc(ch.sim.brokers.log[logrecord.TopicPartition{Topic: m.Topic, Partition: m.Partition}], precedes) ||
			slices.ContainsFunc(ch.sim.relays.sent, func(r *simRelay) bool { return r.confirmed && precedes(r.record) }) {
			continue
		}
		ch.sim.fail("a takeover resends message %d of writer %x to %s[%d] after a gap", m.Sequence, m.Writer, m.Topic, m.Partition)
	}
}

// acquireJournal starts a journal in the partition with the number of the worker's first partition. Workers whose first
// partitions differ only in their Concern share it.
func (cl *simCluster) acquireJournal(w *simWorker) {
	w.journal = logrecord.TopicPartition{Topic: "journal", Partition: w.owns[0].Partition}
	cl.sim.brokers.writers++
	w.writer = uint64(cl.sim.now.Unix())<<32 | cl.sim.brokers.writers<<1
	cl.sim.brokers.journals[w.journal] = append(cl.sim.brokers.journals[w.journal],
		journaled{kind: logrecord.JournalAcquire, writer: w.writer})
	w.next = int64(len(cl.sim.brokers.journals[w.journal]))
	w.delivered = w.next
	cl.sim.say("%s[%d] has writer %x from %d on", w.journal.Topic, w.journal.Partition, w.writer, w.next)
}

// catchUp moves a worker's position past the records of other writers, unless one of them is its seal.
func (cl *simCluster) catchUp(w *simWorker) {
	if w.writer != 0 && w.records == nil && (cl.sim.brokers.counts(w.journal, w.writer) || cl.sim.bugs.blindCatchUp) {
		w.next = int64(len(cl.sim.brokers.journals[w.journal]))
	}
}

// tail seals the writer of a checkpoint and reads its commits after that checkpoint.
func (br *simBrokers) tail(c Checkpoint) *Tail {
	if !br.sim.bugs.sealOff && br.counts(c.Journal, c.Writer) {
		br.journals[c.Journal] = append(br.journals[c.Journal], journaled{kind: logrecord.JournalSeal, writer: c.Writer})
	}
	t, values := NewTail(c.From), logrecord.NewCommitAssembler(c.Writer, c.From)
	records := br.journals[c.Journal][c.From:]
	for i, r := range records {
		value, committed, err := values.Add(c.From+int64(i), logrecord.JournalKey(r.kind, r.writer), r.value)
		br.sim.must(err)
		if !committed {
			continue
		}
		if r.kind == logrecord.JournalManifest {
			br.sim.fragments.assembled++
			if br.sim.fragments.manifestOff {
				value = joinFragments(records[:i+1])
			}
		}
		br.sim.must(t.Add(value))
	}
	return t
}

// readState gives a restorer the records of its state partition that it has not seen yet.
func (cl *simCluster) readState(r *Restorer) {
	stateTP := r.p.stateTP()
	give := func(rec logrecord.Record) {
		if cl.sim.bugs.snapshotMarkOff && string(rec.Key) == statelog.KeySnapshot {
			return
		}
		if cl.sim.bugs.stateVersionsOff {
			rec.Sequence = 1
		}
		if err := r.AddState(rec); err != nil {
			cl.sim.fail("%v", err)
		}
	}
	// Truncation may overtake the reader, which then continues at the new start offset.
	records := cl.sim.brokers.read(stateTP, r.StateOffset())
	at := 0
	if len(records) > 0 {
		at = cl.sim.rng.IntN(len(records))
	}
	from := r.StateOffset()
	for _, rec := range records[:at] {
		give(rec)
		from = rec.Offset + 1
	}
	if cl.sim.rng.IntN(2) == 0 {
		cl.sim.brokers.truncate()
	}
	for _, rec := range cl.sim.brokers.read(stateTP, from) {
		give(rec)
	}
}

// liveState counts the state records of a partition, except the kinds that remain when it is idle:
// sequence numbers and idempotency bounds.
func liveState(p *partition) (n int) {
	for _, key := range p.state.Keys() {
		onlyBase := key == statelog.KeyCallCursor && !p.hasStoredCalls()
		if key[0] != statelog.KindReceived && key != statelog.KeyIdempotencyBounds && !onlyBase {
			n++
		}
	}
	return n
}
