// Package edge serves an application's gRPC services over gRPC, HTTP/JSON, Connect, gRPC-Web and
// WebSockets. It authenticates callers, enforces limits and converts errors to status codes.
//
//	server, err := edge.New(edge.Config{HTTPAddr: ":8080", GRPCAddr: ":9090"}, edge.Service{
//		Register: func(r grpc.ServiceRegistrar) { rpgv1.RegisterRpgServiceServer(r, service) },
//		OpenAPI:  openapi,
//	})
//	...
//	err = server.Run(ctx) // until ctx ends, then drains
//
// An application that runs with platform.Main does not call New. It lists its services in
// Application.Services, and the platform creates the server.
//
// # Contexts
//
// The context that a method receives is the innermost of three layers. Canceling a layer cancels
// the layers inside it.
//
//   - The connection context lasts as long as a client's connection. On a WebSocket, it carries the
//     principal, which is established by the handshake.
//   - The message context lasts for one HTTP request, gRPC call or frame. A frame holds the
//     requests that a client has sent together on a WebSocket or on a shared gRPC stream.
//   - The request context lasts for one call of a method. It carries the deadline, the headers, the
//     idempotency key and the trace span, and collects the response headers.
//
// A method finds its caller with auth.PrincipalFrom and [ClientAddr], and its headers with gRPC's
// metadata package, on every protocol. It must pass its context to the txn.Runner, or the request's
// idempotency key, preconditions and preferences have no effect. [WithBranch] derives a context for
// concurrent writes.
//
// Once a hand-written method has begun to write, its context no longer ends when its client leaves or times out, so a
// client cannot stop it between two transactions. It ends after Config.DefaultTimeout, or at the client's deadline if
// that is later. See also txn.TypedStep.Final.
//
// # Protocols
//
// A method with a google.api.http option is also served over HTTP.
// An envelope (rkcy.edge.v1.Envelope) names a method and carries its request. A frame is a list of
// envelopes with one response each; it is not a transaction. Methods marked internal are rejected
// on every protocol.
//
// # Life cycle
//
// A server goes through the states new → ready → draining → stopped, and cannot be restarted. While
// it is ready, SetServing controls its health status; it accepts requests either way. Two servers
// in one process share no state.
//
// # Errors
//
// Every error has a code. gRPC clients receive it as the status, and HTTP clients as the
// corresponding HTTP status with a google.rpc.Status in JSON. Both include a google.rpc.ErrorInfo
// whose metadata holds the details of the txn.Error.
package edge
