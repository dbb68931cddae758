package gateway_test

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

const readPlayer = rpgv1.RpgService_ReadPlayer_FullMethodName

// exchange sends one request on a new call stream, and cancels the request when ctx ends.
func exchange(ctx context.Context, conn grpc.ClientConnInterface, e *edgev1.Envelope) (*edgev1.Response, error) {
	life, end := context.WithCancel(context.WithoutCancel(ctx)) // without a deadline, which would limit the request
	defer end()
	defer time.AfterFunc(time.Minute, end).Stop()
	stream, err := edgev1.NewCallServiceClient(conn).Stream(life)
	if err != nil {
		return nil, err
	}
	_ = stream.Send(request(e)) // Recv returns the cause of a failure
	defer context.AfterFunc(ctx, func() { _ = stream.Send(cancelFrame(e.GetRequestId())) })()
	f, err := stream.Recv()
	if err != nil {
		return nil, err
	}
	return f.GetResponses()[0], nil
}

// shared is a client's side of a shared gRPC stream.
type shared struct {
	edgev1.CallService_StreamClient
	t testing.TB
}

func (r *running) share(headers ...string) shared {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(r.t.Context(), headers...), time.Minute)
	r.t.Cleanup(cancel)
	stream, err := edgev1.NewCallServiceClient(r.conn()).Stream(ctx, grpc.MaxCallRecvMsgSize(1<<30))
	if err != nil {
		r.t.Fatal(err)
	}
	return shared{stream, r.t}
}

func (s shared) send(f *edgev1.ClientFrame) {
	s.t.Helper()
	if err := s.Send(f); err != nil {
		s.t.Fatal(err)
	}
}

// responses receives n responses, and returns them by their IDs.
func (s shared) responses(n int) map[string]*edgev1.Response {
	s.t.Helper()
	out := map[string]*edgev1.Response{}
	for len(out) < n {
		f, err := s.Recv()
		if err != nil {
			s.t.Fatalf("after %d of %d responses: %v", len(out), n, err)
		}
		for _, r := range f.GetResponses() {
			out[r.GetRequestId()] = r
		}
	}
	return out
}

// reads returns a frame that reads the players "0" to n-1, with the same request IDs.
func reads(t testing.TB, n int) *edgev1.ClientFrame {
	t.Helper()
	f := request()
	for i := range n {
		f.Requests = append(f.Requests, read(t, frame.Proto, strconv.Itoa(i), strconv.Itoa(i)).GetRequests()...)
	}
	return f
}

func codeIn(r *edgev1.Response) codes.Code { return status.FromProto(r.GetError()).Code() }

func TestCallsOfFrameSucceedOrFailByThemselves(t *testing.T) {
	s := start(t, edge.Config{}, &fake{read: func(_ context.Context, in *rpgv1.ReadPlayerRequest) (*rpgv1.Player, error) {
		switch n, _ := strconv.Atoi(in.GetId()); n % 4 {
		case 1:
			return nil, txn.Errorf(errcode.NotFound, "no")
		case 2:
			panic("on purpose")
		}
		return &rpgv1.Player{Id: in.GetId()}, nil
	}})
	stream, f := s.share(), reads(t, frame.MaxItems)
	for i := 3; i < frame.MaxItems; i += 4 {
		f.Requests[i].Method = "nobody.v1.Service/Do"
	}
	stream.send(f)
	for id, r := range stream.responses(frame.MaxItems) {
		n, _ := strconv.Atoi(id)
		p, err := playerOf(frame.Proto, r.GetBody())
		if want := []codes.Code{codes.OK, codes.NotFound, codes.Internal, codes.Unimplemented}[n%4]; codeIn(r) != want ||
			want == codes.OK && (err != nil || p.GetId() != id) {
			t.Fatalf("got %v, want %v", r, want)
		}
	}
}

func TestInvalidFrameRunsNothing(t *testing.T) {
	s := start(t, edge.Config{}, &fake{read: func(context.Context, *rpgv1.ReadPlayerRequest) (*rpgv1.Player, error) {
		t.Error("a call ran")
		return &rpgv1.Player{}, nil
	}})
	stream := s.share()
	for _, f := range []*edgev1.ClientFrame{{}, reads(t, frame.MaxItems+1), read(t, frame.Proto, strings.Repeat("x", 200), "p")} {
		stream.send(f)
		if got := stream.responses(1); codeIn(got[""]) != codes.InvalidArgument {
			t.Errorf("got %v", got)
		}
	}
}

// Blocked calls delay neither a later call nor a cancellation.
func TestSlowCallsDoNotBlockTheStream(t *testing.T) {
	const slow = 1000
	s := start(t, edge.Config{}, &fake{read: func(ctx context.Context, in *rpgv1.ReadPlayerRequest) (*rpgv1.Player, error) {
		if in.GetId() != "quick" {
			<-ctx.Done()
		}
		return &rpgv1.Player{}, ctx.Err()
	}})
	stream := s.share()
	stream.send(reads(t, slow))
	stream.send(read(t, frame.Proto, "quick", "quick"))
	stream.send(cancelFrame("7"))
	if got := stream.responses(2); got["quick"].GetError() != nil || codeIn(got["7"]) != codes.Canceled {
		t.Errorf("got %v", got)
	}
}

