package engine

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/consistentcut"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file models the cut topic and the storage worker. Reports arrive late, twice and out of
// order, and the storage worker restarts from the database's position. The checker verifies that the
// database always holds exactly the transactions of the cut numbers before its own. That those form a
// prefix of the serial order is part of the final checks.

// simWriter is the state of the storage worker.
type simWriter struct {
	// cutNumber and saved are the position in the database.
	cutNumber uint64
	saved     []byte
	// frontier and collector are nil before the first run, and after a restart.
	frontier  *consistentcut.Frontier
	collector *consistentcut.Collector
	// collecting is true if a cut has begun, but lacks changes that have not arrived yet.
	collecting bool
	// written holds the changes of instances that the database has received.
	written map[string]bool
}

// slowSenderPeriod is a number of events; see simCluster.slowSender.
const slowSenderPeriod = 50

// slowDown selects a workload of plain transactions, and delays the effects of one worker.
func (s *sim) slowDown() { s.edge.plain, s.edge.sagas, s.cluster.slowSender = true, false, true }

// Cuts stay whole when the markers of one worker are much slower than the reports of the others.
func TestSimulationSlowSender(t *testing.T) {
	t.Parallel()
	for seed := uint64(1); seed <= uint64(max(*simSeeds/3, 10)); seed++ {
		if _, err := runSeed(t, seed, (*sim).slowDown); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
	}
}

// permitReport lets a worker read some reports of the cut topic, and usually allows its next batch
// to have a report of its own.
func (cl *simCluster) permitReport(w *simWorker, calm bool) {
	if cl.sim.table {
		return
	}
	reports := cl.sim.brokers.reports
	for i := range reports {
		if calm || i < len(reports)-cl.sim.rng.IntN(3) {
			w.cutTopic.Add(int64(i), reports[i])
		}
	}
	if calm || cl.sim.rng.IntN(4) > 0 {
		w.engine.out.reports.log = new(w.cutTopic)
	}
}

// report appends a report to the cut topic, and returns its offset.
func (cl *simCluster) report(r *rkcyv1.CutReport) int64 {
	if bugs := cl.sim.bugs; bugs.reportsIgnoreLocks || bugs.earlyBarriers {
		r = proto.CloneOf(r)
		for _, p := range r.GetPartitions() {
			p.Barrier = math.MaxInt64
			if bugs.reportsIgnoreLocks {
				p.Locked = false
			}
		}
	}
	br := &cl.sim.brokers
	br.reports = append(br.reports, r)
	cl.sim.say("epoch@%d %v", len(br.reports)-1, r)
	cl.sim.must(cl.sim.checker.frontier.Add(cl.sim.marshal(r)))
	return int64(len(br.reports) - 1)
}

// landReports appends up to n of the reports that are on their way, or all of them if n < 0.
func (cl *simCluster) landReports(n int) {
	for ; n != 0 && len(cl.lateReports) > 0; n-- {
		i := 0
		if n > 0 && cl.sim.rng.IntN(4) == 0 {
			i = cl.sim.rng.IntN(len(cl.lateReports))
		}
		cl.report(cl.lateReports[i])
		if n < 0 || cl.sim.rng.IntN(10) > 0 { // otherwise it arrives again
			cl.lateReports = slices.Delete(cl.lateReports, i, i+1)
		}
	}
}

// storagePartitions returns the storage partitions of all generations.
func (s *sim) storagePartitions() map[storageapi.Partition]logrecord.TopicPartition {
	all := map[storageapi.Partition]logrecord.TopicPartition{}
	add := func(concern string, generation int, topic string, count int32) {
		for i := range count {
			all[storageapi.Partition{Concern: concern, Generation: uint32(generation), Partition: i}] = logrecord.TopicPartition{
				Topic: topic, Partition: i,
			}
		}
	}
	for _, c := range s.concerns {
		for generation, f := range s.moving.former[c] {
			add(c, generation, f.storage, f.count)
		}
		add(c, s.moving.generations[c], "storage."+c+s.suffix(c), s.count(c))
	}
	return all
}

