package livequery

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/changefeed"
	"github.com/rocketcycle/rocketcycle/internal/edge/stream"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A run that takes longer than its timeout is repeated with twice as much, so a slow function still ends.
const minTimeout, maxTimeout = 5 * time.Second, 30 * time.Second

// errAgain means that a run has had an outcome that cannot be used.
var errAgain = errors.New("the query has to run again")

// start describes the moment before a run.
type start struct {
	origin
	audience *txnstate.Audience
	time     time.Time
	// number counts the runs of the query, including this one.
	number uint64
	// position is that of the hub's recent changes, and feeds the result of changefeed.Set.Started.
	position, feeds uint64
}

// cutFeed stands for the cut topic among the Concerns whose feeds a query holds.
const cutFeed = ""

// heldFeed is a feed that a query has acquired.
type heldFeed struct {
	*changefeed.Feed
	stop func() bool
}

// run runs the query as the caller of a watcher, publishes the result, and watches what the run has read. If it returns an
// error, the query is stale.
func (q *query) run(ctx context.Context, payer *Watcher, why rkcyv1.LiveRun) (err error) {
	h := q.hub
	at, ok := q.begin(payer)
	if !ok {
		return nil
	}
	defer func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		q.lane = h.small
		if q.size.large {
			q.lane = h.large
		}
		if err == nil {
			return
		}
		q.markStale()
		// A run that has to wait has not failed. The caller can bring that about, and so must not learn that it was needed.
		refusal := txn.AsError(err)
		if waits := budget.WaitOf(refusal) > 0 || budget.RerunWaitOf(refusal) > 0; waits && q.trying.Equal(at.time) {
			q.trying = time.Time{}
		}
	}()
	result, reads, err := q.execute(txnctx.WithSharers(ctx, at.audience.Sharers), payer.account, at.origin, why)
	if err != nil {
		return q.handleRefusal(payer, why, err)
	}
	if at.audience.MayHaveCaused(result.Failure, reads) {
		h.mu.Lock()
		defer h.mu.Unlock()
		q.makePersonal(at.caller)
		return errAgain
	}
	q.publish(at, result, reads)
	if isFault(result.Failure) {
		return errFault
	}
	return q.watch(ctx, at, reads)
}

// begin starts a run, unless its payer has left meanwhile.
func (q *query) begin(payer *Watcher) (_ start, ok bool) {
	h := q.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	if payer.query != q {
		return start{}, false
	}
	q.unwatch()
	q.stale, q.successor = false, nil
	q.begun++
	now := time.Now()
	q.expires = now.Add(stream.MaxAge())
	q.takeover = h.takeover
	if q.trying.IsZero() {
		q.trying = now
	}
	return start{
		origin: payer.origin, audience: q.audience(payer), time: now, number: q.begun,
		position: h.watches.position, feeds: h.cfg.Feeds.Started(),
	}, true
}

// execute runs the transaction. It returns an error if that has had no outcome, or one that depends on more than its reads.
func (q *query) execute(ctx context.Context, payer budget.Account, o origin, why rkcyv1.LiveRun) (*Result, *rkcyv1.ReadSet, error) {
	// If the run has no end user, no processor knows whom to charge. The edge learns the cost only from the response, so it
	// waits for that even if the payer leaves.
	chargedHere := !o.caller.EndUser && payer != (budget.Account{})
	if chargedHere {
		ctx = q.hub.ctx
	}
	ctx, cancel := context.WithTimeout(ctx, q.timeout.Last)
	defer cancel()
	done, reads, err := q.hub.cfg.Run(txnctx.WithRequest(txn.WithCaller(ctx, o.caller), o.method, o.from), q.step, why)
	if err == nil || reads.GetWorkNs() > 0 { // a refusal says nothing about the cost, but any other error does
		cost := time.Duration(reads.GetWorkNs())
		if done != nil {
			cost += budget.Bytes(len(done.Value))
		}
		q.size.record(cost)
		if chargedHere && why == rkcyv1.LiveRun_LIVE_RUN_FIRST { // it is a request, and so can overdraw the budget
			payer.Charge(cost)
		} else if chargedHere {
			payer.ChargeRerun(cost)
		}
	}
	if why != rkcyv1.LiveRun_LIVE_RUN_FIRST { // the rate of requests limits first runs
		payer.ChargeRerun(budget.FollowPrice)
	}
	result := &Result{}
	for _, check := range reads.GetRoles() { // without the sharers, whose coming and going does not change the result
		result.Roles = append(result.Roles, &rkcyv1.RoleCheck{Tenant: check.GetTenant(), Role: check.GetRole()})
	}
	if err != nil {
		// The id differs in each run, and belongs to the payer. A read has no outcome about which to be in doubt.
		failure := txn.AsError(err).With(errdetail.TxnID, "") // a copy
		delete(failure.Details, errdetail.TxnID)
		delete(failure.Details, errdetail.Outcome)
		if txnstate.MayRunAgain(txnstate.ErrorToProto(failure)) {
			return nil, nil, failure
		}
		result.Failure = failure
	} else {
		result.Value, result.Version = bytes.Clone(done.Value), done.Version // it shares the memory of other responses
		result.identify()
	}
	if err == nil && reads == nil || len(reads.GetVersions()) != len(reads.GetInstances()) {
		return nil, nil, txn.Errorf(errcode.Unavailable, "the processor has not said what %s has read; upgrade it", q.step)
	}
	if reads != nil && reads.Config != nil {
		// Processors learn of a new version at different times, so the next run could otherwise go back to an older one.
		latest, err := q.hub.latestConfig(ctx)
		if err != nil {
			return nil, nil, txn.Errorf(errcode.Unavailable, "%w", err)
		}
		if reads.GetConfig() < latest {
			return nil, nil, errAgain
		}
	}
	return result, reads, nil
}

