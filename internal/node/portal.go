package node

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/server"
	"github.com/rocketcycle/rocketcycle/internal/flows/jobrun"
	"github.com/rocketcycle/rocketcycle/internal/ops/portal"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// DefaultPortalAddr is the default HTTP address of the portal.
const DefaultPortalAddr = "127.0.0.1:11372"

// PortalConfig configures the portal of a node.
type PortalConfig struct {
	// HTTP is the address of the pages and their API. The default is DefaultPortalAddr, or a free
	// port if that is in use.
	HTTP string
	// GRPC is the address of the gRPC API. The default is a free port on loopback.
	GRPC string
	// TraceURL is the URL of a trace in a trace viewer, with the placeholder {trace_id}.
	TraceURL string
	// Hosts are the host names under which a proxy on this machine serves the portal.
	Hosts []string
}

func (c PortalConfig) validate() error {
	var errs []error
	for _, addr := range []string{c.HTTP, c.GRPC} {
		if _, _, err := net.SplitHostPort(addr); addr != "" && err != nil {
			errs = append(errs, fmt.Errorf("portal: %q is not host:port", addr))
		}
	}
	if c.TraceURL != "" {
		u, err := url.Parse(c.TraceURL)
		if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" || !strings.Contains(c.TraceURL, "{trace_id}") {
			errs = append(errs, fmt.Errorf("portal: trace URL %q must start with http:// or https:// and contain {trace_id}", c.TraceURL))
		}
	}
	return errors.Join(errs...)
}

// portalRole holds the portal of a node.
type portalRole struct {
	*process
	api      *adminAPI
	security Security

	sampler portal.Sampler

	// server is nil until the portal is serving.
	server atomic.Pointer[server.Server]
}

// PortalAddr returns the HTTP address of the portal, or "" before Ready or without that role.
func (n *Node) PortalAddr() string {
	if s := n.portal.server.Load(); s != nil {
		return s.HTTPAddr()
	}
	return ""
}

// PortalGRPCAddr returns the gRPC address of the portal. It returns "" if the node is not ready yet
// or does not run the portal.
func (n *Node) PortalGRPCAddr() string {
	if s := n.portal.server.Load(); s != nil {
		return s.GRPCAddr()
	}
	return ""
}

func (p *portalRole) newServer(addr string) (*server.Server, error) {
	services, err := p.api.services(true)
	if err != nil {
		return nil, err
	}
	s, err := server.New(p.security.Portal(p.serverConfig(addr)), append(services, service.Definition{
		Register: func(r grpc.ServiceRegistrar, _ txn.Runner) {
			adminv1.RegisterPortalServiceServer(r, portalService{node: p.process, sampler: &p.sampler})
		},
		OpenAPI: adminv1.PortalOpenAPI,
	})...)
	if err != nil {
		return nil, err
	}
	s.Gateway().SetAuditor(p.api.auditReveal)
	return s, nil
}

// serverConfig configures the portal's server. Its drain timeout is short, so that open pages do
// not delay the shutdown.
func (p *portalRole) serverConfig(addr string) server.Config {
	host, _, _ := net.SplitHostPort(addr)
	ip := net.ParseIP(host)
	// The host name check protects against requests from other websites. With authentication it is
	// unnecessary, because those websites lack the credentials.
	local := !p.cfg.Platform.Authenticates() && (host == "localhost" || ip != nil && ip.IsLoopback())
	pages := portal.Config{Local: local, Hosts: p.cfg.Portal.Hosts}
	return server.Config{GRPCAddr: p.cfg.Portal.GRPC, Config: dispatch.Config{
		HTTPAddr: addr, Wrap: pages.Wrap, Hosts: p.cfg.Portal.Hosts,
		WebSocket: dispatch.WebSocketConfig{Disabled: true}, DrainTimeout: 2 * time.Second,
		Logger: p.cfg.Logger, TracerProvider: p.cfg.TracerProvider,
	}}
}

// start starts the portal and returns once it is serving. The portal stops when ctx is done.
func (p *portalRole) start(ctx context.Context, router *topology.Router, c *components) error {
	p.api.start(router)
	var err error
	addrs := []string{p.cfg.Portal.HTTP}
	if p.cfg.Portal.HTTP == "" {
		addrs = []string{DefaultPortalAddr, "127.0.0.1:0"}
	}
	for _, addr := range addrs {
		if err = p.serve(ctx, addr, c); !errors.Is(err, syscall.EADDRINUSE) {
			break
		}
	}
	if err != nil {
		return fmt.Errorf("portal: %w", err)
	}
	c.Go(func() { p.sampler.SampleTraffic(ctx, p.api.cluster()) })
	c.Go(func() { p.sampler.SampleLags(ctx, p.newAdmin(router).StorageLags) })
	return nil
}

// serve starts a server on addr and returns once it is serving. The server stops when ctx is
// done.
func (p *portalRole) serve(ctx context.Context, addr string, c *components) error {
	server, err := p.newServer(addr)
	if err != nil {
		return err
	}
	failed := make(chan error, 1)
	c.Go(func() {
		err := server.Run(ctx)
		if err != nil && ctx.Err() != nil { // the drain timed out because a page still had a stream open
			p.cfg.Logger.Debug("the portal did not drain", "error", err)
		}
		failed <- err
	})
	select {
	case <-server.Ready():
		p.server.Store(server)
		return nil
	case err := <-failed:
		server.Close()
		return err
	}
}

// portalService implements adminv1.PortalServiceServer.
type portalService struct {
	adminv1.UnimplementedPortalServiceServer
	node    *process
	sampler *portal.Sampler
}

// GetSamples implements adminv1.PortalServiceServer.
func (s portalService) GetSamples(context.Context, *adminv1.GetSamplesRequest) (*adminv1.Samples, error) {
	return s.sampler.Samples(), nil
}

// GetPortal implements adminv1.PortalServiceServer.
func (s portalService) GetPortal(ctx context.Context, _ *adminv1.GetPortalRequest) (*adminv1.Portal, error) {
	n, p := s.node, s.node.published()
	out := &adminv1.Portal{
		Application: n.cfg.Application.Name, Platform: p.GetName(), Environment: p.GetEnvironment(),
		Version: n.versions.Version().GetVersion(), StorageTargets: p.GetStorageTargets(),
		TraceUrl: n.cfg.Portal.TraceURL, User: author(ctx), NowMs: time.Now().UnixMilli(),
		Functions: slices.Sorted(maps.Keys(n.cfg.Application.FunctionSet())),
		Forms:     map[string]*adminv1.InstanceForm{},
	}
	types := n.cfg.Application.Types()
	for name := range types.Concerns {
		if model, err := types.Model(name); err == nil { // the others cannot be edited
			out.Forms[name] = model.Form()
		}
	}
	if caller, known := auth.PrincipalFrom(ctx); known && caller.ID() != "" { // the development key names nobody
		out.User, out.Role = caller.ID(), caller.Role.String()
	}
	for _, c := range p.GetConcerns() {
		if c.GetIndexOf() != "" || c.GetName() == jobrun.ConcernName {
			out.InternalConcerns = append(out.InternalConcerns, c.GetName())
		} else {
			out.Concerns = append(out.Concerns, c.GetName())
		}
	}
	return out, nil
}
