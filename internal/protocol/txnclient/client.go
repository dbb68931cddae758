// Package txnclient submits transactions and delivers their responses to the callers. It implements
// txn.Runner for an edge. It must not depend on Kafka; a Sender appends its records.
package txnclient

import (
	"cmp"
	"container/heap"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"hash/maphash"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/trace"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// secretBytes is the size of Transaction.secret.
const secretBytes = 16

// Config configures a Client.
type Config struct {
	// Router maps instances to partitions. It is required.
	Router protocol.Router
	// Describe, if not nil, formats the payload and the result of a step for an explanation. It must mask
	// sensitive fields.
	Describe func(*rkcyv1.Step) (payload, result string)
	// Sender appends records to the process topics. It is required.
	Sender Sender
	// Queue does the same for Start, which is its only user.
	Queue Queue
	// ReplyPartition is the partition of the response topic that receives this client's responses.
	ReplyPartition int32
	// EdgeID distinguishes this client's responses from others in the same partition. It should be
	// random.
	EdgeID uint64
	// MaxInFlight limits the number of transactions awaiting a response. Further transactions are
	// rejected with errcode.ResourceExhausted. The default is 10,000.
	MaxInFlight int
	// Capacity is the number of requests that the edge admits at a time. The client keeps the transactions on one
	// instance, or on paused partitions, from using all of it. The default is MaxInFlight.
	Capacity int
	// DefaultTimeout is the timeout of a transaction whose context has no deadline. The default is
	// 30 s, and the maximum is txn.MaxTimeout.
	DefaultTimeout time.Duration
	// RecordBytes returns the processors' current limit for a transaction with its results. A
	// submitted transaction may have half that size. The default is txnlimit.MaxRecordBytes.
	RecordBytes func() int
	// OnResponse, if not nil, is called with the response to each transaction, even if its caller
	// has stopped waiting. It must not block or modify the response.
	OnResponse func(*rkcyv1.Response)
	// OnDebt, if not nil, is called when a processor reports the debt of an end user. It must not block.
	OnDebt func(*rkcyv1.Debt)
	// Now returns the current time. The default is time.Now.
	Now func() time.Time
}

// InstanceShare returns how many of an edge's maxInFlight transactions may wait for one instance. In a sale they all do,
// so only a quarter is kept for other instances.
func InstanceShare(maxInFlight int) int { return max(16, maxInFlight-maxInFlight/4) }

// timeoutWithin returns the timeout of a transaction whose caller waits for the given time. It is a little shorter, so
// that the caller of a transaction that expires in a queue learns that it had no effect.
func timeoutWithin(wait time.Duration) time.Duration { return wait - protocol.Reserve(wait) }

// WithDefaults returns c with zero values replaced by their defaults.
func (c Config) WithDefaults() Config {
	if c.MaxInFlight == 0 {
		c.MaxInFlight = 10_000
	}
	c.Capacity = cmp.Or(c.Capacity, c.MaxInFlight)
	if c.DefaultTimeout == 0 {
		c.DefaultTimeout = protocol.DefaultTimeout
	}
	if c.RecordBytes == nil {
		c.RecordBytes = func() int { return txnlimit.MaxRecordBytes }
	}
	if c.Now == nil {
		c.Now = time.Now
	}
	return c
}

// Validate returns an error that lists every invalid field.
func (c Config) Validate() error {
	var errs []error
	if c.Router == nil {
		errs = append(errs, errors.New("router is missing"))
	}
	if c.Sender == nil {
		errs = append(errs, errors.New("sender is missing"))
	}
	if c.MaxInFlight < 0 || c.Capacity < 0 || c.DefaultTimeout < 0 {
		errs = append(errs, errors.New("MaxInFlight, Capacity and DefaultTimeout must not be negative"))
	}
	if c.DefaultTimeout > txn.MaxTimeout {
		errs = append(errs, fmt.Errorf("DefaultTimeout is %v; at most %v is allowed", c.DefaultTimeout, txn.MaxTimeout))
	}
	return errors.Join(errs...)
}

// Client submits transactions and delivers their responses to the waiting callers. It is safe for
// concurrent use. Its owner must read the response partition and call Deliver.
type Client struct {
	cfg Config

	seed maphash.Seed // for the claims
	// scratch and responses hold unused values of the types *scratch and *rkcyv1.Response.
	scratch, responses sync.Pool
	// inFlight is the length of waiting.
	inFlight atomic.Int64

	mu        sync.Mutex
	waiting   map[txn.ID]*Call
	writers   map[instance]int // number of in-flight transactions with a claim on each instance
	deadlines deadlines
	// alarm is the one timer for all deadlines. It fires at alarmAt, unless that is zero.
	alarm   *time.Timer
	alarmAt time.Time
	closed  bool
	// cutNumber is the highest cut number seen in a response. New transactions are stamped with it.
	cutNumber atomic.Uint64
}

// New returns a client.
func New(cfg Config) (*Client, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("transaction client: %w", err)
	}
	return &Client{
		cfg: cfg, seed: maphash.MakeSeed(), scratch: sync.Pool{New: func() any { return &scratch{} }},
		responses: sync.Pool{New: func() any { return &rkcyv1.Response{} }},
		waiting:   map[txn.ID]*Call{}, writers: map[instance]int{},
	}, nil
}

