// Package inbox runs the commands that programs insert into the table rkcy_inbox of the primary
// database, and writes their outcomes back.
//
// Rows with the same transaction ID run as one transaction. That ID is also the idempotency key, so a
// transaction whose outcome is unknown can run again in the next round. Transactions that share an
// instance run in the order of their rows.
package inbox

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/function"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/storage/sink"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

const (
	// pollInterval is the interval between queries while the inbox is empty.
	pollInterval = 250 * time.Millisecond
	// roundTimeout limits a round, which is one cycle of reading rows from the inbox, running their
	// transactions and writing the outcomes back. A round starts transactions for at most this long, and waits
	// at most this long for each of them. The next round resumes the unfinished transactions.
	roundTimeout = time.Second
	// maxConcurrent limits the transactions that run at once.
	maxConcurrent = 100
)

// Client submits transactions; see txnclient.Client.
type Client interface {
	// TryFor runs a transaction. The result is nil if it has not finished after wait.
	TryFor(ctx context.Context, step txn.Step, wait time.Duration) (*txn.Result, error)
}

// Config configures an inbox. All fields are required.
type Config struct {
	// Table is the inbox of the primary database.
	Table sink.Inbox
	// Concerns are the Concerns whose commands may be requested.
	Concerns []concern.Definition
	// Connect returns the client. It is called when the first command arrives, and again after an
	// error. Its context is derived from that of Run.
	Connect func(context.Context) (Client, error)
	// Paused reports whether an operator has paused writes to the database.
	Paused func() bool
	// IdempotencyWindow returns how long the platform remembers an idempotency key.
	IdempotencyWindow func() time.Duration
	Logger            *slog.Logger
}

type inbox struct {
	cfg    Config
	client Client // nil until the first command arrives
}

// Run serves the inbox until ctx is done.
func Run(ctx context.Context, cfg Config) {
	ctx = txnctx.WithRequest(ctx, "inbox", "")
	in := &inbox{cfg: cfg}
	for ctx.Err() == nil {
		if !cfg.Paused() && in.poll(ctx) > 0 {
			continue
		}
		_ = supervise.Sleep(ctx, pollInterval)
	}
}

// poll runs one round: it reads requests from the inbox table, runs them, and writes their outcomes back. It
// returns the number of requests that it finished.
func (in *inbox) poll(ctx context.Context) int {
	finished, err := in.cfg.Table.Serve(ctx, func(round context.Context, requests []sink.InboxRequest) []sink.InboxResponse {
		if in.client == nil {
			client, err := in.cfg.Connect(ctx)
			if err != nil {
				in.cfg.Logger.Warn("cannot submit inbox commands yet", "error", err)
				return nil
			}
			in.client = client
		}
		return in.runRound(round, requests)
	})
	if err != nil && ctx.Err() == nil {
		in.cfg.Logger.Debug("cannot read the inbox", "error", err)
	}
	return finished
}

// task is one transaction of a round.
type task struct {
	requests []sink.InboxRequest
	// predecessors holds, for each instance that this task uses, the most recent earlier task that
	// uses it too.
	predecessors []*task
	// done is closed when the task has finished or was skipped.
	done chan struct{}
	// final is true if the outcome is known. It may be read once done is closed.
	final bool
}

// plan groups requests into tasks, in the order of their first requests.
func plan(requests []sink.InboxRequest) (tasks []*task) {
	byID := map[string]*task{}
	for _, r := range requests {
		t := byID[r.Transaction]
		if t == nil {
			t = &task{done: make(chan struct{})}
			byID[r.Transaction], tasks = t, append(tasks, t)
		}
		t.requests = append(t.requests, r)
	}
	last := map[string]*task{}
	for _, t := range tasks {
		for _, r := range t.requests {
			instance := r.Concern + "/" + r.Key
			if previous := last[instance]; previous != nil && previous != t {
				t.predecessors = append(t.predecessors, previous)
			}
			last[instance] = t
		}
	}
	return tasks
}

// runRound runs requests concurrently, except that a transaction starts only after the outcomes of
// its predecessors are known.
func (in *inbox) runRound(ctx context.Context, requests []sink.InboxRequest) (answers []sink.InboxResponse) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	permits := make(chan struct{}, maxConcurrent)
	deadline := time.Now().Add(roundTimeout)
	for _, t := range plan(requests) {
		wg.Go(func() {
			defer close(t.done)
			blocked := false
			for _, p := range t.predecessors {
				<-p.done
				blocked = blocked || !p.final
			}
			permits <- struct{}{}
			defer func() { <-permits }()
			var out []sink.InboxResponse
			if blocked || time.Now().After(deadline) {
				out = postpone(t.requests)
			} else {
				out = in.runTransaction(ctx, t.requests)
				t.final = len(out) > 0 && out[0].Code != ""
			}
			mu.Lock()
			defer mu.Unlock()
			answers = append(answers, out...)
		})
	}
	wg.Wait()
	return answers
}