// persist models the storage worker: it reads some or all of the new reports and changes, and applies
// the cuts that they complete.
func (db *simDatabase) persist(all bool) {
	s, w := db.sim, &db.writer
	if s.table {
		db.persistEverything()
		return
	}
	if w.frontier == nil || s.rng.IntN(5) == 0 {
		db.restartWriter()
	}
	for {
		if !w.collecting {
			for int(w.frontier.Next()) < len(s.brokers.reports) && (all || s.rng.IntN(30) > 0) {
				s.must(w.frontier.Add(s.marshal(s.brokers.reports[w.frontier.Next()])))
			}
			if w.frontier.CutNumber() == w.cutNumber {
				return
			}
			w.collector.Begin(w.frontier)
			w.collecting = true
		}
		partitions := s.storagePartitions()
		for _, p := range slices.SortedFunc(maps.Keys(partitions), storageapi.Partition.Compare) {
			for _, r := range s.brokers.read(partitions[p], w.collector.Read(p).Next) {
				_, err := w.collector.Add(p, &r)
				s.must(err)
			}
		}
		if len(w.collector.Missing()) > 0 {
			return
		}
		if tear := w.collector.Tear(); tear != nil && !s.bugs.tearsOff {
			s.brokers.loss.checkTear(s, tear)
			w.collecting = false
			if w.collector.Overflowed() {
				db.restartWriter()
			}
			return
		}
		if next := int(w.frontier.Next()); next < len(s.brokers.reports) && next%2 == 0 && !w.collector.Overflowed() {
			w.collecting = false // extend the cut
			continue
		}
		db.applyCut(partitions)
		if w.collector.Overflowed() {
			db.restartWriter()
		}
	}
}

func (db *simDatabase) restartWriter() {
	w := &db.writer
	applied := map[storageapi.Partition]storageapi.AppliedOffset{}
	for p, tp := range db.sim.storagePartitions() {
		applied[p] = storageapi.AppliedOffset(db.applied[tp])
	}
	var err error
	w.frontier, err = consistentcut.Decode(w.saved)
	db.sim.must(err)
	w.collector, w.collecting = consistentcut.NewCollector(storageapi.Position{
		CutNumber: w.cutNumber, Frontier: w.saved, Applied: applied,
	}, db.sim.rng.IntN(2000)), false
}

// applyCut applies the finished cut, checks the database, and tells the workers how far it is.
func (db *simDatabase) applyCut(partitions map[storageapi.Partition]logrecord.TopicPartition) {
	s, w := db.sim, &db.writer
	s.must(w.collector.Err())
	batches, applied := w.collector.Finish()
	for _, b := range batches {
		for _, c := range b.Changes {
			db.checkOnce(b.Partition.Concern, c)
			db.store(partitions[b.Partition], c)
		}
	}
	for p, at := range applied {
		db.applied[partitions[p]] = logrecord.AppliedOffset(at)
	}
	var err error
	w.saved, err = w.frontier.Encode()
	s.must(err)
	w.cutNumber, w.collecting = w.frontier.CutNumber(), false
	s.say("the database is at cut number %d", w.cutNumber)
	if s.brokers.loss != nil { // a transaction can be missing entirely, so the cut need not be a prefix
		s.brokers.loss.recordCut(batches)
		db.notifyWorkers()
		return
	}
	s.checker.checkCut(partitions)
	s.checker.recordCut()
	db.notifyWorkers()
}

