package engine

import (
	"fmt"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// simRouting selects the value of Input.LogRouting.
type simRouting int

const (
	routeDirectly simRouting = iota
	routeThroughLog
	// With routeEitherWay, each engine changes the value at random, even within a batch.
	routeEitherWay
)

// chooseRouting sets the routing for the next input of an engine.
func (s *sim) chooseRouting(e *Engine) {
	if s.routing != routeEitherWay {
		e.env.logRouting = s.routing == routeThroughLog
	} else if s.rng.IntN(4) == 0 {
		e.env.logRouting = !e.env.logRouting
	}
}

// checkVisited returns an error if a transaction has changed an instance without a visit in the process partition of
// that instance. It also returns the number of changes that it has checked.
func (ch *simChecker) checkVisited() (changes int, err error) {
	for _, storage := range sortedPartitions(ch.feed) {
		process := logrecord.TopicPartition{Topic: strings.Replace(storage.Topic, "storage", "process", 1), Partition: storage.Partition}
		visited := map[txn.ID]bool{}
		for _, r := range ch.sim.brokers.read(process, 0) {
			m := &rkcyv1.ProcessRecord{}
			ch.sim.unmarshal(r.Value, m)
			if m.GetVisit() != nil && !m.GetVisit().GetCheckIdempotency() {
				visited[txn.ID(m.GetVisit().GetTxn().GetId())] = true
			}
			if v := m.GetLocalVisit(); v != nil {
				visited[txn.ID(v.GetTxnId())] = true
			}
		}
		for _, c := range ch.feed[storage] {
			if c.GetTxnId() == nil {
				continue
			}
			changes++
			if !visited[txn.ID(c.GetTxnId())] {
				return changes, fmt.Errorf("%v has changed %s, but has no visit in %v", txn.ID(c.GetTxnId()), c.GetKey(), process)
			}
		}
	}
	return changes, nil
}

// With log routing, all guarantees hold, and every visit leaves a record in a process topic.
func TestSimulationLogRouting(t *testing.T) {
	t.Parallel()
	changes := 0
	forRoutingSeeds(t, func(seed uint64) error {
		s, err := runSeed(t, seed, func(s *sim) {
			s.verbose, s.routing = *simSeed != 0, routeThroughLog
			if seed%3 == 0 {
				s.runPrograms()
			}
		})
		if err != nil {
			return err
		}
		if stats := s.cluster.stats; stats.Relayed > 0 {
			return fmt.Errorf("%d messages were relayed", stats.Relayed)
		}
		n, err := s.checker.checkVisited()
		changes += n
		return err
	})
	if changes == 0 {
		t.Error("no change was checked")
	}
}

// All guarantees hold while the workers disagree about the routing, also across upgrades, repartitionings and recoveries.
func TestSimulationMixedRouting(t *testing.T) {
	t.Parallel()
	run := func(seed uint64) error {
		_, err := runSeed(t, seed, func(s *sim) {
			s.verbose, s.routing = *simSeed != 0, routeEitherWay
			switch seed % 3 {
			case 0:
				s.runPrograms()
				programScenarios[seed/3%uint64(len(programScenarios))](s)
			case 1:
				s.move()
			}
		})
		return err
	}
	// In this seed, a run that has reached the root of an index in another partition goes on to its pages with log routing.
	if err := run(108); err != nil {
		t.Fatal(err)
	}
	forRoutingSeeds(t, run)
}

// checkVisited must notice the shortcuts of direct routing.
func TestSimulationLogRoutingFinds(t *testing.T) {
	t.Parallel()
	s, err := runSeed(t, 1, func(*sim) {})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.checker.checkVisited(); err == nil {
		t.Error("every visit was found in the process topics")
	}
}

func forRoutingSeeds(t *testing.T, run func(seed uint64) error) {
	t.Helper()
	first, last := uint64(1), uint64(*simSeeds/4)
	if *simSeed != 0 {
		first, last = *simSeed, *simSeed
	}
	for seed := first; seed <= last; seed++ {
		if err := run(seed); err != nil {
			t.Fatalf("run it again with -sim.seed=%d: %v", seed, err)
		}
	}
}
