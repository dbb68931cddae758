package edgetest_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	rpgedge "github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

func newGame(t *testing.T) txn.Runner {
	return concerntest.NewRunner(t, concerntest.Config{Functions: rpgedge.Functions(), Concerns: []platform.Concern{
		rpgv1.NewPlayer(logic.Player{}), rpgv1.NewCharacter(logic.Character{}),
	}})
}

func createPlayer(key, id string) *edgev1.Envelope {
	body, _ := proto.Marshal(&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: id, Username: id + "-name"}})
	return &edgev1.Envelope{Method: rpgv1.RpgService_CreatePlayer_FullMethodName, IdempotencyKey: key, Body: body}
}

// runQueue returns the codes of the responses, and whether the edge has marked the last.
func runQueue(ctx context.Context, conn grpc.ClientConnInterface, requests ...*edgev1.Envelope) (got []codes.Code, last bool, err error) {
	stream, err := edgev1.NewQueueServiceClient(conn).Run(ctx, &edgev1.Queue{Requests: requests})
	for err == nil {
		var result *edgev1.QueueResult
		result, err = stream.Recv()
		if response := result.GetResponse(); response != nil {
			got, last = append(got, codes.Code(response.GetError().GetCode())), result.GetLast()
		}
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return got, last, err
}

func TestQueueGoesOnOnlyAfterFinalOutcome(t *testing.T) {
	e := edgetest.Start(t, edgetest.Config{Services: rpgedge.Services(), Runner: newGame(t), RequireCredentials: true})
	staff := e.As(e.Token(auth.Principal{Name: "ann", Role: auth.Submitter})).Connect()
	with := func(e *edgev1.Envelope, change func(*edgev1.Envelope)) *edgev1.Envelope {
		change(e)
		return e
	}
	for i, c := range []struct {
		name  string
		first *edgev1.Envelope
		fault edgetest.Fault
		want  []codes.Code
	}{
		{"a success", createPlayer("a", "a"), nil, []codes.Code{codes.OK, codes.OK}},
		{"a retry", createPlayer("a", "a"), nil, []codes.Code{codes.OK, codes.OK}},
		{"a recorded failure", createPlayer("b", "a"), nil, []codes.Code{codes.AlreadyExists, codes.OK}},
		{"a reused key", createPlayer("a", "c"), nil, []codes.Code{codes.InvalidArgument}},
		{"a refusal", &edgev1.Envelope{Method: "no.Such/Method"}, nil, []codes.Code{codes.Unimplemented}},
		{"an outage", createPlayer("d", "d"), edgetest.Unavailable(), []codes.Code{codes.Unavailable}},
		{"an unknown outcome", createPlayer("e", "e"), edgetest.LoseResponse(), []codes.Code{codes.Unavailable}},
		{"a forged header", with(createPlayer("f", "f"), func(e *edgev1.Envelope) { e.Headers = map[string]string{"cookie": "k"} }),
			nil, []codes.Code{codes.InvalidArgument}},
	} {
		remove := func() {}
		if c.fault != nil {
			remove = e.Inject(c.fault)
		}
		id := "next" + strconv.Itoa(i)
		got, last, err := runQueue(t.Context(), staff, c.first, createPlayer(id, id))
		remove()
		_, missing := txn.Do(t.Context(), e, rpgv1.PlayerRead(id))
		if err != nil || !last || !slices.Equal(got, c.want) || (missing == nil) != (len(c.want) == 2) {
			t.Errorf("after %s: got %v, last %t (%v), and the next write's player: %v; want %v", c.name, got, last, err, missing, c.want)
		}
	}

	expired := with(createPlayer("h", "h"), func(e *edgev1.Envelope) { e.Timeout = durationpb.New(time.Nanosecond) })
	if got, last, err := runQueue(t.Context(), staff, createPlayer("g", "g"), expired); len(got) != 1 || !last {
		t.Errorf("before a write whose time is up: got %v, last %t (%v)", got, last, err)
	}
	user := e.As(e.Token(auth.Principal{Name: "bob"})).Connect()
	got, _, err := runQueue(t.Context(), user, &edgev1.Envelope{Method: rpgv1.RpgService_FundCharacter_FullMethodName})
	if !slices.Equal(got, []codes.Code{codes.PermissionDenied}) {
		t.Errorf("an end user's call of a method for staff got %v (%v)", got, err)
	}
}

func TestQueueNeedsRoomForOnlyOneRequest(t *testing.T) {
	frozen := func() time.Time { return time.Unix(1e9, 0) }
	for name, cfg := range map[string]edge.Config{
		"in flight": {MaxInFlight: 1},
		"rate":      {Callers: []*platformv1.CallerLimit{{Caller: new("*"), Rate: new(int32(1))}}, Clock: frozen},
	} {
		e := edgetest.Start(t, edgetest.Config{Services: rpgedge.Services(), Runner: newGame(t), Edge: cfg})
		got, last, err := runQueue(t.Context(), e.Connect(), createPlayer("a", "a"), createPlayer("b", "b"))
		if !slices.Equal(got, []codes.Code{codes.OK, codes.ResourceExhausted}) || !last {
			t.Errorf("%s: got %v, last %t (%v)", name, got, last, err)
		}
	}
}

func TestQueueDoesNotHideWritesFromMiddleware(t *testing.T) {
	wrap := func(next http.Handler) http.Handler { return next }
	e := edgetest.Start(t, edgetest.Config{Services: rpgedge.Services(), Runner: newGame(t), Edge: edge.Config{Wrap: wrap}})
	if got, _, err := runQueue(t.Context(), e.Connect(), createPlayer("a", "a")); status.Code(err) != codes.Unimplemented {
		t.Errorf("got %v (%v)", got, err)
	}
}

// A client has given up on several queues with the same writes, and all their edges still run them, with faults.
func TestAbandonedQueuesKeepOrder(t *testing.T) {
	const writes, edges = 40, 4
	runner := newGame(t)
	var requests []*edgev1.Envelope
	for i := range writes {
		requests = append(requests, createPlayer(fmt.Sprint("key", i), fmt.Sprint("p", i)))
	}
	var running sync.WaitGroup
	for seed := range uint64(edges) {
		e := edgetest.Start(t, edgetest.Config{Services: rpgedge.Services(), Runner: runner})
		random := rand.New(rand.NewPCG(seed, 0)) // an edge runs one write at a time
		e.Inject(func(ctx context.Context, step txn.Step, next edgetest.Next) (*txn.Result, error) {
			in, _ := step.Payload.(*rpgv1.CreatePlayerRequest)
			if i, _ := strconv.Atoi(strings.TrimPrefix(in.GetPlayer().GetId(), "p")); i > 0 {
				if _, err := txn.Do(t.Context(), runner, rpgv1.PlayerRead(fmt.Sprint("p", i-1))); err != nil {
					t.Errorf("write %d starts before its predecessor: %v", i, err)
				}
			}
			switch random.IntN(12) {
			case 0:
				return edgetest.Unavailable()(ctx, step, next)
			case 1:
				return edgetest.LoseResponse()(ctx, step, next)
			case 2: // only this edge refuses it
				return nil, txn.Errorf(errcode.PermissionDenied, "not here")
			}
			return next(ctx)
		})
		conn := e.Connect()
		running.Go(func() {
			for rest, round := requests, 0; len(rest) > 0; round++ {
				got, _, err := runQueue(t.Context(), conn, rest...)
				if err != nil || slices.Contains(got, codes.AlreadyExists) || round > writes {
					t.Errorf("got %v (%v)", got, err)
					return
				}
				rest = rest[len(slices.DeleteFunc(got, func(c codes.Code) bool { return c != codes.OK })):]
			}
		})
	}
	running.Wait()
}
