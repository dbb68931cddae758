package engine

import (
	"math"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/locktable"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// maxCancels is the number of cancel requests that a partition remembers. Above it, the oldest
// request is dropped, and its transaction runs as if the request had come too late.
const maxCancels = 40_000

// cancelSet holds a partition's cancel requests, so that it can reject visits of cancelled
// transactions that arrive later.
type cancelSet struct {
	log *statelog.Log
	// expiresMs maps each cancelled transaction to the time at which the request expires, in Unix
	// ms.
	expiresMs map[txn.ID]int64
	// order lists the transactions in order of arrival.
	order []txn.ID
}

func cancelKey(id txn.ID) string { return string(append([]byte{statelog.KindCancel}, id[:]...)) }

func (s *cancelSet) add(c *rkcyv1.Cancel) {
	s.restore(c)
	s.log.Set(cancelKey(txn.ID(c.GetTxnId())), &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Cancel{Cancel: c}})
}

// restore adds a cancel that is already in the state log.
func (s *cancelSet) restore(c *rkcyv1.Cancel) {
	id := txn.ID(c.GetTxnId())
	if _, known := s.expiresMs[id]; !known { // an operator may repeat a request, which then only extends it
		s.order = append(s.order, id)
	}
	s.expiresMs[id] = max(s.expiresMs[id], c.GetExpiresMs())
}

// dropOldest drops the oldest cancel request if it expired before beforeMs or the set exceeds
// maxCancels. It reports whether it dropped one.
func (s *cancelSet) dropOldest(beforeMs int64) bool {
	if len(s.order) == 0 {
		return false
	}
	expired := s.expiresMs[s.order[0]] < beforeMs
	if !expired && len(s.order) <= maxCancels {
		return false
	}
	id := shift(&s.order)
	delete(s.expiresMs, id)
	s.log.Set(cancelKey(id), nil)
	return true
}

// applies reports whether an earlier request to cancel the transaction of v is still in force. A cancel request normally
// has no effect after it expires. Accepted work (an asynchronous, delayed or redriven transaction) can restart after its
// deadline, however, so a request to cancel such work applies for as long as the request is in the set.
func (s *cancelSet) applies(v *rkcyv1.Visit, nowMs int64) bool {
	expiresMs, ok := s.expiresMs[txn.ID(v.GetTxn().GetId())]
	return ok && (expiresMs >= nowMs || txnstate.IsAccepted(v))
}

// cancel rejects a transaction if it is waiting in p, and records the request in case the
// transaction arrives later. It has no effect on a transaction that has passed its commit point.
func (x *executor) cancel(p *partition, c *rkcyv1.Cancel) {
	id, nowMs := txn.ID(c.GetTxnId()), x.env.nowMs
	matches := func(w *locktable.Waiter) bool {
		return txn.ID(w.Visit.GetTxn().GetId()) == id && x.env.cfg.driverOf(w.Visit).Cancellable(w.Visit, false)
	}
	p.locks.Cancel(matches, func(w *locktable.Waiter, s *locktable.Entry) {
		x.reject(p, w.Visit, txnstate.ErrCancelled(w.Visit))
		x.scheduleWake(p, s) // the waiter may have held up others behind it
	})
	x.loads.cancel(p, id, func(w *loadWaiter) {
		x.rewind(w)
		x.reject(p, w.visit, txnstate.ErrCancelled(w.visit))
	})
	found := x.cancelTimers(p, id)
	if !found { // it may be a scheduled call that is only in the database
		p.cancelStored(id)
	}
	if m := x.env.current; m != nil && !m.record.Time.IsZero() {
		// Extend the expiry by the time that the cancel request spent in the log. Accepted work
		// still runs after an outage, so the request to cancel that work must not expire during the
		// outage.
		c = &rkcyv1.Cancel{TxnId: c.GetTxnId(), ExpiresMs: c.GetExpiresMs() + max(nowMs-quantity.FloorUnixMs(m.record.Time), 0)}
	}
	// The request is kept even if it has found something here. The transaction may not have been cancellable yet, or
	// may come back.
	if c.GetExpiresMs() >= nowMs {
		p.cancels.add(c)
		x.out.expireCancels(p)
	}
}

// cancelTimers cancels the timers of a transaction in p, and reports whether it has any.
func (x *executor) cancelTimers(p *partition, id txn.ID) (found bool) {
	all := p.timers.Of(id)
	for _, t := range all {
		// If the brokers have lost the visit of a scheduled call, nothing else would end its holder, and the later calls
		// of its instance would wait forever. A lock may belong to the call's own claim, whose marker then decides.
		if t.Started() && p.locks.Exclusive(t.Key) == nil {
			x.out.dropCall(p, t)
			continue
		}
		x.follow(p, x.env.cfg.driverOf(t.Visit).Cancel(p.site, t))
	}
	return len(all) > 0
}

// expireCancels drops expired and excess cancel requests, until the batch is full.
func (o *output) expireCancels(p *partition) {
	beforeMs := o.env.nowMs
	if p.hasBacklog() { // the backlog may contain the cancelled transactions
		beforeMs = math.MinInt64
	}
	for more := len(p.cancels.order) > 0; more && !o.isFull(); {
		more = p.cancels.dropOldest(beforeMs)
	}
}
