package openapiclient

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/grpcapi"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// recipes is the directory of the Python code that the documentation shows.
const recipes = "../../examples/recipes/python"

// failure is a row of the table that the Go and TypeScript clients share; see pkg/edge/client/failures_test.go.
type failure struct {
	Name, Method, Key string
	Attempts          []attempt
	Code              codes.Code
	Unknown           bool
	Committed         string
}

type attempt struct {
	Do      string
	Status  int
	Code    codes.Code
	Details map[string]string
	RetryMs int
}

// hangs reports whether the caller gives up during the attempt. Python's deadline stands in for a cancellation.
func (a attempt) hangs() bool { return a.Do == "freeze" || strings.Contains(a.Do, "cancel") }

// scriptedEdge plays the attempts of a failure, and then succeeds.
type scriptedEdge struct {
	failure
	mu   sync.Mutex
	keys []string // of the attempts so far
}

func (s *scriptedEdge) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	a := attempt{Do: "succeed"}
	if len(s.keys) < len(s.Attempts) {
		a = s.Attempts[len(s.keys)]
	}
	s.keys = append(s.keys, r.Header.Get(edge.IdempotencyKey))
	s.mu.Unlock()
	w.Header().Set("Content-Type", "application/grpc")
	switch {
	case a.hangs():
		<-r.Context().Done()
		panic(http.ErrAbortHandler)
	case a.Do == "drop":
		panic(http.ErrAbortHandler)
	case a.Do == "page":
		w.Header().Set("Content-Type", "text/html")
		w.WriteHeader(a.Status)
		_, _ = w.Write([]byte("<h1>proxy</h1>"))
	case a.Do == "succeed":
		w.Header().Set("Trailer", "Grpc-Status")
		_, _ = w.Write(make([]byte, 5)) // an empty message
		w.Header().Set("Grpc-Status", "0")
	case a.Do == "fail":
		st, _ := status.New(a.Code, "rejected").WithDetails(&errdetails.ErrorInfo{Reason: "REJECTED", Metadata: a.Details})
		if a.RetryMs > 0 {
			st, _ = st.WithDetails(&errdetails.RetryInfo{RetryDelay: durationpb.New(time.Duration(a.RetryMs) * time.Millisecond)})
		}
		header := metadata.MD{}
		for name, values := range r.Header {
			header.Set(name, values...)
		}
		for name, values := range grpcapi.FailureTrailer(header, st) {
			w.Header()[name] = values
		}
		fallthrough
	default: // a response that consists of trailers
		w.Header().Set("Grpc-Status", fmt.Sprint(int(a.Code)))
	}
}

// The recipe has the results of our own clients, except in the cases listed here, in which it is more cautious.
var cautious = []string{
	// An edge cannot know what became of gRPC's earlier attempts.
	"overload on each attempt", "nothing is submitted on each attempt",
	// gRPC does not retry once a response has begun.
	"a proxy's 404 page, then success",
}

func TestGRPCRecipeAgainstSharedFailures(t *testing.T) {
	lib := tools(t)
	text, err := os.ReadFile("../../pkg/edge/client/testdata/failures.json")
	var table []failure
	if err := errors.Join(err, json.Unmarshal(text, &table)); err != nil {
		t.Fatal(err)
	}
	args := []string{"failures.py"}
	var edges []*scriptedEdge
	for _, row := range table {
		if row.Method != "" { // the recipe is for the application's writes
			continue
		}
		timeout := 60
		if slices.ContainsFunc(row.Attempts, attempt.hangs) {
			timeout = 1
		}
		// gRPC does not read the edge's delay, so it makes an attempt that our clients leave out.
		if last := row.Attempts[len(row.Attempts)-1]; last.RetryMs > 1000 {
			row.Attempts = append(row.Attempts, last)
		}
		edges = append(edges, &scriptedEdge{failure: row})
		server := httptest.NewUnstartedServer(edges[len(edges)-1])
		server.Config.Protocols = new(http.Protocols)
		server.Config.Protocols.SetUnencryptedHTTP2(true)
		server.Start()
		t.Cleanup(server.Close)
		args = append(args, fmt.Sprint(server.Listener.Addr(), ",", row.Key, ",", timeout))
	}
	said := python(t, lib+string(os.PathListSeparator)+recipes, args...)
	outcomes := regexp.MustCompile(`(?m)^outcome (.*)$`).FindAllStringSubmatch(said, -1)
	if len(outcomes) != len(edges) || len(edges) < 30 {
		t.Fatalf("%d outcomes for %d failures", len(outcomes), len(edges))
	}
	for i, e := range edges {
		e.mu.Lock()
		keys := slices.Compact(e.keys)
		e.mu.Unlock()
		if len(keys) != 1 || keys[0] == "" {
			t.Errorf("%s: the attempts have the keys %q", e.Name, keys)
			continue
		}
		want := fmt.Sprint(int(e.Code))
		if e.Unknown || slices.Contains(cautious, e.Name) {
			want = "unknown " + keys[0]
		}
		if e.Committed != "" {
			want = "committed"
		}
		if got := outcomes[i][1]; got != want {
			t.Errorf("%s: the outcome is %q, want %q", e.Name, got, want)
		}
	}
}

func TestGRPCRecipeRetriesLostResponseOfEdge(t *testing.T) {
	lib, app := tools(t), application()
	runner := concerntest.NewRunner(t, concerntest.Config{Concerns: app.Concerns, Functions: app.Services[0].Functions})
	e := edgetest.Start(t, edgetest.Config{Services: app.Services, Runner: runner})
	var attempts atomic.Int32
	e.Inject(func(ctx context.Context, step txn.Step, run edgetest.Next) (*txn.Result, error) {
		_ = grpc.SetHeader(ctx, metadata.Pairs("some", "header")) // as a trace does
		if step.ReadOnly() {
			return nil, txn.Errorf(errcode.FailedPrecondition, "%s", strings.Repeat("語", 2000))
		}
		if n := attempts.Add(1); n != 1 && n != 4 {
			return run(ctx)
		}
		return edgetest.LoseResponse()(ctx, step, run)
	})
	api, files := exportAPI(t)
	out := t.TempDir()
	protoc := []string{"-m", "grpc_tools.protoc", "-I", api, "--python_out=" + out, "--grpc_python_out=" + out}
	python(t, lib, slices.Concat(protoc, files)...)
	python(t, lib+string(os.PathListSeparator)+out, recipes+"/play_grpc.py", e.GRPC().Target())
	if players := len(runner.Instances(rpgv1.PlayerConcern)); attempts.Load() != 4 || players != 2 {
		t.Errorf("%d attempts have created %d players", attempts.Load(), players)
	}
}
