package meter

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Hooks lets a caller take part in a run. Each field may be nil.
type Hooks struct {
	// Configure changes the configuration of each engine.
	Configure func(*engine.Config)
	// Started is called with each engine before its first request.
	Started func(*engine.Engine)
	// Committed is called with each batch of the whole run. The batch's memory is reused afterwards.
	Committed func(*engine.Batch)
	// Begin and End are called around the measured part, which has only the work of the workers.
	Begin, End func()
}

// Run runs a workload, and returns the number of transactions in its measured part. It fails unless all transactions end
// as the workload intends, and the measured ones load only what it intends.
func Run(w *Workload, hooks Hooks) (transactions int, _ error) {
	routes := &router{coordinator: w.Concerns[0].Name}
	c, err := newCluster(w, routes, hooks.Configure)
	if err != nil {
		return 0, err
	}
	if hooks.Started != nil {
		for _, worker := range c.workers {
			hooks.Started(worker.engine)
		}
	}
	r := &run{workload: w, hooks: hooks, edge: newEdge(routes, w.Tunnel), cluster: c}
	for _, request := range w.Setup {
		if err := r.runChecked([]Request{request}, 0); err != nil {
			return 0, fmt.Errorf("setup: %s: %w", request.Step, err)
		}
	}
	for range cmp.Or(w.WarmUp, warmUpBatches) {
		if err := r.runChecked(r.nextRequests(), w.Refusal); err != nil {
			return 0, fmt.Errorf("warm-up: %w", err)
		}
	}
	batches := cmp.Or(w.Measured, measuredBatches)
	if err := r.measure(batches); err != nil {
		return 0, fmt.Errorf("measured part: %w", err)
	}
	return batches * w.BatchSize, nil
}

// run is the state of Run.
type run struct {
	workload *Workload
	hooks    Hooks
	edge     *edge
	cluster  *cluster
	// arrivals counts the results of prepare.
	arrivals int
}

func (r *run) nextRequests() []Request {
	requests := make([]Request, r.workload.BatchSize)
	for i := range requests {
		requests[i] = r.workload.Next()
	}
	return requests
}

// prepare does the work of the edge.
func (r *run) prepare(requests []Request) (*arrival, error) {
	workers := len(r.cluster.workers)
	a := &arrival{number: r.arrivals, now: timeOf(r.arrivals), submissions: make([][]*engine.Submission, workers)}
	r.arrivals++
	submissions, err := r.edge.submit(requests, a.now)
	for _, s := range submissions {
		i := workerOf(s.Record.Partition, workers)
		a.submissions[i] = append(a.submissions[i], s)
	}
	return a, err
}

// runChecked runs requests, and fails unless the reply to each has the given code.
func (r *run) runChecked(requests []Request, want errcode.Code) error {
	a, err := r.prepare(requests)
	if err != nil {
		return err
	}
	var replies []txnstate.Reply
	err = r.cluster.run(a, func(b *engine.Batch) {
		replies = append(replies, b.Replies...)
		if r.hooks.Committed != nil {
			r.hooks.Committed(b)
		}
	})
	if err != nil {
		return err
	}
	if len(replies) != len(requests) {
		return fmt.Errorf("%d requests have %d replies", len(requests), len(replies))
	}
	for _, reply := range replies {
		if err := checkReply(reply, want); err != nil {
			return err
		}
	}
	return nil
}

func checkReply(reply txnstate.Reply, want errcode.Code) error {
	response := &rkcyv1.Response{}
	if err := codec.Unmarshal(reply.Value, response); err != nil {
		return err
	}
	switch failure := response.GetError(); {
	case failure.GetCode() == want:
		return nil
	case failure == nil:
		return fmt.Errorf("a transaction has committed, but should fail with %v", want)
	default:
		return fmt.Errorf("a transaction has failed: %w", txnstate.ErrorFromProto(failure))
	}
}

// measure runs the measured part. Decoding the replies would add to the count, so it checks the engines' statistics.
func (r *run) measure(batches int) error {
	arrivals := make([]*arrival, batches)
	for i := range arrivals {
		a, err := r.prepare(r.nextRequests())
		if err != nil {
			return err
		}
		arrivals[i] = a
	}
	before := r.tally()
	if r.hooks.Begin != nil {
		r.hooks.Begin()
	}
	for _, a := range arrivals {
		if err := r.cluster.run(a, r.hooks.Committed); err != nil {
			return err
		}
	}
	if r.hooks.End != nil {
		r.hooks.End()
	}
	after := r.tally()

	requests := batches * r.workload.BatchSize
	return errors.Join(
		expect("replies", after.replies-before.replies, requests),
		expect("transactions that have ended as intended", after.intended-before.intended, requests),
		expect("rows loaded", after.rows-before.rows, requests*r.workload.Misses),
		expect("other queries of the database", after.otherQueries-before.otherQueries, 0),
		expect("messages through the log", after.logged-before.logged, 0),
		expect("restarts after a conflict", after.restarts-before.restarts, 0),
	)
}

// tally counts what has happened since the start of a run.
type tally struct {
	replies, intended, rows, otherQueries, logged, restarts int
}

func (r *run) tally() tally {
	c := r.cluster
	t := tally{replies: c.replies, rows: c.database.rows, otherQueries: c.database.otherQueries, logged: c.logged}
	for _, w := range c.workers {
		stats := w.engine.Status().Stats
		t.intended += int(stats.Ended[r.workload.Refusal])
		t.restarts += int(stats.Restarts)
	}
	return t
}

func expect(what string, got, want int) error {
	if got != want {
		return fmt.Errorf("%s: %d, want %d", what, got, want)
	}
	return nil
}
