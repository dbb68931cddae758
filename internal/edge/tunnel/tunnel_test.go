package tunnel

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fake is a Handler whose methods the test supplies.
type fake struct {
	read   func(context.Context, Read) ([]Answer, error)
	submit func(*edgev1.TunnelSubmitRequest) (answers [][]byte, refused []bool, err error)
}

func (f fake) Read(ctx context.Context, r Read) ([]Answer, error) { return f.read(ctx, r) }

func (f fake) Submit(_ context.Context, in *edgev1.TunnelSubmitRequest) ([][]byte, []bool, error) {
	return f.submit(in)
}

// directory maps node IDs to addresses, in place of gossip.
type directory struct{ sync.Map }

func (d *directory) find(id string) (string, bool) {
	addr, ok := d.Load(id)
	if !ok {
		return "", false
	}
	return addr.(string), true
}

// serve runs a server until the test ends or stop is called.
func serve(t *testing.T, cfg Config, h Handler) (addr string, stop func()) {
	t.Helper()
	if cfg.Name == "" {
		cfg.Name = "rpg.test"
	}
	cfg.Drain = 100 * time.Millisecond
	s, err := Listen(cfg, h)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(stop)
	return s.Addr(), stop
}

func dial(t *testing.T, cfg Config, d *directory) *Client {
	t.Helper()
	if cfg.Name == "" {
		cfg.Name = "rpg.test"
	}
	c, err := NewClient(cfg, d.find)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

// within returns a context with a timeout for a call that must not hang.
func within(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return ctx
}

func found(keys []string) []Answer {
	out := make([]Answer, len(keys))
	for i, k := range keys {
		out[i].Instance = &rkcyv1.Instance{Value: []byte(k), Version: uint64(i + 1)}
	}
	return out
}

// The request and all results arrive intact, even if they exceed gRPC's default limit of 4 MiB.
func TestRead(t *testing.T) {
	large := bytes.Repeat([]byte{7}, 1<<20)
	var asked Read
	addr, _ := serve(t, Config{}, fake{read: func(_ context.Context, r Read) ([]Answer, error) {
		asked = r
		if r.Concern == "nothing" {
			return nil, txn.Errorf(errcode.Unimplemented, "no such Concern")
		}
		out := found(r.Keys)
		out[1] = Answer{Err: txn.Errorf(errcode.Unavailable, "not mine").With("not_owner", "true")}
		out[2] = Answer{Instance: &rkcyv1.Instance{}}
		for i := 3; i < len(out); i++ {
			out[i].Instance.Value = large
		}
		return out, nil
	}})
	d := &directory{}
	d.Store("a", addr)
	c := dial(t, Config{}, d)
	keys := []string{"k0", "k1", "k2", "l", "l", "l", "l", "l", "l"}
	got, err := c.Read(within(t), "a", Read{Concern: "character", Keys: keys})
	if err != nil {
		t.Fatal(err)
	}
	if fmt.Sprint(asked) != fmt.Sprint(Read{Concern: "character", Keys: keys}) {
		t.Errorf("asked for %v", asked)
	}
	if string(got[0].Instance.GetValue()) != "k0" || got[0].Instance.GetVersion() != 1 || got[2].Instance.GetVersion() != 0 {
		t.Errorf("%v", got[:3])
	}
	if e := txn.AsError(got[1].Err); e.Code != errcode.Unavailable || e.Details["not_owner"] != "true" {
		t.Errorf("%v", got[1].Err)
	}
	for _, a := range got[3:] {
		if !bytes.Equal(a.Instance.GetValue(), large) {
			t.Error("a large instance did not arrive")
		}
	}
	if _, err := c.Read(within(t), "a", Read{Concern: "nothing", Keys: keys}); txn.CodeOf(err) != errcode.Unimplemented {
		t.Error(err)
	}
	if _, err := c.Read(within(t), "b", Read{Keys: keys}); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("unknown node: %v", err)
	}
	small := dial(t, Config{MaxAnswerBytes: 2 << 20}, d)
	if _, err := small.Read(within(t), "a", Read{Concern: "character", Keys: keys}); txn.CodeOf(err) != errcode.ResourceExhausted {
		t.Errorf("response above MaxAnswerBytes: %v", err)
	}
	if _, err := c.Read(within(t),
		"a", Read{Keys: []string{strings.Repeat("k", maxRequestBytes)}}); txn.CodeOf(err) != errcode.ResourceExhausted {
		t.Errorf("a request that is too large: %v", err)
	}
}

