package txnsubmit

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Identical calls of a read-only function share a run. See docs/design/reads.md#shared-runs.
//
//	Start ─► no such call is in flight ─► sent
//	      └► held ─► the run ahead ends ─► rides in a sharedRun ─► finished with its outcome
//	                                            ▲                ├► once more, with those who have the same roles
//	                                            └────────────────┘└► sent
//
// A held call is in Client.waiting like any other, with a complete request that has not been sent. Its deadline, its
// cancellation and the shutdown therefore end it as usual, and concern no other call. If it waits for too long, it asks
// again as if its own request had been lost, and takes the first response.

const (
	// maxHold limits the time for which a call is held. The run ahead may have been lost, or be waiting for the database.
	maxHold = 200 * time.Millisecond
	// maxPatience limits the time after which a held call asks for itself too. A shared run that was lost asks again before that.
	maxPatience = 2 * firstRepeatPause
	// maxPauseRatio limits the pause after a shared run, as a multiple of the worker's time for it. A crowd of readers
	// thus leaves four fifths of the worker to the writers.
	maxPauseRatio = 4
	// personalTime is the time for which calls are not held after their function has turned out to be personal.
	personalTime = 5 * time.Second
	// maxMisses is the number of shared runs that may fail to serve a call before it is sent by itself.
	maxMisses = 2
	// maxSharedPayload limits the requests that are compared, and leaves room for the names of the sharers.
	maxSharedPayload = 16 << 10
)

// readKey is equal for calls that may share a run. It is zero for any other call.
type readKey struct {
	function, payload string
	kind              txnstate.CallerKind
}

// readGroup orders the calls with one readKey. It exists while a run of theirs is in flight, and during the pause after
// that. Client.mu guards its fields.
type readGroup struct {
	key readKey
	// ahead is the run in flight, or nil during a pause.
	ahead *Call
	// held lists the calls that have arrived since the last run began. Some may have finished.
	held []*Call
	// personal is set during a pause in which no call is held.
	personal bool
	// timer calls Client.advance. It is nil until it is first needed.
	timer *time.Timer
}

// sharing is the part of a Call that concerns shared runs.
type sharing struct {
	// held is true if Start has not sent the request. It does not change afterward.
	held bool
	// leads is the group that waits for the call's own run, or nil. Client.mu guards it.
	leads *readGroup
	// misses counts the shared runs that have not served the call.
	misses int
	// run is the enclosing struct if the call is itself a shared run.
	run *sharedRun
	// memo is set just before the call is finished with a shared result.
	memo *Memo
}

// sharedRun is one transaction for several calls. It has its own id, so that it outlasts any of them.
type sharedRun struct {
	Call
	// group is the group that waits for the run, or nil if the run is a second try.
	group    *readGroup
	riders   []*Call
	audience txnstate.Audience
	// response is nil unless a processor has responded.
	response *rkcyv1.Response
}

type unsharedKey struct{}

// WithoutSharing returns a context whose reads each get a run of their own.
func WithoutSharing(ctx context.Context) context.Context {
	return context.WithValue(ctx, unsharedKey{}, true)
}

// readKeyOf returns the key of the call with the request r, which has the transaction t.
func (c *Client) readKeyOf(r *Request, t *rkcyv1.Transaction) readKey {
	call := t.GetCall()
	// Only a read whose caller waits, and that has no idempotency key, asks again. A single command costs no more than sharing it.
	isPlainRead := t.GetReplyTo().GetAsksAgain() && call.GetFunction() != "" && !txnstate.IsLive(t) && !t.GetExplain()
	mayShare := c.cfg.ShareReads && !r.Unshared && r.Submitted == nil && !failpoint.Off(failpoint.SharedRuns)
	if !mayShare || !isPlainRead || call.GetPrecondition() != nil || len(call.GetPayload()) > maxSharedPayload {
		return readKey{}
	}
	return readKey{call.GetFunction(), string(call.GetPayload()), txnstate.CallerKindOf(r.Caller)}
}

