package node

import (
	"context"
	"errors"
	"os"
	"slices"
	"sync"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// presence is what a node knows of its platform, and the platform of it.
type presence struct {
	state  atomic.Pointer[registry.State]
	orders atomic.Pointer[processor.PauseSet]
	member *registry.Membership
	edge   uint64
	// announced is closed once the node has read its own announcement, and so
	// everything that was published before.
	announced chan struct{}
	// acks has the latest state that was not acknowledged yet.
	acks chan *registry.State
	// out is closed when the node must not work any more; why says the reason.
	out chan struct{}
	why error

	mu      sync.Mutex
	changed chan struct{}
}

func newPresence() *presence {
	return &presence{announced: make(chan struct{}), acks: make(chan *registry.State, 1), out: make(chan struct{}), changed: make(chan struct{})}
}

// change returns a channel that is closed at the next change of what is paused.
func (p *presence) change() <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.changed
}

// targetPaused reports whether nothing is to be written to a storage target.
func (p *presence) targetPaused(target string) bool {
	s := p.state.Load()
	return s != nil && s.TargetPaused(target) != nil
}

// pause returns the operation that paused a partition, or nil.
func (p *presence) pause(concern string, partition int32) *rkcyv1.Operation {
	if s := p.state.Load(); s != nil {
		return s.Paused(concern, partition)
	}
	return nil
}

// names returns the names of what the node runs.
func (r Roles) names() (names []string) {
	for _, role := range []struct {
		has  bool
		name string
	}{{r.Edge, "edge"}, {r.Admin, registry.RoleAdmin}, {r.Processor, registry.RoleProcess}, {r.Storage, "storage"}, {r.Portal, "portal"}} {
		if role.has {
			names = append(names, role.name)
		}
	}
	return names
}

// join prepares the announcement of the node.
func (n *Node) join(names topology.Names, id string, edge uint64) {
	m := &rkcyv1.Member{Id: id, Roles: n.cfg.Roles.names(), Gossip: n.peers.Addr()}
	m.Host, _ = os.Hostname()
	if n.cfg.Roles.Edge {
		m.Edge = edge
	}
	n.presence.edge = m.GetEdge()
	n.presence.member = registry.NewMembership(n.cfg.log(), names, m, n.cfg.SessionTimeout)
}

// watch follows the platform topic.
func (n *Node) watch(ctx context.Context, router *topology.Router) error {
	err := registry.Follow(ctx, n.cfg.log(), n.cfg.Platform.Names(), func(s *registry.State) { n.take(router, s) })
	if err == nil && ctx.Err() == nil {
		return errors.New("the watch ended")
	}
	return err
}

// take goes by what the platform topic says now.
func (n *Node) take(router *topology.Router, s *registry.State) {
	failpoint.Hit(failpoint.PlatformRead)
	p := n.presence
	before := p.state.Swap(s)
	if s.Current.GetVersion() > n.version() {
		n.cfg.Logger.Info("a new version of the platform was published", "version", s.Current.GetVersion(), "author", s.Current.GetAuthor())
		router.Update(s.Current.GetConfig())
		n.moves.publish(s.Current)
	}
	if n.server != nil && (before == nil || before.Current != s.Current) {
		n.server.LimitCallers(s.Current.GetConfig().GetCallers())
	}
	if before == nil || !slices.EqualFunc(before.Pauses, s.Pauses, equal) || len(before.Fences) != len(s.Fences) {
		p.applyPauses(s)
	}
	member := p.member.ID()
	if !isClosed(p.announced) && s.Has(member) {
		close(p.announced)
	}
	if before.Has(member) && !s.Has(member) && s.FencedMember(member) == nil {
		p.member.AnnounceAgain() // if it has said goodbye, nobody hears this
	}
	if s.FencedMember(member) != nil || p.edge != 0 && s.FencedEdge(p.edge) != nil {
		p.leave(errFenced())
	}
	if version, _ := s.Acknowledged(member, ""); s.Has(member) && version < s.Current.GetVersion() {
		select {
		case <-p.acks: // an older one
		default:
		}
		p.acks <- s
	}
}

func equal(a, b *rkcyv1.Operation) bool { return proto.Equal(a, b) }

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// applyPauses tells processor and storage workers what is paused, and who is fenced.
func (p *presence) applyPauses(s *registry.State) {
	var set *processor.PauseSet
	for _, op := range s.Pauses {
		if scope := op.GetScope(); scope.GetConcern() != "" {
			set = set.With(scope.GetConcern(), scope.GetPartition())
		}
	}
	for _, f := range s.Fences {
		set = set.WithFenced(f.GetEdges())
	}
	p.orders.Store(set)
	p.mu.Lock()
	close(p.changed)
	p.changed = make(chan struct{})
	p.mu.Unlock()
}

// acknowledge says that the node goes by the published version.
func (p *presence) acknowledge(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case s := <-p.acks:
			if err := p.member.Acknowledge(ctx, s.Current.GetVersion(), "", s.Next); err != nil {
				select {
				case p.acks <- s: // once more
				default:
				}
				return err
			}
		}
	}
}
