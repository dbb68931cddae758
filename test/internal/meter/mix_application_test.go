package meter

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	rpglogic "github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	ticketsv1 "github.com/rocketcycle/rocketcycle/examples/tickets/proto/tickets/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	teamv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/team/proto/team/v1"
)

// mixInstances is the number of instances of each Concern. It is small, so that the transactions of a batch meet.
const mixInstances = 4

const mixOrg = "acme"

// mixUsers own the instances. The first is an editor of mixOrg, the second a viewer, and the third is no member.
var mixUsers = []string{"ann", "bob", "eve"}

// mixApplication has every feature of the model, and code that breaks the rules of good manners. It serves one run.
type mixApplication struct {
	kinds     []*mixKind
	functions []txn.Function
	kept      keptMessages
	// pot is a global variable that handlers put into instances.
	pot *rpgv1.Currency
}

func newMixApplication() *mixApplication {
	a := &mixApplication{pot: &rpgv1.Currency{}}
	a.addFunctionKinds()
	a.addRequestKinds()
	return a
}

func (a *mixApplication) workload() *Workload {
	character := rpgv1.NewCharacter(unrulyCharacter{app: a})
	character.Before = true // as with a change handler
	return &Workload{
		Concerns: []rkcyimpl.Concern{
			character, rpgv1.NewPlayer(struct{ rpgv1.PlayerHandler }{}), rpgv1.NewOffer(nil),
			ticketsv1.NewShow(nil), ticketsv1.NewSeat(sellingSeat{}), teamv1.NewMember(nil), teamv1.NewDoc(draftDoc{}),
		},
		Functions: a.functions,
	}
}

func mixKey(prefix string, n int) string { return fmt.Sprint(prefix, n%mixInstances) }

func mixDoc(n int) teamv1.DocKey { return teamv1.DocKey{Org: mixOrg, Name: mixKey("doc", n)} }

func mixMember(user string, role teamv1.Role) *teamv1.Member {
	return &teamv1.Member{Id: teamv1.MemberKey{Org: mixOrg, User: user}.String(), Role: role}
}

func (a *mixApplication) setup() []txn.Step {
	steps := []txn.Step{
		ticketsv1.ShowCreate(&ticketsv1.Show{Id: showKey, Title: "Premiere"}).Step,
		teamv1.MemberCreate(mixMember(mixUsers[0], teamv1.Role_EDITOR)).Step,
		teamv1.MemberCreate(mixMember(mixUsers[1], teamv1.Role_VIEWER)).Step,
	}
	for n := range mixInstances {
		owner, player := mixUsers[n/3], mixKey("player", n)
		c := character(mixKey("character", n), owner)
		c.PlayerId = player
		steps = append(steps,
			rpgv1.PlayerCreate(&rpgv1.Player{Id: player, Username: mixKey("name", n), Owner: owner}).Step,
			rpgv1.CharacterCreate(c).Step,
			ticketsv1.SeatCreate(&ticketsv1.Seat{Id: mixKey("seat", n), ShowId: showKey, Price: int64(10 + n)}).Step,
			teamv1.DocCreate(&teamv1.Doc{Id: mixDoc(n).String(), Text: "text", Draft: n == 0}).Step,
		)
	}
	return steps
}

// keptMessages holds messages that the application has kept beyond their transaction.
type keptMessages struct {
	messages, copies []proto.Message
	// spoiled is a message that the application changes at its next opportunity.
	spoiled *rpgv1.Character
}

// keep keeps a message that nobody changes any more.
func (k *keptMessages) keep(m proto.Message) {
	raw, _ := proto.Marshal(m) // proto.Clone would share the strings
	snapshot := m.ProtoReflect().New().Interface()
	if proto.Unmarshal(raw, snapshot) == nil {
		k.messages, k.copies = append(k.messages, m), append(k.copies, snapshot)
	}
}

// spoil overwrites the last message that it was given, and keeps c, which may be nil, for the next time.
func (k *keptMessages) spoil(c *rpgv1.Character) {
	if old := k.spoiled; old != nil {
		old.Fullname, old.PlayerId, old.Items = "spoiled", "spoiled", append(old.Items, &rpgv1.Item{Id: "spoiled"})
		old.Items[0].Description = "spoiled"
		if old.Currency != nil {
			old.Currency.Gold = -1
		}
	}
	k.spoiled = c
}

