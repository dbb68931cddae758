package client_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// game is a service whose behavior the test controls.
type game struct {
	rpgv1.UnimplementedRpgServiceServer
	edgev1.UnimplementedPushServiceServer
	edgev1.UnimplementedReadServiceServer
	adminv1.UnimplementedTransactionServiceServer

	mu     sync.Mutex
	keys   []string // idempotency keys received
	before func(n int) error
	after  []string // ReadRequest.after of the last read
	wait   func(id string) (*adminv1.TransactionStatus, error)
	query  func(*edgev1.SubscribeQueryRequest, grpc.ServerStreamingServer[edgev1.QueryEvent]) error
	follow func(*edgev1.SubscribeRequest, grpc.ServerStreamingServer[edgev1.InstanceEvent]) error
	list   func(*edgev1.SubscribeListRequest, grpc.ServerStreamingServer[edgev1.ListEvent]) error
}

func (g *game) came(ctx context.Context) error {
	md, _ := metadata.FromIncomingContext(ctx)
	g.mu.Lock()
	g.keys = append(g.keys, append(md.Get("idempotency-key"), "")[0])
	n, before := len(g.keys), g.before
	g.mu.Unlock()
	if before != nil {
		return before(n)
	}
	return nil
}

func (g *game) seen() []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Clone(g.keys)
}

func (g *game) CreatePlayer(ctx context.Context, in *rpgv1.CreatePlayerRequest) (*rpgv1.Player, error) {
	if err := g.came(ctx); err != nil {
		return nil, err
	}
	_ = grpc.SetHeader(ctx, metadata.Pairs(edge.TxnIDKey, "txn-of-"+in.GetPlayer().GetId()))
	return in.GetPlayer(), nil
}

// DeletePlayer runs two transactions, and optionally fails in a third.
func (g *game) DeletePlayer(ctx context.Context, in *rpgv1.DeletePlayerRequest) (*rpgv1.Player, error) {
	for _, id := range []string{"first-of-", "second-of-"} {
		_ = grpc.SetHeader(ctx, metadata.Pairs(edge.TxnIDKey, id+in.GetId()))
	}
	return &rpgv1.Player{}, g.came(ctx)
}

func (g *game) ReadPlayer(ctx context.Context, in *rpgv1.ReadPlayerRequest) (*rpgv1.PlayerView, error) {
	return &rpgv1.PlayerView{Id: in.GetId()}, g.came(ctx)
}

func (g *game) CancelTransaction(ctx context.Context, _ *adminv1.CancelTransactionRequest) (*adminv1.TransactionStatus, error) {
	return &adminv1.TransactionStatus{}, g.came(ctx)
}

func (g *game) GetTransaction(ctx context.Context, _ *adminv1.GetTransactionRequest) (*adminv1.TransactionStatus, error) {
	return &adminv1.TransactionStatus{}, g.came(ctx)
}

func (g *game) List(_ context.Context, in *edgev1.ListRequest) (*edgev1.ListResponse, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.after = in.GetAfter()
	return &edgev1.ListResponse{}, nil
}

func (g *game) Read(_ context.Context, in *edgev1.ReadRequest) (*edgev1.ReadResponse, error) {
	out := &edgev1.ReadResponse{}
	for _, k := range in.GetKeys() {
		out.Results = append(out.Results, &edgev1.ReadResult{Key: k, Version: 1})
	}
	return out, nil
}

func (g *game) WaitTransaction(_ context.Context, in *adminv1.WaitTransactionRequest) (*adminv1.TransactionStatus, error) {
	return g.wait(in.GetId())
}

func (g *game) Subscribe(in *edgev1.SubscribeRequest, out grpc.ServerStreamingServer[edgev1.InstanceEvent]) error {
	return g.follow(in, out)
}

func (g *game) SubscribeQuery(in *edgev1.SubscribeQueryRequest, out grpc.ServerStreamingServer[edgev1.QueryEvent]) error {
	return g.query(in, out)
}

func (g *game) SubscribeList(in *edgev1.SubscribeListRequest, out grpc.ServerStreamingServer[edgev1.ListEvent]) error {
	return g.list(in, out)
}

