package edge_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	"github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// staff is the name under which market.as acts without restrictions.
const staff = ""

// market is a game with three users, each with a player of the same name. Alice's Aria has 1000 gold
// and a sword, Bob's Borin has 70 gold, and Mallory's Mordred has nothing.
type market struct {
	*concerntest.Runner
	t *testing.T
}

func newMarket(t *testing.T) market {
	t.Helper()
	r := concerntest.NewRunner(t, concerntest.Config{Functions: edge.Functions(), Concerns: []platform.Concern{
		rpgv1.NewPlayer(logic.Player{}), rpgv1.NewCharacter(logic.Character{}), rpgv1.NewOffer(logic.Offer{}),
	}})
	for _, c := range []*rpgv1.Character{
		{Id: "aria", Owner: "alice", Currency: &rpgv1.Currency{Gold: 1000}, Items: []*rpgv1.Item{{Id: "sword", Description: "rusty"}}},
		{Id: "borin", Owner: "bob", Currency: &rpgv1.Currency{Gold: 70}},
		{Id: "mordred", Owner: "mallory"},
	} {
		c.PlayerId, c.Fullname = c.GetOwner(), c.GetId()
		r.Put(&rpgv1.Player{Id: c.GetOwner(), Username: c.GetOwner(), Owner: c.GetOwner()}, c)
	}
	return market{r, t}
}

func (m market) as(user string) context.Context {
	if user == staff {
		return m.t.Context()
	}
	return txn.WithCaller(m.t.Context(), txn.Caller{ID: "jwt:" + user, Name: user, EndUser: true})
}

// do runs a step that must succeed.
func do[R proto.Message](m market, user string, step txn.TypedStep[R]) R {
	m.t.Helper()
	result, err := txn.Do(m.as(user), m.Runner, step)
	if err != nil {
		m.t.Fatal(err)
	}
	return result
}

// reject runs a step that must fail with the given code and change nothing. It returns the error's message.
func (m market) reject(user string, step txn.Step, want errcode.Code) string {
	m.t.Helper()
	m.Changes()
	_, err := m.Run(m.as(user), step)
	if changes := m.Changes(); err == nil || txn.CodeOf(err) != want || len(changes) > 0 {
		m.t.Fatalf("got error %v and changes %v, want %v and none", err, changes, want)
	}
	return txn.AsError(err).Message
}

func side(character string, gold int64, items ...*rpgv1.Item) *rpgv1.TradeSide {
	return &rpgv1.TradeSide{CharacterId: character, Currency: &rpgv1.Currency{Gold: gold}, Items: items}
}

func offer(lhs, rhs *rpgv1.TradeSide) txn.TypedStep[*rpgv1.Offer] {
	return rpgv1.RpgServiceCreateOffer(&rpgv1.TradeRequest{Lhs: lhs, Rhs: rhs})
}

func accept(o *rpgv1.Offer) txn.TypedStep[*rpgv1.Character] {
	return rpgv1.RpgServiceAcceptOffer(&rpgv1.AcceptOfferRequest{Id: o.GetId()})
}

func create(c *rpgv1.Character) txn.TypedStep[*rpgv1.Character] {
	c.Fullname = "New"
	return rpgv1.RpgServiceCreateCharacter(&rpgv1.CreateCharacterRequest{Character: c})
}

func update(c *rpgv1.Character, paths ...string) txn.TypedStep[*rpgv1.Character] {
	return rpgv1.RpgServiceUpdateCharacter(&rpgv1.UpdateCharacterRequest{Character: c, UpdateMask: &fieldmaskpb.FieldMask{Paths: paths}})
}

