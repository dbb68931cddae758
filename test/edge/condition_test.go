package edge

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc/codes"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// reply holds the status and headers of an HTTP response.
type reply struct {
	StatusCode int
	Header     http.Header
}

// send sends a request over HTTP with headers.
func send(p *rpgtest.Node, t *testing.T, method, path, body string, headers ...string) (reply, string) {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), method, p.HTTP+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	for i := 0; i+1 < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return reply{resp.StatusCode, resp.Header}, string(text)
}

// When several clients read the same version and then write with If-Match, only one write succeeds,
// whichever edges they use. No update is lost.
func TestIfMatch(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	one := w.Start(node.AllRoles())
	w.CreateCharacters(one)
	two := w.Start(node.Roles{Edge: true})
	const writers, each = 6, 8
	var won, lost atomic.Int64
	var all sync.WaitGroup
	for i := range writers {
		p := []*rpgtest.Node{one, two}[i%2]
		all.Go(func() {
			for range each {
				resp, body := send(p, t, http.MethodGet, "/v1/characters/c1", "")
				var seen struct{ Currency struct{ Gold string } }
				if err := json.Unmarshal([]byte(body), &seen); err != nil || resp.StatusCode != http.StatusOK {
					t.Errorf("%d %s %v", resp.StatusCode, body, err)
					return
				}
				var gold int64
				_, _ = fmt.Sscan(seen.Currency.Gold, &gold)
				// Compute the new value on the client.
				resp, body = send(p, t, http.MethodPatch, "/v1/characters/c1", fmt.Sprintf(`{"currency":{"gold":%d}}`, gold+1),
					"If-Match", resp.Header.Get("ETag"))
				switch resp.StatusCode {
				case http.StatusOK:
					won.Add(1)
				case http.StatusPreconditionFailed:
					lost.Add(1)
				default:
					t.Errorf("%d %s", resp.StatusCode, body)
				}
			}
		})
	}
	all.Wait()
	if won.Load() == 0 || lost.Load() == 0 {
		t.Errorf("%d won, %d lost: the writers did not conflict", won.Load(), lost.Load())
	}
	w.WantGold(two, 100+won.Load(), 100)

	// If-Match is also enforced when its instance is not the first one that the transaction visits.
	resp, _ := send(two, t, http.MethodGet, "/v1/characters/c1", "")
	tag := resp.Header.Get("ETag")
	if _, err := one.CreatePlayer(t.Context(), &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "q", Username: "bert"}}); err != nil {
		t.Fatal(err)
	}
	move := `{"player_id":"q"}`
	if resp, body := send(two, t, http.MethodPatch, "/v1/characters/c1", move, "If-Match", tag); resp.StatusCode != http.StatusOK {
		t.Errorf("%d %s", resp.StatusCode, body)
	}
	if resp, body := send(two, t, http.MethodPatch, "/v1/characters/c1", `{"player_id":"p"}`,
		"If-Match", tag); resp.StatusCode != http.StatusPreconditionFailed ||
		!strings.Contains(body, `"version"`) {
		t.Errorf("%d %s", resp.StatusCode, body)
	}
	if got, err := one.ReadCharacter(t.Context(), &rpgv1.ReadCharacterRequest{Id: "c1"}); err != nil || got.GetPlayerId() != "q" {
		t.Errorf("%v, %v", got, err)
	}
	resp, body := send(one, t, http.MethodPost, "/v1/characters", `{"id":"c1","player_id":"p"}`, "If-None-Match", "*")
	if resp.StatusCode != http.StatusPreconditionFailed {
		t.Errorf("%d %s", resp.StatusCode, body)
	}

	// A player's ETag changes when its characters change, because they are part of the response.
	resp, _ = send(one, t, http.MethodGet, "/v1/players/p", "")
	player := resp.Header.Get("ETag")
	if resp, _ := send(two, t, http.MethodGet, "/v1/players/p", "", "If-None-Match", player); resp.StatusCode != http.StatusNotModified {
		t.Errorf("%d", resp.StatusCode)
	}
	_, err := one.FundCharacter(t.Context(), rpgtest.Fund(1))
	rpgtest.WantCode(t, err, codes.OK)
	if resp, body := send(one, t, http.MethodDelete, "/v1/characters/c2", ""); resp.StatusCode != http.StatusOK {
		t.Fatalf("%d %s", resp.StatusCode, body)
	}
	if resp, body := send(two, t, http.MethodGet, "/v1/players/p", "",
		"If-None-Match", player); resp.StatusCode != http.StatusOK || strings.Contains(body, "c2") {
		t.Errorf("%d %s", resp.StatusCode, body)
	}
}

// An asynchronous client can fetch the outcome from the returned location, at any edge.
func TestRespondAsync(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	one := w.Start(node.AllRoles())
	w.CreateCharacters(one)
	two := w.Start(node.Roles{Edge: true})
	fund := func(gold string, key string) string {
		t.Helper()
		resp, body := send(one, t, http.MethodPost, "/v1/characters/c1:fund", `{"currency":{"gold":`+gold+`}}`, "Prefer",
			"respond-async", "Idempotency-Key", key)
		if resp.StatusCode != http.StatusAccepted || resp.Header.Get("Preference-Applied") != "respond-async" {
			t.Fatalf("%d %v %s", resp.StatusCode, resp.Header, body)
		}
		return resp.Header.Get("Location")
	}
	ended := func(p *rpgtest.Node, at string) string {
		t.Helper()
		code, status := p.Request(t, http.MethodGet, at+":wait")
		if code != http.StatusOK {
			t.Fatalf("%d %v", code, status)
		}
		state, _ := status["state"].(string)
		return state
	}
	good, bad := fund("7", "k1"), fund("-1000", "k2")
	if state := ended(two, good); state != "STATE_COMMITTED" {
		t.Errorf("%s is %s", good, state)
	}
	if state := ended(one, bad); state != "STATE_ABORTED" {
		t.Errorf("%s is %s", bad, state)
	}
	if code, status := two.Request(t, http.MethodGet, good); code != http.StatusOK || status["state"] != "STATE_COMMITTED" {
		t.Errorf("%d %v", code, status)
	}
	// A retry with the same key returns the result.
	resp, body := send(two, t, http.MethodPost, "/v1/characters/c1:fund", `{"currency":{"gold":7}}`, "Idempotency-Key", "k1")
	if resp.StatusCode != http.StatusOK || resp.Header.Get("Idempotent-Replayed") != "true" ||
		!strings.Contains(strings.ReplaceAll(body, " ", ""), `"gold":"107"`) {
		t.Errorf("%d %v %s", resp.StatusCode, resp.Header, body)
	}
	w.WantGold(two, 107, 100)
}