type running struct {
	*edge.Server
	stop func()
}

func serve(t testing.TB, g *game) *running {
	t.Helper()
	return serveServices(t, edge.Config{}, services(g))
}

func services(g *game) func(grpc.ServiceRegistrar) {
	return func(r grpc.ServiceRegistrar) {
		rpgv1.RegisterRpgServiceServer(r, g)
		edgev1.RegisterPushServiceServer(r, g)
		edgev1.RegisterReadServiceServer(r, g)
		adminv1.RegisterTransactionServiceServer(r, g)
	}
}

func serveServices(t testing.TB, cfg edge.Config, register func(grpc.ServiceRegistrar)) *running {
	t.Helper()
	cfg.DrainTimeout = 2 * time.Second
	s, err := edge.NewServer(cfg, nil, service.Definition{Register: func(r grpc.ServiceRegistrar, _ txn.Runner) { register(r) }})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	<-s.Ready()
	stop := sync.OnceFunc(func() {
		cancel()
		<-done
	})
	t.Cleanup(stop)
	return &running{s, stop}
}

// connect returns a client for the given edges.
func connect(t *testing.T, edges ...*running) *client.Client {
	t.Helper()
	return connectWith(t, client.Config{}, edges...)
}

func connectWith(t *testing.T, cfg client.Config, edges ...*running) *client.Client {
	t.Helper()
	cfg.Backoff, cfg.MaxBackoff, cfg.Attempts = time.Millisecond, 20*time.Millisecond, 20
	for _, e := range edges {
		cfg.Addrs = append(cfg.Addrs, e.GRPCAddr())
	}
	c, err := client.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

func create(ctx context.Context, c *client.Client, id string) (*rpgv1.Player, error) {
	return rpgv1.NewRpgServiceClient(c).CreatePlayer(ctx, &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: id}})
}

// A retry uses the same key and waits for the delay that the edge requests. Permanent errors are
// not retried. Reads have no key.
func TestRetries(t *testing.T) {
	asked := 30 * time.Millisecond
	busy, err := status.New(codes.ResourceExhausted, "busy").WithDetails(&errdetails.RetryInfo{RetryDelay: durationpb.New(asked)})
	if err != nil {
		t.Fatal(err)
	}
	g := &game{before: func(n int) error {
		switch n {
		case 1:
			return busy.Err()
		case 2, 3:
			return status.Error(codes.Unavailable, "away")
		}
		return nil
	}}
	c := connect(t, serve(t, g))
	began := time.Now()
	p, err := create(t.Context(), c, "p")
	if err != nil || p.GetId() != "p" || time.Since(began) < asked {
		t.Errorf("%v %v after %v", p, err, time.Since(began))
	}
	keys := g.seen()
	if len(keys) != 4 || keys[0] == "" || len(slices.Compact(slices.Clone(keys))) != 1 {
		t.Errorf("keys %q", keys)
	}
	ctx := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", "mine")
	if _, err := create(ctx, c, "q"); err != nil || g.seen()[4] != "mine" {
		t.Errorf("%v %q", err, g.seen())
	}
	if _, err := rpgv1.NewRpgServiceClient(c).ReadPlayer(t.Context(), &rpgv1.ReadPlayerRequest{Id: "p"}); err != nil || g.seen()[5] != "" {
		t.Errorf("%v %q", err, g.seen())
	}
	for _, final := range []error{status.Error(codes.FailedPrecondition, "no"), status.Error(codes.ResourceExhausted, "too large")} {
		before := len(g.seen())
		g.mu.Lock()
		g.before = func(int) error { return final }
		g.mu.Unlock()
		if _, err := create(t.Context(), c, "r"); status.Code(err) != status.Code(final) || len(g.seen()) != before+1 {
			t.Errorf("%v, sent %d times", err, len(g.seen())-before)
		}
	}
}

