package gateway

import (
	"context"
	"mime"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// BatchPath is the HTTP path that accepts batches by POST.
const BatchPath = "/v1/batch"

// defaultParallel is the concurrency of a PARALLEL batch that does not set max_parallel.
const defaultParallel = 16

// runBatch runs the items of a batch and returns one response per item. timeout applies if the
// batch does not set one; 0 means that only ctx limits it.
//
// The caller must hold one request permit, which is enough to run the items sequentially. Each
// additional worker needs another permit, and is started only if one is free. A busy edge therefore
// slows a batch down but never rejects its items.
func (c *calls) runBatch(ctx context.Context, o origin, b *edgev1.BatchRequest, timeout time.Duration) (*edgev1.BatchResponse, *status.Status) {
	parallel, st := c.checkBatch(b)
	if st != nil {
		return nil, st
	}
	if timeout, st = timeoutOf(b.GetTimeout(), timeout); st != nil {
		return nil, st
	}
	if timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.allowedTimeout(ctx, timeout))
		defer cancel()
	}
	run := &batchRun{calls: c, origin: o, items: b.GetItems(), stop: b.GetMode() == edgev1.BatchRequest_ORDERED_STOP_ON_ERROR}
	run.responses = make([]*edgev1.Response, len(run.items))
	from := connectionOf(ctx)
	if o.peer != nil {
		from = o.peer.String()
	}
	own := c.limit.callers.charge(accountOf(ctx, from), len(run.items)-1)
	var helpers sync.WaitGroup
	for range parallel - 1 {
		if !c.limit.callers.tryExtraPermit(c.limit.pool, own) {
			break
		}
		helpers.Go(func() {
			defer c.limit.callers.leave(c.limit.pool, own)
			run.work(ctx)
		})
	}
	run.work(ctx)
	helpers.Wait()
	return &edgev1.BatchResponse{RequestId: b.GetRequestId(), Results: run.responses}, nil
}

// checkBatch validates a batch and returns the number of items that may run concurrently.
func (c *calls) checkBatch(b *edgev1.BatchRequest) (int, *status.Status) {
	if st := checkRequestID(b.GetRequestId()); st != nil {
		return 0, st
	}
	n := len(b.GetItems())
	switch limit := c.cfg.MaxBatchItems; {
	case n == 0:
		return 0, newStatus(codes.InvalidArgument, "", nil, "the batch has no items")
	case n > limit:
		return 0, newStatus(codes.ResourceExhausted, errreason.TooLarge, map[string]string{"limit_items": strconv.Itoa(limit)},
			"the batch has %d items; the limit of this edge is %d", n, limit)
	}
	most := uint64(b.GetMaxParallel())
	switch b.GetMode() {
	case edgev1.BatchRequest_PARALLEL:
		if most == 0 {
			most = defaultParallel
		}
		return int(min(most, uint64(n))), nil //nolint:gosec // the value is at most n
	case edgev1.BatchRequest_ORDERED, edgev1.BatchRequest_ORDERED_STOP_ON_ERROR:
		if most > 1 {
			return 0, newStatus(codes.InvalidArgument, "", nil, "max_parallel is %d, but the items of an %s batch run sequentially; omit max_parallel or use PARALLEL", most, b.GetMode())
		}
		return 1, nil
	case edgev1.BatchRequest_MODE_UNSPECIFIED:
		return 0, newStatus(codes.InvalidArgument, "", nil, "mode is missing; use PARALLEL, ORDERED or ORDERED_STOP_ON_ERROR")
	default:
		return 0, newStatus(codes.InvalidArgument, "", nil, "mode %d does not exist", b.GetMode())
	}
}

// batchRun is a batch in progress. One or more workers take its items in order.
type batchRun struct {
	calls     *calls
	origin    origin
	items     []*edgev1.Envelope
	responses []*edgev1.Response
	stop      bool // stop after the first failure; implies a single worker

	next  atomic.Int64
	bytes atomic.Int64 // total size of the responses so far
}

