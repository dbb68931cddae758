package access

import (
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/fstest"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	teamv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/team/proto/team/v1"
)

// docs implements teamv1.DocHandler.
type docs struct{}

func (docs) Visibility(c txn.Caller, d *teamv1.Doc) concern.Level {
	if d.GetDraft() && c.Role == teamv1.Role_VIEWER.String() {
		return concern.None
	}
	return concern.Full
}

func (docs) Quote(_ concern.Context, d *teamv1.Doc, _ *teamv1.Ref) (*teamv1.Doc, error) {
	return nil, txn.Errorf(errcode.FailedPrecondition, "it says %s", d.GetText())
}

func (docs) Mail(_ concern.Call, _ *teamv1.Doc, in *teamv1.Ref) (*teamv1.Ref, error) { return in, nil }

// team implements teamv1.TeamHandler. Gather and Follow never check their caller.
type team struct{}

func (team) Gather(tx txn.Tx, in *teamv1.Ref) (*teamv1.Folder, error) {
	doc, _ := teamv1.Docs(tx).Read(teamv1.DocKey{Org: in.GetId(), Name: "plan"}).Get()
	invoice, err := teamv1.Invoices(tx).Read(in.GetId()).Get()
	return &teamv1.Folder{Doc: doc, Invoice: invoice}, err
}

func (team) Follow(runner txn.Runner, in *teamv1.Ref, stream grpc.ServerStreamingServer[teamv1.Folder]) error {
	folder, err := txn.Do(stream.Context(), runner, teamv1.TeamGather(in))
	if err != nil {
		return err
	}
	return stream.Send(folder)
}

func member(org, user string, role teamv1.Role) *teamv1.Member {
	return &teamv1.Member{Id: teamv1.MemberKey{Org: org, User: user}.String(), Role: role}
}

func teamData() []proto.Message {
	return []proto.Message{
		member("acme", "alice", teamv1.Role_ADMIN), member("acme", "eddie", teamv1.Role_EDITOR), member("acme", "bob", teamv1.Role_VIEWER),
		member("evil", "mallory", teamv1.Role_ADMIN), member("solo", "bob", teamv1.Role_ADMIN),
		&teamv1.Doc{Id: "acme/plan", Text: tenantMarker}, &teamv1.Doc{Id: "acme/draft", Text: ownerMarker, Draft: true},
		&teamv1.Doc{Id: "evil/plan"}, &teamv1.Task{Id: "first/acme"}, &teamv1.Invoice{Id: "acme", Org: "acme", Text: ownerMarker},
	}
}

func teamApplication() platform.Application {
	app := platform.Application{
		Name: "team",
		Concerns: append(organizations.Concerns(),
			teamv1.NewOrg(nil), teamv1.NewDoc(docs{}), teamv1.NewTask(nil), teamv1.NewInvoice(nil),
		),
		Functions: []txn.Function{requireAdmin(), createDoc()},
		Services:  []platform.Service{teamv1.NewTeam(team{})},
	}
	sql := "-- +goose Up\n"
	for _, m := range node.Application(app).Mappings() {
		sql += pg.Schema(m)
	}
	app.Migrations = fstest.MapFS{"00001_tables.sql": {Data: []byte(sql)}}
	return app
}

func TestEdgeWithoutItsMembershipsIsRefused(t *testing.T) {
	app := teamApplication()
	_, err := edge.NewServer(edge.Config{}, nil, app.Services...)
	if err == nil || !strings.Contains(err.Error(), "team.v1.Member holds the memberships") {
		t.Errorf("got %v, want the name of the missing Concern", err)
	}
	server, err := edge.NewServer(edge.Config{Concerns: app.Concerns}, nil, app.Services...)
	if err != nil {
		t.Fatal(err)
	}
	server.Close()
}