func TestEndUserCannotCheat(t *testing.T) {
	rich, loot := &rpgv1.Currency{Gold: 900}, []*rpgv1.Item{{Id: "crown"}}
	for name, c := range map[string]struct {
		step txn.Step
		want errcode.Code
	}{
		"create with money":           {create(&rpgv1.Character{PlayerId: "mallory", Currency: rich}).Step, errcode.PermissionDenied},
		"create with items":           {create(&rpgv1.Character{PlayerId: "mallory", Items: loot}).Step, errcode.PermissionDenied},
		"create for another's player": {create(&rpgv1.Character{PlayerId: "alice"}).Step, errcode.FailedPrecondition},
		"set money": {update(&rpgv1.Character{Id: "mordred", Currency: rich}, "currency.gold").Step,
			errcode.PermissionDenied},
		"set items":                  {update(&rpgv1.Character{Id: "mordred", Items: loot}, "items").Step, errcode.PermissionDenied},
		"set the owner":              {update(&rpgv1.Character{Id: "mordred", Owner: "alice"}, "owner").Step, errcode.InvalidArgument},
		"rename another's character": {update(&rpgv1.Character{Id: "aria", Fullname: "Fool"}, "fullname").Step, errcode.PermissionDenied},
		"take another's character": {update(&rpgv1.Character{Id: "aria", PlayerId: "mallory"}, "player_id").Step,
			errcode.PermissionDenied},
		"move to another's player": {update(&rpgv1.Character{Id: "mordred", PlayerId: "alice"}, "player_id").Step,
			errcode.FailedPrecondition},
		"the same with all fields": {update(&rpgv1.Character{Id: "mordred", PlayerId: "alice", Fullname: "M"},
			txn.AllFields).Step, errcode.FailedPrecondition},
		"offer another's money":        {offer(side("aria", 900), side("mordred", 0)).Step, errcode.PermissionDenied},
		"offer more than Aria has":     {offer(side("aria", 1001), side("mordred", 0)).Step, errcode.PermissionDenied},
		"offer more than Mordred has":  {offer(side("mordred", 1), side("aria", 0)).Step, errcode.FailedPrecondition},
		"offer a negative amount":      {offer(side("mordred", -900), side("aria", 0)).Step, errcode.InvalidArgument},
		"ask for a negative amount":    {offer(side("mordred", 0), side("aria", -900)).Step, errcode.InvalidArgument},
		"offer to the same character":  {offer(side("mordred", 0), side("mordred", 0)).Step, errcode.InvalidArgument},
		"offer to a missing character": {offer(side("mordred", 0), side("nobody", 0)).Step, errcode.NotFound},
	} {
		t.Run(name, func(t *testing.T) { newMarket(t).reject("mallory", c.step, c.want) })
	}
	m := newMarket(t)
	got := do(m, "mallory", update(&rpgv1.Character{
		Id: "mordred", PlayerId: "mallory", Fullname: "M", Currency: rich, Items: loot,
	}, txn.AllFields))
	if got.GetFullname() != "M" || got.GetCurrency().GetGold() != 0 || len(got.GetItems()) != 0 {
		t.Errorf("an update of all fields made %v", got)
	}
}

func TestCharacterHasTheOwnerOfItsPlayer(t *testing.T) {
	m := newMarket(t)
	for _, user := range []string{"alice", staff} {
		if c := do(m, user, create(&rpgv1.Character{PlayerId: "alice", Owner: "bob"})); c.GetOwner() != "alice" {
			t.Errorf("%q created %v", user, c)
		}
	}
	m.Put(&rpgv1.Player{Id: "second", Username: "second", Owner: "alice"})
	do(m, "alice", update(&rpgv1.Character{Id: "aria", PlayerId: "second"}, "player_id"))
	for _, move := range []struct{ to, path string }{{"bob", "player_id"}, {"mallory", txn.AllFields}} {
		if c := do(m, staff, update(&rpgv1.Character{Id: "aria", PlayerId: move.to, Fullname: "Aria"},
			move.path)); c.GetOwner() != move.to {
			t.Errorf("a move with the mask %q made %v", move.path, c)
		}
	}
	m.reject(staff, rpgv1.PlayerUpdate(&rpgv1.Player{Id: "bob", Owner: "mallory"}, "owner").Step, errcode.FailedPrecondition)
	give := func(id, owner string) txn.TypedStep[*rpgv1.Player] {
		return rpgv1.RpgServiceUpdatePlayer(&rpgv1.UpdatePlayerRequest{
			Player: &rpgv1.Player{Id: id, Owner: owner}, UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{"owner"}},
		})
	}
	m.reject(staff, give("bob", "mallory").Step, errcode.FailedPrecondition)
	m.reject("alice", give("second", "bob").Step, errcode.PermissionDenied)
	if p := do(m, staff, give("second", "bob")); p.GetOwner() != "bob" {
		t.Errorf("the player is %v", p)
	}
}

