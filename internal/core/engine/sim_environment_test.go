package engine

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/writerid"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// simEnvironment models the Kafka client, the brokers and the clocks. Every run injects false
// acknowledgements, resent records and edge restarts. simCluster.deliver also reorders records
// across partitions.
type simEnvironment struct {
	// outages enables outages of up to two months.
	outages bool
	// steadiness is the number of times by which the rate of crashes is halved.
	steadiness int
	// maxSkew is how far a clock may be ahead or behind.
	maxSkew time.Duration
	// edgeSkew is how far the edge's clock is ahead.
	edgeSkew time.Duration
	// recent lists all appended records, in order.
	recent []logrecord.Record

	// trustAcks reintroduces a bug: an acknowledgement without an offset counts as success.
	trustAcks bool
	// forgetWriters reintroduces a bug: when a new writer appears, a partition forgets the writers
	// that started more than 48 hours earlier.
	forgetWriters bool
	// started maps each pair of writer id and epoch to the time of its first message.
	started map[[2]uint64]time.Time
}

func (ed *simEdge) now() time.Time { return ed.sim.now.Add(ed.sim.env.edgeSkew) }

// longRun prepares a run that spans months. Retries are only deduplicated within the idempotency
// window, so the window covers the whole run.
func (s *sim) longRun(outages bool) {
	const year = 365 * 24 * time.Hour
	s.now, s.idempotency.customWindow, s.env.outages = s.now.Add(year), 10*year, outages
}

// crashes decides whether a fault occurs that crashes a worker. It does so once in n times, unless the run is steadier.
func (s *sim) crashes(n int) bool { return s.rng.IntN(n<<s.env.steadiness) == 0 }

// disturb causes at most one random event.
func (s *sim) disturb() {
	switch n := s.rng.IntN(300); {
	case n < 15:
		s.brokers.resend()
	case n < 17:
		s.brokers.resendCommit()
	case n < 19:
		s.edge.restart()
	case n < 21 && s.env.outages:
		s.outage()
	case n >= 294:
		s.setClocks(s.env.maxSkew)
	}
}

// falseAck decides whether the client reports r as delivered, without an offset, although no broker
// wrote it. Later records for the same partition are written.
func (br *simBrokers) falseAck(r logrecord.Record) bool {
	if br.sim.table || !br.sim.crashes(100) {
		return false
	}
	br.sim.say("%s[%d]: a record is acknowledged but not written", r.Topic, r.Partition)
	return true
}

// resend appends a record a second time, as the client does under a new producer epoch. It is
// usually a recent one, but a frozen process can also do this weeks later.
func (br *simBrokers) resend() {
	records := br.sim.env.recent
	if br.sim.rng.IntN(4) > 0 {
		records = records[max(len(records)-20, 0):]
	}
	if len(records) > 0 {
		br.sim.say("the client resends a record")
		br.append([]logrecord.Record{records[br.sim.rng.IntN(len(records))]})
	}
}

// resendCommit is like resend, but duplicates a journal record.
func (br *simBrokers) resendCommit() {
	w := br.sim.cluster.workers[br.sim.rng.IntN(len(br.sim.cluster.workers))]
	journal := br.journals[w.journal]
	if len(journal) == 0 {
		return
	}
	if r := journal[max(len(journal)-1-br.sim.rng.IntN(3), 0)]; r.kind != logrecord.JournalAcquire && r.kind != logrecord.JournalSeal {
		br.sim.say("the client resends a commit of %x", r.writer)
		br.journals[w.journal] = append(journal, r)
	}
}

// restart makes the edge use new writer ids.
func (ed *simEdge) restart() {
	for _, l := range ed.lanes {
		l.writer = 0
	}
}

// outage stops the platform, gracefully or not, for two days to two months. When it starts again,
// direct requests can overtake the backlog.
func (s *sim) outage() {
	s.edge.giveUp(true)
	s.cluster.rebalance(true)
	unavailable := time.Duration(49+s.rng.IntN(60*24)) * time.Hour
	s.say("outage of %v", unavailable)
	s.now = s.now.Add(unavailable)
	s.edge.restart()
	s.cluster.rebalance(true)
}

// setClocks gives each clock either the correct time or a random skew of up to limit.
func (s *sim) setClocks(limit time.Duration) {
	skew := func() time.Duration {
		if limit == 0 || s.rng.IntN(3) > 0 {
			return 0
		}
		return time.Duration(s.rng.Int64N(int64(2*limit))) - limit
	}
	s.env.edgeSkew = skew()
	for _, w := range s.cluster.workers {
		w.skew = skew()
	}
}

// skipIdleTime advances the clock to the next timer if that is far in the future, which happens
// when a skewed clock has scheduled it. It ignores the retries that poll for the outcome of such a timer.
func (s *sim) skipIdleTime() {
	if s.env.maxSkew == 0 || s.clock%20 != 0 {
		return
	}
	next := int64(never)
	for _, w := range s.cluster.workers {
		for _, p := range w.engine.env.sorted {
			next = min(next, p.timers.Cursor().DueMs)
			if t := p.timers.Next(); t != nil && t.IsHolder() {
				next = min(next, t.DueMs)
			}
			for t := range p.timers.All() {
				if polls := t.Visit.GetCheckIdempotency() && t.DueMs <= s.now.Add(time.Minute).UnixMilli(); !t.Stuck && !polls {
					next = min(next, t.DueMs)
				}
			}
		}
	}
	if next != never && next > s.now.Add(time.Minute).UnixMilli() {
		s.now = time.UnixMilli(next)
	}
}

