// Package edgeparts gives the platform the parts of an edge.Server that are not public API. It must not depend on
// package edge.
package edgeparts

import (
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/internal/edge/peers"
)

// Parts are the internal components of a server.
type Parts struct {
	Gateway *gateway.Gateway
	// ID identifies the server among its Peers. A node replaces both before it runs the server, because its other
	// roles use the same cluster and tunnel, and need them for longer.
	ID    string
	Peers *peers.Peers
}

// Holder holds the parts. It exports nothing, so a server can embed it without adding to its API.
type Holder struct{ held Parts }

func (h *Holder) parts() *Parts { return &h.held }

// Of returns the parts of an *edge.Server.
func Of(server interface{ parts() *Parts }) *Parts { return server.parts() }
