package engine

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const stateCancel = 'c'

func cancelKey(id txn.ID) string { return string(append([]byte{stateCancel}, id[:]...)) }

// cancels remembers which transactions are not to go on in a partition.
type cancels struct {
	until map[txn.ID]int64 // Unix ms
	order []txn.ID         // in order of arrival
}

func newCancels() cancels { return cancels{until: map[txn.ID]int64{}} }

func (c *cancels) add(id txn.ID, until int64) {
	if _, known := c.until[id]; !known {
		c.order = append(c.order, id)
	}
	c.until[id] = max(c.until[id], until)
}

// maxCancels is how many cancels a partition remembers; the oldest makes room.
// A transaction whose cancel was forgotten runs, as if the cancel had come too
// late.
const maxCancels = 10_000

// cancel refuses a transaction that waits here, and one that comes here later.
// One that has passed its commit point is not here any more.
func (e *Engine) cancel(p *partition, c *rkcyv1.Cancel) {
	id := txn.ID(c.GetTxnId())
	for _, s := range p.slots {
		for _, w := range s.queue.Remove(func(w protocol.Waiting[*parked]) bool {
			return w.Age.ID == id && !protocol.Undoing(w.Value.visit)
		}) {
			p.unpark(w.Value)
			e.refuse(p, w.Value.visit, errCancelled(w.Value.visit))
			e.woken = append(e.woken, wake{p, s})
		}
	}
	for _, w := range p.waiting(id) {
		if protocol.Undoing(w.visit) || w.underWay { // what is called is undone once it has answered
			continue
		}
		if w.calling != nil {
			e.refuseCall(p, w, errCancelled(w.visit), nil)
			continue
		}
		p.timers.remove(w)
		p.touched = true
		p.state.set(w.stateKey(), nil)
		e.refuse(p, w.visit, errCancelled(w.visit))
	}
	if in := e.current; in != nil && !in.record.Time.IsZero() { // accepted work outlasts an outage, so its cancel must too
		c = &rkcyv1.Cancel{TxnId: c.GetTxnId(), ExpiresMs: c.GetExpiresMs() + max(e.nowMs-in.record.Time.UnixMilli(), 0)}
	}
	if c.GetExpiresMs() < e.nowMs {
		return
	}
	p.cancels.add(id, c.GetExpiresMs())
	p.touched = true
	p.state.set(cancelKey(id), &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Cancel{Cancel: c}})
	e.forgetCancels(p)
}

// forgetCancels drops those that cannot matter any more.
func (e *Engine) forgetCancels(p *partition) {
	for n := len(p.cancels.order); n > 0 && !e.isFull(); n = len(p.cancels.order) {
		id := p.cancels.order[0]
		if (p.cancels.until[id] >= e.nowMs || p.isBehind()) && n <= maxCancels {
			return
		}
		p.cancels.order = slices.Delete(p.cancels.order, 0, 1)
		delete(p.cancels.until, id)
		p.touched = true
		p.state.set(cancelKey(id), nil)
	}
}

// isCancelled reports whether a visit must be rejected because of a cancel. Accepted work
// has no last deadline, so for it a cancel counts until it is forgotten.
func (e *Engine) isCancelled(p *partition, v *rkcyv1.Visit) bool {
	until, ok := p.cancels.until[txn.ID(v.GetTxn().GetId())]
	return ok && !protocol.Undoing(v) && (until >= e.nowMs || isAccepted(v))
}

func errCancelled(v *rkcyv1.Visit) *txn.Error {
	return txn.Errorf(errcode.Cancelled, "the transaction was cancelled; %s", whatIsLeft(v))
}

// whatIsLeft says what remains of a transaction that ends at a visit.
func whatIsLeft(v *rkcyv1.Visit) string {
	if txnplan.IsSaga(v.GetTxn()) && v.GetVisit() > 0 {
		return "what it had done is undone"
	}
	return "nothing took effect"
}