// Operator requests have no idempotency key, so they are retried only if the edge reports that they
// had no effect.
func TestRequestWithoutKeyIsRetriedOnlyIfSafe(t *testing.T) {
	busy, err := status.New(codes.Unavailable, "stops").WithDetails(&errdetails.RetryInfo{RetryDelay: durationpb.New(time.Millisecond)})
	if err != nil {
		t.Fatal(err)
	}
	g := &game{}
	c := connect(t, serve(t, g))
	ask := func(what string, want int, ask func() error) {
		t.Helper()
		g.mu.Lock()
		g.keys = nil
		g.before = func(n int) error {
			switch n {
			case 1:
				return busy.Err()
			case 2:
				return status.Error(codes.Unavailable, "away")
			}
			return nil
		}
		g.mu.Unlock()
		if err := ask(); (err == nil) != (want == 3) || len(g.seen()) != want {
			t.Errorf("%s: %v, sent %d times, want %d", what, err, len(g.seen()), want)
		}
	}
	txns := adminv1.NewTransactionServiceClient(c)
	ask("an action", 2, func() error {
		_, err := txns.CancelTransaction(t.Context(), &adminv1.CancelTransactionRequest{Id: "x"})
		return err
	})
	ask("an action with a key, which is ignored", 2, func() error {
		ctx := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", "mine")
		_, err := txns.CancelTransaction(ctx, &adminv1.CancelTransactionRequest{Id: "x"})
		return err
	})
	ask("a question", 3, func() error {
		_, err := txns.GetTransaction(t.Context(), &adminv1.GetTransactionRequest{Id: "x"})
		return err
	})
}

// An empty key counts as absent: the client generates one for a request with side effects, and
// sends none otherwise.
func TestEmptyKey(t *testing.T) {
	g := &game{before: func(n int) error {
		if n == 1 {
			return status.Error(codes.Unavailable, "away")
		}
		return nil
	}}
	c := connect(t, serve(t, g))
	ctx := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", "")
	if _, err := create(ctx, c, "p"); err != nil {
		t.Fatal(err)
	}
	if k := g.seen(); len(k) != 2 || k[0] == "" || k[0] != k[1] {
		t.Errorf("keys %q", k)
	}
	if _, err := rpgv1.NewRpgServiceClient(c).ReadPlayer(ctx, &rpgv1.ReadPlayerRequest{Id: "p"}); err != nil || g.seen()[2] != "" {
		t.Errorf("a read: %v %q", err, g.seen())
	}
}

func TestGeneratedKeyBeginsWithThePartitionKey(t *testing.T) {
	g := &game{}
	c := connect(t, serve(t, g))
	for value, want := range map[string]string{"eu": "{eu}", "a}b": "", "é": "", strings.Repeat("x", 129): ""} {
		if _, err := create(client.WithPartitionKey(t.Context(), value), c, "p"); err != nil {
			t.Fatal(err)
		}
		keys := g.seen()
		if id, ok := strings.CutPrefix(keys[len(keys)-1], want); !ok || len(id) != len(txn.NewID().String()+"#random") {
			t.Errorf("the partition key %q gives the idempotency key %q, want %q and a UUID", value, keys[len(keys)-1], want)
		}
	}
}

// The client fails over to the next edge, and respects deadlines and Close.
func TestFailoverRespectsDeadlines(t *testing.T) {
	g := &game{}
	one, two := serve(t, g), serve(t, g)
	c := connect(t, one, two)
	for i := range 4 {
		if _, err := create(t.Context(), c, fmt.Sprint(i)); err != nil {
			t.Fatal(err)
		}
		if i == 1 {
			one.stop()
		}
	}
	two.stop()
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if _, err := create(ctx, c, "x"); status.Code(err) != codes.Unavailable && status.Code(err) != codes.DeadlineExceeded {
		t.Errorf("no edge is reachable: %v", err)
	}
	c.Close()
	if _, err := create(t.Context(), c, "x"); status.Code(err) != codes.Canceled {
		t.Errorf("closed: %v", err)
	}
}

