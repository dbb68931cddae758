package cluster

import (
	"context"
	"fmt"
	"slices"

	"github.com/hashicorp/memberlist"
)

// Kind is the type of a membership event.
type Kind int

// Kinds of events.
const (
	// Join means that the node has become a member.
	Join Kind = iota + 1
	// Update means that the node's metadata has changed.
	Update
	// Leave means that the node has shut down gracefully.
	Leave
	// Fail means that the node has stopped responding.
	Fail
)

// String implements fmt.Stringer.
func (k Kind) String() string {
	return map[Kind]string{Join: "join", Update: "update", Leave: "leave", Fail: "fail"}[k]
}

// Event is a membership change.
type Event struct {
	Kind Kind
	Node Node
}

// Follow calls f with a Join event for each current member, and then for every membership change,
// in order, until ctx is done or the cluster is closed. Any number of goroutines may call Follow; a
// slow one does not delay the others.
func (c *Cluster) Follow(ctx context.Context, f func(Event)) {
	own := &follower{wake: make(chan struct{}, 1)}
	c.mu.Lock()
	for _, n := range c.sorted(func(Node) bool { return true }) {
		own.add(Event{Join, n})
	}
	c.followers[own] = struct{}{}
	c.mu.Unlock()
	defer func() {
		c.mu.Lock()
		delete(c.followers, own)
		c.mu.Unlock()
	}()
	for {
		c.mu.Lock()
		batch, closed := own.queue, c.closed
		own.queue = nil
		c.mu.Unlock()
		for _, e := range batch {
			f(e)
		}
		if closed {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-own.wake:
		}
	}
}

// follower queues the undelivered events of one Follow call. The queue is unbounded, but it grows
// by only one event per membership change. Cluster.mu guards it.
type follower struct {
	queue []Event
	wake  chan struct{}
}

func (f *follower) add(e Event) {
	f.queue = append(f.queue, e)
	f.signal()
}

func (f *follower) signal() {
	select {
	case f.wake <- struct{}{}:
	default:
	}
}

// events receives membership changes from memberlist.
type events struct{ c *Cluster }

func (e events) publish(kind Kind, n *memberlist.Node) {
	c, node := e.c, nodeOf(n)
	c.mu.Lock()
	if c.shutDown { // memberlist's timers can fire after shutdown
		c.mu.Unlock()
		return
	}
	if kind == Leave || kind == Fail {
		delete(c.nodes, node.ID)
	} else {
		c.nodes[node.ID] = node
		if node.ID == c.cfg.ID {
			c.self = node
		}
	}
	c.failed = slices.DeleteFunc(c.failed, func(addr string) bool { return addr == node.Addr })
	if kind == Fail {
		c.failed = slices.Insert(c.failed[:min(len(c.failed), maxFailed-1)], 0, node.Addr)
	}
	for f := range c.followers {
		f.add(Event{kind, node})
	}
	c.cfg.Logger.Info("cluster", "event", kind.String(), "node", node.ID, "role", node.Role, "addr", node.Addr)
	c.mu.Unlock()
	if kind == Leave || kind == Fail {
		c.own.forget(node.ID) // without c.mu, because ownership.receive takes the two locks in the other order
	}
}

// NotifyJoin implements memberlist.EventDelegate.
func (e events) NotifyJoin(n *memberlist.Node) { e.publish(Join, n) }

// NotifyUpdate implements memberlist.EventDelegate.
func (e events) NotifyUpdate(n *memberlist.Node) {
	if m, _ := parseMeta(n.Meta); !m.Leaving { // for a leaving node, a Leave event follows
		e.publish(Update, n)
	}
}

// NotifyLeave implements memberlist.EventDelegate.
func (e events) NotifyLeave(n *memberlist.Node) {
	if m, _ := parseMeta(n.Meta); m.Leaving {
		e.publish(Leave, n)
	} else {
		e.publish(Fail, n)
	}
}

// guard rejects nodes with invalid metadata or an oversized ID.
type guard struct{ c *Cluster }

// NotifyAlive implements memberlist.AliveDelegate. Returning an error keeps the node from becoming
// a member.
func (g guard) NotifyAlive(n *memberlist.Node) error {
	_, err := parseMeta(n.Meta)
	if err == nil && len(n.Name) > maxID {
		err = fmt.Errorf("node ID has %d bytes; at most %d are allowed", len(n.Name), maxID)
	}
	if err != nil {
		g.c.warnings.Do(func() { g.c.cfg.Logger.Warn("cluster: rejected a node", "addr", n.Address(), "reason", err) })
	}
	return err
}

// maxID is the maximum length of a node ID, in bytes.
const maxID = 128
