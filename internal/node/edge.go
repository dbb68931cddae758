package node

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/internal/edge/tunnel"
	"github.com/rocketcycle/rocketcycle/internal/flows/trigger"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnclient"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/storage/query"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// lateRunner is the runner that services are made with, before the client
// behind it exists.
type lateRunner struct {
	client atomic.Pointer[txnclient.Client]
}

func (r *lateRunner) get() (*txnclient.Client, error) {
	if c := r.client.Load(); c != nil {
		return c, nil
	}
	return nil, errStarting()
}

// Run implements txn.Runner.
func (r *lateRunner) Run(ctx context.Context, b *txn.Builder) (*txn.Result, error) {
	c, err := r.get()
	if err != nil {
		return nil, err
	}
	return c.Run(ctx, b)
}

// RunFor runs a transaction whose end is not waited for longer than wait.
func (r *lateRunner) RunFor(ctx context.Context, b *txn.Builder, wait time.Duration) (*txn.Result, txn.ID, error) {
	c, err := r.get()
	if err != nil {
		return nil, txn.ID{}, err
	}
	return c.RunFor(ctx, b, wait)
}

func (n *Node) newEdge() (*edge.Server, error) {
	e := n.cfg.Platform.GetEdge()
	n.push = newPush(n.cfg, &n.runner)
	database := &query.Database{Log: n.cfg.log(), Client: n.runner.get, Published: func() (*rkcyv1.PlatformConfig, <-chan struct{}) {
		v, _, changed := n.moves.look()
		return v.GetConfig(), changed
	}}
	n.database = database
	if primary := n.cfg.Platform.Primary(); primary != nil {
		database.Target = n.targets[primary.GetName()]
	}
	return edge.New(n.secured(edge.Config{
		HTTPAddr: e.GetHttp(), GRPCAddr: e.GetGrpc(),
		MaxRequestBytes: int(quantity.Size(e.GetMaxRequestBytes())), MaxInFlight: int(e.GetMaxInFlight()),
		DefaultTimeout: quantity.Duration(e.GetDefaultTimeout()), AllowedOrigins: e.GetAllowedOrigins(), TrustedProxies: e.GetTrustedProxies(),
		AccessLog: e.GetAccessLog(), Keepalive: keepalive(e.GetKeepalive()), Clock: n.cfg.Now,
		Logger:         n.cfg.Logger,
		TracerProvider: n.cfg.TracerProvider, MeterProvider: n.cfg.MeterProvider,
	}), slices.Concat(n.cfg.Application.Services(gateway.Runner{Runner: serviceRunner{&n.runner, database}}), n.adminServices(), []edge.Service{
		n.newReads(database).service(), clusterService{node: n}.service(), n.push.Service(),
	})...)
}

func keepalive(k *platformv1.Keepalive) edge.KeepaliveConfig {
	return edge.KeepaliveConfig{
		HTTPIdle: quantity.Duration(k.GetHttpIdle()), PingInterval: quantity.Duration(k.GetPing()), PingTimeout: quantity.Duration(k.GetPingTimeout()),
		MinPing: quantity.Duration(k.GetMinPing()), MaxAge: quantity.Duration(k.GetMaxAge()),
	}
}

// runEdge serves until ctx ends and what was accepted is finished. The client
// and the reader of its answers live as long as core.
func (n *Node) runEdge(ctx, core context.Context, router *topology.Router, parts *sync.WaitGroup) error {
	slot := int32(n.presence.edge % uint64(router.Config().GetEdgeSlots())) //nolint:gosec // below the number of slots
	direct := &submits{node: n}
	if g := n.gossip; g != nil && g.client != nil {
		direct.others = &tunnel.Submitter{Client: g.client, Edge: n.presence.edge, Wait: submitWait, Deliver: direct.deliver}
	}
	producer, err := kafka.NewPacker(n.cfg.log(), direct.take)
	if err != nil {
		return fmt.Errorf("edge: %w", err)
	}
	defer producer.Close()
	g := &gate{Router: router, presence: n.presence, limit: int(n.cfg.Platform.GetEdge().GetMaxInFlight())}
	client, err := txnclient.New(txnclient.Config{
		Router: g, Sender: producer, ReplyPartition: slot, EdgeID: n.presence.edge,
		MaxPerInstance: int(n.cfg.Platform.GetEdge().GetMaxInFlight()) / 4,
		DefaultTimeout: quantity.Duration(n.cfg.Platform.GetEdge().GetDefaultTimeout()), Logger: n.cfg.Logger, Now: n.cfg.Now,
		Submitted: n.results.Submitted, Answered: n.results.Answered,
	})
	if err != nil {
		return err
	}
	defer client.Close()
	direct.client = client
	g.inFlight = client.InFlight

	n.server.SetServing(false)
	following := make(chan struct{})
	answers := answers{
		cfg: &n.cfg, client: client, started: sync.OnceFunc(func() { close(following) }),
		at: record.TopicPartition{Topic: router.Names().ResponseTopic(), Partition: slot},
	}
	parts.Go(func() { supervise.Run(core, n.cfg.Logger, "responses", answers.follow) })

	serving, stop := context.WithCancel(ctx)
	defer stop()
	served := make(chan error, 1)
	go func() { served <- n.server.Run(serving) }()
	select {
	case <-both(ctx, following, n.presence.announced):
		if ctx.Err() == nil {
			n.runner.client.Store(client)
			n.startAdmin(router)
			stopPush, err := n.startPush(router)
			if err != nil {
				stop()
				return errors.Join(err, <-served)
			}
			defer stopPush()
			triggers := &trigger.Runner{
				Server: n.server, Log: n.cfg.log(), Names: router.Names(), State: n.presence.state.Load, Member: n.presence.member.ID(),
				SessionTimeout: n.cfg.SessionTimeout, Now: n.cfg.Now, Logger: n.cfg.Logger,
			}
			parts.Go(func() { supervise.Run(serving, n.cfg.Logger, "schedules", triggers.ServeSchedules) })
			parts.Go(func() { triggers.ServeSources(serving) })
		}
	case <-ctx.Done():
	case <-n.presence.out:
	case err := <-served:
		return err
	}
	parts.Go(func() { n.becomeReady(serving) })
	select {
	case err = <-served:
	case <-n.presence.out:
		stop()
		return errors.Join(n.presence.reason(), <-served)
	}
	if err != nil {
		return err
	}
	if ctx.Err() == nil {
		return errors.New("the edge stopped by itself")
	}
	return nil
}

