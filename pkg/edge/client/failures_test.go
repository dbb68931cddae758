package client_test

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/emptypb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/httpapi"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// failure is a row of testdata/failures.json, which the TypeScript client's failures.test.ts runs too. The client has
// two edges and may make three attempts.
type failure struct {
	Name      string
	Method    string // "read", "admin" for a method that ignores keys, "stream", "outcome", or empty for a write
	Key       string // the caller's own idempotency key
	Attempts  []attempt
	Edges     []int       // the edge of each attempt, and then of the next call
	Code      *codes.Code // nil if the clients may differ
	Unknown   bool        // the error must report an unknown outcome; otherwise it must not
	Committed string      // the transaction of a CommittedError; empty for any other result
}

// attempt describes what happens to one attempt.
type attempt struct {
	Do      string
	Status  int
	Code    codes.Code
	Reason  string
	Details map[string]string
	RetryMs int
}

// arrival is an attempt that has reached a scripted edge.
type arrival struct {
	edge int
	key  string
}

// scripted is a pair of fake edges.
type scripted struct {
	edgev1.UnimplementedCallServiceServer
	shares   bool // the edges accept call streams
	addrs    []string
	script   chan attempt // an attempt succeeds if it is empty
	arrivals chan arrival
	cancel   func() // cancels the call
}

type (
	attemptKey struct{}
	edgeKey    struct{}
)

func newScripted(t *testing.T, cancel func(), shares bool) *scripted {
	t.Helper()
	s := &scripted{script: make(chan attempt, 10), arrivals: make(chan arrival, 10), cancel: cancel, shares: shares}
	rpc := grpc.NewServer(grpc.UnknownServiceHandler(respond))
	edgev1.RegisterClockServiceServer(rpc, httpapi.Clock{Now: time.Now})
	edgev1.RegisterCallServiceServer(rpc, s)
	t.Cleanup(rpc.Stop)
	for edge := range 2 {
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { s.serve(edge, rpc, w, r) }))
		server.Config.Protocols = new(http.Protocols)
		server.Config.Protocols.SetUnencryptedHTTP2(true)
		server.Start()
		t.Cleanup(server.Close)
		s.addrs = append(s.addrs, server.Listener.Addr().String())
	}
	return s
}

func (s *scripted) serve(edge int, rpc http.Handler, w http.ResponseWriter, r *http.Request) {
	var a attempt
	if path := r.URL.Path; path != edgev1.ClockService_GetTime_FullMethodName && path != edgev1.CallService_Stream_FullMethodName {
		a = s.arrive(edge, r.Header.Get("Idempotency-Key"))
	}
	switch a.Do {
	case "drop":
		panic(http.ErrAbortHandler)
	case "page":
		w.Header().Set("Content-Type", "text/html")
		w.WriteHeader(a.Status)
		_, _ = w.Write([]byte("<h1>proxy</h1>"))
	case "cancel":
		s.cancel()
		<-r.Context().Done()
	case "freeze":
		<-r.Context().Done()
	default:
		rpc.ServeHTTP(w, r.WithContext(context.WithValue(context.WithValue(r.Context(), edgeKey{}, edge), attemptKey{}, a)))
		if a.Do == "fail and cancel" {
			time.AfterFunc(20*time.Millisecond, s.cancel) // the result is the same if the response has not arrived yet
		}
	}
}

// arrive records an attempt, and returns what happens to it.
func (s *scripted) arrive(edge int, key string) attempt {
	s.arrivals <- arrival{edge, key}
	select {
	case a := <-s.script:
		return a
	default:
		return attempt{Do: "succeed"}
	}
}

