package access

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/dynamicpb"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint/failpointtest"
	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	officev1 "github.com/rocketcycle/rocketcycle/test/internal/apps/office/proto/office/v1"
	teamv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/team/proto/team/v1"
)

var (
	historySeed  = flag.Uint64("history.seed", 1, "the seed of TestOneHistoryHasTheSameAnswersEverywhere")
	historySteps = flag.Int("history.steps", 60, "its number of steps")
)

// variant is a configuration on which no answer may depend.
type variant struct{ leases, sharing, interceptor bool }

// transports lists the ways to make a unary call.
var transports = []string{"gRPC", "call stream", "HTTP", "WebSocket", "Connect", "gRPC-Web"}

// people lists the callers of a history. The end users' roles change as it goes on.
var people = []auth.Principal{
	{Name: "alice"}, {Name: "bob"}, {Name: "eddie"}, {Name: "mallory"}, {Name: "backend", Role: auth.Submitter},
}

// The edge has shortcuts for some calls and some transports. This test runs one random history through every transport, with
// each shortcut on and off, and compares all answers. It is not parallel, because its failpoint affects the whole process.
func TestOneHistoryHasTheSameAnswersEverywhere(t *testing.T) {
	var reference []string
	for _, v := range []variant{{}, {leases: true}, {interceptor: true}, {leases: true, interceptor: true}} {
		t.Run(fmt.Sprintf("leases=%v,interceptor=%v", v.leases, v.interceptor), func(t *testing.T) {
			defer failpointtest.Reset()
			e := startVariant(t, v)
			for _, v.sharing = range []bool{true, false} {
				if !v.sharing {
					failpointtest.Disable(failpoint.SharedRuns)
				}
				e.leased.Store(0)
				e.shared.Store(0)
				for _, transport := range transports {
					answers := e.play(t, transport)
					if reference == nil {
						reference = answers
						checkVariety(t, strings.Join(answers, "\n"))
					}
					for i := range min(len(answers), len(reference)) {
						if answers[i] != reference[i] {
							t.Fatalf("%+v on %s differs from the first run:\n got: %s\nwant: %s",
								v, transport, answers[i], reference[i])
						}
					}
				}
				if leased, shared := e.leased.Load(), e.shared.Load(); leased > 0 != v.leases || shared > 0 != v.sharing {
					t.Errorf("%+v: %d reads were leased, and %d have shared a run", v, leased, shared)
				}
			}
		})
	}
}

// checkVariety fails if a history has become so dull that it would miss differences.
func checkVariety(t *testing.T, answers string) {
	t.Helper()
	t.Log(answers)
	for _, want := range []string{
		"replayed=[true]", "not modified", "hashed=true", "PermissionDenied", "NotFound", "live: {", ownerMarker,
	} {
		if *historySeed == 1 && !strings.Contains(answers, want) {
			t.Errorf("no answer has %q", want)
		}
	}
}

// variantEdge is a running platform with the office and the team.
type variantEdge struct {
	*platformtest.Platform
	// conns has a connection for each of people, by transport.
	conns map[string][]grpc.ClientConnInterface
	// leased and shared count the reads that have had no transaction, or that of another read.
	leased, shared atomic.Int32
	ids            sync.Map
}

func startVariant(t *testing.T, v variant) *variantEdge {
	t.Helper()
	app, other := teamApplication(), officeApplication()
	app.Concerns = append(app.Concerns, officev1.NewNote(nil), officev1.NewProfile(profiles{}), officev1.NewLedger(nil))
	app.Concerns = append(app.Concerns, officev1.NewBoard(nil))
	app.ConfigConcerns, app.Services, app.Migrations = other.ConfigConcerns, append(app.Services, other.Services...), nil
	app.PlatformFile = fmt.Appendf(nil, `{name: team, environment: test, kafka: {bootstrap: "unused:9092"},
  storage: {targets: [{name: main, dsn: "postgres://unused/team"}]}, edge: {leased_reads: %v}}`, v.leases)
	if v.interceptor {
		app.Interceptors = append(app.Interceptors,
			func(ctx context.Context, in any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
				return next(ctx, in)
			})
	}
	e := &variantEdge{conns: map[string][]grpc.ClientConnInterface{}}
	e.Platform = platformtest.Start(t, platformtest.Config{
		Application: app, Partitions: 1, RequireCredentials: true, SessionTimeout: time.Minute,
	})
	for _, who := range people {
		c := e.Clients().As(e.Token(who))
		for i, conn := range []grpc.ClientConnInterface{
			c.GRPC(), edgetest.Client(t, client.Config{}, c), c.HTTP(), c.WebSocket(), c.Connect(), c.GRPCWeb(),
		} {
			e.conns[transports[i]] = append(e.conns[transports[i]], conn)
		}
	}
	return e
}

// history is one run of the random history. Its keys contain a name of its own, so that runs can share a platform.
type history struct {
	*variantEdge
	t         *testing.T
	rand      *rand.Rand
	name      string
	transport string
	answers   []string
}

