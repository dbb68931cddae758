package edgetest_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	rpgedge "github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// describeRequest is the handler of a route that responds with what it knows about its request.
func describeRequest(txn.Runner) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.PathValue("name") == "panic" {
			panic("on purpose")
		}
		_, hasDeadline := r.Context().Deadline()
		_, hasAddr := edge.ClientAddr(r.Context())
		complete := hasDeadline && hasAddr && edge.ServerFrom(r.Context()) != nil
		caller := txnctx.CallerOf(r.Context())
		_, _ = fmt.Fprintf(w, "%t %q %t", complete, caller.Name, caller.EndUser)
	})
}

func newPlayers(t *testing.T) txn.Runner {
	return concerntest.NewRunner(t, concerntest.Config{Concerns: []concern.Definition{rpgv1.NewPlayer(logic.Player{})}})
}

func withRoutes(routes ...service.Route) []service.Definition {
	services := rpgedge.Services()
	services[0].Routes = routes
	return services
}

func TestOnlyPublicRoutesNeedNoRole(t *testing.T) {
	e := edgetest.Start(t, edgetest.Config{
		Runner: newPlayers(t), RequireCredentials: true,
		Services: withRoutes(
			service.Route{Pattern: "POST /public/{name}", Public: true, Handler: describeRequest},
			service.Route{Pattern: "POST /staff/{name}", Handler: describeRequest}),
	})
	token := func(role auth.Role) string { return "Bearer " + e.Token(auth.Principal{Name: "ann", Role: role}) }
	for _, c := range []struct{ path, credentials, origin, want string }{
		{"/public/a", "", "https://provider.example", `200 true "" false`},
		{"/public/a", token(auth.Admin), "", `200 true "" false`},
		{"/public/panic", "", "", "500"},
		{"/public/../staff/a", "", "", "401"},
		{"/staff/../public/a", "", "", "401"},
		{"/public/..%2Fstaff%2Fa", "", "", `200 true "" false`},
		{"/staff/a", "", "", "401"},
		{"/staff/a", token(auth.None), "", "403"},
		{"/staff/a", token(auth.Viewer), "", "403"},
		{"/staff/a", token(auth.Submitter), "https://attacker.example", "403"},
		{"/staff/a", token(auth.Submitter), "", `200 true "ann" false`},
		{"/v1/players", "", "", "401"},
	} {
		request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, e.URL()+c.path, nil)
		if err != nil {
			t.Fatal(err)
		}
		for name, value := range map[string]string{"Authorization": c.credentials, "Origin": c.origin} {
			if value != "" {
				request.Header.Set(name, value)
			}
		}
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			t.Fatal(err)
		}
		body, _ := io.ReadAll(response.Body)
		_ = response.Body.Close()
		if got := fmt.Sprint(response.StatusCode, " ", string(body)); !strings.HasPrefix(got, c.want) {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

func TestInvalidRouteIsRefused(t *testing.T) {
	for pattern, want := range map[string]string{
		"/": "would hide the method", "GET /v1/players/{any}": "would hide the method", "webhook": "missing /", "/first": "conflicts",
		"api.example/": "would hide the method", "GET api.example/v1/": "would hide the method", "GET /healthz": "serves that path",
	} {
		_, err := edge.NewServer(edge.Config{}, nil, withRoutes(
			service.Route{Pattern: "/first", Handler: describeRequest}, service.Route{Pattern: pattern, Handler: describeRequest})...)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", pattern, err, want)
		}
	}
}

func TestMethodReadsHeadersOnEveryProtocol(t *testing.T) {
	echo := func(ctx context.Context, _ any, _ *grpc.UnaryServerInfo, _ grpc.UnaryHandler) (any, error) {
		return &rpgv1.Player{Username: strings.Join(metadata.ValueFromIncomingContext(ctx, "x-signature"), ",")}, nil
	}
	e := edgetest.Start(t, edgetest.Config{
		Services: rpgedge.Services(), Runner: newPlayers(t),
		Edge: edge.Config{Interceptors: []grpc.UnaryServerInterceptor{echo}},
	})
	ctx := metadata.AppendToOutgoingContext(t.Context(), "x-signature", "signed")
	for name, conn := range map[string]grpc.ClientConnInterface{
		"gRPC": e.GRPC(), "HTTP": e.HTTP(), "Connect": e.Connect(), "gRPC-Web": e.GRPCWeb(),
		"the Go client": edgetest.Client(t, client.Config{}, e.Clients),
	} {
		got, err := rpgv1.NewRpgServiceClient(conn).CreatePlayer(ctx, &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{}})
		if err != nil || got.GetUsername() != "signed" {
			t.Errorf("%s: got %v, %v", name, got, err)
		}
	}
}