// checkOnce fails if the database receives a change of an instance again. An insert-only table would get a second row.
func (db *simDatabase) checkOnce(concern string, c *rkcyv1.Change) {
	w := &db.writer
	if c.GetKey() == "" {
		return
	}
	name := fmt.Sprintf("version %d of %s/%s from visit %d.%d of %x",
		c.GetAfter().GetVersion(), concern, c.GetKey(), c.GetAttempt(), c.GetVisit(), c.GetTxnId())
	if w.written[name] {
		db.sim.fail("the database receives %s twice", name)
	}
	if w.written == nil {
		w.written = map[string]bool{}
	}
	w.written[name] = true
}

// persistEverything applies all changes in the log. It serves the tests that drive engines by hand,
// which write no reports.
func (db *simDatabase) persistEverything() {
	partitions := db.sim.storagePartitions()
	for _, p := range slices.SortedFunc(maps.Keys(partitions), storageapi.Partition.Compare) {
		tp := partitions[p]
		var numbers logrecord.Sequence
		numbers.Begin(db.applied[tp].Number)
		for _, r := range db.sim.brokers.read(tp, db.applied[tp].Next) {
			if numbers.Take(&r) {
				change := &rkcyv1.Change{}
				db.sim.unmarshal(r.Value, change)
				db.store(tp, change)
				db.applied[tp] = logrecord.AppliedOffset{Next: r.Next(), Number: r.Sequence}
			}
		}
	}
	db.notifyWorkers()
}

func (db *simDatabase) store(tp logrecord.TopicPartition, c *rkcyv1.Change) {
	if c.GetOutcomes() != nil {
		db.storeKeys(tp, c)
		return
	}
	concern, _, _ := strings.Cut(strings.TrimPrefix(tp.Topic, "storage."), ".")
	if p := c.GetPending(); p != nil {
		if !db.sim.table || p.GetName() != "" { // see simChecker.remember
			db.storePending(concern, p)
		}
		return
	}
	db.rows[concern+"/"+c.GetKey()] = c.GetAfter()
}

func (db *simDatabase) notifyWorkers() {
	s := db.sim
	for _, c := range db.sim.concerns {
		for p := range s.count(c) {
			for _, w := range s.cluster.workers {
				w.engine.advance(logrecord.TopicPartition{Topic: s.topic(c), Partition: p},
					db.applied[logrecord.TopicPartition{Topic: "storage." + c + s.suffix(c), Partition: p}].Number)
			}
		}
	}
}

// checkCut fails unless each row is the last committed version of its instance from a cut number that
// the database has.
func (ch *simChecker) checkCut(partitions map[storageapi.Partition]logrecord.TopicPartition) {
	db := &ch.sim.database
	want := map[string]*rkcyv1.Instance{}
	for _, p := range slices.SortedFunc(maps.Keys(partitions), storageapi.Partition.Compare) {
		for _, c := range ch.feed[partitions[p]] {
			at := p.Concern + "/" + c.GetKey()
			if c.GetCutNumber() < db.writer.cutNumber {
				want[at] = c.GetAfter()
			} else if _, earlier := want[at]; !earlier && proto.Equal(db.rows[at], c.GetAfter()) && c.GetAfter().GetVersion() > 1 {
				ch.sim.fail("the database at cut number %d has a version of %s from cut number %d",
					db.writer.cutNumber, at, c.GetCutNumber())
			}
		}
	}
	for _, at := range slices.Sorted(maps.Keys(want)) {
		if !proto.Equal(db.rows[at], want[at]) {
			ch.sim.fail("the database at cut number %d has version %d of %s, want version %d",
				db.writer.cutNumber, db.rows[at].GetVersion(), at, want[at].GetVersion())
		}
	}
}

// checkCutNumber fails if a change is committed to a cut number that the reports have declared complete.
func (ch *simChecker) checkCutNumber(c *rkcyv1.Change) {
	if complete := ch.frontier.CutNumber(); c.GetCutNumber() < complete && ch.sim.brokers.loss == nil {
		ch.sim.fail("a change of %s joins cut number %d, but all cut numbers before %d were reported as complete",
			c.GetKey(), c.GetCutNumber(), complete)
	}
}
