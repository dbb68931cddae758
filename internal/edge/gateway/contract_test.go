package gateway_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/wrapperspb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// A client receives the same result on every protocol.
func TestContract(t *testing.T) {
	const method = rpgv1.RpgService_ReadPlayer_FullMethodName
	id := txn.NewID()
	runner := dispatch.Runner{Runner: runnerFunc(func() (*txn.Result, error) { return &txn.Result{ID: id}, nil })}
	incoming := func(ctx context.Context, key string) string {
		md, _ := metadata.FromIncomingContext(ctx)
		return strings.Join(md.Get(key), ",")
	}
	f := &fake{read: func(ctx context.Context, in *rpgv1.ReadPlayerRequest) (*rpgv1.Player, error) {
		code, isCode := strings.CutPrefix(in.GetId(), "code-")
		switch {
		case isCode:
			n, err := strconv.Atoi(code)
			if err != nil {
				return nil, err
			}
			return nil, fmt.Errorf("wrapped: %w", txn.Errorf(errcode.Code(n), "no way").With(errdetail.Concern, "Player"))
		case in.GetId() == "panic":
			panic("secret")
		case in.GetId() == "mistake":
			return nil, errors.New("secret")
		case in.GetId() == "nothing":
			return nil, nil
		case in.GetId() == "wait":
			<-ctx.Done()
			return nil, txn.Errorf(errcode.DeadlineExceeded, "too late").With(errdetail.TxnID, "t-1")
		case in.GetId() == "run":
			if _, err := runner.Run(ctx, txn.Step{}); err != nil {
				return nil, err
			}
		case in.GetId() == "metadata":
			return &rpgv1.Player{
				Id: incoming(ctx, "authorization") + "|" + incoming(ctx, edge.IdempotencyKey) + "|" +
					incoming(ctx, "x-request-id"),
			}, nil
		case in.GetId() == "deadline":
			at, ok := ctx.Deadline()
			return &rpgv1.Player{Id: fmt.Sprint(ok && time.Until(at) <= time.Minute)}, nil
		}
		return &rpgv1.Player{Id: in.GetId()}, nil
	}}
	calls := &labCalls{}
	s := startServices(t, edge.Config{DefaultTimeout: time.Minute}, f.service(t), calls.service(t))
	type want struct {
		code   codes.Code
		reason string // "" means the name of the code
		text   string
		player string
		txnID  string
		detail [2]string
		retry  bool
	}
	type check struct {
		ask  ask
		want want
	}
	cases := map[string]check{
		"success":        {ask{method: method, player: "p"}, want{player: "p"}},
		"transaction id": {ask{method: method, player: "run"}, want{player: "run", txnID: id.String()}},
		"panic":          {ask{method: method, player: "panic"}, want{code: codes.Internal, text: "internal error"}},
		"mistake":        {ask{method: method, player: "mistake"}, want{code: codes.Internal, text: "internal error"}},
		"metadata": {ask{method: method, player: "metadata", auth: "Bearer me", key: "k1", request: "r1"},
			want{player: "Bearer me|k1|r1"}},
		"no metadata": {ask{method: method, player: "metadata"}, want{player: "||"}},
		"long key": {ask{method: method, player: "p", key: strings.Repeat("k", 300)},
			want{code: codes.InvalidArgument, text: "300 bytes"}},
		"deadline passes": {ask{method: method, player: "wait", timeout: 2 * time.Second},
			want{code: codes.DeadlineExceeded, detail: [2]string{errdetail.TxnID, "t-1"}}},
		"default": {ask{method: method, player: "deadline"}, want{player: "true"}},
		"not decodable": {ask{method: rpgv1.RpgService_CreatePlayer_FullMethodName, body: []byte{0x0a, 0xff}, bodyFor: `{"player":`},
			want{code: codes.InvalidArgument}},
		"internal":       {ask{method: "/lab.edge.v1.Lab/Secret"}, want{code: codes.PermissionDenied, reason: errreason.Internal}},
		"unknown method": {ask{method: "/rpg.v1.RpgService/ReadPlayers"}, want{code: codes.Unimplemented, text: "ReadPlayers"}},
		"unknown other":  {ask{method: "/nobody.v1.Service/Do"}, want{code: codes.Unimplemented}},
	}
	for c := codes.Canceled; c <= codes.Unauthenticated; c++ {
		own := rpcstatus.TxnCode(c)
		if rpcstatus.GRPCCode(own) != c {
			continue // not applicable to this protocol
		}
		cases["code "+c.String()] = check{ask{method: method, player: "code-" + strconv.Itoa(int(own))}, want{
			code: c, text: "no way", detail: [2]string{errdetail.Concern, "Player"},
			retry: c == codes.Unavailable || c == codes.ResourceExhausted,
		}}
	}
	if len(cases) < 25 {
		t.Fatalf("%d cases", len(cases))
	}
	for name, c := range cases {
		for _, w := range ways() {
			t.Run(name+"/"+w.name, func(t *testing.T) {
				a := c.ask
				if a.timeout != 0 {
					t.Parallel() // these cases spend their time waiting
				}
				if w.name == "WebSocket JSON" && strings.HasPrefix(a.bodyFor, "{") {
					a.bodyFor = `{"playr":{}}` // otherwise the frame itself would be malformed
				}
				got, err := w.ask(t.Context(), s, a)
				if err != nil {
					t.Fatal(err)
				}
				expected := c.want
				if w.name == "HTTP" && expected.code == codes.Unimplemented && strings.HasPrefix(name, "unknown") {
					expected.code, expected.text = codes.NotFound, "" // HTTP routes by path, not by method name
				}
				if got.code() != expected.code || !strings.Contains(got.status.Message(), expected.text) ||
					strings.Contains(got.status.Message(), "secret") {
					t.Fatalf("got %v, want %+v", got.status, expected)
				}
				if got.txnID != expected.txnID {
					t.Errorf("transaction %q", got.txnID)
				}
				if expected.code == codes.OK {
					if got.player.GetId() != expected.player {
						t.Errorf("player %v", got.player)
					}
					return
				}
				reason := expected.reason
				if reason == "" {
					reason = errcode.Name(rpcstatus.TxnCode(expected.code))
				}
				if info := got.info(); info.GetReason() != reason || info.GetDomain() != errreason.Domain ||
					got.retry() != expected.retry ||
					expected.detail[0] != "" && info.GetMetadata()[expected.detail[0]] != expected.detail[1] {
					t.Errorf("details %v, want %+v", got.status.Details(), expected)
				}
			})
		}
	}
	if n := calls.count("Secret"); n != 0 {
		t.Errorf("the internal method was called %d times", n)
	}
}

