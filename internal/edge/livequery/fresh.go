package livequery

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/stream"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file runs the queries that no change has outdated, and tells when a query cannot be refreshed. See
// docs/design/live-queries.md#stale-data.

// After a takeover, an edge spreads the runs of its queries over refreshSpacing for each, but at least over minSpread.
const refreshSpacing, minSpread = 10 * time.Millisecond, 5 * time.Second

// errFault means that a run has ended with a fault; see isFault.
var errFault = errors.New("the query's function is broken")

// isFault reports whether the failure of a run, which may be nil, is no decision of its function, such as a panic. It says
// nothing about the data, and the next run or the next release may not have it.
func isFault(failure error) bool {
	if failure == nil {
		return false
	}
	e := txn.AsError(failure)
	broken := e.Code == errcode.Internal || e.Code == errcode.Unimplemented || e.Code == errcode.DataLoss
	return broken && e.Details[errdetail.NoRetry] == "" && e.Details[txnstate.DetailNotLive] == ""
}

// failNewcomers passes a fault to the watchers that have asked for the given run. Their clients show it, and subscribe again.
// The other watchers keep their result. hub.mu must be held.
func (q *query) failNewcomers(fault error, run uint64) {
	for w := range q.newcomers {
		if w.joined < run {
			w.fail(fault)
		}
	}
}

// takeReports looks for takeovers among the records of the cut topic. A new release, or a rollback, runs a function only after
// its processor has taken partitions over.
func (h *Hub) takeReports(batch []logrecord.Record) {
	for i := range batch {
		report := &rkcyv1.CutReport{}
		if proto.Unmarshal(batch[i].Value, report) == nil && report.GetCutNumber() == 0 && report.GetCloses() {
			h.mu.Lock()
			close(h.takeover)
			h.takeover = make(chan struct{})
			h.mu.Unlock()
			return
		}
	}
}

// idle waits while the query is current. It invalidates the query if that expires first.
func (q *query) idle(ctx context.Context) {
	select {
	case <-q.takeover:
		spread := max(minSpread, time.Duration(q.hub.active.Load())*refreshSpacing)
		if at := time.Now().Add(rand.N(spread)); at.Before(q.expires) { //nolint:gosec // jitter needs no secure randomness
			q.expires = at
		}
		q.takeover = nil
	case <-time.After(time.Until(q.expires)):
		q.hub.mu.Lock()
		defer q.hub.mu.Unlock()
		q.invalidate()
	case <-q.wake:
	case <-ctx.Done():
	}
}

// Stale reports whether the watcher's query has been unable to run or to learn of changes for stream.StaleAfter, or would have
// to wait as long for its turn. The latter does not depend on whether it has to run, or a caller could fill its line to learn of
// hidden changes.
func (w *Watcher) Stale() bool {
	w.hub.mu.Lock()
	defer w.hub.mu.Unlock()
	q := w.query
	if q == nil {
		return false
	}
	for _, feed := range q.sources {
		if stream.Overdue(feed.Unconfirmed()) {
			return true
		}
	}
	return stream.Overdue(q.trying) || q.lane.overdue.any() || stream.Overdue(q.lane.queue.Since(w.account))
}

// overdueWaits counts the waits that have lasted for stream.StaleAfter. It is safe for concurrent use.
type overdueWaits struct{ count atomic.Int64 }

// begin starts a wait. The caller must call end once.
func (o *overdueWaits) begin() (end func()) {
	timer := time.AfterFunc(stream.StaleAfter, func() { o.count.Add(1) })
	return func() {
		if !timer.Stop() {
			o.count.Add(-1)
		}
	}
}

func (o *overdueWaits) any() bool { return o.count.Load() > 0 }
