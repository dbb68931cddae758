package dispatch

import (
	"bytes"
	"context"
	"crypto/sha256"
	"hash/crc32"
	"maps"
	"strconv"
	"sync/atomic"
	"time"

	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// maxQueryBytes limits the request of an end user's live query, which is decoded for each event and sent for each run.
const maxQueryBytes = 16 << 10

// Query is one subscriber's live query, as a call of a method that is made again for each event. The checks and the interceptors
// are always the subscriber's own. It shares the transaction, and the masking with those who see the same. See
// docs/design/live-queries.md#sharing. A Query is not safe for concurrent use.
type Query struct {
	// Differences is true if the client may get a difference in place of a response.
	Differences bool

	invoker *Invoker
	hooks   *hooks
	timeout time.Duration
	conn    *ConnCtx
	client  *Client
	method  *Method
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
	// Memo is shared by the subscribers who have this outcome.
	Memo *txnsubmit.Memo
}

// Event is what a subscriber sees of an outcome. It is immutable.
type Event struct {
	*Prepared
	// Sum is equal for equal events.
	Sum [sha256.Size]byte
	// Empty is true if the client shows no data after the event, as for a missing instance.
	Empty bool
}

// NewEvent returns the Event with a message, which the caller must not modify afterward.
func NewEvent(m proto.Message, empty bool) (*Event, error) {
	raw, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	return &Event{Prepared: Prepare(m), Sum: sha256.Sum256(raw), Empty: empty}, err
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
		conn: r.Conn, client: r.Client, method: m, memory: admission.EmptyFrom(ctx),
	}
	if m.gen == nil {
		return nil, q.errNotLive("it is written by hand, so nobody knows what it reads; make it a function with the option read_only")
	}
	// A difference refers to bytes that the client has, which neither JSON nor an interceptor of the stream need preserve. Such an
	// interceptor could not inspect it either.
	q.Differences = in.GetDifferences() && codecOfStream(ctx) == frame.Proto && len(c.Config.StreamInterceptors) == 0
	q.conn.Codec = frame.Proto
	if err := q.setRequest(in); err != nil {
		q.Close()
		return nil, err
	}
	return q, nil
}

// setRequest keeps the method's request in the binary encoding.
func (q *Query) setRequest(in *edgev1.SubscribeQueryRequest) (err error) {
	as, body := frame.Proto, in.GetRequest()
	if in.GetJson() != "" {
		if len(body) > 0 {
			return txn.Errorf(errcode.InvalidArgument, "both request and json are set; use only one")
		}
		as, body = frame.JSON, []byte(in.GetJson())
	}
	if q.client.Caller.EndUser && len(body) > maxQueryBytes {
		return errQueryTooLarge()
	}
	// Unlike that of other streams, the request stays in memory until the end.
	if st := q.memory.Grow(admission.ListBytes, requestBytes(q.method, as, body)); st != nil {
		return st.Err()
	}
	request := q.method.Input.New().Interface()
	if err := DecodeBody(as, q.method, body, request); err != nil {
		return err
	}
	q.body, err = codec.Marshal(request)
	return err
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
func (q *Query) Call(ctx context.Context, resolve access.Resolver, run QueryRunner) (*Event, error) {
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
	follow := func(ctx context.Context, step txn.Step) (QueryOutcome, error) {
		if !step.ReadOnly() || step.Saga {
			return QueryOutcome{}, q.errNotLive("it may write; if it does not, give its function the option read_only")
		}
		result, err := run(ctx, step)
		if err != nil {
			return result, err
		}
		followed.Store(true)
		if result.Failure != nil {
			failure := *txn.AsError(result.Failure) // other subscribers share it, and an interceptor may modify it
			failure.Details = maps.Clone(failure.Details)
			return result, &failure
		}
		return result, nil
	}
	event, err := q.show(ctx, r, in, follow)
	switch {
	// An error is an event only if a change can end it. That is not true of a refusal before the function, or of an outage.
	case err != nil && (!followed.Load() || isOutage(rpcstatus.Of(err))):
		return nil, err
	case err != nil:
		return errorEvent(rpcstatus.Complete(c.failures.mapper.ClientStatus(ctx, m.Name, err)).Proto())
	case !followed.Load():
		return nil, q.errNotLive("an interceptor has responded in its place, so there is nothing to follow")
	}
	return event, nil
}

// eventKey is the key of a renderedEvent in a txnsubmit.Memo.
type eventKey struct {
	method *Method
	// checksum is that of the body, and costs a small part of a hash.
	checksum uint32
}

type renderedEvent struct {
	body  []byte
	event *Event
}

// answer returns what the method says if follow runs its transaction.
func (q *Query) answer(ctx context.Context, r *RequestCtx, in proto.Message, follow QueryRunner) (answer, error) {
	m := q.method
	if m.isWrapped() { // the interceptors may modify or replace the response, so it is the subscriber's own
		info := &grpc.UnaryServerInfo{Server: m.Impl, FullMethod: m.Name}
		return q.invoker.intercept(ctx, r, in, info, m.gen.handler(func(ctx context.Context, step txn.Step) (*txn.Result, error) {
			result, err := follow(ctx, step)
			return &txn.Result{Value: result.Value}, err
		}))
	}
	step, err := m.gen.Step(in)
	if err != nil {
		return answer{}, err
	}
	result, err := follow(ctx, step)
	r.memo.Store(result.Memo)
	return q.invoker.answerOf(r, &txn.Result{Value: result.Value}), err
}

// show makes the event as a plain call makes its response, and so shares that work with the subscribers who see the same.
func (q *Query) show(ctx context.Context, r *RequestCtx, in proto.Message, follow QueryRunner) (*Event, error) {
	a, err := q.answer(ctx, r, in, follow)
	if err != nil {
		return nil, err
	}
	out, err := q.invoker.render(r, q.invoker.visibility.resolverOf(ctx, r), &a, 0, false)
	if err != nil {
		return nil, err
	}
	as := q.method.Output
	if a.message != nil {
		as = a.message.ProtoReflect().Type()
	}
	known, err := txnsubmit.Memoize(r.memo.Load(), eventKey{q.method, crc32.ChecksumIEEE(out.body)}, func() (renderedEvent, error) {
		event, err := responseEvent(as, out.body)
		return renderedEvent{out.body, event}, err
	})
	if !bytes.Equal(known.body, out.body) { // another body has that checksum
		return responseEvent(as, out.body)
	}
	return known.event, err
}

func responseEvent(t protoreflect.MessageType, body []byte) (*Event, error) {
	return NewEvent(&edgev1.QueryEvent{Response: logreader.Typed(t.Descriptor().FullName(), codec.Canonical(t, body))}, false)
}

// isOutage reports whether st is no decision of a function. A function's own UNAVAILABLE, such as "the market is closed", is one.
func isOutage(st *status.Status) bool {
	return (isServerFault(st.Code()) || st.Code() == codes.Canceled) && !outcome.IsApplicationError(st)
}

// errorEvent returns the event for an error. The details contain maps, whose order would otherwise vary.
func errorEvent(st *spb.Status) (*Event, error) {
	raw, err := codec.Marshal(st)
	if err != nil {
		return nil, err
	}
	event := &edgev1.QueryEvent{Error: &spb.Status{}}
	if err := proto.Unmarshal(codec.Canonical(st.ProtoReflect().Type(), raw), event.Error); err != nil {
		return nil, err
	}
	return NewEvent(event, true)
}
