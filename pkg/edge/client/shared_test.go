package client_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/httpapi"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/internal/testkit/muxtest"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// echo is an edge whose CreatePlayer calls a function, and returns the player. It counts calls by its access log.
type echo struct {
	rpgv1.UnimplementedRpgServiceServer
	*running
	do            func(ctx context.Context, p *rpgv1.Player) error
	shared, plain atomic.Int64
}

func (e *echo) CreatePlayer(ctx context.Context, in *rpgv1.CreatePlayerRequest) (*rpgv1.Player, error) {
	if e.do == nil {
		return in.GetPlayer(), nil
	}
	return in.GetPlayer(), e.do(ctx, in.GetPlayer())
}

func (e *echo) Write(line []byte) (int, error) {
	if text := string(line); strings.Contains(text, `protocol="grpc stream"`) {
		e.shared.Add(1)
	} else if strings.Contains(text, "protocol=grpc") {
		e.plain.Add(1)
	}
	return len(line), nil
}

func serveEcho(t *testing.T, cfg edge.Config, do func(context.Context, *rpgv1.Player) error) *echo {
	t.Helper()
	e := &echo{do: do}
	cfg.AccessLog, cfg.Logger = "all", slog.New(slog.NewTextHandler(e, nil))
	e.running = serveServices(t, cfg, func(r grpc.ServiceRegistrar) { rpgv1.RegisterRpgServiceServer(r, e) })
	return e
}

// await makes calls until count has grown.
func await(t *testing.T, c *client.Client, count *atomic.Int64) {
	t.Helper()
	for before, end := count.Load(), time.Now().Add(time.Minute); count.Load() == before; time.Sleep(time.Millisecond) {
		if _, err := create(t.Context(), c, "p"); err != nil || time.Now().After(end) {
			t.Fatalf("no call has taken the expected way: %v", err)
		}
	}
}

func TestConcurrentCallsShareStreamAndKeepTheirMetadata(t *testing.T) {
	// The small limit on frames must not matter.
	e := serveEcho(t, edge.Config{MaxRequestBytes: 1000}, func(ctx context.Context, p *rpgv1.Player) error {
		md, _ := metadata.FromIncomingContext(ctx)
		p.Username = fmt.Sprint(md["authorization"], md["traceparent"], md["idempotency-key"])
		return grpc.SetHeader(ctx, metadata.Pairs("own-bin", "\xff"+p.GetId()))
	})
	c := connect(t, e.running)
	c.AwaitStream(t)
	var callers sync.WaitGroup
	for i := range 50 {
		callers.Go(func() {
			for j := range 20 {
				id := fmt.Sprint(i, "-", j)
				ctx := metadata.AppendToOutgoingContext(t.Context(), "authorization", "a"+id, "traceparent", "t"+id,
					"idempotency-key", "k"+id)
				var header metadata.MD
				p, err := rpgv1.NewRpgServiceClient(c).CreatePlayer(ctx,
					&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: id}}, grpc.Header(&header))
				if err != nil || p.GetUsername() != fmt.Sprintf("[a%s] [t%[1]s] [k%[1]s]", id) ||
					!slices.Equal(header["own-bin"], []string{"\xff" + id}) {
					t.Errorf("call %s: %v, %v, %q", id, p, err, header)
				}
			}
		})
	}
	callers.Wait()
	if e.shared.Load() != 1000 {
		t.Errorf("%d calls were on the stream, and %d were plain", e.shared.Load(), e.plain.Load())
	}
}

func TestUnsuitableCallsArePlain(t *testing.T) {
	large := strings.Repeat("x", 20<<10)
	e := serveEcho(t, edge.Config{}, func(ctx context.Context, p *rpgv1.Player) error {
		p.Username = strings.Join(metadata.ValueFromIncomingContext(ctx, "x-own"), "")
		if p.GetId() == "grow" {
			p.Username = large
		}
		return nil
	})
	c := connect(t, e.running)
	c.AwaitStream(t)
	for i, step := range []struct {
		id, header string
		shared     int64
	}{{large, "", 0}, {"p", "value", 0}, {"p", "", 1}, {"grow", "", 2}, {"p", "", 2}} {
		ctx := t.Context()
		if step.header != "" {
			ctx = metadata.AppendToOutgoingContext(ctx, "x-own", step.header)
		}
		if p, err := create(ctx, c, step.id); err != nil || !strings.HasPrefix(p.GetUsername(), step.header) ||
			e.shared.Load() != step.shared {
			t.Errorf("step %d: %v; %d calls were on the stream, want %d", i, err, e.shared.Load(), step.shared)
		}
	}
}

