package peers

import (
	"context"
	"slices"
	"strings"
	"sync"

	"github.com/rocketcycle/rocketcycle/internal/edge/cluster"
)

// WatchCrashes calls crashed with the ID of each other node of a role that appears to have crashed; see
// tunnel.Client.AwaitCrash. The calls may be concurrent. A node is reported again only after it has been reached again.
// WatchCrashes returns when ctx is done or this node has left the cluster, and at once if there is no tunnel.
func (p *Peers) WatchCrashes(ctx context.Context, role string, crashed func(id string)) {
	if p.client == nil {
		return
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watched := map[string]context.CancelFunc{}
	p.cluster.Follow(ctx, func(e cluster.Event) {
		id := e.Node.ID
		if stop := watched[id]; stop != nil && (e.Kind == cluster.Leave || e.Kind == cluster.Fail) {
			stop()
			delete(watched, id)
		}
		if e.Kind != cluster.Join || id == p.cluster.Self().ID || !slices.Contains(strings.Split(e.Node.Role, roleSeparator), role) {
			return
		}
		watching, stop := context.WithCancel(ctx)
		watched[id] = stop
		wg.Go(func() {
			for p.client.AwaitCrash(watching, id) == nil { // fails if the node has left, or has no tunnel
				crashed(id)
			}
		})
	})
}
