package txnctx

import "context"

// A QueryHook is called when a request is about to take a connection to the database for its own SQL. It returns the
// function to call once the connection is released.
type QueryHook func() (released func())

type queryHookKey struct{}

// WithQueryHook returns a context whose queries call hook.
func WithQueryHook(ctx context.Context, hook QueryHook) context.Context {
	return context.WithValue(ctx, queryHookKey{}, hook)
}

// BeginQuery calls the QueryHook of ctx, if there is one.
func BeginQuery(ctx context.Context) (released func()) {
	if hook, ok := ctx.Value(queryHookKey{}).(QueryHook); ok {
		return hook()
	}
	return func() {}
}
