package txnsubmit

import (
	"bytes"
	"context"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// heldQueue keeps its requests, and reports no result for them.
type heldQueue struct{ requests txnstate.Requests }

func (q *heldQueue) Add(_ context.Context, r *txnstate.Request, _ Receipt) {
	q.requests = append(q.requests, r)
}

func (*heldQueue) Flush() {}

func TestQueuedRequestSharesNoMemoryWithCaller(t *testing.T) {
	queue := &heldQueue{}
	c, _ := newTestClient(t, func(cfg *Config) { cfg.Queue = queue })
	defer c.Close()
	r := Request{Step: oneStep(), Payload: []byte("payload"), Key: "k", Deadline: time.Now().Add(time.Hour)}
	r.Step.Payload = nil
	r.Step.Precondition = &txn.Precondition{Versions: []uint64{1}}
	if err := c.Start(t.Context(), &Call{}, &r, newBlockedCall()); err != nil {
		t.Fatal(err)
	}
	before := queue.requests.Record().Value
	r.Payload[0]++
	r.Fingerprint[0]++
	r.Step.Precondition.Versions[0]++
	if after := queue.requests.Record().Value; !bytes.Equal(before, after) || len(after) != queue.requests[0].Size {
		t.Errorf("the request of %d bytes was %q, and is %q", queue.requests[0].Size, before, after)
	}
}

// Nothing checks the text of a request on its way to a worker in the same process.
func TestStartRejectsInvalidText(t *testing.T) {
	const bad = "\xff"
	c, log := newTestClient(t, nil)
	for _, r := range []Request{
		{Method: bad}, {From: bad}, {Key: bad}, {Caller: txn.Caller{ID: bad}}, {Caller: txn.Caller{Name: bad}},
		{Caller: txn.Caller{Tenant: bad}},
	} {
		r.Step, r.Deadline = oneStep(), time.Now().Add(time.Hour)
		if err := c.Start(t.Context(), &Call{}, &r, newBlockedCall()); txn.CodeOf(err) != errcode.InvalidArgument || len(log.sent) > 0 {
			t.Errorf("%+v: %v", r, err)
		}
	}
}

func TestHandedOverSuccessFinishesCallOnce(t *testing.T) {
	c, log := newTestClient(t, nil)
	log.respond = func(_ context.Context, v *rkcyv1.Visit) error {
		r := &rkcyv1.Response{TxnId: v.GetTxn().GetId(), Edge: 7, Version: 4, CutNumber: 9}
		err := c.DeliverReply(txnstate.Reply{Committed: new(txnstate.CommittedOf(r))})
		if c.InFlight() > 0 || c.CutNumber() != 9 {
			t.Errorf("%d calls are in flight, and the cut number is %d", c.InFlight(), c.CutNumber())
		}
		deliver(t, c, r) // as after a takeover
		return err
	}
	if result, err := c.Run(t.Context(), oneStep()); err != nil || result.Version != 4 {
		t.Errorf("got %v, %v", result, err)
	}
}
