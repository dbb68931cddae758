package livequery

import (
	"context"
	"crypto/sha256"
	"sync"
	"weak"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Result is the outcome of a run. Watchers share it, and must not modify it.
type Result struct {
	Value   []byte
	Version uint64
	// Failure is the error with which the transaction has ended, or nil.
	Failure error
	// Roles lists the roles on which the result depends. Each of its watchers has them.
	Roles []*rkcyv1.RoleCheck

	// sum identifies the outcome after the result is forgotten. It is zero unless the result is large, and comes from a run.
	sum digest

	mu   sync.Mutex
	memo weak.Pointer[txnsubmit.Memo]
	// events counts the different events in memo.
	events int
}

// maxEvents limits the different events that are remembered for one result. If there are more, most are for a single watcher.
const maxEvents = 16

// Memo returns the place in which watchers share their work on r. It counts toward no limit, so it lasts only while they use it.
func (r *Result) Memo() *txnsubmit.Memo {
	r.mu.Lock()
	defer r.mu.Unlock()
	memo := r.memo.Value()
	if memo == nil || r.events > maxEvents {
		memo = &txnsubmit.Memo{}
		r.memo, r.events = weak.Make(memo), 0
	}
	return memo
}

// CountEvent notes that a watcher has added an event to the Memo.
func (r *Result) CountEvent() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.events++
}

// Watcher follows the results of one subscriber. Its methods are safe for concurrent use.
type Watcher struct {
	hub     *Hub
	account budget.Account
	// memory stays empty. A query reserves its memory in a copy.
	memory admission.Reservation
	// wake has a value while there is an error, or a result that Latest has not returned.
	wake chan struct{}

	// hub.mu guards the remaining fields.

	// query is nil before the first call of Latest, and once err is set.
	query *query
	call  callID
	origin
	// joined is the number of runs that the query had begun when the watcher joined it. It gets none of their results.
	joined uint64
	// result is nil until the watcher's query has one for it, and once that is forgotten.
	result *Result
	// sum is that of the last result that the watcher's query has had for it.
	sum digest
	// answered is true once the watcher's call has had a result.
	answered bool
	err      error
}

// callID identifies a step with its payload.
type callID [sha256.Size]byte

// origin is on whose behalf a transaction runs.
type origin struct {
	caller txn.Caller
	// method and from are the arguments of txnctx.WithRequest.
	method, from string
}

// NewWatcher returns a watcher for the stream with the context ctx. The caller must call Close.
func (h *Hub) NewWatcher(ctx context.Context) *Watcher {
	return &Watcher{hub: h, account: budget.From(ctx), memory: admission.EmptyFrom(ctx), wake: make(chan struct{}, 1)}
}

// Close ends the watcher. A query ends with its last watcher.
func (w *Watcher) Close() {
	w.hub.mu.Lock()
	defer w.hub.mu.Unlock()
	w.fail(context.Canceled)
}

// Latest returns the latest result of a read-only step for the caller in ctx, and follows it from then on. Unless the watcher
// already follows that step for that caller, Latest waits for a run that begins after the call. No result is therefore older
// than an earlier one, or than one that the subscriber has got from another edge.
func (w *Watcher) Latest(ctx context.Context, step txn.Step) (*Result, error) {
	call, err := idOf(step)
	if err != nil {
		return nil, err
	}
	o := origin{caller: access.CallerFrom(ctx)}
	o.method, o.from = txnctx.OriginOf(ctx)

	h := w.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	// An interceptor can change the request or the caller from one event to the next.
	if w.err == nil && (w.query == nil || w.call != call || w.caller != o.caller) {
		w.leave()
		w.call, w.origin, w.answered = call, o, false
		step.Payload = proto.Clone(step.Payload) // the query outlives the request
		h.join(w, step, h.firstKey(w))
	}
	for w.err == nil && w.result == nil && ctx.Err() == nil {
		if w.answered {
			w.query.request(w)
		}
		h.mu.Unlock()
		select {
		case <-w.wake:
		case <-ctx.Done():
		}
		h.mu.Lock()
	}
	switch {
	case w.err != nil:
		supervise.Signal(w.wake) // an interceptor may hide the error, and Wait must then return it
		return nil, w.err
	case w.result == nil || w.call != call || w.caller != o.caller: // or a concurrent call has replaced the step
		return nil, txn.Errorf(errcode.Unavailable, "the live query has not run in time; subscribe again")
	}
	select {
	case <-w.wake:
	default:
	}
	return w.result, nil
}

// Wait waits until there is a result that Latest has not returned, or interrupt has a value.
func (w *Watcher) Wait(ctx context.Context, interrupt <-chan struct{}) error {
	select {
	case <-w.wake:
	case <-interrupt:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	w.hub.mu.Lock()
	q, err := w.query, w.err
	w.hub.mu.Unlock()
	if err != nil {
		return err
	}
	// The watchers of a popular query take turns. Each then gets the latest result, not the one that has woken it.
	if delay := q.pace.Reserve().Delay(); delay > 0 && supervise.Sleep(ctx, delay) != nil {
		return context.Cause(ctx)
	}
	return nil
}

// fail ends the watcher with err, unless it has ended. hub.mu must be held, as for leave.
func (w *Watcher) fail(err error) {
	if w.err == nil {
		w.err = err
		w.leave()
		supervise.Signal(w.wake)
	}
}

func (w *Watcher) leave() {
	if w.query != nil {
		w.query.remove(w)
	}
}

func idOf(step txn.Step) (callID, error) {
	var noScratch *txnstate.Scratch
	encoded := &rkcyv1.Step{}
	payload, invalid := noScratch.EncodeStep(encoded, &step, false)
	if invalid != nil {
		return callID{}, invalid
	}
	if payload != nil {
		encoded.Payload = codec.Canonical(payload.ProtoReflect().Type(), encoded.GetPayload())
	}
	raw, err := codec.Marshal(encoded)
	return sha256.Sum256(raw), err
}
