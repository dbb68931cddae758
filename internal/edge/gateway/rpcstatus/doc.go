// Package rpcstatus converts between the errors of transactions and gRPC statuses. It decides what a client may learn of
// an error, tells it whether a retry is safe, and limits the size of a status.
//
// The package must not depend on the rest of the gateway.
package rpcstatus