// A call that is canceled or times out ends at the edge too, and does not affect another.
func TestCallsOnStreamEndByThemselves(t *testing.T) {
	entered, ended, release := make(chan struct{}), make(chan error), make(chan struct{})
	e := serveEcho(t, edge.Config{}, func(ctx context.Context, p *rpgv1.Player) error {
		entered <- struct{}{}
		if p.GetId() != "patient" {
			<-ctx.Done()
			ended <- ctx.Err()
		}
		<-release // too late for all but the patient call
		return nil
	})
	c := connectWith(t, client.Config{Timeout: time.Second}, e.running)
	if _, err := c.NewIdempotencyKey(t.Context()); err != nil {
		t.Fatal(err)
	}
	c.AwaitStream(t)
	call := func(ctx context.Context, id string) chan error {
		done := make(chan error, 1)
		go func() { _, err := create(ctx, c, id); done <- err }()
		<-entered
		return done
	}
	long, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	ctx, cancel := context.WithCancel(long)
	patient, canceled := call(long, "patient"), call(ctx, "canceled")
	cancel()
	check := func(err error, code codes.Code, atEdge error) {
		t.Helper()
		if _, unknown := errors.AsType[*client.UnknownOutcomeError](err); status.Code(err) != code || !unknown {
			t.Errorf("got %v, want %v with an unknown outcome", err, code)
		}
		if err := <-ended; atEdge != nil && !errors.Is(err, atEdge) {
			t.Errorf("the method has seen %v, want %v", err, atEdge)
		}
	}
	check(<-canceled, codes.Canceled, context.Canceled)
	check(<-call(t.Context(), "late"), codes.DeadlineExceeded, nil)
	close(release)
	if err := <-patient; err != nil || e.plain.Load() > 0 {
		t.Errorf("the patient call: %v; %d calls were plain", err, e.plain.Load())
	}
}

func TestCallsOfBrokenStreamAreRetriedWithTheirKeys(t *testing.T) {
	const n = 20
	var first sync.Map // the key of each player's first attempt
	entered := make(chan struct{}, n)
	e := serveEcho(t, edge.Config{}, func(ctx context.Context, p *rpgv1.Player) error {
		key := metadata.ValueFromIncomingContext(ctx, "idempotency-key")[0]
		if was, again := first.LoadOrStore(p.GetId(), key); again {
			p.Active = was == key
			return nil
		}
		entered <- struct{}{}
		<-ctx.Done()
		return ctx.Err()
	})
	relay := edgetest.Connect(t, e.HTTPAddr(), e.GRPCAddr())
	c := edgetest.Client(t, client.Config{Backoff: time.Millisecond, MaxBackoff: 20 * time.Millisecond, Attempts: 1000}, relay)
	c.AwaitStream(t)
	var callers sync.WaitGroup
	for i := range n {
		callers.Go(func() {
			if p, err := create(t.Context(), c, strconv.Itoa(i)); err != nil || !p.GetActive() {
				t.Errorf("%v, %v", p, err)
			}
		})
		<-entered
	}
	relay.Disconnect()
	relay.Reconnect()
	callers.Wait()
}