func (r *batchRun) work(ctx context.Context) {
	var failure *status.Status
	for {
		i := int(r.next.Add(1)) - 1
		if i >= len(r.items) {
			return
		}
		item := r.items[i]
		st := r.admissionError(ctx)
		if st == nil {
			st = failure
		}
		if st != nil {
			r.responses[i] = failed(item.GetRequestId(), st)
			continue
		}
		response := r.calls.dispatch(ctx, r.origin, item)
		r.responses[i] = response
		r.bytes.Add(int64(proto.Size(response)))
		if r.stop && response.GetError() != nil {
			failure = newStatus(codes.Aborted, errreason.NotRun, nil, "not started because item %d of the batch failed; nothing was done", i)
		}
	}
}

// admissionError returns nil if the batch may start another item. Otherwise it returns the error status with
// which the items that have not started are rejected.
func (r *batchRun) admissionError(ctx context.Context) *status.Status {
	switch {
	case ctx.Err() == nil:
	case context.Cause(ctx) == context.DeadlineExceeded: //nolint:errorlint // the cause is never wrapped
		return newStatus(codes.DeadlineExceeded, errreason.NotRun, nil, "not started before the batch's deadline; nothing was done")
	default:
		return newStatus(codes.Canceled, errreason.NotRun, nil, "not started before the caller stopped waiting; nothing was done")
	}
	if limit := r.calls.cfg.MaxBatchResponseBytes; r.bytes.Load() > int64(limit) {
		return newStatus(codes.ResourceExhausted, errreason.NotRun, nil,
			"not started because the batch's responses exceed this edge's limit of %d bytes; nothing was done", limit)
	}
	return nil
}

// checkBatchMetadata rejects an idempotency key or a precondition on the batch itself. A batch is
// not atomic and does not address a single instance.
func checkBatchMetadata(md metadata.MD) *status.Status {
	if len(md.Get(IdempotencyKey)) > 0 {
		return newStatus(codes.InvalidArgument, "", nil, "a batch cannot have an idempotency key; set idempotency_key on each item")
	}
	if len(md.Get(IfMatchKey))+len(md.Get(IfNoneMatchKey)) > 0 {
		return newStatus(codes.InvalidArgument, "", nil, "a batch cannot have If-Match or If-None-Match; set them in the headers of each item")
	}
	return nil
}

// batchService serves batches over gRPC.
type batchService struct {
	edgev1.UnimplementedBatchServiceServer
	calls *calls
}

// Batch implements edgev1.BatchServiceServer.
func (b batchService) Batch(ctx context.Context, in *edgev1.BatchRequest) (*edgev1.BatchResponse, error) {
	md, _ := metadata.FromIncomingContext(ctx)
	if st := checkBatchMetadata(md); st != nil {
		return nil, st.Err()
	}
	o := origin{protocol: "grpc batch", codec: frame.Proto, header: metadata.MD{}}
	if auth := md.Get("authorization"); len(auth) > 0 {
		o.header.Set("authorization", auth...)
	}
	for _, key := range forwardedHeaders {
		if v := md.Get(key); len(v) > 0 && !perRequestKeys[key] {
			o.header.Set(key, v...)
		}
	}
	out, st := b.calls.runBatch(ctx, o, in, 0)
	if st != nil {
		return nil, st.Err()
	}
	return out, nil
}

// serveBatch serves a batch over HTTP. The response uses the encoding of the request.
func (g *httpHandler) serveBatch(w http.ResponseWriter, r *http.Request, in received) {
	if r.Method != http.MethodPost {
		notAllowed(w, r, []string{http.MethodPost})
		return
	}
	codec, contentType := frame.JSON, "application/json"
	if t, _, err := mime.ParseMediaType(r.Header.Get("Content-Type")); err == nil && (t == "application/x-protobuf" || t == "application/protobuf") {
		codec, contentType = frame.Proto, t
	}
	if st := checkBatchMetadata(metadataOf(r.Header, true)); st != nil {
		fail(w, st)
		return
	}
	batch, err := codec.Batch(in.body)
	if err != nil {
		fail(w, newStatus(codes.InvalidArgument, "", nil, "%s", err))
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), in.timeout)
	defer cancel()
	out, st := g.runBatch(ctx, httpOrigin("http batch", codec, r), batch, 0)
	if st != nil {
		fail(w, st)
		return
	}
	response, err := codec.Marshal(out)
	if err != nil {
		g.cfg.Logger.ErrorContext(ctx, "cannot encode batch response", "error", err)
		fail(w, newStatus(codes.Internal, "", nil, "internal error"))
		return
	}
	writeBody(w, http.StatusOK, contentType, response)
}
