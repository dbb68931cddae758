package main

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// user is a signed-in end user.
type user struct {
	rpgv1.RpgServiceClient
	conn *client.Client
}

// join signs in an end user, who creates a player and a character. Both have the user's name as their id.
func join(t *testing.T, p *platformtest.Platform, name string) user {
	t.Helper()
	conn := edgetest.Client(t, client.Config{}, p.Clients().As(p.Token(auth.Principal{Name: name})))
	u := user{rpgv1.NewRpgServiceClient(conn), conn}
	_, err := u.CreatePlayer(within(t), &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: name, Username: name}})
	if err == nil {
		_, err = u.CreateCharacter(within(t),
			&rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{Id: name, PlayerId: name, Fullname: name}})
	}
	if err != nil {
		t.Fatal(err)
	}
	return u
}

// live returns the keys with which a live list starts.
func (u user) live(t *testing.T, concern, filter string) (keys []string) {
	t.Helper()
	err := u.conn.SubscribeList(within(t), &edgev1.SubscribeListRequest{Concern: concern, Filter: filter},
		func(rows []*edgev1.ListRow) error {
			for _, r := range rows {
				keys = append(keys, r.GetKey())
			}
			return io.EOF
		})
	if !errors.Is(err, io.EOF) {
		t.Fatal(err)
	}
	return keys
}

func code[R any](_ R, err error) codes.Code { return status.Code(err) }

func TestEndUsers(t *testing.T) {
	p := platformtest.Start(t, platformtest.Config{
		Application: application(), DSN: platformtest.Database(t), Processors: 2, ActiveProcessors: 2,
	})
	staff, alice, bob, mallory := rpgv1.NewRpgServiceClient(p.Conn()), join(t, p, "alice"), join(t, p, "bob"), join(t, p, "mallory")
	if _, err := staff.FundCharacter(within(t), &rpgv1.FundCharacterRequest{
		Id: "alice", Currency: &rpgv1.Currency{Gold: 1000},
	}); err != nil {
		t.Fatal(err)
	}
	pay := func(to string, amount int64) *rpgv1.TradeRequest {
		return &rpgv1.TradeRequest{
			Lhs: &rpgv1.TradeSide{CharacterId: "alice", Currency: &rpgv1.Currency{Gold: amount}}, Rhs: &rpgv1.TradeSide{CharacterId: to},
		}
	}
	offer := func(t *testing.T) string {
		t.Helper()
		o, err := alice.CreateOffer(within(t), pay("bob", 10))
		if err != nil {
			t.Fatal(err)
		}
		return o.GetId()
	}

	t.Run("Mallory gets nothing", func(t *testing.T) {
		ctx, id := within(t), offer(t)
		update := func(p *rpgv1.Player, path string) *rpgv1.UpdatePlayerRequest {
			return &rpgv1.UpdatePlayerRequest{Player: p, UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{path}}}
		}
		create := func(p *rpgv1.Player) *rpgv1.CreatePlayerRequest { return &rpgv1.CreatePlayerRequest{Player: p} }
		for want, attempts := range map[codes.Code]map[string]codes.Code{
			codes.PermissionDenied: {
				"trade":           code(mallory.Trade(ctx, pay("mallory", 900))),
				"trade as a saga": code(mallory.TradeSaga(ctx, pay("mallory", 900))),
				"offer":           code(mallory.CreateOffer(ctx, pay("mallory", 900))),
				"fund": code(mallory.FundCharacter(ctx, &rpgv1.FundCharacterRequest{
					Id: "mallory", Currency: &rpgv1.Currency{Gold: 900},
				})),
				"delete character": code(mallory.DeleteCharacter(ctx, &rpgv1.DeleteCharacterRequest{Id: "alice"})),
				"raise limits": code(mallory.UpdatePlayer(ctx,
					update(&rpgv1.Player{Id: "mallory", LimitsId: "generous"}, "limits_id"))),
				"choose limits": code(mallory.CreatePlayer(ctx, create(&rpgv1.Player{Username: "m2", LimitsId: "generous"}))),
				"pose as Alice": code(mallory.CreatePlayer(ctx, create(&rpgv1.Player{Username: "m3", Owner: "alice"}))),
			},
			codes.NotFound: {
				"read player":   code(mallory.ReadPlayer(ctx, &rpgv1.ReadPlayerRequest{Id: "alice"})),
				"take player":   code(mallory.UpdatePlayer(ctx, update(&rpgv1.Player{Id: "alice", Owner: "mallory"}, "owner"))),
				"delete player": code(mallory.DeletePlayer(ctx, &rpgv1.DeletePlayerRequest{Id: "alice"})),
				"accept offer":  code(mallory.AcceptOffer(ctx, &rpgv1.AcceptOfferRequest{Id: id})),
				"cancel offer":  code(mallory.CancelOffer(ctx, &rpgv1.CancelOfferRequest{Id: id})),
			},
		} {
			for name, got := range attempts {
				if got != want {
					t.Errorf("%s: %v, want %v", name, got, want)
				}
			}
		}
		if c, err := mallory.ReadCharacter(ctx, &rpgv1.ReadCharacterRequest{Id: "alice"}); err != nil ||
			c.GetFullname() != "alice" || c.GetCurrency() != nil {
			t.Errorf("Mallory sees %v, %v", c, err)
		}
		if c, err := alice.ReadCharacter(ctx, &rpgv1.ReadCharacterRequest{Id: "alice"}); err != nil || gold(c) != 1000 {
			t.Errorf("Alice sees %v, %v", c, err)
		}
		p.Verify() // waits for the database
		lists := fmt.Sprint(
			alice.live(t, rpgv1.OfferConcern, `sender = "alice"`), bob.live(t, rpgv1.OfferConcern, `recipient = "bob"`),
			mallory.live(t, rpgv1.OfferConcern, `recipient = "bob"`), mallory.live(t, rpgv1.PlayerConcern, `owner = "alice"`),
			mallory.live(t, rpgv1.CharacterConcern, `owner = "alice"`),
		)
		if want := fmt.Sprintf("[%s] [%s] [] [] [alice]", id, id); lists != want {
			t.Errorf("the lists are %s, want %s", lists, want)
		}
	})

	t.Run("either party cancels", func(t *testing.T) {
		for _, u := range []user{alice, bob} {
			id := offer(t)
			canceled := code(u.CancelOffer(within(t), &rpgv1.CancelOfferRequest{Id: id}))
			if accepted := code(bob.AcceptOffer(within(t), &rpgv1.AcceptOfferRequest{Id: id})); canceled != codes.OK ||
				accepted != codes.NotFound {
				t.Errorf("cancel: %v, then accept: %v", canceled, accepted)
			}
		}
	})

	t.Run("concurrent accepts trade once", func(t *testing.T) {
		ctx, id := within(t), offer(t)
		var wg sync.WaitGroup
		for range 5 {
			wg.Go(func() {
				if got := code(bob.AcceptOffer(ctx, &rpgv1.AcceptOfferRequest{Id: id})); got != codes.OK && got != codes.NotFound {
					t.Error(got)
				}
			})
		}
		wg.Wait()
		p.Verify()
		stored := p.Stored(rpgv1.CharacterConcern)
		for id, want := range map[string]int64{"alice": 990, "bob": 10, "mallory": 0} {
			if c, ok := stored[id].(*rpgv1.Character); !ok || gold(c) != want || c.GetOwner() != id {
				t.Errorf("the database has %v, want %d gold for %s", c, want, id)
			}
		}
	})
}

