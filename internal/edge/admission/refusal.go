package admission

import (
	"fmt"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// RetryDelay is the delay that an edge suggests before a retry, unless it knows better.
const RetryDelay = time.Second

// These are the kinds of refusals. Clients see all but the first in the detail "kind".
const (
	edgeFull    = "full"
	overBudget  = "budget"
	overMaximum = "concurrent"
	overShare   = "share"
	overRate    = "rate"
)

// refusal is the reason why work is not admitted. The zero value means that it is.
type refusal struct {
	kind     string
	limit    *platformv1.CallerLimit
	resource Resource
	has      int // how much of the resource the caller has
	shortage bool
	wait     time.Duration
}

// Full returns the refusal for a resource of which the edge has no more.
func (t *Table) Full(r Resource) *status.Status { return t.full[r] }

func fullStatus(r Resource, capacity int) *status.Status {
	d := r.describe()
	message := fmt.Sprintf("this edge has reached its limit of %d %s; try again later, or another edge", capacity, d.unit)
	return exhausted(d.reason, map[string]string{"resource": d.name}, RetryDelay, message)
}

// statusOf describes a refusal. It does not claim that nothing was done, because the response of a write can be refused.
func (t *Table) statusOf(who Caller, r refusal) *status.Status {
	switch r.kind {
	case edgeFull:
		return t.full[r.resource]
	case overBudget:
		e := budget.Exhausted(r.wait)
		return exhausted(errreason.CallerLimit, e.Details, budget.WaitOf(e), t.notes.Withhold(e.Message)) // only end users have a budget
	}
	d := r.resource.describe()
	details := map[string]string{"limit": r.limit.GetCaller(), "kind": r.kind, "resource": d.name}
	remedy := staffnote.New("the limit is set by entry %q of edge.callers in the platform file", r.limit.GetCaller())
	cause, wait := "", RetryDelay
	has := fmt.Sprintf("the caller has %d %s,", r.has, d.unit)
	if r.resource.isMemory() { // the amount can include data that the caller may not see
		has = fmt.Sprintf("the caller needs more %s than", d.unit)
	}
	switch {
	case r.kind == overRate:
		cause = fmt.Sprintf("the caller sends more than %d requests per second", r.limit.GetRate())
		wait = r.wait
	case r.kind == overMaximum:
		cause = has + " its maximum"
		remedy = ", or make plain calls, which need no call stream"
	case r.shortage:
		cause = has + " its share while the edge is short of memory"
		remedy = staffnote.New("the edge needs more memory, or fewer clients")
	default:
		cause = has + " its share of what other callers leave free"
	}
	message := cause + "; try again later" + remedy
	if who.isEndUser() {
		message = t.notes.Withhold(message)
		delete(details, "limit")
	}
	return exhausted(errreason.CallerLimit, details, wait, message)
}

func exhausted(reason string, details map[string]string, wait time.Duration, message string) *status.Status {
	st, _ := status.New(codes.ResourceExhausted, message).WithDetails( // fails only for invalid UTF-8, which no part has
		&errdetails.ErrorInfo{Reason: reason, Domain: errreason.Domain, Metadata: details},
		&errdetails.RetryInfo{RetryDelay: durationpb.New(wait)})
	return st
}
