package dispatch

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
)

// MaxTimeout is the maximum timeout that a client may request.
const MaxTimeout = frame.MaxTimeout

// Calls takes the calls of all protocols to their methods. Each call is a RequestCtx, which passes through begin,
// authenticate, admit, its method, and Finish. Calls only puts these steps in order; the state belongs to its parts,
// none of which refers back to it. See docs/design/edge.md#the-path-of-a-call.
type Calls struct {
	// The protocols use these parts too, for what happens before and after a call.
	Config      Config
	Methods     MethodTable
	ErrorMapper rpcstatus.Mapper
	Peers       *Peers
	Identity    *Identity
	Admission   *Limits
	Memory      *Memory
	Invoker     *Invoker
	Observer    Observer
	Access      *AccessLog
	Warnings    *Warnings

	subscriptions *subscriptions
	visibility    *visibility
	development   *development
	failures      *failures
	hooks         *hooks
}

// New returns the path of calls for a configuration. It has no methods until Register adds them.
func New(cfg Config) (_ *Calls, err error) {
	notes := &staffnote.Log{Logger: cfg.Logger, Development: cfg.Development() != nil}
	c := &Calls{
		Config: cfg, Methods: MethodTable{}, ErrorMapper: rpcstatus.Mapper{Logger: cfg.Logger, Rules: cfg.Rules, Notes: notes},
		Admission: newLimits(cfg, notes), Warnings: &Warnings{logger: cfg.Logger},
		visibility: &visibility{rules: cfg.Rules, members: cfg.Members},
	}
	table := c.Admission.Table
	c.Memory = &Memory{
		Table: table, maxRequest: cfg.MaxRequestBytes, MaxResponse: responseRatio * cfg.memoryUnit(),
		methods: c.Methods, logger: cfg.Logger,
	}
	c.Identity = &Identity{
		Authenticator: cfg.Authenticator, errorMapper: c.ErrorMapper, recheck: cfg.WebSocket.PingInterval,
		own: cfg.Tokens, clock: cfg.Clock,
	}
	c.Identity.AdmitsAnonymous = cfg.Rules.AdmitAnonymous()
	c.subscriptions = newSubscriptions(table, cfg.SlowReader, c.ErrorMapper)
	c.development = &development{on: cfg.Development() != nil, rules: cfg.Rules, methods: c.Methods, warnings: c.Warnings}
	if c.development.on {
		c.visibility.warnings = c.Warnings
	}
	c.failures = &failures{mapper: c.ErrorMapper, admission: table}
	c.hooks = &hooks{check: cfg.CheckCall, observe: cfg.ObserveCall, failures: c.failures}
	c.Invoker = &Invoker{
		server: cfg.Server, runner: cfg.Runner, interceptors: cfg.Interceptors, maxResponse: c.Memory.MaxResponse, logger: cfg.Logger,
		admission: table, visibility: c.visibility, development: c.development, failures: c.failures, warnings: c.Warnings,
	}
	c.Peers, err = newPeers(cfg, c.Memory)
	if err != nil {
		return nil, err
	}
	c.Access, err = newAccessLog(cfg.AccessLog, cfg.Logger)
	if err != nil {
		return nil, err
	}
	c.Observer, err = newObserver(cfg)
	if err != nil {
		return nil, err
	}
	return c, nil
}

// SetAuditor sets the audit log for reveals. It must be called before the first call.
func (c *Calls) SetAuditor(audit Auditor) { c.visibility.audit = audit }

// EndSubscriptions tells all subscribers, including later ones, to reconnect to another edge.
func (c *Calls) EndSubscriptions() { c.subscriptions.end() }

// Status returns the current load.
func (c *Calls) Status() Status {
	u := c.Admission.Usage()
	out := Status{
		InFlight: inFlight(u), WebSockets: u.Reserved[admission.Sockets], Subscriptions: u.Reserved[admission.Subscriptions],
		ReservedBytes: u.Reserved[admission.Bytes], Shed: u.Shed, Limited: u.Limited,
	}
	c.failures.report(&out)
	return out
}

