package edgetest_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	rpgedge "github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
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
	return concerntest.NewRunner(t, concerntest.Config{Concerns: []platform.Concern{rpgv1.NewPlayer(logic.Player{})}})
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

// send makes a request with the given pairs of header names and values. It returns the status and the body as one text.
func send(t *testing.T, verb, url, body string, header ...string) (string, http.Header) {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), verb, url, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	for i := 0; i < len(header); i += 2 {
		request.Header.Set(header[i], header[i+1])
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	got, _ := io.ReadAll(response.Body)
	return fmt.Sprint(response.StatusCode, " ", string(got)), response.Header
}

func echoRequest(txn.Runner) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		w.Header().Add("Vary", "Accept")
		w.WriteHeader(http.StatusTeapot)
		_, _ = fmt.Fprintf(w, "%s %s %s", r.URL.RawQuery, body, r.Header.Get("If-Match"))
	})
}

func TestRouteGetsRequestAsSentAndHasCORS(t *testing.T) {
	const origin = "https://app.example"
	e := edgetest.Start(t, edgetest.Config{
		Runner: newPlayers(t), RequireCredentials: true, Edge: edge.Config{AllowedOrigins: []string{origin}},
		Services: withRoutes(
			service.Route{Pattern: "POST /public", Public: true, Handler: echoRequest},
			service.Route{Pattern: "POST /anyone", Anonymous: true, Handler: echoRequest}),
	})
	for _, path := range []string{"/public", "/anyone"} {
		_, preflight := send(t, http.MethodOptions, e.URL()+path, "", "Origin", origin, "Access-Control-Request-Method", "POST")
		got, header := send(t, http.MethodPost, e.URL()+path+"?a=1;b=caf%E9", "\x1f\x8b",
			"Origin", origin, "Content-Encoding", "gzip", "If-Match", "unquoted")
		if want := "418 a=1;b=caf%E9 \x1f\x8b unquoted"; got != want {
			t.Errorf("%s: got %q, want %q", path, got, want)
		}
		if preflight.Get("Access-Control-Allow-Origin") != origin || header.Get("Access-Control-Allow-Origin") != origin ||
			strings.Join(header.Values("Vary"), ",") != "Origin,Accept" || header.Get("Access-Control-Expose-Headers") != "*" {
			t.Errorf("%s: the headers are %v, and then %v", path, preflight, header)
		}
	}
	if got, _ := send(t, http.MethodPost, e.URL()+"/anyone", "", "Origin", "https://attacker.example"); !strings.HasPrefix(got, "403") {
		t.Errorf("from another origin: %s", got)
	}
}

func TestRouteLimitsEachUserOfOneAddress(t *testing.T) {
	now := time.Now()
	e := edgetest.Start(t, edgetest.Config{
		Runner: newPlayers(t), RequireCredentials: true,
		Edge: edge.Config{Clock: func() time.Time { return now }, Callers: []*platformv1.CallerLimit{
			{Caller: new("user:*"), Rate: new(int32(2))}, {Caller: new("anonymous:*"), Rate: new(int32(2))},
		}},
		Services: withRoutes(service.Route{Pattern: "GET /anyone", Anonymous: true, Handler: describeRequest}),
	})
	for _, name := range []string{"", "ann", "bob"} {
		var header []string
		if name != "" {
			header = []string{"Authorization", "Bearer " + e.Token(auth.Principal{Name: name})}
		}
		admitted := fmt.Sprintf("200 true %q true", name)
		for _, want := range []string{admitted, admitted, "429"} {
			if got, _ := send(t, http.MethodGet, e.URL()+"/anyone", "", header...); !strings.HasPrefix(got, want) {
				t.Errorf("%q: got %s, want %s", name, got, want)
			}
		}
	}
}

