package engine

import (
	"github.com/rocketcycle/rocketcycle/internal/engine/statelog"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Read epochs divide the transactions of a platform into numbered groups, to make consistent
// snapshots possible. Each transaction is decided in one read epoch, which is never earlier than
// that of any transaction whose effects it has read or overwritten. Workers guarantee this as a
// Lamport clock would: every message carries the highest read epoch that its sender has seen. A
// snapshot begins a new read epoch in all partitions, and consists of the changes from all earlier
// read epochs.

func readEpochRecord(epoch uint64) *rkcyv1.StateRecord {
	return &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_ReadEpoch{ReadEpoch: &rkcyv1.ReadEpoch{Number: epoch}}}
}

// observeReadEpoch advances the engine's read epoch, and persists it for the next owners of its partitions.
func (o *output) observeReadEpoch(epoch uint64) {
	if epoch <= o.readEpoch {
		return
	}
	o.readEpoch = epoch
	for _, p := range o.env.sorted {
		p.saveReadEpoch(epoch)
	}
}

func (p *partition) saveReadEpoch(epoch uint64) {
	if p.concern.Retired == nil && epoch > p.state.Get(statelog.KeyReadEpoch).GetReadEpoch().GetNumber() {
		p.state.Set(statelog.KeyReadEpoch, readEpochRecord(epoch))
	}
}

// replyPosition handles a position request. It advances the engine to the request's read epoch, and
// responds with the previous read epoch and the sequence number of the partition's last change.
func (o *output) replyPosition(p *partition, r *rkcyv1.PositionRequest) {
	previous := o.readEpoch
	o.observeReadEpoch(r.GetReadEpoch())
	o.reply(r.GetReplyTo(), &rkcyv1.Response{
		TxnId: r.GetId(), Partition: p.self, Changes: p.changes, ReadEpoch: previous, LocksResolved: p.locks.Holders() == 0,
	}, nil)
}
