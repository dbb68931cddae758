// Package dispatch takes a call from any protocol to its method. It owns the methods, the identity of each caller, and
// the options of a request, such as its idempotency key.
//
// Each call is a RequestCtx, which passes through the functions in dispatch.go:
//
//	gRPC call, or call in a frame ─► trace, identity, role, limits ─┬─► generated method: fast_path.go ┬─► metrics, log
//	HTTP ─► identity, limits, body ─► route ─► trace, role ─────────┴─► other method: handler.go ──────┘
//
// See docs/design/edge.md#the-path-of-a-call. Calls puts the steps in order, and each has a type that owns its state:
// Peers, Identity, Limits and Memory, then fastPath or Invoker, and last visibility, failures, Observer and AccessLog.
// Runner applies the options of a request to the transactions of its method.
//
// The package must not route HTTP requests, or know how a protocol frames its messages.
package dispatch
