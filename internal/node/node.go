package node

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/edge/peers"
	"github.com/rocketcycle/rocketcycle/internal/edge/submit"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/ops/monitor"
	"github.com/rocketcycle/rocketcycle/internal/storage/indexing"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Node is the part of a platform that one process runs. It starts and stops the roles, each of which owns its state.
// Run must be called only once; the other methods are safe for concurrent use.
type Node struct {
	*process
	// security is shared by the edge and the portal.
	security     Security
	certificates []certificates
	created      time.Time
	ready        chan struct{}

	edge       *edgeRole // nil without that role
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
	// A role would take this for an outage, and retry forever.
	if err := kafka.CheckClient(); err != nil {
		return nil, err
	}
	if err := cfg.openMail(); err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	p, err := newProcess(cfg)
	if err != nil {
		return nil, err
	}
	n := &Node{process: p, certificates: cfg.watchCertificates(), created: time.Now(), ready: make(chan struct{})}
	api := &adminAPI{process: p, deferred: admin.Deferred{ErrStarting: submit.ErrStarting}}
	n.processors = processorRole{
		id: n.id, cfg: &n.cfg, targets: n.targets, versions: n.versions, guard: n.guard, peers: n.peers,
		budgets: budget.NewLedger(), ownIndexes: cfg.Application.indexNames(),
	}
	if cfg.Roles.Edge || cfg.Roles.Portal {
		n.security, err = OpenSecurity(cfg.Platform.File, cfg.DevTokens, cfg.Now, cfg.Logger)
	}
	if err == nil && cfg.Roles.Edge {
		n.edge = &edgeRole{process: p, api: api, security: n.security, processors: &n.processors}
		api.callers = n.edge.callers
		err = n.edge.open()
		n.security.onlyTokens = err == nil && n.edge.server.HasOnlyTokens()
	}
	if err == nil && !n.security.onlyTokens {
		err = cfg.ErrWithoutTokens
	}
	if err != nil {
		n.close()
		return nil, err
	}
	if n.security.onlyTokens && (cfg.Roles.Portal || cfg.Platform.GetEdge().GetAdminApi()) {
		cfg.Logger.Warn("the portal and the admin API refuse everyone, because the application's own tokens identify no staff; " +
			`create an API key with "platform key", and set edge.auth.keys in the platform file`)
	}
	n.portal = portalRole{process: p, api: api, security: n.security}
	n.storage = storageRole{process: p}
	if n.edge != nil {
		n.storage.edgeClient = n.edge.runner.Client
	}
	return n, nil
}

// close releases the resources that New has opened.
func (n *Node) close() {
	n.security.Close()
	n.targets.close()
}

// ID identifies the node in the platform topic and in the cluster.
func (n *Node) ID() string { return n.id }

// Peers returns the node's connection to the cluster, which is open after Ready.
func (n *Node) Peers() *peers.Peers { return n.peers }

// Ready is closed once every role of the node is serving.
func (n *Node) Ready() <-chan struct{} { return n.ready }

// HTTPAddr returns the HTTP address of the edge, or "" before Ready or without that role.
func (n *Node) HTTPAddr() string {
	if n.edge == nil {
		return ""
	}
	return n.edge.server.HTTPAddr()
}

// GRPCAddr returns the gRPC address of the edge, or "" before Ready or without that role.
func (n *Node) GRPCAddr() string {
	if n.edge == nil {
		return ""
	}
	return n.edge.server.GRPCAddr()
}

// Run runs the node until ctx is done, and then drains it: the edge finishes the requests it has
// accepted, then the processor and the storage workers finish their batches. It returns nil after a
// complete drain.
//
// An error before Ready is closed says why the node could not start: errcode.Unavailable if the
// brokers are unreachable, errcode.NotFound if the platform was never published, and
// errcode.FailedPrecondition if the published version does not match the application or the primary
// database.
func (n *Node) Run(ctx context.Context) error {
	defer n.close()
	if n.edge != nil {
		defer n.edge.server.Close()
	}
	state, err := n.readState(ctx)
	if err != nil {
		if ctx.Err() != nil {
			return nil // cancellation by the caller is not an error
		}
		return fmt.Errorf("start: %w", err)
	}
	version := state.Current
	if err := cmp.Or(n.processors.setIndexes(state), Fits(n.cfg.Application, version.GetConfig())); err != nil {
		return fmt.Errorf("start: %w", err)
	}
	if err := n.targets.check(ctx, &n.cfg, state); err != nil {
		return fmt.Errorf("start: %w", err)
	}
	router := topology.NewRouter(version.GetConfig())
	n.versions.Update(version)
	for _, t := range n.targets {
		t.Bind(topology.LogOf(version.GetConfig()))
	}
	if n.guard.Target != nil {
		err := n.checkPrimary(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return fmt.Errorf("start: %w", err)
		}
	}
	if n.cfg.Roles.Processor {
		if err := indexing.Invalidate(ctx, n.cfg.log(), router.Names(), state, n.guard.Position()); err != nil && ctx.Err() == nil {
			return fmt.Errorf("start: %w", err)
		}
	}
	defer n.peers.CloseTunnel()
	defer n.peers.Leave()
	if err := n.openPeers(ctx, router.Names()); err != nil {
		return fmt.Errorf("start: %w", err)
	}
	// Leave the cluster when the drain begins, not when it ends.
	defer context.AfterFunc(ctx, n.peers.Leave)()
	n.member = n.newMember(router)
	m := monitor.New(n.monitorConfig(router))
	unobserve, err := n.observe(m)
	if err != nil {
		return fmt.Errorf("start: %w", err)
	}
	defer func() { _ = unobserve() }()
	return n.serve(ctx, router, m)
}