// dropNumbers applies the switches that disable deduplication, just before an input is processed.
func (cl *simCluster) dropNumbers(e *Engine, in *message) {
	r, inbound := &in.record, in.part.inbound
	if r.Sequence == 0 {
		return
	}
	if cl.sim.env.forgetWriters {
		cl.forgetWriters(inbound, r)
	}
	var off bool
	if stream := inbound.streams[r.Writer]; writerid.SendsRequests(r.Writer) {
		off = cl.sim.bugs.requestsOff
	} else if stream != nil {
		next := stream.sequence // a copy
		off = cl.sim.bugs.numbersOff && inbound.isDuplicate(r) || cl.sim.bugs.gapsOff && !inbound.isDuplicate(r) && !next.Take(r)
	}
	if off {
		r.Sequence = 0
		again := e.decoder.decode(*r) // decode it now; the decoder skipped it as a duplicate
		in.record, in.request, in.err, in.duplicate = again.record, nil, again.err, again.duplicate
		in.visit, in.marker, in.other = again.visit, again.marker, again.other
	}
}

func (cl *simCluster) forgetWriters(in *inbound, r *logrecord.Record) {
	if cl.sim.env.started == nil {
		cl.sim.env.started = map[[2]uint64]time.Time{}
	}
	key := func(writer, number uint64) [2]uint64 {
		epoch, _ := logrecord.SplitSequenceNumber(number)
		return [2]uint64{writer, epoch}
	}
	at := r.Time
	if isDirect(r) {
		at = cl.sim.now
	}
	if _, known := cl.sim.env.started[key(r.Writer, r.Sequence)]; known {
		return
	}
	cl.sim.env.started[key(r.Writer, r.Sequence)] = at
	maps.DeleteFunc(in.streams, func(writer uint64, stream *stream) bool {
		return at.Sub(cl.sim.env.started[key(writer, stream.highest)]) > 48*time.Hour
	})
}

// checkChangesTakenOnce verifies that a reader of a storage partition, such as a change handler, takes no change twice.
// The database alone would not show that, because it combines the changes of an instance.
func (ch *simChecker) checkChangesTakenOnce() (errs []error) {
	for _, tp := range ch.sim.storagePartitions() {
		var sequence logrecord.Sequence
		sequence.Begin(0)
		for _, r := range ch.sim.brokers.read(tp, 0) {
			last := sequence.Last()
			if sequence.Take(&r) && r.Sequence == last {
				errs = append(errs, fmt.Errorf("a reader of %v takes change %d twice at offset %d", tp, last, r.Offset))
			}
		}
	}
	return errs
}

// checkSequences verifies that no gap is open, and that no message was reported as lost.
func (ch *simChecker) checkSequences() (errs []error) {
	for _, w := range ch.sim.cluster.workers {
		for _, p := range w.engine.env.sorted {
			for _, g := range p.inbound.gaps() {
				errs = append(errs, fmt.Errorf("%v is missing %v", p.tp, g))
			}
		}
	}
	for _, c := range ch.sim.concerns {
		for _, r := range ch.sim.brokers.read(logrecord.TopicPartition{Topic: "error." + c}, 0) {
			q := &rkcyv1.DeadLetter{}
			ch.sim.unmarshal(r.Value, q)
			if slices.Contains([]rkcyv1.Disposition{
				rkcyv1.Disposition_DISPOSITION_LOST, rkcyv1.Disposition_DISPOSITION_UNCERTAIN,
			}, q.GetDisposition()) {
				errs = append(errs, fmt.Errorf("dead letter: %s", q.GetReason()))
			}
		}
	}
	return errs
}

// Safety depends neither on the length of an outage nor on any clock.
func TestSimulationOutagesAndSkew(t *testing.T) {
	t.Parallel()
	first, last := uint64(1), uint64(*simSeeds)
	if *simSeed != 0 {
		first, last = *simSeed, *simSeed
	}
	committed, submitted := 0, 0
	for seed := first; seed <= last; seed++ {
		s, err := runSeed(t, seed, func(s *sim) {
			s.verbose = *simSeed != 0
			s.longRun(seed%3 != 0)
			if seed%3 != 1 {
				s.env.maxSkew = 5 * 24 * time.Hour
			}
			if seed%4 == 0 {
				s.move()
			}
		})
		if err != nil {
			t.Fatalf("run it again with -sim.seed=%d: %v", seed, err)
		}
		submitted += len(s.edge.order)
		for _, x := range s.edge.order {
			if x.response.GetError() == nil {
				committed++
			}
		}
	}
	t.Logf("%d of %d transactions committed", committed, submitted)
	if *simSeed == 0 && committed < submitted/10 {
		t.Error("too few transactions committed to prove anything")
	}
}
