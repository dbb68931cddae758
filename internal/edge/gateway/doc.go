// Package gateway handles the requests of an edge.Server. It calls the methods of gRPC services for
// clients that use gRPC, HTTP/JSON, Connect, gRPC-Web or WebSockets.
//
// A Gateway owns the servers and their listeners. It starts and drains them, and composes these packages:
//
//	grpcapi    turns plain gRPC calls into calls, and their results into responses
//	httpapi    turns HTTP requests and WebSocket frames into calls, and their results into responses
//	dispatch   takes each call through authentication, limits and interceptors to its method
//	rpcstatus  turns errors into the statuses that clients get
//
// Most of their tests are in this directory, and go through a real server.
//
// The package must not depend on Kafka, on where instances are stored, or on which services it serves.
package gateway
