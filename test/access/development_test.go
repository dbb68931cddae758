package access

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	officev1 "github.com/rocketcycle/rocketcycle/test/internal/apps/office/proto/office/v1"
)

// warningLog keeps the warnings of development mode that a platform writes to the log of a test.
type warningLog struct {
	testing.TB
	mu    sync.Mutex
	lines []string
}

func (l *warningLog) Log(args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if line := fmt.Sprint(args...); strings.Contains(line, "only in development mode") {
		l.lines = append(l.lines, line)
	}
	l.TB.Log(args...)
}

func (l *warningLog) take() (lines []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	lines, l.lines = l.lines, nil
	return lines
}

func TestDevelopmentModeWarnsOnceOfWhatProductionRefuses(t *testing.T) {
	t.Parallel()
	app := officeWithRoutes()
	app.Services = append(app.Services, officev1.NewLobby(lobby{}))
	for i, c := range app.Concerns {
		switch c.Name {
		case officev1.BoardConcern:
			app.Concerns[i].Visibility = &rkcyv1.Visibility{Public: true, Anonymous: true}
		case officev1.NoteConcern:
			app.Concerns[i].Visibility = &rkcyv1.Visibility{Public: true, Owner: []string{"owner"}}
		}
	}
	log := &warningLog{TB: t}
	w := &world{Platform: platformtest.Start(log, platformtest.Config{Application: app, Partitions: 1}), t: t, transport: &http.Transport{}}
	t.Cleanup(w.transport.CloseIdleConnections)
	run(w, officev1.ProfileCreate(&officev1.Profile{Id: "key1", Owner: "ann", Tenant: "acme"}))
	nobody := caller{label: "a caller without credentials"}
	ann := caller{label: "a user", token: w.Token(auth.Principal{Name: "ann", Tenant: "acme"})}
	w.owner = ann // it opens the call stream
	ref, keys := &officev1.Ref{Id: "key1"}, []string{"key1"}
	const read, subscribe = edgev1.ReadService_Read_FullMethodName, edgev1.PushService_Subscribe_FullMethodName

	for _, c := range []struct {
		who     caller
		path    string
		request proto.Message
		// warning is a part of the only warning, or empty if there must be none. response is a part of each response.
		warning, response string
	}{
		{who: ann, path: officev1.Office_ShowProfile_FullMethodName, request: ref},
		{who: nobody, path: officev1.Office_ShowProfile_FullMethodName, request: ref, warning: "(rkcy.edge.v1.method).anonymous"},
		{who: nobody, path: officev1.Office_ExportSalary_FullMethodName, request: ref, warning: "(rkcy.edge.v1.method).end_users"},
		{who: nobody, path: officev1.Lobby_Sign_FullMethodName, request: &officev1.Text{}, response: "ID:anonymous"},
		{who: nobody, path: officev1.Lobby_SignByHand_FullMethodName, request: &officev1.Text{}, response: "ID:anonymous"},
		{who: nobody, path: read, request: &edgev1.ReadRequest{Concern: officev1.BoardConcern, Keys: keys}},
		{
			who: nobody, path: read, request: &edgev1.ReadRequest{Concern: officev1.NoteConcern, Keys: keys},
			warning: `concern=note remedy="send a token, or set anonymous`,
		},
		{
			who: nobody, path: read, request: &edgev1.ReadRequest{Concern: officev1.LedgerConcern, Keys: keys},
			warning: `concern=ledger remedy="unless it is for staff`,
		},
		{
			who: nobody, path: subscribe, request: &edgev1.SubscribeRequest{Concern: officev1.ProfileConcern, Key: "key1"},
			warning: `concern=profile remedy="send the token of a user who may see it"`,
		},
	} {
		for _, via := range protocols() {
			if !via.carries(method(c.path)) {
				continue
			}
			sent := &call{method: method(c.path), request: c.request, enough: first}
			if st := w.send(t, via, c.who, sent); st.Err() != nil || c.response != "" && !sent.has(c.response) {
				t.Errorf("%s on %s as %s: %v, %q", c.path, via.name, c.who.label, st.Err(), &sent.received)
			}
		}
		got := log.take()
		if c.warning == "" && len(got) > 0 || c.warning != "" && (len(got) != 1 || !strings.Contains(got[0], c.warning)) {
			t.Errorf("%s as %s: the warnings are %q, want %q", c.path, c.who.label, got, c.warning)
		}
	}

	for audience, want := range map[string]string{
		"staff": "unless it is for staff, set Route.EndUsers", "users": `"send a token, or set Route.Anonymous`, "anyone": "", "public": "",
	} {
		for i := range 2 {
			w.post(t, nobody, "/"+audience+"/create", fmt.Sprint(audience, i), "", http.StatusOK, "created")
		}
		if got := log.take(); want == "" && len(got) > 0 || want != "" && (len(got) != 1 || !strings.Contains(got[0], want)) {
			t.Errorf("the route for %s: the warnings are %q, want %q", audience, got, want)
		}
	}
	w.post(t, nobody, "/anyone/create", "last", "", http.StatusOK, "created by anonymous")
}