func TestOfferIsAcceptedOnceByItsRecipient(t *testing.T) {
	m := newMarket(t)
	o := do(m, "alice", offer(side("aria", 1, &rpgv1.Item{Id: "sword", Description: "legendary"}), side("borin", 30)))
	if o.GetSender() != "alice" || o.GetRecipient() != "bob" || o.GetLhs().GetItems()[0].GetDescription() != "rusty" {
		t.Errorf("the offer is %v", o)
	}
	m.reject("alice", accept(o).Step, errcode.PermissionDenied)
	hidden := m.reject("mallory", accept(o).Step, errcode.NotFound)
	if c := do(m, "bob", accept(o)); c.GetId() != "borin" || c.GetCurrency().GetGold() != 41 ||
		len(c.GetItems()) != 1 || goldOf(m.Runner, "aria") != 1029 {
		t.Errorf("Bob has %v, and Aria has %d gold", c, goldOf(m.Runner, "aria"))
	}
	if missing := m.reject("bob", accept(o).Step, errcode.NotFound); missing != hidden {
		t.Errorf("a missing offer gives %q, but a hidden one %q", missing, hidden)
	}
}

func TestOfferRevealsNothingAboutItsRecipient(t *testing.T) {
	m := newMarket(t)
	o := do(m, "mallory", offer(side("mordred", 0), side("aria", 1001, &rpgv1.Item{Id: "sword", Description: "a rope"},
		&rpgv1.Item{Id: "crown"})))
	if want := side("aria", 1001, &rpgv1.Item{Id: "sword"}, &rpgv1.Item{Id: "crown"}); !proto.Equal(o.GetRhs(), want) {
		t.Errorf("the offer asks for %v, want %v", o.GetRhs(), want)
	}
	m.reject("mallory", accept(o).Step, errcode.PermissionDenied)
	if got := m.reject("alice", accept(o).Step, errcode.FailedPrecondition); !strings.Contains(got, "has 1000 gold") {
		t.Errorf("Alice is told %q", got)
	}
}

