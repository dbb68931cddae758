// Package txnsubmit submits transactions and delivers their responses to the callers. It implements
// txn.Runner for an edge. It must not depend on Kafka; a Queue carries its requests.
//
// Every transaction is submitted by Client.Start. Run and its variants call that, and wait.
package txnsubmit

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/trace"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// secretBytes is the size of Transaction.secret.
const secretBytes = 16

// Config configures a Client.
type Config struct {
	// Router maps instances to partitions. It is required.
	Router txnstate.Router
	// Describe, if not nil, formats the payload and the result of a step for an explanation. It must mask
	// sensitive fields.
	Describe func(*rkcyv1.Step) (payload, result string)
	// Queue carries requests to their partitions. The default passes them to Sender one by one, and makes Start block.
	Queue Queue
	// Sender is required unless Queue is set.
	Sender Sender
	// EdgeID distinguishes this client's responses from others in the same partition. It should be
	// random.
	EdgeID uint64
	// Capacity is the number of requests that the edge admits at a time; the client itself has no limit. From half of
	// it, transactions do not wait for paused partitions. The default is that of an edge.
	Capacity int
	// DefaultTimeout is the timeout of a transaction whose context has no deadline. The default is
	// 30 s, and the maximum is txn.MaxTimeout.
	DefaultTimeout time.Duration
	// RecordBytes returns the processors' current limit for a transaction with its results. A
	// submitted transaction may have half that size. The default is txnlimit.MaxRecordBytes.
	RecordBytes func() int
	// RecordReads gives read-only transactions an outcome record, like all others.
	RecordReads bool
	// ShareReads lets identical calls of a read-only function share a run.
	ShareReads bool
	// OnResponse, if not nil, is called by Deliver with each response, even if its caller
	// has stopped waiting. It must not block or modify the response.
	OnResponse func(*rkcyv1.Response)
	// OnThrottle, if not nil, is called when a processor throttles an end user. It must not block.
	OnThrottle func(*rkcyv1.Throttle)
	// Now returns the current time. The default is time.Now.
	Now func() time.Time
}

// InstanceShare returns how many of an edge's maxInFlight transactions may wait for one instance. In a sale they all do,
// so only a quarter is kept for other instances.
func InstanceShare(maxInFlight int) int { return max(16, maxInFlight-maxInFlight/4) }

// WithDefaults returns c with zero values replaced by their defaults.
func (c Config) WithDefaults() Config {
	c.Capacity = cmp.Or(c.Capacity, defaults.RequestsInFlight)
	if c.DefaultTimeout == 0 {
		c.DefaultTimeout = txnstate.DefaultTimeout
	}
	if c.RecordBytes == nil {
		c.RecordBytes = func() int { return txnlimit.MaxRecordBytes }
	}
	if c.Queue == nil && c.Sender != nil {
		c.Queue = unbuffered{c.Sender}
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
	if c.Queue == nil && c.Sender == nil {
		errs = append(errs, errors.New("sender is missing"))
	}
	if c.Capacity < 0 || c.DefaultTimeout < 0 {
		errs = append(errs, errors.New("the fields Capacity and DefaultTimeout must not be negative"))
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

	// responses and visits hold unused values of the types *rkcyv1.Response and *firstVisit.
	responses, visits sync.Pool
	// inFlight is the length of waiting.
	inFlight atomic.Int64
	flow     flowGate
	held     heldReplies

	mu      sync.Mutex
	waiting map[txn.ID]*Call
	// copies has the waiting calls that have asked again, by the ids of their copies.
	copies     map[txn.ID]*Call
	copyBudget copyBudget
	groups     map[readKey]*readGroup
	// alarm is the one timer for all deadlines. It fires at alarmAt, unless that is zero, and never before restUntil.
	alarm              *time.Timer
	alarmAt, restUntil time.Time
	closed             bool
	// cutNumber is the highest cut number seen in a response. New transactions are stamped with it.
	cutNumber atomic.Uint64
}

// New returns a client.
func New(cfg Config) (*Client, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("transaction client: %w", err)
	}
	c := &Client{
		cfg:       cfg,
		flow:      flowGate{lines: map[flowCallerID][]*Turn{}, callers: map[flowCallerID]flowCaller{}, flush: cfg.Queue.Flush},
		responses: sync.Pool{New: func() any { return &rkcyv1.Response{} }},
		waiting:   map[txn.ID]*Call{},
		copies:    map[txn.ID]*Call{},
		groups:    map[readKey]*readGroup{},
	}
	c.visits.New = func() any { return &firstVisit{client: c} }
	return c, nil
}

// enter adds a call to those that await a response. If key is not zero, the call may be held.
func (c *Client) enter(call *Call, key readKey) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return txn.Errorf(errcode.Unavailable, "the edge is shutting down; nothing was submitted")
	}
	c.add(call)
	if key != (readKey{}) {
		c.hold(call, key)
	}
	return nil
}