// The running call on a stream outlasts GOAWAY, and later calls take another stream.
func TestStreamFollowsMaxAge(t *testing.T) {
	var peers sync.Map
	var connections, slow atomic.Int64
	release := make(chan struct{})
	e := serveEcho(t, edge.Config{Keepalive: edge.KeepaliveConfig{MaxAge: 300 * time.Millisecond, MaxAgeGrace: time.Hour}},
		func(ctx context.Context, p *rpgv1.Player) error {
			from, _ := peer.FromContext(ctx)
			if _, known := peers.LoadOrStore(from.Addr.String(), true); !known {
				connections.Add(1)
			}
			if p.GetId() == "slow" && slow.Add(1) == 1 {
				<-release
			}
			return nil
		})
	c := connect(t, e.running)
	await(t, c, &e.shared)
	done := make(chan error, 1)
	go func() { _, err := create(t.Context(), c, "slow"); done <- err }()
	await(t, c, &connections)
	await(t, c, &e.shared)
	close(release)
	if err := <-done; err != nil || slow.Load() != 1 {
		t.Errorf("%v after %d attempts", err, slow.Load())
	}
}

func TestClientReturnsToItsEdgeAfterRestart(t *testing.T) {
	home, other := serveEcho(t, edge.Config{}, nil), serveEcho(t, edge.Config{}, nil)
	c := connectWith(t, client.Config{Rebalance: 200 * time.Millisecond}, home.running, other.running)
	if _, err := create(t.Context(), c, "p"); err != nil {
		t.Fatal(err)
	}
	if other.shared.Load()+other.plain.Load() > 0 {
		home, other = other, home
	}
	await(t, c, &home.shared)
	home.stop()
	await(t, c, &other.shared)
	await(t, c, &serveEcho(t, edge.Config{GRPCAddr: home.GRPCAddr()}, nil).shared)
}

// BenchmarkCall measures the client together with a server that has nothing but the stream.
func BenchmarkCall(b *testing.B) {
	c := connectBare(b)
	b.ReportAllocs()
	b.SetParallelism(256)
	b.RunParallel(func(pb *testing.PB) {
		for pb.Next() {
			if _, err := create(b.Context(), c, "p"); err != nil {
				b.Error(err)
			}
		}
	})
}

func connectBare(t testing.TB) *client.Client {
	t.Helper()
	return connectTo(t, func(server *grpc.Server) { rpgv1.RegisterRpgServiceServer(muxtest.Register(server), &echo{}) })
}

