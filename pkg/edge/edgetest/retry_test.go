package edgetest_test

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	rpgedge "github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// The connection breaks during a commit, and all further attempts fail to connect.
func TestRetryWithReturnedKeyPaysOnce(t *testing.T) {
	e, r := start(t, edge.Config{})
	c := edgetest.Client(t, client.Config{Backoff: time.Millisecond, MaxBackoff: 20 * time.Millisecond, Attempts: 3}, e.Clients)
	e.Inject(edgetest.Times(1, func(ctx context.Context, _ txn.Step, run edgetest.Next) (*txn.Result, error) {
		defer e.Disconnect()
		return run(ctx)
	}))
	_, err := fund(within(t), c, 100)
	doubt, ok := errors.AsType[*client.UnknownOutcomeError](err)
	if !ok {
		t.Fatalf("got %v, want an unknown outcome", err)
	}
	e.Reconnect()
	for ctx := client.WithIdempotencyKey(within(t), doubt.IdempotencyKey); status.Code(err) == codes.Unavailable; {
		_, err = fund(ctx, c, 100)
	}
	if err != nil || goldIn(r) != 110 {
		t.Errorf("got %v and %d gold, want 110", err, goldIn(r))
	}
}

// The response is lost, and the token function then returns a token for another caller.
func TestRetryWithNewTokenCreatesOnce(t *testing.T) {
	_, r := start(t, edge.Config{})
	e := edgetest.Start(t, edgetest.Config{Services: rpgedge.Services(), Runner: r, RequireCredentials: true})
	anna := auth.Principal{Name: "anna", Tenant: "eu"}
	for name, c := range map[string]struct {
		then    auth.Principal
		key     string
		unknown bool
	}{
		"same":    {then: anna},
		"tenant":  {then: auth.Principal{Name: "anna", Tenant: "us"}, unknown: true},
		"role":    {then: auth.Principal{Name: "anna", Tenant: "eu", Role: auth.Submitter}, unknown: true},
		"user":    {then: auth.Principal{Name: "bob", Tenant: "eu"}, unknown: true},
		"own_key": {then: auth.Principal{Name: "anna", Tenant: "us"}, key: "order-1"},
	} {
		t.Run(name, func(t *testing.T) {
			var created atomic.Int32
			defer e.Inject(edgetest.Times(1, edgetest.LoseResponse()))()
			defer e.Inject(func(ctx context.Context, _ txn.Step, run edgetest.Next) (*txn.Result, error) {
				result, err := run(ctx)
				if err == nil && !result.Repeated {
					created.Add(1)
				}
				return result, err
			})()
			who, then := anna, c.then
			who.Name, then.Name = who.Name+name, then.Name+name
			conn := edgetest.Client(t, client.Config{Backoff: time.Millisecond, Token: func() (string, error) {
				if created.Load() == 0 {
					return e.Token(who), nil
				}
				return e.Token(then), nil
			}}, e.Clients)
			_, err := rpgv1.NewRpgServiceClient(conn).CreatePlayer(client.WithIdempotencyKey(within(t), c.key),
				&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Username: "anna_" + name}})
			if _, unknown := errors.AsType[*client.UnknownOutcomeError](err); created.Load() != 1 ||
				unknown != c.unknown || (err != nil) != unknown {
				t.Errorf("got %v and %d players, want one, and an unknown outcome: %t", err, created.Load(), c.unknown)
			}
		})
	}
}

// The method reads an instance that depends on its caller before it writes, so the retry fails before it meets the
// record of the first attempt.
func TestFailedReadDoesNotSettleEarlierAttempt(t *testing.T) {
	_, r := start(t, edge.Config{})
	readFirst := func(ctx context.Context, in any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
		p, _ := auth.PrincipalFrom(ctx)
		if _, err := (dispatch.Runner{Runner: r}).Run(ctx, rpgv1.PlayerRead(p.Name).Step); err != nil {
			return nil, err
		}
		return next(ctx, in)
	}
	e := edgetest.Start(t, edgetest.Config{Services: rpgedge.Services(), Runner: r, RequireCredentials: true, Edge: edge.Config{
		Interceptors: []grpc.UnaryServerInterceptor{readFirst},
	}})
	e.Inject(edgetest.Times(1, edgetest.LoseResponse()))
	name := "anna"
	c := edgetest.Client(t, client.Config{Backoff: time.Millisecond, Token: func() (string, error) {
		if goldIn(r) > 10 {
			name = "bob"
		}
		return e.Token(auth.Principal{Name: name, Role: auth.Submitter}), nil
	}}, e.Clients)
	_, err := fund(within(t), c, 100)
	if _, unknown := errors.AsType[*client.UnknownOutcomeError](err); !unknown || status.Code(err) != codes.NotFound || goldIn(r) != 110 {
		t.Errorf("got %v and %d gold, want NotFound with an unknown outcome, and 110", err, goldIn(r))
	}
}