// build builds a transaction. The waits argument is true if the caller will wait for the outcome.
// If ctx has no deadline, the returned context expires shortly after the transaction does, so that
// the processor's response to an expired transaction arrives before the caller gives up.
func (c *Client) build(ctx context.Context, s txn.Step, waits bool) (context.Context, context.CancelFunc, *rkcyv1.Transaction, error) {
	id, now := txn.NewID(), c.cfg.Now()
	timeout, delay := c.cfg.DefaultTimeout, time.Duration(0)
	if waits {
		delay = protocol.Delay(s, now)
	}
	cancel := context.CancelFunc(func() {})
	at, hasDeadline := ctx.Deadline()
	if !hasDeadline {
		wait := delay + timeout + 2*time.Second
		if s.Saga { // its external calls extend its deadline
			wait += txn.DefaultWithin
		}
		ctx, cancel = context.WithTimeout(ctx, wait)
	} else if timeout = time.Until(at); delay > 0 && timeout > 0 && timeout <= delay {
		return ctx, cancel, nil, txn.Errorf(errcode.InvalidArgument,
			"the transaction starts in %v, but the caller waits only %v; submit it without waiting, or use a longer timeout",
			delay.Round(time.Millisecond), timeout.Round(time.Millisecond))
	}
	deadline := now.Add(timeout) // relative to cfg.Now
	if waits && hasDeadline {
		deadline = now.Add(timeoutWithin(timeout))
	}
	if ctx.Err() != nil {
		return ctx, cancel, nil, notSubmitted(ctx.Err())
	}
	t, err := protocol.NewTransaction(id, s, now, deadline)
	if err == nil {
		t.ReplyTo = &rkcyv1.ReplyTo{}
		if s.Function != "" {
			t.Secret = make([]byte, secretBytes)
			_, _ = rand.Read(t.GetSecret()) // never fails
		}
		txnctx.SetOrigin(ctx, t)
		c.address(ctx, t, txn.Caller(txnctx.CallerOf(ctx)))
	}
	return ctx, cancel, t, err
}

// address fills in who awaits t: this client, the caller, and the trace in ctx.
func (c *Client) address(ctx context.Context, t *rkcyv1.Transaction, caller txn.Caller) {
	t.ReplyTo.Partition, t.ReplyTo.Edge = c.cfg.ReplyPartition, c.cfg.EdgeID
	t.Headers = txnctx.TraceHeaders(ctx)
	protocol.SetCaller(t, caller)
	setSpanTxnID(ctx, txn.ID(t.GetId()))
}

// sendError returns the error of transaction id, whose first record could not be sent.
func sendError(id txn.ID, err error) error {
	// With an id, clients would take a permanent error for the outcome of the idempotency key, and stop doubting
	// their earlier attempts.
	if !protocol.MayRunAgain(protocol.ErrorToProto(txn.AsError(err))) {
		return err
	}
	return txn.AsError(err).With(errdetail.TxnID, id.String())
}

// Submit submits a transaction without waiting for its outcome. Processors retry it throughout an
// outage. The time remaining in ctx when Submit is called becomes the timeout of each attempt. The
// result can be looked up by id for an hour after the transaction ends.
func (c *Client) Submit(ctx context.Context, s txn.Step) (txn.ID, error) {
	_, id, err := c.run(ctx, s, waitMode{never: true, accept: true})
	return id, err
}

