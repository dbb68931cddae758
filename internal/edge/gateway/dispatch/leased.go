package dispatch

import (
	"context"

	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A LeasedReader returns what a transaction that reads an instance as the caller in ctx would return, but without an ID. If
// ok is false, that transaction has to run. See docs/design/reads.md#generated-reads.
type LeasedReader func(ctx context.Context, concern, key string) (_ txn.Result, ok bool)

// SetLeasedReader makes generated reads try read before their transaction. It must be called before the first call.
func (c *Calls) SetLeasedReader(read LeasedReader) {
	for _, m := range c.Methods {
		if _, generated := m.Impl.(rkcyimpl.Service); generated && m.crud == rkcyv1.Crud_READ {
			m.leased = read
		}
	}
}

// mayLease reports whether a call can do without a transaction. One that asks for its ID cannot.
func (r *RequestCtx) mayLease() bool { return r.Target.leased != nil && r.Submitted == nil }

// read is like calling l, but refuses a step that is more than a plain read. l may be nil.
func (l LeasedReader) read(ctx context.Context, step txn.Step) (_ txn.Result, ok bool) {
	plain := step.Command == txn.CommandRead && step.AsCaller && step.Precondition == nil
	if l == nil || !plain || txnctx.Explaining(ctx) || txnctx.RequestOf(ctx) != nil {
		return txn.Result{}, false
	}
	return l(ctx, step.Concern, step.Key)
}

// leasedKey is the context key of the LeasedReader that Runner tries first.
type leasedKey struct{}

// withLease returns the handler of r, which is call unless r may be leased. Interceptors are outside it, so their own reads
// remain transactions.
func (r *RequestCtx) withLease(call grpc.UnaryHandler) grpc.UnaryHandler {
	if !r.mayLease() {
		return call
	}
	return func(ctx context.Context, in any) (any, error) {
		return call(context.WithValue(ctx, leasedKey{}, r.Target.leased), in)
	}
}
