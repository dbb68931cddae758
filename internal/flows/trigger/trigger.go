// Package trigger makes the requests that no client makes: those of schedules, and those for the records
// of other topics. See docs/design/schedules-and-sources.md.
package trigger

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// callOnce calls a method of this edge until it has an outcome that stays. begun is when
// somebody first called it with this idempotency key: once that is so long ago that the key may
// be forgotten, it is not called again.
func (r *Runner) callOnce(ctx context.Context, caller auth.Principal, asJSON bool, begun time.Time, e *edgev1.Envelope) (txnIDs string, err error) {
	for pause := time.Second; ; pause = min(2*pause, time.Minute) {
		// The last attempt must end within the window: by default, attempts take up to 1 h and start for 22 h.
		window := topology.IdempotencyWindow(r.State().Current.GetConfig())
		timeout := min(window/24, time.Hour)
		e.Timeout = durationpb.New(timeout)
		if r.Now().Sub(begun) > window-2*timeout {
			last := ""
			if err != nil {
				last = "; the last try: " + status.Convert(err).Message()
			}
			return txnIDs, gateway.StatusOf(txn.Errorf(errcode.DeadlineExceeded, "begun at %s, and nobody can say any more whether it took effect%s", begun.UTC().Format(time.RFC3339), last).
				With(errdetail.Outcome, errdetail.OutcomeUnknown)).Err()
		}
		again := false
		if txnIDs, again, err = r.Server.Call(ctx, caller, asJSON, e); err == nil || !again || ctx.Err() != nil {
			return txnIDs, err
		}
		r.Logger.Warn("a call is made again", "caller", caller.ID(), "method", e.GetMethod(), "pause", pause, "error", err)
		select {
		case <-ctx.Done():
			return txnIDs, err
		case <-time.After(pause):
		}
	}
}

// Runner calls the methods of one edge. All exported fields are required.
type Runner struct {
	Server *edge.Server
	Log    kafka.Config
	Names  topology.Names
	// State returns what the platform topic says now. Member is the id of this process in it.
	State          func() *registry.State
	Member         string
	SessionTimeout time.Duration
	Now            func() time.Time
	Logger         *slog.Logger

	stalls sync.Map // *source to *rkcyv1.Stall
}
