package edge

import (
	"context"
	"net"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// Every edge applies newly published caller limits without a restart, and also reports the callers
// that the other edges have seen.
func TestCallerLimitsApplyToAllEdges(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	one := w.Start(node.AllRoles())
	two := w.Start(node.Roles{Edge: true})
	w.CreateCharacters(one)
	w.Config = w.Config.Clone()
	w.Config.Edge.Callers = []*platformv1.CallerLimit{{Caller: new("address:127.0.0.1"), Rate: new(int32(1)), Burst: new(int32(3))}}
	nodetest.Publish(t, w.Kafka, w.Config)
	for _, p := range []*rpgtest.Node{one, two} {
		testkit.Until(t, "a caller is limited", func() bool {
			// On a busy machine, calls that are made one after another can stay below the rate.
			var calls sync.WaitGroup
			var limited atomic.Bool
			for range 20 {
				calls.Go(func() {
					_, err := p.FundCharacter(t.Context(), rpgtest.Fund(1))
					if status.Code(err) == codes.ResourceExhausted && strings.Contains(err.Error(), `"address:127.0.0.1" of edge.callers`) {
						limited.Store(true)
					}
				})
			}
			calls.Wait()
			return limited.Load()
		})
	}
	conn, err := grpc.NewClient(two.GRPC, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	testkit.Until(t, "both edges are listed", func() bool {
		out, err := adminv1.NewClusterServiceClient(conn).ListCallers(t.Context(), &adminv1.ListCallersRequest{})
		edges := map[string]bool{}
		for _, u := range out.GetCallers() {
			if u.GetLimit() == "address:127.0.0.1" && u.GetCaller() == u.GetLimit() && u.GetRejected() > 0 && u.GetRequests() > 0 {
				edges[u.GetEdge()] = true
			}
		}
		for _, traffic := range out.GetEdges() {
			if !edges[traffic.GetEdge()] || traffic.GetCodes()[codes.ResourceExhausted] == 0 {
				return false
			}
		}
		return err == nil && len(edges) == 2 && len(out.GetEdges()) == 2
	})
}

// Writes that never wait for a lock meet no limit behind the edge, even if they all go to one instance. Only a share
// keeps a trusted caller from filling the edge with them.
func TestShareKeepsFloodingBackendFromFillingEdge(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("needs a second loopback address")
	}
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t, func(file platformfile.Config) {
		file.Edge.MaxInFlight = new(int32(64))
		file.Edge.Callers = []*platformv1.CallerLimit{{Caller: new("*"), Share: new(int32(75))}}
	})
	p := w.Start(node.AllRoles())
	w.CreateCharacters(p)
	var flood sync.WaitGroup
	defer flood.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var refused atomic.Int64
	for range 100 {
		flood.Go(func() {
			for ctx.Err() == nil {
				if _, err := p.FundCharacter(ctx, rpgtest.Fund(1)); status.Code(err) == codes.ResourceExhausted {
					refused.Add(1)
					time.Sleep(20 * time.Millisecond)
				}
			}
		})
	}
	testkit.Until(t, "the flood is being refused", func() bool { return refused.Load() > 100 })

	dialer := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}}
	conn := nodetest.DialEdge(t, p.Node,
		grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) { return dialer.DialContext(ctx, "tcp", addr) }))
	for range 20 {
		if _, err := rpgv1.NewRpgServiceClient(conn).FundCharacter(ctx, rpgtest.Fund(1)); err != nil {
			t.Errorf("another caller's write: %v", err)
		}
	}
}