// both returns a channel that is closed once two others are, or ctx has ended.
func both(ctx context.Context, one, two <-chan struct{}) <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		for _, c := range []<-chan struct{}{one, two} {
			select {
			case <-c:
			case <-ctx.Done():
				return
			}
		}
	}()
	return done
}

// newEdgeID tells the answers to one edge from those to others.
func newEdgeID() uint64 {
	var seed [8]byte
	_, _ = rand.Read(seed[:]) // never fails, as documented
	return binary.BigEndian.Uint64(seed[:])
}

// answers follows the edge's partition of the response topic. After a failure
// it goes on where it was.
type answers struct {
	cfg     *Config
	client  *txnclient.Client
	at      record.TopicPartition
	known   bool
	next    int64
	started func()
}

func (a *answers) follow(ctx context.Context) error {
	if !a.known {
		admin, err := kafka.NewAdmin(a.cfg.log())
		if err != nil {
			return err
		}
		ends, err := admin.EndOffsets(ctx, []record.TopicPartition{a.at})
		admin.Close()
		if err != nil {
			return err
		}
		a.known, a.next = true, ends[a.at]
	}
	reader, err := kafka.NewReader(a.cfg.log())
	if err != nil {
		return err
	}
	defer reader.Close()
	return reader.Follow(ctx, a.at, a.next, a.started, func(r record.Record) {
		a.next = r.Next()
		if err := a.client.Deliver(r.Value); err != nil {
			a.cfg.Logger.Warn("a record of the response topic was skipped", "topic", r.Topic, "partition", r.Partition, "offset", r.Offset, "error", err)
		}
	})
}

// openAuth makes what recognizes callers of the edge and of the portal, where the
// platform file says how.
func (n *Node) openAuth() error {
	if !n.cfg.Platform.Authenticates() || !n.cfg.Roles.Edge && !n.cfg.Roles.Portal {
		return nil
	}
	jwt, err := jwtOf(n.cfg.Platform.GetEdge().GetAuth().GetJwt())
	if err != nil {
		return err
	}
	n.auth, err = auth.New(auth.Config{KeyFile: n.cfg.Platform.GetEdge().GetAuth().GetKeys(), JWT: jwt, Clock: n.cfg.Now, Logger: n.cfg.Logger})
	return err
}

func jwtOf(j *platformv1.Jwt) (auth.JWT, error) {
	out := auth.JWT{JWKS: j.GetJwks(), Audience: j.GetAudience(), Issuer: j.GetIssuer(), RoleClaim: j.GetRoleClaim(), TenantClaim: j.GetTenantClaim()}
	for name, text := range j.GetRoles() {
		role, err := auth.ParseRole(text)
		if err != nil {
			return out, err
		}
		if out.Roles == nil {
			out.Roles = map[string]auth.Role{}
		}
		out.Roles[name] = role
	}
	return out, nil
}

func (n *Node) closeAuth() {
	if n.auth != nil {
		n.auth.Close()
	}
}

// secured adds to the configuration of a server what clients have to show, and
// how connections are encrypted.
func (n *Node) secured(c edge.Config) edge.Config {
	if n.auth != nil {
		c.Authenticator = n.auth
	}
	t := n.cfg.Platform.GetEdge().GetTls()
	c.TLS = edge.TLSConfig{CertFile: t.GetCert(), KeyFile: t.GetKey(), ClientCAFile: t.GetClientCa()}
	return c
}

// serviceRunner is what services get: it runs transactions, and reads the database.
type serviceRunner struct {
	*lateRunner
	database *query.Database
}

// Read implements postgres.Reader.
func (r serviceRunner) Read(ctx context.Context, seen storage.Seen, fn func(postgres.Tx) error) error {
	return r.database.Read(ctx, seen, fn)
}
