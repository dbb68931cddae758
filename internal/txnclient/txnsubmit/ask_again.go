package txnsubmit

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A processor saves neither an unrecorded read nor its response, so either can be lost after the request was confirmed.
// The client therefore asks again until it has a response. See docs/design/reads.md#unrecorded-reads.

// firstRepeatPause is the time between the confirmation of a read and its first copy. Each further pause is twice as
// long, so that a read that is only slow adds little load.
const firstRepeatPause = time.Second

// The size of a copyBudget, and the rate at which it refills.
const (
	copyBurst       = 100
	copiesPerSecond = 50
)

// copyBudget limits the copies of all reads, because a client cannot tell a lost read from a slow one. Without it, a
// backlog of more than a second would multiply the reads that have caused it, and never drain. The zero value is full.
type copyBudget struct {
	spent float64
	at    time.Time // of the last refill
}

// take reports whether a copy may be sent, and if so, counts it.
func (b *copyBudget) take(now time.Time) bool {
	b.spent = max(b.spent-now.Sub(b.at).Seconds()*copiesPerSecond, 0)
	b.at = now
	if b.spent+1 > copyBurst {
		return false
	}
	b.spent++
	return true
}

// reward notes that a copy was answered before its original, which has therefore probably been lost. It allows two
// further copies, so that their number doubles with each round trip after a worker has lost many reads.
func (b *copyBudget) reward() { b.spent = max(b.spent-2, 0) }

// repeats is the state of a Call that asks again. Client.mu guards its timer and its ids.
type repeats struct {
	// request is nil if the call does not ask again.
	request *txnstate.Request
	timer   *time.Timer
	// ids lists the ids of the copies.
	ids []txn.ID
}

// askAgainLater schedules the next copy of a call, unless the call has finished.
func (c *Client) askAgainLater(call *Call) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.waiting[call.id] == call {
		c.askAgainAfter(call, firstRepeatPause<<len(call.repeats.ids))
	}
}

// askAgainAfter sets the time of the next copy of a waiting call. The caller holds c.mu.
func (c *Client) askAgainAfter(call *Call, d time.Duration) {
	if call.repeats.timer == nil {
		call.repeats.timer = time.AfterFunc(d, func() { c.askAgain(call) })
		return
	}
	call.repeats.timer.Reset(d)
}

// askAgain sends a copy of a call's request. The earlier ones stay valid, and the first response finishes the call.
func (c *Client) askAgain(call *Call) {
	id := txn.NewID()
	c.mu.Lock()
	if c.waiting[call.id] != call {
		c.mu.Unlock()
		return
	}
	// Position requests are few, because concurrent queries share them.
	isRead := call.repeats.request.Txn != nil
	if isRead && !c.copyBudget.take(time.Now()) {
		// The random pause spreads the calls out, so that one is due soon after each reward.
		call.repeats.timer.Reset(rand.N(firstRepeatPause)) //nolint:gosec // the pause is no secret
		c.mu.Unlock()
		return
	}
	c.copies[id] = call
	call.repeats.ids = append(call.repeats.ids, id)
	request := *call.repeats.request
	c.mu.Unlock()

	// The original may still be running, and may take locks. If they had the same id, the markers of one would release
	// the locks of the other. A position request takes none, and keeps its id.
	if isRead {
		request.Txn = codec.Clone(request.Txn)
		request.Txn.Id = id[:]
	}
	c.cfg.Queue.Add(context.Background(), &request, copyReceipt{call})
	c.Flush()
}

// copyReceipt is the Receipt of a copy.
type copyReceipt struct{ call *Call }

// Sent implements Receipt. An error does not fail the call, because an earlier copy may still be answered.
func (r copyReceipt) Sent(error) { r.call.client.askAgainLater(r.call) }

// isShedCopy reports whether r rejects a copy for lack of room. That must not end the call: the original probably has a
// place in the queue, and under overload every call that waits for a second would fail, while its work is still done.
func (c *Client) isShedCopy(id txn.ID, r *rkcyv1.Response) bool {
	if r.GetError().GetCode() != errcode.ResourceExhausted || !txnstate.MayRunAgain(r.GetError()) {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.copies[id] != nil
}

// stopAsking forgets the copies of a call that has finished. The caller holds c.mu.
func (c *Client) stopAsking(call *Call) {
	if call.repeats.timer != nil {
		call.repeats.timer.Stop()
	}
	for _, id := range call.repeats.ids {
		delete(c.copies, id)
	}
}
