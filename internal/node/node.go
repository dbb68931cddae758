package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"github.com/rocketcycle/rocketcycle/internal/admin"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/edge/peers"
	"github.com/rocketcycle/rocketcycle/internal/edge/push"
	"github.com/rocketcycle/rocketcycle/internal/edge/reads"
	"github.com/rocketcycle/rocketcycle/internal/edge/resultcache"
	"github.com/rocketcycle/rocketcycle/internal/edge/submit"
	"github.com/rocketcycle/rocketcycle/internal/flows/trigger"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/internal/storage/query"
	"github.com/rocketcycle/rocketcycle/internal/telemetry/monitor"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Node is the part of a platform that one process runs. Run must be called only once; the other
// methods are safe for concurrent use.
type Node struct {
	cfg Config
	// id identifies the node in the platform topic and in the cluster.
	id      string
	targets map[string]Target
	ready   chan struct{}

	presence *presence
	moves    *moves
	peers    *peers.Peers
	results  *peers.Results
	admin    admin.Deferred
	auth     *auth.Authenticator // nil if callers are not authenticated

	// These belong to the edge role. Without it, the pointers are nil.
	server   *edge.Server
	runner   submit.Runner
	database *query.Database
	reads    *reads.Service
	push     *push.Service
	triggers atomic.Pointer[trigger.Runner] // nil until the edge serves

	portal     portalRole
	processors processorRole
	storage    storageRole
}

// New returns a node. It does not connect to any server.
func New(cfg Config) (*Node, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	n := &Node{
		cfg: cfg, id: uuid.NewString(), targets: map[string]Target{}, ready: make(chan struct{}), moves: newMoves(), presence: newPresence(),
		peers: peers.New(cfg.Cluster, cfg.Logger), admin: admin.Deferred{ErrStarting: submit.ErrStarting},
	}
	n.results = &peers.Results{Peers: n.peers, Cache: resultcache.New(cfg.Now, cfg.Store.MemoryBytes)}
	n.processors = processorRole{cfg: &n.cfg, targets: n.targets, presence: n.presence, moves: n.moves, configs: newConfigs()}
	n.storage = storageRole{cfg: &n.cfg, targets: n.targets, presence: n.presence, moves: n.moves, toldInterval: toldInterval}
	for _, t := range cfg.shownTargets() {
		target, err := cfg.OpenTarget(t)
		if err != nil {
			n.closeTargets()
			return nil, txn.Errorf(errcode.InvalidArgument, "storage target %s: %w", t.GetName(), err)
		}
		n.targets[t.GetName()] = target
	}
	if err := n.openAuth(); err != nil {
		n.closeTargets()
		return nil, err
	}
	if cfg.Roles.Edge {
		if err := n.newEdge(); err != nil {
			n.closeTargets()
			return nil, err
		}
	}
	return n, nil
}

func (n *Node) closeTargets() {
	n.closeAuth()
	for _, t := range n.targets {
		t.Close()
	}
}

// Ready is closed once every role of the node is serving.
func (n *Node) Ready() <-chan struct{} { return n.ready }

// version returns the number of the latest platform version that the node has read.
func (n *Node) version() uint64 {
	v, _, _ := n.moves.look()
	return v.GetVersion()
}

// HTTPAddr returns the HTTP address of the edge, or "" before Ready or without that role.
func (n *Node) HTTPAddr() string {
	if n.server == nil {
		return ""
	}
	return n.server.HTTPAddr()
}

// GRPCAddr returns the gRPC address of the edge, or "" before Ready or without that role.
func (n *Node) GRPCAddr() string {
	if n.server == nil {
		return ""
	}
	return n.server.GRPCAddr()
}

