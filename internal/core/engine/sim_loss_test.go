package engine

import (
	"math"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/consistentcut"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// simLoss models a log that loses markers and outcomes without a trace: neither the offsets nor the
// sequence numbers have a gap. At the end of the run, an operator sends the messages again. All methods
// accept a nil receiver, which loses nothing.
type simLoss struct {
	// messages lists the lost messages, and affected is the set of their transactions.
	messages []lostMessage
	affected map[txn.ID]bool
	// outcomes is the set of isolated transactions that have lost an awaited outcome.
	outcomes map[txn.ID]bool
	// resolved is set once the messages have been sent again.
	resolved bool
	// applied maps transactions to their last attempt that has ended, according to the database.
	applied map[txn.ID]uint32
	// tears counts the cuts that the storage worker has withheld, and sagaTears those that a saga has torn.
	tears, sagaTears int
}

type lostMessage struct {
	concern string
	value   []byte
}

// loseMarkers selects a workload without sagas, and a log that loses messages.
func (s *sim) loseMarkers() {
	s.edge.sagas = false
	s.brokers.loss = &simLoss{affected: map[txn.ID]bool{}, outcomes: map[txn.ID]bool{}, applied: map[txn.ID]uint32{}}
}

// The database never has part of a transaction whose marker was lost, and catches up once it is resolved.
func TestSimulationLostMarkers(t *testing.T) {
	t.Parallel()
	tears := 0
	for seed := uint64(1); seed <= uint64(*simSeeds) || tears == 0 && seed <= 100; seed++ {
		s, err := runSeed(t, seed, (*sim).loseMarkers)
		if err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		if got, want := s.database.writer.cutNumber, s.checker.frontier.CutNumber(); got != want {
			t.Fatalf("seed %d: the database stays at cut number %d, want %d", seed, got, want)
		}
		tears += s.brokers.loss.tears
	}
	if tears == 0 {
		t.Error("no cut was torn")
	}
}

// lose sometimes turns a marker or an awaited outcome into a message without any effect.
func (l *simLoss) lose(s *sim, m *message) {
	if l == nil || l.resolved || m.part.concern.Retired != nil {
		return
	}
	running := m.part.keys.running.Find(m.other.GetOutcome().GetKey())
	lost := (m.marker != nil || idempotency.IsAwaited(running)) && s.rng.IntN(5) == 0
	if s.programs != nil && m.marker != nil { // the tears of other transactions would hide those of sagas
		lost = s.edge.txns[txn.ID(m.marker.GetTxnId())].saga && (lost || m.marker.GetCommit())
	}
	if !lost {
		return
	}
	if m.marker != nil {
		l.affected[txn.ID(m.marker.GetTxnId())] = true
	} else {
		l.affected[txn.ID(running.GetTxnId())], l.outcomes[txn.ID(running.GetTxnId())] = true, !running.GetSaga()
	}
	l.messages = append(l.messages, lostMessage{m.part.concern.Name(), m.record.Value})
	m.marker, m.other = nil, &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Barrier{Barrier: &rkcyv1.Barrier{}}}
	m.record.Value = s.marshal(m.other)
}

// resolve sends the lost messages again.
func (l *simLoss) resolve(s *sim) {
	if l == nil {
		return
	}
	l.resolved = true
	for _, m := range l.messages {
		for i := range s.count(m.concern) { // a repartitioning may have moved the locks, and other partitions ignore the message
			s.brokers.append([]logrecord.Record{{Topic: s.topic(m.concern), Partition: i, Value: m.value}})
		}
	}
}

// recordCut records the transactions of a cut that the database has applied.
func (l *simLoss) recordCut(batches []storageapi.Batch) {
	for _, b := range batches {
		for _, c := range b.Changes {
			id, attempt := c.GetTxnId(), c.GetAttempt()
			if p := c.GetPending(); p.GetNext() != nil {
				id, attempt = p.GetTxnId(), p.GetNext().GetVisit().GetAttempt()-1
			} else if p != nil {
				id, attempt = p.GetTxnId(), math.MaxUint32
			}
			if id != nil {
				l.applied[txn.ID(id)] = max(l.applied[txn.ID(id)], attempt)
			}
		}
	}
}

// checkChange fails if the database already has another part of the attempt that has committed c, or a later attempt.
func (l *simLoss) checkChange(s *sim, c *rkcyv1.Change) {
	if l == nil {
		return
	}
	if c.GetTxnId() != nil && l.applied[txn.ID(c.GetTxnId())] >= c.GetAttempt() {
		x, kind := s.edge.txns[txn.ID(c.GetTxnId())], "transaction"
		if x.saga {
			kind = "saga"
		}
		s.fail("the database has had %s %v without the change of %s by attempt %d", kind, x.id, c.GetKey(), c.GetAttempt())
	}
	if c.GetOutcomes() == nil {
		return
	}
	records, err := idempotency.Records(c.GetOutcomes())
	s.must(err)
	for _, r := range records {
		if id := txn.ID(r.GetTxnId()); r.GetKey() != "" && l.outcomes[id] && l.applied[id] > 0 {
			s.fail("the database has had transaction %v without its idempotency record", id)
		}
	}
}

// checkTear fails if a cut is withheld for a transaction that has lost no message.
func (l *simLoss) checkTear(s *sim, tear *consistentcut.Tear) {
	if l == nil || !l.affected[tear.Txn] {
		s.fail("nothing was lost, but %v", tear)
		return
	}
	l.tears++
	if s.edge.txns[tear.Txn].saga {
		l.sagaTears++
	}
}