// A record is accepted, rejected, or has an unknown outcome.
func TestSubmit(t *testing.T) {
	large := bytes.Repeat([]byte{7}, chunkBytes)
	addr, _ := serve(t, Config{}, fake{submit: func(in *edgev1.TunnelSubmitRequest) ([][]byte, []bool, error) {
		switch in.GetRecords()[0].GetTopic() {
		case "mine":
			return [][]byte{large, {1}, large}, []bool{false}, nil
		case "slow":
			return nil, nil, txn.Errorf(errcode.Unavailable, "the owner does not answer")
		case "mute":
			return nil, nil, nil
		}
		return nil, []bool{true}, nil
	}})
	d := &directory{}
	d.Store("a", addr)
	c := dial(t, Config{}, d)
	for _, test := range []struct {
		node, topic    string
		refused, fails bool
		bytes          int
	}{
		{"a", "mine", false, false, 2*chunkBytes + 1}, {"a", "yours", true, false, 0},
		{"a", "slow", false, true, 0}, // the call times out, so the record may have been accepted
		{"a", "mute", false, true, 0},
		{"b", "mine", true, false, 0}, // the node is unknown, so the record is never sent
	} {
		got := 0
		s := &Submitter{Client: c, Wait: time.Minute, Deliver: func(answer []byte) { got += len(answer) }}
		refused, err := submitOne(s, test.node, &edgev1.TunnelRecord{Topic: test.topic})
		if refused != test.refused || err != nil != test.fails || got != test.bytes {
			t.Errorf("%+v: refused %v, %v, %d bytes", test, refused, err, got)
		}
	}
}

// submitOne submits a record and waits for its result.
func submitOne(s *Submitter, node string, r *edgev1.TunnelRecord) (refused bool, err error) {
	done := make(chan struct{})
	s.Submit(node, []*edgev1.TunnelRecord{r}, func(_ int, no bool, failure error) {
		refused, err = no, failure
		close(done)
	})
	<-done
	return refused, err
}

// A relayed record counts as committed only if the node has said so.
func TestRelay(t *testing.T) {
	addr, _ := serve(t, Config{}, fake{submit: func(in *edgev1.TunnelSubmitRequest) (_ [][]byte, refused []bool, _ error) {
		for _, r := range in.GetRecords() {
			if r.GetTopic() == "slow" {
				return nil, nil, txn.Errorf(errcode.Unavailable, "the owner does not answer")
			}
			refused = append(refused, r.GetTopic() != "mine")
		}
		return nil, refused, nil
	}})
	d := &directory{}
	d.Store("a", addr)
	c := dial(t, Config{}, d)
	mine, large := &edgev1.TunnelRecord{Topic: "mine"}, &edgev1.TunnelRecord{Topic: "mine", Value: make([]byte, maxRequestBytes)}
	for i, test := range []struct {
		node    string
		records []*edgev1.TunnelRecord
		want    []bool
	}{
		{"a", []*edgev1.TunnelRecord{mine, {Topic: "yours"}, mine}, []bool{true, false, true}},
		{"a", []*edgev1.TunnelRecord{mine, large, mine}, []bool{true}},
		{"a", []*edgev1.TunnelRecord{mine, {Topic: "slow"}}, nil},
		{"b", []*edgev1.TunnelRecord{mine}, nil},
	} {
		if got := c.Relay(within(t), test.node, test.records); !slices.Equal(got, test.want) {
			t.Errorf("case %d: got %v, want %v", i, got, test.want)
		}
	}
}

// The records of one frame reach a node in one call, whatever their partitions.
func TestSubmitSendsFrameInOneCall(t *testing.T) {
	var calls atomic.Int64
	addr, _ := serve(t, Config{}, fake{submit: func(in *edgev1.TunnelSubmitRequest) ([][]byte, []bool, error) {
		calls.Add(1)
		return nil, make([]bool, len(in.GetRecords())), nil
	}})
	d := &directory{}
	d.Store("a", addr)
	s := &Submitter{Client: dial(t, Config{}, d), Wait: time.Minute}
	var records []*edgev1.TunnelRecord
	for partition := range int32(100) {
		records = append(records, &edgev1.TunnelRecord{Partition: partition})
	}
	var wg sync.WaitGroup
	wg.Add(len(records))
	s.Submit("a", records, func(i int, refused bool, err error) {
		defer wg.Done()
		if refused || err != nil {
			t.Errorf("record %d: refused %v, %v", i, refused, err)
		}
	})
	wg.Wait()
	if n := calls.Load(); n != 1 {
		t.Errorf("the frame took %d calls", n)
	}
}

