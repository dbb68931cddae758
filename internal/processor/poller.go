package processor

import (
	"context"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
)

// poller fetches the process records of a worker on a separate goroutine, because the client
// library cannot wait for records and for Go channels at the same time. It polls only on request,
// and forwards rebalance callbacks to the worker goroutine.
type poller struct {
	worker *worker
	group  *kafka.Group

	// requests carries poll requests to the polling goroutine. Each value is the maximum number of
	// records to return.
	requests chan int
	// results carries the outcome of each poll to the worker goroutine.
	results chan pollResult
	// callbacks carries rebalance callbacks to the worker goroutine.
	callbacks chan func()

	// The remaining fields are written only by the worker goroutine.

	// busy is true from the time a poll is requested until its result is taken.
	busy bool
	// stale is set if the engine was replaced during the poll, whose records must then be dropped.
	stale bool
	// closed is set once polling has stopped.
	closed bool
	// lagging is set if the last poll was full, so the log may have more records.
	lagging bool
}

// pollResult is the outcome of one poll.
type pollResult struct {
	records []record.Record
	// more is set if the poll returned as many records as requested.
	more bool
	err  error
}

func newPoller(w *worker) *poller {
	return &poller{worker: w, requests: make(chan int, 1), results: make(chan pollResult, 1), callbacks: make(chan func())}
}

// run serves poll requests until close is called.
func (p *poller) run(ctx context.Context) {
	wait := pollWait
	for maximum := range p.requests {
		records, err := p.group.Poll(ctx, maximum, wait)
		more := len(records) >= maximum
		if wait = pollWait; more {
			wait = 0 // do not block: after a full poll, the worker accepts no submissions until the next poll returns
		}
		p.results <- pollResult{records, more, err}
	}
}

// request starts a poll for at most maximum records. The worker must receive the result from
// p.results and pass it to take.
func (p *poller) request(maximum int) {
	p.busy, p.stale = true, false
	p.requests <- maximum
}

// take completes a request and returns its records, or none if they are stale.
func (p *poller) take(got pollResult) ([]record.Record, error) {
	p.busy, p.lagging = false, got.more
	if p.stale {
		return nil, got.err
	}
	return got.records, got.err
}

// close stops polling. It waits for the poll in progress and runs its rebalance callbacks.
func (p *poller) close() {
	close(p.requests)
	for p.busy {
		select {
		case <-p.results:
			p.busy = false
		case f := <-p.callbacks:
			f()
		}
	}
	p.closed = true
}

// onWorker runs f on the worker goroutine and waits for it. After close, callbacks already arrive
// on that goroutine, so f is called directly.
func (p *poller) onWorker(f func()) {
	if p.closed {
		f()
		return
	}
	done := make(chan struct{})
	p.callbacks <- func() {
		defer close(done)
		f()
	}
	<-done
}

// Assigned implements kafka.Listener.
func (p *poller) Assigned(tps []record.TopicPartition) {
	p.onWorker(func() { p.worker.onAssigned(tps) })
}

// Revoked implements kafka.Listener.
func (p *poller) Revoked(tps []record.TopicPartition, lost bool) {
	p.onWorker(func() { p.worker.onRevoked(tps, lost) })
}
