package dispatch

import (
	"context"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A DirectReader returns the outcome that the built-in read in step would have for the caller in ctx. If served is false,
// its transaction has to run. See docs/design/reads.md#applying-the-rule.
type DirectReader func(ctx context.Context, step txn.Step) (_ txn.Result, served bool, _ error)

// directReaderOf returns the DirectReader that a method tries before its transaction, or nil.
func (c Config) directReaderOf(m *Method) DirectReader {
	if m.gen != nil && m.crud == rkcyv1.Crud_READ {
		return c.Direct
	}
	return nil
}

// mayLease reports whether a call can do without a transaction. One that asks for its ID cannot.
func (r *RequestCtx) mayLease() bool { return r.Target.leased != nil && r.Submitted == nil }

// read is like calling l, but refuses a step that is more than a plain read. l may be nil.
func (l DirectReader) read(ctx context.Context, step txn.Step) (_ txn.Result, served bool, _ error) {
	plain := step.Command == txn.CommandRead && step.AsCaller && step.Precondition == nil
	if l == nil || !plain || txnctx.Explaining(ctx) || txnctx.RequestOf(ctx) != nil {
		return txn.Result{}, false, nil
	}
	return l(ctx, step)
}
