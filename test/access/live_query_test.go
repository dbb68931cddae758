package access

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	officev1 "github.com/rocketcycle/rocketcycle/test/internal/apps/office/proto/office/v1"
)

const queryMethod = edgev1.PushService_SubscribeQuery_FullMethodName

// queryOf returns the live query of a method whose request has an id.
func queryOf(path, id string) *edgev1.SubscribeQueryRequest {
	service, name, _ := strings.Cut(path[1:], "/")
	return &edgev1.SubscribeQueryRequest{Service: service, Method: name, Json: fmt.Sprintf(`{"id": %q}`, id)}
}

// release stands for the version of the program, which no feed shows.
var release atomic.Int32

func (office) Ask(tx txn.Tx, in *officev1.Ref) (*officev1.Text, error) {
	switch question, about, _ := strings.Cut(in.GetId(), ":"); question {
	case "count":
		n, err := officev1.Notes(tx).ByText(about).Count().Get()
		return &officev1.Text{Value: fmt.Sprint(n)}, err
	case "caller":
		return &officev1.Text{Value: tx.Caller().Name}, nil
	case "setting", "handler's caller":
		return officev1.Profiles(tx).Salary(about, &officev1.Text{Value: question}).Get()
	case "market":
		if _, err := officev1.Notes(tx).Read(about).Get(); err != nil {
			return nil, txn.Errorf(errcode.Unavailable, "closed")
		}
		return &officev1.Text{Value: "open"}, nil
	case "fragile":
		note, err := officev1.Notes(tx).Read(about).Get()
		if note.GetText() == "panic" {
			panic("the note says so")
		}
		return &officev1.Text{Value: note.GetText()}, err
	case "release":
		return &officev1.Text{Value: fmt.Sprint(release.Load())}, nil
	case "random":
		return &officev1.Text{Value: fmt.Sprint(tx.Rand().Int())}, nil
	case "key":
		return &officev1.Text{Value: tx.NewKey()}, nil
	}
	return &officev1.Text{}, nil
}

func (lobby) Inquire(tx txn.Tx, in *officev1.Ref) (*officev1.Text, error) {
	return office{}.Ask(tx, in)
}

// liveQuery is a subscription on gRPC.
type liveQuery struct {
	t      *testing.T
	stream grpc.ServerStreamingClient[edgev1.QueryEvent]
}

func (w *world) subscribe(t *testing.T, who caller, path, id string) liveQuery {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	if who.token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+who.token)
	}
	stream, err := edgev1.NewPushServiceClient(w.Conn()).SubscribeQuery(ctx, queryOf(path, id))
	if err != nil {
		t.Fatal(err)
	}
	return liveQuery{t, stream}
}

// next returns the next event other than a heartbeat.
func (q liveQuery) next() (*edgev1.QueryEvent, error) {
	for {
		if e, err := q.stream.Recv(); !e.GetHeartbeat() {
			return e, err
		}
	}
}

func (q liveQuery) want(want proto.Message) {
	q.t.Helper()
	e, err := q.next()
	if got, _ := e.GetResponse().UnmarshalNew(); !proto.Equal(got, want) {
		q.t.Fatalf("got %v, %v; want %v", e, err, want)
	}
}

func (q liveQuery) wantText(text string) {
	q.t.Helper()
	q.want(&officev1.Text{Value: text})
}

func (q liveQuery) wantFailure(want codes.Code) {
	q.t.Helper()
	if e, err := q.next(); status.FromProto(e.GetError()).Code() != want {
		q.t.Fatalf("got %v, %v; want an event with %v", e, err, want)
	}
}

func (q liveQuery) wantEnd(want codes.Code, text string) {
	q.t.Helper()
	if e, err := q.next(); status.Code(err) != want || !strings.Contains(err.Error(), text) {
		q.t.Fatalf("got %v, %v; want the end with %v and %q", e, err, want, text)
	}
}

