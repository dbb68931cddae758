package txnclient

import (
	"container/heap"
	"context"
	"crypto/rand"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnctx"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file submits transactions for callers that do not block. See docs/design/edge.md#the-path-of-a-call.

// Queue is the counterpart of Sender for callers that do not block. kafka.Aggregator implements it.
type Queue interface {
	// Add queues a copy of a record. ctx only carries the trace.
	Add(ctx context.Context, topic string, partition int32, key, value []byte, receipt Receipt)
	// Flush starts to send the queued records.
	Flush()
}

// A Receipt is called once for its record, with the error that Sender.Send would return. It must not block.
type Receipt = interface{ Sent(err error) }

// Request is a request that consists of one transaction.
type Request struct {
	// Step must not be delayed, and must write if Key is set.
	Step txn.Step
	// If Step.Payload is nil, Payload is the payload, as protocol.EncodePayload would return it, and PayloadType
	// is its type.
	Payload     []byte
	PayloadType protoreflect.MessageDescriptor
	// Deadline ends the wait for the transaction, which processors abort shortly before.
	Deadline time.Time
	// Method and From are the arguments of txnctx.WithRequest.
	Method, From string
	Caller       txn.Caller
	// Key is a valid idempotency key, or "".
	Key         string
	Fingerprint [txnctx.FingerprintBytes]byte
}

// A Waiter receives the outcome of a transaction, as Client.Run would return it. It is called once, on any
// goroutine, and must not block.
type Waiter interface {
	Finished(result txn.Result, err error)
}

// Call is a transaction that awaits its response. A Call must not be copied or reused.
type Call struct {
	client *Client
	id     txn.ID
	claims []claim
	// response receives the response for a caller that blocks, who also removes the call. If it is nil, whoever
	// removes the call from Client.waiting must call waiter.
	response chan *rkcyv1.Response
	waiter   Waiter
	deadline time.Time
	index    int // in Client.deadlines
	// signature is the signature of the transaction if keyed is true.
	signature [txnctx.SignatureBytes]byte
	keyed     bool
}

// scratch is the memory in which Start builds a first visit.
type scratch struct {
	visit       rkcyv1.Visit
	txn         rkcyv1.Transaction
	step        rkcyv1.Step
	replyTo     rkcyv1.ReplyTo
	idempotency rkcyv1.Idempotency
	coordinator rkcyv1.Participant
	id          txn.ID
	secret      [secretBytes]byte
	fingerprint [txnctx.FingerprintBytes]byte
	key, value  []byte
}

// maxScratchBytes is the size above which the buffer of a scratch is not reused.
const maxScratchBytes = 64 << 10

func (c *Client) release(s *scratch) {
	if cap(s.value) <= maxScratchBytes {
		*s = scratch{key: s.key[:0], value: s.value[:0]}
		c.scratch.Put(s)
	}
}

// Start is like Run, but only queues the transaction, which the next Flush sends. Unless Start returns an error, w
// receives the outcome, possibly before Start returns. ctx only carries the trace. Start does not keep r, and requires
// Config.Queue.
func (c *Client) Start(ctx context.Context, call *Call, r *Request, w Waiter) error {
	timeout := time.Until(r.Deadline)
	if timeout <= 0 {
		return notSubmitted(context.DeadlineExceeded)
	}
	s := c.scratch.Get().(*scratch) //nolint:forcetypeassert // the pool holds no other type
	defer c.release(s)
	s.id, s.fingerprint = txn.NewID(), r.Fingerprint
	t, now := &s.txn, c.cfg.Now()
	t.Id, t.Call, t.ReplyTo = s.id[:], &s.step, &s.replyTo
	if err := protocol.InitTransaction(t, r.Step, now, now.Add(timeoutWithin(timeout))); err != nil {
		return err
	}
	if r.Step.Payload == nil {
		s.step.Payload = r.Payload
	}
	if r.Step.Function != "" {
		t.Secret = s.secret[:]
		_, _ = rand.Read(s.secret[:]) // never fails
	}
	t.Request, t.Caller = r.Method, r.From
	c.address(ctx, t, r.Caller)
	if r.Key != "" {
		t.Idempotency, s.idempotency.Coordinator = &s.idempotency, &s.coordinator
		var err error
		call.signature, err = txnctx.OnlyWrite(&s.idempotency, t, txnctx.Caller(r.Caller), r.Key, s.fingerprint[:])
		if err != nil {
			return txn.Errorf(errcode.InvalidArgument, "idempotency: %w", err)
		}
		s.idempotency.Signature, call.keyed = call.signature[:], true
	}
	inFlight := c.InFlight()
	s.replyTo.Busy = inFlight >= c.cfg.Capacity/2
	first, err := c.firstRecord(&s.visit, t, r.Step.PartitionKey, s.value)
	if err != nil {
		return err
	}
	s.key, s.value = append(s.key, first.key...), first.value
	call.client, call.id, call.waiter, call.deadline = c, s.id, w, r.Deadline
	call.claims = c.claimsOf(&r.Step, r.PayloadType, s.step.GetPayload(), inFlight)
	if err := c.enter(call, &r.Step); err != nil {
		return err
	}
	c.cfg.Queue.Add(ctx, first.topic, first.partition, s.key, s.value, call)
	return nil
}

// Flush sends the transactions that Start has queued.
func (c *Client) Flush() { c.cfg.Queue.Flush() }

// Sent implements Receipt.
func (call *Call) Sent(err error) {
	if err != nil && call.client.leave(call) {
		call.waiter.Finished(txn.Result{}, sendError(call.id, err))
	}
}

// Abandon finishes a call that Start has accepted with an unknown outcome, unless it has already finished. cause is
// context.Canceled or context.DeadlineExceeded.
func (call *Call) Abandon(cause error) {
	if call.client.leave(call) {
		call.waiter.Finished(txn.Result{}, unknownOutcome(cause, call.id))
	}
}

// respond passes a response to the waiter of a call that has been removed.
func (call *Call) respond(r *rkcyv1.Response) {
	if call.keyed && len(r.GetOriginalTxnId()) > 0 && !protocol.MayRunAgain(r.GetError()) && !txnctx.SameTransaction(call.signature[:], r) {
		call.waiter.Finished(txn.Result{}, mismatchError(r))
		return
	}
	call.waiter.Finished(outcomeOf(call.id, r))
}

// deadlines is a heap of the calls that do not block, the earliest deadline first.
type deadlines []*Call

func (d deadlines) Len() int           { return len(d) }
func (d deadlines) Less(i, j int) bool { return d[i].deadline.Before(d[j].deadline) }

func (d deadlines) Swap(i, j int) {
	d[i], d[j] = d[j], d[i]
	d[i].index, d[j].index = i, j
}

func (d *deadlines) Push(v any) {
	call := v.(*Call) //nolint:forcetypeassert // the heap holds no other type
	call.index, *d = len(*d), append(*d, call)
}

func (d *deadlines) Pop() any {
	last := len(*d) - 1
	call := (*d)[last]
	(*d)[last], *d = nil, (*d)[:last]
	return call
}

// watch adds a call to c.deadlines. The caller holds c.mu.
func (c *Client) watch(call *Call) {
	heap.Push(&c.deadlines, call)
	if c.alarmAt.IsZero() || call.deadline.Before(c.alarmAt) {
		c.setAlarm(call.deadline)
	}
}

// setAlarm makes expire run at the given time. The caller holds c.mu.
func (c *Client) setAlarm(at time.Time) {
	c.alarmAt = at
	if c.alarm == nil {
		c.alarm = time.AfterFunc(time.Until(at), c.expire)
		return
	}
	c.alarm.Reset(time.Until(at))
}

// expire finishes the calls whose deadline has passed.
func (c *Client) expire() {
	var late []*Call
	c.mu.Lock()
	for now := time.Now(); len(c.deadlines) > 0 && !c.deadlines[0].deadline.After(now); {
		late = append(late, c.deadlines[0])
		c.remove(c.deadlines[0])
	}
	c.alarmAt = (time.Time{})
	if len(c.deadlines) > 0 {
		c.setAlarm(c.deadlines[0].deadline)
	}
	c.mu.Unlock()
	for _, call := range late {
		call.waiter.Finished(txn.Result{}, unknownOutcome(context.DeadlineExceeded, call.id))
	}
}
