// Package dispatch takes a call from any protocol to its method. It owns the methods, the identity of each caller, and
// the options of a request, such as its idempotency key.
//
// A protocol enters at Calls.Call or Calls.Stream. Each call is a RequestCtx, which call.go takes through these stages:
//
//	authenticate ─► admit ─► plan ─┬─► submit ─► render ────────────────┬─► metrics, log
//	└──── admit.go ─────┘          └─► the application's code, if any ──┘
//
// generated.go has the last three for generated methods. handler.go runs the application's code: hand-written methods, and
// interceptors around either kind. Runner applies the options of a request to the transactions of that code. See
// docs/design/edge.md#the-path-of-a-call.
//
// The package must not route HTTP requests, or know how a protocol frames its messages.
package dispatch
