package edgetest_test

import (
	"context"
	"errors"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// startSale starts an edge with a route that makes a purchase, unless the header X-Answer names a response to give instead.
// It returns the edge, and a function that sends the same request with that header.
func startSale(t *testing.T, r txn.Runner) (_ *edgetest.Edge, buy func(answer string) string) {
	t.Helper()
	return startRoute(t, r, service.Route{Pattern: "POST /buy"})
}

func startRoute(t *testing.T, r txn.Runner, route service.Route) (_ *edgetest.Edge, buy func(answer string) string) {
	t.Helper()
	answers := map[string]error{
		"closed":      txn.Errorf(errcode.FailedPrecondition, "the sale is closed"),
		"denied":      txn.Errorf(errcode.PermissionDenied, "members only"),
		"unavailable": txn.Errorf(errcode.Unavailable, "try again"),
		"busy":        txn.Errorf(errcode.ResourceExhausted, "try again"),
		"aborted":     txn.Errorf(errcode.Aborted, "try again"),
		"expired":     txn.Errorf(errcode.Unauthenticated, "sign in again"),
		"bug":         errors.New("a bug"),
	}
	route.Handler = func(runner txn.Runner) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			answer := r.Header.Get("X-Answer")
			err := answers[answer]
			if code, _ := strconv.Atoi(answer); code != 0 {
				w.WriteHeader(code)
			} else if err == nil {
				_, err = txn.Do(r.Context(), runner, rpgv1.PlayerCreate(&rpgv1.Player{Id: "buyer", Username: "buyer1"}))
			}
			if err != nil {
				edge.WriteError(w, r, err)
			}
		})
	}
	e := edgetest.Start(t, edgetest.Config{Runner: r, Services: withRoutes(route)})
	return e, func(answer string) string {
		got, _ := send(t, http.MethodPost, e.URL()+"/buy", "", "Idempotency-Key", "order-1", "X-Answer", answer)
		return got
	}
}

func hasBought(t *testing.T, r txn.Runner) bool {
	t.Helper()
	_, err := txn.Do(t.Context(), r, rpgv1.PlayerRead("buyer"))
	if err != nil && txn.CodeOf(err) != errcode.NotFound {
		t.Fatal(err)
	}
	return err == nil
}

// The first edge has found the sale open, and freezes before its write. The retry goes to another edge.
func TestFinalAnswerStopsAttemptInTransit(t *testing.T) {
	r := newPlayers(t)
	frozen, buyAtFirst := startSale(t, r)
	_, buyAtSecond := startSale(t, r)
	reached, thawed := make(chan struct{}), make(chan struct{})
	frozen.Inject(func(ctx context.Context, _ txn.Step, run edgetest.Next) (*txn.Result, error) {
		close(reached)
		<-thawed
		return run(ctx)
	})
	var first string
	var wg sync.WaitGroup
	wg.Go(func() { first = buyAtFirst("") })
	<-reached
	retry := buyAtSecond("closed")
	close(thawed)
	wg.Wait()
	if !strings.HasPrefix(retry, "400") || !strings.Contains(retry, "the sale is closed") {
		t.Errorf("the retry got %s", retry)
	}
	if !strings.Contains(first, "already been answered") || hasBought(t, r) {
		t.Errorf("the first attempt got %s, and has bought: %t", first, hasBought(t, r))
	}
}

func TestOnlyFinalAnswersCloseKey(t *testing.T) {
	for answer, closes := range map[string]bool{
		"closed": true, "denied": true, "200": true, "303": true, "409": true,
		"unavailable": false, "busy": false, "aborted": false, "expired": false, "bug": false,
		"307": false, "401": false, "429": false, "503": false,
	} {
		t.Run(answer, func(t *testing.T) {
			r := newPlayers(t)
			_, buy := startSale(t, r)
			if first, again := buy(answer), buy(answer); first[:3] != again[:3] || strings.Contains(again, "already been answered") {
				t.Errorf("the response %s was repeated as %s", first, again)
			}
			if got := buy("unavailable"); !strings.HasPrefix(got, "503") {
				t.Errorf("a retry that fails for the time being got %s", got)
			}
			if got := buy(""); hasBought(t, r) == closes {
				t.Errorf("the write got %s, want the key closed: %t", got, closes)
			}
		})
	}
}

// A login might write only to count a wrong password. With a closed key, that write fails, so a guess would be free.
func TestClosedKeyEndsEveryRequestWithPassword(t *testing.T) {
	_, login := startRoute(t, newPlayers(t), service.Route{Pattern: "POST /buy", Password: true})
	if got := login("closed"); !strings.Contains(got, "the sale is closed") {
		t.Fatalf("the first attempt got %s", got)
	}
	wrong := login("")
	for _, answer := range []string{"200", "denied", "unavailable"} {
		if got := login(answer); got != wrong || !strings.Contains(got, "already been answered") {
			t.Errorf("without a write, got %s; with one, %s", got, wrong)
		}
	}
}

// unclosable is a runner that cannot close keys.
type unclosable struct{ txn.Runner }

func (r unclosable) Run(ctx context.Context, s txn.Step) (*txn.Result, error) {
	if s.Function == txnsubmit.CloseKey().Function {
		return nil, txn.Errorf(errcode.Unavailable, "no processor")
	}
	return r.Runner.Run(ctx, s)
}

func TestAnswerIsUnknownUnlessKeyIsClosed(t *testing.T) {
	_, buy := startSale(t, unclosable{newPlayers(t)})
	for _, answer := range []string{"closed", "200"} {
		if got := buy(answer); !strings.Contains(got, `"outcome":"unknown"`) {
			t.Errorf("%s: got %s, want an unknown outcome", answer, got)
		}
	}
}
