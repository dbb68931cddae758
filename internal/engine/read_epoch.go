package engine

import rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"

// A cut separates the transactions of a platform: each was decided before it or behind it, and one
// that depends on another, by what it read or wrote, is not before the cut if the other is behind
// it. Whoever wants one gives all partitions its number. Workers pass the last number that they know
// on with all they send, as a Lamport clock, so none decides before a cut what follows from something
// behind it. A snapshot of the database is all changes before a cut.

// stateCut is the key of the state record that has the last cut.
const stateCut = "x"

func cutRecord(cut uint64) *rkcyv1.StateRecord {
	return &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_ReadEpoch{ReadEpoch: &rkcyv1.ReadEpoch{Number: cut}}}
}

// cutAt takes note of a cut. The next owners of the partitions know it, too.
func (e *Engine) cutAt(cut uint64) {
	if cut <= e.cut {
		return
	}
	e.cut = cut
	for _, p := range e.order {
		p.noteCut(cut)
	}
}

func (p *partition) noteCut(cut uint64) {
	if p.concern.Retired == nil && cut > p.state.live[stateCut].GetReadEpoch().GetNumber() {
		p.state.set(stateCut, cutRecord(cut))
	}
}

// position answers where the partition is.
func (e *Engine) position(p *partition, ask *rkcyv1.PositionRequest) {
	before := e.cut
	e.cutAt(ask.GetReadEpoch())
	e.reply(ask.GetReplyTo(), &rkcyv1.Response{TxnId: ask.GetId(), Partition: p.self, Changes: p.changes, ReadEpoch: before, LocksResolved: len(p.holds) == 0}, nil)
}
