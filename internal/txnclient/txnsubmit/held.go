package txnsubmit

import (
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// heldSweep is the time between two searches for held replies that no call awaits.
const heldSweep = 10 * time.Second

// heldReplies has the replies of the batches that workers of this process are committing, or have failed to deliver. See
// docs/design/messages.md#held-responses.
type heldReplies struct {
	mu      sync.Mutex
	batches map[uint64][]txnstate.Reply
	// last is the number of the last batch, and old that at the time of the previous sweep.
	last, old uint64
	// sweeper is nil unless a sweep is due.
	sweeper *time.Timer
}

// Hold keeps the replies of a batch that is about to be appended, unless none is for c. c delivers its own if the response topic
// names the result. The replies must not change until Forget has returned.
func (c *Client) Hold(replies []txnstate.Reply) txnstate.Held {
	if !slices.ContainsFunc(replies, func(r txnstate.Reply) bool { return r.IsRecordedFor(c.cfg.EdgeID) }) {
		return txnstate.Held{}
	}
	h := &c.held
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.batches == nil {
		h.batches = map[uint64][]txnstate.Reply{}
		// A number of an earlier client with the same id must not release a batch that has not committed.
		h.last = rand.Uint64() >> 1 //nolint:gosec // it need only differ
	}
	h.last++
	h.batches[h.last] = replies
	if h.sweeper == nil {
		h.sweeper = time.AfterFunc(heldSweep, c.sweepHeld)
	}
	return txnstate.Held{Edge: c.cfg.EdgeID, Number: h.last}
}

// Forget drops the replies of a batch whose responses have been delivered.
func (c *Client) Forget(held txnstate.Held) {
	c.held.mu.Lock()
	defer c.held.mu.Unlock()
	delete(c.held.batches, held.Number)
}

// deliverHeld delivers the replies of a batch that has committed, if they are still held.
func (c *Client) deliverHeld(number uint64) (err error) {
	c.held.mu.Lock()
	replies := slices.Clone(c.held.batches[number]) // their worker may yet call Forget, and reuse the list
	delete(c.held.batches, number)
	c.held.mu.Unlock()
	for i := range replies {
		if replies[i].IsRecordedFor(c.cfg.EdgeID) {
			err = errors.Join(err, c.DeliverReply(replies[i]))
		}
	}
	return err
}

// sweepHeld drops the batches that have been held for a while, and that no call awaits. Nothing else would end those that have
// not committed.
func (c *Client) sweepHeld() {
	h := &c.held
	h.mu.Lock()
	numbers, old := slices.Collect(maps.Keys(h.batches)), h.old
	h.old = h.last
	h.mu.Unlock()
	for _, number := range numbers {
		h.mu.Lock() // for one batch at a time, because commits wait for it
		if number <= old && !slices.ContainsFunc(h.batches[number], c.awaits) {
			delete(h.batches, number)
		}
		h.mu.Unlock()
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.sweeper = nil
	if len(h.batches) > 0 {
		h.sweeper = time.AfterFunc(heldSweep, c.sweepHeld)
	}
}

func (c *Client) awaits(reply txnstate.Reply) bool {
	r := &rkcyv1.Response{}
	if codec.Unmarshal(reply.Value, r) != nil || len(r.GetTxnId()) != len(txn.ID{}) {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.waiting[txn.ID(r.GetTxnId())] != nil
}
