package processor

import (
	"context"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
)

// poller reads the process partitions of a worker on a goroutine of its own, since the client
// library cannot wait for records and for anything else at once. It reads when it is asked to.
// What the group tells its member is done on the worker's goroutine.
type poller struct {
	worker    *worker
	group     *kafka.Group
	requests  chan int // at most how many records
	results   chan pollResult
	callbacks chan func()
	// Of the worker: busy until it has taken what it has asked for; stale if that is of no use.
	busy, stale bool
	closed      bool
	// behind: the last poll was full, so the log may have more.
	lagging bool
}

type pollResult struct {
	records []record.Record
	more    bool
	err     error
}

func newPoller(w *worker) *poller {
	return &poller{worker: w, requests: make(chan int, 1), results: make(chan pollResult, 1), callbacks: make(chan func())}
}

func (p *poller) run(ctx context.Context) {
	wait := pollWait
	for maximum := range p.requests {
		records, err := p.group.Poll(ctx, maximum, wait)
		more := len(records) >= maximum
		if wait = pollWait; more {
			wait = 0 // submissions wait for the next poll
		}
		p.results <- pollResult{records, more, err}
	}
}

// request asks for records. They come by given, to be passed through take.
func (p *poller) request(maximum int) {
	p.busy, p.stale = true, false
	p.requests <- maximum
}

// take returns the records that count.
func (p *poller) take(got pollResult) ([]record.Record, error) {
	p.busy, p.lagging = false, got.more
	if p.stale {
		return nil, got.err
	}
	return got.records, got.err
}

// close returns once nothing is read any more.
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

// onWorker runs f on the worker's goroutine, which is the caller's once nothing is read any more.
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
