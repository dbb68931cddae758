package dispatch

import (
	"context"
	"errors"

	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/memberships"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// This file implements generated methods: it plans a transaction, submits it, and renders its outcome. The edge never calls
// the Go method of such a service. A call of it needs neither a goroutine nor a context, unless it has to wait before its
// transaction, or is wrapped. See docs/design/edge.md#the-path-of-a-call.

// clientRunner is a runner that does nothing but pass transactions to a client with a queue. *submit.Runner is one.
type clientRunner interface {
	Client() (*txnsubmit.Client, error)
}

// generated is a method that runs one transaction, and returns its result.
type generated struct {
	rkcyimpl.Method
	output protoreflect.MessageType
	runner Runner
	// clients is nil if every call is wrapped, by interceptors or by a runner that does more than submit.
	clients clientRunner
	// verbatim is the step of every request, without the payload, if the method is Verbatim.
	verbatim txn.Step
}

// newGenerated returns the implementation of m, or nil if it is written by hand.
func newGenerated(m *Method, intercepted bool) *generated {
	service, ok := m.Impl.(rkcyimpl.Service)
	if !ok {
		return nil
	}
	runner, methods := service.RkcyMethods()
	g := &generated{Method: methods[m.ShortName], output: m.Output}
	if g.Step == nil {
		return nil
	}
	g.runner, ok = runner.(Runner)
	if !ok {
		g.runner = Runner{Runner: runner}
	}
	if !intercepted {
		g.clients, _ = g.runner.Runner.(clientRunner)
	}
	if g.Verbatim {
		g.verbatim, _ = g.Step(m.Input.New().Interface()) // never fails
		g.verbatim.Payload = nil
	}
	return g
}

// handler returns the method as a handler that an interceptor can wrap, with run in place of the stage that submits.
func (g *generated) handler(run func(context.Context, txn.Step) (*txn.Result, error)) grpc.UnaryHandler {
	return func(ctx context.Context, in any) (any, error) {
		request, ok := in.(proto.Message)
		if !ok {
			return nil, ErrNoMessage
		}
		step, err := g.Step(request)
		if err != nil {
			return nil, err
		}
		result, err := run(ctx, step)
		if err != nil {
			return nil, err
		}
		return decodeResult(g.output, result.Value)
	}
}

func decodeResult(as protoreflect.MessageType, value []byte) (proto.Message, error) {
	out := as.New().Interface()
	if err := codec.UnmarshalUntrusted(value, out); err != nil { // an older program may have stored it
		return nil, txn.Errorf(errcode.Internal, "the result is not a %s: %w", as.Descriptor().FullName(), err)
	}
	return out, nil
}

// alwaysWrapped reports whether every call of a method runs the application's code. g may be nil.
func (g *generated) alwaysWrapped() bool { return g == nil || g.clients == nil }

// needsWrapping reports whether some code needs the call's context and its decoded messages. Apart from the application's,
// that is the code for rare options, which wraps a method like an interceptor.
func (r *RequestCtx) needsWrapping() bool {
	return r.Target.gen.alwaysWrapped() || r.Target.masksFor(r.Client.Caller) ||
		len(r.values(PreferKey))+len(r.values(ExplainKey)) > 0 || txnctx.HasOptions(r.Conn.values())
}

// transaction is what the stages of a call that is not wrapped pass on.
type transaction struct {
	request txnsubmit.Request
	// masks is the argument for txnctx.WithPossibleMasks.
	masks  string
	result txn.Result
	err    error
}

// plan sets the transaction of r, or decides that r is wrapped.
func (c *Calls) plan(r *RequestCtx) (st *status.Status) {
	defer c.failures.guard(r, &st)
	if r.Receive != nil {
		r.Body, st = r.Receive()
		if st == nil && r.Client.untrusted {
			st = r.reservation.Resize(admission.Bytes, requestBytes(r.Target, r.Conn.Codec, r.Body))
		}
		if st != nil {
			return st
		}
	}
	r.wrapped = r.needsWrapping()
	if r.wrapped {
		return nil
	}
	if err := r.Target.gen.plan(r); err != nil {
		return c.fail(r, err)
	}
	return nil
}

func (g *generated) plan(r *RequestCtx) error {
	m, o, out := r.Target, &r.options, &r.transaction.request
	*out = txnsubmit.Request{
		Deadline: r.Deadline, Method: m.ShortName, From: r.Client.Name, Caller: r.Client.Caller, Submitted: r.Submitted,
	}
	var in proto.Message
	body, verbatim := g.verbatimBody(r)
	if !verbatim {
		in = m.Input.New().Interface()
		if err := r.decodeRequest(in); err != nil {
			return err
		}
		r.transaction.masks = m.possibleMasks(r.Client.Caller, in)
	}
	err := r.readOptions()
	if err == nil && o.key != "" && !m.ReadOnly {
		out.Fingerprint, err = r.fingerprint(in, body)
	}
	if err != nil {
		return err
	}
	out.Step, out.Payload = g.verbatim, body
	if !verbatim {
		out.Step, err = g.Step(in)
		if err != nil {
			return err
		}
	}
	if m.ReadOnly || out.Step.ReadOnly() { // a retried read returns current data
		out.Unshared = o.key != ""
	} else {
		out.Key = o.key
	}
	return o.begin(&out.Step)
}

// verbatimBody returns the request as txnstate.EncodeStep would encode it, if that is all that its transaction needs. An
// invalid request has to be decoded, which explains what is wrong with it.
func (g *generated) verbatimBody(r *RequestCtx) (_ []byte, ok bool) {
	if !g.Verbatim || r.Decode != nil || r.Conn.Codec != frame.Proto || r.Target.mayGetMasksFrom(r.Client.Caller) {
		return nil, false
	}
	body, report, err := codec.Sanitize(r.Target.Input, r.Body)
	if err != nil || report.CheckText() != nil {
		return nil, false
	}
	return body, true
}

// submit gets the outcome of r from the instance's owner if it can, and otherwise queues the transaction in the client that
// it returns.
func (c *Calls) submit(r *RequestCtx, on goroutine) (*txnsubmit.Client, *status.Status) {
	if r.wrapped {
		if on != own {
			return nil, mustWait
		}
		return nil, c.Invoker.callHandler(r)
	}
	t := &r.transaction
	client, err := r.Target.gen.clients.Client()
	if err != nil {
		return nil, c.fail(r, err)
	}
	if r.mayLease() || !t.request.Step.ReadOnly() && client.DelaysWrites() {
		if on == shared {
			return nil, mustWait
		}
		if st, settled := c.waitToSubmit(r, client); settled {
			return nil, st
		}
	}
	ctx := c.development.logConcealed(r.Conn.values(), r.Target)
	if r.span != nil {
		ctx = trace.ContextWithSpan(ctx, r.span)
	}
	if t.masks != "" {
		ctx = txnctx.WithPossibleMasks(ctx, t.masks)
	}
	if cause := r.stopped(); cause != nil {
		return nil, c.fail(r, txnsubmit.NotSubmitted(cause))
	}
	if err := client.Start(ctx, &r.txn, &t.request, (*waiter)(r)); err != nil {
		t.err = err
		return nil, nil
	}
	r.mu.Lock()
	// A cancellation that has arrived during Start found no transaction to abandon, so it is applied here.
	r.started = true
	canceled := r.canceled
	r.mu.Unlock()
	if canceled != nil {
		r.txn.Abandon(canceled)
	}
	return client, submitted
}

// waitToSubmit waits for a write's turn under flow control, or for a read's answer from the owner of its instance. If
// settled is true, the call needs no transaction.
func (c *Calls) waitToSubmit(r *RequestCtx, client *txnsubmit.Client) (st *status.Status, settled bool) {
	defer c.failures.guard(r, &st)
	settled = true // a panic ends the call
	ctx, cancel := c.Invoker.NewContext(r)
	defer cancel()
	r.cancelWith(cancel)
	t := &r.transaction
	if t.request.Step.ReadOnly() {
		t.result, settled, t.err = r.Target.leased.read(ctx, t.request.Step)
		if t.result.ID != (txn.ID{}) { // the owner could not serve it
			r.setHeader(TxnIDKey, t.result.ID.String())
		}
		return nil, settled
	}
	t.err = client.AwaitTurn(ctx)
	return nil, t.err != nil
}

// waiter is a RequestCtx as a txnsubmit.Waiter.
type waiter RequestCtx

// Finished implements txnsubmit.Waiter.
func (w *waiter) Finished(result txn.Result, err error) {
	r := (*RequestCtx)(w)
	r.transaction.result, r.transaction.err = result, err
	if err == nil {
		r.memo.Store(r.txn.TakeMemo())
		r.setHeader(TxnIDKey, result.ID.String())
		if result.Repeated {
			r.setHeader(ReplayedKey, "true")
		}
	}
	r.stage = stageRender
	r.calls.advance(r, shared)
}

// render turns the outcome of a call's transaction into its response and its ETag.
func (c *Calls) render(r *RequestCtx, on goroutine) (st *status.Status) {
	if r.wrapped { // that had to be done while the method's context lasted
		return nil
	}
	defer c.failures.guard(r, &st)
	t, o := &r.transaction, &r.options
	isRead := t.request.Step.ReadOnly()
	if t.err != nil {
		if isRead && !r.Target.ReadOnly && o.key != "" {
			t.err = unrecorded(t.err)
		}
		o.effects.end(context.Background(), t.request.Step, t.err)
		return c.fail(r, o.effects.qualify(t.err))
	}
	out, err := c.renderResult(r, c.visibility.members.CachedResolver(r.Client.Caller))
	if errors.Is(err, memberships.ErrNotCached) {
		if on == shared {
			return mustWait
		}
		ctx, cancel := c.Invoker.NewContext(r)
		defer cancel()
		r.cancelWith(cancel)
		out, err = c.renderResult(r, c.visibility.resolverOf(ctx, r))
	}
	if err != nil {
		return c.fail(r, r.Target.responseError(err))
	}
	r.Response = out.body
	if err := r.setTag(out.tag, isRead); err != nil {
		return c.fail(r, err)
	}
	return nil
}

// renderResult passes the worker's bytes on as they are, unless they must be masked, converted to JSON, or hashed.
func (c *Calls) renderResult(r *RequestCtx, resolve access.Resolver) (out rendering, err error) {
	result := &r.transaction.result
	hashed := r.transaction.request.Step.ReadOnly() && result.Version > 0
	if r.Client.Caller.EndUser || r.Conn.Codec != frame.Proto || hashed {
		return c.Invoker.render(r, resolve, result, hashed)
	}
	out.body = result.Value
	if out.body == nil {
		out.body = []byte{} // a frame must still have a body
	}
	out.tag, err = makeTag(result.Version, nil)
	return out, err
}

// fail is failures.fail for a call that has no context.
func (c *Calls) fail(r *RequestCtx, err error) *status.Status {
	return c.failures.fail(txn.WithCaller(r.Conn.Ctx, r.Client.Caller), r, err)
}
