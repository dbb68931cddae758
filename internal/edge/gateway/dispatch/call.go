package dispatch

import (
	"cmp"
	"context"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
)

// stage is the next thing that a call has to do. A call passes the stages in order, and finishes at the first that fails.
type stage uint8

const (
	// stageAuthenticate finds the client.
	stageAuthenticate stage = iota
	// stageAdmit checks the client's role and limits, and reserves the edge's capacity. No request is decoded before.
	stageAdmit
	// stagePlan turns the request into a transaction.
	stagePlan
	// stageSubmit gets the outcome of that transaction. A wrapped method instead runs the application's code, which plans and
	// submits when it likes.
	stageSubmit
	// stageRender turns the outcome into the bytes that the client may see.
	stageRender
)

// goroutine says how long a stage may keep the goroutine on which it runs.
type goroutine uint8

const (
	// shared serves other calls too, like the reader of a connection, and must never wait.
	shared goroutine = iota
	// borrowed must return when the call's context ends, which the application's code may not notice.
	borrowed
	// own belongs to the call.
	own
)

// A stage returns nil to go on, the status with which the call fails, or one of these.
var (
	// mustWait asks for a goroutine of the call's own, on which the stage starts again.
	mustWait = status.New(codes.Internal, "the stage must wait")
	// submitted means that the call belongs to its transaction, whose outcome advances it.
	submitted = status.New(codes.Internal, "the transaction is submitted")
)

// round is what the calls share that one goroutine advances without a pause. The zero value is ready to use.
type round struct {
	transactions txnsubmit.Round
	// admitted is the time by Config.Clock, or zero until a call needs it.
	admitted time.Time
}

// Call is the entry for unary calls, which have arrived together on conn. Each names its method with Method or Target.
//
// If conn has a function for finished calls, Call waits for nothing. Otherwise it may, and the caller gets the results
// from Wait. Call does not keep the slice.
func (c *Calls) Call(conn *ConnCtx, calls ...*RequestCtx) {
	now, on := time.Now(), conn.goroutine()
	together := round{transactions: txnsubmit.Round{Began: now, Size: len(calls)}}
	optionless := !conn.hasOptions()
	var previous *Client
	var queued *txnsubmit.Client // has transactions to flush
	hint := true                 // only the first invalid call of a frame can get one
	var layer *message           // nil until a call needs it
	for _, r := range calls {
		r.Conn, r.Start, r.calls = conn, now, c
		if on != shared {
			r.finished = make(chan struct{})
		}
		if st := c.resolve(r); st != nil {
			st = c.chargeInvalid(r, previous, st, hint)
			previous, hint = cmp.Or(r.Client, previous), false
			c.finish(r, st)
			continue
		}
		r.optionless = optionless && !slices.ContainsFunc(r.Header, isOption)
		c.Observer.begin(r)
		if on == shared {
			r.Client = c.Identity.recognize(r, previous)
			previous = cmp.Or(r.Client, previous)
		}
		if on == shared && r.Target.isWrapped() { // the application's code can ask for its message
			if layer == nil {
				layer = newMessage(conn)
			}
			r.message = layer.retain()
		}
		if on != shared { // its first stages may wait
			together = round{}
		}
		if client := c.advance(r, on, &together); client != nil && client != queued {
			flush(queued)
			queued = client
		}
	}
	layer.release()
	flush(queued)
}

// advance takes a call through its stages, until it has finished or belongs to another goroutine. If it has queued a
// transaction, it returns the client that the caller must flush. Only the stages before stageRender need a round.
func (c *Calls) advance(r *RequestCtx, on goroutine, in *round) (queued *txnsubmit.Client) {
	for ; ; r.stage++ {
		var st *status.Status
		switch r.stage {
		case stageAuthenticate:
			st = c.authenticate(r, on)
		case stageAdmit:
			st = c.admit(r, in)
		case stagePlan:
			st = c.plan(r)
		case stageSubmit:
			queued, st = c.submit(r, on, in)
		case stageRender:
			st = c.render(r, on)
		}
		switch {
		case st == mustWait:
			r.reusable = false
			go func() { flush(c.advance(r, own, &round{})) }()
			return nil
		case st == submitted:
			return queued
		case st != nil, r.stage == stageRender:
			c.finish(r, st)
			return nil
		}
	}
}

func flush(client *txnsubmit.Client) {
	if client != nil {
		client.Flush()
	}
}

// Wait returns the results of a call whose connection has no function for finished calls. If the application's code
// has not returned by the end of the grace period, the results are a copy with the error of the context.
func (r *RequestCtx) Wait() *RequestCtx {
	ctx := r.Conn.Ctx
	if r.blocks && !r.Deadline.IsZero() && r.Conn.goroutine() == borrowed { // a transaction ends at its deadline by itself
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, r.Deadline)
		defer cancel()
	}
	select {
	case <-r.finished:
		return r
	case <-ctx.Done():
		r.abandon(ctx.Err())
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

// Stream is the entry for the calls of streaming methods. It returns once the method has. After admission, a stream is
// all the application's or the platform's code, so it has no further stages.
func (c *Calls) Stream(conn *ConnCtx, m *Method, stream grpc.ServerStream) error {
	r := &RequestCtx{Conn: conn, Target: m, Start: time.Now()}
	if !m.Subscription {
		c.Observer.begin(r)
	}
	st := c.authenticate(r, own)
	if st == nil {
		st = c.admit(r, &round{})
	}
	if len(r.ResponseHeader) > 0 {
		_ = stream.SetHeader(ToMetadata(r.ResponseHeader)) // fails only if the call has ended
	}
	if st == nil {
		SetCall(stream, r.Client, m)
		st = c.Invoker.callStream(r, stream)
	}
	c.finish(r, st)
	return r.Status.Err()
}

// finish ends a call with st, which is nil or safe to send to the client, apart from its notes for staff. It is called
// exactly once for each call.
func (c *Calls) finish(r *RequestCtx, st *status.Status) {
	r.mu.Lock()
	r.ended = true
	r.mu.Unlock()
	if r.Client != nil && r.Client.Caller.EndUser {
		c.Admission.Budget(r.Client.Account).Charge(budget.Bytes(len(r.Body) + len(r.Response)))
	}
	// A send queue or a shared run may keep r, but must not keep its whole frame or its result.
	if r.memo.Load() != nil {
		r.memo.Store(nil)
	}
	r.Body, r.transaction = nil, transaction{}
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
	switch {
	case r.finished != nil:
		close(r.finished)
	case r.Conn.done != nil:
		r.Conn.done(r)
		if r.reusable && r.txn.Reusable() {
			r.Response = nil // nothing counts its memory any more
			r.Conn.spare.Put(r)
		}
	}
}
