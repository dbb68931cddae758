package service

import (
	"net/http"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Definition describes a gRPC service and the functions that its methods call. It is normally generated. A
// hand-written service needs only Register.
type Definition struct {
	// Register registers the implementation with an edge. Its methods run transactions through the runner.
	// Methods with a google.api.http option are also served over HTTP.
	Register func(grpc.ServiceRegistrar, txn.Runner)
	// Functions lists the service's transaction functions and saga functions.
	Functions []txn.Function
	// Descriptor describes the service. The "edge …" commands call the methods of the
	// application's first service that has one.
	Descriptor protoreflect.ServiceDescriptor
	// OpenAPI is the service's OpenAPI document, or nil. The edge serves it, and the help of the "edge …"
	// commands is taken from it.
	OpenAPI []byte
	// Routes lists ordinary HTTP handlers, such as webhooks, which the edge serves next to the methods.
	Routes []Route
	// Open, if set, is called once by each edge before it listens, and must neither block nor run transactions. Use it to
	// read keys and to check settings: an error stops the process.
	Open func(Host) (Opened, error)
}

// Route mounts an http.Handler on the HTTP address of an edge. The edge applies its limits on size, time and rate.
// Unless the route declares sizes, the edge reads the whole body before it calls the handler, and sends the response when
// the handler returns. The handler gets the body and the query as they were sent.
//
// Unless it is Public, a route runs like a unary method: as its caller, within the interceptors, with the request's
// idempotency key, and with at most one transaction that writes.
// The visibility rules do not apply to its response, so the handler must write only what the caller may see.
type Route struct {
	// Pattern is a pattern of http.ServeMux, such as "POST /webhooks/{provider}". It must not cover a method's path.
	Pattern string
	// EndUsers opens the route to end users who have signed in. By default, it requires the role submitter.
	EndUsers bool
	// Anonymous is like EndUsers, but makes the credentials optional. A request without any runs as an anonymous user.
	Anonymous bool
	// Public opens the route to anyone, and the edge then ignores credentials and the idempotency key. The handler must
	// authenticate the request itself, because its transactions have no caller. It can run any number of them.
	Public bool
	// Password declares that the route's requests have a password. The edge then keeps them out of what it stores for an
	// idempotency key, and charges the client's address for hashing it. See docs/design/outcomes.md.
	Password bool
	// MaxRequestBytes, if set, is the largest body of a request, which the handler then reads as it arrives. It must read
	// all of it before it runs a transaction that writes. Default: 64 KiB for end users and on a Public route, and 1 MiB
	// for staff.
	MaxRequestBytes int64
	// MaxResponseBytes, if set, is the largest body of a response, which is then sent as the handler writes it. The handler
	// must first read its request, and run any transaction that writes. An error after that breaks the connection.
	// Default: 16 MiB. See docs/guide/files.md. A response of the type text/event-stream needs this field too. It counts
	// as a subscription, and lasts while it sends heartbeats.
	MaxResponseBytes int64
	// Handler returns the handler, which must pass the request's context to the runner. The runner can run any
	// function, even an internal one. See edge.WriteError for reporting its errors.
	Handler func(txn.Runner) http.Handler
}
