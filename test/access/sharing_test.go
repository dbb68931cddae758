package access

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	teamv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/team/proto/team/v1"
)

// boardRuns has an *atomic.Int64 for each request of Board whose complete runs a test counts.
var boardRuns sync.Map

// Board checks the caller's role in both ways. The request is an organization, and after a colon any option.
func (team) Board(tx txn.Tx, in *teamv1.Ref) (*teamv1.Folder, error) {
	org, option, _ := strings.Cut(in.GetId(), ":")
	if option == "unchecked" { // all callers share the run, and only the edge's masking tells them apart
		return team{}.Gather(tx, &teamv1.Ref{Id: org})
	}
	if err := teamv1.Members(tx).RequireRole(org); err != nil {
		return nil, err
	}
	members, err := teamv1.Members(tx).OfOrg(org).List()
	if err != nil {
		return nil, err
	}
	tasks, err := teamv1.Tasks(tx).AsCaller().OfOrg(org).Count().Get()
	if err != nil || len(members) == 0 {
		return nil, err
	}
	forAdmins, _ := teamv1.Invoices(tx).AsCaller().Read(org).Get()
	board := &teamv1.Folder{Summary: fmt.Sprint(tasks, " tasks ", tenantMarker, forAdmins.GetText())}
	switch option {
	case "name":
		board.Summary += tx.Caller().Name
	case "dice":
		board.Summary += fmt.Sprint(tx.Rand().Uint64())
	}
	if runs, counted := boardRuns.Load(in.GetId()); counted {
		runs.(*atomic.Int64).Add(1)
	}
	return board, nil
}

func countBoardRuns(t *testing.T, request string) *atomic.Int64 {
	runs := new(atomic.Int64)
	boardRuns.Store(request, runs)
	t.Cleanup(func() { boardRuns.Delete(request) })
	return runs
}

// joinAs returns new members of acme with the given role.
func (w *world) joinAs(role teamv1.Role, n int) (members []caller) {
	for range n {
		p := auth.Principal{Name: newKey()}
		run(w, teamv1.MemberCreate(member("acme", p.Name, role)))
		c := caller{p, "a new " + role.String(), w.Token(p), []string{tenantMarker}}
		if role == teamv1.Role_ADMIN {
			c.markers = append(c.markers, ownerMarker)
		}
		members = append(members, c)
	}
	return members
}

func boardCall(request string) *call {
	return &call{method: method(teamv1.Team_Board_FullMethodName), request: &teamv1.Ref{Id: request}, enough: first}
}

func summaryFor(who caller, tasks int) string {
	summary := fmt.Sprint(tasks, " tasks ", tenantMarker)
	if who.sees(ownerMarker) {
		summary += ownerMarker
	}
	return summary
}

func TestMembersWithTheSameRoleShareLiveQuery(t *testing.T) {
	w := startTeam(t, platformtest.Config{})
	const request = "acme:live"
	runs := countBoardRuns(t, request)
	members := append(w.joinAs(teamv1.Role_VIEWER, 10), w.joinAs(teamv1.Role_ADMIN, 2)...)
	var boards []liveQuery
	for _, who := range members {
		boards = append(boards, w.subscribe(t, who, teamv1.Team_Board_FullMethodName, request))
	}
	outsider := w.subscribe(t, w.outsider, teamv1.Team_Board_FullMethodName, request)
	tasks := 0
	wantAll := func() {
		t.Helper()
		for i, board := range boards {
			board.want(&teamv1.Folder{Summary: summaryFor(members[i], tasks)})
		}
	}
	change := func() {
		t.Helper()
		tasks++
		run(w, teamv1.TaskCreate(&teamv1.Task{Id: newKey() + "/acme"}))
		wantAll()
	}
	wantAll()
	outsider.wantFailure(codes.PermissionDenied)
	change() // by its end, the feeds have started, and the queries have merged

	w.Idle()
	before := runs.Load()
	const changes = 5
	for range changes {
		change()
	}
	// The setup can have left one run of each query to come.
	if got := runs.Load() - before; got < 2*changes || got > 2*changes+2 {
		t.Errorf("%d changes have caused %d runs, want one for each of the two roles", changes, got)
	}

	// A member who is removed, and an admin who is demoted, get nothing that is committed later from the run of their former peers.
	removed, demoted := boards[0], boards[len(boards)-1]
	run(w, teamv1.MemberDelete(teamv1.MemberKey{Org: "acme", User: members[0].Name}))
	run(w, teamv1.MemberUpdate(member("acme", members[len(members)-1].Name, teamv1.Role_VIEWER), "role"))
	members, boards = members[1:len(members)-1], boards[1:len(boards)-1]
	change()
	for board, forbidden := range map[liveQuery]string{removed: tenantMarker, demoted: ownerMarker} {
		for {
			event, err := board.next()
			if strings.Contains(string(event.GetResponse().GetValue()), forbidden) {
				t.Errorf("got %v after the membership had changed", event)
			}
			if err != nil {
				break
			}
		}
	}
}

