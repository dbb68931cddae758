package edgetest_test

import (
	"context"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *logBuffer) has(text string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return strings.Contains(b.text.String(), text)
}

// overloadedSessions is an authenticator that cannot look up any session.
type overloadedSessions struct{}

func (overloadedSessions) Now() time.Time { return time.Now() }

func (overloadedSessions) Authenticate(_ context.Context, c auth.Credentials) (auth.Principal, error) {
	if len(c.Authorization) == 0 {
		return auth.Principal{}, txn.Errorf(errcode.Unauthenticated, "credentials are missing")
	}
	return auth.Principal{}, txnstate.ErrOverloaded("partition 7 is full")
}

// These errors arise before a method runs, or before the edge knows the caller.
func TestRefusalsHaveNoNotes(t *testing.T) {
	empty := func(txn.Runner) http.Handler { return http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}) }
	e := edgetest.Start(t, edgetest.Config{
		Runner: newPlayers(t),
		Edge: edge.Config{
			Authenticator: overloadedSessions{},
			Callers:       []*platformv1.CallerLimit{{Caller: new("anonymous:*"), BudgetMs: new(int32(2))}},
		},
		Services: withRoutes(service.Route{Pattern: "POST /login", Anonymous: true, Password: true, Handler: empty}),
	})
	got, _ := send(t, http.MethodPost, e.URL()+"/login", "", "Authorization", "Bearer session")
	if !strings.Contains(got, "overloaded") || strings.Contains(got, "partition") {
		t.Errorf("a caller who cannot be authenticated gets %s", got)
	}
	send(t, http.MethodPost, e.URL()+"/login", "")
	got, _ = send(t, http.MethodPost, e.URL()+"/login", "")
	if !strings.Contains(got, "used up its budget") || strings.Contains(got, "budget_ms") {
		t.Errorf("a second login gets %s", got)
	}
}

func TestOnlyStaffLearnTheRemedy(t *testing.T) {
	failing := func(runner txn.Runner) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			var err error
			switch name := r.PathValue("name"); name {
			case "budget":
				err = budget.Exhausted(time.Second)
			case "quoted":
				err = txn.Errorf(errcode.FailedPrecondition, "cannot buy: %s", txnstate.ErrOverloaded("partition [7] is full"))
			default:
				_, err = txn.Do(r.Context(), runner, rpgv1.PlayerCreate(&rpgv1.Player{Id: name, Username: name}))
			}
			if err != nil {
				edge.WriteError(w, r, err)
			}
		})
	}
	var log logBuffer
	now := time.Now()
	e := edgetest.Start(t, edgetest.Config{
		Runner: newPlayers(t), RequireCredentials: true,
		Edge: edge.Config{
			Logger: slog.New(slog.NewTextHandler(&log, nil)), Clock: func() time.Time { return now },
			Callers: []*platformv1.CallerLimit{{Caller: new("user:hasty"), Rate: new(int32(1))}},
		},
		Services: withRoutes(
			service.Route{Pattern: "POST /users/{name}", EndUsers: true, Handler: failing},
			service.Route{Pattern: "POST /staff/{name}", Handler: failing}),
	})
	key := "k"
	post := func(p auth.Principal, path string) string {
		got, _ := send(t, http.MethodPost, e.URL()+path, "", "Authorization", "Bearer "+e.Token(p), "Idempotency-Key", key)
		return got
	}
	ann, hasty, admin := auth.Principal{Name: "ann"}, auth.Principal{Name: "hasty"}, auth.Principal{Name: "root", Role: auth.Admin}
	post(hasty, "/users/budget")
	for _, c := range []struct {
		who                  auth.Principal
		path, public, remedy string
	}{
		{ann, "/users/budget", "used up its budget", "budget_ms"},
		{ann, "/users/quoted", "overloaded", "partition"},
		{ann, "/staff/any", "not open to end users", "Route.EndUsers"},
		{hasty, "/users/any", "1 requests per second", "user:hasty"},
	} {
		if got := post(c.who, c.path); !strings.Contains(got, c.public) || strings.Contains(got, c.remedy) || !log.has(c.remedy) {
			t.Errorf("%s: the end user gets %s; the log has the remedy: %t", c.path, got, log.has(c.remedy))
		}
	}
	if got := post(admin, "/users/quoted"); !strings.Contains(got, "partition") {
		t.Errorf("an admin gets %s", got)
	}
	key = "unused" // a final answer above has closed the other one
	post(ann, "/users/first1")
	if got := post(ann, "/users/second"); !strings.Contains(got, "was used with another request") || strings.Contains(got, "jwt:ann") {
		t.Errorf("a reused key gets %s", got)
	}
}
