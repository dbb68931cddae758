package processor

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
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
	kafka.Record
	answer bool
	bulk   bool   // for a state or storage topic: answers need not wait for it
	batch  *batch // of which this is the end
	from   int64  // the journal's offset behind that batch
	last   map[kafka.TopicPartition]int64
}

// counts reports whether a record of a writer at the end of a journal counts.
func (s *sim) counts(journal kafka.TopicPartition, writer uint64) bool {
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
	if !b.isEmpty() {
		value := b.marshal(nil)
		s.checkSizes(b, value)
		counts, at := s.counts(w.journal, w.writer), int64(len(s.journals[w.journal]))
		s.journals[w.journal] = append(s.journals[w.journal], journaled{'r', w.writer, value})
		if counts {
			for _, r := range b.changes {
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
	s.checkDirect(b.answers)
	w.engine.committed()
	s.heed(b)
	w.calls = append(w.calls, b.calls...)
	s.dispatch(w, b)
	if calm {
		s.deliver(w.out, w, -1)
	}
	return false
}

// dispatch puts the effects of a batch on their way.
func (s *sim) dispatch(w *simWorker, b *batch) {
	last := map[kafka.TopicPartition]int64{}
	for _, r := range slices.Concat(b.saved, kafka.PackChanges(b.changes), b.copies()) {
		w.out.items = append(w.out.items, simItem{Record: r, last: last, bulk: true})
	}
	for _, r := range b.messages {
		w.out.items = append(w.out.items, simItem{Record: r, last: last})
	}
	for _, r := range b.answers {
		w.out.items = append(w.out.items, simItem{Record: r, answer: true, last: last})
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
			message := !first.answer && !first.bulk && first.batch == nil
			if same || it.batch != nil || it.answer && message && !s.earlyAnswers {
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
		case item.answer && o.broken:
		case n > 0 && s.rng.IntN(40) == 0:
			s.say("%s[%d] could not be written; later records may arrive", item.Topic, item.Partition)
			o.broken = true
		case n > 0 && s.falseAck(item.Record):
			o.broken = o.broken || !s.env.trustAcks
		default:
			for tp, at := range s.append([]kafka.Record{item.Record}) {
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
	for tp, before := range w.engine.arrived(item.batch, item.last) {
		s.truncations = append(s.truncations, truncation{tp, before})
	}
	if s.rng.IntN(2) == 0 || s.table {
		s.truncate()
	}
	for tp, at := range w.engine.checkpoints(item.batch, w.writer, w.journal, item.from) {
		s.note(w, tp, at)
	}
}

// note commits an offset of the group, which refuses it from members of the past.
func (s *sim) note(w *simWorker, tp kafka.TopicPartition, at kafka.Position) bool {
	if w.generation != s.generation {
		return false
	}
	c, err := checkpointOf(at)
	s.must(err)
	s.noted[tp] = c
	return true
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
	s.deal = map[*simWorker][]kafka.TopicPartition{}
	for _, c := range simConcerns {
		for p := range s.count(c) {
			w := s.workers[s.rng.IntN(len(s.workers))]
			s.deal[w] = append(s.deal[w], kafka.TopicPartition{Topic: s.topic(c), Partition: p})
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
	if w.generation != s.generation || w.writer == 0 {
		return
	}
	s.deliver(w.out, w, -1)
	if w.writer == 0 {
		return // it broke
	}
	b := w.engine.finish(true)
	if !b.isEmpty() {
		w.flight = b
		if s.land(w, true) {
			return
		}
	} else {
		w.engine.committed()
		s.dispatch(w, b)
		s.deliver(w.out, w, -1)
	}
	for tp, at := range w.engine.settled(w.owns, 0, kafka.TopicPartition{}, 0) {
		s.note(w, tp, at)
	}
	s.say("partitions released in order")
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
	s.stats = s.stats.Add(w.engine.stats)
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

// adopt goes on with the restores of a worker: takes over what is to be restored, takes in what was.
func (s *sim) adopt(w *simWorker, calm bool) {
	if w.flight != nil || w.generation != s.generation {
		return // the group refuses to note that it has begun
	}
	w.restoring = slices.DeleteFunc(w.restoring, func(r *simRestore) bool {
		switch {
		case !calm && s.rng.IntN(3) == 0:
			return false
		case r.restorer == nil:
			s.takeOver(w, r, calm)
			return false
		}
		if unread := s.read(r.restorer.p.tp, r.next); len(unread) > 0 {
			r.restorer.p.backlog = unread[len(unread)-1].Offset + 1
		}
		r.restorer.finish(w.engine, r.next)
		return true
	})
}

// takeOver does what worker.takeOver does: the former owner is ended, its effects are sent again, and
// state and storage partitions are read.
func (s *sim) takeOver(w *simWorker, r *simRestore, calm bool) {
	c := s.noted[r.tp]
	if c.writer != 0 {
		t := s.tail(c)
		records := slices.Concat(t.state, t.changes, t.messages, t.answers)
		if !calm && s.rng.IntN(8) == 0 {
			s.say("who takes %s[%d] over dies halfway", r.tp.Topic, r.tp.Partition)
			s.append(records[:s.rng.IntN(len(records)+1)])
			return
		}
		s.append(records)
		c = c.follow(r.tp, t)
	}
	if w.writer == 0 {
		s.claim(w)
	}
	s.readPartition(r, c)
	c.storageEnd = r.restorer.p.storageEnd
	r.restorer.follow(c)
	r.next = c.next
	s.note(w, r.tp, r.restorer.p.checkpoint(c.next, w.writer, w.journal, w.next).position())
}

// claim gives a worker the journal of its first partition.
func (s *sim) claim(w *simWorker) {
	home := w.owns[0]
	w.journal = kafka.TopicPartition{Topic: s.served[home.Topic].topics.Journal, Partition: home.Partition}
	s.writers++
	w.writer = uint64(s.now.Unix())<<32 | s.writers<<1 //nolint:gosec // positive
	s.journals[w.journal] = append(s.journals[w.journal], journaled{kind: 'c', writer: w.writer})
	w.next = int64(len(s.journals[w.journal]))
	s.say("%s[%d] belongs to %x from %d on", w.journal.Topic, w.journal.Partition, w.writer, w.next)
}

// tail seals a journal and reads what a writer has left.
func (s *sim) tail(c checkpoint) *tail {
	if !s.sealOff && s.counts(c.journal, c.writer) {
		s.journals[c.journal] = append(s.journals[c.journal], journaled{kind: 's', writer: c.writer})
	}
	t := newTail(c.writer)
	for _, r := range s.journals[c.journal][c.from:] {
		switch {
		case r.kind == 'c' && r.writer != c.writer, r.kind == 's' && r.writer == c.writer:
			return t
		case r.kind == 'r' && r.writer == c.writer:
			s.must(t.add(r.value))
		}
	}
	return t
}

func (s *sim) readPartition(r *simRestore, c checkpoint) {
	served := s.served[r.tp.Topic]
	if served.retired != nil {
		r.restorer = newRestorer(newPartition(r.tp, served), 0)
		return
	}
	storage := kafka.TopicPartition{Topic: served.topics.Storage, Partition: r.tp.Partition}
	stateTP := kafka.TopicPartition{Topic: served.topics.State, Partition: r.tp.Partition}
	r.restorer = newRestorer(newPartition(r.tp, served), s.watermarks[storage].Number)
	give := func(rec kafka.Record) {
		if s.snapshotMarkOff && string(rec.Key) == snapshotKey {
			return
		}
		if s.stampsOff {
			rec.Number = 1
		}
		if err := r.restorer.stateRecord(rec); err != nil {
			s.fail("%v", err)
		}
	}
	// Truncation may overtake the reader, which then goes on behind it.
	records := s.read(stateTP, 0)
	at := 0
	if len(records) > 0 {
		at = s.rng.IntN(len(records))
	}
	from := int64(0)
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
	for _, rec := range s.read(storage, s.watermarks[storage].Next) {
		if err := r.restorer.change(rec); err != nil {
			s.fail("%v", err)
		}
	}
	r.restorer.p.storageEnd = s.end(storage)
	if got := r.restorer.p.changes; got != c.changes {
		s.fail("%s[%d] has %d changes, not %d", storage.Topic, storage.Partition, got, c.changes)
	}
}

// liveState counts what is held, parked and remembered in a partition, besides sequence numbers.
func liveState(p *partition) (n int) {
	for key := range p.state.live {
		if key[0] != stateReceived && key != stateCut {
			n++
		}
	}
	return n
}
