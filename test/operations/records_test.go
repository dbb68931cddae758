package operations

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// WatchRecords is a long-lived stream. It is available over WebSocket and as JSON lines over HTTP,
// and ends with RECONNECT when the edge stops.
func TestWatchRecordsOverWebSocketAndHTTP(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	p := w.Start(node.AllRoles())
	w.CreateCharacters(p)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	since := time.Now().Add(-time.Hour).UnixMilli()
	query := url.Values{"since_ms": {fmt.Sprint(since)}, "kinds": {"storage"}, "concern": {"character"}}

	//nolint:bodyclose // websocket.Dial closes the response body
	ws, _, err := websocket.Dial(ctx, p.HTTP+edge.SocketPath,
		&websocket.DialOptions{Subprotocols: []string{frame.SubprotocolJSON}})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = ws.CloseNow() }()
	ask := func(id string, once bool) {
		t.Helper()
		if err := ws.Write(ctx, websocket.MessageText,
			fmt.Appendf(nil, `{"requests":[{"request_id":%q,"method":"rkcy.admin.v1.PlatformService/WatchRecords",`+
				`"body":{"since_ms":"%d","kinds":["storage"],"concern":"character","once":%v}}]}`, id, since, once)); err != nil {
			t.Fatal(err)
		}
	}
	type told struct{ Key, Text string }
	type item struct {
		RequestID string `json:"request_id"`
		Body      told
		Error     *struct {
			Code    int
			Details []struct{ Reason string }
		}
	}
	type serverFrame struct{ Part, Response *item }
	next := func() (f serverFrame) {
		t.Helper()
		_, raw, err := ws.Read(ctx)
		var all struct{ Parts, Responses []*item }
		if err == nil {
			err = json.Unmarshal(raw, &all)
		}
		if err != nil || len(all.Parts)+len(all.Responses) != 1 {
			t.Fatalf("%v: %s", err, raw)
		}
		if len(all.Parts) == 1 {
			return serverFrame{Part: all.Parts[0]}
		}
		return serverFrame{Response: all.Responses[0]}
	}
	// Expect the characters, and the player that their transactions also changed.
	check := func(keys []string) {
		t.Helper()
		slices.Sort(keys)
		if keys = slices.Compact(keys); !slices.Equal(keys, []string{"c1", "c2", "p"}) {
			t.Errorf("keys %q", keys)
		}
	}
	awaitChanges(t, p.Operator(t), "character", "c2", 1)
	ask("1", true)
	var keys []string
	for {
		f := next()
		if f.Response != nil {
			if f.Response.Error != nil || f.Response.RequestID != "1" {
				t.Errorf("%+v", f.Response)
			}
			break
		}
		keys = append(keys, f.Part.Body.Key)
	}
	check(keys)

	line := func(query url.Values) (lines *bufio.Reader, end func()) {
		t.Helper()
		r, err := http.NewRequestWithContext(ctx, http.MethodGet, p.HTTP+"/v1/platform/records:watch?"+query.Encode(), nil)
		if err != nil {
			t.Fatal(err)
		}
		res, err := http.DefaultClient.Do(r) //nolint:bodyclose // end closes the body
		if err != nil || res.StatusCode != http.StatusOK {
			t.Fatalf("%v, %v", res, err)
		}
		return bufio.NewReader(res.Body), func() { _ = res.Body.Close() }
	}
	once := url.Values{"once": {"true"}}
	for name, values := range query {
		once[name] = values
	}
	lines, end := line(once)
	keys = nil
	for {
		text, err := lines.ReadString('\n')
		if err != nil {
			break
		}
		var l struct{ Result *told }
		if err := json.Unmarshal([]byte(text), &l); err != nil || l.Result == nil {
			t.Fatalf("%v: %s", err, text)
		}
		keys = append(keys, l.Result.Key)
	}
	end()
	check(keys)

	// Live streams deliver new records, and report when the edge stops.
	ask("2", false)
	live, end := line(query)
	defer end()
	nextLine := func() string {
		t.Helper()
		text, err := live.ReadString('\n')
		if err != nil {
			t.Fatal(err)
		}
		return text
	}
	if _, err := p.FundCharacter(ctx, rpgtest.Fund(1)); err != nil {
		t.Fatal(err)
	}
	for f := next(); f.Response != nil || f.Part.Body != (told{"c1", "version 2"}); f = next() {
		if f.Response != nil {
			t.Fatalf("it ended: %+v", f.Response)
		}
	}
	for text := nextLine(); !strings.Contains(text, `"key":"c1","text":"version 2"`); text = nextLine() {
		if !strings.Contains(text, `"result"`) {
			t.Fatal(text)
		}
	}
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		p.Stop()
	}()
	f := next()
	for ; f.Response == nil; f = next() {
	}
	if f.Response.Error == nil || len(f.Response.Error.Details) == 0 || f.Response.Error.Details[0].Reason != errreason.Reconnect {
		t.Errorf("%+v", f.Response)
	}
	text := nextLine()
	for strings.Contains(text, `"result"`) {
		text = nextLine()
	}
	if !strings.Contains(text, errreason.Reconnect) {
		t.Errorf("the end is %s", text)
	}
	<-stopped
}