// Calls to internal and streaming methods are rejected. For comparison, calls to ordinary methods
// succeed.
func TestInternalMethods(t *testing.T) {
	calls := &labCalls{}
	s := startServices(t, edge.Config{}, calls.service(t))
	stream := func(name string) error {
		st, err := s.conn().NewStream(t.Context(), &grpc.StreamDesc{ServerStreams: true}, "/lab.edge.v1.Lab/"+name)
		if err != nil {
			return err
		}
		if err := errors.Join(st.SendMsg(wrapperspb.String("x")), st.CloseSend()); err != nil {
			return err
		}
		return st.RecvMsg(&wrapperspb.StringValue{})
	}
	if err := stream("Watch"); err != nil {
		t.Errorf("Watch: %v", err)
	}
	if err := stream("SecretWatch"); codeOf(err) != codes.PermissionDenied {
		t.Errorf("SecretWatch: %v", err)
	}
	if err := s.conn().Invoke(t.Context(), "/lab.edge.v1.Lab/Echo", wrapperspb.String("x"), &wrapperspb.StringValue{}); err != nil {
		t.Errorf("Echo: %v", err)
	}
	if a := s.do(http.MethodPost, "/v1/lab/Echo", ""); a.Code != http.StatusOK {
		t.Errorf("Echo: %d %s", a.Code, a.Body)
	}
	if a := s.do(http.MethodPost, "/v1/lab/Secret", ""); a.Code != http.StatusForbidden || a.reason() != errreason.Internal {
		t.Errorf("Secret: %d %s", a.Code, a.Body)
	}
	ws := s.socket(frame.Proto)
	for name, want := range map[string]codes.Code{
		"Echo": codes.OK, "Secret": codes.PermissionDenied, "SecretWatch": codes.PermissionDenied, "Watch": codes.Unimplemented,
	} {
		ws.send(request(envelope(t, ws.codec, name, "lab.edge.v1.Lab/"+name, wrapperspb.String("x"))))
		if a := ws.answer(); codes.Code(a.GetError().GetCode()) != want {
			t.Errorf("%s: %v", name, a)
		}
	}
	// The suggestion for a misspelled name does not reveal an internal method.
	ws.send(request(envelope(t, ws.codec, "1", "lab.edge.v1.Lab/Secre", wrapperspb.String("x"))))
	if a := ws.answer(); strings.Contains(a.GetError().GetMessage(), "did you mean \"lab.edge.v1.Lab/Secret") {
		t.Errorf("hint: %v", a)
	}
	if calls.count("Secret")+calls.count("SecretWatch") != 0 || calls.count("Echo") != 3 || calls.count("Watch") != 1 {
		t.Errorf("calls %v", calls.calls)
	}
}

