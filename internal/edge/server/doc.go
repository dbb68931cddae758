// Package server assembles the server of an edge: the gateway, its listeners and TLS, the store, and the gossip and the
// tunnel. Package edge offers it to programs without a platform, and a node runs it for the edge and portal roles. It
// must not depend on package edge.
package server