func TestConcurrentCallersGetOnlyTheirOwnBoards(t *testing.T) {
	// With an interceptor, each call takes the path of a hand-written method.
	intercepted := platform.Application{Interceptors: []grpc.UnaryServerInterceptor{
		func(ctx context.Context, in any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
			return next(ctx, in)
		},
	}}
	for name, cfg := range map[string]platformtest.Config{
		"fast path, one worker": {},
		"handlers, two workers": {Application: intercepted, Processors: 2, ActiveProcessors: 2, Partitions: 2},
	} {
		t.Run(name, func(t *testing.T) {
			w := startTeam(t, cfg)
			callers := append(w.joinAs(teamv1.Role_VIEWER, 12), w.joinAs(teamv1.Role_ADMIN, 6)...)
			for range 6 {
				p := auth.Principal{Name: newKey(), Tenant: "acme"}
				callers = append(callers, caller{p, "an outsider", w.Token(p), nil})
			}
			// askAll returns the response for each member. w.send checks the markers in all of them.
			askAll := func(request string) map[string]string {
				var mu sync.Mutex
				var wg sync.WaitGroup
				responses := map[string]string{}
				for i, who := range callers {
					wg.Go(func() {
						c := boardCall(request)
						st := w.send(t, protocols()[i%len(protocols())], who, c)
						switch isMember := who.sees(tenantMarker); {
						case !isMember && st.Code() != codes.PermissionDenied, isMember && !c.has(summaryFor(who, 0)):
							t.Errorf("%s got %v: %q", who.label, st, &c.received)
						case isMember:
							mu.Lock()
							defer mu.Unlock()
							_, after, _ := strings.Cut(c.received.String(), summaryFor(who, 0))
							responses[who.Name] = after
						}
					})
				}
				wg.Wait()
				return responses
			}
			request := "acme:" + newKey()
			runs := countBoardRuns(t, request)
			testkit.Eventually(t, "calls to share a run", func() error {
				before := runs.Load()
				if served := len(askAll(request)); runs.Load()-before >= int64(served) {
					return fmt.Errorf("%d calls have needed %d runs", served, runs.Load()-before)
				}
				return nil
			})
			for name, response := range askAll("acme:name") {
				if !strings.HasPrefix(response, name) {
					t.Errorf("%s got the board of %.40q", name, response)
				}
			}
			for range 5 {
				var wg sync.WaitGroup
				for i, who := range callers {
					wg.Go(func() {
						c := boardCall("acme:unchecked")
						st := w.send(t, protocols()[i%len(protocols())], who, c)
						if st.Err() != nil || who.sees(tenantMarker) && !c.has(who.markers[len(who.markers)-1]) {
							t.Errorf("%s got %v: %q", who.label, st, &c.received)
						}
					})
				}
				wg.Wait()
			}
			throws := map[string]bool{}
			for _, response := range askAll("acme:dice") {
				if throws[response[:12]] {
					t.Errorf("two callers have thrown %s", response[:12])
				}
				throws[response[:12]] = true
			}
		})
	}
}
