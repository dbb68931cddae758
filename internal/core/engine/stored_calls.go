package engine

import (
	"fmt"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file moves scheduled calls between memory and the database. Package timers keeps the invariants, and
// docs/design/sagas.md#stored-calls explains them.

const (
	// A page has at most pageCalls calls, and about pageBytes.
	pageCalls = 1000
	pageBytes = 1 << 20
	// callRetryMs is the pause after a query has failed. roomRetryMs is the pause after a partition had no room for a page,
	// which takes a pass over its holders to find out.
	callRetryMs = 1000
	roomRetryMs = 100
	// barrierCalls is the number of loaded calls from one barrier to the next; see storedCalls.barrier.
	barrierCalls = 20_000

	// The filter covers the calls that are due within filterAheadMs, which is thus the longest outage in which it helps.
	filterAheadMs = 6 * 3_600_000
	// It grows by at most filterKeys per filterPauseMs, so that a takeover costs the same however many calls there are.
	filterKeys    = 10_000
	filterPauseMs = 1000
	// filterLifeMs is the time after which it is built again.
	filterLifeMs = 3_600_000
)

// storedCalls is the state of a partition's queries for stored calls.
type storedCalls struct {
	// querying is set from the start of a query until its rows have been used. The partition then evicts no call, and
	// forgets no change, so that it can tell which rows are out of date.
	querying bool
	// page is the result of that query, if it has arrived.
	page *callPage
	// err is the error of the last query.
	err error

	// No query starts until the database has the change with the sequence number barrier. At first that is the last
	// inherited change, because a new owner does not know which calls those have ended. It then follows the loads at a
	// distance, so that a flood of due calls cannot leave the database far behind, and get the requests' writes refused.
	barrier, nextBarrier uint64
	// loaded counts the calls that were loaded since nextBarrier was set.
	loaded int

	// cancelled lists the ids from cancel requests that may belong to stored calls.
	cancelled []txn.ID
	// These are the earliest times, in Unix ms, of any query, of one for a page, of one for the filter, and of a new filter.
	queryMs, pageMs, filterMs, resetMs int64
	// observed is the cursor at the last call of Engine.Conditions.
	observed txnstate.CallOrder
}

// callPage is a partition's share of the rows of a query.
type callPage struct {
	query txnstate.CallQuery
	calls []txnstate.StoredCall
	// end is the order before which the query has covered all calls.
	end txnstate.CallOrder
}

// callLoad is the part of a Load that reads stored calls. The rows of a Concern are not divided by partition, because the
// partitions can change. One query therefore serves all the engine's partitions that need it.
type callLoad struct {
	query txnstate.CallQuery
	parts []*partition

	// Load.Run sets these.
	calls []txnstate.StoredCall
	err   error
}

// callLimit returns the limit in bytes of a partition's scheduled calls that could be evicted. It is several times the quota
// of an end user, whose blocked calls could otherwise leave no room for a page. More would only slow down a takeover.
func (env *environment) callLimit(p *partition) int64 {
	return env.cfg.callBytes * min(env.shares(p), 2)
}

// hasStoredCalls reports whether p may have scheduled calls that are not in memory.
func (p *partition) hasStoredCalls() bool { return p.timers.Cursor() != txnstate.LastCallOrder() }

// syncCalls loads and evicts the scheduled calls of all partitions, and queues the next queries.
func (x *executor) syncCalls() {
	env := x.env
	env.unflushedCallBytes = 0
	for _, p := range env.sorted {
		if p.calls.page != nil {
			x.loadPage(p)
		}
		// An eviction during a query could move the cursor back behind the rows that are being read, and the page would
		// then move it past that call.
		if !p.calls.querying {
			x.evictCalls(p)
		}
		for !p.hasStoredCalls() && len(p.calls.cancelled) > 0 && x.out.canStart() { // a page may have brought the call meanwhile
			x.cancelTimers(p, shift(&p.calls.cancelled))
		}
		env.unflushedCallBytes += p.timers.UnflushedBytes()
	}
	var last *callLoad
	for _, p := range env.sorted { // the partitions of a Concern are adjacent
		q, needed := env.nextCallQuery(p)
		if !needed {
			continue
		}
		p.calls.querying = true
		if last != nil && last.serves(q) { // one query then serves both partitions
			last.join(p, q)
			continue
		}
		last = &callLoad{query: q, parts: []*partition{p}}
		x.loader.callLoads = append(x.loader.callLoads, &Load{calls: last, loader: x.loader})
	}
}

// serves reports whether q differs from the query of l only in where it starts.
func (l *callLoad) serves(q txnstate.CallQuery) bool {
	q.From = l.query.From
	return q == l.query
}

func (l *callLoad) join(p *partition, q txnstate.CallQuery) {
	l.parts = append(l.parts, p)
	if q.From.Before(l.query.From) { // the other partitions ignore the rows that they have already
		l.query.From = q.From
	}
}

// evictCalls evicts the calls that p need not keep, until the batch is full.
func (x *executor) evictCalls(p *partition) {
	env := x.env
	p.timers.Flushed(p.instances.Applied())
	keep := timers.Retention{UntilMs: env.nowMs + env.cfg.callWindowMs, Bytes: env.callLimit(p), FilterMs: env.nowMs + filterAheadMs}
	for more := !env.cfg.KeepCalls; more && x.out.canStart(); {
		more = p.timers.Evict(keep)
	}
}

// nextCallQuery returns the query that p needs most.
func (env *environment) nextCallQuery(p *partition) (q txnstate.CallQuery, needed bool) {
	c, nowMs := &p.calls, env.nowMs
	// The rows may include calls that have ended, and the partition could not tell; see storedCalls.barrier.
	behind := p.instances.Applied() < c.barrier && !env.cfg.disabled.Has(failpoint.CallBarrier)
	if !p.hasStoredCalls() || c.querying || behind || nowMs < c.queryMs {
		return q, false
	}
	q = txnstate.CallQuery{Concern: p.concern.Name(), From: p.timers.Cursor(), Limit: pageCalls, MaxBytes: pageBytes}
	if len(c.cancelled) > 0 { // an operator is waiting, and a flood of pages must not keep that query from starting
		q.ID = c.cancelled[0]
		return q, true
	}
	// A page is loaded when half of the window is left and a quarter of the memory is free, so that it brings many calls,
	// and arrives in time.
	if q.From.DueMs <= nowMs+env.cfg.callWindowMs/2 && nowMs >= c.pageMs {
		if p.timers.HasRoom(env.callLimit(p) / 4 * 3) {
			return q, true
		}
		c.pageMs = nowMs + roomRetryMs
	}
	// With no page to load, extend the filter, which lets calls in memory run while the database is down.
	q = txnstate.CallQuery{Concern: q.Concern, From: p.timers.FilterEnd(), Limit: filterKeys, KeysOnly: true}
	filterTooShort := q.From.DueMs <= nowMs+filterAheadMs
	return q, filterTooShort && nowMs >= c.filterMs && !p.timers.FilterIsFull()
}

// endCallLoad divides the rows of a query among its partitions. Their next tick uses them.
func (env *environment) endCallLoad(l *callLoad) {
	end := txnstate.LastCallOrder()
	if n := len(l.calls); n > 0 { // a page may be short, so only an empty one proves that no call is left
		end = l.calls[n-1].Order.Next()
	}
	calls := map[*partition][]txnstate.StoredCall{}
	for _, call := range l.calls {
		p := env.ownerOf(l.query.Concern, call.Key) // nil for the rows of other workers, which nobody uses
		calls[p] = append(calls[p], call)
	}
	for _, p := range l.parts {
		if l.err != nil {
			env.failCallQuery(p, l.err)
		} else {
			p.calls.page = &callPage{query: l.query, calls: calls[p], end: end}
		}
	}
}

func (env *environment) failCallQuery(p *partition, err error) {
	c := &p.calls
	c.querying, c.page = false, nil
	c.err = err
	c.queryMs = env.nowMs + callRetryMs
}

// loadPage uses the rows that have arrived for p. If the batch fills up, it continues in the next one.
func (x *executor) loadPage(p *partition) {
	env, c, page := x.env, &p.calls, p.calls.page
	byID := page.query.ID != txn.ID{}
	for !page.query.KeysOnly && len(page.calls) > 0 && x.out.canStart() {
		first := page.calls[0].Order
		beyondWindow := first.DueMs > env.nowMs+env.cfg.callWindowMs
		if beyondWindow && !byID { // a call that is to be cancelled is loaded whenever it is due
			page.calls, page.end = nil, first // the next page is not needed until that call approaches
			break
		}
		if err := env.loadCall(p, shift(&page.calls)); err != nil {
			if byID { // asking again would keep the pages from being loaded
				shift(&c.cancelled)
			}
			env.cfg.Logger.Error("cannot load a scheduled call; correct the cause, or delete its row from rkcy_scheduled",
				"concern", p.concern.Name(), "error", err)
			env.failCallQuery(p, err)
			return
		}
	}
	if !x.out.canStart() { // rows may be left, and what follows writes to the batch too; the page stays for the next Tick
		return
	}
	c.querying, c.page, c.err = false, nil, nil
	switch {
	case page.query.KeysOnly:
		p.timers.ExtendFilter(page.calls, page.end)
		c.filterMs = env.nowMs + filterPauseMs
	case byID: // the call is in memory now, if it exists
		x.cancelTimers(p, shift(&c.cancelled))
	default:
		p.timers.AdvanceCursor(page.end)
		if env.nowMs >= c.resetMs { // the database has just answered, so it can probably supply another filter
			p.timers.ResetFilter()
			c.resetMs = env.nowMs + filterLifeMs
		}
	}
	// The barrier stays one interval behind, so that a database that keeps up never pauses the loading.
	if c.loaded >= barrierCalls {
		c.barrier, c.nextBarrier = c.nextBarrier, p.changes
		c.loaded = 0
	}
}

// loadCall adds the holder of a row, unless that is out of date. It returns an error if this processor cannot hold the call.
func (env *environment) loadCall(p *partition, row txnstate.StoredCall) error {
	superseded := p.timers.Supersedes(row)
	if env.cfg.disabled.Has(failpoint.CallChanges) { // a negative control of the simulation
		superseded = p.timers.Holder(row.Key, row.Name) != nil
	}
	if superseded {
		return nil
	}
	call := &rkcyv1.Transaction{}
	err := codec.UnmarshalUntrusted(row.Txn, call)
	if err == nil {
		err = env.cfg.checkStored(row, call)
	}
	if err != nil {
		return fmt.Errorf("the call %q of instance %q cannot be loaded: %w", row.Name, row.Key, err)
	}
	p.timers.Load(timers.NewHolder(call, p.nextSequence()))
	p.calls.loaded++
	return nil
}

// checkStored validates a decoded row. Skipping an invalid one could lose a call, or reorder those of its instance.
func (cfg *Config) checkStored(row txnstate.StoredCall, call *rkcyv1.Transaction) error {
	if err := checkWire(call); err != nil {
		return err
	}
	if s := call.GetScheduled(); s.GetKey() != row.Key || s.GetName() != row.Name || txnstate.OrderOf(call) != row.Order {
		// The columns decide when a row is loaded, so they must agree with its contents.
		return fmt.Errorf("its row describes another call, %q of instance %q", s.GetName(), s.GetKey())
	}
	if len(row.Txn) > cfg.limits.record { // the limit has been lowered since, so the brokers could refuse its state record
		return fmt.Errorf("it has %d bytes, which is too large for kafka.max_message_bytes; raise that again", len(row.Txn))
	}
	return txnstate.CheckVisit(txnstate.HolderOf(call))
}

// cancelStored makes p look for a stored call with the id from a cancel request. A new owner does not repeat that, so the
// operator must. The call cannot start while the request is in force.
func (p *partition) cancelStored(id txn.ID) {
	c := &p.calls
	mayBeStored := txnstate.WasScheduled(id) && p.hasStoredCalls()
	// The limit bounds the memory, and the queries, that cancel requests can cause.
	if mayBeStored && len(c.cancelled) < pageCalls && !slices.Contains(c.cancelled, id) {
		c.cancelled = append(c.cancelled, id)
	}
}

// lateGrace is the time for which a stored call may be overdue, without any progress, before that is reported.
const lateGrace = 10 * time.Second

// lateCalls returns the condition of a partition that is not loading its due calls.
func (env *environment) lateCalls(p *partition) (Condition, bool) {
	c, cursor := &p.calls, p.timers.Cursor()
	moving := cursor != c.observed
	c.observed = cursor
	if moving || cursor.DueMs > env.nowMs { // a flood of due calls is late too, but needs no operator while it moves
		return Condition{}, false
	}
	var cause, remedy string
	switch {
	case c.err != nil:
		cause = c.err.Error()
		remedy = "start the primary database and its storage workers; if one call cannot be loaded, correct the cause, " +
			"or delete its row from rkcy_scheduled"
	case p.instances.Applied() < c.barrier:
		cause = "the primary database is behind"
		remedy = "start or resume the primary database and its storage workers"
	case c.querying:
		cause = "the primary database is slow to answer"
		remedy = "check the latency of the primary database"
	default:
		cause = "the partition's memory for calls is full of earlier ones"
		remedy = "find out why those are slow or do not end; \"txn list\" shows them"
	}
	return Condition{
		Partition: p.tp, Kind: health.ScheduledCallsLate, Grace: lateGrace, Remedy: remedy,
		Cause: fmt.Sprintf("the scheduled calls of %s that have been due since %s run late, because they are only in the database: %s",
			p.concern.Name(), time.UnixMilli(cursor.DueMs).UTC().Format(time.RFC3339), cause),
	}, true
}
