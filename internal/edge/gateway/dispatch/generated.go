package dispatch

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// A generated method plans one transaction (this file), submits it (submit.go), and renders its outcome (render.go). The
// edge never calls the Go method of such a service. Interceptors wrap the first two stages, and a live query replaces the
// second. See docs/design/edge.md#the-path-of-a-call.

// clientRunner is a runner that does nothing but pass transactions to a client with a queue. *submit.Runner is one.
type clientRunner interface {
	Client() (*txnsubmit.Client, error)
}

// generated is a method that runs one transaction, and returns its result.
type generated struct {
	rkcyimpl.Method
	output protoreflect.MessageType
	runner Runner
	// clients is nil if the runner does more than submit, as that of a test may.
	clients clientRunner
	// verbatim is the step of every request, without the payload, if the method is Verbatim.
	verbatim txn.Step
}

// newGenerated returns the implementation of m, or nil if it is written by hand.
func newGenerated(m *Method) *generated {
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
	g.clients, _ = g.runner.Runner.(clientRunner)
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

// transaction is what the stages of a call pass on. It is unused if the method is wrapped.
type transaction struct {
	// in is the decoded request, or nil if nothing has needed it.
	in      proto.Message
	request txnsubmit.Request
	result  txn.Result
	err     error
}

// plan receives the request of r, and turns it into a transaction unless the method is wrapped.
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
	r.blocks = r.needsContext()
	if r.Target.isWrapped() {
		return nil
	}
	if err := r.Target.gen.plan(r); err != nil {
		return c.fail(r, err)
	}
	return nil
}

func (g *generated) plan(r *RequestCtx) (err error) {
	t := &r.transaction
	body, verbatim := g.verbatimBody(r)
	if verbatim {
		t.request.Step, t.request.Payload = g.verbatim, body
		return r.prepare(nil, body, nil)
	}
	t.in = r.Target.Input.New().Interface()
	if err := r.decodeRequest(t.in); err != nil {
		return err
	}
	if err := r.prepare(t.in, nil, nil); err != nil {
		return err
	}
	t.request.Step, err = g.Step(t.in)
	return err
}

// verbatimBody returns the request as txnstate.EncodeStep would encode it, if that is all that its transaction needs. An
// invalid request has to be decoded, which explains what is wrong with it.
func (g *generated) verbatimBody(r *RequestCtx) (_ []byte, ok bool) {
	isProto := r.Decode == nil && r.Conn.Codec == frame.Proto
	if !g.Verbatim || !isProto || r.blocks || r.Target.mayGetMasksFrom(r.Client.Caller) { // a txn.Runner needs a message
		return nil, false
	}
	body, report, err := codec.Sanitize(r.Target.Input, r.Body)
	if err != nil || report.CheckText() != nil {
		return nil, false
	}
	return body, true
}