// Run runs the node until ctx is done, and then drains it: the edge finishes the requests it has
// accepted, then the processor and the storage workers finish their batches. It returns nil after a
// complete drain.
//
// An error before Ready is closed says why the node could not start: errcode.Unavailable if the
// brokers are unreachable, errcode.NotFound if the platform was never published, and
// errcode.FailedPrecondition if the published version does not match the application.
func (n *Node) Run(ctx context.Context) error {
	defer n.closeTargets()
	if n.server != nil {
		defer n.database.Close()
		defer n.server.Close()
	}
	version, err := n.readVersion(ctx)
	if err != nil {
		if ctx.Err() != nil {
			return nil //nolint:nilerr // canceled by the caller
		}
		return fmt.Errorf("start: %w", err)
	}
	if err := Fits(n.cfg.Application, version.GetConfig()); err != nil {
		return fmt.Errorf("start: %w", err)
	}
	if err := n.checkTargets(ctx); err != nil {
		return fmt.Errorf("start: %w", err)
	}
	router := topology.NewRouter(version.GetConfig())
	n.moves.publish(version)
	if n.cfg.Roles.Edge {
		if err := n.results.Cache.OpenStore(n.cfg.Store, n.cfg.Logger); err != nil {
			return err
		}
		defer n.results.Cache.CloseStore(n.cfg.Logger)
	}
	defer n.peers.CloseTunnel()
	defer n.peers.Leave()
	if err := n.openPeers(ctx, router.Names()); err != nil {
		return fmt.Errorf("start: %w", err)
	}
	// Leave the cluster when the drain begins, not when it ends.
	defer context.AfterFunc(ctx, n.peers.Leave)()
	n.join(router.Names(), n.id, newEdgeID())
	m := monitor.New(n.monitorConfig(router))
	unobserve, err := n.observe(m)
	if err != nil {
		return fmt.Errorf("start: %w", err)
	}
	defer func() { _ = unobserve() }()
	return n.serve(ctx, router, m)
}

// readVersion reads the current version of the platform, waiting for at most StartTimeout.
func (n *Node) readVersion(ctx context.Context) (*rkcyv1.PlatformVersion, error) {
	ctx, cancel := context.WithTimeout(ctx, n.cfg.StartTimeout)
	defer cancel()
	warning := time.AfterFunc(3*time.Second, func() {
		n.cfg.Logger.WarnContext(ctx, "waiting for the brokers", "kafka", n.cfg.Platform.GetKafka().GetBootstrap())
	})
	defer warning.Stop()
	return registry.Current(ctx, n.cfg.log(), n.cfg.Platform.Names())
}

// components tracks the goroutines of a node.
type components struct {
	sync.WaitGroup
	logger *slog.Logger
}

// supervise runs a component until ctx is done, and restarts it whenever it fails.
func (c *components) supervise(ctx context.Context, name string, run func(context.Context) error) {
	c.Go(func() { supervise.Run(ctx, c.logger, name, run) })
}

// serve starts the components of every role, and returns when they have stopped.
func (n *Node) serve(ctx context.Context, router *topology.Router, m *monitor.Monitor) error {
	c := &components{logger: n.cfg.Logger}
	defer n.presence.drain(&c.WaitGroup, n.cfg.SessionTimeout)
	// core outlives ctx until the edge has drained, because accepted requests need these components.
	core, stopCore := context.WithCancel(context.WithoutCancel(ctx))
	defer stopCore()
	// front is done when ctx is, or when the edge stops.
	front, stopFront := context.WithCancel(ctx)
	defer stopFront()

	c.supervise(core, "platform watch", func(ctx context.Context) error { return n.watch(ctx, router) })
	c.supervise(core, "member", n.presence.beMember)
	c.supervise(core, "acknowledgements", n.presence.acknowledge)
	c.supervise(core, "lag detector", func(ctx context.Context) error { return n.presence.watchLag(ctx, &n.cfg) })
	c.Go(func() { n.peers.Gossip(front, n.localState()) })
	c.Go(func() { n.peers.Serve(core) })
	roles := n.cfg.Roles
	if n.cfg.MeterProvider != nil {
		c.supervise(core, "lag metrics", m.WatchLag)
	}
	if roles.Processor || roles.Storage || roles.Admin {
		c.supervise(core, "chores", func(ctx context.Context) error { return runChores(ctx, &n.cfg, n.presence, router, n.history()) })
	}
	if roles.Processor || roles.Storage {
		c.supervise(core, "stall monitor", m.WatchStalls)
		c.supervise(core, "progress watch", m.WatchProgress)
	}
	if roles.Processor {
		c.supervise(core, "config Concerns", func(ctx context.Context) error { return n.processors.followConfigs(ctx, router.Names()) })
		c.supervise(core, "repartition watch", n.processors.watchRepartitions)
		c.supervise(core, "processor", n.processors.runProcessor)
	}
	if roles.Storage {
		n.startStorage(core, router, c)
	}
	if roles.Portal {
		if err := n.startPortal(front, router, c); err != nil {
			return err
		}
	}
	if roles.Edge {
		return n.runEdge(ctx, core, router, c)
	}
	return n.serveUntilFenced(ctx, &c.WaitGroup)
}

