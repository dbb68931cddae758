package dispatch

import (
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// blame says who has caused an error.
type blame int

const (
	// blameOthers is for the mistakes of clients, and the rejections of the application and of its external services.
	blameOthers blame = iota
	// blameUnclear is for errors that an outage causes, but that a client can also provoke, for example with a short
	// deadline or with input on which a handler panics.
	blameUnclear
	blamePlatform
)

const (
	// deadlineMargin is the time before its deadline from which the deadline may explain any error of a call. It allows
	// for the clocks of other processes.
	deadlineMargin = time.Second
	// freshError is the age up to which an error is taken to be new.
	freshError = 5 * time.Second
)

// blameFor classifies the error of a call. hurried reports whether the call was canceled or close to its deadline.
func blameFor(err error, hurried bool) blame {
	interrupted := errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)
	e, ok := errors.AsType[*txn.Error](err)
	if !ok || e == nil {
		if interrupted {
			return blameUnclear
		}
		return blameOthers
	}
	details := e.Details
	if errdetail.Final(details) || details[errdetail.NotOwner] != "" {
		return blameOthers
	}
	// The error of a step comes from the application, unless its instance could not be loaded. A processor loads with a
	// timeout of its own, and gives the error an ID.
	ofStep := details[errdetail.Command] != "" || details[errdetail.Function] != ""
	var certain bool
	switch e.Code {
	case errcode.Unavailable:
		certain = !hurried && !interrupted
		if ofStep {
			certain = details[errdetail.ErrorID] != "" || details[errdetail.Backfill] != ""
		}
	case errcode.Internal, errcode.DataLoss: // these are stored with the idempotency key, so a client can repeat old ones
		id, invalid := txn.ParseID(details[errdetail.ErrorID])
		certain = (ofStep || !hurried) && invalid == nil && time.Since(id.Time()) < freshError
	case errcode.DeadlineExceeded, errcode.Cancelled, errcode.ResourceExhausted:
	default:
		return blameOthers
	}
	if certain {
		return blamePlatform
	}
	return blameUnclear
}

// failures turns the errors of methods into statuses. It counts the calls that have failed, or may have failed, because
// of the platform. See Status.
type failures struct {
	mapper    rpcstatus.Mapper
	admission *admission.Table

	mu              sync.Mutex
	failed, unclear uint64
	// method and err describe the latest call that is counted in failed.
	method string
	err    error
}

// fail counts the error of a call, and returns the status that its client receives.
func (f *failures) fail(ctx context.Context, r *RequestCtx, err error) *status.Status {
	hurried := ctx.Err() != nil || !r.Deadline.IsZero() && time.Until(r.Deadline) < deadlineMargin
	if budget.WaitOf(txn.AsError(err)) > 0 {
		f.admission.CountOverBudget(r.Client.Account)
	} else if b := blameFor(err, hurried); b != blameOthers && !r.Target.Subscription { // subscriptions end with errors in normal operation
		f.add(b, r.Target.Name, err)
	}
	if details := txn.AsError(err).Details; details[errdetail.Outcome] == errdetail.OutcomeKept && details[errdetail.TxnID] != "" {
		r.setHeader(TxnIDKey, details[errdetail.TxnID]) // the client's next read must reflect that write
	}
	return f.mapper.ClientStatus(ctx, r.Target.Name, err)
}

// guard, when deferred, turns a panic into a status.
func (f *failures) guard(r *RequestCtx, st **status.Status) {
	if p := recover(); p != nil {
		*st = f.mapper.Panicked(r.Conn.Ctx, r.Target.Name, p)
	}
}

func (f *failures) add(b blame, method string, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if b == blameUnclear {
		f.unclear++
		return
	}
	f.failed, f.method, f.err = f.failed+1, method, err
}

// report sets the fields of s that describe failures.
func (f *failures) report(s *Status) {
	f.mu.Lock()
	defer f.mu.Unlock()
	s.Failed, s.Unclear = f.failed, f.unclear
	if public, _ := txnstate.Redact(f.err); public != nil {
		s.LastFailure = f.method[1:] + ": " + public.Message
	}
}

// Status is a snapshot of a server's load.
type Status struct {
	// InFlight is the number of requests in progress.
	InFlight int
	// WebSockets is the number of open WebSockets.
	WebSockets int
	// Subscriptions is the number of open subscriptions.
	Subscriptions int
	// ReservedBytes is the memory for unsent responses, and for the requests of end users.
	ReservedBytes int
	// Shed counts the requests rejected because the edge was full, and the connections refused for lack of
	// open files.
	Shed uint64
	// Limited counts, for each entry of Config.Callers, the requests that its limits have rejected.
	Limited map[string]uint64
	// Failed counts the requests that have failed because of the platform. Unclear counts those whose error a client
	// could also have provoked, such as a timeout.
	Failed, Unclear uint64
	// LastFailure is the method and the error message of the latest request in Failed.
	LastFailure string
}
