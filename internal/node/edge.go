package node

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/edge/edgeconfig"
	"github.com/rocketcycle/rocketcycle/internal/edge/edgeparts"
	"github.com/rocketcycle/rocketcycle/internal/edge/submit"
	"github.com/rocketcycle/rocketcycle/internal/flows/trigger"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/query"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// newEdge creates the server of the edge and its services.
func (n *Node) newEdge() (err error) {
	n.database = &query.Database{Target: n.targets[n.cfg.Platform.Primary().GetName()], Client: n.runner.Client, Published: n.currentConfig}
	n.edgeID = newEdgeID()
	n.push, n.reads = n.newPush(), n.newReads()
	operations, err := n.adminServices(n.cfg.Platform.GetEdge().GetAdminApi())
	if err != nil {
		return err
	}
	app, cfg := n.cfg.Application, n.security.Edge(n.cfg.Platform.GetEdge())
	edgeconfig.WarnWithoutTenants(n.cfg.Platform.GetEdge(), app.Concerns, n.rules, n.cfg.Logger)
	cfg.Concerns, cfg.Interceptors, cfg.StreamInterceptors = app.Concerns, app.Interceptors, app.StreamInterceptors
	cfg.Clock, cfg.Logger, cfg.TracerProvider, cfg.MeterProvider = n.cfg.Now, n.cfg.Logger, n.cfg.TracerProvider, n.cfg.MeterProvider
	cfg.Store = n.cfg.Store
	readService := service.Definition{
		Register: func(r grpc.ServiceRegistrar, _ txn.Runner) { edgev1.RegisterReadServiceServer(r, n.reads) }, OpenAPI: edgev1.ReadOpenAPI,
	}
	services := append(slices.Concat(app.Services, operations), readService, n.push.Service())
	n.server, err = edge.NewServer(cfg, serviceRunner{&n.runner, n.database}, services...)
	if err != nil {
		return err
	}
	parts := edgeparts.Of(n.server)
	parts.ID = n.id
	parts.Peers = n.peers
	n.gateway = parts.Gateway
	return nil
}

// sessionConfig configures a session that submits every transaction through the log.
func (n *Node) sessionConfig(router *topology.Router) submit.Config {
	types := n.cfg.Application.Types()
	return submit.Config{
		Log: n.cfg.log(), ResponseTopic: router.Names().ResponseTopic(),
		ResponsePartitions: router.Config().GetResponsePartitions(), Logger: n.cfg.Logger,
		Client: txnclient.Config{
			Router: router, Describe: types.Describe,
			RecordBytes: router.RecordBytes, EdgeID: n.edgeID, Now: n.cfg.Now,
		},
	}
}

// openEdgeSession opens the session of the edge, which adds direct submission and limits.
func (n *Node) openEdgeSession(router *topology.Router) (*submit.Session, error) {
	e := n.cfg.Platform.GetEdge()
	cfg := n.sessionConfig(router)
	cfg.Owners = &submit.Owners{Local: n.processors.submitLocal, Peers: n.peers}
	cfg.Client.Router = &submit.PauseGate{
		Router: router, Pause: n.member.Pause, InFlight: n.runner.InFlight, MaxInFlight: int(e.GetMaxInFlight()),
	}
	cfg.Client.Capacity, cfg.Client.DefaultTimeout = int(e.GetMaxInFlight()), quantity.Duration(e.GetDefaultTimeout())
	cfg.Client.OnDebt = n.gateway.AdoptDebt
	return submit.Open(cfg)
}

// runEdge serves until ctx is done and the accepted requests have finished. It keeps reading the
// response topic until the longer-lived context core is done.
func (n *Node) runEdge(ctx, core context.Context, router *topology.Router, c *components) error {
	session, err := n.openEdgeSession(router)
	if err != nil {
		return fmt.Errorf("edge: %w", err)
	}
	defer session.Close()
	n.server.SetServing(false)
	c.supervise(core, "responses", session.Run)

	serving, stop := context.WithCancel(ctx)
	defer stop()
	served := make(chan error, 1)
	go func() { served <- n.server.Run(serving) }()
	select {
	case <-both(serving, session.Ready(), n.member.Announced()):
		if ctx.Err() == nil {
			n.runner.Start(session.Client())
			n.startAdmin(router)
			stopPush, err := n.startPush(router)
			if err != nil {
				stop()
				return errors.Join(err, <-served)
			}
			defer stopPush()
			n.startTriggers(serving, router, c)
		}
	case <-n.member.Evicted():
	case err := <-served:
		return err
	}
	c.Go(func() { n.becomeReady(serving) })
	select {
	case err = <-served:
	case <-n.member.Evicted():
		stop()
		return errors.Join(n.member.Err(), <-served)
	}
	if err == nil && ctx.Err() == nil {
		return errors.New("the edge stopped unexpectedly")
	}
	return err
}

// startTriggers starts the schedules and sources, which call the services of the edge.
func (n *Node) startTriggers(ctx context.Context, router *topology.Router, c *components) {
	triggers := &trigger.Runner{
		Server: n.gateway, Log: n.cfg.log(), Names: router.Names(), State: n.member.State, CutNumber: n.runner.CutNumber, Member: n.id,
		SessionTimeout: n.cfg.SessionTimeout, Now: n.cfg.Now, Logger: n.cfg.Logger,
	}
	n.triggers.Store(triggers)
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
}

// Read implements postgres.Reader.
func (r serviceRunner) Read(ctx context.Context, level storage.Consistency, fn func(postgres.Tx) error) error {
	return r.database.Read(ctx, level, fn)
}
