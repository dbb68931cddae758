package tunnel

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// submitCalls limits the concurrent Submit calls to one node. A call lasts until other workers have committed the
// messages of its batch, which takes several batches. With too few calls, the worker would run out of requests meanwhile.
const submitCalls = 8

// Submitter sends an edge's first visits directly to other nodes. It batches records for the same
// node into one call, so the cost does not grow with the number of partitions. It is safe for
// concurrent use.
type Submitter struct {
	Client *Client
	Edge   uint64
	// Wait is the timeout of a call.
	Wait time.Duration
	// Deliver is called with each serialized response that a call returns.
	Deliver func(answer []byte)

	mu    sync.Mutex
	nodes map[string]*submitQueue // nodes with a call in flight
}

type submitQueue struct {
	running int
	waiting []*submitCall
}

type submitCall struct {
	records []*edgev1.TunnelRecord
	bytes   int
	done    []func(refused bool, err error) // one for each record
}

// Submit sends records to node id, in one call if they fit. It does not block, and calls done once for each record.
// If refused is true, the node has not accepted record i and never will. Otherwise the node has committed it, unless
// there is an error, after which the outcome is unknown.
func (s *Submitter) Submit(id string, records []*edgev1.TunnelRecord, done func(i int, refused bool, err error)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.nodes == nil {
		s.nodes = map[string]*submitQueue{}
	}
	for i, r := range records {
		q := s.nodes[id]
		if q == nil {
			q = &submitQueue{}
			s.nodes[id] = q
		}
		size := codec.Size(r)
		if n := len(q.waiting); n == 0 || q.waiting[n-1].bytes+size > chunkBytes {
			q.waiting = append(q.waiting, &submitCall{})
			if q.running < submitCalls {
				q.running++
				go s.drain(id, q)
			}
		}
		c := q.waiting[len(q.waiting)-1]
		c.records, c.bytes = append(c.records, r), c.bytes+size
		c.done = append(c.done, func(refused bool, err error) { done(i, refused, err) })
	}
}

// drain sends queued calls until the queue is empty.
func (s *Submitter) drain(id string, q *submitQueue) {
	for {
		s.mu.Lock()
		if len(q.waiting) == 0 {
			q.running--
			if q.running == 0 {
				delete(s.nodes, id)
			}
			s.mu.Unlock()
			return
		}
		c := q.waiting[0]
		q.waiting = q.waiting[1:]
		s.mu.Unlock()
		var refused []bool // nil if the call was not made or has failed
		var failure error
		if node, err := s.Client.peer(id); err == nil {
			refused, failure = s.call(id, node, c.records)
		}
		for i, done := range c.done {
			// A call that was never made counts as refused. After one that has failed, the node may still commit the record.
			done(failure == nil && (refused == nil || refused[i]), failure)
		}
	}
}

func (s *Submitter) call(id string, node edgev1.TunnelServiceClient, records []*edgev1.TunnelRecord) (refused []bool, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), s.Wait)
	defer cancel()
	return s.Client.submit(ctx, id, node, &edgev1.TunnelSubmitRequest{Edge: s.Edge, Records: records}, s.Deliver)
}

// Relay submits a processor's messages to node id, and reports for each whether the node has confirmed its commit.
// It submits only as many as fit into one call, so the result may be shorter than records.
func (c *Client) Relay(ctx context.Context, id string, records []*edgev1.TunnelRecord) (committed []bool) {
	n := 0
	for size := 0; n < len(records); n++ {
		size += codec.Size(records[n])
		if size > chunkBytes {
			break
		}
	}
	node, err := c.peer(id)
	if err != nil || n == 0 {
		return nil
	}
	// After an error, refused is empty.
	refused, _ := c.submit(ctx, id, node, &edgev1.TunnelSubmitRequest{Records: records[:n]}, func([]byte) {})
	for _, no := range refused {
		committed = append(committed, !no)
	}
	return committed
}

// submit makes one Submit call, and passes each response to deliver.
func (c *Client) submit(
	ctx context.Context, id string, node edgev1.TunnelServiceClient, in *edgev1.TunnelSubmitRequest, deliver func([]byte),
) (refused []bool, err error) {
	stream, err := node.Submit(ctx, in)
	for err == nil {
		var out *edgev1.TunnelSubmitResponse
		out, err = stream.Recv()
		refused = append(refused, out.GetRejected()...)
		for _, a := range out.GetResponses() {
			deliver(a)
		}
	}
	switch {
	case !errors.Is(err, io.EOF):
		return nil, c.outcome(id, err)
	case len(refused) != len(in.GetRecords()):
		return nil, txn.Errorf(errcode.Internal, "node %s returned results for %d of %d records", id, len(refused), len(in.GetRecords()))
	}
	return refused, c.outcome(id, nil)
}
