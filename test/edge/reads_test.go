package edge

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/peers"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// After a trade, the client sees its writes to both characters. An edge with a local processor can
// read them directly; an edge without peers reads them through the log.
func TestReadServiceSeesOwnWrites(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	n, stop := w.Start(t, node.AllRoles())
	defer stop()
	other, _ := nodetest.StartNode(t, node.Config{
		Application: rpgtest.Application(), Platform: w.Config, Roles: node.Roles{Edge: true}, Cluster: peers.Config{Off: true},
	})
	c := rpgtest.Client(t, n)
	if _, err := c.CreatePlayer(t.Context(), &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "p", Username: "anna"}}); err != nil {
		t.Fatal(err)
	}
	keys := []string{"c1", "c2", "c3", "nobody"}
	for _, id := range keys[:3] {
		if _, err := c.CreateCharacter(t.Context(), &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{
			Id: id, PlayerId: "p", Fullname: id, Currency: &rpgv1.Currency{Gold: 100},
		}}); err != nil {
			t.Fatal(err)
		}
	}
	direct := 0
	// Keep going until at least one read is direct. A node that has just started may not have its
	// read lease yet. The test fails when c1 runs out of gold.
	for i := 1; i <= 20 || direct == 0; i++ {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := c.Trade(ctx, &rpgv1.TradeRequest{
			Lhs: &rpgv1.TradeSide{CharacterId: "c1", Currency: &rpgv1.Currency{Gold: 1}}, Rhs: &rpgv1.TradeSide{CharacterId: "c2"},
		}); err != nil {
			t.Fatal(err)
		}
		for _, at := range []*node.Node{n, other} {
			in := &edgev1.ReadRequest{Concern: "character", Keys: keys}
			out, err := rpgtest.ReadClient(t, at).Read(ctx, in)
			if err != nil {
				t.Fatal(err)
			}
			for k, want := range []int64{int64(100 - i), int64(100 + i), 100, -1} {
				a := out.GetResults()[k]
				if a.GetError() != nil || a.GetKey() != keys[k] {
					t.Fatalf("%v", a)
				}
				if !a.GetThroughLog() {
					direct++
					if at == other {
						t.Errorf("%v did not go through the log", in)
					}
				}
				if want < 0 {
					if a.GetVersion() != 0 || a.GetInstance() != nil {
						t.Errorf("nobody: %v", a)
					}
					continue
				}
				got := &rpgv1.Character{}
				if err := a.GetInstance().UnmarshalTo(got); err != nil {
					t.Fatal(err)
				}
				if got.GetCurrency().GetGold() != want {
					t.Errorf("after trade %d, %s has %d, want %d", i, keys[k], got.GetCurrency().GetGold(), want)
				}
			}
		}
	}
}

// Reads ignore the idempotency key: every repetition returns the current value of each requested
// instance.
func TestReadServiceWithIdempotencyKey(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	n, stop := w.Start(t, node.AllRoles())
	defer stop()
	c, keys := rpgtest.Client(t, n), make([]string, 8)
	for i := range keys {
		keys[i] = fmt.Sprint("c", i)
	}
	rpgtest.CreateCharacters(t, c, 100, keys...)
	ctx := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", "k")
	for trades := range int64(3) {
		out, err := rpgtest.ReadClient(t, n).Read(ctx, &edgev1.ReadRequest{Concern: "character", Keys: keys})
		if err != nil {
			t.Fatal(err)
		}
		for i, a := range out.GetResults() {
			got := &rpgv1.Character{}
			if err := a.GetInstance().UnmarshalTo(got); err != nil {
				t.Fatalf("%v: %v", a, err)
			}
			if a.GetKey() != keys[i] || got.GetId() != keys[i] || i == 0 && a.GetVersion() != uint64(1+trades) {
				t.Errorf("after %d trades, %s: %v", trades, keys[i], a)
			}
		}
		if _, err := c.Trade(t.Context(), &rpgv1.TradeRequest{
			Lhs: &rpgv1.TradeSide{CharacterId: keys[0], Currency: &rpgv1.Currency{Gold: 1}}, Rhs: &rpgv1.TradeSide{CharacterId: keys[1]},
		}); err != nil {
			t.Fatal(err)
		}
	}
}

func TestReadServiceRejectsInvalidRequests(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	n, stop := w.Start(t, node.AllRoles())
	defer stop()
	c := rpgtest.ReadClient(t, n)
	for want, list := range map[codes.Code][]*edgev1.ReadRequest{
		codes.Unimplemented: {{Concern: "nothing", Keys: []string{"k"}}},
		codes.InvalidArgument: {
			{Concern: "character"},
			{Concern: "character", Keys: make([]string, 1001)},
		},
	} {
		for i, in := range list {
			_, err := c.Read(t.Context(), in)
			if status.Code(err) != want {
				t.Errorf("%v %d: %v", want, i, err)
			}
			if text := status.Convert(err).Message(); strings.Contains(text, "INVALID_ARGUMENT") { // the message must not repeat the code
				t.Errorf("%v %d: %s", want, i, text)
			}
		}
	}
	_, err := c.Read(t.Context(), &edgev1.ReadRequest{Concern: "charactr", Keys: []string{"k"}})
	if text := status.Convert(err).Message(); !strings.Contains(text, `did you mean "character"`) ||
		!strings.Contains(text, "available Concerns: character, character_by_player_id, player") {
		t.Errorf("misspelled Concern: %s", text)
	}
	out, err := c.Read(t.Context(), &edgev1.ReadRequest{Concern: "character", Keys: []string{"", "fine"}})
	if err != nil {
		t.Fatal(err)
	}
	if code := out.GetResults()[0].GetError().GetCode(); code != errcode.InvalidArgument || out.GetResults()[1].GetError() != nil {
		t.Error(out)
	}
}