// A live list without a filter shows each user only their own offers, both at its start and later.
func TestLiveListOfOffers(t *testing.T) {
	p := platformtest.Start(t, platformtest.Config{Application: application(), DSN: platformtest.Database(t)})
	alice, bob := join(t, p, "alice"), join(t, p, "bob")
	join(t, p, "carol")
	offerTo := func(to string) string {
		t.Helper()
		o, err := alice.CreateOffer(within(t), &rpgv1.TradeRequest{
			Lhs: &rpgv1.TradeSide{CharacterId: "alice"}, Rhs: &rpgv1.TradeSide{CharacterId: to},
		})
		if err != nil {
			t.Fatal(err)
		}
		return o.GetId()
	}
	hidden, first := offerTo("carol"), offerTo("bob")
	p.Idle()
	stream, err := edgev1.NewPushServiceClient(bob.conn).SubscribeList(within(t), &edgev1.SubscribeListRequest{Concern: rpgv1.OfferConcern})
	if err != nil {
		t.Fatal(err)
	}
	expect := func(want string) {
		t.Helper()
		e, err := stream.Recv()
		for e.GetHeartbeat() {
			e, err = stream.Recv()
		}
		var got []string
		for _, key := range e.GetRemoved() {
			got = append(got, "-"+key)
		}
		for _, r := range e.GetRows() {
			got = append(got, "+"+r.GetKey())
		}
		if err != nil || !slices.Equal(got, []string{want}) {
			t.Fatalf("got %v, %v; want %s", e, err, want)
		}
	}
	expect("+" + first)
	offerTo("carol")
	expect("+" + offerTo("bob"))
	for _, id := range []string{hidden, first} {
		if _, err := alice.CancelOffer(within(t), &rpgv1.CancelOfferRequest{Id: id}); err != nil {
			t.Fatal(err)
		}
	}
	expect("-" + first)
}
