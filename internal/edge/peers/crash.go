package peers

import (
	"context"
	"slices"
	"strings"
	"sync"

	"github.com/rocketcycle/rocketcycle/internal/edge/cluster"
)

// Symptom is the reason for which a node is suspected to have crashed.
type Symptom string

const (
	// TunnelClosed is the symptom of a process that has died; see tunnel.Client.AwaitCrash.
	TunnelClosed Symptom = "its tunnel has closed"
	// Silent is the symptom of a frozen process or a lost host: gossip has declared it failed, and it ignores a last ping.
	Silent Symptom = "it does not respond to gossip"
)

// WatchCrashes calls suspect for each other node that has one of the roles, and appears to have crashed. The calls may be
// concurrent, and the context of each ends if its node returns to the cluster. A node is reported with the same symptom
// only after it has been reached again. WatchCrashes returns when ctx is done or this node has left the cluster, and at
// once if there is no gossip.
func (p *Peers) WatchCrashes(ctx context.Context, roles []string, suspect func(ctx context.Context, id string, s Symptom)) {
	if p.cluster == nil {
		return
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// stops has the function that ends the reaction to each node's latest event.
	stops := map[string]context.CancelFunc{}
	p.cluster.Follow(ctx, func(e cluster.Event) {
		id := e.Node.ID
		hasRole := slices.ContainsFunc(strings.Split(e.Node.Role, roleSeparator), func(r string) bool { return slices.Contains(roles, r) })
		if e.Kind == cluster.Update || id == p.cluster.Self().ID || !hasRole {
			return
		}
		if stop := stops[id]; stop != nil {
			stop()
			delete(stops, id)
		}
		if e.Kind == cluster.Leave {
			return
		}
		reacting, stop := context.WithCancel(ctx)
		stops[id] = stop
		wg.Go(func() {
			defer stop()
			if e.Kind == cluster.Fail {
				// The verdict may come from a node whose own network is at fault.
				if !p.cluster.Ping(e.Node) && reacting.Err() == nil {
					suspect(reacting, id, Silent)
				}
				return
			}
			responds := func() bool { return p.cluster.Ping(e.Node) }
			for p.client != nil && p.client.AwaitCrash(reacting, id, responds) == nil { // fails if the node has left, or has no tunnel
				suspect(reacting, id, TunnelClosed)
			}
		})
	})
}

// Responds reports whether a node is in the cluster, and answers a ping.
func (p *Peers) Responds(id string) bool {
	if p.cluster == nil {
		return false
	}
	node, ok := p.cluster.Find(id)
	return ok && p.cluster.Ping(node)
}