// add is the inverse of remove. The caller holds c.mu.
func (c *Client) add(call *Call) {
	c.waiting[call.id] = call
	c.inFlight.Add(1)
	if !call.deadline.IsZero() {
		c.watch(call.deadline)
	}
}

// take removes and returns the call of a transaction, or returns nil if it is not waiting. The caller must finish the call.
func (c *Client) take(id txn.ID) *Call {
	c.mu.Lock()
	defer c.mu.Unlock()
	call := c.waiting[id]
	if call == nil && c.copies[id] != nil {
		call = c.copies[id]
		c.copyBudget.reward()
	}
	if call != nil {
		c.remove(call)
	}
	return call
}

// remove removes a waiting call. The caller holds c.mu.
func (c *Client) remove(call *Call) {
	delete(c.waiting, call.id)
	c.stopAsking(call)
	c.release(call.sharing.leads, call, 0)
	c.inFlight.Add(-1)
}

// CutNumber returns the highest cut number seen in a response, or 0 if there has been none.
func (c *Client) CutNumber() uint64 { return c.cutNumber.Load() }

// InFlight returns the number of transactions awaiting a response.
func (c *Client) InFlight() int { return int(c.inFlight.Load()) }

// Deliver passes a record from the response topic to the caller that is waiting for it. It drops
// responses for other edges and responses without a waiting caller. It returns an error if value is
// not a valid Response. value must not be modified afterward.
func (c *Client) Deliver(value []byte) error {
	r := c.responses.Get().(*rkcyv1.Response)
	if err := codec.Unmarshal(value, r); err != nil {
		return fmt.Errorf("response record: %w", err)
	}
	if notice := r.GetFlowControl(); notice != nil { // it is addressed to all edges
		c.flow.set(time.Duration(notice.GetSpacingNs()))
		return nil
	}
	if r.GetEdge() != c.cfg.EdgeID {
		return nil
	}
	if r.GetHeld() != 0 {
		return c.deliverHeld(r.GetHeld())
	}
	if throttle := r.GetThrottle(); throttle != nil {
		if c.cfg.OnThrottle != nil {
			c.cfg.OnThrottle(throttle)
		}
		return nil
	}
	id, err := txnstate.IDFromBytes(r.GetTxnId())
	if err != nil {
		return fmt.Errorf("response record: %w", err)
	}
	c.observeCutNumber(r.GetCutNumber())
	if c.isShedCopy(id, r) {
		return nil
	}
	kept := c.cfg.OnResponse != nil && r.GetPartition() == nil
	if kept {
		c.cfg.OnResponse(r)
	}
	if call := c.take(id); call != nil {
		if call.blocked != nil {
			call.blocked.response = r
			kept = true
		}
		if run := call.sharing.run; run != nil {
			run.response = r
			kept = true
		}
		call.confirm()
		call.waiter.Finished(call.outcomeOf(r))
	}
	if !kept {
		r.Reset()
		c.responses.Put(r)
	}
	return nil
}

// DeliverReply is like Deliver for a reply to this client from a worker in the same process.
func (c *Client) DeliverReply(r txnstate.Reply) error {
	if r.Committed == nil {
		return c.Deliver(r.Value)
	}
	c.observeCutNumber(r.Committed.CutNumber)
	if call := c.take(r.Committed.Result.ID); call != nil {
		result := r.Committed.Result
		if !call.Reusable() { // the application's code may get the value, and change or keep it
			result.Value = bytes.Clone(result.Value)
		}
		call.confirm()
		call.waiter.Finished(result, nil)
	}
	return nil
}

// observeCutNumber raises c.cutNumber to at least n.
func (c *Client) observeCutNumber(n uint64) {
	for known := c.cutNumber.Load(); n > known; known = c.cutNumber.Load() {
		c.cutNumber.CompareAndSwap(known, n)
	}
}

// Close makes all waiting calls return with an unknown outcome, and rejects further calls that
// would wait.
func (c *Client) Close() {
	c.mu.Lock()
	c.closed = true
	started := slices.Collect(maps.Values(c.waiting))
	for _, call := range started {
		c.remove(call)
	}
	if c.alarm != nil {
		c.alarm.Stop()
	}
	c.mu.Unlock()
	for _, call := range started {
		call.waiter.Finished(txn.Result{}, shuttingDown(call.id))
	}
}

// setSpanTxnID adds the transaction id to the span in ctx.
func setSpanTxnID(ctx context.Context, id txn.ID) {
	if span := trace.SpanFromContext(ctx); span.IsRecording() {
		span.SetAttributes(attribute.String("txn.id", id.String()))
	}
}