// Stream plays the script on a call stream. What a proxy would do to a call, it does to the stream.
func (s *scripted) Stream(stream edgev1.CallService_StreamServer) error {
	if !s.shares {
		return status.Error(codes.Unimplemented, "no streams")
	}
	err := stream.SendHeader(metadata.Pairs(frame.MaxBytesKey, "1000", frame.MaxCallsKey, "1000"))
	for err == nil {
		var f *edgev1.ClientFrame
		f, err = stream.Recv()
		for _, e := range f.GetRequests() {
			if e.GetMethod() == edgev1.ClockService_GetTime_FullMethodName {
				return errors.New("the clock is not a method of the stream")
			}
			switch a := s.arrive(stream.Context().Value(edgeKey{}).(int), e.GetIdempotencyKey()); a.Do {
			case "drop", "page": // this status must not be mistaken for that of the call
				return attempt{Do: "fail", Code: codes.ResourceExhausted, RetryMs: 1}.status().Err()
			case "proxy error":
				return a.status().Err()
			case "cancel":
				s.cancel()
			case "freeze":
			default:
				r := &edgev1.Response{RequestId: e.GetRequestId()}
				if a.Do != "succeed" {
					r.Outcome = &edgev1.Response_Error{Error: a.status().Proto()}
				}
				if err = stream.Send(&edgev1.ServerFrame{Responses: []*edgev1.Response{r}}); a.Do == "fail and cancel" {
					time.AfterFunc(20*time.Millisecond, s.cancel)
				}
			}
		}
	}
	return err
}

func respond(_ any, stream grpc.ServerStream) error {
	a := stream.Context().Value(attemptKey{}).(attempt)
	if err := stream.RecvMsg(&emptypb.Empty{}); err != nil {
		return err
	}
	if a.Do == "succeed" {
		return stream.SendMsg(&emptypb.Empty{})
	}
	return a.status().Err()
}

func (a attempt) status() *status.Status {
	st := status.New(a.Code, "rejected")
	if a.Do == "fail" || a.Do == "fail and cancel" {
		st, _ = st.WithDetails(&errdetails.ErrorInfo{Reason: cmp.Or(a.Reason, "REJECTED"), Metadata: a.Details})
	}
	if a.RetryMs > 0 {
		st, _ = st.WithDetails(&errdetails.RetryInfo{RetryDelay: durationpb.New(time.Duration(a.RetryMs) * time.Millisecond)})
	}
	return st
}