// A ban may cover only the application's methods, and leave those of the platform open.
func TestCheckCallEndsLiveQueryOfItsMethod(t *testing.T) {
	var banned atomic.Bool
	app := officeApplication()
	app.CheckCall = func(_ txn.Caller, method string) error {
		if banned.Load() && method == officev1.Office_Ask_FullMethodName {
			return txn.Errorf(errcode.PermissionDenied, "banned")
		}
		return nil
	}
	w := start(t, platformtest.Config{Application: app}, "mallory")
	q := w.subscribe(t, w.owner, officev1.Office_Ask_FullMethodName, "count:news")
	q.wantText("0")
	banned.Store(true)
	run(w, officev1.NoteCreate(&officev1.Note{Id: "n", Text: "news"}))
	q.wantEnd(codes.PermissionDenied, "banned")
}

func TestLiveQueries(t *testing.T) {
	const ask, show = officev1.Office_Ask_FullMethodName, officev1.Office_ShowProfile_FullMethodName
	var banned atomic.Value
	app := officeApplication()
	app.Services = append(app.Services, officev1.NewLobby(lobby{}))
	app.Interceptors = []grpc.UnaryServerInterceptor{
		func(ctx context.Context, in any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
			who, _ := auth.PrincipalFrom(ctx)
			ref, _ := in.(*officev1.Ref)
			switch {
			case who.Name != "" && banned.Load() == who.Name:
				return nil, status.Error(codes.PermissionDenied, "banned")
			case ref.GetId() == "cached":
				return &officev1.Text{}, nil
			case ref.GetId() == "count:mine":
				ref.Id = "count:" + who.Name
			}
			out, err := next(ctx, in)
			if text, ok := out.(*officev1.Text); ok && ref.GetId() == "signed" {
				text.Value += who.Name
			}
			if failure, ok := errors.AsType[*txn.Error](err); ok && ref.GetId() == "market:signed" {
				failure.Message += " for " + who.Name
			}
			return out, err
		},
	}
	w := start(t, platformtest.Config{Application: app, Processors: 2, ActiveProcessors: 2, Partitions: 2}, "mallory")
	run(w, officev1.ProfileCreate(newProfile("key1")))

	t.Run("an error can become a value", func(t *testing.T) {
		q := w.subscribe(t, w.owner, officev1.Office_ReadNote_FullMethodName, "late")
		q.wantFailure(codes.NotFound)
		q.want(run(w, officev1.NoteCreate(newNote("late"))))
		run(w, officev1.NoteDelete("late"))
		q.wantFailure(codes.NotFound)
	})
	t.Run("a function's own UNAVAILABLE can become a value too", func(t *testing.T) {
		q := w.subscribe(t, w.owner, ask, "market:bell")
		q.wantFailure(codes.Unavailable)
		run(w, officev1.NoteCreate(newNote("bell")))
		q.wantText("open")
	})
	t.Run("an interceptor gets its own copy of a shared error", func(t *testing.T) {
		for _, who := range []caller{w.owner, w.other} {
			if e, err := w.subscribe(t, who, ask, "market:signed").next(); e.GetError().GetMessage() != "closed for "+who.Name {
				t.Errorf("%s got %v, %v", who.Name, e, err)
			}
		}
	})
	t.Run("a list of an index is followed from empty to several pages", func(t *testing.T) {
		q := w.subscribe(t, w.owner, ask, "count:many")
		q.wantText("0")
		for i := range 12 {
			run(w, officev1.NoteCreate(&officev1.Note{Id: fmt.Sprintf("%0400d", i), Text: "many"}))
			q.wantText(fmt.Sprint(i + 1))
		}
	})
	t.Run("a config Concern is followed from before its first version", func(t *testing.T) {
		q := w.subscribe(t, w.owner, ask, "setting:key1")
		q.wantText("")
		for _, currency := range []string{"EUR", "CHF"} {
			w.Configure("setting", &officev1.Setting{Id: "currency", Value: currency})
			q.wantText(currency)
		}
	})
	t.Run("a hidden change causes no event", func(t *testing.T) {
		profile := run(w, officev1.ProfileCreate(&officev1.Profile{Id: "masked", Owner: "alice", Tenant: "acme"}))
		own, other := w.subscribe(t, w.owner, show, "masked"), w.subscribe(t, w.other, show, "masked")
		hidden := w.subscribe(t, w.other, officev1.Office_ReadSalary_FullMethodName, "masked")
		own.want(profile)
		other.want(profile)
		hidden.wantFailure(codes.PermissionDenied)
		for i := range 5 {
			profile.Salary = fmt.Sprint(i)
			own.want(run(w, officev1.ProfileUpdate(profile, "salary")))
		}
		profile.Title = "boss"
		own.want(run(w, officev1.ProfileUpdate(profile, "title")))
		profile.Salary = ""
		other.want(profile)
		run(w, officev1.ProfileDelete("masked"))
		hidden.wantFailure(codes.NotFound)
	})
	t.Run("nothing that depends on the caller is shared", func(t *testing.T) {
		for _, id := range []string{"caller", "handler's caller:key1", "signed"} {
			first := w.subscribe(t, w.owner, ask, id)
			first.wantText("alice")
			var queries []liveQuery
			for _, who := range w.callers[1:] {
				queries = append(queries, w.subscribe(t, who, ask, id))
			}
			for i, q := range queries {
				q.wantText(w.callers[1+i].Name)
			}
		}
		note := run(w, officev1.NoteCreate(newNote("private")))
		own := w.subscribe(t, w.owner, officev1.Office_ReadNote_FullMethodName, "private")
		own.want(note)
		w.subscribe(t, w.other, officev1.Office_ReadNote_FullMethodName, "private").wantFailure(codes.NotFound)
		note.Text = "edited"
		own.want(run(w, officev1.NoteUpdate(note, "text")))
	})
	t.Run("every event passes the interceptors", func(t *testing.T) {
		own, other := w.subscribe(t, w.owner, ask, "count:mine"), w.subscribe(t, w.other, ask, "count:mine")
		own.wantText("0")
		other.wantText("0")
		banned.Store("bob")
		defer banned.Store("nobody")
		for _, name := range []string{"alice", "bob"} {
			run(w, officev1.NoteCreate(&officev1.Note{Id: newKey(), Text: name}))
		}
		own.wantText("1")
		other.wantEnd(codes.PermissionDenied, "banned")
	})
	t.Run("anonymous users follow only the methods that are open to them", func(t *testing.T) {
		q := w.subscribe(t, w.callers[0], officev1.Lobby_Inquire_FullMethodName, "count:public")
		q.wantText("0")
		run(w, officev1.NoteCreate(&officev1.Note{Id: newKey(), Text: "public"}))
		q.wantText("1")
		w.subscribe(t, w.callers[0], ask, "count:public").wantEnd(codes.Unauthenticated, "sign in")
	})
	t.Run("the request of an end user is small", func(t *testing.T) {
		w.subscribe(t, w.owner, ask, strings.Repeat("x", 16<<10-20)).wantText("")
		w.subscribe(t, w.owner, ask, strings.Repeat("x", 16<<10)).wantEnd(codes.ResourceExhausted, "16384 bytes, the limit of a live query")
	})
	t.Run("what cannot be followed is refused", func(t *testing.T) {
		w.subscribe(t, w.owner, ask, "random").wantEnd(codes.FailedPrecondition, "uses Rand")
		w.subscribe(t, w.owner, ask, "key").wantEnd(codes.FailedPrecondition, "uses NewKey")
		w.subscribe(t, w.owner, ask, "cached").wantEnd(codes.FailedPrecondition, "an interceptor")
		w.subscribe(t, w.owner, officev1.Office_IsPaid_FullMethodName, "key1").wantEnd(codes.FailedPrecondition, "by hand")
		w.subscribe(t, w.owner, officev1.Office_DeleteNote_FullMethodName, "private").wantEnd(codes.FailedPrecondition, "may write")
		w.subscribe(t, w.owner, "/office.v1.Office/Aks", "").wantEnd(codes.Unimplemented, "Office/Ask")
	})
}
