package node

import (
	"context"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/edge/cluster"
	"github.com/rocketcycle/rocketcycle/internal/edge/tunnel"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// gossip is the node's part in the cluster. Its cluster is nil while it takes
// none; then nobody is known, and nothing is told.
type gossip struct {
	cluster *cluster.Cluster
	cfg     ClusterConfig
	host    string
	logger  *slog.Logger
	// tries has who could not be joined, by address. It is findOthers'.
	tries map[string]*try
	// server answers other nodes, client asks them; nil without a tunnel.
	server *tunnel.Server
	client *tunnel.Client
	// closeOnce says goodbye.
	closeOnce func()
}

// counts are what the cluster has spared the log.
type counts struct {
	// remoteReads are instances that other nodes were asked for, resultCacheHits ends
	// of transactions that an edge told.
	remoteReads, resultCacheHits atomic.Uint64
}

type try struct {
	next  time.Time
	pause time.Duration
}

const (
	// gossipTick is how often it is looked whether there is something to tell, or
	// somebody to join.
	gossipTick = 100 * time.Millisecond
	// callersTick is how often an edge tells who uses it.
	callersTick = 5 * time.Second
	// tryShortest and tryLongest bound the pause before an address is tried again.
	tryShortest, tryLongest = 500 * time.Millisecond, time.Minute
	// joinNewest is how many members that nobody hears of are tried: those that
	// were killed stay in the platform topic until somebody fences them.
	joinNewest = 32
)

// openGossip begins to listen. id is that of the member on the platform topic.
func (n *Node) openGossip(ctx context.Context, names topology.Names, id string, roles []string) error {
	host, _ := os.Hostname()
	n.gossip = &gossip{cfg: n.cfg.Cluster, host: host, logger: n.cfg.Logger, tries: map[string]*try{}}
	n.gossip.closeOnce = sync.OnceFunc(n.gossip.close)
	if n.cfg.Cluster.Off || len(roles) == 0 {
		return nil
	}
	label, err := n.label(ctx, names)
	if err != nil {
		return err
	}
	if n.cfg.Roles.Edge || n.cfg.Roles.Processor {
		if err := n.openTunnel(); err != nil {
			return err
		}
	}
	cfg := n.cfg.Cluster.gossip(label, roles)
	cfg.ID, cfg.Logger = id, n.cfg.Logger
	if n.gossip.server != nil {
		cfg.Tunnel = n.gossip.server.Addr()
	}
	n.gossip.cluster, err = cluster.Open(cfg)
	return err
}

// closeTunnel ends what openTunnel has begun.
func (g *gossip) closeTunnel() {
	if g.server != nil {
		g.server.Close()
	}
	if g.client != nil {
		g.client.Close()
	}
}

// label tells the nodes of one platform from those of any other, also from one
// of the same name at other brokers: an address that the platform topic names may
// be that of somebody else by now.
func (n *Node) label(ctx context.Context, names topology.Names) (string, error) {
	admin, err := kafka.NewAdmin(n.cfg.log())
	if err != nil {
		return "", err
	}
	defer admin.Close()
	ctx, cancel := context.WithTimeout(ctx, n.cfg.StartTimeout)
	defer cancel()
	id, err := admin.TopicID(ctx, names.PlatformTopic())
	if err != nil {
		return "", txn.Errorf(errcode.Unavailable, "%w", err)
	}
	return n.platformName() + "." + id, nil
}

// addr is where the node hears gossip, "" if it does not.
func (g *gossip) addr() string {
	if g.cluster == nil {
		return ""
	}
	return g.cluster.Self().Addr
}

func (g *gossip) close() {
	if g.cluster == nil {
		return
	}
	if err := g.cluster.Close(); err != nil {
		g.logger.Debug("the others were not told that this node goes; they will notice", "error", err)
	}
}

// runGossip finds others, and tells them what this node owns, until ctx ends.
func (n *Node) runGossip(ctx context.Context) error {
	if n.gossip.cluster == nil {
		<-ctx.Done()
		return nil
	}
	var finding sync.WaitGroup
	defer finding.Wait()
	finding.Go(func() { // who does not answer takes time
		every(ctx, gossipTick, func() { n.gossip.findOthers(ctx, n.presence.state.Load()) })
	})
	var owned map[string][]int32
	serves := false
	if n.server != nil {
		finding.Go(func() { every(ctx, callersTick, func() { n.gossip.cluster.Tell(n.callersNote()) }) })
	}
	every(ctx, gossipTick, func() {
		if now := n.processors.owned(); !maps.EqualFunc(owned, now, slices.Equal) {
			owned = now
			n.gossip.cluster.Own(now)
		}
		if n.server != nil && !serves && isClosed(n.server.Ready()) {
			serves = true
			if err := n.gossip.cluster.Serve(n.server.HTTPAddr(), n.server.GRPCAddr()); err != nil {
				n.cfg.Logger.Debug("the others were not told yet where this node serves", "error", err)
			}
		}
	})
	return nil
}

// every does something now, and again after each interval, until ctx ends.
func every(ctx context.Context, interval time.Duration, do func()) {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		do()
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// findOthers joins whom the platform topic or the configuration names, and
// gossip does not. That brings together again what was cut in two, too.
func (g *gossip) findOthers(ctx context.Context, s *registry.State) {
	known := map[string]bool{}
	for _, node := range g.cluster.Nodes() {
		known[node.ID], known[node.Addr] = true, true
	}
	var wanted []string
	for _, addr := range g.cfg.Join {
		if !known[addr] {
			wanted = append(wanted, addr)
		}
	}
	if s != nil {
		members := s.Members()
		slices.Reverse(members) // the newest first
		for _, m := range members {
			if len(wanted) < joinNewest && !known[m.GetId()] && g.reaches(m) {
				wanted = append(wanted, m.GetGossip())
			}
		}
	}
	for addr := range g.tries {
		if !slices.Contains(wanted, addr) {
			delete(g.tries, addr)
		}
	}
	for _, addr := range wanted {
		t := g.tries[addr]
		if t == nil {
			t = &try{pause: tryShortest}
			g.tries[addr] = t
		}
		if time.Now().Before(t.next) {
			continue
		}
		if ctx.Err() != nil {
			return
		}
		if err := g.cluster.Join([]string{addr}); err != nil {
			g.logger.Debug("a node could not be joined; trying again", "addr", addr, "pause", t.pause, "error", err)
		}
		// Also after a success: it may take a moment until it is among the nodes.
		t.next = time.Now().Add(t.pause + rand.N(t.pause)) //nolint:gosec // jitter
		t.pause = min(2*t.pause, tryLongest)
	}
}

// reaches reports whether a member's gossip can be heard from here: an address
// of loopback is that of its own machine.
func (g *gossip) reaches(m *rkcyv1.Member) bool {
	host, _, err := net.SplitHostPort(m.GetGossip())
	if err != nil {
		return false
	}
	ip := net.ParseIP(host)
	return ip != nil && (!ip.IsLoopback() || m.GetHost() == g.host)
}

// owned returns the partitions that the processor reads from its caches, by
// topic.
func (r *processorRole) owned() map[string][]int32 {
	out := map[string][]int32{}
	if now := r.get(); now != nil {
		for _, tp := range now.ReadsDirectly() {
			out[tp.Topic] = append(out[tp.Topic], tp.Partition)
		}
		for _, list := range out {
			slices.Sort(list)
		}
	}
	return out
}
