package dispatch

import (
	"context"
	"errors"
	"unicode/utf8"

	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/memberships"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file is the fast path: it submits the transaction of a generated method without calling the method, so
// that a call needs no goroutine and no context. The outcome is the same as with RunHandler, which gets every call
// that is unusual or invalid. See docs/design/edge.md#the-path-of-a-call.

// clientRunner is a runner that does nothing but pass transactions to a client with a queue. *submit.Runner is one.
type clientRunner interface {
	Client() (*txnsubmit.Client, error)
}

// fastPath is what a generated method needs for the fast path.
type fastPath struct {
	invoker *Invoker
	finish  func(*RequestCtx, *status.Status)
	wrapped bool // the application has HTTP middleware
	runner  clientRunner
	rkcyimpl.Method
	// step is the step of every request, without the payload, if the method is verbatim.
	step txn.Step
}

// newFastPath returns the fast path of a method, or nil if it has none.
func newFastPath(c *Calls, m *Method) *fastPath {
	generated, ok := m.Impl.(rkcyimpl.Service)
	if !ok || len(c.Config.Interceptors) > 0 { // they can add values to the context
		return nil
	}
	runner, methods := generated.RkcyMethods()
	own, _ := runner.(Runner)
	s := &fastPath{invoker: c.Invoker, finish: c.Finish, wrapped: c.Config.Wrap != nil, Method: methods[m.ShortName]}
	s.runner, ok = own.Runner.(clientRunner)
	if !ok || s.Step == nil {
		return nil
	}
	if s.Verbatim {
		s.step, _ = s.Step(m.Input.New().Interface()) // never fails
		s.step.Payload = nil
	}
	return s
}

// start begins an admitted call without blocking, and returns the client that the caller must flush. The
// call then finishes by itself. If the result is nil, nothing was done, and the call needs RunHandler. s may be nil.
func (s *fastPath) start(r *RequestCtx) *txnsubmit.Client {
	var request txnsubmit.Request
	client := s.plan(r, &request)
	switch {
	case client == nil:
	case r.mayLease(): // the read can wait for a lock, or for another node
		go s.run(r, client, request)
	default:
		s.submit(r, client, &request)
	}
	return client
}

// plan fills in the transaction of r, and returns the client for it, or nil if the call needs RunHandler.
func (s *fastPath) plan(r *RequestCtx, request *txnsubmit.Request) *txnsubmit.Client {
	if s == nil || r.Submitted != nil || r.hasOptions() || r.Target.masksFor(r.Client.Caller) {
		return nil
	}
	if r.Target.takesMasks && !r.Client.Caller.EndUser { // see withPossibleMasks
		return nil
	}
	if s.wrapped && r.Conn.written != nil { // middleware can add values to the context of an HTTP request
		return nil
	}
	client, err := s.runner.Client()
	if err != nil || !s.prepare(r, request) {
		return nil
	}
	if !request.Step.ReadOnly() && client.DelaysWrites() { // the wait needs a goroutine
		return nil
	}
	r.access = request.Step.Access
	return client
}

// run finishes r with a leased read if it can, and otherwise sends its transaction. It may block.
func (s *fastPath) run(r *RequestCtx, client *txnsubmit.Client, request txnsubmit.Request) {
	if r.mayLease() {
		if st, done := s.readLeased(r, request.Step); done {
			s.finish(r, st)
			return
		}
	}
	s.submit(r, client, &request)
	client.Flush()
}

// readLeased sets the response of r from a leased read. If done is false, nothing was done.
func (s *fastPath) readLeased(r *RequestCtx, step txn.Step) (st *status.Status, done bool) {
	defer s.invoker.failures.guard(r, &st)
	done = true // a panic ends the call
	ctx, cancel := s.invoker.NewContext(r)
	defer cancel()
	r.cancelWith(cancel)
	result, ok, err := r.Target.leased.read(ctx, step)
	if ok {
		st, _ = s.respond(r, s.invoker.visibility.resolverOf(ctx, r), &result, err)
	}
	return st, ok
}

// submit queues the transaction of r.
func (s *fastPath) submit(r *RequestCtx, client *txnsubmit.Client, request *txnsubmit.Request) {
	ctx := s.invoker.development.logConcealed(context.Background(), r.Target)
	if r.span != nil {
		ctx = trace.ContextWithSpan(ctx, r.span)
	}
	if err := client.Start(ctx, &r.txn, request, (*waiter)(r)); err != nil {
		(*waiter)(r).Finished(txn.Result{}, err)
		return
	}
	r.mu.Lock()
	// A cancellation that has arrived during Start found no transaction to abandon, so it is applied here.
	r.started = true
	canceled := r.canceled
	r.mu.Unlock()
	if canceled != nil {
		r.txn.Abandon(canceled)
	}
}

// await runs an admitted call on the fast path until it has finished. If it returns false, nothing was done.
func (s *fastPath) await(r *RequestCtx) bool {
	var request txnsubmit.Request
	client := s.plan(r, &request)
	if client == nil {
		return false
	}
	s.run(r, client, request)
	select {
	case <-r.finished:
	case <-r.Conn.Ctx.Done():
		r.abandon(r.Conn.Ctx.Err())
		<-r.finished
	}
	return true
}

// hasOptions reports whether the request has a header that only withOptions handles.
func (r *RequestCtx) hasOptions() bool {
	for _, name := range [...]string{IfMatchKey, IfNoneMatchKey, PreferKey, ExplainKey} {
		if len(r.values(name)) > 0 {
			return true
		}
	}
	return false
}

// prepare fills in the transaction of r. It returns false if the call is unusual or invalid.
func (s *fastPath) prepare(r *RequestCtx, out *txnsubmit.Request) (ok bool) {
	defer func() {
		if recover() != nil { // RunHandler reports it
			ok = false
		}
	}()
	m := r.Target
	body, ok := r.canonicalBody()
	if !ok || r.givenUp() {
		return false
	}
	*out = txnsubmit.Request{Deadline: r.Deadline, Method: m.ShortName, From: r.Client.Name, Caller: r.Client.Caller}
	if s.Verbatim {
		out.Step, out.Payload = s.step, body
	} else {
		in := m.Input.New().Interface()
		err := codec.Unmarshal(body, in)
		if err == nil {
			out.Step, err = s.Step(in)
		}
		if err != nil {
			return false
		}
		if out.Step.Payload == in {
			out.Step.Payload, out.Payload = nil, body
		}
	}
	key, inherited := r.Key, r.Conn.Header[IdempotencyKey]
	if key == "" && len(inherited) == 1 {
		key = inherited[0]
	}
	switch {
	case key == "":
		return len(inherited) == 0
	case len(key) > txnlimit.MaxIdempotencyKeyBytes || !utf8.ValidString(key), !txnctx.MayUseKey(txnctx.Caller(r.Client.Caller), key):
		return false
	case m.ReadOnly: // a retried read returns current data
		out.Unshared = true
		return true
	}
	out.Key, out.Fingerprint = key, fingerprint(m.Name, nil, codec.Canonical(m.Input, body))
	return !out.Step.ReadOnly()
}

// givenUp reports whether the caller has stopped waiting.
func (r *RequestCtx) givenUp() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.canceled != nil || r.Conn.Ctx.Err() != nil
}