// DispatchFrame starts the calls of a frame, and returns without waiting for anything. It does not keep d.
func (c *Calls) DispatchFrame(d *DispatchCtx) {
	now := time.Now()
	var previous *Client
	var queued *txnsubmit.Client // has transactions to flush
	hint := true                 // only the first invalid call of a frame can get one
	var shared *message          // nil until a call needs it
	for _, r := range d.Requests {
		r.Conn, r.Start = d.Conn, now
		if st := c.Resolve(r); st != nil {
			c.Finish(r, c.chargeInvalid(r, previous, st, hint))
			previous, hint = cmp.Or(r.Client, previous), false
			continue
		}
		if r.Target.fastPath == nil { // the call runs the application's code, which can ask for its message
			if shared == nil {
				shared = newMessage(d.Conn)
			}
			r.message = shared.retain()
		}
		c.Observer.begin(r)
		r.Client = c.Identity.recognize(r, previous)
		if r.Client != nil {
			previous = r.Client
			queued = c.launch(r, queued)
			continue
		}
		go func() {
			if st := c.authenticate(r); st != nil {
				c.Finish(r, st)
				return
			}
			flush(c.launch(r, nil))
		}()
	}
	shared.release()
	flush(queued)
}

// chargeInvalid counts a call that has failed with st in resolve against the rate of its client, or else of its
// connection's client, and returns its final status. Only a call that was counted can get a spelling hint.
func (c *Calls) chargeInvalid(r *RequestCtx, previous *Client, st *status.Status, hint bool) *status.Status {
	r.Client = c.Identity.recognize(r, previous)
	who := cmp.Or(r.Client, r.Conn.Client)
	if who == nil {
		return st
	}
	var refused *status.Status
	r.reservation, refused = c.Admission.Reserve(who.Account, admission.Cost{admission.Requests: 1})
	if refused != nil {
		return refused
	}
	if hint && r.Target == nil {
		_, st = c.Methods.find(r.Method, true)
	}
	return st
}

// launch admits an authenticated call of a frame and starts its method. The last argument and the result are the
// client that has transactions to flush, or nil.
func (c *Calls) launch(r *RequestCtx, queued *txnsubmit.Client) *txnsubmit.Client {
	if st := c.admit(r); st != nil {
		c.Finish(r, st)
		return queued
	}
	client := r.Target.fastPath.start(r)
	if client == nil {
		go c.RunHandler(r)
		return queued
	}
	if client != queued {
		flush(queued)
	}
	return client
}

func flush(client *txnsubmit.Client) {
	if client != nil {
		client.Flush()
	}
}

// Resolve validates the request of a call in a frame, finds its method and sets its deadline.
func (c *Calls) Resolve(r *RequestCtx) (st *status.Status) {
	r.Target = c.Methods[r.Method]
	if r.Target == nil || r.Target.Unary == nil {
		r.Target, st = c.Methods.find(r.Method, false)
		if st != nil {
			return st
		}
	}
	timeout := r.Timeout
	switch {
	case len(r.Body) > c.Config.MaxRequestBytes:
		return rpcstatus.TooLarge(int64(c.Config.MaxRequestBytes))
	case timeout < 0:
		return rpcstatus.New(codes.InvalidArgument, "", nil, "timeout is not valid; it must be greater than 0")
	case timeout > MaxTimeout:
		return rpcstatus.New(codes.InvalidArgument, "", nil, "timeout %v is longer than the maximum of %v", timeout, MaxTimeout)
	case timeout == 0:
		timeout = c.Config.DefaultTimeout
	case !r.Conn.Web:
		timeout = BeforeClient(timeout)
	}
	r.Deadline = r.Start.Add(timeout)
	return CheckHeader(r)
}

// CheckHeader validates r.Header, and converts its names to lower case.
func CheckHeader(r *RequestCtx) *status.Status {
	if slices.ContainsFunc(r.Header, func(f Field) bool { return f.Name != strings.ToLower(f.Name) }) {
		r.Header = slices.Clone(r.Header)
		for i := range r.Header {
			r.Header[i].Name = strings.ToLower(r.Header[i].Name)
		}
	}
	size := 0
	for _, f := range r.Header {
		size += len(f.Name) + len(f.Value)
		switch {
		case size > MaxHeaderBytes:
			return rpcstatus.New(codes.InvalidArgument, "", nil, "the headers have more than %d bytes, the limit of a request",
				MaxHeaderBytes)
		case f.Name == IdempotencyKey:
			return rpcstatus.New(codes.InvalidArgument, "", nil,
				"the header %q is not allowed in an envelope; use the field idempotency_key", f.Name)
		case !frame.IsCredential(f.Name) && !frame.IsRequestHeader(f.Name): // a proxy cannot remove it from a frame
			return rpcstatus.New(codes.InvalidArgument, "", nil, "the header %q cannot be set by an envelope", f.Name)
		case !Printable(f.Value):
			return NotPrintable(f.Name)
		}
	}
	return nil
}

