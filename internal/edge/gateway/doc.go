// Package gateway handles the requests of an edge.Server. It calls the methods of gRPC services for
// clients that use gRPC, HTTP/JSON, Connect, gRPC-Web or WebSockets.
//
// A request passes through these stages:
//
//	gRPC ─► gRPC server ───────────────────────────► address, trace, log, identity, role, permit, deadline ─┐
//	HTTP ─► address, log, identity, permit, body ─► route ─────────────────────┐                            ├─► options, interceptors ─► method
//	WebSocket, frame ─► permit, size ─► envelope ─► log ─► method by its name ─┴─► trace, role ─────────────┘
//
// The stages are gRPC interceptors, listed in calls.intercept. HTTP requests are routed by the
// methods' google.api.http options or, for Connect and gRPC-Web, by their names, and call them in
// process. A Gateway starts and drains these components:
//
//	httpHandler  HTTP routing, limits and JSON
//	connect      the Connect and gRPC-Web protocols
//	sockets      WebSockets, and the gRPC streams that calls share; package mux serves both
//	calls        methods and their interceptors, envelopes
//	identity     authentication and authorization; ends streams with their credentials
//	origins      CORS and Host checks
//
// The tests of package edge cover most of this package, through a real server.
//
// The package must not depend on how transactions are run, where instances are stored, or which
// services it serves.
package gateway
