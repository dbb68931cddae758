package node

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/internal/edge/memberships"
	"github.com/rocketcycle/rocketcycle/internal/edge/push"
	"github.com/rocketcycle/rocketcycle/internal/edge/reads"
	"github.com/rocketcycle/rocketcycle/internal/edge/server"
	"github.com/rocketcycle/rocketcycle/internal/edge/submit"
	"github.com/rocketcycle/rocketcycle/internal/flows/trigger"
	"github.com/rocketcycle/rocketcycle/internal/storage/query"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// edgeRole holds the node's server, and the services of the platform that it offers next to the application's.
type edgeRole struct {
	*process
	api      *adminAPI
	security Security
	// processors takes the requests and reads for partitions that this node owns.
	processors *processorRole

	edgeID   uint64 // marks the responses that are addressed to this edge
	server   *server.Server
	gateway  *gateway.Gateway // of server
	runner   submit.Runner
	database *query.Database
	reader   *reads.Reader
	members  *memberships.Cache // nil without memberships
	reads    *reads.Service
	push     *push.Service
	triggers atomic.Pointer[trigger.Runner] // nil until the edge serves
}

// open creates the server of the edge and its services.
func (e *edgeRole) open() (err error) {
	e.database = &query.Database{Target: e.targets[e.cfg.Platform.Primary().GetName()], Client: e.runner.Client, Published: e.currentConfig}
	e.edgeID = newEdgeID()
	e.reader = e.newReader()
	e.members = memberships.New(e.rules, e.reader.Memberships)
	e.reads = e.newReads()
	e.push = e.newPush()
	e.api.members = e.members
	operations, err := e.api.services(e.cfg.Platform.GetEdge().GetAdminApi())
	if err != nil {
		return err
	}
	app, cfg := e.cfg.Application, e.security.Edge(e.cfg.Platform.GetEdge())
	warnWithoutTenants(e.cfg.Platform.GetEdge(), app.Concerns, e.rules, e.cfg.Logger)
	cfg.Concerns, cfg.Interceptors, cfg.StreamInterceptors = app.Concerns, app.Interceptors, app.StreamInterceptors
	cfg.CheckCall = app.CheckCall
	cfg.ObserveCall = app.ObserveCall
	cfg.Clock, cfg.Logger, cfg.TracerProvider, cfg.MeterProvider = e.cfg.Now, e.cfg.Logger, e.cfg.TracerProvider, e.cfg.MeterProvider
	cfg.Store = e.cfg.Store
	cfg.DevelopmentDir = e.cfg.DevelopmentDir
	cfg.Frontend = app.Frontend
	cfg.Wrap = app.Wrap
	cfg.Runner = serviceRunner{&e.runner, e.database, e.reader}
	cfg.Reader, cfg.Reads, cfg.Members = e.reader, e.reads, e.members
	if e.cfg.Platform.GetEdge().GetLeasedReads() {
		cfg.Direct = e.reads.ReadDirectly
	}
	cfg.ID = e.id
	cfg.Peers = e.peers
	readService := service.Definition{
		Register: func(r grpc.ServiceRegistrar, _ txn.Runner) { edgev1.RegisterReadServiceServer(r, e.reads) }, OpenAPI: edgev1.ReadOpenAPI,
	}
	services := append(slices.Concat(app.Services, operations), readService, e.push.Service())
	e.server, err = server.New(cfg, services...)
	if err != nil {
		return err
	}
	e.gateway = e.server.Gateway()
	e.gateway.SetAuditor(e.api.auditReveal)
	return nil
}

// sessionConfig configures a session that submits every transaction through the log.
func (p *process) sessionConfig(router *topology.Router) submit.Config {
	types := p.cfg.Application.Types()
	return submit.Config{
		Log: p.cfg.log(), ResponseTopic: router.Names().ResponseTopic(),
		Logger: p.cfg.Logger,
		Client: txnsubmit.Config{
			Router: router, Describe: types.Describe,
			RecordBytes: router.RecordBytes, Now: p.cfg.Now,
		},
	}
}

