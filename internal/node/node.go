package node

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"github.com/rocketcycle/rocketcycle/internal/admin"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/edge/push"
	"github.com/rocketcycle/rocketcycle/internal/edge/resultcache"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/internal/storage/query"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Node is the part of a platform that one process runs. Run is called once;
// the other methods are safe for concurrent use.
type Node struct {
	cfg    Config
	server *edge.Server // nil without the edge role
	runner lateRunner
	// admin answers what operators ask, and does what they want; nil until it can.
	admin    atomic.Pointer[admin.Service]
	portal   portalPart
	targets  map[string]Target
	ready    chan struct{}
	presence *presence
	moves    *moves
	database *query.Database     // nil without the edge role
	auth     *auth.Authenticator // nil: everybody is let in
	gossip   *gossip
	push     *push.Service
	results  *resultcache.Cache
	counts   counts

	processors processorRole
	storage    storageRole
	stalls     stallMonitor

	mu      sync.Mutex
	version uint64
}

// New returns a node. It talks to nobody yet.
func New(cfg Config) (*Node, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	n := &Node{
		cfg: cfg, targets: map[string]Target{}, moves: newMoves(), ready: make(chan struct{}), presence: newPresence(),
		results: resultcache.New(cfg.Now, cfg.Store.MemoryBytes),
	}
	n.stalls.node = n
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
		var err error
		if n.server, err = n.newEdge(); err != nil {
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

// Ready is closed once every role of the node serves.
func (n *Node) Ready() <-chan struct{} { return n.ready }

// HTTPAddr and GRPCAddr return where the edge serves, "" before Ready or
// without that role.
func (n *Node) HTTPAddr() string {
	if n.server == nil {
		return ""
	}
	return n.server.HTTPAddr()
}

// GRPCAddr is described at HTTPAddr.
func (n *Node) GRPCAddr() string {
	if n.server == nil {
		return ""
	}
	return n.server.GRPCAddr()
}

// Run works until ctx ends and then drains: the edge finishes what it has
// accepted, then processors and writers finish their batches. It returns nil
// after a complete drain. An error before Ready is closed says why the node
// could not start: errcode.Unavailable while the brokers are away, errcode.NotFound if
// the platform was never published, errcode.FailedPrecondition if the published
// version does not fit the application.
func (n *Node) Run(ctx context.Context) error {
	defer n.closeTargets()
	if n.server != nil {
		defer n.database.Close()
		defer n.server.Close()
	}
	start, cancel := context.WithTimeout(ctx, n.cfg.StartTimeout)
	silence := time.AfterFunc(3*time.Second, func() {
		n.cfg.Logger.WarnContext(ctx, "waiting for the brokers", "kafka", n.cfg.Platform.GetKafka().GetBootstrap())
	})
	version, err := registry.Current(start, n.cfg.log(), n.cfg.Platform.Names())
	silence.Stop()
	cancel()
	if err != nil {
		if ctx.Err() != nil {
			return nil //nolint:nilerr // the caller ended it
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
	n.mu.Lock()
	n.version = version.GetVersion()
	n.moves.publish(version)
	n.mu.Unlock()

	// core ends after the edge has drained.
	core, stopCore := context.WithCancel(context.WithoutCancel(ctx))
	defer stopCore()
	// pages end with ctx, or when the edge has.
	pages, stopPortal := context.WithCancel(ctx)
	defer stopPortal()
	var parts sync.WaitGroup
	part := func(name string, run func(context.Context) error) {
		parts.Go(func() { supervise.Run(core, n.cfg.Logger, name, run) })
	}
	// gossiping ends with ctx, or when the edge has.
	gossiping, stopGossip := context.WithCancel(ctx)
	defer stopGossip()
	id := uuid.NewString()
	if n.cfg.Roles.Edge {
		if err := n.results.OpenStore(n.cfg.Store, n.cfg.Logger); err != nil {
			return err
		}
		defer n.results.CloseStore(n.cfg.Logger)
	}
	err = n.openGossip(ctx, router.Names(), id, n.cfg.Roles.names())
	defer n.gossip.closeTunnel()
	if err != nil {
		return fmt.Errorf("start: %w", err)
	}
	// The others hear that it goes when it begins to, not when it has drained.
	defer n.gossip.closeOnce()
	defer context.AfterFunc(ctx, n.gossip.closeOnce)()
	n.join(router.Names(), id, newEdgeID())
	g := &gauges{node: n, router: router}
	unobserve, err := g.observe()
	if err != nil {
		return fmt.Errorf("start: %w", err)
	}
	defer func() { _ = unobserve() }()
	if n.cfg.MeterProvider != nil {
		part("offsets for metrics", g.follow)
	}
	part("platform watch", func(ctx context.Context) error { return n.watch(ctx, router) })
	part("member", n.presence.beMember)
	part("acknowledgements", n.presence.acknowledge)
	part("lag detector", func(ctx context.Context) error { return n.presence.watchLag(ctx, &n.cfg) })
	parts.Go(func() { supervise.Run(gossiping, n.cfg.Logger, "gossip", n.runGossip) })
	parts.Go(func() { n.forgetGone(gossiping) })
	parts.Go(func() { n.runTunnel(core) })
	if n.cfg.Roles.Processor || n.cfg.Roles.Storage || n.cfg.Roles.Admin {
		part("chores", func(ctx context.Context) error { return runChores(ctx, &n.cfg, n.presence, router, n.history()) })
	}
	if n.cfg.Roles.Processor || n.cfg.Roles.Storage {
		part("stall monitor", n.stalls.run)
		part("progress watch", (&progressWatch{node: n, router: router}).run)
	}
	if n.cfg.Roles.Processor {
		part("config Concerns", func(ctx context.Context) error { return n.processors.followConfigs(ctx, router.Names()) })
		part("repartition watch", n.processors.watchRepartitions)
		part("processor", n.processors.runProcessor)
	}
	if n.cfg.Roles.Storage {
		n.storage.addWriters(router)
		for _, w := range n.storage.writers {
			part("storage of "+w.concern+" in "+w.target, w.run)
		}
		if table := n.history(); table != nil && n.cfg.history() > 0 && n.cfg.writes(n.cfg.Platform.Primary()) {
			part("history", n.newRecorder(router.Names(), table).Run)
		}
		part("inbox", func(ctx context.Context) error { return n.serveInbox(ctx, router) })
	}
	var failure error
	if n.cfg.Roles.Portal {
		failure = n.startPortal(pages, router, &parts)
	}
	switch {
	case failure != nil:
	case n.cfg.Roles.Edge:
		failure = n.runEdge(ctx, core, router, &parts)
	default:
		failure = n.serveUntilFenced(ctx, &parts)
	}
	stopPortal()
	stopGossip()
	stopCore()
	n.presence.drain(&parts, n.cfg.SessionTimeout)
	return failure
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

// WriterStatus is what the storage worker of a Concern and a target tells about
// itself.
type WriterStatus struct {
	Concern, Target string
	writer.Status
}

// StorageStatus returns the status of each storage worker of the node, by target
// and Concern. Safe for concurrent use.
func (n *Node) StorageStatus() []WriterStatus {
	n.storage.mu.Lock()
	writers := n.storage.writers
	n.storage.mu.Unlock()
	out := make([]WriterStatus, 0, len(writers))
	for _, w := range writers {
		s := WriterStatus{Concern: w.concern, Target: w.target}
		if now := w.now.Load(); now != nil {
			s.Status = (*now).Status()
		}
		out = append(out, s)
	}
	return out
}
