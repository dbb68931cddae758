package engine

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/record"
)

// journaled is a record of a journal.
type journaled struct {
	kind   byte // 'c' claim, 's' seal, 'r' record
	writer uint64
	value  []byte
}

// simOutbox has what a worker has committed and not delivered, in order.
type simOutbox struct {
	items []simItem
	// broken: something could not be sent, so no answer is any more.
	broken bool
}

// simItem is a record on its way, or, without a topic, the end of a batch.
type simItem struct {
	record.Record
	response bool
	bulk     bool   // for a state or storage topic: answers need not wait for it
	batch    *Batch // of which this is the end
	from     int64  // the journal's offset behind that batch
	last     map[record.TopicPartition]int64
}

// counts reports whether a record of a writer at the end of a journal counts.
func (s *sim) counts(journal record.TopicPartition, writer uint64) bool {
	for _, r := range slices.Backward(s.journals[journal]) {
		switch {
		case r.kind == 'c':
			return r.writer == writer
		case r.kind == 's' && r.writer == writer:
			return false
		}
	}
	return false
}

// land brings the batch in flight into the journal: it counts, or it does not, or the worker
// crashes before or after it. It reports whether the worker has lost what it had in memory.
func (s *sim) land(w *simWorker, calm bool) (lost bool) {
	b := w.flight
	w.flight = nil
	if s.earlyCalls {
		s.strays = append(s.strays, b.calls...)
		s.stray(true)
	}
	if !calm && s.rng.IntN(12) == 0 {
		s.say("crash before the commit")
		s.crash(w)
		return true
	}
	if !b.IsEmpty() {
		b.Offset = w.next
		value := b.Marshal(nil)
		s.checkSizes(b, value)
		counts, at := s.counts(w.journal, w.writer), int64(len(s.journals[w.journal]))
		s.journals[w.journal] = append(s.journals[w.journal], journaled{'r', w.writer, value})
		if counts {
			for _, r := range b.Changes {
				s.remember(r)
			}
		}
		s.say("%s[%d]@%d commit by %x, counts: %v", w.journal.Topic, w.journal.Partition, at, w.writer, counts)
		if !s.orderOff && at != w.next && !counts {
			s.say("somebody else has written to the journal")
			s.crash(w)
			return true
		}
		w.next = at + 1
		if !calm && s.rng.IntN(12) == 0 {
			s.say("crash after the commit")
			s.crash(w)
			return true
		}
	}
	s.checkDirect(b.Responses)
	w.engine.commit()
	s.acknowledge(b)
	w.calls = append(w.calls, b.calls...)
	s.dispatch(w, b)
	if calm {
		s.deliver(w.out, w, -1)
	}
	return false
}

// dispatch puts the effects of a batch on their way.
func (s *sim) dispatch(w *simWorker, b *Batch) {
	last := map[record.TopicPartition]int64{}
	for _, r := range slices.Concat(b.StateRecords, record.AggregateChanges(b.Changes), b.Copies()) {
		w.out.items = append(w.out.items, simItem{Record: r, last: last, bulk: true})
	}
	for _, r := range b.Messages {
		w.out.items = append(w.out.items, simItem{Record: r, last: last})
	}
	for _, r := range b.Responses {
		w.out.items = append(w.out.items, simItem{Record: r, response: true, last: last})
	}
	w.out.items = append(w.out.items, simItem{batch: b, from: w.next, last: last})
}

// deliver lets some of what is on its way arrive, all for n < 0: in order within a partition,
// answers once all that was sent before them has arrived. w is nil if nobody is told any more.
func (s *sim) deliver(o *simOutbox, w *simWorker, n int) {
	for ; len(o.items) > 0 && n != 0; n-- {
		i := 0
		if n > 0 {
			i = s.rng.IntN(min(len(o.items), 8))
		}
		for j := 0; j < i; j++ {
			first, it := &o.items[j], &o.items[i]
			same := first.Topic == it.Topic && first.Partition == it.Partition
			message := !first.response && !first.bulk && first.batch == nil
			if same || it.batch != nil || it.response && message && !s.earlyResponses {
				i = j
				break
			}
		}
		item := o.items[i]
		o.items = slices.Delete(o.items, i, i+1)
		switch {
		case item.batch != nil:
			if w != nil && !o.broken {
				s.arrived(w, item)
			}
		case item.response && o.broken:
		case n > 0 && s.rng.IntN(40) == 0:
			s.say("%s[%d] could not be written; later records may arrive", item.Topic, item.Partition)
			o.broken = true
		case n > 0 && s.falseAck(item.Record):
			o.broken = o.broken || !s.env.trustAcks
		default:
			for tp, at := range s.append([]record.Record{item.Record}) {
				item.last[tp] = at
			}
		}
	}
	if o.broken && w != nil && w.out == o {
		s.crash(w)
	}
}