// connectTo returns a client with an open stream to a server that has a clock and the given services.
func connectTo(t testing.TB, register func(*grpc.Server)) *client.Client {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer(muxtest.ServerOption())
	register(server)
	edgev1.RegisterClockServiceServer(server, httpapi.Clock{Now: time.Now})
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)
	c, err := client.New(client.Config{Addrs: []string{listener.Addr().String()}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	c.AwaitStream(t)
	return c
}

// backlogged is an edge that accepts two calls on a stream, and never gets to them.
type backlogged struct {
	edgev1.UnimplementedCallServiceServer
	arrived chan struct{}
}

func (b backlogged) Stream(stream edgev1.CallService_StreamServer) error {
	err := stream.SendHeader(metadata.Pairs(frame.MaxBytesKey, "1000", frame.MaxCallsKey, "2"))
	for err == nil {
		var f *edgev1.ClientFrame
		f, err = stream.Recv()
		for range f.GetRequests() {
			b.arrived <- struct{}{}
		}
	}
	return err
}

func TestCallsBeyondLimitOfStreamAreRejectedWithoutWaiting(t *testing.T) {
	b := backlogged{arrived: make(chan struct{}, 3)}
	c := connectTo(t, func(server *grpc.Server) { edgev1.RegisterCallServiceServer(server, b) })
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	for range 2 {
		running.Go(func() { _, _ = create(ctx, c, "p") })
		<-b.arrived
	}
	short, stop := context.WithTimeout(t.Context(), 900*time.Millisecond) // too short for a retry
	defer stop()
	_, err := create(short, c, "p")
	_, unknown := errors.AsType[*client.UnknownOutcomeError](err)
	st := status.Convert(err)
	if _, retry := outcome.RetryDelay(st); outcome.Info(st).GetReason() != errreason.Overloaded || !retry || unknown {
		t.Errorf("got %v, want a rejection without effect", err)
	}
	cancel()
	running.Wait()
	running.Go(func() { _, _ = create(t.Context(), c, "p") })
	<-b.arrived // the canceled calls have made room
	c.Close()
	running.Wait()
}

// The count includes the server's end, and the messages on both sides. A plain call takes about 150.
func TestAllocationsOfSharedCall(t *testing.T) {
	const callers, each = 100, 20
	c := connectBare(t)
	n := testing.AllocsPerRun(2, func() {
		var running sync.WaitGroup
		for range callers {
			running.Go(func() {
				for range each {
					if _, err := create(context.Background(), c, "p"); err != nil {
						t.Error(err)
					}
				}
			})
		}
		running.Wait()
	})
	n /= callers * each
	if n > 30 {
		t.Errorf("%.1f allocations per call", n)
	}
}

// A proxy that derives a header from the credentials sees only those with which the stream was opened.
func TestCallsDoNotInheritAnotherUsersProxyHeaders(t *testing.T) {
	e := serveEcho(t, edge.Config{}, func(ctx context.Context, p *rpgv1.Player) error {
		p.Username = strings.Join(metadata.ValueFromIncomingContext(ctx, "x-user"), "")
		return nil
	})
	c := connect(t, e.running)
	identify := func(ctx context.Context) context.Context {
		md, _ := metadata.FromOutgoingContext(ctx)
		return metadata.AppendToOutgoingContext(ctx, "x-user", strings.Join(md["authorization"], ""))
	}
	c.Intercept(t, identify)
	call := func(user string) {
		t.Helper()
		if p, err := create(metadata.AppendToOutgoingContext(t.Context(), "authorization", user), c, "p"); err != nil ||
			p.GetUsername() != user {
			t.Fatalf("the call of %s ran as %q: %v", user, p.GetUsername(), err)
		}
	}
	call("ann")
	c.AwaitStream(t)
	call("bob")
	call("ann")
	if e.shared.Load() == 0 {
		t.Error("the opener's call was not on the stream")
	}
}

// oneKey is an authenticator that accepts only the API key "good".
type oneKey struct{}

func (oneKey) Now() time.Time { return time.Now() }

func (oneKey) Authenticate(_ context.Context, c auth.Credentials) (auth.Principal, error) {
	if !slices.Equal(c.APIKey, []string{"good"}) {
		return auth.Principal{}, txn.Errorf(errcode.Unauthenticated, "unknown key")
	}
	return auth.Principal{Name: "backend", Role: auth.Submitter}, nil
}

func TestCallsWorkBehindProxyThatAddsCredentials(t *testing.T) {
	var runs atomic.Int64
	e := serveEcho(t, edge.Config{Authenticator: oneKey{}}, func(context.Context, *rpgv1.Player) error { runs.Add(1); return nil })
	c := connect(t, e.running)
	var key atomic.Value
	key.Store("good")
	c.Intercept(t, func(ctx context.Context) context.Context {
		return metadata.AppendToOutgoingContext(ctx, "x-api-key", key.Load().(string))
	})
	c.AwaitStream(t)
	for i, step := range []struct {
		key          string
		want         codes.Code
		shared, runs int64
	}{{"bad", codes.Unauthenticated, 1, 0}, {"good", codes.OK, 2, 1}, {"good", codes.OK, 2, 2}} {
		key.Store(step.key)
		_, err := create(client.WithIdempotencyKey(t.Context(), strconv.Itoa(i)), c, "p")
		if status.Code(err) != step.want || e.shared.Load() != step.shared || runs.Load() != step.runs {
			t.Errorf("step %d: %v; %d calls were on the stream, and %d have run", i, err, e.shared.Load(), runs.Load())
		}
	}
}

func TestDisableStream(t *testing.T) {
	e := serveEcho(t, edge.Config{}, nil)
	c := connectWith(t, client.Config{DisableStream: true}, e.running)
	c.AwaitStream(t) // opens one regardless
	if _, err := create(t.Context(), c, "p"); err != nil || e.shared.Load() != 0 {
		t.Errorf("%v; %d calls were on the stream", err, e.shared.Load())
	}
}