// play runs the history on one transport, and returns a line for each answer.
func (e *variantEdge) play(t *testing.T, transport string) []string {
	h := &history{variantEdge: e, t: t, rand: rand.New(rand.NewPCG(*historySeed, 0)), transport: transport}
	h.name = "run" + strings.ReplaceAll(newKey(), "-", "")
	profile, note := newProfile(h.name), newNote(h.name+"a")
	profile.Tenant, note.Tenant = h.name, h.name
	h.store(officev1.ProfileCreate(profile).Step)
	h.store(teamv1.InvoiceCreate(&teamv1.Invoice{Id: h.name, Org: h.name, Text: ownerMarker}).Step)
	h.store(teamv1.MemberCreate(member(h.name, "alice", teamv1.Role_ADMIN)).Step)
	h.store(teamv1.MemberCreate(member(h.name, "bob", teamv1.Role_VIEWER)).Step)
	h.store(officev1.NoteCreate(note).Step)
	var writes []historyCall
	for range *historySteps {
		switch n := h.rand.IntN(10); {
		case n < 3:
			writes = append(writes, h.randomWrite())
			h.run(writes[len(writes)-1])
			if n == 0 { // the response was lost
				h.run(writes[len(writes)-1])
			}
		case n == 3 && len(writes) > 0: // a retry, sometimes with another request
			retry := pick(h, writes[max(len(writes)-3, 0):]...)
			if h.rand.IntN(4) == 0 {
				retry.request = &officev1.Ref{Id: h.name + "other"}
				retry.path = officev1.Office_DeleteNote_FullMethodName
			}
			h.run(retry)
		case n == 4: // a member joins, gets another role, or leaves
			user := pick(h, "bob", "eddie")
			h.store(officev1.NoteCreate(note).Step) // unless it still exists
			h.store(teamv1.MemberDelete(teamv1.MemberKey{Org: h.name, User: user}).Step)
			if role := h.rand.IntN(4); role <= int(teamv1.Role_ADMIN) {
				h.store(teamv1.MemberCreate(member(h.name, user, teamv1.Role(role))).Step)
			}
		case n == 5:
			h.watch(h.randomRead())
		case n == 6: // everybody asks at once, so that runs are shared
			read, crowd := h.randomRead(), make([]historyCall, 2*len(people))
			for i := range crowd {
				crowd[i] = historyCall{who: i % len(people), path: read.path, request: read.request}
			}
			h.run(crowd...)
		default:
			h.run(h.randomRead())
		}
	}
	return h.answers
}

func pick[T any](h *history, from ...T) T { return from[h.rand.IntN(len(from))] }

// store runs a step with the rights of staff. It does not matter whether the instance exists.
func (h *history) store(step txn.Step) {
	if _, err := h.Run(h.t.Context(), step); err != nil && txn.CodeOf(err) != errcode.NotFound &&
		txn.CodeOf(err) != errcode.AlreadyExists {
		h.t.Fatalf("%v: %v", step, err)
	}
}

// historyCall is a unary call by one of people.
type historyCall struct {
	who     int
	path    string
	request proto.Message
	headers []string
}

// randomCall returns a call without a method. It often has a precondition, which may be malformed.
func (h *history) randomCall() historyCall {
	c := historyCall{who: pick(h, 0, 0, 0, 0, 0, 1, 1, 2, 3, 4)}
	if h.rand.IntN(4) == 0 {
		c.headers = []string{pick(h, "if-match", "if-none-match"), pick(h, `"1"`, `"2"`, `"1", "2", "3"`, "*", "*", `W/"1"`, "1")}
	}
	if h.rand.IntN(10) == 0 {
		c.headers = append(c.headers, "prefer", pick(h, "wait=20", "wait=20", "wait=soon"))
	}
	return c
}

func (h *history) randomWrite() historyCall {
	c, id, text := h.randomCall(), h.name+pick(h, "a", "a", "b"), fmt.Sprint("text", h.rand.IntN(3))
	c.headers = append(c.headers, "idempotency-key", fmt.Sprint(h.name, "-", len(h.answers)))
	switch h.rand.IntN(8) {
	case 0, 1:
		c.path, c.request = officev1.Office_CreateNote_FullMethodName, &officev1.Note{Id: id, Owner: "alice", Tenant: h.name, Text: text}
	case 2, 3, 4:
		mask := &fieldmaskpb.FieldMask{Paths: []string{pick(h, "text", "text", "text", "owner")}}
		c.path = officev1.Office_UpdateNote_FullMethodName
		c.request = &officev1.UpdateNoteRequest{Note: &officev1.Note{Id: pick(h, id, id, id, ""), Text: text}, UpdateMask: mask}
	case 5:
		c.path, c.request = officev1.Office_DeleteNote_FullMethodName, &officev1.Ref{Id: id}
	case 6:
		c.path, c.request = officev1.Office_Negotiate_FullMethodName, &officev1.Ref{Id: h.name}
	default:
		c.path = teamv1.Team_CreateDoc_FullMethodName
		c.request = &teamv1.Doc{Id: h.name + "/" + text, Text: text, Draft: h.rand.IntN(2) == 0}
	}
	return c
}

