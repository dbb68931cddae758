package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
	"golang.org/x/time/rate"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Node is a member of the cluster.
type Node struct {
	ID          string   `json:"id"`
	Role        string   `json:"role"`
	ReplicaSets []string `json:"replica_sets,omitempty"`
	Tunnel      string   `json:"tunnel,omitempty"`
	HTTP        string   `json:"http,omitempty"`
	GRPC        string   `json:"grpc,omitempty"`
	// Addr is the node's gossip address, as host:port.
	Addr string `json:"addr"`
	// CutOff is what the node has passed to SetCutOff.
	CutOff bool `json:"cut_off,omitempty"`
}

// Cluster is this node's connection to the gossip cluster. It tracks which nodes are alive and
// which partitions they own. Its methods are safe for concurrent use.
type Cluster struct {
	cfg  Config
	list *memberlist.Memberlist
	keys *memberlist.Keyring
	own  *ownership

	mu        sync.Mutex
	nodes     map[string]Node
	self      Node     // this node as the other members see it
	failed    []string // see Failed
	followers map[*follower]struct{}
	closed    bool // Close was called; the node's metadata announces that it is leaving
	shutDown  bool // memberlist has shut down; later events are ignored

	warnings rate.Sometimes // limits the warnings about rejected nodes, which keep announcing themselves
}

// leaveWait bounds the wait for a metadata update or leave message to be broadcast.
const leaveWait = 2 * time.Second

// streamWait is the TCP timeout for joins and state exchanges. A host that is powered off does not
// reject the connection, so only a timeout detects it.
const streamWait = 2 * time.Second

// Open starts listening for gossip and joins the cluster. It fails if cfg.Join is not empty and
// none of its addresses responds. A node that comes back later rejoins automatically as long as
// another member still remembers it.
func Open(cfg Config) (*Cluster, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	c := &Cluster{cfg: cfg, nodes: map[string]Node{}, followers: map[*follower]struct{}{}}
	c.warnings.Interval = 10 * time.Second
	m := memberlist.DefaultLANConfig()
	m.Name, m.Label = cfg.ID, cfg.Label
	m.BindAddr, m.BindPort, _ = splitAddr(cfg.Listen)
	m.AdvertisePort = m.BindPort
	m.ProbeInterval, m.ProbeTimeout = cfg.probeInterval, cfg.probeInterval/2
	m.GossipInterval, m.PushPullInterval = cfg.probeInterval/10, 15*cfg.probeInterval
	m.SuspicionMult, m.TCPTimeout = 3, streamWait
	// After this time, a node with a different address may reuse the ID of a failed node.
	m.DeadNodeReclaimTime = 30 * cfg.probeInterval
	m.Logger = slog.NewLogLogger(cfg.Logger.Handler(), slog.LevelDebug)
	if len(cfg.Keys) > 0 {
		keys, err := memberlist.NewKeyring(cfg.Keys, cfg.Keys[0])
		if err != nil {
			return nil, txn.Errorf(errcode.InvalidArgument, "cluster: %w", err)
		}
		c.keys, m.Keyring = keys, keys
	}
	c.own = newOwnership(cfg.ID, c.alive)
	c.own.queue = &memberlist.TransmitLimitedQueue{NumNodes: c.count, RetransmitMult: m.RetransmitMult}
	m.Delegate = delegate{c}
	m.Events, m.Alive = events{c}, guard{c}
	list, err := memberlist.Create(m)
	if err != nil {
		return nil, txn.Errorf(errcode.FailedPrecondition, "cluster: cannot listen on %s: %w", cfg.Listen, err)
	}
	c.list = list
	if len(cfg.Join) > 0 {
		if err := c.Join(cfg.Join); err != nil {
			return nil, errors.Join(err, list.Shutdown())
		}
	}
	return c, nil
}

// Join contacts the nodes at addrs and exchanges membership with them. It fails with
// errcode.Unavailable if none of them responds.
func (c *Cluster) Join(addrs []string) error {
	if _, err := c.list.Join(addrs); err != nil {
		return txn.Errorf(errcode.Unavailable,
			"cluster: cannot join any of %s; check that they are running, belong to platform %s and use the same key: %w",
			strings.Join(addrs, ", "), c.cfg.Label, err)
	}
	return nil
}

// Serve announces the HTTP and gRPC addresses at which clients reach this node.
func (c *Cluster) Serve(http, grpc string) error {
	return c.update(func(cfg *Config) { cfg.HTTP, cfg.GRPC = http, grpc })
}

// SetCutOff announces whether this node has lost the servers that it depends on. It must not overlap with Serve.
func (c *Cluster) SetCutOff(cutOff bool) error {
	return c.update(func(cfg *Config) { cfg.cutOff = cutOff })
}

