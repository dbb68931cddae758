// Package mux is the server's end of a connection that carries many calls: a gRPC stream or a WebSocket. It matches
// responses to requests, and bounds what a client can make the server hold. docs/design/edge.md#the-call-stream describes the
// protocol.
//
// The package must not depend on how calls are authenticated or run.
package mux
