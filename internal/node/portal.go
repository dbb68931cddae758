package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"strings"
	"sync"
	"syscall"
	"time"

	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/portal"
	"github.com/rocketcycle/rocketcycle/internal/portal/activity"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// DefaultPortalAddr is where the portal serves, if nothing else does.
const DefaultPortalAddr = "127.0.0.1:11372"

// PortalConfig configures the portal of a node.
type PortalConfig struct {
	// HTTP is where the pages and their API are served. Default DefaultPortalAddr,
	// and a free port where that is taken. GRPC is where the API is served by gRPC;
	// default a free port on loopback.
	HTTP, GRPC string
	// TraceURL is the address of a trace, with {trace_id} where its id belongs.
	TraceURL string
	// Hosts are the names by which a proxy on this machine is asked for the portal.
	Hosts []string
	// MaxTransactions is how many transactions it remembers. Default 20,000.
	MaxTransactions int
}

func (c PortalConfig) validate() error {
	var faults []error
	for _, addr := range []string{c.HTTP, c.GRPC} {
		if _, _, err := net.SplitHostPort(addr); addr != "" && err != nil {
			faults = append(faults, fmt.Errorf("portal: %q is not host:port", addr))
		}
	}
	if c.TraceURL != "" {
		u, err := url.Parse(c.TraceURL)
		if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" || !strings.Contains(c.TraceURL, "{trace_id}") {
			faults = append(faults, fmt.Errorf("portal: the address of traces %q is not http:// or https:// with {trace_id} in it", c.TraceURL))
		}
	}
	if c.MaxTransactions < 0 {
		faults = append(faults, errors.New("portal: MaxTransactions is negative"))
	}
	return errors.Join(faults...)
}

// portalRole is the portal of a node.
type portalRole struct {
	activity activity.Service

	mu     sync.Mutex
	server *edge.Server
}

func (p *portalRole) current() *edge.Server {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.server
}

// PortalAddr and PortalGRPCAddr return where the portal serves, "" before Ready or
// without that role.
func (n *Node) PortalAddr() string {
	if s := n.portal.current(); s != nil {
		return s.HTTPAddr()
	}
	return ""
}

// PortalGRPCAddr is described at PortalAddr.
func (n *Node) PortalGRPCAddr() string {
	if s := n.portal.current(); s != nil {
		return s.GRPCAddr()
	}
	return ""
}

func (n *Node) newPortal(addr string) (*edge.Server, error) {
	return edge.New(n.secured(n.portalServer(addr)), append(n.adminServices(), n.clusterService(), edge.Service{
		Register: func(r grpc.ServiceRegistrar) { adminv1.RegisterActivityServiceServer(r, &n.portal.activity) },
		OpenAPI:  adminv1.ActivityOpenAPI,
	})...)
}

// portalServer is how the portal serves. It stops soon: those who only watch do not
// hold the end of the node up.
func (n *Node) portalServer(addr string) edge.Config {
	host, _, _ := net.SplitHostPort(addr)
	ip := net.ParseIP(host)
	// Who has to show something is protected by that: other sites do not have it.
	local := n.auth == nil && (host == "localhost" || ip != nil && ip.IsLoopback())
	pages := portal.Config{Local: local, Hosts: n.cfg.Portal.Hosts}
	return edge.Config{
		HTTPAddr: addr, GRPCAddr: n.cfg.Portal.GRPC, Wrap: pages.Wrap, Hosts: n.cfg.Portal.Hosts,
		WebSocket: edge.WebSocketConfig{Disabled: true}, DrainTimeout: 2 * time.Second,
		Logger: n.cfg.Logger, TracerProvider: n.cfg.TracerProvider,
	}
}

// startPortal begins to serve, and returns when the portal does. It ends with ctx.
func (n *Node) startPortal(ctx context.Context, router *topology.Router, c *components) error {
	journal, err := activity.NewJournal(activity.Config{
		Log: n.cfg.log(), Router: router, MaxTransactions: n.cfg.Portal.MaxTransactions, Logger: n.cfg.Logger,
	})
	if err != nil {
		return err
	}
	n.startAdmin(router)
	n.portal.activity.Start(activity.ServiceConfig{
		Journal: journal, Types: n.cfg.Application.Types(), History: n.history(),
		About: func(ctx context.Context) *adminv1.Portal { return n.about(ctx, router) },
	})
	addrs := []string{n.cfg.Portal.HTTP}
	if n.cfg.Portal.HTTP == "" {
		addrs = []string{DefaultPortalAddr, "127.0.0.1:0"}
	}
	for _, addr := range addrs {
		if err = n.servePortal(ctx, addr, c); !errors.Is(err, syscall.EADDRINUSE) {
			break
		}
	}
	if err != nil {
		return fmt.Errorf("portal: %w", err)
	}
	c.supervise(ctx, "activity", journal.Run)
	return nil
}

// servePortal serves at an address until ctx ends, and returns once it does.
func (n *Node) servePortal(ctx context.Context, addr string, c *components) error {
	server, err := n.newPortal(addr)
	if err != nil {
		return err
	}
	failed := make(chan error, 1)
	c.Go(func() {
		err := server.Run(ctx)
		if err != nil && ctx.Err() != nil { // some page still watched
			n.cfg.Logger.Debug("the portal did not drain", "error", err)
		}
		failed <- err
	})
	select {
	case <-server.Ready():
		n.portal.mu.Lock()
		n.portal.server = server
		n.portal.mu.Unlock()
		return nil
	case err := <-failed:
		server.Close()
		return err
	}
}

// about tells about the platform, and about who asks.
func (n *Node) about(ctx context.Context, router *topology.Router) *adminv1.Portal {
	p := router.Config()
	out := &adminv1.Portal{
		Application: n.cfg.Application.Name, Platform: p.GetName(), Environment: p.GetEnvironment(), Version: n.version(),
		StorageTargets: p.GetStorageTargets(), TraceUrl: n.cfg.Portal.TraceURL, User: author(ctx),
	}
	if caller, known := auth.PrincipalFrom(ctx); known {
		out.User, out.Role = caller.ID(), caller.Role.String()
	}
	for _, c := range p.GetConcerns() {
		out.Concerns = append(out.Concerns, c.GetName())
	}
	return out
}
