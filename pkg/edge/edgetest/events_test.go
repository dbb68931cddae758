package edgetest_test

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/anypb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// quietQueries serves live queries that have one result, and then only heartbeats. Those of the method Fail then fail.
type quietQueries struct {
	edgev1.UnimplementedPushServiceServer
}

func (quietQueries) SubscribeQuery(in *edgev1.SubscribeQueryRequest, out grpc.ServerStreamingServer[edgev1.QueryEvent]) error {
	response, _ := anypb.New(&rpgv1.Player{Id: in.GetMethod()})
	err := out.Send(&edgev1.QueryEvent{Response: response})
	if in.GetMethod() == "Fail" {
		return txn.Errorf(errcode.Unavailable, "on purpose")
	}
	for err == nil {
		time.Sleep(20 * time.Millisecond)
		err = out.Send(&edgev1.QueryEvent{Heartbeat: true})
	}
	return err
}

func sendEvents(txn.Runner) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream; charset=utf-8")
		send := func(text string) error {
			_, _ = io.WriteString(w, text)
			return http.NewResponseController(w).Flush()
		}
		switch r.PathValue("how") {
		case "beat":
			for send(":\n") == nil {
				time.Sleep(20 * time.Millisecond)
			}
		case "follow":
			for player, err := range edge.Follow(r.Context(), txn.Invoke[*rpgv1.Player](txn.Function{Name: "a.B.Quiet"}, &rpgv1.Player{})) {
				if err != nil || send("data: "+player.GetId()+"\n\n") != nil {
					return
				}
			}
		case "for-user":
			ctx := txn.WithCaller(r.Context(), txn.Caller{ID: "jwt:ann", Name: "ann", EndUser: true})
			for _, err := range edge.Follow(ctx, txn.Invoke[*rpgv1.Player](txn.Function{Name: "a.B.Quiet"}, &rpgv1.Player{})) {
				_, _ = fmt.Fprint(w, err)
				break
			}
		default:
			_ = send(":\n")
			<-r.Context().Done()
		}
	})
}

func startEvents(t *testing.T, cfg edge.Config) (e *edgetest.Edge, open func(path string) *http.Response) {
	t.Helper()
	e = edgetest.Start(t, edgetest.Config{Runner: newPlayers(t), Edge: cfg, Services: []service.Definition{{
		Register: func(r grpc.ServiceRegistrar, _ txn.Runner) { edgev1.RegisterPushServiceServer(r, quietQueries{}) },
		Routes:   []service.Route{{Pattern: "GET /events/{how}", MaxResponseBytes: 1 << 20, Handler: sendEvents}},
	}}})
	return e, func(path string) *http.Response {
		request, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, e.URL()+path, nil)
		request.Header.Set("Accept", "text/html, text/event-stream;q=0.9")
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = response.Body.Close() })
		return response
	}
}

//nolint:bodyclose // startEvents closes them
func TestRouteEventsLastWhileTheyHaveHeartbeats(t *testing.T) {
	const timeout = time.Second
	// Each stream gives its place among the requests to the next.
	e, open := startEvents(t, edge.Config{DefaultTimeout: timeout, MaxInFlight: 2, MaxSubscriptions: 4})
	beating, following := open("/events/beat"), open("/events/follow")
	if line, _ := bufio.NewReader(following.Body).ReadString('\n'); line != "data: Quiet\n" {
		t.Errorf("the first result is %q", line)
	}
	for range 2 { // together they last longer than the timeout
		if silent := open("/events/silent"); silent.StatusCode != http.StatusOK {
			t.Fatal(silent.Status)
		} else if _, err := io.ReadAll(silent.Body); err == nil {
			t.Error("a silent stream looks complete")
		}
	}
	ended := make(chan time.Time)
	for _, r := range []*http.Response{beating, following} {
		go func() {
			_, _ = io.Copy(io.Discard, r.Body)
			ended <- time.Now()
		}()
	}
	open("/events/beat") // the two streams and the query have left room for one
	if refused := open("/events/beat"); refused.StatusCode != http.StatusTooManyRequests {
		t.Errorf("a stream beyond the limit of subscriptions got %s", refused.Status)
	}
	stopped := time.Now()
	e.Stop() // fails the test if the streams outlast the drain
	if first, second := <-ended, <-ended; first.Before(stopped) || second.Before(stopped) {
		t.Error("a stream with heartbeats has ended by itself")
	}
}

//nolint:bodyclose // startEvents closes them
func TestFollowDoesNotShowUserWhatStaffSees(t *testing.T) {
	_, open := startEvents(t, edge.Config{})
	if body, _ := io.ReadAll(open("/events/for-user").Body); !strings.Contains(string(body), "for another caller") {
		t.Errorf("got %s", body)
	}
}

//nolint:bodyclose // startEvents closes them
func TestSubscriptionAsServerSentEvents(t *testing.T) {
	_, open := startEvents(t, edge.Config{})
	response := open("/v1/queries/a.B/Fail:subscribe")
	body, err := io.ReadAll(response.Body)
	events := strings.Split(strings.ReplaceAll(string(body), ":\n", ""), "\n\n")
	got := fmt.Sprint(response.Header.Get("Content-Type"), " ", len(events), " ", err)
	if got != "text/event-stream 3 <nil>" || !strings.HasPrefix(events[0], `data: {"response":{`) ||
		!strings.HasPrefix(events[1], "event: error\ndata: {") || !strings.Contains(events[1], "on purpose") {
		t.Errorf("got %s: %s", got, body)
	}
	if refused := open("/v1/queries/a.B/Fail:subscribe?x=1"); refused.StatusCode != http.StatusBadRequest {
		t.Errorf("an invalid request got %s", refused.Status)
	}
}
