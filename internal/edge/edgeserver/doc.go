// Package edgeserver runs an edge: it turns an edge.Config into a gateway, and listens on its two addresses. The tests
// of package edge cover it.
//
// A [Server] goes through the states new → ready → draining → stopped, and cannot be restarted. While it is ready,
// SetServing controls its health status; it accepts requests either way. Two servers in one process share no state.
//
// The package must not depend on Kafka, or on which services it serves.
package edgeserver