// postpone returns responses without a code, which record that the requests have had no effect and
// must run later. It omits the requests that an earlier round started, because they may already
// have taken effect.
func postpone(requests []sink.InboxRequest) (out []sink.InboxResponse) {
	for _, r := range requests {
		if r.Begun.IsZero() {
			out = append(out, sink.InboxResponse{Number: r.Number})
		}
	}
	return out
}

// runTransaction runs requests as one transaction. It returns no responses if the outcome is not
// known yet.
func (in *inbox) runTransaction(ctx context.Context, requests []sink.InboxRequest) []sink.InboxResponse {
	// Stop retrying shortly before the idempotency key expires. The margin allows for the time that the
	// transaction takes to reach the partition that checks its key.
	window := in.cfg.IdempotencyWindow()
	if start := requests[0].Begun; !start.IsZero() && time.Since(start) > window-window/24 {
		return in.fail(requests, txn.Errorf(errcode.DeadlineExceeded,
			"the command was started at %s and its idempotency key may have expired, so its outcome is unknown; "+
				"check the instance before you repeat it",
			start.UTC().Format(time.RFC3339)).With(errdetail.Outcome, errdetail.OutcomeUnknown))
	}
	steps, untyped := make([]txn.TypedStep[proto.Message], len(requests)), make([]txn.Step, len(requests))
	for i, r := range requests {
		step, err := newStep(in.cfg.Concerns, r)
		if err != nil {
			return in.reject(requests, err)
		}
		steps[i], untyped[i] = step, step.Step
	}
	keyed, err := txn.WithIdempotency(ctx, "inbox:"+requests[0].Transaction, nil)
	if err != nil {
		return in.fail(requests, err)
	}
	list := function.List(untyped...)
	result, err := in.client.TryFor(keyed, list.Step, roundTimeout)
	switch {
	case ctx.Err() != nil, err == nil && result == nil,
		err != nil && txn.AsError(err).Details[errdetail.Outcome] == errdetail.OutcomeUnknown:
		return nil
	case err != nil && retryable(txn.AsError(err)):
		return postpone(requests)
	case err != nil:
		return in.reject(requests, err)
	}
	results, err := list.Result(result)
	if err != nil || len(results.GetResults()) != len(requests) {
		return in.fail(requests, txn.Errorf(errcode.Internal,
			"transaction %v took effect, but its response is not a list of %d results", result.ID, len(requests)))
	}
	out := make([]sink.InboxResponse, len(requests))
	for i, r := range requests {
		out[i] = sink.InboxResponse{Number: r.Number, Code: "OK"}
		m, err := steps[i].Result(&txn.Result{Value: results.GetResults()[i].GetValue()})
		if err == nil {
			out[i].Result, err = protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}.Marshal(m)
		}
		if err != nil { // the transaction has committed, so the code stays OK
			out[i].Error = err.Error()
		}
	}
	return out
}

// reject is like fail for the error of one attempt. Unless it comes from the transaction, it says nothing about an
// attempt in an earlier round.
func (in *inbox) reject(requests []sink.InboxRequest, err error) []sink.InboxResponse {
	if e := txn.AsError(err); !requests[0].Begun.IsZero() && e.Details[errdetail.TxnID] == "" {
		err = txn.Errorf(e.Code, "%s; the command was started earlier, so its outcome is unknown", e.Message)
	}
	return in.fail(requests, err)
}

// fail returns a response with err for every request. The details of an internal error are only
// logged.
func (in *inbox) fail(requests []sink.InboxRequest, err error) []sink.InboxResponse {
	public, id := protocol.Redact(err)
	if id != "" {
		in.cfg.Logger.Error("an inbox command failed", errdetail.ErrorID, id, "error", err)
	}
	out := make([]sink.InboxResponse, len(requests))
	for i, r := range requests {
		out[i] = sink.InboxResponse{Number: r.Number, Code: errcode.Name(public.Code), Error: public.Error()}
	}
	return out
}

// retryable reports whether a transaction that failed without effect may succeed later.
func retryable(err *txn.Error) bool {
	if errdetail.Final(err.Details) {
		return false
	}
	switch err.Code {
	case errcode.Unavailable, errcode.Aborted, errcode.DeadlineExceeded:
		return true
	case errcode.ResourceExhausted:
		return err.Details[errdetail.LimitBytes] == "" // a retry cannot get past a size limit
	default:
		return false
	}
}
