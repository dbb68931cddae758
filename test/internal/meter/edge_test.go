package meter

import (
	"context"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/writerid"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// capturingQueue is a txnsubmit.Queue that keeps the last request, and a Waiter that ignores its outcome.
type capturingQueue struct{ last *txnstate.Request }

func (q *capturingQueue) Add(_ context.Context, r *txnstate.Request, _ txnsubmit.Receipt) { q.last = r }
func (*capturingQueue) Flush()                                                            {}
func (*capturingQueue) Finished(txn.Result, error)                                        {}

func TestRequestsMatchClient(t *testing.T) {
	if !writerid.IsEdge(edgeID) {
		t.Errorf("%d is not the writer id of an edge", edgeID)
	}
	for _, d := range Workloads() {
		t.Run(d.Name, func(t *testing.T) {
			w, now := d.New(), timeOf(0)
			e := newEdge(&router{coordinator: w.Concerns[0].Name}, false)
			in, key := w.Next(), e.newKey(now)

			queue := &capturingQueue{}
			client, err := txnsubmit.New(txnsubmit.Config{
				Router: e.router, Queue: queue, EdgeID: edgeID, Now: func() time.Time { return now },
			})
			if err != nil {
				t.Fatal(err)
			}
			defer client.Close()
			err = client.Start(t.Context(), &txnsubmit.Call{}, &txnsubmit.Request{
				Step: in.Step, Method: methodOf(in.Step), Caller: callerOf(in),
				Key: key.text, Fingerprint: key.fingerprint, Deadline: time.Now().Add(txnstate.DefaultTimeout),
			}, queue)
			if err != nil {
				t.Fatal(err)
			}
			want := queue.last

			got, err := e.build(in, txn.ID(want.Txn.GetId()), key, now)
			if err != nil {
				t.Fatal(err)
			}
			// The client takes these from the real clock, and from a random source.
			got.Txn.DeadlineMs = want.Txn.GetDeadlineMs()
			copy(got.Txn.GetSecret(), want.Txn.GetSecret())
			if !proto.Equal(got.Visit(), want.Visit()) {
				t.Errorf("the visit is\n%v\nbut the client's is\n%v", got.Visit(), want.Visit())
			}
			sameRoute := got.Topic == want.Topic && got.Partition == want.Partition && got.Key == want.Key
			if !sameRoute || got.Size != want.Size {
				t.Errorf("the request is\n%+v\nbut the client's is\n%+v", got, want)
			}
		})
	}
}
