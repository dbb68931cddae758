// Package txnctx carries what a request says about its transactions in a context: caller, idempotency key
// and trace. It imports only the wire format.
package txnctx

import (
	"context"
	"sync"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

type requestInContext struct{}

// asked is what the history tells of who asked for a transaction.
type asked struct{ method, caller string }

// WithRequest makes the transactions that are run with the returned context the work of a
// request: of a method, by its short name, and of a caller, "" if it is not known. People find
// them by that once they have ended.
func WithRequest(ctx context.Context, method, caller string) context.Context {
	return context.WithValue(ctx, requestInContext{}, asked{method, caller})
}

// NoteRequest writes the method and the caller of WithRequest into a transaction.
func NoteRequest(ctx context.Context, t *rkcyv1.Transaction) {
	if r, ok := ctx.Value(requestInContext{}).(asked); ok {
		t.Request, t.Caller = r.method, r.caller
	}
}

type explainInContext struct{}

// Explanation has the plans of the transactions that a request has run so far.
type Explanation struct {
	sync.Mutex
	Plans []string
}

// WithExplanation returns a context in which plans are collected.
func WithExplanation(ctx context.Context) context.Context {
	return context.WithValue(ctx, explainInContext{}, &Explanation{})
}

// ExplanationOf returns where the plans are collected; nil if transactions are to run.
func ExplanationOf(ctx context.Context) *Explanation {
	e, _ := ctx.Value(explainInContext{}).(*Explanation)
	return e
}

// Explaining reports whether ctx is of WithExplain.
func Explaining(ctx context.Context) bool { return ExplanationOf(ctx) != nil }
