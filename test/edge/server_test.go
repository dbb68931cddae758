package edge

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc"

	presencev1 "github.com/rocketcycle/rocketcycle/examples/presence/proto/presence/v1"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/edge/store"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// forwarder is a careless service: its client chooses the method that it calls at the other edges.
type forwarder struct {
	presencev1.UnimplementedPresenceServiceServer
}

func (forwarder) Find(ctx context.Context, in *presencev1.User) (*presencev1.Presence, error) {
	server, out := edge.ServerFrom(ctx), &presencev1.Presence{}
	for _, m := range server.Members() {
		if m == server.Self() {
			continue
		}
		if err := server.Tunnel(m.ID).Invoke(ctx, in.GetName(), in, out); err != nil {
			return nil, err
		}
	}
	return out, nil
}

func (forwarder) FindHere(ctx context.Context, _ *presencev1.User) (*presencev1.Presence, error) {
	server := edge.ServerFrom(ctx)
	return &presencev1.Presence{Server: server.Self().ID}, server.Store().Put("k", nil, 0)
}

func TestMethodsReachOtherEdgesButNotThePlatformsTunnel(t *testing.T) {
	t.Parallel()
	w, app, dir := rpgtest.NewPlatform(t), rpgtest.Application(), t.TempDir()
	app.Services = append(app.Services, node.Service{
		Register: func(r grpc.ServiceRegistrar, _ txn.Runner) { presencev1.RegisterPresenceServiceServer(r, forwarder{}) },
	})
	start := func(name string, roles node.Roles) *node.Node {
		n, _ := nodetest.StartNode(t, node.Config{
			Application: app, Platform: w.Config, Roles: roles, Store: store.Config{Dir: filepath.Join(dir, name)},
		})
		return n
	}
	start("processor", node.Roles{Processor: true}) // it gossips, but must not be listed as a member
	called, caller := start("called", node.Roles{Edge: true}), start("caller", node.Roles{Edge: true})
	client := presencev1.NewPresenceServiceClient(edgetest.Connect(t, caller.HTTPAddr(), caller.GRPCAddr()).GRPC())
	testkit.Until(t, "the other edge responds", func() bool {
		out, _ := client.Find(t.Context(), &presencev1.User{Name: presencev1.PresenceService_FindHere_FullMethodName})
		return out.GetServer() == called.ID()
	})
	if stores, _ := os.ReadDir(dir); len(stores) != 1 || stores[0].Name() != "called" {
		t.Errorf("got %v, want only the store that was used", stores)
	}
	for _, method := range []string{edgev1.TunnelService_Read_FullMethodName, edgev1.TunnelService_Submit_FullMethodName} {
		testkit.Until(t, method+" is rejected", func() bool {
			_, err := client.Find(t.Context(), &presencev1.User{Name: method})
			return err != nil && strings.Contains(err.Error(), "does not serve")
		})
	}
}