// Canceling a call cancels its handler, on every protocol.
func TestContractCancel(t *testing.T) {
	entered, ended := make(chan struct{}, 1), make(chan error, 1)
	f := &fake{read: func(ctx context.Context, _ *rpgv1.ReadPlayerRequest) (*rpgv1.Player, error) {
		entered <- struct{}{}
		<-ctx.Done()
		ended <- ctx.Err()
		return nil, ctx.Err()
	}}
	s := start(t, edge.Config{}, f)
	for _, w := range ways() {
		t.Run(w.name, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			var calls sync.WaitGroup
			calls.Go(func() {
				a, err := w.ask(ctx, s, ask{method: rpgv1.RpgService_ReadPlayer_FullMethodName, player: "p"})
				if err == nil && a.code() != codes.Canceled {
					t.Errorf("told %v", a)
				}
			})
			<-entered
			cancel()
			if err := <-ended; !errors.Is(err, context.Canceled) {
				t.Errorf("the method saw %v", err)
			}
			calls.Wait()
		})
	}
}

// The client receives a code, a generic message and an error ID. The underlying error is logged
// under that ID.
func TestContractWithholdsCauses(t *testing.T) {
	cause := errors.New("failed to connect to `user=app database=game`: 10.0.0.1:5432")
	for name, c := range map[string]struct {
		err  error
		code codes.Code
		text string
	}{
		"database": {fmt.Errorf("read: %w", txn.Errorf(errcode.Unavailable, "the database is away; try again later: %w",
			cause)), codes.Unavailable, "the database is away; try again later"},
		"mistake": {cause, codes.Internal, "internal error"},
	} {
		var l logs
		s := start(t, edge.Config{Logger: l.logger()},
			&fake{read: func(context.Context, *rpgv1.ReadPlayerRequest) (*rpgv1.Player, error) { return nil, c.err }})
		for _, w := range ways() {
			got, err := w.ask(t.Context(), s, ask{method: rpgv1.RpgService_ReadPlayer_FullMethodName, player: "p"})
			if err != nil {
				t.Fatal(err)
			}
			id := got.info().GetMetadata()[errdetail.ErrorID]
			if got.code() != c.code || got.status.Message() != c.text || id == "" || got.retry() != (c.code == codes.Unavailable) {
				t.Errorf("%s, %s: %v", name, w.name, got.status)
			}
			if strings.Contains(got.status.String()+fmt.Sprint(got.info()), "10.0.0.1") {
				t.Errorf("%s, %s: the cause leaked to the client: %v", name, w.name, got.status)
			}
			found := false
			for line := range strings.Lines(l.String()) {
				found = found || strings.Contains(line, id) && strings.Contains(line, "10.0.0.1")
			}
			if !found {
				t.Errorf("%s, %s: %s is not in the log with the cause:\n%s", name, w.name, id, l.String())
			}
		}
	}
}

// All protocols share the in-flight limit, and release their permits.
func TestContractInFlight(t *testing.T) {
	for _, first := range ways() {
		t.Run(first.name, func(t *testing.T) {
			b := newBlocker()
			s := start(t, edge.Config{MaxInFlight: 1}, &fake{read: b.read})
			var waiting sync.WaitGroup
			waiting.Go(func() {
				if a, err := first.ask(t.Context(), s, ask{
					method: rpgv1.RpgService_ReadPlayer_FullMethodName, player: "p",
				}); err != nil || a.status != nil {
					t.Errorf("first: %v %v", a, err)
				}
			})
			<-b.entered
			for _, w := range ways() {
				a, err := w.ask(t.Context(), s, ask{method: rpgv1.RpgService_ReadPlayer_FullMethodName, player: "p"})
				if err != nil || a.code() != codes.ResourceExhausted || a.info().GetReason() != errreason.Overloaded || !a.retry() {
					t.Errorf("%s: %v %v", w.name, a, err)
				}
			}
			close(b.release)
			waiting.Wait()
			for _, w := range ways() {
				testkit.Until(t, w.name+" has a permit", func() bool { // the permit is released after the response
					a, err := w.ask(t.Context(), s, ask{method: rpgv1.RpgService_ReadPlayer_FullMethodName, player: "p"})
					return err == nil && a.status == nil
				})
			}
		})
	}
}

// runnerFunc is a stub txn.Runner.
type runnerFunc func() (*txn.Result, error)

func (f runnerFunc) Run(context.Context, txn.Step) (*txn.Result, error) { return f() }