func TestRouteIsNotCachedAcrossUsers(t *testing.T) {
	forProxies := []string{"CDN-Cache-Control", "Cloudflare-Cdn-Cache-Control", "Surrogate-Control", "Edge-Control", "X-Accel-Expires"}
	cached := func(txn.Runner) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Cache-Control", "public, max-age=60")
			w.Header().Add("Cache-Control", "must-revalidate")
			for _, name := range forProxies {
				w.Header()[name] = []string{"max-age=60"}
			}
		})
	}
	e := edgetest.Start(t, edgetest.Config{
		Runner: newPlayers(t), RequireCredentials: true,
		Services: withRoutes(service.Route{Pattern: "GET /anyone", Anonymous: true, Handler: cached}),
	})
	_, header := send(t, http.MethodGet, e.URL()+"/anyone", "")
	if header.Get("Cache-Control") != "public, max-age=60" || header.Get("CDN-Cache-Control") != "max-age=60" {
		t.Errorf("without a token: %v", header)
	}
	for _, role := range []auth.Role{auth.None, auth.Viewer} {
		token := "Bearer " + e.Token(auth.Principal{Name: "ann", Role: role})
		_, header := send(t, http.MethodGet, e.URL()+"/anyone", "", "Authorization", token)
		if header.Get("Cache-Control") != "private, max-age=60, must-revalidate" {
			t.Errorf("with the role %v: %v", role, header)
		}
		for _, name := range forProxies {
			if header.Get(name) != "" {
				t.Errorf("with the role %v, the response has %s", role, name)
			}
		}
	}
}

func TestRouteNeverSendsPartOfResponse(t *testing.T) {
	handler := func(txn.Runner) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			chunk := make([]byte, 1<<20)
			for {
				if _, err := w.Write(chunk); err != nil {
					return
				}
				if r.PathValue("end") == "panic" {
					panic("on purpose")
				}
			}
		})
	}
	e := edgetest.Start(t, edgetest.Config{
		Runner: newPlayers(t), Services: withRoutes(service.Route{Pattern: "GET /big/{end}", Handler: handler}),
	})
	for path, want := range map[string]string{"/big/panic": `500 {"code"`, "/big/never": `413 {"code"`} {
		if got, _ := send(t, http.MethodGet, e.URL()+path, ""); !strings.HasPrefix(got, want) {
			t.Errorf("%s: got %.100q, want %s", path, got, want)
		}
	}
}

// The middleware wraps the writer as many loggers do, in a type without Flush or Unwrap.
func TestMiddlewareWritesErrorsAndKeepsStreams(t *testing.T) {
	wrap := func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			ctx := edge.WithErrorWriter(r.Context(), func(w http.ResponseWriter, status int, err *txn.Error) {
				w.WriteHeader(status)
				_, _ = fmt.Fprint(w, "own ", errcode.Name(err.Code))
			})
			next.ServeHTTP(struct{ http.ResponseWriter }{w}, r.WithContext(ctx))
		})
	}
	stream := func(txn.Runner) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, _ = fmt.Fprintln(w, "first")
			w.(http.Flusher).Flush()
			<-r.Context().Done()
		})
	}
	e := edgetest.Start(t, edgetest.Config{
		Runner: newPlayers(t), Edge: edge.Config{Wrap: wrap, DefaultTimeout: time.Hour},
		Services: withRoutes(
			service.Route{Pattern: "GET /stream", Public: true, MaxResponseBytes: 100, Handler: stream},
			service.Route{Pattern: "GET /staff/{name}", Handler: describeRequest}),
	})
	for path, want := range map[string]string{"/v1/players/a?b=c": "400 own INVALID_ARGUMENT", "/staff/panic": "500 own INTERNAL"} {
		if got, _ := send(t, http.MethodGet, e.URL()+path, ""); got != want {
			t.Errorf("%s: got %s, want %s", path, got, want)
		}
	}
	_, err := rpgv1.NewRpgServiceClient(e.Connect()).ReadPlayer(t.Context(), &rpgv1.ReadPlayerRequest{Id: "nobody"})
	if status.Code(err) != codes.Unimplemented || !strings.Contains(err.Error(), "no function") { // the runner has none
		t.Errorf("on Connect: %v", err)
	}

	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()
	request, _ := http.NewRequestWithContext(ctx, http.MethodGet, e.URL()+"/stream", nil)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	if line, err := bufio.NewReader(response.Body).ReadString('\n'); line != "first\n" {
		t.Errorf("the stream starts with %q, %v", line, err)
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
	both := service.Route{Pattern: "/both", Public: true, EndUsers: true, Handler: describeRequest}
	if _, err := edge.NewServer(edge.Config{}, nil, withRoutes(both)...); err == nil || !strings.Contains(err.Error(), "only Anonymous") {
		t.Errorf("a public route for end users: %v", err)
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