func (k *keptMessages) check(t *testing.T) {
	t.Helper()
	for i, m := range k.messages {
		if !proto.Equal(m, k.copies[i]) {
			t.Fatalf("a message that the application has kept has changed from %v to %v", k.copies[i], m)
		}
	}
}

// misdeed is what unrulyCharacter.Fund does. It travels in the field faction_1 of the payload.
type misdeed int64

const (
	behaves misdeed = iota
	sharesGlobal
	keepsInstance
	keepsPayload
	changesPayload
	returnsCopy
	leavesEmptyList
	movesToOtherPlayer
	// The remaining ones fail.
	failsAfterChange
	changesKey
	storesInvalidText
	panics
)

func (m misdeed) funds() *rpgv1.Funds {
	return &rpgv1.Funds{Currency: &rpgv1.Currency{Gold: 1, Faction_1: int64(m)}}
}

type unrulyCharacter struct {
	rpglogic.Character
	app *mixApplication
}

// ValidateUpdate keeps the instance that is about to be stored, and changes it later.
func (h unrulyCharacter) ValidateUpdate(ctx concern.Context, before, after *rpgv1.Character) error {
	h.app.kept.spoil(after)
	return h.Character.ValidateUpdate(ctx, before, after)
}

func (h unrulyCharacter) Fund(ctx concern.Context, c *rpgv1.Character, in *rpgv1.Funds) (*rpgv1.Character, error) {
	pot, kept := h.app.pot, &h.app.kept
	pot.Faction_2 = int64(ctx.TxnID()[15]) // no instance that was given the pot may follow that
	kept.spoil(nil)
	c.Currency.Gold += in.GetCurrency().GetGold()
	c.Fullname = fmt.Sprint(ctx.Key(), ctx.Caller().Name, ctx.EffectiveTime().UnixMilli()%1000, c.Items == nil, in.Items == nil)
	switch misdeed(in.GetCurrency().GetFaction_1()) {
	case behaves:
	case sharesGlobal:
		pot.Gold, pot.Faction_0 = 1<<30, 1<<30
		c.Currency = pot
	case keepsInstance:
		c.Items = []*rpgv1.Item{{Id: "item", Description: strings.Repeat("é", int(ctx.TxnID()[15]))}}
		kept.spoil(c)
	case keepsPayload:
		kept.keep(in)
	case changesPayload:
		in.Currency.Gold, in.Items = 1000, append(in.Items, &rpgv1.Item{})
	case returnsCopy:
		return proto.CloneOf(c), nil
	case leavesEmptyList:
		c.Items = make([]*rpgv1.Item, 0, 1)
	case movesToOtherPlayer:
		c.PlayerId = mixKey("player", int(ctx.TxnID()[15]))
	case failsAfterChange:
		return nil, txn.Errorf(errcode.FailedPrecondition, "%q has %d gold", c.GetId(), c.GetCurrency().GetGold())
	case changesKey:
		c.Id += "x"
	case storesInvalidText:
		c.Fullname += "\x00"
	case panics:
		panic("an unruly handler")
	}
	return c, nil
}

// sellingSeat adds a command that frees a seat to seatHandler, and one that publishes an event.
type sellingSeat struct{ seatHandler }

func (sellingSeat) DropHold(_ concern.Context, s *ticketsv1.Seat, _ *ticketsv1.Customer) (*ticketsv1.Seat, error) {
	s.State, s.Holder, s.HeldUntil = ticketsv1.Seat_FREE, "", nil
	return s, nil
}

func (sellingSeat) Sell(ctx concern.Context, s *ticketsv1.Seat, in *ticketsv1.Payment) (*ticketsv1.Seat, error) {
	ctx.Publish(&ticketsv1.SeatSold{Price: s.GetPrice()})
	if in.GetId() == "" {
		return nil, txn.Errorf(errcode.FailedPrecondition, "the payment is missing")
	}
	s.PaymentId = in.GetId()
	return s, nil
}

// draftDoc shows drafts only to the first user.
type draftDoc struct{ teamv1.DocHandler }

func (draftDoc) Visibility(caller txn.Caller, d *teamv1.Doc) concern.Level {
	if d.GetDraft() && caller.Name != mixUsers[0] {
		return concern.None
	}
	return concern.Full
}
