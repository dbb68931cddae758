package gateway

import (
	"context"
	"time"

	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/httpapi"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// maxQueueTime is how long a queue starts further requests. It then hands the rest back, before its own deadline or a
// drain would leave their outcomes unknown.
const maxQueueTime = 5 * time.Second

// queueService runs the ordered writes of a client. It keeps no state: a client that loses its stream sends the
// unanswered writes again, and their idempotency keys hold the order. See docs/design/edge.md#queued-writes.
type queueService struct {
	edgev1.UnimplementedQueueServiceServer
	calls *dispatch.Calls
}

func (q queueService) service() dispatch.Service {
	return dispatch.Service{Register: func(r grpc.ServiceRegistrar) { edgev1.RegisterQueueServiceServer(r, q) }}
}

// Run implements edgev1.QueueServiceServer.
func (q queueService) Run(in *edgev1.Queue, out grpc.ServerStreamingServer[edgev1.QueueResult]) error {
	requests, arrived := in.GetRequests(), time.Now()
	if len(requests) == 0 || len(requests) > frame.MaxItems {
		return txn.Errorf(errcode.InvalidArgument, "a queue must have 1 to %d requests", frame.MaxItems)
	}
	err := out.Send(&edgev1.QueueResult{})
	for waited := time.Duration(0); err == nil; requests = requests[1:] {
		r := q.call(out.Context(), requests[0], waited, len(requests) == len(in.GetRequests()))
		waited = time.Since(arrived)
		goesOn := len(requests) > 1 && isFinal(r) && waited < maxQueueTime && !hasExpired(requests[1], waited)
		response := httpapi.ResponseOf(r, true)
		r.Unsent.Release() // the stream counts its copy
		err = out.Send(&edgev1.QueueResult{Response: response.Message(requests[0].GetRequestId()), Last: !goesOn})
		if !goesOn {
			break
		}
	}
	return err
}

// call runs a request that has waited for the given time. It counts toward its caller's limits like any other.
func (q queueService) call(ctx context.Context, e *edgev1.Envelope, waited time.Duration, isFirst bool) *dispatch.RequestCtx {
	conn := dispatch.EnclosedConn(ctx)
	conn.Protocol = "queue"
	conn.Header = dispatch.InheritedMetadata(ctx)
	timeout, invalid := dispatch.TimeoutOf(e.GetTimeout(), waited+q.calls.Config.DefaultTimeout)
	if invalid != nil {
		return &dispatch.RequestCtx{Status: invalid}
	}
	r := &dispatch.RequestCtx{Method: e.GetMethod(), Body: e.GetBody(), Key: e.GetIdempotencyKey(), Timeout: timeout - waited}
	for name, value := range e.GetHeaders() {
		r.Header = append(r.Header, dispatch.Field{Name: name, Value: value})
	}
	// The queue's own admission pays for its first request. Otherwise a caller with room for one request would spend it on
	// the queue in every retry, and never write. A request with its own credentials may be another caller's.
	_, credentials := r.Credential()
	conn.Enclosed = isFirst && credentials == 0
	q.calls.Call(conn, r)
	return r.Wait()
}

// isFinal reports whether no attempt with the idempotency key of a finished call can take effect from now on. A refusal
// by this edge is not final: if the client misses it, it retries, and another edge may then accept the request.
func isFinal(r *dispatch.RequestCtx) bool {
	if r.Status == nil {
		return r.Pending() == nil
	}
	return outcome.IsRecorded(r.Status) || outcome.IsCommitted(r.Status)
}

func hasExpired(e *edgev1.Envelope, waited time.Duration) bool {
	return e.GetTimeout() != nil && e.GetTimeout().AsDuration() <= waited
}