// startTeam runs the application. Its owner is an admin of acme, and the other user a viewer, who is an admin elsewhere.
// The outsider is the only one whose token claims that tenant.
func startTeam(t *testing.T, cfg platformtest.Config) *world {
	t.Helper()
	app := teamApplication()
	app.Interceptors = cfg.Application.Interceptors
	cfg.Application = app
	w := start(t, cfg, "mallory")
	for i, c := range []*caller{&w.other, &w.outsider, &w.owner} {
		c.Tenant = map[string]string{"mallory": "acme"}[c.Name]
		c.token = w.Token(c.Principal)
		w.callers[1+i] = *c
	}
	w.callers = w.callers[:4] // staff are not restricted
	for _, m := range teamData() {
		switch m := m.(type) {
		case *teamv1.Member:
			run(w, teamv1.MemberCreate(m))
		case *teamv1.Doc:
			run(w, teamv1.DocCreate(m))
		case *teamv1.Invoice:
			run(w, teamv1.InvoiceCreate(m))
		}
	}
	return w
}

// join returns a new admin of acme.
func (w *world) join() caller {
	p := auth.Principal{Name: newKey()}
	run(w, teamv1.MemberCreate(member("acme", p.Name, teamv1.Role_ADMIN)))
	return caller{p, "a new member", w.Token(p), []string{ownerMarker, tenantMarker}}
}

const (
	ofAcme      = `org = "acme"`
	listMethod  = edgev1.ReadService_List_FullMethodName
	liveMethod  = edgev1.PushService_SubscribeList_FullMethodName
	watchMethod = edgev1.PushService_Subscribe_FullMethodName
)

func listOf(concern, filter string) *edgev1.ListRequest {
	return &edgev1.ListRequest{Concern: concern, Filter: filter, Consistency: edgev1.Consistency_CONSISTENCY_LINEARIZABLE}
}

func teamProbes() []probe {
	const denied = codes.PermissionDenied
	acme, both, admins := fixed(&teamv1.Ref{Id: "acme"}), []string{ownerMarker, tenantMarker}, []string{ownerMarker}
	all := []probe{
		{path: listMethod, request: fixed(listOf(teamv1.DocConcern, ofAcme)), shows: both, outsider: denied},
		{path: listMethod, request: fixed(listOf(teamv1.InvoiceConcern, ofAcme)), shows: admins, others: denied},
		{
			path: liveMethod, request: fixed(&edgev1.SubscribeListRequest{Concern: teamv1.DocConcern, Filter: ofAcme}),
			shows: both, outsider: denied, enough: first,
		},
		{
			path: liveMethod, request: fixed(&edgev1.SubscribeListRequest{Concern: teamv1.InvoiceConcern, Filter: ofAcme}),
			shows: admins, others: denied, enough: first,
		},
		{path: teamv1.Team_ReadInvoice_FullMethodName, request: acme, shows: admins, others: codes.NotFound},
		{path: queryMethod, request: fixed(queryOf(teamv1.Team_ReadInvoice_FullMethodName, "acme")), shows: admins, enough: first},
		{path: teamv1.Team_Gather_FullMethodName, request: acme, shows: both},
		{path: teamv1.Team_Follow_FullMethodName, request: acme, shows: both},
		{
			path:    teamv1.Team_CreateDoc_FullMethodName,
			request: func() proto.Message { return &teamv1.Doc{Id: "acme/" + newKey()} }, others: denied,
		},
		{path: teamv1.Team_Invite_FullMethodName, request: fixed(&teamv1.Invitation{Org: "acme"}), others: denied},
	}
	for _, s := range []stored{
		{concern: teamv1.DocConcern, key: "acme/plan", shows: []string{tenantMarker}},
		{concern: teamv1.DocConcern, key: "acme/draft", shows: admins},
		{concern: teamv1.InvoiceConcern, key: "acme", shows: admins},
	} {
		read := &edgev1.ReadRequest{Concern: s.concern, Keys: []string{"evil/plan", s.key}}
		all = append(all, probe{path: edgev1.ReadService_Read_FullMethodName, request: fixed(read), shows: s.shows})
		all = append(all, probe{
			path: watchMethod, request: fixed(&edgev1.SubscribeRequest{Concern: s.concern, Key: s.key}), shows: s.shows, enough: first,
		})
	}
	return all
}