func TestCallsOnStreamHaveOnlyTheirOwnCredentials(t *testing.T) {
	a, _, keys := guarded(t)
	s := startServices(t, edge.Config{Authenticator: a}, (&fake{read: whoami}).service(t))
	if _, err := s.share().Recv(); status.Code(err) != codes.Unauthenticated {
		t.Errorf("a stream without credentials: %v", err)
	}
	stream, f := s.share("authorization", "Bearer "+keys[auth.Admin]), reads(t, 5)
	f.Requests[0].Headers = map[string]string{"authorization": "Bearer " + keys[auth.Viewer]}
	f.Requests[2].Headers = map[string]string{"x-api-key": keys[auth.Submitter]}
	f.Requests[3].Headers = map[string]string{"x-api-key": "rkcy_nonsense"}
	stream.send(f)
	got := stream.responses(5)
	for i, want := range []string{"key:the-viewer (viewer)", "", "key:the-submitter (submitter)", "", ""} {
		r := got[strconv.Itoa(i)]
		if p, _ := playerOf(frame.Proto, r.GetBody()); p.GetId() != want || want == "" && codeIn(r) != codes.Unauthenticated {
			t.Errorf("call %d: got %v, want the caller %q", i, r, want)
		}
	}
}

func TestStreamsAreLimited(t *testing.T) {
	s := start(t, edge.Config{WebSocket: edge.WebSocketConfig{MaxConnections: 1}}, &fake{})
	first := s.share()
	if _, err := first.Header(); err != nil {
		t.Fatal(err)
	}
	if _, err := s.share().Recv(); status.Code(err) != codes.ResourceExhausted {
		t.Errorf("the second stream: %v", err)
	}
	// A client that has sent its last frame still gets its responses.
	first.send(reads(t, 3))
	if err := first.CloseSend(); err != nil {
		t.Fatal(err)
	}
	first.responses(3)
	if _, err := first.Recv(); !errors.Is(err, io.EOF) {
		t.Errorf("the first stream has ended with %v", err)
	}
	s.awaitStreamPermit(t)
}

func (r *running) awaitStreamPermit(t *testing.T) {
	t.Helper()
	testkit.Until(t, "the edge accepts another stream", func() bool {
		header, _ := r.share().Header()
		return len(header.Get(frame.MaxBytesKey)) > 0
	})
}

// The edge stops reading from a client that does not read, and disconnects it after the write timeout.
func TestStreamOfStalledReaderIsBounded(t *testing.T) {
	var ran atomic.Int64
	f := &fake{read: func(context.Context, *rpgv1.ReadPlayerRequest) (*rpgv1.Player, error) {
		ran.Add(1)
		return &rpgv1.Player{Username: strings.Repeat("y", 64<<10)}, nil
	}}
	limits := edge.WebSocketConfig{WriteTimeout: 500 * time.Millisecond, OutboxBytes: 1 << 30, MaxConnections: 1}
	s := start(t, edge.Config{MaxInFlight: 4, WebSocket: limits}, f)
	stream := s.share()
	if _, err := stream.Header(); err != nil {
		t.Fatal(err)
	}
	var sender sync.WaitGroup
	defer sender.Wait()
	sender.Go(func() {
		for i := 0; stream.Send(read(t, frame.Proto, strconv.Itoa(i), "p")) == nil; i++ {
			time.Sleep(100 * time.Microsecond)
		}
	})
	s.awaitStreamPermit(t)
	var err error
	for err == nil {
		_, err = stream.Recv()
	}
	// gRPC's window can grow to 16 MiB.
	if n := ran.Load(); n > 300 || status.Code(err) != codes.Unavailable {
		t.Errorf("%d calls ran, and the stream ended with %v", n, err)
	}
}

// During a drain, running calls finish, new ones are rejected without effect, and then the stream ends.
func TestStreamDrain(t *testing.T) {
	b := newBlocker()
	s := start(t, edge.Config{}, &fake{read: b.read})
	idle, busy := s.share(), s.share()
	if _, err := idle.Header(); err != nil {
		t.Fatal(err)
	}
	busy.send(reads(t, 1))
	<-b.entered
	s.stop()
	if _, err := idle.Recv(); !errors.Is(err, io.EOF) {
		t.Errorf("idle: %v", err)
	}
	testkit.Until(t, "a call is rejected", func() bool {
		busy.send(request(envelope(t, frame.Proto, "new", rpgv1.RpgService_CreatePlayer_FullMethodName, &rpgv1.CreatePlayerRequest{})))
		got := told{status: status.FromProto(busy.responses(1)["new"].GetError())}
		return got.code() == codes.Unavailable && got.retry()
	})
	close(b.release)
	if got := busy.responses(1); got["0"] == nil || got["0"].GetError() != nil {
		t.Errorf("the running call: %v", got)
	}
	<-s.done
	if s.result != nil {
		t.Errorf("Run: %v", s.result)
	}
}

// touchyLog panics on a line that names an unknown method, which the reader of a stream logs.
type touchyLog struct{}

func (touchyLog) Write(line []byte) (int, error) {
	if strings.Contains(string(line), "nobody.v1") {
		panic("on purpose")
	}
	return len(line), nil
}

func TestPanicInReaderEndsOnlyItsStream(t *testing.T) {
	cfg := edge.Config{AccessLog: "all", Logger: slog.New(slog.NewTextHandler(touchyLog{}, nil))}
	s := start(t, cfg, &fake{read: func(context.Context, *rpgv1.ReadPlayerRequest) (*rpgv1.Player, error) { return &rpgv1.Player{}, nil }})
	broken, other, f := s.share(), s.share(), reads(t, 2)
	f.Requests[0].Method = "nobody.v1.Service/Do"
	broken.send(f)
	if _, err := broken.Recv(); status.Code(err) != codes.Unavailable {
		t.Errorf("got %v, want Unavailable", err)
	}
	other.send(reads(t, 1))
	if got := other.responses(1)["0"]; codeIn(got) != codes.OK {
		t.Errorf("on another stream: %v", got)
	}
}