// update changes this node's metadata, and waits until that has been broadcast.
func (c *Cluster) update(change func(*Config)) error {
	c.mu.Lock()
	changed := c.cfg
	change(&changed)
	if err := changed.Validate(); err != nil {
		c.mu.Unlock()
		return txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	change(&c.cfg) // the other fields are read without the lock
	closed := c.closed
	c.mu.Unlock()
	if closed {
		return nil
	}
	if err := c.list.UpdateNode(leaveWait); err != nil {
		return fmt.Errorf("cluster: %w", err) // the next state exchange still propagates the update
	}
	return nil
}

// Close announces that this node is leaving and stops gossiping.
func (c *Cluster) Close() error {
	c.mu.Lock()
	if c.closed {
		c.mu.Unlock()
		return nil
	}
	c.closed = true
	for f := range c.followers {
		f.signal()
	}
	c.mu.Unlock()
	// The metadata goes first, because only it tells the others that this is no failure; see meta.Leaving.
	if err := errors.Join(c.list.UpdateNode(leaveWait), c.list.Leave(leaveWait)); err != nil {
		c.cfg.Logger.Info("cluster: cannot announce that this node is leaving; other nodes will detect it as failed", "error", err)
	}
	err := c.list.Shutdown()
	c.mu.Lock()
	c.shutDown = true
	c.mu.Unlock()
	if err != nil {
		return fmt.Errorf("cluster: %w", err)
	}
	return nil
}

// Self returns this node.
func (c *Cluster) Self() Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.self
}

// Nodes returns all members believed to be alive, including this node, sorted by role and ID.
func (c *Cluster) Nodes() []Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.sorted(func(Node) bool { return true })
}

// maxFailed limits the result of Failed, since a node that has crashed may never return.
const maxFailed = 32

// Failed returns the gossip addresses of the latest members that stopped responding and have not returned, newest
// first. Gossip soon forgets them, so if only the network had failed, somebody must call Join.
func (c *Cluster) Failed() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.failed)
}

// Find returns the member with the given ID.
func (c *Cluster) Find(id string) (Node, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	n, ok := c.nodes[id]
	return n, ok
}

// Ping reports whether a node, which need not be a member any more, answers within half a second.
func (c *Cluster) Ping(n Node) bool {
	addr, err := netip.ParseAddrPort(n.Addr)
	if err != nil {
		return false
	}
	_, err = c.list.Ping(n.ID, net.UDPAddrFromAddrPort(addr))
	return err == nil
}

// ReplicaSet returns the members of a replica set.
func (c *Cluster) ReplicaSet(name string) []Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.sorted(func(n Node) bool { return slices.Contains(n.ReplicaSets, name) })
}

func (c *Cluster) sorted(want func(Node) bool) []Node {
	var out []Node
	for _, n := range c.nodes {
		if want(n) {
			out = append(out, n)
		}
	}
	slices.SortFunc(out, func(a, b Node) int { return cmp.Or(cmp.Compare(a.Role, b.Role), cmp.Compare(a.ID, b.ID)) })
	return out
}

func (c *Cluster) alive(id string) bool {
	_, ok := c.Find(id)
	return ok
}

func (c *Cluster) count() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.nodes)
}

// Own announces the partitions that this node owns, by topic. It replaces the previous
// announcement.
func (c *Cluster) Own(partitions map[string][]int32) { c.own.set(partitions, time.Now().UnixMilli()) }

// Owner returns the live member that most recently announced ownership of a partition, and the
// epoch of that announcement, which is roughly its time in Unix ms.
func (c *Cluster) Owner(topic string, partition int32) (owner Node, epoch int64, ok bool) {
	id, epoch := c.own.owner(topic, partition)
	owner, ok = c.Find(id)
	return owner, epoch, ok
}

// Tell publishes a note, an opaque payload of the caller's choice, to all members. It replaces this
// node's previous note. A note longer than MaxNote bytes is ignored.
func (c *Cluster) Tell(note []byte) { c.own.setNote(note, time.Now().UnixMilli()) }

// Told returns the latest note that each live member has published with Tell, by node ID.
func (c *Cluster) Told() map[string][]byte {
	out := map[string][]byte{}
	for _, announcement := range c.own.all() {
		if announcement.Topic == noteTopic {
			out[announcement.Node] = announcement.Bits
		}
	}
	return out
}

func nodeOf(n *memberlist.Node) Node {
	m, _ := parseMeta(n.Meta) // guard.NotifyAlive has already validated the metadata
	return Node{
		ID: n.Name, Role: m.Role, ReplicaSets: m.ReplicaSets, Tunnel: m.Tunnel, HTTP: m.HTTP, GRPC: m.GRPC, CutOff: m.CutOff,
		Addr: net.JoinHostPort(n.Addr.String(), strconv.Itoa(int(n.Port))),
	}
}
