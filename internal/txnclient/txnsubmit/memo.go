package txnsubmit

import (
	"context"
	"sync"
	"sync/atomic"
)

// Memo holds what the callers who share a result derive from it, such as its JSON. Its memory counts toward no limit, so
// a caller must drop it once it has its response. It is safe for concurrent use.
type Memo struct{ values sync.Map }

// Memoize calls compute, unless another caller has done so for an equal key, and returns those results. m may be nil.
func Memoize[V any](m *Memo, key any, compute func() (V, error)) (V, error) {
	if m == nil {
		return compute()
	}
	once, found := m.values.Load(key)
	if !found {
		once, _ = m.values.LoadOrStore(key, sync.OnceValues(compute))
	}
	return once.(func() (V, error))()
}

// TakeMemo returns the Memo of the call's result, or nil if that is not shared. Only the call's Waiter may use it, once.
func (call *Call) TakeMemo() *Memo {
	memo := call.sharing.memo
	call.sharing.memo = nil
	return memo
}

type memoKey struct{}

// WithMemo returns a context in which Run stores the Memo of each shared result in last.
func WithMemo(ctx context.Context, last *atomic.Pointer[Memo]) context.Context {
	return context.WithValue(ctx, memoKey{}, last)
}

// passMemo passes the Memo of a finished call to the argument of WithMemo.
func (call *Call) passMemo(ctx context.Context) {
	if memo := call.TakeMemo(); memo != nil {
		if last, ok := ctx.Value(memoKey{}).(*atomic.Pointer[Memo]); ok {
			last.Store(memo)
		}
	}
}