func TestTeam(t *testing.T) {
	w := startTeam(t, platformtest.Config{})
	t.Run("every path", func(t *testing.T) {
		for _, p := range teamProbes() {
			w.try(t, method(p.path), p)
		}
	})
	t.Run("a list is confined to one tenant", func(t *testing.T) { listsAreConfined(t, w) })
	t.Run("a member's name has a URL", func(t *testing.T) { addMemberWithURL(t, w) })
	t.Run("a founder sees the response", func(t *testing.T) {
		if c, st := w.grpc(t, w.other, teamv1.Team_Found_FullMethodName, &teamv1.Org{Name: "Globex"}); !c.has("Globex") {
			t.Errorf("%v, %v; want the organization", c.messages, st.Err())
		}
	})
	t.Run("old idempotency keys keep no rights", func(t *testing.T) { oldKeysKeepNoRights(t, w) })
	t.Run("a removal ends all access", func(t *testing.T) {
		who := w.join()
		gathered, _ := w.grpc(t, who, teamv1.Team_Gather_FullMethodName, &teamv1.Ref{Id: "acme"}, "idempotency-key", "gather")
		ended := w.followEverywhere(t, who)
		run(w, teamv1.MemberDelete(memberKey("acme", who.Name)))
		ended(codes.PermissionDenied)
		who.markers = nil
		w.grpc(t, who, teamv1.Team_Gather_FullMethodName, &teamv1.Ref{Id: "acme"}, "idempotency-key", "gather")
		w.grpc(t, who, adminv1.TransactionService_WaitTransaction_FullMethodName,
			&adminv1.WaitTransactionRequest{Id: gathered.header.Get("rkcy-txn-id")[0]})
		w.wantShutOut(t, who)
	})
	t.Run("another role ends the streams", func(t *testing.T) {
		who := w.join()
		ended := w.followEverywhere(t, who)
		run(w, teamv1.MemberUpdate(member("acme", who.Name, teamv1.Role_VIEWER), "role"))
		ended(codes.Unavailable)
	})
	t.Run("every write of a burst gets its response", func(t *testing.T) { burstIsAnswered(t, w) })
}

// The instances and the memberships are on different workers, and one of those is cut off while a user is removed.
func TestTeamDuringFailover(t *testing.T) {
	w := startTeam(t, platformtest.Config{Processors: 2, ActiveProcessors: 2, Partitions: 2, SessionTimeout: 6 * time.Second})
	for range 8 {
		w.try(t, method(teamv1.Team_CreateDoc_FullMethodName), probe{
			request: func() proto.Message { return &teamv1.Doc{Id: "acme/" + newKey()} }, others: codes.PermissionDenied,
		})
	}
	who := w.join()
	ended := w.followEverywhere(t, who)
	for _, p := range w.Processors {
		p.Freeze()
	}
	c := &call{method: method(listMethod), request: &edgev1.ListRequest{Concern: teamv1.DocConcern, Filter: ofAcme}}
	testkit.Until(t, "a list is unavailable while nobody owns the membership", func() bool {
		return w.send(t, protocols()[0], who, c).Code() == codes.Unavailable
	})
	w.Processors[1].Thaw()
	run(w, teamv1.MemberDelete(memberKey("acme", who.Name)))
	w.Processors[0].Thaw() // it may still have the membership in its cache
	ended(codes.PermissionDenied)
	who.markers = nil
	w.failingOver = true // the thawed processor joins again, and gets partitions back
	w.wantShutOut(t, who)
}

