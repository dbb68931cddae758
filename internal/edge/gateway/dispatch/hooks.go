package dispatch

import (
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// hooks calls the application's code before and after each call. Unlike an interceptor, that code gets neither a
// context nor a message, so a call can still take the fast path.
type hooks struct {
	check    func(caller txn.Caller, method string) error
	observe  func(caller txn.Caller, method string, code codes.Code, took time.Duration)
	failures *failures
}

// before returns the status with which the application refuses a call, or nil.
func (h *hooks) before(r *RequestCtx) (st *status.Status) {
	if h.check == nil {
		return nil
	}
	defer h.failures.guard(r, &st)
	err := h.check(r.Client.Caller, r.Target.Name)
	if err == nil {
		return nil
	}
	return h.failures.mapper.ClientStatus(txn.WithCaller(r.Conn.Ctx, r.Client.Caller), r.Target.Name, err)
}

// after reports a finished call, if its method and its client are known.
func (h *hooks) after(r *RequestCtx) {
	if h.observe == nil || r.Target == nil || r.Client == nil {
		return
	}
	var ignored *status.Status // the call has its result already
	defer h.failures.guard(r, &ignored)
	h.observe(r.Client.Caller, r.Target.Name, r.code(), time.Since(r.Start))
}
