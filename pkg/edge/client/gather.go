package client

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// gatherBytes is the size at which a batch is sent without further waiting. It is well below the
// edge's default limit of 1 MiB.
const gatherBytes = 256 << 10

// gatherer combines requests that arrive within cfg.Gather into one batch.
type gatherer struct {
	transport
	cfg  Config
	life context.Context //nolint:containedctx // canceled by close
	end  context.CancelFunc

	mu     sync.Mutex
	open   *pendingBatch // the batch being filled, or nil
	closed bool
	runs   sync.WaitGroup
}

// pendingBatch is a batch of requests.
type pendingBatch struct {
	items []*edgev1.Envelope
	bytes int
	until time.Time // latest deadline of the items; ignored if ever is set
	ever  bool
	full  chan struct{}
	done  chan struct{}
	// These fields are valid after done is closed.
	answers []*edgev1.Answer
	err     error
}

func newGatherer(cfg Config, t transport) *gatherer {
	g := &gatherer{transport: t, cfg: cfg}
	g.life, g.end = context.WithCancel(context.Background())
	return g
}

func (g *gatherer) close() {
	g.mu.Lock()
	g.closed = true
	g.mu.Unlock()
	g.end()
	g.runs.Wait()
	g.transport.close()
}

// invoke implements transport. Canceling ctx does not cancel the batch that contains the request.
func (g *gatherer) invoke(ctx context.Context, method string, in, out proto.Message, md metadata.MD) (metadata.MD, error) {
	if _, batch := in.(*edgev1.BatchRequest); batch {
		return g.transport.invoke(ctx, method, in, out, md)
	}
	e, err := envelope(ctx, method, in, md)
	if err != nil {
		return nil, err
	}
	b, i, err := g.add(ctx, e)
	if err != nil {
		return nil, err
	}
	select {
	case <-b.done:
	case <-ctx.Done():
		return nil, contextError(ctx)
	}
	switch status.Code(b.err) {
	case codes.OK:
		return decodeResponse(b.answers[i], out)
	case codes.ResourceExhausted, codes.InvalidArgument, codes.Unimplemented:
		// The batch as a whole was rejected, so send the request by itself.
		return g.transport.invoke(ctx, method, in, out, md)
	default:
		return nil, b.err
	}
}

// add appends a request to the open batch, and returns the batch and the request's index.
func (g *gatherer) add(ctx context.Context, e *edgev1.Envelope) (*pendingBatch, int, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		return nil, 0, errClosed()
	}
	b := g.open
	if b == nil {
		b = &pendingBatch{full: make(chan struct{}), done: make(chan struct{})}
		g.open = b
		g.runs.Go(func() { g.send(b) })
	}
	b.items = append(b.items, e)
	b.bytes += proto.Size(e)
	at, ok := ctx.Deadline()
	b.ever = b.ever || !ok
	if at.After(b.until) {
		b.until = at
	}
	if len(b.items) >= g.cfg.GatherItems || b.bytes >= gatherBytes {
		g.open = nil
		close(b.full)
	}
	return b, len(b.items) - 1, nil
}

// send waits until the batch is full or cfg.Gather has passed, and then sends it.
func (g *gatherer) send(b *pendingBatch) {
	defer close(b.done)
	timer := time.NewTimer(g.cfg.Gather)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-b.full:
	case <-g.life.Done():
	}
	g.mu.Lock()
	if g.open == b {
		g.open = nil
	}
	g.mu.Unlock()
	ctx := g.life
	if !b.ever {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, b.until)
		defer cancel()
	}
	out := &edgev1.BatchResponse{}
	in := &edgev1.BatchRequest{Mode: edgev1.BatchRequest_PARALLEL, Items: b.items, MaxParallel: uint32(len(b.items))} //nolint:gosec // a small count
	if _, b.err = g.transport.invoke(ctx, edgev1.BatchService_Batch_FullMethodName, in, out, metadata.MD{}); b.err != nil {
		return
	}
	if b.answers = out.GetResults(); len(b.answers) != len(b.items) {
		b.err = status.Errorf(codes.Internal, "received %d results for %d items", len(b.answers), len(b.items))
	}
}
