package processor

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// poller fetches the process records of a worker on a separate goroutine, because a poll
// cannot wait for records and for Go channels at the same time. It polls only on request.
type poller struct {
	member *member

	// requests carries poll requests to the polling goroutine.
	requests chan pollRequest
	// results carries the outcome of each poll to the worker goroutine.
	results chan pollResult

	// The remaining fields are written only by the worker goroutine.

	// busy is true from the time a poll is requested until its result is taken.
	busy bool
	// stale is set if the engine was replaced during the poll, whose records must then be dropped.
	stale bool
	// lagging is set if the last poll was full, so the log may have more records.
	lagging bool
	// cancel ends the poll in progress if it is a long one, and is otherwise nil.
	cancel context.CancelFunc
}

// longPollWait is the timeout of a poll for which nothing else waits.
const longPollWait = time.Second

// restorePollWait replaces longPollWait during a takeover. A restored partition is adopted only between two polls.
const restorePollWait = 5 * time.Millisecond

// pollRequest holds the arguments of one poll.
type pollRequest struct {
	ctx context.Context //nolint:containedctx // the poll runs on another goroutine than its caller
	// maximum is the number of records at which the poll returns.
	maximum int
	// wait is the longest wait for the first record.
	wait time.Duration
}

// pollResult is the outcome of one poll.
type pollResult struct {
	records []logrecord.Record
	// more is set if the poll returned as many records as requested.
	more bool
	err  error
}

func newPoller(m *member) *poller {
	return &poller{member: m, requests: make(chan pollRequest, 1), results: make(chan pollResult, 1)}
}

// run serves poll requests until close is called.
func (p *poller) run() {
	for r := range p.requests {
		records, err := p.member.input.Poll(r.ctx, r.maximum, r.wait)
		p.results <- pollResult{records, len(records) >= r.maximum, err}
	}
}

// request starts a poll for at most maximum records. The worker must receive the result from
// p.results and pass it to take. restoring is set if the worker is taking partitions over.
func (p *poller) request(maximum int, restoring bool) {
	r := pollRequest{ctx: context.Background(), maximum: maximum}
	switch {
	case p.lagging:
		r.wait = 0 // do not block: after a full poll, the worker accepts no submissions until the next poll returns
	case restoring:
		r.wait = restorePollWait
	default:
		r.wait = longPollWait
		r.ctx, p.cancel = context.WithCancel(r.ctx)
	}
	p.busy, p.stale = true, false
	p.requests <- r
}

// interrupt makes a long poll return at once.
func (p *poller) interrupt() {
	if p.cancel != nil {
		p.cancel()
		p.cancel = nil
	}
}

// take completes a request and returns its records, or none if they are stale.
func (p *poller) take(got pollResult) ([]logrecord.Record, error) {
	p.interrupt() // releases the context of a long poll
	p.busy, p.lagging = false, got.more
	if p.stale { // they were fetched for the previous engine; its successor fetches them again from its checkpoint
		return nil, got.err
	}
	return got.records, got.err
}

// close makes run return.
func (p *poller) close() {
	p.interrupt()
	close(p.requests)
}
