package platformtest_test

import (
	"context"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// The interceptors of an application run on every protocol, and see the caller that a token names.
func TestInterceptorsOfApplicationSeeCaller(t *testing.T) {
	ban := func(ctx context.Context) error {
		p, _ := auth.PrincipalFrom(ctx)
		return txn.Errorf(errcode.FailedPrecondition, "%s of %s is banned", p.Name, p.Tenant)
	}
	app := application()
	app.Interceptors = append(app.Interceptors, func(
		ctx context.Context, _ any, _ *grpc.UnaryServerInfo, _ grpc.UnaryHandler,
	) (any, error) {
		return nil, ban(ctx)
	})
	app.StreamInterceptors = append(app.StreamInterceptors, func(
		_ any, s grpc.ServerStream, _ *grpc.StreamServerInfo, _ grpc.StreamHandler,
	) error {
		return ban(s.Context())
	})
	p := platformtest.Start(t, platformtest.Config{Application: app, RequireCredentials: true})
	vera := p.Clients().As(p.Token(auth.Principal{Name: "vera", Tenant: "acme", Role: auth.Viewer}))
	const banned = "vera of acme is banned"
	read := &edgev1.ReadRequest{Concern: "account", Keys: []string{"a"}}

	vera.Each(t, func(t *testing.T, conn grpc.ClientConnInterface) {
		if _, err := edgev1.NewReadServiceClient(conn).Read(t.Context(), read); status.Convert(err).Message() != banned {
			t.Error(err)
		}
	})
	for _, conn := range []grpc.ClientConnInterface{vera.GRPC(), vera.Connect(), vera.GRPCWeb()} {
		events, err := edgev1.NewPushServiceClient(conn).Subscribe(t.Context(), &edgev1.SubscribeRequest{Concern: "account", Key: "a"})
		if err == nil {
			_, err = events.Recv()
		}
		if status.Convert(err).Message() != banned {
			t.Errorf("stream: %v", err)
		}
	}
	p.Clients().Each(t, func(t *testing.T, conn grpc.ClientConnInterface) {
		if _, err := edgev1.NewReadServiceClient(conn).Read(t.Context(), read); status.Code(err) != codes.Unauthenticated {
			t.Errorf("without a token: %v", err)
		}
	})
}

func TestBanEndsOpenSubscription(t *testing.T) {
	var banned atomic.Bool
	app := application()
	app.CheckCall = func(caller txn.Caller, _ string) error {
		if banned.Load() {
			return txn.Errorf(errcode.PermissionDenied, "%s is banned", caller.Name)
		}
		return nil
	}
	p := platformtest.Start(t, platformtest.Config{Application: app, RequireCredentials: true})
	vera := p.Clients().As(p.Token(auth.Principal{Name: "vera", Role: auth.Viewer}))
	events, err := edgev1.NewPushServiceClient(vera.GRPC()).Subscribe(within(t), &edgev1.SubscribeRequest{Concern: "account", Key: "a"})
	if err == nil {
		_, err = events.Recv()
	}
	if err != nil {
		t.Fatal(err)
	}
	banned.Store(true)
	if _, err := txn.Do(within(t), p, account.AccountCreate(&account.Account{Id: "a"})); err != nil {
		t.Fatal(err)
	}
	if event, err := events.Recv(); status.Convert(err).Message() != "vera is banned" {
		t.Errorf("got %v, %v", event, err)
	}
}