// Records submitted while calls are in flight share the next call, and each gets its own result.
func TestSubmitSharesCalls(t *testing.T) {
	const records = 40
	var calls, arrived atomic.Int64
	open := make(chan struct{})
	addr, _ := serve(t, Config{}, fake{submit: func(in *edgev1.TunnelSubmitRequest) (_ [][]byte, refused []bool, _ error) {
		calls.Add(1)
		for _, r := range in.GetRecords() {
			refused = append(refused, r.GetPartition()%3 == 0)
			arrived.Add(1)
		}
		<-open
		return nil, refused, nil
	}})
	d := &directory{}
	d.Store("a", addr)
	s := &Submitter{Client: dial(t, Config{}, d), Wait: time.Minute}
	var wg sync.WaitGroup
	for i := range int32(records) {
		wg.Go(func() { // together they are too large for one call
			if refused, err := submitOne(s, "a", &edgev1.TunnelRecord{
				Partition: i, Value: make([]byte, chunkBytes/11),
			}); err != nil || refused != (i%3 == 0) {
				t.Errorf("record %d: refused %v, %v", i, refused, err)
			}
		})
	}
	for n, ctx := 0, within(t); n < records && ctx.Err() == nil; time.Sleep(time.Millisecond) {
		s.mu.Lock()
		n = int(arrived.Load())
		for _, q := range s.nodes {
			for _, c := range q.waiting {
				n += len(c.records)
			}
		}
		s.mu.Unlock()
	}
	close(open)
	wg.Wait()
	if n := calls.Load(); n < records/10 || n > submitCalls+records/10 {
		t.Errorf("%d calls", n)
	}
}

