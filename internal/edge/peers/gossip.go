package peers

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/edge/cluster"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// gossipInterval is how often a node checks whether it has local changes to advertise or
	// missing nodes to join.
	gossipInterval = 100 * time.Millisecond
	// callersInterval is the interval at which an edge advertises its traffic and its busiest callers.
	callersInterval = 5 * time.Second
)

// Local supplies what a node needs for gossip: its own state to advertise, and the list of members to
// contact in order to join the cluster.
type Local struct {
	// Members returns the members in the platform topic, oldest first.
	Members func() []*rkcyv1.Member
	// Owned returns the partitions for which the local processor serves direct reads, as a sorted
	// list per topic.
	Owned func() map[string][]int32
	// LostBrokers reports whether the brokers have stopped answering this node, which it cannot tell anyone through them.
	LostBrokers func() bool
	// Edge is the local edge, or nil if the node does not run the edge role.
	Edge Edge
	// Callers lists the callers of Edge. It must be set if Edge is.
	Callers Callers
}

// Standalone returns the local state of an edge that is not part of a platform.
func Standalone(server Edge) Local {
	return Local{
		Members:     func() []*rkcyv1.Member { return nil },
		Owned:       func() map[string][]int32 { return nil },
		LostBrokers: func() bool { return false },
		Edge:        server,
		Callers:     func(int) *adminv1.ListCallersResponse { return nil },
	}
}

// Edge is the server of an edge.
type Edge interface {
	// Ready is closed once the addresses are known.
	Ready() <-chan struct{}
	HTTPAddr() string
	GRPCAddr() string
}

// Gossip joins other nodes and advertises the local state until ctx is done.
func (p *Peers) Gossip(ctx context.Context, local Local) {
	if p.cluster == nil {
		return
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { // joining a dead node blocks, and must not delay the advertisements
		d := newDiscovery(p.cluster, p.cfg.Join, p.logger)
		every(ctx, gossipInterval, func() { d.joinMissing(ctx, local.Members()) })
	})
	if p.client != nil {
		wg.Go(func() { p.cluster.Follow(ctx, p.disconnectDeparted) })
	}
	wg.Go(func() {
		if local.Edge != nil {
			p.advertiseAddrs(ctx, local.Edge)
		}
		every(ctx, time.Second, func() {
			if lost := local.LostBrokers(); lost != p.cluster.Self().CutOff {
				_ = p.cluster.SetCutOff(lost) // if the broadcast times out, the next state exchange has the news
			}
		})
	})
	if local.Edge != nil {
		wg.Go(func() { every(ctx, callersInterval, func() { p.cluster.Tell(local.Callers.encode()) }) })
	}
	var advertised map[string][]int32
	every(ctx, gossipInterval, func() {
		if owned := local.Owned(); !maps.EqualFunc(advertised, owned, slices.Equal) {
			advertised = owned
			p.cluster.Own(owned)
		}
	})
}

// CutOff returns the IDs of the live nodes that have advertised that they cannot reach the brokers.
func (p *Peers) CutOff() (ids []string) {
	for _, n := range p.Nodes() {
		if n.CutOff {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

func (p *Peers) advertiseAddrs(ctx context.Context, server Edge) {
	select {
	case <-server.Ready():
	case <-ctx.Done():
		return
	}
	if err := p.cluster.Serve(server.HTTPAddr(), server.GRPCAddr()); err != nil {
		p.logger.Debug("the addresses of the edge have not reached the other nodes yet", "error", err)
	}
}

func (p *Peers) disconnectDeparted(e cluster.Event) {
	if e.Kind == cluster.Leave || e.Kind == cluster.Fail {
		p.client.Forget(e.Node.ID)
		p.application.Forget(e.Node.ID)
	}
}

// every calls fn at once and then after each interval, until ctx is done.
func every(ctx context.Context, interval time.Duration, fn func()) {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		fn()
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}
