// Package txnctx stores the attributes of a request that apply to its transactions in a context:
// the caller, the idempotency key and the trace. It must not import package txn.
package txnctx

import (
	"context"
	"sync"
)

type originKey struct{}

// origin identifies the request that submitted a transaction. It is recorded in the history.
type origin struct{ method, caller string }

// WithRequest returns a context whose transactions are attributed to a request. method is the short
// name of the API method, and caller is empty if unknown. The history can be searched by both.
func WithRequest(ctx context.Context, method, caller string) context.Context {
	return context.WithValue(ctx, originKey{}, origin{method, caller})
}

// Caller is txn.Caller, which this package cannot import.
type Caller struct {
	ID, Name, Tenant, Role string
	EndUser                bool
}

// AnonymousID is the ID of every caller who has not signed in. Any other ID contains a colon.
const AnonymousID = "anonymous"

// KindSchedule is what precedes the colon in the ID of a schedule of the platform file.
const KindSchedule = "schedule"

type callerKey struct{}

// WithCaller returns a context whose transactions have an authenticated caller.
func WithCaller(ctx context.Context, c Caller) context.Context {
	return context.WithValue(ctx, callerKey{}, c)
}

// CallerOf returns the caller given to WithCaller, or the zero Caller.
func CallerOf(ctx context.Context) Caller {
	c, _ := ctx.Value(callerKey{}).(Caller)
	return c
}

// OriginOf returns the method and the caller given to WithRequest.
func OriginOf(ctx context.Context) (method, caller string) {
	r, _ := ctx.Value(originKey{}).(origin)
	return r.method, r.caller
}

type explanationKey struct{}

// Explanation collects the plans of a request's transactions.
type Explanation struct {
	sync.Mutex
	Plans []string
}

// WithExplanation returns a context in which a runner describes a transaction instead of committing it. The transaction
// runs and is rolled back. Its calls and their results are returned as an error with errcode.Aborted and the detail
// errdetail.Plan set to "explained". A saga runs no step, so its description ends at the first result that it needs.
//
// Read-only transactions return their results, because the caller may need them to build its next transaction. Their
// descriptions are saved, and precede that of the transaction that writes in the message of its error.
func WithExplanation(ctx context.Context) context.Context {
	return context.WithValue(ctx, explanationKey{}, &Explanation{})
}

// ExplanationOf returns the Explanation in ctx, or nil if transactions should run normally.
func ExplanationOf(ctx context.Context) *Explanation {
	e, _ := ctx.Value(explanationKey{}).(*Explanation)
	return e
}

// Explaining reports whether ctx comes from WithExplanation.
func Explaining(ctx context.Context) bool { return ExplanationOf(ctx) != nil }
