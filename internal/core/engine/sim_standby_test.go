package engine

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// simStandbys models the warm copies. Every worker follows every partition, at its own pace, and preloads rows that
// it installs much later. It uses the copy for its next takeover of the partition. Owners preload rows too.
type simStandbys struct {
	on bool
	// offerChecksOff installs a preloaded row even if the copy has evicted the instance since the row was read.
	offerChecksOff bool
	// ownerChecksOff does the same in the cache of an owner.
	ownerChecksOff bool
	// offers lists the rows that owners have read. Each may be offered at any later time, to any engine.
	offers []Offer
	// preloaded counts the rows that owners have installed.
	preloaded int
	// adopted counts the instances that takeovers have found in copies.
	adopted int
}

// simCopy is a worker's copy of a partition.
type simCopy struct {
	*WarmCopy
	// offers lists the rows that have been read. Each may be offered at any later time.
	offers []Offer
}

// follow lets a worker's copy of a partition make some progress.
func (cl *simCluster) follow() {
	if !cl.standbys.on {
		return
	}
	s := cl.sim
	w, concern := cl.workers[s.rng.IntN(len(cl.workers))], s.concerns[s.rng.IntN(len(s.concerns))]
	tp := logrecord.TopicPartition{Topic: s.topic(concern), Partition: s.rng.Int32N(s.count(concern))}
	cl.preload(w.engine, concern)
	served := s.served[tp.Topic]
	storage := logrecord.TopicPartition{Topic: served.Topics.Storage, Partition: tp.Partition}
	if w.copies == nil {
		w.copies = map[logrecord.TopicPartition]*simCopy{}
	}
	if w.copies[tp] == nil {
		w.copies[tp] = &simCopy{WarmCopy: NewWarmCopy(tp, served, s.database.applied[storage])}
	}
	c := w.copies[tp]
	state, changes := c.Offsets()
	s.must(s.brokers.reader(c.r.p.stateTP())(state, state+s.rng.Int64N(20), c.AddState))
	s.must(s.brokers.reader(storage)(changes, changes+s.rng.Int64N(6), c.AddChange))
	s.must(c.Advance(s.database.applied[storage]))
	c.Trim(s.rng.Int64N(2) * s.rng.Int64N(3000))

	key := simKey(s.rng.IntN(s.edge.keys))
	_, partition, _ := s.Route(concern, key)
	if found, row := c.View().Lookup(key), s.database.rows[concern+"/"+key]; partition == tp.Partition &&
		found.Value == nil && row.GetVersion() > 0 {
		c.offers = append(c.offers, Offer{View: c.View(), Key: key, Instance: row, Version: found.Version})
	}
	if len(c.offers) > 0 {
		o := c.offers[s.rng.IntN(len(c.offers))]
		if cl.standbys.offerChecksOff {
			o.Version = c.View().Lookup(o.Key).Version
		}
		c.Preload([]Offer{o}, 1<<20)
	}
}

// preload reads a row for an engine, and offers it some that were read earlier.
func (cl *simCluster) preload(e *Engine, concern string) {
	s, st := cl.sim, &cl.standbys
	key := simKey(s.rng.IntN(s.edge.keys))
	if p, row := e.env.ownerOf(concern, key), s.database.rows[concern+"/"+key]; p != nil && row.GetVersion() > 0 {
		view := p.instances.View()
		if found := view.Lookup(key); found.Value == nil {
			st.offers = append(st.offers, Offer{View: view, Key: key, Instance: row, Version: found.Version})
		}
	}
	before := e.Status().Instances
	for _, o := range st.offers[max(len(st.offers)-64, 0):] {
		if s.rng.IntN(4) > 0 {
			continue
		}
		if st.ownerChecksOff {
			o.Version = o.View.Lookup(o.Key).Version
		}
		e.loader.offer(e.env.partitionWith(o.View), o, (*cache.Table).Preload) // unlike Engine.Preload, even if the tiny cache is full
	}
	st.preloaded += e.Status().Instances - before
}

// reader returns a function that reads from a partition.
func (br *simBrokers) reader(tp logrecord.TopicPartition) ReadRange {
	return func(from, end int64, fn func(logrecord.Record) error) error {
		for _, rec := range br.read(tp, from) {
			if rec.Offset >= end {
				break
			}
			if err := fn(rec); err != nil {
				return err
			}
		}
		return nil
	}
}

// takeCopy returns a worker's copy of a partition that it takes over, or nil.
func (cl *simCluster) takeCopy(w *simWorker, tp logrecord.TopicPartition) *WarmCopy {
	c := w.copies[tp]
	delete(w.copies, tp)
	if c == nil || cl.sim.served[tp.Topic].Retired != nil {
		return nil
	}
	instances, _, _ := c.Size()
	cl.standbys.adopted += instances
	return c.WarmCopy
}

// All guarantees hold if takeovers start from warm copies.
func TestSimulationWithStandbys(t *testing.T) {
	t.Parallel()
	adopted, preloaded := 0, 0
	for seed := range uint64(max(*simSeeds/3, 6)) {
		s, err := runSeed(t, seed, func(s *sim) {
			s.cluster.standbys.on = true
			switch seed % 3 {
			case 1:
				s.move()
			case 2:
				s.runPrograms()
			}
		})
		if err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		adopted += s.cluster.standbys.adopted
		preloaded += s.cluster.standbys.preloaded
	}
	if preloaded == 0 {
		t.Error("no owner has preloaded an instance")
	}
	if adopted == 0 {
		t.Error("no takeover has found an instance in a copy")
	}
}

func TestSimulationFindsStalePreloadedRow(t *testing.T) {
	if testing.Short() {
		t.Skip("a negative control that needs many seeds")
	}
	t.Parallel()
	for name, bug := range map[string]simStandbys{
		"standby": {on: true, offerChecksOff: true},
		"owner":   {on: true, ownerChecksOff: true},
	} {
		t.Run(name, func(t *testing.T) {
			for seed := range uint64(1000) {
				if _, err := runSeed(t, seed, func(s *sim) { s.cluster.standbys = bug }); err != nil {
					t.Logf("seed %d: %v", seed, err)
					return
				}
			}
			t.Error("no seed has noticed a stale row")
		})
	}
}
