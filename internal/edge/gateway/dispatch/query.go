package dispatch

import (
	"context"
	"maps"
	"strconv"
	"sync/atomic"
	"time"

	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// maxQueryBytes limits the request of an end user's live query, which is decoded for each event and sent for each run.
const maxQueryBytes = 16 << 10

// Query is one subscriber's live query, as a call of a method that is made again for each event. Only the transaction
// inside that call can be shared, so the checks, the interceptors and the masking are always the subscriber's own. See
// docs/design/live-queries.md#sharing. A Query is not safe for concurrent use.
type Query struct {
	invoker *Invoker
	hooks   *hooks
	timeout time.Duration
	conn    *ConnCtx
	client  *Client
	method  *Method
	step    func(proto.Message) (txn.Step, error)
	body    []byte
	memory  admission.Reservation
}

// QueryOutcome is what the transaction of a live query has returned.
type QueryOutcome struct {
	Value []byte
	// Version is that of the instance, if the transaction is a single command.
	Version uint64
	// Failure is the error of the function, or nil.
	Failure error
}

// QueryRunner returns the latest outcome of a read-only step. An error ends the subscription.
type QueryRunner func(context.Context, txn.Step) (QueryOutcome, error)

// OpenQuery checks the request of the stream with the context ctx. If it succeeds, the caller must call Close.
func (c *Calls) OpenQuery(ctx context.Context, in *edgev1.SubscribeQueryRequest) (*Query, error) {
	m, st := c.Methods.find(in.GetService()+"/"+in.GetMethod(), true)
	if st != nil {
		return nil, st.Err()
	}
	r := &RequestCtx{Conn: EnclosedConn(ctx), Target: m}
	r.Client = r.Conn.Client
	if st := c.permit(r); st != nil {
		return nil, st.Err()
	}
	q := &Query{
		invoker: c.Invoker, hooks: c.hooks, timeout: c.Config.DefaultTimeout,
		conn: r.Conn, client: r.Client, method: m, body: in.GetRequest(), memory: admission.EmptyFrom(ctx),
	}
	if generated, ok := m.Impl.(rkcyimpl.Service); ok {
		_, methods := generated.RkcyMethods()
		q.step = methods[m.ShortName].Step
	}
	if q.step == nil {
		return nil, q.errNotLive("it is written by hand, so nobody knows what it reads; make it a function with the option read_only")
	}
	q.conn.Codec = frame.Proto
	if in.GetJson() != "" {
		if len(q.body) > 0 {
			return nil, txn.Errorf(errcode.InvalidArgument, "both request and json are set; use only one")
		}
		q.conn.Codec, q.body = frame.JSON, []byte(in.GetJson())
	}
	if r.Client.Caller.EndUser && len(q.body) > maxQueryBytes {
		return nil, errQueryTooLarge()
	}
	// Unlike that of other streams, the request stays in memory until the end.
	if st := q.memory.Grow(admission.ListBytes, requestBytes(m, q.conn.Codec, q.body)); st != nil {
		return nil, st.Err()
	}
	return q, nil
}

func errQueryTooLarge() error {
	details := map[string]string{errdetail.LimitBytes: strconv.Itoa(maxQueryBytes)}
	return rpcstatus.New(codes.ResourceExhausted, errreason.TooLarge, details,
		"the request is larger than %d bytes, the limit of a live query; ask for less at once", maxQueryBytes).Err()
}

// Close releases the memory of the request.
func (q *Query) Close() { q.memory.Release() }

func (q *Query) errNotLive(reason string) error {
	return txn.Errorf(errcode.FailedPrecondition, "%s cannot be a live query: %s", q.method.Name[1:], reason)
}

// Call calls the method, with run in place of its transaction, and returns the event for the client. Equal outcomes have
// equal encodings. An error ends the subscription.
func (q *Query) Call(ctx context.Context, resolve access.Resolver, run QueryRunner) (*edgev1.QueryEvent, error) {
	c, m := q.invoker, q.method
	r := &RequestCtx{Conn: q.conn, Client: q.client, Target: m, Body: q.body, resolve: resolve}
	if st := q.hooks.before(r); st != nil { // the check of the stream names only the platform's method
		return nil, st.Err()
	}
	in := m.Input.New().Interface() // an interceptor may modify it
	if err := r.decodeRequest(in); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(q.client.attach(ctx), q.timeout)
	defer cancel()
	ctx = grpc.NewContextWithServerTransportStream(c.WithLayers(ctx, r), transportStream{r, c.maxResponse})
	ctx = txnctx.WithRequest(ctx, m.ShortName, q.client.Name)

	var followed atomic.Bool // an interceptor may call the method on another goroutine
	info := &grpc.UnaryServerInfo{Server: m.Impl, FullMethod: m.Name}
	out, err := c.intercept(ctx, r, in, info, func(ctx context.Context, in any) (any, error) {
		result, err := q.run(ctx, in, run)
		if err != nil {
			return nil, err
		}
		followed.Store(true)
		if result.Failure != nil {
			failure := *txn.AsError(result.Failure) // other subscribers share it, and an interceptor may modify it
			failure.Details = maps.Clone(failure.Details)
			return nil, &failure
		}
		out := m.Output.New().Interface()
		if err := codec.UnmarshalUntrusted(result.Value, out); err != nil {
			return nil, txn.Errorf(errcode.Internal, "the result is not a %s: %w", m.Output.Descriptor().FullName(), err)
		}
		return out, nil
	})
	// An error is an event only if a change can end it. That is not true of a refusal before the function, or of an outage.
	if err != nil && (!followed.Load() || isOutage(rpcstatus.Of(err))) {
		return nil, err
	}
	if err != nil {
		return errorEvent(rpcstatus.Complete(c.failures.mapper.ClientStatus(ctx, m.Name, err)).Proto())
	}
	if !followed.Load() {
		return nil, q.errNotLive("an interceptor has responded in its place, so there is nothing to follow")
	}
	response, ok := out.(proto.Message)
	if !ok || !response.ProtoReflect().IsValid() {
		return nil, ErrNoMessage
	}
	value, err := canonical(response)
	if err != nil {
		return nil, err
	}
	return &edgev1.QueryEvent{Response: logreader.Typed(proto.MessageName(response), value)}, nil
}

// isOutage reports whether st is no decision of a function. A function's own UNAVAILABLE, such as "the market is closed", is one.
func isOutage(st *status.Status) bool {
	return (isServerFault(st.Code()) || st.Code() == codes.Canceled) && !outcome.IsApplicationError(st)
}

// run passes the step for a request to run.
func (q *Query) run(ctx context.Context, in any, run QueryRunner) (QueryOutcome, error) {
	request, ok := in.(proto.Message)
	if !ok {
		return QueryOutcome{}, ErrNoMessage
	}
	step, err := q.step(request)
	if err != nil {
		return QueryOutcome{}, err
	}
	if !step.ReadOnly() || step.Saga {
		return QueryOutcome{}, q.errNotLive("it may write; if it does not, give its function the option read_only")
	}
	return run(ctx, step)
}

// errorEvent returns the event for an error. The details contain maps, whose order would otherwise vary.
func errorEvent(st *spb.Status) (*edgev1.QueryEvent, error) {
	raw, err := canonical(st)
	if err != nil {
		return nil, err
	}
	event := &edgev1.QueryEvent{Error: &spb.Status{}}
	return event, proto.Unmarshal(raw, event.Error)
}

func canonical(m proto.Message) ([]byte, error) {
	raw, err := codec.Marshal(m)
	if err != nil {
		return nil, err
	}
	return codec.Canonical(m.ProtoReflect().Type(), raw), nil
}
