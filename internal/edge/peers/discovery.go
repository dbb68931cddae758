package peers

import (
	"context"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/edge/cluster"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// minJoinBackoff and maxJoinBackoff bound the delay between attempts to join an address.
	minJoinBackoff, maxJoinBackoff = 500 * time.Millisecond, time.Minute
	// maxJoinCandidates limits the number of members that discovery tries to join. Killed members
	// stay in the platform topic until they are fenced, so the topic can list many.
	maxJoinCandidates = 32
)

// discovery joins nodes that are listed in the configuration or the platform topic, or were members
// before, but are not known through gossip. This also heals a cluster after a network partition. It is
// not safe for concurrent use.
type discovery struct {
	cluster *cluster.Cluster
	seeds   []string
	host    string
	logger  *slog.Logger
	// backoffs holds the retry state of each missing node, by gossip address.
	backoffs map[string]*backoff
}

type backoff struct {
	until  time.Time
	warned bool
	supervise.Backoff
}

func newDiscovery(c *cluster.Cluster, seeds []string, logger *slog.Logger) *discovery {
	host, _ := os.Hostname()
	return &discovery{cluster: c, seeds: seeds, host: host, logger: logger, backoffs: map[string]*backoff{}}
}

// joinMissing tries once to join each missing node whose backoff has elapsed.
func (d *discovery) joinMissing(ctx context.Context, members []*rkcyv1.Member) {
	missing := d.missing(members)
	maps.DeleteFunc(d.backoffs, func(addr string, _ *backoff) bool { return !slices.Contains(missing, addr) })
	for _, addr := range missing {
		b := d.backoffs[addr]
		if b == nil {
			b = &backoff{Backoff: supervise.Backoff{Min: minJoinBackoff, Max: maxJoinBackoff}}
			d.backoffs[addr] = b
		}
		if time.Now().Before(b.until) {
			continue
		}
		if ctx.Err() != nil {
			return
		}
		pause := b.Next()
		if err := d.cluster.Join([]string{addr}); err != nil {
			level := slog.LevelDebug
			// Members come and go, but a configured address may be a mistake, such as a node of another platform.
			if !b.warned && slices.Contains(d.seeds, addr) {
				level = slog.LevelWarn
				b.warned = true
			}
			d.logger.Log(ctx, level, "cannot join a node; retrying", "addr", addr, "pause", pause, "error", err)
		}
		// Back off after a success too: the node may take a moment to appear in the cluster.
		b.until = time.Now().Add(pause + rand.N(pause)) //nolint:gosec // jitter needs no secure randomness
	}
}

// missing returns the gossip addresses to join: first those in Config.Join, then those of the
// members, from newest to oldest.
func (d *discovery) missing(members []*rkcyv1.Member) (addrs []string) {
	known := map[string]bool{}
	for _, node := range d.cluster.Nodes() {
		known[node.ID], known[node.Addr] = true, true
	}
	candidates := d.seeds
	if len(members) == 0 { // without a platform topic, only memory tells who is missing, and the seeds may be long gone
		candidates = slices.Concat(candidates, d.cluster.Failed())
	}
	for _, addr := range candidates {
		if !known[addr] {
			addrs = append(addrs, addr)
		}
	}
	for _, m := range slices.Backward(members) {
		if len(addrs) < maxJoinCandidates && !known[m.GetId()] && d.reachable(m) {
			addrs = append(addrs, m.GetGossip())
		}
	}
	return addrs
}

// reachable reports whether a member's gossip address is usable from this host. A loopback address
// is usable only on the member's own host.
func (d *discovery) reachable(m *rkcyv1.Member) bool {
	host, _, err := net.SplitHostPort(m.GetGossip())
	if err != nil {
		return false
	}
	ip := net.ParseIP(host)
	return ip != nil && (!ip.IsLoopback() || m.GetHost() == d.host)
}