// The method's error is about its last transaction, but the client takes it for the outcome of the request.
func TestErrorAfterEarlierWriteIsUnknownOutcome(t *testing.T) {
	overload, missing := txn.Errorf(errcode.ResourceExhausted, "busy"), txn.Errorf(errcode.NotFound, "gone")
	quota := status.Error(codes.ResourceExhausted, "another service's quota is used up")
	for name, c := range map[string]struct {
		fault   edgetest.Fault
		last    error
		want    codes.Code
		unknown bool
	}{
		"overload after a commit":            {edgetest.Times(0, nil), overload, codes.Unavailable, true},
		"a quota after a commit":             {edgetest.Times(0, nil), quota, codes.ResourceExhausted, true},
		"rejection after a commit":           {edgetest.Times(0, nil), missing, codes.NotFound, false},
		"rejection after an unknown outcome": {edgetest.LoseResponse(), missing, codes.NotFound, true},
		"overload without an effect":         {edgetest.Unavailable(), overload, codes.ResourceExhausted, false},
	} {
		failLast := func(ctx context.Context, in any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
			_, _ = next(ctx, in)
			return nil, c.last
		}
		e, _ := start(t, edge.Config{Interceptors: []grpc.UnaryServerInterceptor{failLast}})
		e.Inject(c.fault)
		_, err := fund(within(t), e.GRPC(), 1)
		st := status.Convert(err)
		if _, invited := outcome.RetryDelay(st); st.Code() != c.want || outcome.IsUnknown(st) != c.unknown || c.unknown && invited {
			t.Errorf("%s: got %v with the details %v, want %v, and an unknown outcome: %t", name, err, st.Details(), c.want, c.unknown)
		}
	}
}

func TestClockNeedsNoCredentials(t *testing.T) {
	_, r := start(t, edge.Config{})
	e := edgetest.Start(t, edgetest.Config{Runner: r, Services: rpgedge.Services(), RequireCredentials: true, Edge: edge.Config{
		Clock: func() time.Time { return time.UnixMilli(4711) },
	}})
	for _, conn := range []grpc.ClientConnInterface{e.GRPC(), e.Connect()} {
		if got, err := edgev1.NewClockServiceClient(conn).GetTime(within(t), &edgev1.GetTimeRequest{}); got.GetUnixMs() != 4711 {
			t.Errorf("got %v, %v", got, err)
		}
	}
}

// Whatever a retry's handler responds without a write, the record of the key has the last word.
func TestRetryWithoutWriteGetsOutcomeOfItsKey(t *testing.T) {
	nap := txn.NewSaga("nap", func(s txn.Saga, in *rpgv1.Player) (*rpgv1.Player, error) {
		return in, s.Sleep(time.Hour)
	})
	r := concerntest.NewRunner(t, concerntest.Config{
		Concerns: []platform.Concern{rpgv1.NewPlayer(logic.Player{})}, Functions: []txn.Function{nap},
	})
	steps := map[string]txn.TypedStep[*rpgv1.Player]{
		"commit": rpgv1.PlayerCreate(&rpgv1.Player{Id: "p", Username: "anna"}),
		"fail":   rpgv1.PlayerDelete("missing"),
		"run":    txn.Invoke[*rpgv1.Player](nap, &rpgv1.Player{}),
	}
	routes := rpgedge.Services()[0]
	routes.Routes = []service.Route{{Pattern: "POST /act/{step}", Handler: func(runner txn.Runner) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			var err error
			switch r.Header.Get("X-Do") {
			case "write":
				_, err = txn.Submit(r.Context(), runner, steps[r.PathValue("step")].Final())
			case "panic":
				panic("on purpose")
			case "refuse":
				err = txn.Errorf(errcode.ResourceExhausted, "busy")
			}
			if err != nil {
				edge.WriteError(w, r, err)
			}
		})
	}}}
	e := edgetest.Start(t, edgetest.Config{Services: []service.Definition{routes}, Runner: r})
	for step, want := range map[string]string{"commit": `"outcome":"kept"`, "fail": "NOT_FOUND", "run": `"outcome":"unknown"`} {
		post := func(do string) (string, http.Header) {
			return send(t, http.MethodPost, e.URL()+"/act/"+step, "", "Idempotency-Key", step, "X-Do", do)
		}
		if got, _ := post("panic"); !strings.HasPrefix(got, "500") {
			t.Errorf("%s: a panic with an unused key: %s", step, got)
		}
		if got, _ := post("write"); !strings.HasPrefix(got, "200") {
			t.Fatalf("%s: a write with an unused key: %s", step, got)
		}
		for _, do := range []string{"nothing", "refuse", "panic"} {
			if got, header := post(do); !strings.Contains(got, want) || header.Get("Retry-After") != "" {
				t.Errorf("%s: %s in a retry: %s, want %s", step, do, got, want)
			}
		}
	}
}

// A handler may pass on the committed error of another service. Its own write has then not run, so neither a page nor a
// source may count the request as done.
func TestCommittedErrorOfAnotherServiceIsNotPassedOn(t *testing.T) {
	_, r := start(t, edge.Config{})
	foreign := txn.Errorf(errcode.FailedPrecondition, "the response was lost").With(errdetail.Outcome, errdetail.OutcomeKept)
	routes := rpgedge.Services()[0]
	routes.Routes = []service.Route{{Pattern: "POST /relay", Handler: func(txn.Runner) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { edge.WriteError(w, r, foreign) })
	}}}
	e := edgetest.Start(t, edgetest.Config{Services: []service.Definition{routes}, Runner: r})
	for _, headers := range [][]string{nil, {"Idempotency-Key", "unused"}} {
		if got, _ := send(t, http.MethodPost, e.URL()+"/relay", "", headers...); !strings.Contains(got, `"outcome":"unknown"`) {
			t.Errorf("with the headers %q: %s", headers, got)
		}
	}
	relay := func(context.Context, any, *grpc.UnaryServerInfo, grpc.UnaryHandler) (any, error) { return nil, foreign }
	e, _ = start(t, edge.Config{Interceptors: []grpc.UnaryServerInterceptor{relay}})
	if _, err := fund(within(t), e.GRPC(), 1); !outcome.IsUnknown(status.Convert(err)) {
		t.Errorf("from an interceptor: %v with the details %v", err, status.Convert(err).Details())
	}
}