// Enter is the counterpart of DispatchFrame for a call that has a goroutine of its own. It reports whether the method
// may run. If not, the call has finished.
func (c *Calls) Enter(r *RequestCtx) bool {
	r.Start = time.Now()
	if !r.Target.Subscription {
		c.Observer.begin(r)
	}
	st := c.authenticate(r)
	if st == nil {
		st = c.admit(r)
	}
	if st != nil {
		c.Finish(r, st)
	}
	return st == nil
}

// authenticate sets r.client. It may block.
func (c *Calls) authenticate(r *RequestCtx) (st *status.Status) {
	defer c.failures.guard(r, &st)
	var err error
	r.Client, err = c.Identity.IdentifyCall(r.Conn.Ctx, r)
	if err != nil {
		return c.ErrorMapper.ClientStatus(r.Conn.Ctx, r.Target.Name, err)
	}
	return nil
}

// permit checks that the client of an authenticated call may call its method.
func (c *Calls) permit(r *RequestCtx) *status.Status {
	if !r.Conn.tunneled { // otherwise the application has chosen the method, after the other edge authorized its client
		if st := c.Identity.authorize(r.Target, r.Client); st != nil {
			return st
		}
		if r.Target.Internal {
			return r.Target.InternalError()
		}
		c.development.apply(r)
	}
	return c.hooks.before(r)
}

// admit checks the role and the limits of an authenticated call, and makes its reservation. A subscription makes its own.
func (c *Calls) admit(r *RequestCtx) (st *status.Status) {
	if st := c.permit(r); st != nil {
		return st
	}
	if st := c.Admission.chargePassword(r); st != nil || r.Target.Subscription {
		return st
	}
	cost := admission.Cost{admission.Methods: 1}
	if !r.Conn.Enclosed {
		cost[admission.Requests] = 1
	}
	var tooLarge *status.Status
	if !r.Conn.tunneled { // otherwise the application has made the request
		tooLarge = r.Target.CheckSize(r.Client, len(r.Body))
	}
	if r.Client.untrusted && tooLarge == nil {
		cost[admission.Bytes] = requestBytes(r.Target, r.Conn.Codec, r.Body)
	}
	r.reservation, st = c.Admission.Reserve(r.Client.Account, cost) // a request that is too large still counts toward the rate
	if st := cmp.Or(tooLarge, st); st != nil {
		return st
	}
	// An end user gets at most the default timeout, because a request keeps its reservation, and its transaction may hold locks.
	// A route that streams is limited by its Transfer instead, and each of its transactions gets the default timeout.
	latest := r.Start.Add(c.Config.DefaultTimeout)
	if r.Client.Caller.EndUser && !r.Target.Transfers && (r.Deadline.IsZero() || r.Deadline.After(latest)) {
		r.Deadline = latest
	}
	return nil
}

// RunHandler calls the unary method of an admitted call, and finishes the call.
func (c *Calls) RunHandler(r *RequestCtx) { c.Finish(r, c.Invoker.callHandler(r)) }

// Finish ends a call with st, which is nil or safe to send to the client, apart from its notes for staff. It is called
// exactly once for each call.
func (c *Calls) Finish(r *RequestCtx, st *status.Status) {
	r.mu.Lock()
	r.ended = true
	r.mu.Unlock()
	if r.Client != nil && r.Client.Caller.EndUser {
		c.Admission.Budget(r.Client.Account).Charge(budget.Bytes(len(r.Body) + len(r.Response)))
	}
	r.memo.Store(nil)
	r.Body = nil // a send queue may keep r, but must not keep its whole frame
	if st == nil {
		st = c.Memory.admitResponse(r)
	}
	if st != nil && (r.Client == nil || r.Client.Caller.EndUser) {
		st = c.ErrorMapper.WithoutNotes(st)
	}
	r.Status = st
	if st != nil {
		r.Response = nil
	}
	r.message.release()
	c.Observer.end(r)
	c.Access.call(r)
	c.hooks.after(r)
	r.reservation.Release()
	if r.finished != nil {
		close(r.finished)
	} else if r.Conn.done != nil {
		r.Conn.done(r)
	}
}

