// Package txnctx carries what a request says about its transactions in a context: caller, idempotency key
// and trace. It imports only the wire format.
package txnctx

import (
	"context"
	"crypto/sha256"
	"fmt"
	"sync"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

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

// idempotency is what a context says of the request that it belongs to.
type idempotency struct {
	key         string
	fingerprint []byte
	runs        atomic.Uint32
}

type idempotencyInContext struct{}

// WithKey gives a request an idempotency key that has been checked.
func WithKey(ctx context.Context, key string, fingerprint []byte) context.Context {
	return context.WithValue(ctx, idempotencyInContext{}, &idempotency{key: key, fingerprint: fingerprint})
}

// WithoutIdempotency makes the transactions that are run with the returned context
// no part of the request that ctx belongs to. It is for reads that run at once: they
// have no order in which a repeat could find its results again.
func WithoutIdempotency(ctx context.Context) context.Context {
	return context.WithValue(ctx, idempotencyInContext{}, nil)
}

// ClaimOf returns the entry that a transaction run with ctx makes or finds; nil
// if it is not idempotent. The second transaction of a request has a key of its
// own.
func ClaimOf(ctx context.Context, t *rkcyv1.Transaction) (*rkcyv1.Idempotency, error) {
	from, ok := ctx.Value(idempotencyInContext{}).(*idempotency)
	if !ok || Explaining(ctx) {
		return nil, nil //nolint:nilnil // not idempotent
	}
	key := from.key
	if n := from.runs.Add(1); n > 1 {
		key = fmt.Sprintf("%s#%d", key, n)
	}
	fingerprint := from.fingerprint
	if fingerprint == nil {
		h := sha256.New()
		for _, s := range t.GetSteps() {
			raw, err := proto.MarshalOptions{Deterministic: true}.Marshal(s)
			if err != nil {
				return nil, err
			}
			h.Write(raw)
		}
		fingerprint = h.Sum(nil)
	}
	return &rkcyv1.Idempotency{Key: key, Fingerprint: fingerprint}, nil
}
