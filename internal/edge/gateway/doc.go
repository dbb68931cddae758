// Package gateway handles the requests of an edge.Server. It calls the methods of gRPC services for
// clients that use gRPC, HTTP/JSON, Connect, gRPC-Web or WebSockets.
//
// Each call is a RequestCtx, which passes through the functions in dispatch.go:
//
//	gRPC call, or call in a frame ─► trace, identity, role, limits ─┬─► generated method: fast_path.go ┬─► metrics, log
//	HTTP ─► identity, limits, body ─► route ─► trace, role ─────────┴─► other method: handler.go ──────┘
//
// See docs/design/edge.md#the-path-of-a-call. HTTP requests are routed by the methods' google.api.http options or,
// for Connect and gRPC-Web, by their names. An application's own HTTP handlers take the same path; see mount_call.go.
// A Gateway starts and drains these components:
//
//	httpHandler  HTTP routing, limits and JSON
//	connect      the Connect and gRPC-Web protocols
//	sockets      WebSockets, and the gRPC streams that calls share; package mux serves both
//	calls        methods and their interceptors, envelopes
//	identity     authentication and authorization; ends streams with their credentials
//	origins      CORS and Host checks
//
// Package admission applies the limits, and memory.go says what a message costs.
//
// The tests of package edge cover most of this package, through a real server.
//
// The package must not depend on Kafka, on where instances are stored, or on which services it serves.
package gateway