// handleRefusal reacts to an error of execute, and returns it if the next run should wait.
func (q *query) handleRefusal(payer *Watcher, why rkcyv1.LiveRun, err error) error {
	refusal := txn.AsError(err)
	switch {
	case errors.Is(err, errAgain), refusal.Code == errcode.Cancelled:
	case refusal.Code == errcode.DeadlineExceeded:
		q.timeout.Next()
	case why == rkcyv1.LiveRun_LIVE_RUN_FIRST:
		// The run was this newcomer's request. The others try for themselves, because it may just be over budget.
		q.hub.mu.Lock()
		defer q.hub.mu.Unlock()
		if payer.query == q {
			payer.fail(err)
		}
		if len(q.newcomers) > 0 {
			supervise.Signal(q.wake)
		}
	case budget.WaitOf(refusal) > 0:
		payer.account.Pause(budget.WaitOf(refusal)) // so its other queries pause too, without being refused first
	}
	return err
}

// publish passes the result of a run to the watchers that may have it.
func (q *query) publish(at start, result *Result, reads *rkcyv1.ReadSet) {
	h := q.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	q.regroup(at, reads)
	h.stats.Runs++
	if isFault(result.Failure) {
		q.failNewcomers(result.Failure, at.number)
		return
	}
	if q.result != nil && sameOutcome(q.result, result) {
		h.stats.Unchanged++
		if sameResult(q.result, result) {
			result = q.result
		}
	}
	// No change can help a function that must not be live, or a request that has reached no processor.
	if result.Failure != nil && (reads == nil || txn.AsError(result.Failure).Details[txnstate.DetailNotLive] != "") {
		for w := range q.watchers {
			if w.joined < at.number {
				w.fail(result.Failure)
			}
		}
	}
	q.instances = len(reads.GetInstances())
	q.deliver(result, at.number)
}

// deliver passes a result to the watchers that had joined when the run with the given number began. The others may have seen a
// later state, at another edge or in a response. hub.mu must be held.
func (q *query) deliver(result *Result, run uint64) {
	q.result, q.successor = result, nil
	q.trying = time.Time{}
	q.keep()
	q.reserve()
	for w := range q.watchers {
		if w.joined < run && w.result != result {
			// A run that restores a forgotten result must not wake those who have had it. By their turn it could be forgotten
			// again, and their run would wake the others, forever.
			_, waits := q.newcomers[w]
			if waits || result.sum == (digest{}) || result.sum != w.sum {
				supervise.Signal(w.wake)
			}
			w.result, w.sum, w.answered = result, result.sum, true
			delete(q.newcomers, w)
		}
	}
}

func sameOutcome(a, b *Result) bool {
	if a.Failure == nil || b.Failure == nil {
		return a.Failure == nil && b.Failure == nil && bytes.Equal(a.Value, b.Value)
	}
	x, y := txn.AsError(a.Failure), txn.AsError(b.Failure)
	return x.Code == y.Code && x.Message == y.Message && maps.Equal(x.Details, y.Details)
}

func sameResult(a, b *Result) bool {
	sameRole := func(a, b *rkcyv1.RoleCheck) bool { return proto.Equal(a, b) }
	return a.Version == b.Version && slices.EqualFunc(a.Roles, b.Roles, sameRole) && sameOutcome(a, b)
}

// watch makes the query current, unless it may have missed a change since its run began.
func (q *query) watch(ctx context.Context, at start, reads *rkcyv1.ReadSet) error {
	h := q.hub
	covered := true
	var sources []*changefeed.Feed
	for _, concern := range append([]string{cutFeed}, reads.GetConcerns()...) {
		feed, err := q.feedOf(ctx, concern)
		switch {
		// The processor can know of new topics or a new Concern before the edge does.
		case errors.Is(err, changefeed.ErrMoved), txn.CodeOf(err) == errcode.Unimplemented:
			return err
		case err != nil:
			q.failAll(txn.Errorf(errcode.Unavailable, "cannot follow the changes, and the edge's log has the cause; subscribe again"))
			return err
		}
		covered = covered && feed.Covers(at.feeds)
		if concern != cutFeed {
			sources = append(sources, feed)
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	q.sources = sources
	q.stale = q.stale || !covered || h.watches.changedSince(at.position, reads)
	if q.stale {
		q.outdated = at.time
	} else {
		q.outdated = time.Time{}
		q.watching = h.watches.add(q, reads)
	}
	q.merge()
	return nil
}

// feedOf returns a running feed of a Concern. The query keeps it even if its next run does not need it, because starting one
// costs a consumer and a run.
func (q *query) feedOf(ctx context.Context, concern string) (*changefeed.Feed, error) {
	h := q.hub
	if held, ok := q.feeds[concern]; ok {
		if held.Err() == nil {
			return held.Feed, nil
		}
		q.releaseFeed(concern)
	}
	topic := h.cfg.Feeds.CutTopic()
	if concern != cutFeed {
		var err error
		topic, err = h.cfg.Topic(concern)
		if err != nil {
			return nil, err
		}
	}
	feed, err := h.cfg.Feeds.Acquire(ctx, topic)
	if err != nil {
		return nil, err
	}
	// After a gap or a repartitioning, nobody knows what has changed.
	q.feeds[concern] = heldFeed{feed, feed.AfterEnd(func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		q.invalidate()
	})}
	return feed, nil
}

func (q *query) releaseFeed(concern string) {
	q.feeds[concern].stop()
	q.feeds[concern].Release()
	delete(q.feeds, concern)
}

func (q *query) failAll(err error) {
	q.hub.mu.Lock()
	defer q.hub.mu.Unlock()
	for w := range q.watchers {
		w.fail(err)
	}
}