// Run submits a transaction and waits for its outcome. Processors abort it shortly before the
// deadline of ctx. A transaction that is delayed past that deadline is rejected.
//
// If ctx is done before the response arrives, the error has errcode.DeadlineExceeded or
// errcode.Cancelled, the transaction id, and errdetail.OutcomeUnknown.
func (c *Client) Run(ctx context.Context, s txn.Step) (*txn.Result, error) {
	result, _, err := c.run(ctx, s, waitMode{})
	return result, err
}

// RunFor is like Submit, but waits for the outcome for up to the given duration. The result is nil
// if the transaction is still running by then. If the duration is not positive, the transaction
// does not count toward MaxInFlight.
func (c *Client) RunFor(ctx context.Context, s txn.Step, wait time.Duration) (*txn.Result, txn.ID, error) {
	if wait <= 0 && !txnctx.Explaining(ctx) {
		id, err := c.Submit(ctx, s)
		return nil, id, err
	}
	timer := time.NewTimer(wait)
	defer timer.Stop()
	return c.run(ctx, s, waitMode{until: timer.C, accept: true})
}

// waitMode controls how long a caller waits for a response. The zero value waits until the context
// is done.
type waitMode struct {
	// If never is true, the call returns as soon as the transaction is in the log.
	never bool
	// If the until channel is not nil, the wait ends when it delivers a value.
	until <-chan time.Time
	// accept marks the transaction as accepted work: no caller is expected to retry it, so processors retry it
	// throughout an outage instead of failing it.
	accept bool
}

func (c *Client) run(ctx context.Context, s txn.Step, w waitMode) (*txn.Result, txn.ID, error) {
	explanation := txnctx.ExplanationOf(ctx)
	if explanation != nil {
		w, s.NotBefore = waitMode{}, time.Time{}
	}
	ctx, cancel, t, err := c.build(ctx, s, w == waitMode{})
	defer cancel()
	if err != nil {
		return nil, txn.ID{}, err
	}
	id := txn.ID(t.GetId())
	if explanation != nil {
		result, err := c.explain(ctx, explanation, t, &s)
		return result, id, err
	}
	t.Accepted = w.accept
	var r *rkcyv1.Response
	if request := txnctx.RequestOf(ctx); request != nil {
		r, err = c.exchangeKeyed(ctx, request, &s, t, w)
	} else {
		r, err = c.exchange(ctx, t, &s, w)
	}
	if err != nil || r == nil {
		return nil, id, err
	}
	result, err := resultOf(id, r)
	return result, id, err
}

// outcomeOf returns the result or the error in the response to transaction id.
func outcomeOf(id txn.ID, r *rkcyv1.Response) (txn.Result, error) {
	if r.GetError() != nil {
		return txn.Result{}, errorOf(id, r)
	}
	result := txn.Result{ID: id, Attempts: int(r.GetAttempts()), Value: r.GetValue(), Version: r.GetVersion()}
	if raw := r.GetOriginalTxnId(); len(raw) == len(id) {
		result.ID, result.Repeated = txn.ID(raw), true
	}
	return result, nil
}

// resultOf is like outcomeOf, with the results of Run.
func resultOf(id txn.ID, r *rkcyv1.Response) (*txn.Result, error) {
	result, err := outcomeOf(id, r)
	if err != nil {
		return nil, err
	}
	return &result, nil
}

// exchange submits t, the transaction of s, and returns its response, or nil if the wait specified by w ends
// before the response arrives.
func (c *Client) exchange(ctx context.Context, t *rkcyv1.Transaction, s *txn.Step, w waitMode) (*rkcyv1.Response, error) {
	inFlight := c.InFlight()
	t.ReplyTo.Busy = inFlight >= c.cfg.Capacity/2
	first, err := c.firstRecord(&rkcyv1.Visit{}, t, s.PartitionKey, nil)
	if err != nil {
		return nil, err
	}
	call := &Call{id: txn.ID(t.GetId())}
	if !w.never {
		call.claims, call.response = c.claimsOf(s, nil, t.GetCall().GetPayload(), inFlight), make(chan *rkcyv1.Response, 1)
		if err := c.enter(call, s); err != nil {
			return nil, err
		}
		defer c.leave(call)
	}
	if err := c.cfg.Sender.Send(ctx, first.topic, first.partition, []byte(first.key), first.value); err != nil {
		if ctx.Err() != nil {
			return nil, unknownOutcome(ctx.Err(), call.id)
		}
		return nil, sendError(call.id, err)
	}
	if !t.GetIdempotency().GetProbe() {
		notifySubmitted(ctx, call.id)
	}
	if w.never {
		return nil, nil //nolint:nilnil // nil means that there is no response yet
	}
	select {
	case r := <-call.response:
		if r == nil {
			return nil, shuttingDown(call.id)
		}
		return r, nil
	case <-ctx.Done():
		return nil, unknownOutcome(ctx.Err(), call.id)
	case <-w.until:
		return nil, nil //nolint:nilnil // nil means that there is no response yet
	}
}