func TestCancel(t *testing.T) {
	entered, release := make(chan struct{}, 2), make(chan struct{})
	defer close(release)
	g := &game{before: func(int) error {
		entered <- struct{}{}
		<-release
		return nil
	}}
	c := connect(t, serve(t, g))
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		<-entered
		cancel()
	}()
	if _, err := create(ctx, c, "p"); status.Code(err) != codes.Canceled {
		t.Errorf("cancelled: %v", err)
	}
	done := make(chan error, 1)
	go func() {
		_, err := create(t.Context(), c, "p")
		done <- err
	}()
	<-entered
	c.Close() // cancels pending calls
	if err := <-done; status.Code(err) != codes.Canceled {
		t.Errorf("closed: %v", err)
	}
}

// A list request has the transaction IDs from the client's earlier responses.
func TestSession(t *testing.T) {
	g := &game{}
	c := connect(t, serve(t, g))
	for i := range 70 {
		if _, err := create(t.Context(), c, fmt.Sprint(i)); err != nil {
			t.Fatal(err)
		}
	}
	answers, err := c.Read(t.Context(), "player", "69", "1")
	if err != nil || len(answers) != 2 || answers[0].GetKey() != "69" {
		t.Fatalf("%v %v", answers, err)
	}
	list := &edgev1.ListRequest{Concern: "player"}
	if _, err := c.List(t.Context(), list); err != nil {
		t.Fatal(err)
	}
	if len(g.after) != 64 || g.after[63] != "txn-of-69" || g.after[0] != "txn-of-6" || !slices.Equal(g.after, c.Session()) {
		t.Errorf("after %q", g.after)
	}
	other := connect(t, serve(t, g))
	other.Join(c.Session()[:2]...)
	if _, err := other.List(t.Context(), list); err != nil || len(g.after) != 2 {
		t.Errorf("%v %q", err, g.after)
	}
}

// The session includes every committed transaction: those from a request that ran several, even if
// it then failed, and those seen by Outcome.
func TestSessionIncludesEveryCommittedTransaction(t *testing.T) {
	g := &game{wait: func(id string) (*adminv1.TransactionStatus, error) {
		s := &adminv1.TransactionStatus{Id: id, State: adminv1.TransactionStatus_STATE_COMMITTED}
		if id == "repeat" {
			s.OriginalTxnId = "original"
		}
		return s, nil
	}}
	c := connect(t, serve(t, g))
	stub := rpgv1.NewRpgServiceClient(c)
	if _, err := stub.DeletePlayer(t.Context(), &rpgv1.DeletePlayerRequest{Id: "p"}); err != nil {
		t.Fatal(err)
	}
	g.mu.Lock()
	g.before = func(int) error { return status.Error(codes.FailedPrecondition, "no") }
	g.mu.Unlock()
	if _, err := stub.DeletePlayer(t.Context(), &rpgv1.DeletePlayerRequest{Id: "q"}); status.Code(err) != codes.FailedPrecondition {
		t.Fatal(err)
	}
	c.AwaitStream(t)
	if _, err := stub.DeletePlayer(t.Context(), &rpgv1.DeletePlayerRequest{Id: "r"}); status.Code(err) != codes.FailedPrecondition {
		t.Fatal(err)
	}
	for _, id := range []string{"awaited", "repeat"} {
		if _, err := c.Outcome(t.Context(), id); err != nil {
			t.Fatal(err)
		}
	}
	want := []string{"first-of-p", "second-of-p", "first-of-q", "second-of-q", "first-of-r", "second-of-r", "awaited", "original"}
	if got := c.Session(); !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}

// Outcome keeps waiting while a transaction has not ended and while edges fail, but not after a rejection.
func TestOutcomeRepeatsTheWait(t *testing.T) {
	var calls atomic.Int64
	states := []adminv1.TransactionStatus_State{
		adminv1.TransactionStatus_STATE_UNKNOWN, adminv1.TransactionStatus_STATE_UNSPECIFIED,
		adminv1.TransactionStatus_STATE_SLEEPING, adminv1.TransactionStatus_STATE_ABORTED,
	}
	g := &game{wait: func(id string) (*adminv1.TransactionStatus, error) {
		if id == "gone" {
			return nil, status.Error(codes.NotFound, "unknown")
		}
		if state := states[calls.Add(1)-1]; state != adminv1.TransactionStatus_STATE_UNSPECIFIED {
			return &adminv1.TransactionStatus{State: state}, nil
		}
		return nil, status.Error(codes.Unavailable, "the edge stops")
	}}
	c := connect(t, serve(t, g), serve(t, g))
	if s, err := c.Outcome(t.Context(), "t"); err != nil || s.GetState() != adminv1.TransactionStatus_STATE_ABORTED ||
		len(c.Session()) > 0 {
		t.Errorf("%v, %v, session %q", s, err, c.Session())
	}
	if _, err := c.Outcome(t.Context(), "gone"); status.Code(err) != codes.NotFound {
		t.Errorf("unknown: %v", err)
	}
}

