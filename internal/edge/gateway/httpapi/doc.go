// Package httpapi serves everything on an edge's HTTP port: JSON, Connect, gRPC-Web, WebSockets, the application's routes
// and pages, and the OpenAPI document. It also serves the gRPC streams that calls share, which have the same frames as a
// WebSocket.
//
// Requests are routed by the methods' google.api.http options or, for Connect and gRPC-Web, by their names. The package
// checks CORS and the Host header, and chooses each response's status and headers.
//
// It must not decide who may call a method; it hands every call to package dispatch.
package httpapi
