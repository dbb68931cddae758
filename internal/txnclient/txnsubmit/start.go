package txnsubmit

import (
	"bytes"
	"context"
	"strconv"
	"sync"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Request describes a transaction to submit.
type Request struct {
	Step txn.Step
	// If Step.Payload is nil, Payload is the payload, as txnstate.EncodeStep would encode it.
	Payload []byte
	// Deadline ends the wait for the transaction, which processors abort shortly before.
	Deadline time.Time
	// Method and From are the arguments of txnctx.WithRequest.
	Method, From string
	Caller       txn.Caller
	// Key is a valid idempotency key, or "". If it is set, Step must write.
	Key         string
	Fingerprint [txnctx.FingerprintBytes]byte
	// Unshared gives a read a run of its own.
	Unshared bool
	// Submitted, if not nil, is called once the transaction is in the log, and before a response is passed on. If the call
	// ends without a response, it may come later or never. It must not block.
	Submitted func(txn.ID)

	// Run and its variants watch a context, and set these fields in place of Deadline and Key.
	timeout time.Duration
	mode    waitMode
}

// A Waiter receives the outcome of a transaction, as Client.Run would return it. It is called once, on any
// goroutine, and must not block or modify the result's value.
type Waiter interface {
	Finished(result txn.Result, err error)
}

// Call is a transaction that awaits its response. A Call must not be copied, and only if it is Reusable may it be reused.
type Call struct {
	client *Client
	id     txn.ID
	// Whoever removes the call from Client.waiting must call waiter.
	waiter Waiter
	// blocked is the enclosing struct if the caller blocks, and otherwise nil.
	blocked  *blockedCall
	deadline time.Time // zero if the caller blocks
	// submitted, if not nil, calls Request.Submitted the first time.
	submitted func()
	// signature is zero unless the transaction writes and has an idempotency key.
	signature txnctx.Signature
	repeats   repeats
	sharing   sharing
	// concealed is nil except in development.
	concealed txnctx.ConcealedFunc
}

// Reusable reports whether the client forgets a started call when it passes on its outcome. Others are still known to
// a timer, a shared run or the queue.
func (call *Call) Reusable() bool {
	return call.blocked == nil && call.submitted == nil && call.repeats.request == nil
}

// firstVisit is a request with the parts of its visit, in one allocation. A worker may still read it after the call has
// finished, so it is reused only once the owner of its partition has confirmed it.
type firstVisit struct {
	txnstate.Request
	client      *Client
	visit       rkcyv1.Visit
	txn         rkcyv1.Transaction
	step        rkcyv1.Step
	replyTo     rkcyv1.ReplyTo
	idempotency rkcyv1.Idempotency
	coordinator rkcyv1.Participant
	*visitBytes
}

// visitBytes is never reused, because the effects of a batch refer to it.
type visitBytes struct {
	id          txn.ID
	secret      [secretBytes]byte
	fingerprint [txnctx.FingerprintBytes]byte
	signature   txnctx.Signature
}

// recycle lets another transaction use f.
func (f *firstVisit) recycle() {
	c := f.client
	*f = firstVisit{client: c}
	c.visits.Put(f)
}

// Start queues a transaction, which the next Flush sends. Unless Start returns an error, w receives the outcome, possibly
// before Start returns. ctx carries the trace. The caller may change r and what it refers to afterwards.
func (c *Client) Start(ctx context.Context, call *Call, r *Request, w Waiter) error {
	return c.StartIn(ctx, &Round{}, call, r, w)
}

// StartIn is like Start for one of several transactions that start together.
func (c *Client) StartIn(ctx context.Context, round *Round, call *Call, r *Request, w Waiter) error {
	f := c.visits.Get().(*firstVisit)
	f.visitBytes = &visitBytes{}
	round.begin(c.cfg.Now)
	f.id, f.secret = round.next()
	if err := c.build(ctx, round, f, r); err != nil {
		return err
	}
	if err := f.setKey(r); err != nil {
		return err
	}
	f.replyTo.Busy = c.InFlight() >= c.cfg.Capacity/2
	if err := c.route(f, r.Step.PartitionKey); err != nil {
		return err
	}

	*call = Call{client: c, id: f.id, waiter: w, blocked: call.blocked, deadline: r.Deadline, signature: f.signature}
	if r.Caller.EndUser {
		call.concealed = txnctx.ConcealedFuncOf(ctx)
	}
	if f.replyTo.GetAsksAgain() {
		call.repeats.request = &f.Request
	}
	if submitted := r.Submitted; submitted != nil {
		id := f.id
		call.submitted = sync.OnceFunc(func() { submitted(id) })
	}
	var receipt Receipt = call
	if call.Reusable() {
		receipt = f
	}
	if r.mode.rollBack {
		call.blocked.txn = codec.Clone(&f.txn)
	}
	if !r.mode.never {
		if err := c.enter(call, c.readKeyOf(r, &f.txn)); err != nil {
			return err
		}
	}
	if !call.sharing.held {
		c.cfg.Queue.Add(ctx, &f.Request, receipt)
	}
	return nil
}

// build fills in the transaction of f.
func (c *Client) build(ctx context.Context, round *Round, f *firstVisit, r *Request) error {
	timeout := r.timeout
	if !r.Deadline.IsZero() {
		timeout = txnstate.TimeoutWithin(r.Deadline.Sub(round.Began))
	}
	if timeout <= 0 {
		return NotSubmitted(context.DeadlineExceeded)
	}
	t := &f.txn
	t.Id = f.id[:]
	t.Call = &f.step
	if err := txnstate.InitTransaction(t, r.Step, round.now, round.now.Add(timeout)); err != nil {
		return err
	}
	// The request may outlive its call, so it must share no memory with the caller.
	if r.Step.Payload == nil {
		f.step.Payload = bytes.Clone(r.Payload)
	}
	// The secret seeds Tx.Rand. A scheduled call derives its own from it.
	if r.Step.Function != "" || r.Step.Command == txn.CommandSchedule {
		t.Secret = f.secret[:]
	}
	t.Accepted = !r.mode.awaitsOutcome()
	t.Explain = r.mode.rollBack
	t.Live = r.mode.live
	t.Sharers = r.mode.sharers
	t.ReplyTo = &f.replyTo
	f.replyTo.Edge = c.cfg.EdgeID

	t.Request, t.Caller = r.Method, r.From
	txnstate.SetCaller(t, r.Caller)
	txnstate.Guard(t)
	if r.Step.System && txnstate.IsFromSchedule(t) {
		txnstate.RunAsSystem(t)
	}
	t.Headers = txnctx.Headers(ctx)
	if t.Headers != nil {
		f.Headers = txnctx.RecordHeaders(t.GetHeaders())
	}
	setSpanTxnID(ctx, f.id)
	return nil
}

// setKey adds the idempotency key of r, if it has one, to the transaction.
func (f *firstVisit) setKey(r *Request) error {
	keyed := r.mode.keyed
	if r.Key == "" && keyed == nil {
		return nil
	}
	f.txn.Idempotency = &f.idempotency
	f.idempotency.Coordinator = &f.coordinator
	switch {
	case keyed == nil:
		f.fingerprint = r.Fingerprint
		txnctx.NewKey(txnctx.Caller(r.Caller), r.Key, f.fingerprint[:]).Assign(&f.txn)
	case r.Step.Function == txnstate.LookupFunction:
		keyed.AssignLookup(&f.txn)
		f.idempotency.Closes = r.Step.Final
	default:
		if ok := keyed.AssignWrite(&f.txn); !ok {
			return ErrSecondWrite(r.Step)
		}
	}
	if writes(&f.txn) {
		f.signature = txnctx.SignatureOf(&f.step, r.Step.Final)
		f.idempotency.Signature = f.signature[:]
	}
	return nil
}

// route makes f the request that starts its transaction, and checks that it can be encoded. With an idempotency key, it
// goes to the key's coordinator partition.
func (c *Client) route(f *firstVisit, partitionKey string) (err error) {
	t := &f.txn
	f.Txn = t
	f.Target = txnstate.FirstTarget(t, partitionKey, c.cfg.Router)
	f.CutNumber = c.cutNumber.Load()
	visit := &f.visit
	f.FillVisit(visit)
	f.replyTo.AsksAgain = !c.cfg.RecordReads && txnstate.MayAskAgain(visit)
	concern, key := txnstate.Destination(visit, c.cfg.Router)
	f.Topic, f.Partition, err = c.cfg.Router.Route(concern, key)
	if err != nil {
		return err
	}
	f.coordinator.Topic, f.coordinator.Partition = f.Topic, f.Partition
	f.Key = key

	// A worker in this process decodes nothing, and would copy invalid text into records that nobody could read.
	for _, text := range [...]string{
		t.GetRequest(), t.GetCaller(), t.GetCallerName(), t.GetCallerTenant(), f.idempotency.GetKey(),
		t.GetHeaders()[txnctx.HeaderTracestate],
	} {
		if text != "" && !wire.IsText(text) {
			return txn.Errorf(errcode.InvalidArgument, "%q, which describes the request or its caller, is not valid UTF-8", text)
		}
	}
	f.Size = sizeInRecord(visit)
	if limit := c.cfg.RecordBytes() / 2; f.Size > limit {
		return txn.Errorf(errcode.InvalidArgument, "the transaction has %d bytes; at most %d are allowed", f.Size, limit).
			With(errdetail.LimitBytes, strconv.Itoa(limit))
	}
	return nil
}

// sizeInRecord returns the size of v as the field ProcessRecord.visit.
func sizeInRecord(v *rkcyv1.Visit) int {
	return protowire.SizeTag(1) + protowire.SizeBytes(codec.Size(v))
}

// writes reports whether a transaction may have an effect.
func writes(t *rkcyv1.Transaction) bool { return t.GetCall().GetAccess() != rkcyv1.Access_ACCESS_READ }

// Flush sends the transactions that Start has queued.
func (c *Client) Flush() { c.cfg.Queue.Flush() }

// Sent implements Receipt for a reusable call, which may belong to another transaction by now.
func (f *firstVisit) Sent(err error) {
	if err != nil {
		f.client.fail(f.id, sendError(f.id, err))
	}
}

// confirm notes that the transaction of a call is in the log.
func (call *Call) confirm() {
	if call.submitted != nil {
		call.submitted()
	}
}

// Sent implements Receipt.
func (call *Call) Sent(err error) {
	if err == nil {
		call.confirm()
	}
	// The pause begins only now. A read that is still queued for an overloaded worker must not be queued again.
	if err == nil && call.repeats.request != nil {
		call.client.askAgainLater(call)
	}
	if call.blocked != nil && !call.sharing.held {
		call.blocked.sent <- err
	} else if err != nil {
		call.client.fail(call.id, sendError(call.id, err))
	}
}

// Abandon finishes a call that Start has accepted with an unknown outcome, unless it has already finished. cause is
// context.Canceled or context.DeadlineExceeded.
func (call *Call) Abandon(cause error) { call.client.fail(call.id, unknownOutcome(cause, call.id)) }

// fail finishes the call of a transaction with err, unless it has already finished.
func (c *Client) fail(id txn.ID, err error) {
	if call := c.take(id); call != nil {
		call.waiter.Finished(txn.Result{}, err)
	}
}

// outcomeOf returns the result or the error in the response to a call.
func (call *Call) outcomeOf(r *rkcyv1.Response) (txn.Result, error) {
	if signed := (call.signature != txnctx.Signature{}); signed && !call.repeatsSameWrite(r) {
		if e, isStored := endingOf(r); isStored { // the key belongs to another write
			return txn.Result{}, e.Outcome
		}
	}
	if r.GetError() != nil {
		if call.concealed != nil && r.GetStaffMessage() != "" {
			call.concealed(r.GetStaffMessage())
		}
		return txn.Result{}, txnstate.ErrorFromProto(r.GetError()).With(errdetail.TxnID, txn.ID(r.GetTxnId()).String())
	}
	return txnstate.CommittedOf(r).Result, nil
}