func (s *scripted) connect(t *testing.T) *client.Client {
	t.Helper()
	c, err := client.New(client.Config{Addrs: s.addrs, Attempts: 3, Backoff: time.Millisecond, Timeout: 10 * time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

func TestFailures(t *testing.T) {
	text, err := os.ReadFile("testdata/failures.json")
	var table []failure
	if err := errors.Join(err, json.Unmarshal(text, &table)); err != nil {
		t.Fatal(err)
	}
	for _, row := range table {
		t.Run(row.Name, func(t *testing.T) { row.run(t, false) })
		if row.Method != "stream" {
			t.Run(row.Name+", on a call stream", func(t *testing.T) { row.run(t, true) })
		}
	}
}

func (row failure) run(t *testing.T, shares bool) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	s := newScripted(t, cancel, shares)
	c := s.connect(t)
	method := map[string]string{
		"": rpgv1.RpgService_Trade_FullMethodName, "read": rpgv1.RpgService_ReadPlayer_FullMethodName,
		"admin": adminv1.TransactionService_CancelTransaction_FullMethodName,
	}[row.Method]
	method = cmp.Or(method, rpgv1.RpgService_ReadPlayer_FullMethodName) // for the calls around a stream or a wait
	call := func(ctx context.Context) error { return c.Invoke(ctx, method, &emptypb.Empty{}, &emptypb.Empty{}) }
	if err := call(t.Context()); err != nil { // the client starts at a random edge
		t.Fatal(err)
	}
	first := (<-s.arrivals).edge
	if shares {
		c.AwaitStream(t)
	}

	for _, a := range row.Attempts {
		s.script <- a
		if a.Do == "freeze" {
			var stop func()
			ctx, stop = context.WithTimeout(ctx, time.Second)
			t.Cleanup(stop)
		}
	}
	var err error
	switch row.Method {
	case "stream":
		err = c.SubscribeList(ctx, &edgev1.SubscribeListRequest{}, func([]*edgev1.ListRow) error { return nil })
	case "outcome":
		_, err = c.Outcome(ctx, "t")
	default:
		err = call(client.WithIdempotencyKey(ctx, row.Key))
	}
	if next := call(t.Context()); next != nil {
		t.Fatalf("the call returned %v, and the next one %v", err, next)
	}
	var edges []int
	var keys []string
	for len(s.arrivals) > 0 {
		a := <-s.arrivals
		edges, keys = append(edges, a.edge^first), append(keys, a.key)
	}
	if !slices.Equal(edges, row.Edges) {
		t.Fatalf("the requests went to the edges %v, want %v", edges, row.Edges)
	}
	keys = slices.Compact(keys[:len(row.Attempts)])
	key := "" // the key that makes a retry safe
	if row.Method == "" {
		key = keys[0]
	}
	if len(keys) != 1 || row.Method == "" && (key == "" || row.Key != "" && key != row.Key) {
		t.Errorf("the attempts have the keys %q", keys)
	}
	st := status.Convert(err)
	doubt, unknown := errors.AsType[*client.UnknownOutcomeError](err)
	if row.Code != nil && st.Code() != *row.Code || unknown != row.Unknown || outcome.IsUnknown(st) != row.Unknown {
		t.Fatalf("got %v with the details %v, want the code %v and an unknown outcome: %t", err, st.Details(), row.Code, row.Unknown)
	}
	committed, isCommitted := errors.AsType[*client.CommittedError](err)
	if isCommitted != (row.Committed != "") || isCommitted && (committed.TxnID != row.Committed || !client.IsRecorded(err)) {
		t.Errorf("got %v, want the committed transaction %q", err, row.Committed)
	}
	if _, invited := outcome.RetryDelay(st); unknown && (invited || doubt.IdempotencyKey != key) {
		t.Errorf("got %v with the details %v, want the key %q and no RetryInfo", err, st.Details(), key)
	}
}

func TestStreamsLeaveProxyPage(t *testing.T) {
	s := newScripted(t, nil, false)
	c := s.connect(t)
	s.script <- attempt{Do: "page", Status: http.StatusNotFound}
	s.script <- attempt{Do: "page", Status: http.StatusNotFound}
	stream, err := edgev1.NewPushServiceClient(c).SubscribeList(t.Context(), &edgev1.SubscribeListRequest{})
	if err == nil {
		_, err = stream.Recv()
	}
	if status.Code(err) != codes.Unavailable {
		t.Errorf("a plain stream: got %v, want Unavailable", err)
	}
	if err := c.SubscribeList(t.Context(), &edgev1.SubscribeListRequest{}, func([]*edgev1.ListRow) error { return nil }); err != nil {
		t.Fatal(err)
	}
	if a, b, c := <-s.arrivals, <-s.arrivals, <-s.arrivals; a.edge == b.edge || b.edge == c.edge {
		t.Errorf("the attempts went to the edges %d, %d and %d", a.edge, b.edge, c.edge)
	}
}

// A request that has certainly not reached a method has no unknown outcome, and is not repeated in vain.
func TestRequestThatCannotBeSentHasNoEffect(t *testing.T) {
	g := &game{}
	edge := serve(t, g)
	c := connect(t, edge)
	check := func(ctx context.Context, id string, want codes.Code) {
		t.Helper()
		if _, err := create(ctx, c, id); status.Code(err) != want || outcome.IsUnknown(status.Convert(err)) {
			t.Errorf("got %v, want %v without doubt", err, want)
		}
	}
	check(t.Context(), "\xff", codes.InvalidArgument)
	check(t.Context(), strings.Repeat("x", 5<<20), codes.ResourceExhausted)
	edge.stop()
	c = connect(t, edge)
	check(client.WithIdempotencyKey(t.Context(), "k"), "p", codes.Unavailable)
}