// arrived is called when all effects of a batch have.
func (s *sim) arrived(w *simWorker, item simItem) {
	w.engine.recordStorageEnds(item.last)
	for _, tp := range sortedPartitions(item.batch.Obsolete) {
		s.truncations = append(s.truncations, truncation{tp, item.batch.Obsolete[tp]})
	}
	if s.rng.IntN(2) == 0 || s.table {
		s.truncate()
	}
	s.writeCheckpoints(w, w.engine.checkpoints(item.batch, JournalPosition{w.writer, w.journal, item.from}))
}

// rebalance gives the partitions to others. Some workers do not hear of it until a commit of theirs
// does not count.
func (s *sim) rebalance(all bool) {
	orderly := map[*simWorker]bool{}
	for _, w := range s.workers {
		if w.engine != nil && w.flight == nil && s.rng.IntN(3) == 0 {
			s.release(w)
			orderly[w] = true
		}
	}
	s.generation++
	s.deal = map[*simWorker][]record.TopicPartition{}
	for _, c := range simConcerns {
		for p := range s.count(c) {
			w := s.workers[s.rng.IntN(len(s.workers))]
			s.deal[w] = append(s.deal[w], record.TopicPartition{Topic: s.topic(c), Partition: p})
		}
	}
	s.dealRetired()
	for _, w := range s.workers {
		if all || w.engine == nil || orderly[w] || s.rng.IntN(4) > 0 {
			s.join(w)
		}
	}
}

// release ends the work on all partitions of a worker in order, so that nobody needs its journal.
func (s *sim) release(w *simWorker) {
	if s.flush(w) {
		s.writeCheckpoints(w, w.engine.FinalCheckpoints(w.owns))
		s.say("partitions released in order")
	}
}

// flush saves the state of a worker and delivers all its effects. It reports whether that succeeded.
func (s *sim) flush(w *simWorker) bool {
	if w.writer == 0 {
		return false
	}
	s.deliver(w.out, w, -1)
	if w.writer == 0 {
		return false // it broke
	}
	b := w.engine.finish(true)
	if !b.IsEmpty() {
		w.flight = b
		if s.land(w, true) {
			return false
		}
	} else {
		w.engine.commit()
		s.dispatch(w, b)
		s.deliver(w.out, w, -1)
	}
	return w.writer != 0
}

// join tells a worker what is its own now.
func (s *sim) join(w *simWorker) {
	if w.engine == nil {
		w.engine = s.newEngine()
	}
	w.owns, w.generation = s.deal[w], s.generation
	s.crash(w)
}

// crash throws away all that a worker has in memory. What it had committed may be on its way.
func (s *sim) crash(w *simWorker) {
	w.engine.crashes.discard() // only a lethal handler prevents it
	s.stats = s.stats.Add(w.engine.env.stats)
	if len(w.out.items) > 0 && s.rng.IntN(2) == 0 {
		s.zombies = append(s.zombies, w.out)
	}
	w.engine, w.restoring, w.flight, w.writer, w.out = s.newEngine(), nil, nil, 0, &simOutbox{}
	w.direct, w.taken = nil, nil
	s.strays, w.calls = append(s.strays, w.calls...), nil
	for _, tp := range w.owns {
		w.restoring = append(w.restoring, &simRestore{tp: tp})
	}
}

// restore rebuilds a worker at once.
func (s *sim) restore(w *simWorker) {
	if w.engine == nil {
		w.engine = s.newEngine()
	}
	s.crash(w)
	for len(w.restoring) > 0 {
		s.adopt(w, true)
	}
}

// adopt advances the restores of a worker by one step each: read the partition and prove the membership, or place the
// bid. A worker that was removed from the group after its proof still places its bid.
func (s *sim) adopt(w *simWorker, calm bool) {
	if w.flight != nil {
		return
	}
	w.restoring = slices.DeleteFunc(w.restoring, func(r *simRestore) bool {
		switch {
		case !calm && s.rng.IntN(3) == 0, r.restorer == nil && w.generation != s.generation:
			return false
		case r.restorer == nil:
			s.takeOver(w, r, calm)
			return false
		}
		p := r.restorer.p
		if s.lethal.counted && r.from.Writer != 0 {
			r.from.Crashes++
		}
		b := &Bid{State: p.stateTP(), First: r.from.Successor(JournalPosition{w.writer, w.journal, w.next}), ReadOffset: r.restorer.StateOffset(), restorer: r.restorer}
		if !s.placeBid(b, calm) {
			*r = simRestore{tp: r.tp}
			return false
		}
		s.commitOffset(w, r.tp, b.First)
		if unread := s.read(p.tp, b.First.Next); len(unread) > 0 {
			p.backlog = unread[len(unread)-1].Offset + 1
		}
		p.beginEpoch(b)
		r.restorer.finish(w.engine, b.First.Next)
		return true
	})
}