// BeforeClient shortens a client's timeout slightly, so that the method times out first and the client still
// receives the error with the transaction ID.
func BeforeClient(timeout time.Duration) time.Duration {
	return timeout - min(timeout/20, 50*time.Millisecond)
}

// serveUnary serves a unary gRPC call. It reads the request only once the call is admitted.
func (c *Calls) serveUnary(m *Method, stream grpc.ServerStream) error {
	timeout := c.Config.DefaultTimeout
	if at, ok := stream.Context().Deadline(); ok {
		timeout = min(BeforeClient(time.Until(at)), MaxTimeout)
	}
	r := &RequestCtx{
		Conn: c.Peers.RemoteConn(stream.Context()), Target: m, Deadline: time.Now().Add(timeout), finished: make(chan struct{}),
	}
	defer func() { r.Unsent.Release() }()
	if c.Enter(r) {
		setCall(stream, r)
		if st := cmp.Or(receiveRequest(r, stream), checkRetry(r)); st != nil {
			c.Finish(r, st)
		} else if !m.fastPath.await(r) {
			c.RunHandler(r)
		}
	}
	// A client's retry policy would list these codes, but gRPC does not retry a call whose response has headers.
	if code := r.Status.Code(); code == codes.Unavailable || code == codes.ResourceExhausted {
		stream.SetTrailer(ToMetadata(r.ResponseHeader))
	} else if len(r.ResponseHeader) > 0 {
		_ = stream.SetHeader(ToMetadata(r.ResponseHeader)) // fails only if the call has ended
	}
	if len(r.Trailer) > 0 {
		stream.SetTrailer(ToMetadata(r.Trailer))
	}
	if r.Status != nil {
		stream.SetTrailer(FailureTrailer(r.Conn.Header, r.Status))
		return r.Status.Err()
	}
	return stream.SendMsg((*RawMessage)(&r.Response))
}

// receiveRequest reads the request of an admitted gRPC call, and adds its memory to the call's reservation.
func receiveRequest(r *RequestCtx, stream grpc.ServerStream) *status.Status {
	if err := stream.RecvMsg((*RawMessage)(&r.Body)); err != nil {
		return rpcstatus.Of(err)
	}
	if !r.Client.untrusted {
		return nil
	}
	return r.reservation.Resize(admission.Bytes, requestBytes(r.Target, frame.Proto, r.Body))
}

// serveStream serves a call of a streaming method.
func (c *Calls) serveStream(conn *ConnCtx, m *Method, stream grpc.ServerStream, handler grpc.StreamHandler) error {
	r := &RequestCtx{Conn: conn, Target: m}
	admitted := c.Enter(r)
	if len(r.ResponseHeader) > 0 {
		_ = stream.SetHeader(ToMetadata(r.ResponseHeader)) // fails only if the call has ended
	}
	if admitted {
		setCall(stream, r)
		c.Finish(r, c.Invoker.callStream(r, stream, handler))
	}
	return r.Status.Err()
}

// ServeWeb serves the unary call of an HTTP request that is admitted, and returns its results. ctx must have a
// deadline, or come from NewTransfer. If the method has not returned when ctx ends, ServeWeb gives up after the grace period.
func (c *Calls) ServeWeb(
	ctx context.Context, request *http.Request, m *Method, codec frame.Codec, body []byte, decode func(any) error,
) *RequestCtx {
	conn := webConn(ctx, codec, request)
	conn.Header, conn.Enclosed = MetadataOf(request.Header, true), true
	conn.written = request.Context()
	r := &RequestCtx{Conn: conn, Target: m, Body: body, Decode: decode, finished: make(chan struct{})}
	r.Deadline, _ = ctx.Deadline()
	if !c.Enter(r) || m.fastPath.await(r) {
		return r
	}
	go c.RunHandler(r)
	select {
	case <-r.finished:
		return r
	case <-ctx.Done():
	}
	select {
	case <-r.finished:
		return r
	case <-time.After(Grace):
		r.mu.Lock()
		defer r.mu.Unlock()
		return &RequestCtx{Status: rpcstatus.Of(ctx.Err()), ResponseHeader: slices.Clone(r.ResponseHeader)}
	}
}

// Grace is the extra time that a handler gets to return after its context ends.
const Grace = time.Second

// WriteGrace is the extra time that a client gets to read the response after the request's timeout.
const WriteGrace = 10 * time.Second