// errorOf returns the error in the response to transaction id.
func errorOf(id txn.ID, r *rkcyv1.Response) *txn.Error {
	return protocol.ErrorFromProto(r.GetError()).With(errdetail.TxnID, id.String())
}

// firstRecord is the record that starts a transaction.
type firstRecord struct {
	topic     string
	partition int32
	key       string
	value     []byte
}

// firstRecord makes the empty visit v the first visit of t, routes it, and encodes it into the given buffer, which may
// be nil. If t has an idempotency key, the record goes to the key's coordinator partition.
func (c *Client) firstRecord(v *rkcyv1.Visit, t *rkcyv1.Transaction, partitionKey string, buffer []byte) (r firstRecord, err error) {
	protocol.InitFirstVisit(v, t, partitionKey, c.cfg.Router)
	v.CutNumber = c.cutNumber.Load()
	concern, key := protocol.Destination(v, c.cfg.Router)
	r.key = key
	r.topic, r.partition, err = c.cfg.Router.Route(concern, key)
	if err != nil {
		return r, err
	}
	if record := t.GetIdempotency(); record != nil {
		if record.GetCoordinator() == nil {
			record.Coordinator = &rkcyv1.Participant{}
		}
		record.Coordinator.Topic, record.Coordinator.Partition = r.topic, r.partition
	}
	r.value, err = protocol.AppendVisit(buffer, v)
	if err != nil {
		return r, txn.Errorf(errcode.InvalidArgument, "transaction: %w", err)
	}
	if limit := c.cfg.RecordBytes() / 2; len(r.value) > limit {
		return r, txn.Errorf(errcode.InvalidArgument, "the transaction has %d bytes; at most %d are allowed", len(r.value), limit).
			With(errdetail.LimitBytes, strconv.Itoa(limit))
	}
	return r, nil
}

// notSubmitted and unknownOutcome return the errors of a caller that has stopped waiting. cause is the error of its context.
func notSubmitted(cause error) error {
	if errors.Is(cause, context.Canceled) {
		return txn.Errorf(errcode.Cancelled, "the caller stopped waiting before the transaction was submitted")
	}
	return txn.Errorf(errcode.DeadlineExceeded, "the deadline passed before the transaction was submitted")
}

func unknownOutcome(cause error, id txn.ID) error {
	code, what := errcode.DeadlineExceeded, "no response before the deadline"
	if errors.Is(cause, context.Canceled) {
		code, what = errcode.Cancelled, "the caller stopped waiting"
	}
	return txn.Errorf(code, "%s; transaction %v may have taken effect", what, id).
		With(errdetail.TxnID, id.String()).With(errdetail.Outcome, errdetail.OutcomeUnknown)
}

func shuttingDown(id txn.ID) error {
	return txn.Errorf(errcode.Unavailable, "the edge is shutting down; transaction %v may still take effect", id).
		With(errdetail.TxnID, id.String()).With(errdetail.Outcome, errdetail.OutcomeUnknown)
}

// enter adds a call to those that await a response. s is the step that has made its claims.
func (c *Client) enter(call *Call, s *txn.Step) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return txn.Errorf(errcode.Unavailable, "the edge is shutting down; nothing was submitted")
	}
	if len(c.waiting) >= c.cfg.MaxInFlight {
		return txn.Errorf(errcode.ResourceExhausted,
			"this edge has reached its limit of %d transactions in flight; try again later", c.cfg.MaxInFlight)
	}
	for _, claim := range call.claims {
		if err := c.checkShare(claim, s); err != nil {
			return err
		}
	}
	for _, claim := range call.claims {
		c.writers[claim.instance]++
	}
	c.waiting[call.id] = call
	c.inFlight.Add(1)
	if call.response == nil {
		c.watch(call)
	}
	return nil
}