// followEverywhere starts a subscription, a live query and a live list on every protocol. The result waits until all have ended.
func (w *world) followEverywhere(t *testing.T, who caller) (ended func(want codes.Code)) {
	t.Helper()
	var started sync.WaitGroup
	var results []chan *status.Status
	for _, via := range protocols() {
		for path, request := range map[string]proto.Message{
			watchMethod: &edgev1.SubscribeRequest{Concern: teamv1.InvoiceConcern, Key: "acme"},
			liveMethod:  &edgev1.SubscribeListRequest{Concern: teamv1.DocConcern, Filter: ofAcme},
			queryMethod: queryOf(teamv1.Team_ReadInvoice_FullMethodName, "acme"),
		} {
			if !via.carries(method(path)) {
				continue
			}
			started.Add(1)
			ready, result := sync.OnceFunc(started.Done), make(chan *status.Status, 1)
			results = append(results, result)
			go func() {
				defer ready()
				result <- w.send(t, via, who, &call{method: method(path), request: request, enough: func(string) bool {
					ready()
					return false
				}})
			}()
		}
	}
	started.Wait()
	return func(want codes.Code) {
		t.Helper()
		for _, result := range results {
			// A live query may have other tenants, so its client is told to subscribe again.
			if st := <-result; st.Code() != want && st.Code() != codes.Unavailable {
				t.Errorf("a stream has ended with %v; want %v", st.Err(), want)
			}
		}
	}
}

// wantShutOut checks that a user who has just been removed gets nothing, on any path.
func (w *world) wantShutOut(t *testing.T, who caller) {
	t.Helper()
	alone := *w
	alone.callers = []caller{who}
	for _, p := range teamProbes() {
		alone.try(t, method(p.path), p)
	}
}

// burstIsAnswered sends all writes of 50 members at once, while the edge knows none of their memberships.
func burstIsAnswered(t *testing.T, w *world) {
	t.Helper()
	const users, writes = 50, 76
	var joined []caller
	for range users {
		joined = append(joined, w.join())
	}
	var burst errgroup.Group
	for _, who := range joined {
		ctx := metadata.AppendToOutgoingContext(t.Context(), "authorization", "Bearer "+who.token)
		for i := range writes {
			burst.Go(func() error {
				in := &teamv1.Doc{Id: "acme/" + who.Name + strconv.Itoa(i)}
				out, err := teamv1.NewTeamClient(w.Conn()).CreateDoc(ctx, in)
				if err == nil && !proto.Equal(in, out) {
					return fmt.Errorf("the response to %v is %v", in, out)
				}
				// A busy machine may shed a write, or abort it at its deadline.
				if st := status.Convert(err); !outcome.LeavesDoubt(st) && (transient(st) || st.Code() == codes.ResourceExhausted) {
					return nil
				}
				return err
			})
		}
	}
	if err := burst.Wait(); err != nil {
		t.Error(err)
	}
}

func listsAreConfined(t *testing.T, w *world) {
	t.Helper()
	for filter, want := range map[string]codes.Code{
		``:                               codes.InvalidArgument,
		`org = "evil" OR org = "acme"`:   codes.InvalidArgument,
		`NOT org = "evil"`:               codes.InvalidArgument,
		`org = "*"`:                      codes.InvalidArgument,
		`org = "evil" AND org = "acme"`:  codes.OK,
		`org = "evil" AND name = "plan"`: codes.OK,
	} {
		if _, st := w.grpc(t, w.outsider, listMethod, listOf(teamv1.DocConcern, filter)); st.Code() != want {
			t.Errorf("%s: %v; want %v", filter, st.Err(), want)
		}
	}
	const own = `user = "bob"`
	for path, request := range map[string]proto.Message{
		listMethod: listOf(teamv1.MemberConcern, own),
		liveMethod: &edgev1.SubscribeListRequest{Concern: teamv1.MemberConcern, Filter: own},
	} {
		c, st := w.grpc(t, w.other, path, request)
		if got := strings.Join(c.messages, ""); !c.has("acme/bob") || !c.has("solo/bob") || c.has("alice") {
			t.Errorf("%s of a user's own memberships: %s, %v", path, got, st.Err())
		}
		if _, st := w.grpc(t, w.outsider, path, request); st.Code() != codes.InvalidArgument {
			t.Errorf("%s of another user's memberships: %v; want INVALID_ARGUMENT", path, st.Err())
		}
	}
}
