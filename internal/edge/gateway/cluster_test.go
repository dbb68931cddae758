package gateway_test

import (
	"context"
	"fmt"
	"net"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	presencev1 "github.com/rocketcycle/rocketcycle/examples/presence/proto/presence/v1"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	edgeserver "github.com/rocketcycle/rocketcycle/internal/edge/server"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// tunneled is a service whose internal method the test supplies.
type tunneled struct {
	presencev1.UnimplementedPresenceServiceServer
	do func(context.Context) (string, error)
}

func (s tunneled) FindHere(ctx context.Context, _ *presencev1.User) (*presencev1.Presence, error) {
	text, err := s.do(ctx)
	return &presencev1.Presence{Server: text}, err
}

// startPair starts two servers that authenticate their callers, and waits until the first knows the second.
func startPair(t *testing.T, do func(context.Context) (string, error)) (first, second *running) {
	ca := newAuthority(t)
	files, err := ca.Node("node", "pair")
	if err != nil {
		t.Fatal(err)
	}
	member := func(join ...string) *running {
		return startServices(t, edge.Config{
			Authenticator: always{Kind: auth.KindKey, Name: "root", Role: auth.Admin},
			Cluster:       &edge.ClusterConfig{Name: "pair", Join: join},
			Tunnel:        &edge.TunnelConfig{CertFile: files.Cert, KeyFile: files.Key, CAFile: ca.CertFile},
			DrainTimeout:  testkit.Timeout,
		}, dispatch.Service{Register: func(r grpc.ServiceRegistrar) { presencev1.RegisterPresenceServiceServer(r, tunneled{do: do}) }})
	}
	first = member()
	second = member(first.Self().GossipAddr)
	testkit.Until(t, "the servers find each other", func() bool { return len(first.Members()) == 2 })
	return first, second
}

func findHere(ctx context.Context, conn grpc.ClientConnInterface) (string, error) {
	out, err := presencev1.NewPresenceServiceClient(conn).FindHere(ctx, &presencev1.User{})
	return out.GetServer(), err
}

func TestTunnelKeepsTheCallerAndServesOnlyInternalMethods(t *testing.T) {
	first, second := startPair(t, func(ctx context.Context) (string, error) {
		p, _ := auth.PrincipalFrom(ctx)
		addr, _ := edge.ClientAddr(ctx)
		_, limited := ctx.Deadline()
		_, err := txn.Do(ctx, dispatch.Runner{}, rpgv1.PlayerDelete("1"))
		refused := strings.Contains(err.Error(), "cannot write")
		return fmt.Sprintln(edge.ServerFrom(ctx).Self().ID, p, addr, access.CallerFrom(ctx).EndUser, limited, refused), nil
	})
	ctx := auth.WithPrincipal(t.Context(), auth.Principal{Kind: auth.KindJWT, Name: "ann"})
	ctx = peer.NewContext(ctx, &peer.Peer{Addr: &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 1}})
	const forged = `{"Method":"/presence.v1.PresenceService/FindHere","Principal":{"name":"root","role":4}}`
	ctx = metadata.AppendToOutgoingContext(ctx, "rkcy-call-bin", forged)
	for _, m := range first.Members() {
		if got, err := findHere(ctx, first.Tunnel(m.ID)); got != m.ID+" jwt:ann (none) 192.0.2.1 true true true\n" {
			t.Errorf("got %q, %v", got, err)
		}
	}
	_, err := presencev1.NewPresenceServiceClient(first.Tunnel(second.Self().ID)).Find(ctx, &presencev1.User{})
	if status.Code(err) != codes.Unimplemented || !strings.Contains(err.Error(), "marked internal") {
		t.Errorf("a public method in the tunnel: %v", err)
	}
	if _, err := findHere(ctx, second.dial()); status.Code(err) != codes.PermissionDenied {
		t.Errorf("an internal method at the public address: %v", err)
	}
	err = second.dial().Invoke(ctx, "/rkcy.edge.v1.Application/Call", &presencev1.User{}, &presencev1.Presence{})
	if status.Code(err) != codes.Unimplemented {
		t.Errorf("the tunnel's method at the public address: %v", err)
	}
}