// checkPrimary returns an error if the node must not start with its primary database.
func (n *Node) checkPrimary(ctx context.Context) error {
	if err := n.guard.Poll(ctx); err != nil {
		return err
	}
	session := max(n.cfg.SessionTimeout, n.cfg.workLog().MinSession)
	ctx, cancel := context.WithTimeout(ctx, n.cfg.StartTimeout+session)
	defer cancel()
	return n.guard.CheckNew(ctx, n.cfg.Platform.Primary().GetName(), session)
}

// components tracks the goroutines of a node.
type components struct {
	sync.WaitGroup
	logger *slog.Logger
	failed *monitor.TaskFailures
}

// supervise runs a component until ctx is done, and restarts it whenever it fails.
func (c *components) supervise(ctx context.Context, name string, run func(context.Context) error) {
	c.Go(func() {
		supervise.Run(ctx, c.logger, name, func(ctx context.Context) error {
			defer c.failed.Add(name) // unless the node is stopping, a component returns only if it has failed
			return run(ctx)
		})
	})
}

// wait waits for all components to stop. The evicted channel is closed if the process must stop working (see
// member.Member.Evicted). Its components may then hang, so wait gives up after the grace period. That period must
// be long enough for other processes to take over their work.
func (c *components) wait(evicted <-chan struct{}, grace time.Duration) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		c.Wait()
	}()
	select {
	case <-done:
		return
	case <-evicted:
	}
	select {
	case <-done:
	case <-time.After(grace):
	}
}

// serve starts the components of every role, and returns when they have stopped.
func (n *Node) serve(ctx context.Context, router *topology.Router, m *monitor.Monitor) error {
	// The platform watch stops last. A processor that is stopped during a takeover finishes it, and waits for the watch.
	last := &components{logger: n.cfg.Logger, failed: &n.failedTasks}
	defer last.wait(n.member.Evicted(), 3*time.Second) // the member takes up to 2 s to record its departure
	watching, stopWatching := context.WithCancel(context.WithoutCancel(ctx))
	defer stopWatching()
	last.supervise(watching, "platform watch", n.member.Watch)
	// So does the tunnel, or other processors would take this one for crashed while it releases its partitions.
	last.Go(func() { n.peers.Serve(watching) })
	// The same holds for the session. As long as that lasts, publishers wait for the process's acknowledgements.
	last.supervise(watching, "member", n.member.KeepSession)
	last.supervise(watching, "acknowledgements", n.member.Acknowledge)

	c := &components{logger: n.cfg.Logger, failed: &n.failedTasks}
	defer c.wait(n.member.Evicted(), 2*n.cfg.SessionTimeout)
	// The core context stays alive after ctx is done, until the edge has drained. Requests that the
	// edge has accepted still need the components that run under it.
	core, stopCore := context.WithCancel(context.WithoutCancel(ctx))
	defer stopCore()
	// The front context is canceled as soon as ctx is done or the edge stops.
	front, stopFront := context.WithCancel(ctx)
	defer stopFront()

	c.supervise(core, "broker watch", func(ctx context.Context) error { return kafka.DisconnectFenced(ctx, n.cfg.log()) })
	c.supervise(core, "lag detector", n.member.WatchLag)
	c.supervise(core, "topic watch", n.member.WatchTopics)
	c.Go(func() { n.peers.Gossip(front, n.localState()) })
	if n.guard.Target != nil {
		c.supervise(core, "timeline watch", n.watchTimeline)
		c.Go(func() {
			if err := n.guard.Run(core); err != nil {
				n.member.Evict(err)
			}
		})
	}
	roles := n.cfg.Roles
	if n.cfg.MeterProvider != nil {
		c.supervise(core, "lag metrics", m.WatchLag)
		if roles.Edge || roles.Portal || roles.Admin { // the ACLs of the other roles do not permit the check
			c.supervise(front, "platform check", m.WatchPlatform)
		}
	}
	if roles.Processor || roles.Storage || roles.Admin {
		c.supervise(core, "maintenance", func(ctx context.Context) error { return n.runMaintenance(ctx, router) })
	}
	if sender := n.cfg.mailSender(); sender != nil {
		c.Go(func() { sender.Run(core) })
	}
	c.supervise(core, "problem monitor", m.WatchProblems)
	if roles.Processor || roles.Storage {
		c.supervise(core, "progress watch", m.WatchProgress)
		c.supervise(core, "failure detector", n.detectFailures)
	}
	if roles.Processor || n.cfg.writes(n.cfg.Platform.Primary()) {
		c.supervise(core, "indexes", func(ctx context.Context) error {
			return n.storage.runIndexing(ctx, router, c, n.processors.hasPartitions)
		})
	}
	if roles.Processor {
		n.processors.start(core, n.process, router.Names(), c)
	}
	if roles.Storage {
		n.storage.start(core, router, c)
	}
	if roles.Portal {
		if err := n.portal.start(front, router, c); err != nil {
			return err
		}
	}
	if roles.Edge {
		c.supervise(front, "request watch", m.WatchRequests)
		c.Go(func() {
			if await(front, n.ready) {
				n.edge.watchReadiness(front)
			}
		})
		return n.edge.run(ctx, core, router, c, n.becomeReady)
	}
	c.Go(func() { n.becomeReady(front) })
	select {
	case <-ctx.Done():
		return nil
	case <-n.member.Evicted():
		return n.member.Err()
	}
}

// becomeReady marks the node as ready once it is a member of the platform and its processor serves
// its partitions.
func (n *Node) becomeReady(ctx context.Context) {
	if !await(ctx, n.member.Announced()) {
		return
	}
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for n.cfg.Roles.Processor && !n.processors.ready() {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
	if n.edge != nil {
		n.edge.server.SetServing(true)
	}
	close(n.ready)
}