// canonicalBody returns the request as txnstate.EncodeStep would encode it, and whether it is valid.
func (r *RequestCtx) canonicalBody() ([]byte, bool) {
	body := r.Body
	if r.Decode != nil || r.Conn.Codec != frame.Proto {
		in := r.Target.Input.New().Interface()
		err := r.decodeRequest(in)
		if err == nil {
			body, err = codec.Marshal(in)
		}
		if err != nil {
			return nil, false
		}
	}
	body, report, err := codec.Sanitize(r.Target.Input, body)
	return body, err == nil && report.CheckText() == nil
}

// waiter is a RequestCtx as a txnsubmit.Waiter.
type waiter RequestCtx

// Finished implements txnsubmit.Waiter.
func (w *waiter) Finished(result txn.Result, err error) {
	r := (*RequestCtx)(w)
	s := r.Target.fastPath
	if err == nil {
		r.memo.Store(r.txn.TakeMemo())
		r.setHeader(TxnIDKey, result.ID.String())
		if result.Repeated {
			r.setHeader(ReplayedKey, "true")
		}
	}
	st, uncached := s.respond(r, s.invoker.visibility.members.CachedResolver(r.Client.Caller), &result, err)
	if uncached { // Finished must not block
		go s.respondAfterRead(r, result)
		return
	}
	s.finish(r, st)
}

// respondAfterRead finishes a call whose response depends on a membership that has to be read first.
func (s *fastPath) respondAfterRead(r *RequestCtx, result txn.Result) {
	ctx, cancel := s.invoker.NewContext(r)
	defer cancel()
	r.cancelWith(cancel)
	st, _ := s.respond(r, s.invoker.visibility.resolverOf(ctx, r), &result, nil)
	s.finish(r, st)
}

// respond turns the outcome of a call's transaction into its response. It does nothing if resolve fails with
// memberships.ErrNotCached, and then reports that.
func (s *fastPath) respond(r *RequestCtx, resolve access.Resolver, result *txn.Result, err error) (st *status.Status, uncached bool) {
	defer s.invoker.failures.guard(r, &st)
	if err == nil {
		err = s.setResponse(r, resolve, result)
		if err == nil || errors.Is(err, memberships.ErrNotCached) {
			return nil, err != nil
		}
		err = r.Target.responseError(err)
	} else {
		var e effects
		e.end(r.Conn.Ctx, txn.Step{Access: r.access}, err)
		err = e.qualify(err)
	}
	return s.invoker.failures.fail(txn.WithCaller(r.Conn.Ctx, r.Client.Caller), r, err), false
}

// setResponse sets the response and its ETag. The worker's bytes go to the client as they are, unless they must be
// masked, converted to JSON, or hashed.
func (s *fastPath) setResponse(r *RequestCtx, resolve access.Resolver, result *txn.Result) error {
	hashed := r.access == rkcyv1.Access_ACCESS_READ && result.Version > 0
	if !r.Client.Caller.EndUser && r.Conn.Codec == frame.Proto && !hashed {
		r.Response = result.Value
		if r.Response == nil {
			r.Response = []byte{} // a frame must still have a body
		}
		return r.setTag(result.Version, nil)
	}
	out, err := s.invoker.render(r, resolve, result, hashed)
	if err != nil {
		return err
	}
	r.Response = out.body
	if out.tag != "" {
		r.setHeader(ETagKey, out.tag)
	}
	return nil
}
