package tunnel

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// submitCalls is how many calls to one node may be under way. A worker commits one batch and builds
// the next, so more calls would only wait there.
const submitCalls = 3

// Submitter gives the first visits of one edge to other nodes. Records for the same node share a call, so that the
// cost does not grow with the number of partitions. Safe for concurrent use.
type Submitter struct {
	Client *Client
	Edge   uint64
	// Wait bounds a call.
	Wait time.Duration
	// Deliver gets the serialized responses that come with the calls.
	Deliver func(answer []byte)

	mu    sync.Mutex
	nodes map[string]*submitQueue // those with a call under way
}

type submitQueue struct {
	running int
	waiting []*submitCall
}

type submitCall struct {
	records []*edgev1.TunnelRecord
	bytes   int
	done    chan struct{}
	refused []bool // nil: the node was not asked, or err is set
	err     error
}

// Submit returns once a node has committed a record. Refused says that it has not taken it, and will not; after an
// error it may have.
func (s *Submitter) Submit(id string, r *edgev1.TunnelRecord) (refused bool, err error) {
	size := proto.Size(r)
	s.mu.Lock()
	q := s.nodes[id]
	if q == nil {
		if q = (&submitQueue{}); s.nodes == nil {
			s.nodes = map[string]*submitQueue{}
		}
		s.nodes[id] = q
	}
	if n := len(q.waiting); n == 0 || q.waiting[n-1].bytes+size > chunkBytes {
		q.waiting = append(q.waiting, &submitCall{done: make(chan struct{})})
		if q.running < submitCalls {
			q.running++
			go s.drain(id, q)
		}
	}
	c := q.waiting[len(q.waiting)-1]
	i := len(c.records)
	c.records, c.bytes = append(c.records, r), c.bytes+size
	s.mu.Unlock()
	<-c.done
	return c.err == nil && (c.refused == nil || c.refused[i]), c.err
}

// drain makes calls until none is waiting.
func (s *Submitter) drain(id string, q *submitQueue) {
	for {
		s.mu.Lock()
		if len(q.waiting) == 0 {
			if q.running--; q.running == 0 {
				delete(s.nodes, id)
			}
			s.mu.Unlock()
			return
		}
		c := q.waiting[0]
		q.waiting = q.waiting[1:]
		s.mu.Unlock()
		if node, err := s.Client.peer(id); err == nil {
			c.refused, c.err = s.call(id, node, c.records)
		}
		close(c.done)
	}
}

func (s *Submitter) call(id string, node edgev1.TunnelServiceClient, records []*edgev1.TunnelRecord) (refused []bool, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), s.Wait)
	defer cancel()
	stream, err := node.Submit(ctx, &edgev1.TunnelSubmitRequest{Edge: s.Edge, Records: records})
	for err == nil {
		var out *edgev1.TunnelSubmitResponse
		out, err = stream.Recv()
		refused = append(refused, out.GetRefused()...)
		for _, a := range out.GetAnswers() {
			s.Deliver(a)
		}
	}
	switch {
	case !errors.Is(err, io.EOF):
		return nil, s.Client.outcome(id, err)
	case len(refused) != len(records):
		return nil, txn.Errorf(errcode.Internal, "node %s answers for %d of %d records", id, len(refused), len(records))
	}
	return refused, s.Client.outcome(id, nil)
}