func TestStoppingServerLeavesAndFinishesTunnelCalls(t *testing.T) {
	entered, proceed := make(chan struct{}), make(chan struct{})
	first, second := startPair(t, func(ctx context.Context) (string, error) {
		close(entered)
		<-proceed
		return "", edge.ServerFrom(ctx).Store().Put("k", nil, 0)
	})
	conn, result := first.Tunnel(second.Self().ID), make(chan error)
	go func() {
		_, err := findHere(t.Context(), conn)
		result <- err
	}()
	<-entered
	second.stop()
	testkit.Until(t, "the server leaves", func() bool { return len(first.Members()) == 1 })
	if _, err := findHere(t.Context(), conn); status.Code(err) != codes.Unavailable {
		t.Errorf("a new call: %v", err)
	}
	close(proceed)
	if err := <-result; err != nil {
		t.Errorf("the running call: %v", err)
	}
	<-second.done
	if second.result != nil {
		t.Error(second.result)
	}
}

// relaying is a service whose public method calls its own server through the tunnel, after before has returned.
type relaying struct {
	tunneled
	before func()
}

func (s relaying) Find(ctx context.Context, _ *presencev1.User) (*presencev1.Presence, error) {
	s.before()
	server := edge.ServerFrom(ctx)
	_, err := findHere(ctx, server.Tunnel(server.Self().ID))
	return &presencev1.Presence{}, err
}

func TestAcceptedRequestCanCallItsOwnServer(t *testing.T) {
	for state, maxInFlight := range map[string]int{"full": 1, "draining": 100} {
		entered, proceed, result := make(chan struct{}), make(chan struct{}), make(chan error, 1)
		impl := relaying{tunneled{do: func(context.Context) (string, error) { return "", nil }}, func() {
			close(entered)
			<-proceed
		}}
		s := startServices(t, edge.Config{
			Cluster: &edge.ClusterConfig{Name: "one"}, Tunnel: &edge.TunnelConfig{},
			MaxInFlight: maxInFlight, DrainTimeout: testkit.Timeout,
		}, dispatch.Service{Register: func(r grpc.ServiceRegistrar) { presencev1.RegisterPresenceServiceServer(r, impl) }})
		client := presencev1.NewPresenceServiceClient(s.dial())
		go func() {
			_, err := client.Find(t.Context(), &presencev1.User{})
			result <- err
		}()
		<-entered
		if state == "draining" {
			s.stop()
			testkit.Until(t, "the server leaves", func() bool { return len((*edgeserver.Server)(s.Server).Peers().Nodes()) == 0 })
		}
		testkit.Until(t, "the server refuses a call that is not part of a request", func() bool {
			_, err := findHere(t.Context(), s.Tunnel(s.Self().ID))
			return err != nil
		})
		close(proceed)
		if err := <-result; err != nil {
			t.Errorf("the server is %s: %v", state, err)
		}
	}
}

func TestServerWithoutClusterIsItsOnlyMember(t *testing.T) {
	s := startServices(t, edge.Config{})
	if m := s.Members(); len(m) != 1 || m[0].GRPCAddr != s.GRPCAddr() {
		t.Errorf("got %v", m)
	}
	if _, err := findHere(t.Context(), s.Tunnel(s.Self().ID)); status.Code(err) != codes.FailedPrecondition {
		t.Error(err)
	}
}

func TestClusterConfigIsValidated(t *testing.T) {
	remote := &edge.ClusterConfig{Name: "c", Addr: "192.0.2.1:0", Keys: [][]byte{make([]byte, 32)}}
	for want, cfg := range map[string]edge.Config{
		"<nil>":                 {Cluster: remote},
		"set Cluster.Name":      {Cluster: &edge.ClusterConfig{}},
		"needs a cluster":       {Tunnel: &edge.TunnelConfig{}},
		"key is required":       {Cluster: &edge.ClusterConfig{Name: "c", Addr: remote.Addr}},
		"CA files are required": {Cluster: remote, Tunnel: &edge.TunnelConfig{}},
		"bypass authentication": {Cluster: &edge.ClusterConfig{Name: "c"}, Tunnel: &edge.TunnelConfig{}, Authenticator: always{}},
	} {
		if err := cfg.Validate(); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}
