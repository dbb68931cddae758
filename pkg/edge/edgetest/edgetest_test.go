package edgetest_test

import (
	"context"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	rpgedge "github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// start starts an edge for the game on an in-memory runner, with the character Brock, who has 10
// gold.
func start(t *testing.T, cfg edge.Config) (*edgetest.Edge, *concerntest.Runner) {
	t.Helper()
	r := concerntest.NewRunner(t, concerntest.Config{Functions: rpgedge.Functions(), Concerns: []platform.Concern{
		rpgv1.NewPlayer(logic.Player{}), rpgv1.NewCharacter(logic.Character{}),
	}})
	r.Put(&rpgv1.Player{Id: "anna", Username: "anna01"},
		&rpgv1.Character{Id: "brock", PlayerId: "anna", Fullname: "Brock", Currency: &rpgv1.Currency{Gold: 10}})
	return edgetest.Start(t, edgetest.Config{Services: rpgedge.Services(), Runner: r, Edge: cfg}), r
}

func fund(ctx context.Context, conn grpc.ClientConnInterface, gold int64, opts ...grpc.CallOption) (*rpgv1.Character, error) {
	return rpgv1.NewRpgServiceClient(conn).FundCharacter(ctx,
		&rpgv1.FundCharacterRequest{Id: "brock", Currency: &rpgv1.Currency{Gold: gold}}, opts...)
}

func goldIn(r *concerntest.Runner) int64 {
	return r.Instance(rpgv1.CharacterConcern, "brock").(*rpgv1.Character).GetCurrency().GetGold()
}

func within(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return ctx
}

func wantCode(t *testing.T, err error, want codes.Code) {
	t.Helper()
	if status.Code(err) != want {
		t.Errorf("%v, want %v", err, want)
	}
}

// Calls have the same effects, responses and errors on every protocol.
func TestProtocolsBehaveAlike(t *testing.T) {
	e, r := start(t, edge.Config{})
	e.Each(t, func(t *testing.T, conn grpc.ClientConnInterface) {
		ctx, game := within(t), rpgv1.NewRpgServiceClient(conn)
		id := strings.ToLower(filepath.Base(t.Name())) + ": ö+%1" // needs to be escaped
		made, err := game.CreatePlayer(ctx, &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: id, Username: "of " + id}})
		if err != nil || made.GetId() != id {
			t.Fatalf("create: %v, %v", made, err)
		}
		mask := &fieldmaskpb.FieldMask{Paths: []string{"active"}}
		got, err := game.UpdatePlayer(ctx, &rpgv1.UpdatePlayerRequest{Player: &rpgv1.Player{Id: id, Active: true}, UpdateMask: mask})
		if err != nil || !got.GetActive() || got.GetUsername() != made.GetUsername() {
			t.Errorf("update: %v, %v", got, err)
		}
		if view, err := game.ReadPlayer(ctx, &rpgv1.ReadPlayerRequest{Id: id}); err != nil || view.GetUsername() != made.GetUsername() {
			t.Errorf("read: %v, %v", view, err)
		}
		var told metadata.MD
		if _, err := fund(ctx, conn, 1, grpc.Header(&told)); err != nil || len(told.Get(edge.TxnIDKey)) != 1 {
			t.Errorf("told %v, %v", told, err)
		}
		_, err = game.CreatePlayer(ctx, &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: id, Username: "again"}})
		wantCode(t, err, codes.AlreadyExists)
		if _, err = game.DeletePlayer(ctx, &rpgv1.DeletePlayerRequest{Id: id}); err != nil {
			t.Errorf("delete: %v", err)
		}
		_, err = game.ReadPlayer(ctx, &rpgv1.ReadPlayerRequest{Id: id})
		wantCode(t, err, codes.NotFound)
		for _, d := range status.Convert(err).Details() {
			if info, ok := d.(*errdetails.ErrorInfo); ok && info.GetDomain() == errreason.Domain && info.GetReason() == "NOT_FOUND" {
				return
			}
		}
		t.Errorf("the error has no details: %v", status.Convert(err).Details())
	})
	if got := goldIn(r); got != 15 {
		t.Errorf("brock has %d gold, want one more for each way", got)
	}
}