func (h *history) randomRead() historyCall {
	c, id := h.randomCall(), h.name+pick(h, "", "", "", "", "", "", "", "missing")
	switch h.rand.IntN(7) {
	case 0:
		c.path, c.request = teamv1.Team_ReadInvoice_FullMethodName, &teamv1.Ref{Id: id}
		c.headers = []string{"if-none-match", "*"}
	case 1:
		c.path, c.request = officev1.Office_ReadNote_FullMethodName, &officev1.Ref{Id: h.name + pick(h, "a", "a", "b")}
	case 2:
		c.path, c.request = teamv1.Team_ReadInvoice_FullMethodName, &teamv1.Ref{Id: id}
	case 3, 4:
		c.path, c.request = teamv1.Team_Board_FullMethodName, &teamv1.Ref{Id: id + pick(h, "", "", ":name")}
	case 5:
		c.path, c.request = officev1.Office_ShowProfile_FullMethodName, &officev1.Ref{Id: id}
	default:
		c.path = pick(h, officev1.Office_ReadSalary_FullMethodName, officev1.Office_IsPaid_FullMethodName)
		c.request = &officev1.Ref{Id: id}
	}
	return c
}

// run makes calls concurrently, and records their answers in the order of the arguments.
func (h *history) run(calls ...historyCall) {
	answers := make([]string, len(calls))
	var group sync.WaitGroup
	for i, c := range calls {
		group.Go(func() { answers[i] = h.invoke(c) })
	}
	group.Wait()
	for i, c := range calls {
		h.record(c, answers[i])
	}
}

var transactionID = regexp.MustCompile(` txn_id=\S+`)

// invoke makes a call, and describes everything in its answer that a client may rely on.
func (h *history) invoke(c historyCall) string {
	var header metadata.MD
	out := dynamicpb.NewMessage(method(c.path).Output())
	ctx := metadata.AppendToOutgoingContext(h.t.Context(), c.headers...)
	err := h.conns[h.transport][c.who].Invoke(ctx, c.path, c.request, out, grpc.Header(&header))
	read := httprule.IsReadOnly(method(c.path))
	if err != nil {
		st := status.Convert(err)
		// HTTP says this with a status that has no body.
		if strings.HasPrefix(st.Message(), "HTTP 304") || strings.Contains(describeStatus(st), "NOT_MODIFIED") {
			return "not modified"
		}
		if read { // a direct read has no transaction
			return transactionID.ReplaceAllString(describeStatus(st), "")
		}
		return describeStatus(st)
	}
	ids := header.Get(edge.TxnIDKey)
	if len(ids) == 0 {
		h.leased.Add(1)
	} else if _, seen := h.ids.LoadOrStore(ids[0], true); seen && read {
		h.shared.Add(1)
	}
	// The rest of a read's tag is a hash of the response, which contains the name of the run.
	version, _, hashed := strings.Cut(strings.Join(header.Get("etag"), ","), "-")
	return fmt.Sprintf("{%s} version=%s hashed=%v id=%v replayed=%v applied=%v", prototext.MarshalOptions{}.Format(out),
		version, hashed, read || len(ids) == 1, header.Get("idempotent-replayed"), header.Get("preference-applied"))
}

// watch records the first event of a read as a live query.
func (h *history) watch(c historyCall) {
	c.headers = nil
	ctx, cancel := context.WithCancel(h.t.Context())
	defer cancel()
	conn := h.conns[h.transport][c.who]
	if h.transport == "HTTP" || h.transport == "WebSocket" { // their test clients cannot stream
		conn = h.conns["gRPC"][c.who]
	}
	id := c.request.(interface{ GetId() string }).GetId()
	stream, err := edgev1.NewPushServiceClient(conn).SubscribeQuery(ctx, queryOf(c.path, id))
	var event *edgev1.QueryEvent
	if err == nil {
		event, err = liveQuery{h.t, stream}.next()
	}
	switch response, _ := event.GetResponse().UnmarshalNew(); {
	case err != nil:
		h.record(c, "live: ended with "+describeStatus(status.Convert(err)))
	case response == nil:
		h.record(c, "live: "+describeStatus(status.FromProto(event.GetError())))
	default:
		h.record(c, "live: {"+prototext.MarshalOptions{}.Format(response)+"}")
	}
}

func describeStatus(st *status.Status) string {
	text := fmt.Sprintf("%v %q", st.Code(), st.Message())
	for _, detail := range st.Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok {
			text += " " + info.GetReason()
			for _, key := range slices.Sorted(maps.Keys(info.GetMetadata())) {
				text += " " + key + "=" + info.GetMetadata()[key]
			}
		}
	}
	return text
}

func (h *history) record(c historyCall, answer string) {
	line := fmt.Sprintf("%d: %s calls %s {%v} %q: %s", len(h.answers), people[c.who].Name, c.path, c.request, c.headers, answer)
	h.answers = append(h.answers, incidental.ReplaceAllString(strings.ReplaceAll(line, h.name, "RUN"), "ID"))
}
