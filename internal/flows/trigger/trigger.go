// Package trigger calls the methods of an edge when a schedule is due or a record arrives from a
// source. A source is a Kafka topic that another system writes. See
// docs/design/flows.md#schedules.
package trigger

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/internal/flows/jobrun"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// callOnce calls a method of this edge, and retries until the outcome is final. firstAttempt is
// when any edge first used the request's idempotency key. Once the key may have expired, callOnce
// gives up with an unknown outcome.
func (r *Runner) callOnce(
	ctx context.Context, caller auth.Principal, asJSON bool, firstAttempt time.Time, e *edgev1.Envelope,
) (txnIDs string, err error) {
	inDoubt := false // an earlier attempt may have taken effect
	backoff := supervise.Backoff{Min: time.Second, Max: time.Minute}
	for {
		// The last attempt must end before the idempotency key expires. With the default window of
		// 24 h, each attempt may take up to 1 h, and no attempt starts after 22 h.
		window := topology.IdempotencyWindow(r.State().Current.GetConfig())
		timeout := min(window/24, time.Hour)
		e.Timeout = durationpb.New(timeout)
		if r.Now().Sub(firstAttempt) > window-2*timeout {
			last := ""
			if err != nil {
				last = "; last error: " + status.Convert(err).Message()
			}
			return txnIDs, rpcstatus.Of(txn.Errorf(errcode.DeadlineExceeded,
				"the request was first submitted at %s and its idempotency key may have expired, so its outcome is unknown%s",
				firstAttempt.UTC().Format(time.RFC3339), last).
				With(errdetail.Outcome, errdetail.OutcomeUnknown)).Err()
		}
		retryable := false
		txnIDs, retryable, err = r.Server.Call(ctx, caller, asJSON, e)
		st := status.Convert(err)
		inDoubt = outcome.IsUnknown(st) || inDoubt && !outcome.IsRecorded(st)
		if err != nil && inDoubt {
			err = outcome.Unknown(st).Err()
		}
		if err == nil || !retryable || ctx.Err() != nil {
			return txnIDs, err
		}
		r.retries.Add(1)
		pause := backoff.Next()
		r.Logger.Warn("retrying a request", "caller", caller.ID(), "method", e.GetMethod(), "pause", pause, "error", err)
		if supervise.Sleep(ctx, pause) != nil {
			return txnIDs, err
		}
	}
}

// Runner calls the methods of one edge. All exported fields are required.
type Runner struct {
	Server *gateway.Gateway
	Log    kafka.Config
	Names  topology.Names
	// Jobs holds the application's jobs by name, and Transactions runs the transactions that start them.
	Jobs         map[string]*jobrun.Job
	Transactions txn.Runner
	// State returns the latest state of the platform topic.
	State func() *registry.State
	// CutNumber returns the highest cut number in the responses that Server has received.
	CutNumber func() uint64
	// Member is the ID of this process in the platform topic.
	Member         string
	SessionTimeout time.Duration
	Now            func() time.Time
	Logger         *slog.Logger

	stalls sync.Map // maps each stalled *source to its *rkcyv1.Problem
	// retries counts the attempts that callOnce has repeated, and deadLetters the records that sources have given up.
	retries, deadLetters atomic.Uint64
}

// Failures returns the numbers of retried requests and of dead letters so far. r may be nil.
func (r *Runner) Failures() (retries, deadLetters uint64) {
	if r == nil {
		return 0, 0
	}
	return r.retries.Load(), r.deadLetters.Load()
}