// Requests on every protocol count against the caller's rate.
func TestRateLimitAppliesToEveryProtocol(t *testing.T) {
	var now atomic.Int64
	e, r := start(t, edge.Config{
		Clock:   func() time.Time { return time.Unix(1e9+now.Load(), 0) },
		Callers: []*platformv1.CallerLimit{{Caller: new("address:*"), Rate: new(int32(3))}},
	})
	sent := int64(0)
	e.Each(t, func(t *testing.T, conn grpc.ClientConnInterface) {
		for range 2 {
			before := sent
			for {
				_, err := fund(within(t), conn, 1)
				if err != nil {
					wantCode(t, err, codes.ResourceExhausted)
					break
				}
				sent++
			}
			if n := sent - before; n < 1 || n > 3 { // opening a WebSocket counts too
				t.Errorf("%d requests were let in", n)
			}
			now.Add(1)
		}
	})
	if got := goldIn(r); got != 10+sent {
		t.Errorf("brock has %d gold after %d gifts", got, sent)
	}
}

// With the Unavailable fault, the client receives UNAVAILABLE, and the request has no effect.
func TestAway(t *testing.T) {
	e, r := start(t, edge.Config{})
	remove := e.Inject(edgetest.Unavailable())
	e.Each(t, func(t *testing.T, conn grpc.ClientConnInterface) {
		_, err := fund(within(t), conn, 1)
		wantCode(t, err, codes.Unavailable)
	})
	if got := goldIn(r); got != 10 {
		t.Errorf("brock has %d gold", got)
	}
	remove()
	if _, err := fund(within(t), e.GRPC(), 1); err != nil || goldIn(r) != 11 {
		t.Errorf("%v, brock has %d gold", err, goldIn(r))
	}
}

// After a lost response, a retry with the same key returns the result without repeating the effect.
func TestLoseResponse(t *testing.T) {
	e, r := start(t, edge.Config{})
	e.Inject(edgetest.Times(1, edgetest.LoseResponse()))
	_, err := fund(within(t), e.HTTP(), 1)
	wantCode(t, err, codes.Unavailable)
	if got := goldIn(r); got != 11 {
		t.Errorf("the request with the lost response had no effect: %d gold", got)
	}
	c := edgetest.Client(t, client.Config{Backoff: time.Millisecond}, e.Clients)
	before := goldIn(r)
	e.Inject(edgetest.Times(2, edgetest.LoseResponse()))
	got, err := fund(within(t), c, 5)
	if err != nil || got.GetCurrency().GetGold() != before+5 || goldIn(r) != before+5 {
		t.Errorf("%v, %v; brock has %d gold and had %d", got, err, goldIn(r), before)
	}
}

// Faults run in the order of injection, and each can alter the outcome.
func TestFaultsInOrder(t *testing.T) {
	e, r := start(t, edge.Config{})
	var order []string
	say := func(name string) edgetest.Fault {
		return func(ctx context.Context, _ txn.Step, run edgetest.Next) (*txn.Result, error) {
			order = append(order, name)
			return run(ctx)
		}
	}
	e.Inject(say("first"))
	remove := e.Inject(say("second"))
	e.Inject(say("third"))
	if _, err := fund(within(t), e.GRPC(), 1); err != nil {
		t.Fatal(err)
	}
	remove()
	e.Inject(edgetest.Reject(txn.Errorf(errcode.ResourceExhausted, "no more")))
	_, err := fund(within(t), e.GRPC(), 1)
	wantCode(t, err, codes.ResourceExhausted)
	if got := strings.Join(order, " "); got != "first second third first third" || goldIn(r) != 11 {
		t.Errorf("%s; brock has %d gold", got, goldIn(r))
	}
}

