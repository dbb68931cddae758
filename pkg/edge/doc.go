// Package edge provides the [Server] that offers an application's gRPC services over gRPC, HTTP/JSON, Connect, gRPC-Web
// and WebSockets. It authenticates callers, enforces limits and converts errors to status codes. It also has a
// persistent store, and can find other servers and call them through a tunnel.
//
// The platform starts a Server for the services in platform.Application. [NewServer] creates one without a platform.
// In both, a hand-written method finds its server with [ServerFrom], and learns about its request from its context:
//
//	func (Bank) Report(ctx context.Context, runner txn.Runner, in *bankv1.ReportRequest) (*bankv1.Account, error) {
//		addr, _ := edge.ClientAddr(ctx)
//		slog.InfoContext(ctx, "card reported stolen", "from", addr)
//		return txn.Do(ctx, runner, bankv1.AccountFreeze(in.Id, in).Final())
//	}
//
// Clients use the header names that this package defines, such as [IdempotencyKey] and [IfMatchKey]. Package client
// calls an edge from Go, package auth identifies callers, and package edgetest starts an edge in a test, with a
// [Config].
//
// # Contexts
//
// A call has three layers of context, on every protocol. Each [Layer] has its own lifetime and state.
//
//   - The connection context ([ConnectionFrom]) lasts as long as the client's network connection.
//   - The message context ([MessageFrom]) lasts for one HTTP request, gRPC call or frame. A frame holds the
//     requests that a client has sent together on a WebSocket or on a shared gRPC stream.
//   - The request context ([RequestFrom]) lasts for one call of a method. The context that the method receives is
//     derived from it, and carries the deadline, the headers, the idempotency key and the trace span.
//
// A method finds its caller with auth.PrincipalFrom and [ClientAddr], and its headers with gRPC's
// metadata package, on every protocol. It must pass its context to the txn.Runner, or the request's
// idempotency key, preconditions and preferences have no effect.
//
// A unary method may run any number of transactions that read, and one that writes. To make several changes, call a
// transaction function or a saga.
//
// # Protocols
//
// A method with a google.api.http option is also served over HTTP. To receive a raw body, as from a webhook, add a
// service.Route. For another error body, see [WithErrorWriter].
// An envelope (rkcy.edge.v1.Envelope) names a method and carries its request. A frame is a list of
// envelopes with one response each; it is not a transaction. Methods marked internal are rejected
// on every protocol; only other servers can call them, through [Server.Tunnel].
//
// # Errors
//
// Every error has a code. gRPC clients receive it as the status, and HTTP clients as the
// corresponding HTTP status with a google.rpc.Status in JSON. Both include a google.rpc.ErrorInfo
// whose metadata holds the details of the txn.Error. Package errreason lists its reasons.
package edge
