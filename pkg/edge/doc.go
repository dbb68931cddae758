// Package edge serves an application's gRPC services over gRPC, HTTP/JSON and WebSockets. It
// authenticates callers, enforces limits and converts errors to status codes.
//
//	server, err := edge.New(edge.Config{HTTPAddr: ":8080", GRPCAddr: ":9090"}, edge.Service{
//		Register: func(r grpc.ServiceRegistrar) { rpgv1.RegisterRpgServiceServer(r, service) },
//		OpenAPI:  openapi,
//	})
//	...
//	err = server.Run(ctx) // until ctx ends, then drains
//
// A request passes through these stages:
//
//	gRPC ─► gRPC server ───────────────────────────► address, trace, log, identity, role, slot, deadline ─┐
//	HTTP ─► address, log, identity, slot, body ─► route ─────────────────────┐                            ├─► options, interceptors ─► method
//	WebSocket, batch ─► slot, size ─► envelope ─► log ─► method by its name ─┴─► trace, role ─────────────┘
//
// The stages are gRPC interceptors, listed in calls.intercept. HTTP requests are routed by the
// methods' google.api.http options and call them in process. A Server starts and drains these
// components:
//
//	gateway   HTTP routing, limits and JSON
//	sockets   WebSocket connections
//	calls     methods and their interceptors, envelopes, batches
//	identity  authentication and authorization
//	origins   CORS and Host checks
//
// An envelope (rkcy.edge.v1.Envelope) names a method and carries its request. A batch is a list of
// envelopes with one response each; it is not a transaction. Methods marked internal are rejected
// on every protocol.
//
// A server goes through the states new → ready → draining → stopped, and cannot be restarted. While
// the body is only ready, SetServing controls its health status; it accepts requests either way.
//
// Every error has a code. gRPC clients receive it as the status, and HTTP clients as the
// corresponding HTTP status with a google.rpc.Status in JSON. Both include a google.rpc.ErrorInfo
// whose metadata holds the details of the txn.Error.
//
// The package imports txn, but must not depend on how transactions are run, where instances are
// stored, or which services it serves. Two servers in one process share no state.
// two servers in one process.
package edge