// A blocked request continues when it is released or its caller times out.
func TestHold(t *testing.T) {
	e, r := start(t, edge.Config{})
	until, reached := make(chan struct{}), make(chan struct{})
	remove := e.Inject(edgetest.Block(until, nil))
	e.Each(t, func(t *testing.T, conn grpc.ClientConnInterface) {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		_, err := fund(ctx, conn, 1)
		wantCode(t, err, codes.DeadlineExceeded)
	})
	remove()
	before := goldIn(r)
	e.Inject(edgetest.Block(until, reached))
	done := make(chan error, 1)
	go func() { _, err := fund(within(t), e.GRPC(), 1); done <- err }()
	<-reached
	// A stopping edge waits for the requests that it has accepted.
	ctx := within(t)
	go func() {
		defer close(until)
		for ctx.Err() == nil {
			request, err := http.NewRequestWithContext(ctx, http.MethodGet, e.URL()+"/readyz", nil)
			if err != nil {
				return
			}
			request.Close = true
			res, err := http.DefaultClient.Do(request)
			if err != nil {
				return // it has stopped listening
			}
			_ = res.Body.Close()
			if res.StatusCode != http.StatusOK {
				return
			}
		}
	}()
	e.Stop()
	if err := <-done; err != nil || goldIn(r) != before+1 {
		t.Errorf("%v, brock has %d gold and had %d", err, goldIn(r), before)
	}
}

// Metadata reaches the edge on every protocol: a second call with the same key has no effect.
func TestMetadataIsSent(t *testing.T) {
	e, r := start(t, edge.Config{})
	e.Each(t, func(t *testing.T, conn grpc.ClientConnInterface) {
		ctx, before := metadata.AppendToOutgoingContext(within(t), "idempotency-key", t.Name()), goldIn(r)
		for range 2 {
			if _, err := fund(ctx, conn, 1); err != nil || goldIn(r) != before+1 {
				t.Errorf("%v, brock has %d gold and had %d", err, goldIn(r), before)
			}
		}
	})
}

// Asynchronous requests work as on a real edge, even with a fault injected.
func TestRespondAsync(t *testing.T) {
	e, r := start(t, edge.Config{})
	ask := func(want int, applied string) {
		t.Helper()
		request, err := http.NewRequestWithContext(within(t), http.MethodPost, e.URL()+"/v1/characters/brock:fund",
			strings.NewReader(`{"currency":{"gold":1}}`))
		if err != nil {
			t.Fatal(err)
		}
		request.Header.Set("Prefer", "respond-async")
		request.Close = true
		res, err := http.DefaultClient.Do(request)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = res.Body.Close() }()
		if res.StatusCode != want || res.Header.Get("Preference-Applied") != applied {
			t.Errorf("%s %v", res.Status, res.Header)
		}
	}
	ask(http.StatusAccepted, "respond-async")
	remove := e.Inject(edgetest.LoseResponse())
	ask(http.StatusServiceUnavailable, "")
	remove()
	e.Inject(edgetest.Times(0, nil))
	ask(http.StatusAccepted, "respond-async")
	if gold := goldIn(r); gold != 13 {
		t.Errorf("brock has %d gold", gold)
	}
}

// Calls fail while the clients are disconnected, and succeed after Reconnect.
func TestDisconnect(t *testing.T) {
	e, r := start(t, edge.Config{})
	e.Each(t, func(t *testing.T, conn grpc.ClientConnInterface) {
		ctx, before := within(t), goldIn(r)
		if _, err := fund(ctx, conn, 1); err != nil {
			t.Fatal(err)
		}
		e.Disconnect()
		_, err := fund(ctx, conn, 1)
		wantCode(t, err, codes.Unavailable)
		e.Reconnect()
		for _, err = fund(ctx, conn, 1); status.Code(err) == codes.Unavailable; _, err = fund(ctx, conn, 1) {
			if ctx.Err() != nil {
				break
			}
		}
		if err != nil || goldIn(r) != before+2 {
			t.Errorf("%v, brock has %d gold and had %d", err, goldIn(r), before)
		}
	})
}

