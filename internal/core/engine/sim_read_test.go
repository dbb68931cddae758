package engine

import (
	"bytes"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// simUnrecorded models unrecorded reads; see docs/design/reads.md#unrecorded-reads. To the engines, a copy of a read is
// a transaction like any other, so the edge sends its copies only once the faults have ended.
type simUnrecorded struct {
	// answered and lost count the reads that asked to be unrecorded.
	answered, lost int
	// ids is the set of transactions whose response was left out of a journal.
	ids map[txn.ID]bool
	// The negative controls. If early is set, a worker answers before its append. If silent is set, the edge does not
	// ask again.
	early, silent bool
}

// allowsLoss reports whether the edge asks again for the transaction of a first visit. The other workloads reconstruct
// their history from the responses in the journal.
func (ed *simEdge) allowsLoss(x *simTxn, first *rkcyv1.Visit) bool {
	s := ed.sim
	ownChecks := s.table || s.programs != nil || s.ledger != nil || s.scheduled != nil || s.roles != nil
	return !ownChecks && x.key == "" && !x.accepted && txnstate.MayAskAgain(first)
}

// noteUnrecorded checks that the journal record of a batch lacks its unrecorded responses.
func (s *sim) noteUnrecorded(b *Batch, journalRecord []byte) {
	for i, r := range b.Replies {
		if !r.Unrecorded {
			continue
		}
		if bytes.Contains(journalRecord, r.Value) {
			s.fail("the journal has an unrecorded response")
		}
		if s.unrecorded.ids == nil {
			s.unrecorded.ids = map[txn.ID]bool{}
		}
		s.unrecorded.ids[txn.ID(b.Responses[i].Key)] = true
	}
}

// answerEarly applies the negative control of the same name to a batch that has just been built.
func (s *sim) answerEarly(b *Batch) {
	for _, r := range b.Replies {
		response := &rkcyv1.Response{}
		if r.Unrecorded && s.unrecorded.early && proto.Unmarshal(r.Value, response) == nil && response.GetPartition() == nil {
			s.edge.respond(r.Value)
		}
	}
}

// askAgain replaces each read that has no response by a copy. No fault is left that could lose the copy.
func (ed *simEdge) askAgain() {
	u := &ed.sim.unrecorded
	var lost []*simTxn
	ed.order = slices.DeleteFunc(ed.order, func(x *simTxn) bool {
		if x.asksAgain && x.responses == 0 && !u.silent {
			lost = append(lost, x)
			return true
		}
		if x.asksAgain {
			u.answered++
		}
		return false
	})
	u.lost += len(lost)
	for _, x := range lost {
		again := &simTxn{id: x.id, submitted: ed.sim.clock, steps: x.steps, inputs: x.inputs, skips: x.skips, reversed: x.reversed}
		again.id[0] ^= 0x80
		ed.send(again, script(again.id, false, again.lines()...))
	}
	ed.giveUp(true)
}

// readOften makes half of the transactions reads.
func (s *sim) readOften() {
	s.edge.plain, s.edge.readers, s.database.fast = true, true, true
}

func TestSimulationUnrecordedReads(t *testing.T) {
	t.Parallel()
	var answered, lost, unrecorded int
	for seed := range uint64(max(*simSeeds/4, 10)) {
		s, err := runSeed(t, seed+1, func(s *sim) {
			s.readOften()
			s.database.fast = seed%2 == 0 // otherwise reads wait for loads, too
		})
		if err != nil {
			t.Fatalf("seed %d: %v", seed+1, err)
		}
		answered, lost = answered+s.unrecorded.answered, lost+s.unrecorded.lost
		for _, x := range s.edge.order {
			// A single command takes no lock. A function may have had an unrecorded end in a batch that was not committed.
			if !x.asksAgain || len(x.steps) > 1 {
				continue
			}
			unrecorded++
			if !s.unrecorded.ids[x.id] || len(s.idempotency.outcomes[x.id]) > 0 {
				t.Fatalf("seed %d: the read %v was recorded", seed+1, x.id)
			}
		}
	}
	t.Logf("%d reads were answered, and %d lost", answered, lost)
	if answered == 0 || lost == 0 || unrecorded == 0 {
		t.Error("the runs did not both answer and lose unrecorded reads")
	}
}