// openSession opens the session of the edge, which adds direct submission and limits.
func (e *edgeRole) openSession(router *topology.Router) (*submit.Session, error) {
	limits := e.cfg.Platform.GetEdge()
	cfg := e.sessionConfig(router)
	cfg.Client.EdgeID = e.edgeID
	cfg.Owners = &submit.Owners{Local: e.processors.submitLocal, Peers: e.peers}
	cfg.Client.Router = &submit.PauseGate{
		Router: router, Pause: e.member.Pause, InFlight: e.runner.InFlight, MaxInFlight: int(limits.GetMaxInFlight()),
	}
	cfg.Client.Capacity = int(limits.GetMaxInFlight())
	cfg.Client.ShareReads = true
	cfg.Client.OnThrottle = e.gateway.Admission().Throttle
	cfg.OnAppend = e.gateway.Admission().ChargeAppend
	return submit.Open(cfg)
}

// run serves until ctx is done and the accepted requests have finished. It keeps reading the
// response topic until the longer-lived context core is done. It calls becomeReady once it can serve.
func (e *edgeRole) run(ctx, core context.Context, router *topology.Router, c *components, becomeReady func(context.Context)) error {
	session, err := e.openSession(router)
	if err != nil {
		return fmt.Errorf("edge: %w", err)
	}
	defer session.Close()
	e.processors.edge.Store(session)
	e.server.SetServing(false)
	c.supervise(core, "responses", session.Run)
	if e.members != nil {
		c.Go(func() { e.members.Run(core) })
	}

	serving, stop := context.WithCancel(ctx)
	defer stop()
	served := make(chan error, 1)
	go func() { served <- e.server.Run(serving) }()
	select {
	case <-both(serving, session.Ready(), e.member.Announced()):
		if ctx.Err() == nil {
			e.runner.Start(session.Client())
			e.api.start(router)
			stopPush, err := e.startPush(router)
			if err != nil {
				stop()
				return errors.Join(err, <-served)
			}
			defer stopPush()
			e.startTriggers(serving, router, c)
		}
	case <-e.member.Evicted():
	case err := <-served:
		return err
	}
	c.Go(func() {
		if e.server.AwaitServices(serving) {
			becomeReady(serving)
		}
	})
	select {
	case err = <-served:
	case <-e.member.Evicted():
		e.server.SetServing(false) // it must not accept requests for the length of the drain delay
		stop()
		return errors.Join(e.member.Err(), <-served)
	}
	if err == nil && ctx.Err() == nil {
		return errors.New("the edge stopped unexpectedly")
	}
	return err
}

// startTriggers starts the schedules and sources, which call the services of the edge.
func (e *edgeRole) startTriggers(ctx context.Context, router *topology.Router, c *components) {
	triggers := &trigger.Runner{
		Server: e.gateway, Log: e.cfg.log(), Names: router.Names(), State: e.member.State, CutNumber: e.runner.CutNumber, Member: e.id,
		SessionTimeout: e.cfg.SessionTimeout, Now: e.cfg.Now, Logger: e.cfg.Logger,
		Jobs: e.cfg.Application.jobsByName(), Transactions: &e.runner,
	}
	e.triggers.Store(triggers)
	c.supervise(ctx, "schedules", triggers.ServeSchedules)
	c.Go(func() { triggers.ServeSources(ctx) })
}

// both returns a channel that is closed once a and b are closed, or ctx is done.
func both(ctx context.Context, a, b <-chan struct{}) <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = await(ctx, a) && await(ctx, b)
	}()
	return done
}

// await waits until c is closed. It returns false if ctx is done first.
func await(ctx context.Context, c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	case <-ctx.Done():
		return false
	}
}

// newEdgeID returns a random edge ID.
func newEdgeID() uint64 {
	var seed [8]byte
	_, _ = rand.Read(seed[:]) // never fails, as documented
	return binary.BigEndian.Uint64(seed[:])
}

// serviceRunner is the transaction runner that is passed to the application's services. It also
// gives them read access to the primary database.
type serviceRunner struct {
	*submit.Runner
	database *query.Database
	reader   *reads.Reader
}

// Read implements postgres.Reader.
func (r serviceRunner) Read(ctx context.Context, level storage.Consistency, fn func(postgres.Tx) error, concerns ...string) error {
	return r.database.Read(ctx, level, fn, concerns...)
}
