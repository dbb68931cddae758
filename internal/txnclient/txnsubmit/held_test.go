package txnsubmit

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A transaction has run in two batches, of which only the second has committed.
func TestOnlyTheNamedBatchIsReleased(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, log := newTestClient(t, nil)
		hold := func(edge uint64, id []byte, value string) txnstate.Held {
			response := codec.AppendTrusted(nil, &rkcyv1.Response{TxnId: id, Edge: edge, Value: []byte(value)})
			return c.Hold([]txnstate.Reply{{Edge: edge, Value: response}})
		}
		ctx, cancel := context.WithTimeout(t.Context(), 10*heldSweep)
		defer cancel()
		results := make(chan *txn.Result, 1)
		go func() {
			result, _ := c.Run(ctx, oneStep())
			results <- result
		}()
		synctest.Wait()
		id := log.sent[0].GetTxn().GetId()
		if held := hold(8, id, "another edge's"); held != (txnstate.Held{}) {
			t.Errorf("the reply for another edge is held as %v", held)
		}
		lost, committed, flushed := hold(7, id, "lost"), hold(7, id, "committed"), hold(7, id, "flushed")
		c.Forget(flushed)
		time.Sleep(5 * heldSweep)
		deliver(t, c, &rkcyv1.Response{Edge: 8, Held: lost.Number})
		deliver(t, c, &rkcyv1.Response{Edge: 7, Held: flushed.Number})
		deliver(t, c, &rkcyv1.Response{Edge: 7, Held: committed.Number})
		if result := <-results; result == nil || string(result.Value) != "committed" {
			t.Errorf("got %+v, want the committed result", result)
		}
		time.Sleep(2 * heldSweep)
		synctest.Wait()
		if len(c.held.batches) > 0 || c.held.sweeper != nil {
			t.Errorf("%d batches are still held", len(c.held.batches))
		}
	})
}
