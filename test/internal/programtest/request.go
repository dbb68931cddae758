package programtest

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
)

// CreatePlayer creates a player with revision "first".
func CreatePlayer(t testing.TB, c rpgv1.RpgServiceClient, id string) {
	t.Helper()
	if _, err := audit.Call(t.Context(), c.CreatePlayer, NewPlayer(id)); err != nil {
		t.Fatalf("create player %s: %v", id, err)
	}
}

// NewPlayer returns a request that creates a player with revision "first".
func NewPlayer(id string) *rpgv1.CreatePlayerRequest {
	return &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: id, Username: "name of " + id, LimitsId: "first"}}
}

// Revise sets a player's "revision", a marker with which tests tell successive updates apart. It is
// stored in limits_id, because nothing else in these tests depends on that field.
func Revise(t testing.TB, c rpgv1.RpgServiceClient, id, revision string) {
	t.Helper()
	in := &rpgv1.UpdatePlayerRequest{
		Player: &rpgv1.Player{Id: id, LimitsId: revision}, UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{"limits_id"}},
	}
	if _, err := c.UpdatePlayer(t.Context(), in); err != nil {
		t.Fatalf("update player %s: %v", id, err)
	}
}

// Revision reads a player's revision.
func Revision(t testing.TB, c rpgv1.RpgServiceClient, id string) string {
	t.Helper()
	p, err := c.ReadPlayer(t.Context(), &rpgv1.ReadPlayerRequest{Id: id})
	if err != nil {
		t.Fatalf("read player %s: %v", id, err)
	}
	if p.GetUsername() != "name of "+id {
		t.Errorf("player %s is called %q", id, p.GetUsername())
	}
	return p.GetLimitsId()
}

// AwaitPlayer waits until a player's row has the given revision and version.
func (s *Platform) AwaitPlayer(id, revision string, version int64) {
	s.T.Helper()
	testkit.Eventually(s.T, "row of "+id, func() error {
		got, err := Value[string](s, "SELECT limits_id || ' ' || rkcy_version FROM player WHERE id = $1", id)
		if want := fmt.Sprint(revision, " ", version); err == nil && got != want {
			err = fmt.Errorf("is %q, want %q", got, want)
		}
		return err
	})
}

// Trade is an exchange of gold from LHS for the faction currency of RHS.
type Trade struct {
	LHS, RHS      string
	Gold, Faction int64
}

// Request returns the request for the trade.
func (t Trade) Request() *rpgv1.TradeRequest {
	return &rpgv1.TradeRequest{
		Lhs: &rpgv1.TradeSide{CharacterId: t.LHS, Currency: &rpgv1.Currency{Gold: t.Gold}},
		Rhs: &rpgv1.TradeSide{CharacterId: t.RHS, Currency: &rpgv1.Currency{Faction_0: t.Faction}},
	}
}

// Answer is the status of a gRPC or HTTP response.
type Answer struct {
	Code    codes.Code
	http    int // 0 over gRPC
	Message string
}

// Want checks the status, and that its message contains all the words.
func (a Answer) Want(t testing.TB, code codes.Code, http int, words ...string) {
	t.Helper()
	if a.Code != code || a.http != 0 && a.http != http {
		t.Errorf("code %v (HTTP %d), want %v (%d): %s", a.Code, a.http, code, http, a.Message)
	}
	for _, w := range words {
		if !strings.Contains(a.Message, w) {
			t.Errorf("the message lacks %q: %s", w, a.Message)
		}
	}
}

// Request sends an HTTP request.
func (p *Process) Request(method, path, body string) (Answer, string) {
	p.T.Helper()
	r, err := http.NewRequestWithContext(p.T.Context(), method, "http://"+p.Addresses.HTTP+path, strings.NewReader(body))
	if err != nil {
		p.T.Fatal(err)
	}
	if key := p.Addresses.APIKey; key != "" {
		r.Header.Set("X-Api-Key", key)
	}
	response, err := http.DefaultClient.Do(r)
	if err != nil {
		p.T.Fatal(err)
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		p.T.Fatal(err)
	}
	var s struct {
		Code    codes.Code
		Message string
	}
	if response.StatusCode >= 300 {
		if err := json.Unmarshal(text, &s); err != nil || s.Code == 0 {
			p.T.Fatalf("%s %s: %d without a status: %s (%v)", method, path, response.StatusCode, text, err)
		}
	}
	return Answer{s.Code, response.StatusCode, s.Message}, string(text)
}