// hold makes a new call wait for the next run of its group, unless it is the first. The caller holds c.mu.
func (c *Client) hold(call *Call, key readKey) {
	g := c.groups[key]
	switch {
	case g == nil: // it is alone, and does not wait for company
		call.sharing.leads = &readGroup{key: key, ahead: call}
		c.groups[key] = call.sharing.leads
	case g.personal:
	case failpoint.Off(failpoint.SharedFirstRun) && g.ahead != nil && g.ahead.sharing.run != nil && c.isWaiting(g.ahead):
		call.sharing.held = true
		g.ahead.sharing.run.riders = append(g.ahead.sharing.run.riders, call)
	default:
		// The run ahead may have read its data before a write that this caller has seen acknowledged.
		call.sharing.held = true
		g.held = append(g.held, call)
		if len(g.held) == 1 && g.ahead != nil { // during a pause, the timer is set already
			c.advanceAfter(g, maxHold)
		}
		// The call may have no time for the pause, and its run may hang on an instance that only another caller needs.
		timeout := time.Duration(call.txn().GetDeadlineMs()-call.txn().GetSubmitTimeMs()) * time.Millisecond
		c.askAgainAfter(call, min(timeout/2, maxPatience))
	}
}

// isWaiting reports whether a call has yet to finish. The caller holds c.mu, as for all up to advance.
func (c *Client) isWaiting(call *Call) bool { return c.waiting[call.id] == call }

// stillWaiting removes the calls that have finished from a list.
func (c *Client) stillWaiting(calls []*Call) []*Call {
	return slices.DeleteFunc(calls, func(call *Call) bool { return !c.isWaiting(call) })
}

// release lets the next run of g begin after a pause, now that the given run has ended. g may be nil.
func (c *Client) release(g *readGroup, run *Call, pause time.Duration) {
	if g == nil || g.ahead != run { // after maxHold, a later run has taken its place
		return
	}
	g.ahead = nil
	if len(g.held) == 0 && pause == 0 {
		delete(c.groups, g.key)
		return
	}
	c.advanceAfter(g, pause)
}

func (c *Client) advanceAfter(g *readGroup, d time.Duration) {
	if g.timer == nil {
		g.timer = time.AfterFunc(d, func() { c.advance(g) })
		return
	}
	g.timer.Reset(d)
}

// advance starts a run for the calls that g holds. It is harmless if it comes early.
func (c *Client) advance(g *readGroup) {
	c.mu.Lock()
	calls := c.stillWaiting(g.held)
	g.held = nil
	var run *Call
	switch {
	case len(calls) > 0:
		run = c.newRun(g, calls)
		g.ahead = run
	case g.ahead == nil && c.groups[g.key] == g:
		delete(c.groups, g.key)
	}
	c.mu.Unlock()
	if run != nil {
		c.send(run)
	}
}

// newRun returns the call to send for some waiting calls, for which g waits unless it is nil. The caller holds c.mu.
func (c *Client) newRun(g *readGroup, calls []*Call) *Call {
	if len(calls) == 1 {
		calls[0].sharing.leads = g
		return calls[0]
	}
	// The run has the deadline of its leader, so an impatient caller cannot cut it short.
	leader := slices.MaxFunc(calls, func(a, b *Call) int { return cmp.Compare(a.txn().GetDeadlineMs(), b.txn().GetDeadlineMs()) })
	run := &sharedRun{group: g, riders: calls, audience: txnstate.Audience{Leader: leader.caller()}}
	for _, call := range calls {
		run.audience.Invite(call.caller())
	}
	id, request := txn.NewID(), *leader.repeats.request
	request.Txn = codec.Clone(request.Txn)
	request.CutNumber = c.cutNumber.Load() // a rider may have seen a later cut than the leader
	t := request.Txn
	t.Id, t.Live, t.Sharers = id[:], rkcyv1.LiveRun_LIVE_RUN_ONCE, run.audience.Sharers
	request.Size = sizeInRecord(request.Visit())
	// If the response is lost, the run ends a little after the last of its riders.
	deadline := time.Now().Add(time.UnixMilli(t.GetDeadlineMs()).Sub(c.cfg.Now()) + time.Second)
	run.Call = Call{client: c, id: id, waiter: run, deadline: deadline, repeats: repeats{request: &request}, sharing: sharing{run: run}}
	c.add(&run.Call)
	return &run.Call
}