// startStorage starts the components of the storage role.
func (n *Node) startStorage(ctx context.Context, router *topology.Router, c *components) {
	n.storage.addWriters(router)
	for _, w := range n.storage.writers {
		c.supervise(ctx, "storage of "+w.concern+" in "+w.target, w.run)
	}
	if !n.cfg.writes(n.cfg.Platform.Primary()) {
		return
	}
	if table := n.history(); table != nil && n.cfg.history() > 0 {
		c.supervise(ctx, "history", n.newRecorder(router.Names(), table).Run)
	}
	c.Go(func() { n.serveInbox(ctx, router, c) })
}

// becomeReady waits until the node is a member of the platform and its processor
// serves its share, and says so.
func (n *Node) becomeReady(ctx context.Context) {
	select {
	case <-n.presence.announced:
	case <-ctx.Done():
		return
	}
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for n.cfg.Roles.Processor && !n.processors.settled() {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
	if n.server != nil {
		n.server.SetServing(true)
	}
	close(n.ready)
}

// checkTargets compares the tables of every target with the mappings, and sees to it that
// values of unique fields count that rows had before. A
// database that is away is no reason not to start: what is cached can be
// served, and the writers wait for it.
func (n *Node) checkTargets(ctx context.Context) error {
	var faults, values []error
	for _, used := range n.cfg.usedTargets() {
		name, t := used.GetName(), n.targets[used.GetName()]
		check, cancel := context.WithTimeout(ctx, 5*time.Second)
		err := t.CheckSchema(check)
		cancel()
		sound := err == nil
		if sound {
			err = t.CompleteValues(ctx)
		}
		switch {
		case err == nil:
		case txn.CodeOf(err) == errcode.Unavailable, txn.CodeOf(err) == errcode.Unauthenticated: // its rights can be mended, too
			told := "a database is away; starting without it"
			if sound {
				told = "values of unique fields are not complete; it is tried again when they are needed"
			}
			n.cfg.Logger.Warn(told, "target", name, "error", err)
		case sound:
			values = append(values, fmt.Errorf("storage target %s: %w", name, err))
		default:
			faults = append(faults, fmt.Errorf("storage target %s: %w", name, err))
		}
	}
	if err := errors.Join(faults...); err != nil {
		return txn.Errorf(errcode.FailedPrecondition, "%w; make the tables with the command \"db migrate\"; a migration that is missing is written by \"db draft\"", err)
	}
	if err := errors.Join(values...); err != nil {
		return txn.Errorf(errcode.FailedPrecondition, "%w", err)
	}
	return nil
}

// Fits reports every Concern that only one of application and published platform
// knows.
func Fits(app Application, p *rkcyv1.PlatformConfig) error {
	var faults []error
	known := map[string]bool{}
	for _, c := range app.AllConcerns() {
		known[c.Definition.Name] = true
		if _, err := topology.ConcernOf(p, c.Definition.Name); err != nil {
			faults = append(faults, fmt.Errorf("the published platform has no Concern %q; add it to the platform file and run %s platform update",
				c.Definition.Name, app.Name))
		}
	}
	for _, own := range app.consumers() {
		if c, err := topology.ConcernOf(p, app.concernOf(own)); err == nil && topology.ChangeHandlerOf(c, own.Name) == nil {
			faults = append(faults, fmt.Errorf("the published platform has no consumer %q of %s; run %s platform update", own.Name, c.GetName(), app.Name))
		}
	}
	for _, c := range p.GetConcerns() {
		if !known[c.GetName()] {
			faults = append(faults, fmt.Errorf("the published platform has a Concern %q that %s does not define", c.GetName(), app.Name))
		}
	}
	if err := errors.Join(faults...); err != nil {
		return txn.Errorf(errcode.FailedPrecondition, "%w", err)
	}
	return nil
}

// ProcessorStatus returns what the node's processor tells about itself; ok is
// false while there is none. Safe for concurrent use.
func (n *Node) ProcessorStatus() (status processor.Status, ok bool) {
	p := n.processors.get()
	if p == nil {
		return processor.Status{}, false
	}
	return p.Status(), true
}

// StorageStatus returns the status of each storage worker and change handler of the node.
func (n *Node) StorageStatus() []monitor.ReaderStatus {
	n.storage.mu.Lock()
	writers := n.storage.writers
	n.storage.mu.Unlock()
	out := make([]monitor.ReaderStatus, 0, len(writers))
	for _, w := range writers {
		s := monitor.ReaderStatus{Concern: w.concern, Target: w.target}
		if now := w.now.Load(); now != nil {
			s.Status = (*now).Status()
		}
		out = append(out, s)
	}
	return out
}