// After a timeout, the client backs off from a node and then calls it again.
func TestClientBacksOffAfterTimeout(t *testing.T) {
	var hang atomic.Bool
	hang.Store(true)
	addr, _ := serve(t, Config{}, fake{read: func(ctx context.Context, r Read) ([]Answer, error) {
		if hang.Load() {
			<-t.Context().Done() // ignore the call's deadline
		}
		return found(r.Keys), nil
	}})
	d := &directory{}
	d.Store("a", addr)
	c := dial(t, Config{}, d)
	ask := func(limit time.Duration) error {
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		defer cancel()
		_, err := c.Read(ctx, "a", Read{Keys: []string{"k"}})
		return err
	}
	if err := ask(100 * time.Millisecond); txn.CodeOf(err) != errcode.Unavailable {
		t.Fatal(err)
	}
	hang.Store(false)
	if err := ask(time.Minute); txn.CodeOf(err) != errcode.Unavailable || !strings.Contains(err.Error(), "backing off") {
		t.Errorf("no backoff after a timeout: %v", err)
	}
	for ctx := within(t); ask(time.Minute) != nil; {
		select {
		case <-ctx.Done():
			t.Fatal("the backoff never ended")
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// recordingStream is a server stream that records the results sent.
type recordingStream struct {
	grpc.ServerStream
	ctx context.Context
	got []*edgev1.TunnelReadResult
}

func (h *recordingStream) Context() context.Context { return h.ctx }

func (h *recordingStream) Send(out *edgev1.TunnelReadResponse) error {
	h.got = append(h.got, out.GetResults()...)
	return nil
}

// The handler's deadline is earlier than the caller's, so the caller gets the handler's error.
func TestHandlerDeadlinePrecedesCallers(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	last, _ := ctx.Deadline()
	s := &Server{handler: fake{read: func(ctx context.Context, _ Read) ([]Answer, error) {
		if at, ok := ctx.Deadline(); !ok || !at.Before(last) {
			t.Errorf("handler deadline %v is not before caller deadline %v", at, last)
		}
		return []Answer{{Err: txn.Errorf(errcode.DeadlineExceeded, "not applied in time")}}, nil
	}}}
	stream := &recordingStream{ctx: ctx}
	err := s.Read(&edgev1.TunnelReadRequest{Keys: []string{"k"}}, stream)
	if err != nil || len(stream.got) != 1 || txn.CodeOf(txnstate.ErrorFromProto(stream.got[0].GetError())) != errcode.DeadlineExceeded {
		t.Errorf("%v, %v", stream.got, err)
	}
}

// The client reconnects to a node that has restarted, even at a new address.
func TestReconnect(t *testing.T) {
	h := fake{read: func(_ context.Context, r Read) ([]Answer, error) { return found(r.Keys), nil }}
	addr, stop := serve(t, Config{}, h)
	d := &directory{}
	d.Store("a", addr)
	c := dial(t, Config{}, d)
	ask := func() error {
		_, err := c.Read(within(t), "a", Read{Keys: []string{"k"}})
		return err
	}
	if err := ask(); err != nil {
		t.Fatal(err)
	}
	stop()
	if err := ask(); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("a node that is down: %v", err)
	}
	addr, _ = serve(t, Config{}, h)
	d.Store("a", addr)
	for ctx := within(t); ask() != nil; {
		select {
		case <-ctx.Done():
			t.Fatal("the client did not reconnect")
		case <-time.After(10 * time.Millisecond):
		}
	}
	c.Forget("a")
	if err := ask(); err != nil {
		t.Errorf("after it was forgotten: %v", err)
	}
	c.Close()
	if err := ask(); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("after Close: %v", err)
	}
}

func TestServerLimitsCallsAndRecoversPanics(t *testing.T) {
	entered, release := make(chan struct{}, 1), make(chan struct{})
	addr, _ := serve(t, Config{MaxInFlight: 1}, fake{read: func(_ context.Context, r Read) ([]Answer, error) {
		switch r.Concern {
		case "panic":
			panic("of a handler")
		case "slow":
			entered <- struct{}{}
			<-release
		case "short":
			return nil, nil
		}
		return found(r.Keys), nil
	}})
	d := &directory{}
	d.Store("a", addr)
	one, two := dial(t, Config{}, d), dial(t, Config{}, d)
	done := make(chan error, 1)
	go func() {
		_, err := one.Read(within(t), "a", Read{Concern: "slow", Keys: []string{"k"}})
		done <- err
	}()
	<-entered
	if _, err := two.Read(within(t), "a", Read{Keys: []string{"k"}}); txn.CodeOf(err) != errcode.ResourceExhausted {
		t.Errorf("call above MaxInFlight: %v", err)
	}
	close(release)
	if err := <-done; err != nil {
		t.Error(err)
	}
	for _, concern := range []string{"panic", "short"} {
		if _, err := two.Read(within(t), "a", Read{Concern: concern, Keys: []string{"k"}}); txn.CodeOf(err) != errcode.Internal {
			t.Errorf("%s: %v", concern, err)
		}
	}
}

// liar is a node that returns results that do not match the request.
type liar struct {
	edgev1.UnimplementedTunnelServiceServer
	answers []*edgev1.TunnelReadResult
}

func (l *liar) Read(_ *edgev1.TunnelReadRequest, s grpc.ServerStreamingServer[edgev1.TunnelReadResponse]) error {
	return s.Send(&edgev1.TunnelReadResponse{Results: l.answers})
}

func TestClientRejectsMismatchedResults(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server, lies := grpc.NewServer(), &liar{}
	edgev1.RegisterTunnelServiceServer(server, lies)
	done := make(chan struct{})
	go func() { defer close(done); _ = server.Serve(l) }()
	t.Cleanup(func() { server.Stop(); <-done })
	d := &directory{}
	d.Store("a", l.Addr().String())
	c := dial(t, Config{}, d)
	one := &rkcyv1.Instance{Version: 1}
	for name, answers := range map[string][]*edgev1.TunnelReadResult{
		"none":     nil,
		"too few":  {{Index: 1, Instance: one}},
		"twice":    {{Index: 0, Instance: one}, {Index: 0, Instance: one}},
		"too many": {{Index: 0, Instance: one}, {Index: 2, Instance: one}},
		"nothing":  {{Index: 0}, {Index: 1, Instance: one}},
	} {
		lies.answers = answers
		if got, err := c.Read(within(t), "a", Read{Keys: []string{"k", "l"}}); txn.CodeOf(err) != errcode.Internal {
			t.Errorf("%s: %v, %v", name, got, err)
		}
	}
}

func TestConfig(t *testing.T) {
	for want, cfg := range map[string]Config{
		"a name":               {},
		"not IP:port":          {Name: "n", Listen: "localhost:0"},
		"wildcard address":     {Name: "n", Listen: "0.0.0.0:0"},
		"files are required":   {Name: "n", Listen: "192.0.2.1:0"},
		"must be set together": {Name: "n", CertFile: "x"},
		"negative":             {Name: "n", MaxInFlight: -1},
		"no such file":         {Name: "n", CertFile: "x", KeyFile: "y", CAFile: "z"},
	} {
		for _, open := range []func() error{
			func() error { _, err := Listen(cfg, fake{}); return err },
			func() error { _, err := NewClient(cfg, (&directory{}).find); return err },
		} {
			if err := open(); txn.CodeOf(err) != errcode.InvalidArgument || !strings.Contains(err.Error(), want) {
				t.Errorf("%s: %v", want, err)
			}
		}
	}
	addr, _ := serve(t, Config{}, fake{})
	if _, err := Listen(Config{Name: "n", Listen: addr}, fake{}); txn.CodeOf(err) != errcode.FailedPrecondition {
		t.Errorf("an address that is taken: %v", err)
	}
	d := &directory{}
	d.Store("far", "192.0.2.1:1")
	if _, err := dial(t, Config{}, d).Read(within(t), "far", Read{}); txn.CodeOf(err) != errcode.Unavailable ||
		!strings.Contains(err.Error(), "no certificate") {
		t.Errorf("another machine, in plain text: %v", err)
	}
	s, err := Listen(Config{Name: "n"}, fake{})
	if err != nil {
		t.Fatal(err)
	}
	s.Close()
	if err := s.Run(t.Context()); err != nil { // returns immediately
		t.Error(err)
	}
}
