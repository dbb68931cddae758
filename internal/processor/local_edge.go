package processor

import "github.com/rocketcycle/rocketcycle/internal/core/txnstate"

// LocalEdge is the edge in the processor's own process. Its methods must not block.
type LocalEdge interface {
	// DeliverOwn delivers a reply if it is for this edge, and reports whether it is.
	DeliverOwn(txnstate.Reply) bool
	// Hold and Forget are those of txnsubmit.Client.
	Hold([]txnstate.Reply) txnstate.Held
	Forget(txnstate.Held)
}

// noEdge is the LocalEdge of a process that has none.
type noEdge struct{}

func (noEdge) DeliverOwn(txnstate.Reply) bool { return false }

func (noEdge) Hold([]txnstate.Reply) txnstate.Held { return txnstate.Held{} }

func (noEdge) Forget(txnstate.Held) {}
