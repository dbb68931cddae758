package guide

import (
	"bufio"
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/examples/recipes"
	pb "github.com/rocketcycle/rocketcycle/examples/recipes/proto/inbox/v1"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

func TestGuestGetsEventsUntilSessionEnds(t *testing.T) {
	p := platformtest.Start(t, platformtest.Config{RequireCredentials: true, Application: platform.Application{
		Name: "inbox", Concerns: []platform.Concern{pb.NewSession(nil), pb.NewInbox(nil)},
		Services: []platform.Service{recipes.InboxService()},
	}})
	send := func(method, path string, cookies ...*http.Cookie) *http.Response {
		request := must(http.NewRequestWithContext(t.Context(), method, p.HTTP()+path, nil))
		request.Header.Set("Accept", "text/event-stream")
		for _, c := range cookies {
			request.AddCookie(c)
		}
		return must(http.DefaultClient.Do(request))
	}
	joined := send(http.MethodPost, "/api/guests")
	defer joined.Body.Close()
	var guest struct{ User string }
	if err := json.NewDecoder(joined.Body).Decode(&guest); err != nil || joined.StatusCode != http.StatusAccepted {
		t.Fatal(joined.Status, err)
	}

	stream := send(http.MethodGet, "/api/notifications", joined.Cookies()...)
	defer stream.Body.Close()
	lines := bufio.NewScanner(stream.Body)
	expect := func(want string) {
		t.Helper()
		for lines.Scan() && (lines.Text() == "" || lines.Text() == ":") {
			continue
		}
		if !strings.HasPrefix(lines.Text(), want) {
			t.Fatalf("%s: got %q, want %s", stream.Status, lines.Text(), want)
		}
	}
	expect(`data: {"unread":0}`)
	must(txn.Do(t.Context(), p, pb.InboxCreate(&pb.Inbox{Id: "guest|" + guest.User, Unread: 2})))
	expect(`data: {"unread":2}`)

	for key := range p.Committed(pb.SessionConcern) {
		must(txn.Do(t.Context(), p, pb.SessionDelete(key)))
	}
	revoked := send(http.MethodGet, "/api/notifications", joined.Cookies()...)
	defer revoked.Body.Close()
	if revoked.StatusCode != http.StatusUnauthorized {
		t.Errorf("a deleted session got %s", revoked.Status)
	}
	expect("event: error")
}