func TestSubscribeListResumesWithItsRows(t *testing.T) {
	streams := [][]*edgev1.ListEvent{
		{
			{Rows: []*edgev1.ListRow{{Key: "b", Position: "2"}}, More: true}, {Heartbeat: true},
			{Rows: []*edgev1.ListRow{{Key: "a", Index: 1, Position: "1"}}},
			{Removed: []string{"b"}, More: true}, // the stream ends within this update
		},
		{{Rows: []*edgev1.ListRow{{Key: "c", Index: 1, Position: "4"}, {Key: "b", Index: 2, Position: "3"}}}, {Removed: []string{"a"}}},
	}
	asked := make(chan string, len(streams)+1)
	g := &game{list: func(in *edgev1.SubscribeListRequest, out grpc.ServerStreamingServer[edgev1.ListEvent]) error {
		n := len(asked)
		asked <- fmt.Sprint(in.GetAfter())
		if n == len(streams) {
			return status.Error(codes.ResourceExhausted, "the list is too large")
		}
		for _, e := range streams[n] {
			_ = out.Send(e)
		}
		return status.Error(codes.Unavailable, "the edge stops")
	}}
	in, states := &edgev1.SubscribeListRequest{Concern: "player"}, ""
	err := connect(t, serve(t, g)).SubscribeList(t.Context(), in, func(rows []*edgev1.ListRow) error {
		for _, r := range rows {
			states += fmt.Sprint(r.GetIndex(), r.GetKey())
		}
		states += ";"
		return nil
	})
	if status.Code(err) != codes.ResourceExhausted || states != "0b1a;0a1c2b;0c1b;" || in.GetAfter() != nil {
		t.Fatalf("got %v after the states %s, and the request is now %v", err, states, in)
	}
	if got, want := []string{<-asked, <-asked, <-asked}, []string{"map[]", "map[a:1 b:2]", "map[b:3 c:4]"}; !slices.Equal(got, want) {
		t.Errorf("the requests have the positions %q, want %q", got, want)
	}
}

// After a sign-out, a call is not sent or retried, and returns the cause.
func TestSignOutIsFinal(t *testing.T) {
	cause, calls := fmt.Errorf("no session: %w", client.ErrSignedOut), 0
	g := &game{}
	c := connectWith(t, client.Config{Token: func() (string, error) { calls++; return "", cause }}, serve(t, g))
	_, call := create(t.Context(), c, "p")
	watch := c.Subscribe(t.Context(), &edgev1.SubscribeRequest{}, nil)
	_, stream := edgev1.NewPushServiceClient(c).Subscribe(t.Context(), &edgev1.SubscribeRequest{})
	for name, err := range map[string]error{"call": call, "watch": watch, "stream": stream} {
		if !errors.Is(err, cause) || status.Code(err) != codes.Unauthenticated {
			t.Errorf("%s: got %v, want Unauthenticated wrapping the cause", name, err)
		}
	}
	if calls != 3 || len(g.seen()) != 0 {
		t.Errorf("Token was called %d times and the edge received %d requests, want 3 and 0", calls, len(g.seen()))
	}
}

func TestConfig(t *testing.T) {
	for _, cfg := range []client.Config{{}, {Addrs: []string{"x"}}, {Addrs: []string{"x:1"}, Attempts: -1}} {
		if _, err := client.New(cfg); err == nil {
			t.Errorf("%+v is accepted", cfg)
		}
	}
}
