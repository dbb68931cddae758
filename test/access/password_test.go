package access

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"testing"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	attemptsv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/attempts/proto/attempts/v1"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func loginApplication(h attemptsv1.AttemptServiceHandler) platform.Application {
	return platform.Application{
		Name: "login", Concerns: []platform.Concern{attemptsv1.NewGuarded(nil)},
		Services: []platform.Service{attemptsv1.NewAttemptService(h)},
	}
}

// attemptCounter has the function that the logins in this file share.
type attemptCounter struct{}

func (attemptCounter) Count(tx txn.Tx, in *attemptsv1.Guarded) (*emptypb.Empty, error) {
	guarded, err := attemptsv1.Guardeds(tx).Ensure(in).Get()
	if err != nil {
		return nil, err
	}
	guarded.Attempts++
	attemptsv1.Guardeds(tx).Update(guarded, "attempts")
	return &emptypb.Empty{}, nil
}

// carelessLogin reads the account in a transaction, and hashes nothing.
type carelessLogin struct{ attemptCounter }

func (carelessLogin) LogIn(ctx context.Context, runner txn.Runner, in *attemptsv1.Credentials) (*emptypb.Empty, error) {
	_, err := txn.Do(ctx, runner, attemptsv1.GuardedRead(in.GetName()))
	return &emptypb.Empty{}, err
}

func startLoginEdge(
	t *testing.T, h attemptsv1.AttemptServiceHandler, cfg edge.Config,
) (attemptsv1.AttemptServiceClient, *edgetest.Edge, *concerntest.Runner) {
	t.Helper()
	app := loginApplication(h)
	r := concerntest.NewRunner(t, concerntest.Config{Concerns: app.Concerns, Functions: app.Services[0].Functions})
	e := edgetest.Start(t, edgetest.Config{Services: app.Services, Runner: r, RequireCredentials: true, Edge: cfg})
	conn := must(grpc.NewClient(e.Server.GRPCAddr(), grpc.WithTransportCredentials(insecure.NewCredentials())))
	t.Cleanup(func() { _ = conn.Close() })
	return attemptsv1.NewAttemptServiceClient(conn), e, r
}

func TestLoginThatReadsTheHashInATransactionFails(t *testing.T) {
	var output bytes.Buffer
	logger := slog.New(slog.NewTextHandler(&output, &slog.HandlerOptions{Level: slog.LevelError}))
	login, _, r := startLoginEdge(t, carelessLogin{}, edge.Config{Logger: logger})
	hash := "$2a$04$" + strings.Repeat("x", 53)
	r.Put(&attemptsv1.Guarded{Id: "ann", PasswordHash: hash})
	ctx := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", uuid.NewString())
	_, err := login.LogIn(ctx, &attemptsv1.Credentials{Name: "ann", Password: "a password"})
	logged := output.String()
	if status.Code(err) != codes.Internal || !strings.Contains(logged, "with SQL") || strings.Contains(logged, hash) {
		t.Errorf("%v, and the log has %q; want an internal error, and the remedy in the log", err, logged)
	}
}

// loginRoute serves a route that counts an attempt, and then responds with the password that it would check.
type loginRoute struct {
	*edgetest.Edge
	t *testing.T
}

func startLoginRoute(t *testing.T, cfg edge.Config) loginRoute {
	t.Helper()
	app := loginApplication(carelessLogin{})
	app.Services[0].Routes = []service.Route{{Pattern: "POST /login", Anonymous: true, Handler: func(runner txn.Runner) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			guarded := &attemptsv1.Guarded{Id: r.Header.Get("Idempotency-Key")}
			if _, err := txn.Do(r.Context(), runner, attemptsv1.AttemptServiceCount(guarded)); err != nil {
				edge.WriteError(w, r, err)
				return
			}
			_, _ = io.WriteString(w, r.FormValue("password"))
		})
	}}}
	r := concerntest.NewRunner(t, concerntest.Config{Concerns: app.Concerns, Functions: app.Services[0].Functions})
	return loginRoute{edgetest.Start(t, edgetest.Config{Services: app.Services, Runner: r, RequireCredentials: true, Edge: cfg}), t}
}

func (l loginRoute) post(key, query, contentType, body string) string {
	request := must(http.NewRequestWithContext(l.t.Context(), http.MethodPost, l.URL()+"/login?"+query, strings.NewReader(body)))
	request.Header.Set("Idempotency-Key", key)
	request.Header.Set("Content-Type", contentType)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		l.t.Fatal(err)
	}
	defer response.Body.Close()
	return response.Status + string(must(io.ReadAll(response.Body)))
}

func TestRouteCannotCheckAPasswordWithoutCountingIt(t *testing.T) {
	var output bytes.Buffer
	route := startLoginRoute(t, edge.Config{Logger: slog.New(slog.NewTextHandler(&output, &slog.HandlerOptions{Level: slog.LevelWarn}))})
	// Only a request with the same fingerprint learns of the earlier commit, so the fingerprint lacks the password.
	const same, different = `"outcome":"kept"`, "INVALID_ARGUMENT"
	for _, c := range []struct{ query, body, want string }{
		{"", `{"user": {"newPassword" : "VALUE"}}`, same},
		{"", "name=ann&user%5Bpassword%5D=VALUE", same},
		{"", "Content-Disposition: form-data; name=\"password\"\r\n\r\nVALUE", same},
		{"passphrase=VALUE", "", same},
		{"", `{"title": "my password", "text": "VALUE"}`, different},
	} {
		key := uuid.NewString()
		if got := route.post(key, c.query, "", c.body); !strings.HasPrefix(got, "200") {
			t.Fatalf("%v: %s", c, got)
		}
		got := route.post(key, strings.ReplaceAll(c.query, "VALUE", "OTHER"), "", strings.ReplaceAll(c.body, "VALUE", "OTHER"))
		if !strings.Contains(got, c.want) {
			t.Errorf("%v with another value: %s", c, got)
		}
	}
	if logged := output.String(); strings.Count(logged, "Route.Password") != 1 {
		t.Errorf("the log has %q, want one warning", logged)
	}
}