// txn and caller describe a call that may be held, or a shared run.
func (call *Call) txn() *rkcyv1.Transaction { return call.repeats.request.Txn }

func (call *Call) caller() txn.Caller { return txnstate.CallerOf(call.txn()) }

// send sends the requests of calls that Start has not sent.
func (c *Client) send(calls ...*Call) {
	for _, call := range calls {
		request := *call.repeats.request // the queue modifies it, and askAgain may be reading the original
		c.cfg.Queue.Add(context.Background(), &request, call)
	}
	c.Flush()
}

// Finished implements Waiter. Responding to a thousand riders would hold up the worker or the connection that has called it.
func (run *sharedRun) Finished(result txn.Result, err error) { go run.finish(result, err) }

// finish passes the outcome to the riders that may have it, and starts other runs for the rest.
func (run *sharedRun) finish(result txn.Result, err error) {
	c, reads := run.client, run.response.GetReads()
	// A refusal or a timeout says nothing about the function. It may be due to the leader's budget, or to a sharer's membership.
	isOutcome := reads != nil && !txnstate.MayRunAgain(run.response.GetError()) && !run.audience.MayHaveCaused(err, reads)

	c.mu.Lock()
	var served, missed []*Call
	isTaken := false
	for _, call := range c.stillWaiting(run.riders) {
		deserves := isOutcome && run.audience.Includes(call.caller(), reads)
		if reads.GetUnique() {
			deserves = deserves && call.caller() == run.audience.Leader && !isTaken
		}
		if !deserves {
			missed = append(missed, call)
			continue
		}
		isTaken = true
		c.remove(call)
		served = append(served, call)
	}
	isPersonal := isOutcome && (reads.GetCaller() || reads.GetUnique()) && len(missed) > 0
	next := run.retry(missed, isOutcome, isPersonal)
	c.mu.Unlock()
	c.send(next...)

	memo := &Memo{}
	for _, call := range served {
		if err != nil {
			call.waiter.Finished(call.outcomeOf(codec.Clone(run.response))) // a method may modify its error
			continue
		}
		own := result
		if call.blocked != nil { // and its value
			own.Value = bytes.Clone(own.Value)
		}
		call.sharing.memo = memo
		call.waiter.Finished(own, nil)
	}

	// Without sharing, the next caller would have waited for at least as long, while the worker served these riders.
	pause := time.Duration(reads.GetWorkNs()) * time.Duration(min(max(len(served)-1, 0), maxPauseRatio))
	run.end(min(pause, maxHold), isPersonal)
}

// retry returns the calls to send for the riders that the run has not served. The caller holds Client.mu.
func (run *sharedRun) retry(missed []*Call, isOutcome, isPersonal bool) (next []*Call) {
	byRoles := map[string][]*Call{}
	for _, call := range missed {
		caller := call.caller()
		place, roles := run.audience.Place(caller, run.response.GetReads())
		// If the run has had no room to check the caller's roles, that was no try. It had room for others, so this ends.
		if !isOutcome || place != txnstate.Unchecked {
			call.sharing.misses++
		}
		// The leader of a refused run must not lead the next, and finds out by itself whether it was the cause. Anonymous
		// users are all the same txn.Caller, but each address has its own budget.
		hasLed := caller == run.audience.Leader && call.txn().GetCaller() == run.txn().GetCaller()
		if isPersonal || isOutcome && place == txnstate.Alone || call.sharing.misses >= maxMisses || hasLed {
			next = append(next, call)
			continue
		}
		byRoles[roles] = append(byRoles[roles], call)
	}
	for _, calls := range byRoles {
		next = append(next, run.client.newRun(nil, calls))
	}
	return next
}

// end lets the group of the run go on.
func (run *sharedRun) end(pause time.Duration, isPersonal bool) {
	c, g := run.client, run.group
	var unheld []*Call
	c.mu.Lock()
	// Holding the calls of a personal function would only delay them. If it is slow, a later run has taken this one's place.
	if isPersonal && g != nil && c.groups[g.key] == g {
		unheld = c.stillWaiting(g.held)
		g.ahead, g.held, g.personal = nil, nil, true
		c.advanceAfter(g, personalTime)
	}
	c.release(g, &run.Call, pause)
	c.mu.Unlock()
	c.send(unheld...)
}
