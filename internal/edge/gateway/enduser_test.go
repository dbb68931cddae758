package gateway_test

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/protoadapt"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const notesProto = `
syntax = "proto3";
package lab.notes.v1;
import "google/api/annotations.proto";
import "google/protobuf/wrappers.proto";
import "rkcy/edge/v1/options.proto";
import "rkcy/v1/options.proto";
message Note {
  option (rkcy.v1.concern).visibility = {public: true, owner: ["owner"], tenant: "tenant", shows: "owner"};
  string owner = 1;
  string tenant = 2;
  string secret = 3;
}
message Page {
  repeated Note notes = 1;
  string text = 2;
}
service Notes {
  rpc Open(Page) returns (Page) {
    option (google.api.http) = {post: "/v1/notes:open", body: "*"};
    option (rkcy.edge.v1.method) = {end_users: true, role: ROLE_OPERATOR, max_request_bytes: 1048576};
  }
  rpc Closed(Page) returns (Page) {
    option (google.api.http) = {post: "/v1/notes:closed", body: "*"};
    option idempotency_level = NO_SIDE_EFFECTS;
  }
  rpc Refund(Page) returns (Page) {
    option (google.api.http) = {post: "/v1/notes:refund", body: "*"};
    option (rkcy.edge.v1.method).permission = "refund";
  }
  rpc Replace(Page) returns (Page) {
    option (google.api.http) = {post: "/v1/notes:replace", body: "*"};
  }
  rpc Follow(google.protobuf.StringValue) returns (stream Note) {
    option (google.api.http) = {get: "/v1/notes/{value}:follow"};
    option (rkcy.edge.v1.method) = {end_users: true, subscription: true};
  }
  rpc Upload(stream Page) returns (Page) {
    option (rkcy.edge.v1.method) = {end_users: true};
  }
}
`

const (
	openNotes   = "/lab.notes.v1.Notes/Open"
	closedNotes = "/lab.notes.v1.Notes/Closed"
	followNotes = "/lab.notes.v1.Notes/Follow"
	uploadNotes = "/lab.notes.v1.Notes/Upload"
	// alicesNote and othersNote are the notes that the service returns. They belong to different tenants.
	alicesNote = `{"owner":"alice","tenant":"acme","secret":"MARKER"}`
	othersNote = `{"owner":"alice","tenant":"other","secret":"FOREIGN"}`
)

var registerNotes = sync.OnceValue(func() error {
	if err := registerProto("lab/notes/v1/notes.proto", notesProto); err != nil {
		return err
	}
	return protoregistry.GlobalTypes.RegisterMessage(dynamicpb.NewMessageType(notesMessage("Note", "{}").ProtoReflect().Descriptor()))
})

// notesMessage returns a message of notesProto with the given content.
func notesMessage(name, text string) proto.Message {
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName("lab.notes.v1." + name))
	if err != nil {
		panic(err)
	}
	m := dynamicpb.NewMessage(d.(protoreflect.MessageDescriptor))
	if err := protojson.Unmarshal([]byte(text), m); err != nil {
		panic(err)
	}
	return m
}

func page(text string) proto.Message { return notesMessage("Page", fmt.Sprintf(`{"text":%q}`, text)) }

func textOf(page proto.Message) string {
	m := page.ProtoReflect()
	return m.Get(m.Descriptor().Fields().ByName("text")).String()
}

// versioned is a runner whose transactions all read version 1 of an instance.
type versioned struct{}

func (versioned) Run(context.Context, txn.Step) (*txn.Result, error) {
	return &txn.Result{Version: 1}, nil
}

// answerNotes implements the unary methods. The text of the request selects the response.
func answerNotes(ctx context.Context, in any) (any, error) {
	switch text := textOf(in.(proto.Message)); text {
	case "caller":
		return page(fmt.Sprintf("%+v", access.CallerFrom(ctx))), nil
	case "deadline":
		at, _ := ctx.Deadline()
		return page(fmt.Sprint(time.Until(at) > 10*time.Minute)), nil
	case "outage":
		return nil, txn.Errorf(errcode.Unavailable, "partition 7 has no owner").With("owner", "node 7").
			With(errdetail.Outcome, errdetail.OutcomeUnknown)
	case "detail":
		st, err := status.New(codes.FailedPrecondition, "see the note").WithDetails(
			protoadapt.MessageV1Of(notesMessage("Note", alicesNote)))
		return nil, errors.Join(st.Err(), err)
	case "notes":
		return notesMessage("Page", `{"notes":[`+alicesNote+`,`+othersNote+`]}`), nil
	default: // the text is the secret of a note with an ETag
		_, err := dispatch.Runner{Runner: versioned{}}.Run(ctx,
			txn.Step{Concern: "note", Key: "n", Command: txn.CommandRead, Access: rkcyv1.Access_ACCESS_READ})
		return notesMessage("Page", `{"notes":[`+strings.Replace(alicesNote, "MARKER", text, 1)+`]}`), err
	}
}

// followAll sends both notes. For the request "forever", it repeats them and ignores its context.
func followAll(_ any, stream grpc.ServerStream) error {
	in := &wrapperspb.StringValue{}
	err := stream.RecvMsg(in)
	for first := true; err == nil && (first || in.GetValue() == "forever"); first = false {
		err = errors.Join(stream.SendMsg(notesMessage("Note", othersNote)),
			stream.SendMsg(dispatch.Prepare(notesMessage("Note", alicesNote))))
		time.Sleep(5 * time.Millisecond)
	}
	return err
}

// notes is an edge that serves the Notes service.
type notes struct {
	*running
	clients *edgetest.Clients
	issuer  *devtoken.Issuer
}

func startNotes(t *testing.T, cfg edge.Config) *notes {
	t.Helper()
	if err := registerNotes(); err != nil {
		t.Fatal(err)
	}
	n := &notes{issuer: devtoken.New()}
	if cfg.Authenticator == nil {
		cfg.Authenticator = n.issuer
	}
	cfg.Concerns = []platform.Concern{{Name: "note", New: func() proto.Message { return notesMessage("Note", "{}") }}}
	desc := &grpc.ServiceDesc{
		ServiceName: "lab.notes.v1.Notes", HandlerType: (*any)(nil),
		Streams: []grpc.StreamDesc{
			{StreamName: "Follow", ServerStreams: true, Handler: followAll},
			{StreamName: "Upload", ClientStreams: true, Handler: func(_ any, s grpc.ServerStream) error { return s.RecvMsg(page("")) }},
		},
	}
	for _, name := range []string{"Open", "Closed", "Refund", "Replace"} {
		desc.Methods = append(desc.Methods, grpc.MethodDesc{MethodName: name, Handler: func(
			_ any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor,
		) (any, error) {
			in := page("")
			if err := decode(in); err != nil {
				return nil, err
			}
			return intercept(ctx, in, &grpc.UnaryServerInfo{FullMethod: "/lab.notes.v1.Notes/" + name}, answerNotes)
		}})
	}
	n.running = startServices(t, cfg, dispatch.Service{Register: func(r grpc.ServiceRegistrar) { r.RegisterService(desc, 0) }})
	n.clients = edgetest.Connect(t, n.HTTPAddr(), n.GRPCAddr())
	return n
}

func (n *notes) token(who auth.Principal) string {
	n.t.Helper()
	token, err := n.issuer.Token(who)
	if err != nil {
		n.t.Fatal(err)
	}
	return token
}

// onStream sends each call on a call stream of its own, with the longest timeout that a test can wait for.
type onStream struct {
	grpc.ClientConnInterface
	token string
}

func (s onStream) Invoke(ctx context.Context, method string, in, out any, _ ...grpc.CallOption) error {
	body, err := proto.Marshal(in.(proto.Message))
	if err != nil {
		return err
	}
	e := &edgev1.Envelope{RequestId: "1", Method: method, Body: body, Timeout: durationpb.New(time.Hour)}
	if s.token != "" {
		e.Headers = map[string]string{"authorization": "Bearer " + s.token}
	}
	response, err := exchange(ctx, s.ClientConnInterface, e)
	if err != nil {
		return err
	}
	if response.GetError() != nil {
		return status.ErrorProto(response.GetError())
	}
	return proto.Unmarshal(response.GetBody(), out.(proto.Message))
}

// each runs f for each protocol, and for the call stream.
func (n *notes) each(t *testing.T, token string, f func(*testing.T, grpc.ClientConnInterface)) {
	t.Helper()
	c := n.clients.As(token)
	c.Each(t, f)
	t.Run("gRPC stream", func(t *testing.T) { f(t, onStream{c.GRPC(), token}) })
}

// follow calls Follow on each protocol. It passes f a function that returns the next message as text.
func (n *notes) follow(t *testing.T, token, request string, f func(t *testing.T, next func() (string, error))) {
	t.Helper()
	c := n.clients.As(token)
	for name, conn := range map[string]grpc.ClientConnInterface{"gRPC": c.GRPC(), "Connect": c.Connect(), "gRPC-Web": c.GRPCWeb()} {
		t.Run(name, func(t *testing.T) {
			s, err := conn.NewStream(t.Context(), &grpc.StreamDesc{ServerStreams: true}, followNotes)
			if err == nil {
				err = errors.Join(s.SendMsg(wrapperspb.String(request)), s.CloseSend())
			}
			if err != nil {
				t.Fatal(err)
			}
			f(t, func() (string, error) {
				note := notesMessage("Note", "{}")
				err := s.RecvMsg(note)
				return fmt.Sprint(note), err
			})
		})
	}
	t.Run("HTTP", func(t *testing.T) {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, c.URL()+"/v1/notes/"+request+":follow", nil)
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Authorization", "Bearer "+token)
		response, err := (&http.Client{Transport: n.web.Transport}).Do(r)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = response.Body.Close() }()
		lines := bufio.NewScanner(response.Body)
		f(t, func() (string, error) {
			var line struct{ Error struct{ Code codes.Code } }
			if !lines.Scan() {
				return "", io.EOF
			}
			return lines.Text(), errors.Join(json.Unmarshal(lines.Bytes(), &line), status.Error(line.Error.Code, lines.Text()))
		})
	})
	t.Run("WebSocket", func(t *testing.T) {
		s, _, err := n.open(frame.JSON, "Authorization", "Bearer "+token) //nolint:bodyclose // websocket.Dial closes the response body
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = s.CloseNow() }()
		s.send(&edgev1.ClientFrame{Requests: []*edgev1.Envelope{envelope(t, frame.JSON, "1", followNotes, wrapperspb.String(request))}})
		f(t, func() (string, error) {
			switch got, err := s.try(); {
			case websocket.CloseStatus(err) == 3000:
				return "", status.Error(codes.Unauthenticated, err.Error())
			case err != nil || got.part != nil:
				return string(got.part.GetBody()), err
			case got.response.GetError() != nil:
				return "", status.ErrorProto(got.response.GetError())
			default:
				return "", io.EOF
			}
		})
	})
}

var (
	alice    = auth.Principal{Name: "alice", Tenant: "acme"}
	mallory  = auth.Principal{Name: "mallory", Tenant: "acme"}
	operator = auth.Principal{Name: "olga", Role: auth.Operator}
)

func TestMethodsAreClosedToEndUsersUnlessMarked(t *testing.T) {
	n := startNotes(t, edge.Config{})
	for _, c := range []struct {
		who    auth.Principal
		method string
		code   codes.Code
	}{
		{alice, openNotes, codes.OK}, {alice, closedNotes, codes.PermissionDenied},
		{operator, openNotes, codes.OK}, {operator, closedNotes, codes.OK},
		// The option does not lower the role for staff.
		{auth.Principal{Name: "vera", Role: auth.Viewer}, openNotes, codes.PermissionDenied},
	} {
		n.each(t, n.token(c.who), func(t *testing.T, conn grpc.ClientConnInterface) {
			out := page("")
			err := conn.Invoke(t.Context(), c.method, page("caller"), out)
			want := fmt.Sprintf("%+v", txn.Caller{
				ID: "jwt:" + c.who.Name, Name: c.who.Name, Tenant: c.who.Tenant, EndUser: c.who.Role == auth.None,
			})
			if codeOf(err) != c.code || err == nil && textOf(out) != want {
				t.Errorf("%v calls %s: %v, %v; want %v", c.who, c.method, out, err, c.code)
			}
		})
	}
	// An authenticator that returns no principal and no error admits nobody.
	n = startNotes(t, edge.Config{Authenticator: always{}})
	n.each(t, "", func(t *testing.T, conn grpc.ClientConnInterface) {
		if err := conn.Invoke(t.Context(), openNotes, page("caller"), page("")); codeOf(err) != codes.Unauthenticated {
			t.Error(err)
		}
	})
}

func TestPermissionOpensOnlyItsMethod(t *testing.T) {
	const refund, replace = "/lab.notes.v1.Notes/Refund", "/lab.notes.v1.Notes/Replace"
	n := startNotes(t, edge.Config{})
	agent := auth.Principal{Name: "sam", Role: auth.Viewer, Permissions: "refund"}
	for _, c := range []struct {
		who    auth.Principal
		method string
		code   codes.Code
	}{
		{agent, refund, codes.OK}, {agent, replace, codes.PermissionDenied}, {agent, openNotes, codes.PermissionDenied},
		{auth.Principal{Name: "ada", Role: auth.Admin}, refund, codes.OK},
		{auth.Principal{Name: "bea", Role: auth.Submitter, Permissions: "ban"}, refund, codes.PermissionDenied},
		{operator, refund, codes.PermissionDenied}, {alice, refund, codes.PermissionDenied},
	} {
		n.each(t, n.token(c.who), func(t *testing.T, conn grpc.ClientConnInterface) {
			if err := conn.Invoke(t.Context(), c.method, page("caller"), page("")); codeOf(err) != c.code {
				t.Errorf("%v calls %s: %v; want %v", c.who, c.method, err, c.code)
			}
		})
	}
}

func TestResponsesToEndUsersAreFiltered(t *testing.T) {
	n := startNotes(t, edge.Config{Interceptors: []grpc.UnaryServerInterceptor{
		func(ctx context.Context, in any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
			if textOf(in.(proto.Message)) == "cached" {
				return answerNotes(ctx, page("notes"))
			}
			return next(ctx, in)
		},
	}})
	for _, c := range []struct {
		who  auth.Principal
		sees []string
	}{{alice, []string{"acme", "MARKER"}}, {mallory, []string{"acme"}}, {operator, []string{"acme", "MARKER", "other", "FOREIGN"}}} {
		check := func(t *testing.T, got string, words ...string) {
			t.Helper()
			for _, word := range words {
				if want := slices.Contains(c.sees, word); strings.Contains(got, word) != want {
					t.Errorf("%s received %s; want %s in it: %v", c.who.Name, got, word, want)
				}
			}
		}
		n.each(t, n.token(c.who), func(t *testing.T, conn grpc.ClientConnInterface) {
			for _, request := range []string{"notes", "cached"} {
				out := page("")
				if err := conn.Invoke(t.Context(), openNotes, page(request), out); err != nil {
					t.Fatal(err)
				}
				check(t, fmt.Sprint(out), "acme", "MARKER", "other", "FOREIGN")
			}
			err := conn.Invoke(t.Context(), openNotes, page("detail"), page(""))
			check(t, fmt.Sprint(status.Convert(err).Details()), "acme", "MARKER")
		})
		n.follow(t, n.token(c.who), "once", func(t *testing.T, next func() (string, error)) {
			var all []string
			text, err := next()
			for ; err == nil; text, err = next() {
				all = append(all, text)
			}
			if !errors.Is(err, io.EOF) || len(all) != (len(c.sees)+1)/2 {
				t.Errorf("%s received %q, and then %v", c.who.Name, all, err)
			}
			check(t, strings.Join(all, ""), "acme", "MARKER", "other", "FOREIGN")
		})
	}
	// An ETag contains a hash, from which a short secret could be guessed.
	tags := func(who auth.Principal) (out []string) {
		for _, secret := range []string{"1", "2"} {
			var md metadata.MD
			if err := n.clients.As(n.token(who)).GRPC().Invoke(t.Context(), openNotes, page(secret), page(""),
				grpc.Header(&md)); err != nil {
				t.Fatal(err)
			}
			out = append(out, md.Get(edge.ETagKey)...)
		}
		return slices.Compact(out)
	}
	if own, other := tags(alice), tags(mallory); len(own) != 2 || len(other) != 1 {
		t.Errorf("the owner has the tags %q, and another user %q", own, other)
	}
}

func TestEndUsersLackOptionsAndErrorsOfStaff(t *testing.T) {
	n := startNotes(t, edge.Config{DefaultTimeout: 5 * time.Minute})
	for _, who := range []auth.Principal{alice, operator} {
		staff := !who.EndUser()
		n.each(t, n.token(who), func(t *testing.T, conn grpc.ClientConnInterface) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()
			out := page("")
			if err := conn.Invoke(ctx, openNotes, page("deadline"), out); err != nil || textOf(out) != fmt.Sprint(staff) {
				t.Errorf("%s gets a long timeout: %v, %v", who.Name, out, err)
			}
			st := status.Convert(conn.Invoke(ctx, openNotes, page("outage"), out))
			if text := fmt.Sprint(st.Message(), st.Details()); st.Code() != codes.Unavailable ||
				!strings.Contains(text, errdetail.OutcomeUnknown) ||
				strings.Contains(text, "partition 7") != staff || strings.Contains(text, "node 7") != staff {
				t.Errorf("%s gets %s", who.Name, text)
			}
		})
	}
	ctx := metadata.AppendToOutgoingContext(t.Context(), edge.ExplainKey, "true")
	if err := n.clients.As(n.token(alice)).GRPC().Invoke(ctx, openNotes, page("caller"), page("")); codeOf(err) != codes.PermissionDenied {
		t.Errorf("explain: %v", err)
	}
}

// changeable is an Authenticator whose principal the test can change.
type changeable struct {
	who atomic.Pointer[auth.Principal] // nil rejects the caller
}

func (c *changeable) Authenticate(context.Context, auth.Credentials) (auth.Principal, error) {
	if p := c.who.Load(); p != nil {
		return *p, nil
	}
	return auth.Principal{}, txn.Errorf(errcode.Unauthenticated, "revoked")
}

func (*changeable) Now() time.Time { return time.Unix(1000, 0) }

// The stream's method ignores its context, and never stops sending.
func TestStreamsEndWhenCredentialsChange(t *testing.T) {
	a := &changeable{}
	n := startNotes(t, edge.Config{
		Authenticator: a, WebSocket: edge.WebSocketConfig{PingInterval: 20 * time.Millisecond, WriteTimeout: time.Minute},
	})
	expiring := &auth.Principal{Name: "alice", Tenant: "acme", Expires: a.Now().Add(100 * time.Millisecond)}
	for name, c := range map[string]struct{ before, after *auth.Principal }{
		"revoked": {&alice, nil},
		"tenant":  {&alice, &auth.Principal{Name: "alice", Tenant: "other"}},
		"role":    {&operator, &auth.Principal{Name: operator.Name}},
		"expired": {expiring, expiring},
	} {
		t.Run(name, func(t *testing.T) {
			a.who.Store(c.before)
			n.follow(t, "token", "forever", func(t *testing.T, next func() (string, error)) {
				defer a.who.Store(c.before)
				_, err := next()
				if err != nil && c.before != expiring {
					t.Fatal(err)
				}
				a.who.Store(c.after)
				for giveUp := time.Now().Add(time.Minute); err == nil && time.Now().Before(giveUp); {
					_, err = next()
				}
				if codeOf(err) != codes.Unauthenticated {
					t.Errorf("the stream ended with %v", err)
				}
			})
		})
	}
}

func TestOnlyDevelopmentModeIssuesTokens(t *testing.T) {
	issuer := devtoken.New()
	issuer.Mode = devtoken.Open
	n := startNotes(t, edge.Config{Authenticator: issuer})
	var issued struct{ Token string }
	if a := n.do(http.MethodPost, devtoken.Path,
		`{"user":"alice","tenant":"acme"}`); json.Unmarshal([]byte(a.Body), &issued) != nil || a.Code != http.StatusOK {
		t.Fatalf("%d %s", a.Code, a.Body)
	}
	for token, want := range map[string]codes.Code{
		"": codes.OK, issued.Token: codes.PermissionDenied, issued.Token + "x": codes.Unauthenticated,
	} {
		n.each(t, token, func(t *testing.T, conn grpc.ClientConnInterface) {
			if err := conn.Invoke(t.Context(), closedNotes, page("caller"), page("")); codeOf(err) != want {
				t.Errorf("got %v, want %v", err, want)
			}
		})
	}
	for _, body := range []string{``, `{}`, `{"name":"alice"}`, `{"user":"alice","role":"boss"}`} {
		if a := n.do(http.MethodPost, devtoken.Path, body); a.Code != http.StatusBadRequest {
			t.Errorf("%s: %d %s", body, a.Code, a.Body)
		}
	}
	// Other websites get no token, whether they call the edge directly or rebind their name to it.
	if a := n.do(http.MethodPost, devtoken.Path, `{"user":"alice"}`, "Origin", "https://evil.example"); a.Code != http.StatusForbidden {
		t.Errorf("another origin: %d %s", a.Code, a.Body)
	}
	r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+n.HTTPAddr()+devtoken.Path,
		strings.NewReader(`{"user":"alice"}`))
	if err != nil {
		t.Fatal(err)
	}
	r.Host = "evil.example"
	response, err := n.web.Do(r)
	if err != nil || response.Body.Close() != nil || response.StatusCode != http.StatusMisdirectedRequest {
		t.Errorf("another host: %v, %v", response, err)
	}

	keyed, _, keys := guarded(t)
	strict := startNotes(t, edge.Config{})
	for s, token := range map[*running]string{
		start(t, edge.Config{}, &fake{}):                     "",
		start(t, edge.Config{Authenticator: keyed}, &fake{}): keys[auth.Admin],
		strict.running: strict.token(operator),
	} {
		if a := s.do(http.MethodPost, devtoken.Path, `{"user":"alice"}`, "Authorization", "Bearer "+token); a.Code != http.StatusNotFound {
			t.Errorf("outside development mode: %d %s", a.Code, a.Body)
		}
	}
}