// leave removes a call, and reports whether it was still waiting.
func (c *Client) leave(call *Call) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.waiting[call.id] != call {
		return false
	}
	c.remove(call)
	return true
}

// remove removes a waiting call. The caller holds c.mu.
func (c *Client) remove(call *Call) {
	delete(c.waiting, call.id)
	c.inFlight.Add(-1)
	for _, claim := range call.claims {
		c.writers[claim.instance]--
		if c.writers[claim.instance] == 0 {
			delete(c.writers, claim.instance)
		}
	}
	if call.response == nil {
		heap.Remove(&c.deadlines, call.index)
	}
}

// CutNumber returns the highest cut number seen in a response, or 0 if there has been none.
func (c *Client) CutNumber() uint64 { return c.cutNumber.Load() }

// InFlight returns the number of transactions awaiting a response.
func (c *Client) InFlight() int { return int(c.inFlight.Load()) }

// Deliver passes a record from the response topic to the caller that is waiting for it. It drops
// responses for other edges and responses without a waiting caller. It returns an error if value is
// not a valid Response. value must not be modified afterward.
func (c *Client) Deliver(value []byte) error {
	r := c.responses.Get().(*rkcyv1.Response) //nolint:forcetypeassert // the pool holds no other type
	if err := codec.Unmarshal(value, r); err != nil {
		return fmt.Errorf("response record: %w", err)
	}
	if r.GetEdge() != c.cfg.EdgeID {
		return nil
	}
	if debt := r.GetDebt(); debt != nil {
		if c.cfg.OnDebt != nil {
			c.cfg.OnDebt(debt)
		}
		return nil
	}
	id, err := protocol.IDFromBytes(r.GetTxnId())
	if err != nil {
		return fmt.Errorf("response record: %w", err)
	}
	for known := c.cutNumber.Load(); r.GetCutNumber() > known &&
		!c.cutNumber.CompareAndSwap(known, r.GetCutNumber()); known = c.cutNumber.Load() {
	}
	if c.cfg.OnResponse != nil && r.GetPartition() == nil {
		c.cfg.OnResponse(r)
	}
	c.mu.Lock()
	call := c.waiting[id]
	if call != nil && call.response == nil {
		c.remove(call)
	}
	c.mu.Unlock()
	switch {
	case call == nil:
	case call.response == nil:
		call.respond(r)
		if c.cfg.OnResponse == nil { // nobody has kept r
			r.Reset()
			c.responses.Put(r)
		}
	default:
		select {
		case call.response <- r:
		default: // duplicate response
		}
	}
	return nil
}

// Close makes all waiting calls return with an unknown outcome, and rejects further calls that
// would wait.
func (c *Client) Close() {
	c.mu.Lock()
	c.closed = true
	started := slices.Clone(c.deadlines)
	for _, call := range started {
		c.remove(call)
	}
	for _, call := range c.waiting {
		select {
		case call.response <- nil:
		default:
		}
	}
	if c.alarm != nil {
		c.alarm.Stop()
	}
	c.mu.Unlock()
	for _, call := range started {
		call.waiter.Finished(txn.Result{}, shuttingDown(call.id))
	}
}

// Sender appends records to the log. Package kafka implements it. Implementations must be safe for
// concurrent use.
type Sender interface {
	// Send returns nil once every in-sync replica has the record. An error without
	// errdetail.OutcomeUnknown means that the record was not written.
	Send(ctx context.Context, topic string, partition int32, key, value []byte) error
}

type submittedKey struct{}

// WithSubmitted returns a context in which a Client calls fn with the id of each transaction, after
// the transaction is in the log and before waiting for its outcome. fn must not block.
func WithSubmitted(ctx context.Context, fn func(txn.ID)) context.Context {
	return context.WithValue(ctx, submittedKey{}, fn)
}

func notifySubmitted(ctx context.Context, id txn.ID) {
	if fn, ok := ctx.Value(submittedKey{}).(func(txn.ID)); ok {
		fn(id)
	}
}

// setSpanTxnID adds the transaction id to the span in ctx.
func setSpanTxnID(ctx context.Context, id txn.ID) {
	if span := trace.SpanFromContext(ctx); span.IsRecording() {
		span.SetAttributes(attribute.String("txn.id", id.String()))
	}
}
