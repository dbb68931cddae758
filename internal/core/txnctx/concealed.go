package txnctx

import "context"

// ConcealedFunc receives the whole message of an error of which an end user gets only a part. It must not block.
type ConcealedFunc func(message string)

type concealedKey struct{}

// WithConcealedFunc returns a context whose transactions pass their concealed errors to f.
func WithConcealedFunc(ctx context.Context, f ConcealedFunc) context.Context {
	return context.WithValue(ctx, concealedKey{}, f)
}

// ConcealedFuncOf returns the argument of WithConcealedFunc, or nil.
func ConcealedFuncOf(ctx context.Context) ConcealedFunc {
	f, _ := ctx.Value(concealedKey{}).(ConcealedFunc)
	return f
}