// takeOver does what worker.takeOver does: the former owner is ended, its effects are sent again, and
// state and storage partitions are read.
func (s *sim) takeOver(w *simWorker, r *simRestore, calm bool) {
	served := s.served[r.tp.Topic]
	storage := record.TopicPartition{Topic: served.Topics.Storage, Partition: r.tp.Partition}
	restorer := newRestorer(newPartition(r.tp, served), s.applied[storage].Number)
	s.readState(restorer)
	c := restorer.checkpoint
	if s.offsetsOnly {
		c = s.offsets[r.tp]
		c.Epoch = restorer.checkpoint.Epoch
	}
	if served.Retired != nil {
		c.Next = max(c.Next, served.Retired.Ends[r.tp.Partition])
	}
	if c.Writer != 0 {
		t := s.tail(c)
		records := slices.Concat(t.State, t.Changes, t.Messages, t.Responses)
		if !calm && s.rng.IntN(8) == 0 {
			s.say("who takes %s[%d] over dies halfway", r.tp.Topic, r.tp.Partition)
			s.append(records[:s.rng.IntN(len(records)+1)])
			return
		}
		c = c.Follow(r.tp, storage, t, s.append(records))
		s.readState(restorer)
	}
	if w.writer == 0 {
		s.acquireJournal(w)
	}
	if served.Retired == nil {
		state := restorer.p.stateTP()
		s.must(restorer.checkComplete(state, s.end(state)))
		for _, rec := range s.read(storage, s.applied[storage].Next) {
			s.must(restorer.AddChange(rec))
		}
		if got := restorer.p.changes; got != c.Changes && !s.offsetsOnly {
			s.fail("%s[%d] has %d changes, not %d", storage.Topic, storage.Partition, got, c.Changes)
		}
	}
	r.restorer, r.from = restorer, c
}

// acquireJournal gives a worker the journal of its first partition.
func (s *sim) acquireJournal(w *simWorker) {
	coordinator := w.owns[0]
	w.journal = record.TopicPartition{Topic: s.served[coordinator.Topic].Topics.Journal, Partition: coordinator.Partition}
	s.writers++
	w.writer = uint64(s.now.Unix())<<32 | s.writers<<1 //nolint:gosec // positive
	s.journals[w.journal] = append(s.journals[w.journal], journaled{kind: 'c', writer: w.writer})
	w.next = int64(len(s.journals[w.journal]))
	s.say("%s[%d] belongs to %x from %d on", w.journal.Topic, w.journal.Partition, w.writer, w.next)
}

// tail seals a journal and reads what a writer has left.
func (s *sim) tail(c Checkpoint) *Tail {
	if !s.sealOff && s.counts(c.Journal, c.Writer) {
		s.journals[c.Journal] = append(s.journals[c.Journal], journaled{kind: 's', writer: c.Writer})
	}
	t := NewTail(c.From)
	for _, r := range s.journals[c.Journal][c.From:] {
		switch {
		case r.kind == 'c' && r.writer != c.Writer, r.kind == 's' && r.writer == c.Writer:
			return t
		case r.kind == 'r' && r.writer == c.Writer:
			s.must(t.Add(r.value))
		}
	}
	return t
}

// readState gives a restorer the records of its state partition that it has not seen yet.
func (s *sim) readState(r *Restorer) {
	stateTP := r.p.stateTP()
	give := func(rec record.Record) {
		if s.snapshotMarkOff && string(rec.Key) == statelog.KeySnapshot {
			return
		}
		if s.stampsOff {
			rec.Sequence = 1
		}
		if err := r.AddState(rec); err != nil {
			s.fail("%v", err)
		}
	}
	// Truncation may overtake the reader, which then goes on behind it.
	records := s.read(stateTP, r.StateOffset())
	at := 0
	if len(records) > 0 {
		at = s.rng.IntN(len(records))
	}
	from := r.StateOffset()
	for _, rec := range records[:at] {
		give(rec)
		from = rec.Offset + 1
	}
	if s.rng.IntN(2) == 0 {
		s.truncate()
	}
	for _, rec := range s.read(stateTP, from) {
		give(rec)
	}
}

// liveState counts what is held, parked and remembered in a partition, besides sequence numbers.
func liveState(p *partition) (n int) {
	for _, key := range p.state.Keys() {
		if key[0] != statelog.KindReceived && key != statelog.KeyReadEpoch && key != statelog.KeyIdempotencyBounds {
			n++
		}
	}
	return n
}