// Roles are enforced on every protocol.
func TestAsEnforcesRoles(t *testing.T) {
	file := filepath.Join(t.TempDir(), "keys.txt")
	keys := map[auth.Role]string{}
	text := ""
	for _, role := range []auth.Role{auth.Viewer, auth.Submitter} {
		key, line, err := auth.NewKey("a-"+role.String(), role)
		if err != nil {
			t.Fatal(err)
		}
		keys[role], text = key, text+line+"\n"
	}
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	a, err := auth.New(auth.Config{KeyFile: file})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(a.Close)
	e, _ := start(t, edge.Config{Authenticator: a})
	for name, c := range map[string]struct {
		clients     *edgetest.Clients
		read, write codes.Code
	}{
		"nobody":    {e.Clients, codes.Unauthenticated, codes.Unauthenticated},
		"viewer":    {e.As(keys[auth.Viewer]), codes.OK, codes.PermissionDenied},
		"submitter": {e.As(keys[auth.Submitter]), codes.OK, codes.OK},
	} {
		t.Run(name, func(t *testing.T) {
			c.clients.Each(t, func(t *testing.T, conn grpc.ClientConnInterface) {
				_, err := rpgv1.NewRpgServiceClient(conn).ReadCharacter(within(t), &rpgv1.ReadCharacterRequest{Id: "brock"})
				wantCode(t, err, c.read)
				_, err = fund(within(t), conn, 1)
				wantCode(t, err, c.write)
			})
		})
	}
}

func TestConfig(t *testing.T) {
	runner := txn.Runner(concerntest.NewRunner(t, concerntest.Config{Concerns: []platform.Concern{rpgv1.NewPlayer(logic.Player{})}}))
	for name, c := range map[string]struct {
		cfg  edgetest.Config
		want string
	}{
		"nobody":  {edgetest.Config{Services: rpgedge.Services()}, "concerntest"},
		"nothing": {edgetest.Config{Runner: runner}, "no services"},
		"TLS": {edgetest.Config{
			Services: rpgedge.Services(), Runner: runner, Edge: edge.Config{TLS: edge.TLSConfig{CertFile: "x"}},
		}, "TLS"},
		"the edge's": {edgetest.Config{Services: rpgedge.Services(), Runner: runner, Edge: edge.Config{MaxInFlight: -1}}, "MaxInFlight"},
		"negative":   {edgetest.Config{Services: rpgedge.Services(), Runner: runner, Timeout: -1}, "negative"},
		"enough":     {edgetest.Config{Services: rpgedge.Services(), Runner: runner}, ""},
	} {
		err := c.cfg.Validate()
		if c.want == "" && err != nil || c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// looker is a service that reads before it writes.
type looker struct {
	rpgv1.UnimplementedRpgServiceServer
	runner txn.Runner
}

func (l looker) FundCharacter(ctx context.Context, in *rpgv1.FundCharacterRequest) (*rpgv1.Character, error) {
	brock, err := txn.Do(ctx, l.runner, rpgv1.CharacterRead(in.GetId()))
	if err != nil || in.GetCurrency().GetGold() == 0 {
		return brock, err
	}
	return txn.Do(ctx, l.runner, rpgv1.CharacterFund(brock.GetId(), &rpgv1.Funds{Currency: in.GetCurrency()}))
}

// Explain returns the plans of all transactions of a request that can be determined without
// writing.
func TestExplain(t *testing.T) {
	_, r := start(t, edge.Config{})
	e := edgetest.Start(t, edgetest.Config{Runner: r, Services: []service.Definition{{
		Register: func(s grpc.ServiceRegistrar, runner txn.Runner) {
			rpgv1.RegisterRpgServiceServer(s, looker{runner: runner})
		},
		OpenAPI: rpgv1.RpgServiceOpenAPI,
	}}})
	ctx := metadata.AppendToOutgoingContext(within(t), edge.ExplainKey, "true")
	for gold, want := range map[int64][]string{7: {`"brock" read`, "then, using that result", `"brock" Fund`}, 0: {`"brock" read`}} {
		_, err := fund(ctx, e.GRPC(), gold)
		wantCode(t, err, codes.Aborted)
		for _, w := range want {
			if !strings.Contains(status.Convert(err).Message(), w) {
				t.Errorf("%d gold: no %q in %v", gold, w, err)
			}
		}
	}
	if got := goldIn(r); got != 10 {
		t.Errorf("brock has %d gold, want 10", got)
	}
}
