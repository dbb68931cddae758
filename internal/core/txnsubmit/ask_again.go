package txnsubmit

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// A processor saves neither an unrecorded read nor its response, so either can be lost after the request was confirmed.
// The client therefore asks again until it has a response. See docs/design/reads.md#unrecorded-reads.

// firstRepeatPause is the time between the confirmation of a read and its first copy. Each further pause is twice as
// long, so that a read that is only slow adds little load.
const firstRepeatPause = time.Second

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
		call.repeats.timer = time.AfterFunc(firstRepeatPause<<len(call.repeats.ids), func() { c.askAgain(call) })
	}
}

// askAgain sends a copy of a call's request. The earlier ones stay valid, and the first response finishes the call.
func (c *Client) askAgain(call *Call) {
	id := txn.NewID()
	c.mu.Lock()
	if c.waiting[call.id] != call {
		c.mu.Unlock()
		return
	}
	c.copies[id] = call
	call.repeats.ids = append(call.repeats.ids, id)
	request := *call.repeats.request
	c.mu.Unlock()

	// The original may still be running, and may take locks. If they had the same id, the markers of one would release
	// the locks of the other. A position request takes none, and keeps its id.
	if request.Visit != nil {
		request.Visit = request.Visit.CloneVT()
		request.Visit.Txn.Id = id[:]
	}
	c.cfg.Queue.Add(context.Background(), &request, copyReceipt{call})
	c.Flush()
}

// copyReceipt is the Receipt of a copy.
type copyReceipt struct{ call *Call }

// Sent implements Receipt. An error does not fail the call, because an earlier copy may still be answered.
func (r copyReceipt) Sent(error) { r.call.client.askAgainLater(r.call) }

// stopAsking forgets the copies of a call that has finished. The caller holds c.mu.
func (c *Client) stopAsking(call *Call) {
	if call.repeats.timer != nil {
		call.repeats.timer.Stop()
	}
	for _, id := range call.repeats.ids {
		delete(c.copies, id)
	}
}