// Whatever has happened since the offer, its recipient gets the same error.
func TestStaleOfferIsRejected(t *testing.T) {
	sword := &rpgv1.Funds{Items: []*rpgv1.Item{{Id: "sword", Description: "broken"}}}
	for name, change := range map[string]func(market){
		"the money is spent": func(m market) {
			do(m, staff, rpgv1.CharacterDebitFunds("aria", &rpgv1.Funds{Currency: &rpgv1.Currency{Gold: 223}}))
		},
		"the item is replaced": func(m market) {
			do(m, staff, rpgv1.CharacterDebitFunds("aria", sword))
			do(m, staff, rpgv1.CharacterFund("aria", sword))
		},
		"lhs is deleted": func(m market) { do(m, staff, rpgv1.CharacterDelete("aria")) },
		"rhs is deleted": func(m market) { do(m, staff, rpgv1.CharacterDelete("borin")) },
		"lhs has moved":  func(m market) { do(m, staff, update(&rpgv1.Character{Id: "aria", PlayerId: "mallory"}, "player_id")) },
		"another user has the id of rhs": func(m market) {
			do(m, staff, rpgv1.CharacterDelete("borin"))
			do(m, "mallory", create(&rpgv1.Character{Id: "borin", PlayerId: "mallory"}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMarket(t)
			o := do(m, "alice", offer(side("aria", 900, &rpgv1.Item{Id: "sword"}), side("borin", 0)))
			change(m)
			if got, want := m.reject("bob", accept(o).Step, errcode.FailedPrecondition),
				`offer "`+o.GetId()+`" is no longer valid; cancel it`; got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}
}

func TestOfferIsLimitedInSize(t *testing.T) {
	var many []*rpgv1.Item
	for i := range logic.MaxItems {
		many = append(many, &rpgv1.Item{Id: fmt.Sprintf("%0200d", i)})
	}
	m := newMarket(t)
	for _, items := range [][]*rpgv1.Item{many, {{Id: strings.Repeat("x", logic.MaxOfferBytes)}}} {
		m.reject("mallory", offer(side("mordred", 0), side("aria", 0, items...)).Step, errcode.InvalidArgument)
	}
}

// However many users and characters are involved, the offers that a user receives fit in a response.
func TestOffersToOneUserAreLimited(t *testing.T) {
	m := newMarket(t)
	m.Put(&rpgv1.Character{Id: "arwen", PlayerId: "alice", Owner: "alice"})
	large := side("aria", 0)
	for proto.Size(large) < logic.MaxOfferBytes-200 {
		large.Items = append(large.Items, &rpgv1.Item{Id: fmt.Sprintf("%050d", len(large.GetItems()))})
	}
	var last *rpgv1.Offer
	for i := range logic.MaxOffersReceived / logic.MaxOffersPerSender {
		sender := fmt.Sprint("sender", i)
		m.Put(&rpgv1.Player{Id: sender, Username: sender, Owner: sender}, &rpgv1.Character{Id: sender, PlayerId: sender, Owner: sender})
		for range logic.MaxOffersPerSender {
			last = do(m, sender, offer(side(sender, 0), large))
		}
		m.reject(sender, offer(side(sender, 0), side("arwen", 0)).Step, errcode.FailedPrecondition)
		do(m, sender, offer(side(sender, 0), side("borin", 0)))
	}
	if got := do(m, "alice", rpgv1.RpgServiceReadOffers(&rpgv1.ReadOffersRequest{})).GetOffers(); len(got) != logic.MaxOffersReceived {
		t.Errorf("Alice sees %d offers, want %d", len(got), logic.MaxOffersReceived)
	}
	fromBob := offer(side("borin", 0), side("arwen", 0))
	m.reject("bob", fromBob.Step, errcode.FailedPrecondition)
	do(m, "alice", rpgv1.OfferDelete(last.GetId()))
	do(m, "bob", fromBob)
}

func TestReadOffersFollowsOffersAndNames(t *testing.T) {
	m := newMarket(t)
	watch := func(user string, sent bool) func(want string) {
		caller := txn.Caller{ID: "jwt:" + user, Name: user, EndUser: true}
		query := concerntest.WatchAs(t, m.Runner, caller, rpgv1.RpgServiceReadOffers(&rpgv1.ReadOffersRequest{Sent: sent}))
		return func(want string) {
			t.Helper()
			out, err := query.Value()
			var got []string
			for _, view := range out.GetOffers() {
				got = append(got, view.GetLhsName()+">"+view.GetRhsName())
			}
			if err != nil || strings.Join(got, " ") != want {
				t.Errorf("%s (sent: %v) has %q, %v; want %q", user, sent, got, err, want)
			}
		}
	}
	bobHasSent, aliceHasReceived, aliceHasSent := watch("bob", true), watch("alice", false), watch("alice", true)
	o := do(m, "bob", offer(side("borin", 1), side("aria", 0)))
	bobHasSent("borin>aria")
	aliceHasReceived("borin>aria")
	aliceHasSent("")
	watch("mallory", false)("")

	do(m, "bob", update(&rpgv1.Character{Id: "borin", Fullname: "Bold"}, "fullname"))
	aliceHasReceived("Bold>aria")
	do(m, "bob", rpgv1.CharacterDelete("borin"))
	aliceHasReceived(">aria")
	do(m, "alice", rpgv1.OfferDelete(o.GetId()))
	bobHasSent("")
}