// One body can hold many guesses, among which the boundary in Content-Type chooses. The edge does not recognize their name.
func TestRouteDoesNotReplayAnAttemptForAnotherContentType(t *testing.T) {
	route := startLoginRoute(t, edge.Config{})
	var body string
	for _, guess := range []string{"first", "second"} {
		body += fmt.Sprintf("--%s\r\nContent-Disposition: form-data; name=password\r\n\r\n%[1]s\r\n--%[1]s--\r\n", guess)
	}
	key := uuid.NewString()
	if got := route.post(key, "", "multipart/form-data; boundary=first", body); got != "200 OKfirst" {
		t.Fatalf("the first guess: %s", got)
	}
	if got := route.post(key, "", "multipart/form-data; boundary=second", body); !strings.Contains(got, "INVALID_ARGUMENT") {
		t.Errorf("the second guess: %s", got)
	}
}

// finalLogin marks its count as final, so that it could run asynchronously, and accepts any password.
type finalLogin struct{ attemptCounter }

func (finalLogin) LogIn(ctx context.Context, runner txn.Runner, in *attemptsv1.Credentials) (*emptypb.Empty, error) {
	_, err := txn.Do(ctx, runner, attemptsv1.AttemptServiceCount(&attemptsv1.Guarded{Id: in.GetName()}).Final())
	return &emptypb.Empty{}, err
}

func TestPreferCannotCheckAPasswordWithoutCountingIt(t *testing.T) {
	login, e, _ := startLoginEdge(t, finalLogin{}, edge.Config{})
	ctx := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", "1", "prefer", "respond-async, wait=20",
		"authorization", "Bearer "+e.Token(auth.Principal{Name: "mallory"}))
	must(login.LogIn(ctx, &attemptsv1.Credentials{Name: "ann", Password: "a guess"}))
	_, err := login.LogIn(ctx, &attemptsv1.Credentials{Name: "ann", Password: "another guess"})
	if status.Code(err) != codes.FailedPrecondition {
		t.Errorf("the second guess with one key: %v", err)
	}
}

// lenientLogin counts only the wrong passwords, so the right one makes no write.
type lenientLogin struct{ attemptCounter }

func (lenientLogin) LogIn(ctx context.Context, runner txn.Runner, in *attemptsv1.Credentials) (*emptypb.Empty, error) {
	if in.GetPassword() == "right" {
		return &emptypb.Empty{}, grpc.SetHeader(ctx, metadata.Pairs("set-cookie", "a token"))
	}
	_, _ = txn.Do(ctx, runner, attemptsv1.AttemptServiceCount(&attemptsv1.Guarded{Id: in.GetName()}).Final())
	return nil, txn.Errorf(errcode.PermissionDenied, "the password is wrong")
}

func TestUsedKeyDoesNotShowWhetherAPasswordIsRight(t *testing.T) {
	for name, role := range map[string]auth.Role{"end user": 0, "staff": auth.Submitter} {
		login, e, _ := startLoginEdge(t, lenientLogin{}, edge.Config{})
		ctx := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", "1",
			"authorization", "Bearer "+e.Token(auth.Principal{Name: "mallory", Role: role}))
		guess := func(password string) string {
			var header metadata.MD
			_, err := login.LogIn(ctx, &attemptsv1.Credentials{Name: "ann", Password: password}, grpc.Header(&header))
			return fmt.Sprint(err, status.Convert(err).Details(), header)
		}
		guess("the first")
		if wrong, right := guess("wrong"), guess("right"); wrong != right || !strings.Contains(right, "has taken effect") {
			t.Errorf("%s: a wrong password gives %s, and the right one %s", name, wrong, right)
		}
	}
}

func TestPasswordsAreChargedToTheAddress(t *testing.T) {
	for name, c := range map[string]struct {
		password string
		signedIn bool
	}{
		"anonymous":         {password: "a password"},
		"an empty password": {},                                       // it takes as long to hash
		"many accounts":     {password: "a password", signedIn: true}, // each sign-up would otherwise buy another budget
	} {
		t.Run(name, func(t *testing.T) {
			// The budget holds 40 ms, which is many requests but less than one password.
			limit := &platformv1.CallerLimit{Caller: new("anonymous:*"), BudgetMs: new(int32(2))}
			login, e, r := startLoginEdge(t, carelessLogin{}, edge.Config{Callers: []*platformv1.CallerLimit{limit}})
			r.Put(&attemptsv1.Guarded{Id: "ann"})
			for i := range 20 { // the second one is refused, unless the machine pauses for seconds
				ctx := t.Context()
				if c.signedIn {
					token := e.Token(auth.Principal{Name: fmt.Sprint("user", i)})
					ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+token)
				}
				_, err := login.LogIn(ctx, &attemptsv1.Credentials{Name: "ann", Password: c.password})
				if _, delayed := outcome.RetryDelay(status.Convert(err)); i > 0 && status.Code(err) == codes.ResourceExhausted && delayed {
					return
				} else if err != nil {
					t.Fatalf("request %d: %v", i, err)
				}
			}
			t.Error("no request was refused")
		})
	}
}
