package meter

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	ticketsv1 "github.com/rocketcycle/rocketcycle/examples/tickets/proto/tickets/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	forumv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/forum/proto/forum/v1"
	teamv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/team/proto/team/v1"
)

// mixRun is a run of a function of the mix. Its response lists all that it has seen, so the records show any value
// that depends on the path.
type mixRun struct {
	app *mixApplication
	tx  txn.Tx
	// random follows from the request, so a replay makes the same choices.
	random *rand.Rand
	// character is a key from the request, which shares its memory.
	character string
	seen      []string
}

// mixInput is the request of every function: the key of a character, and a seed in the field stamp.
type mixInput = forumv1.Article

// action is the body of a function, or a part of one.
type action func(*mixRun) error

func (a *mixApplication) function(name string, body action) txn.Function {
	return txn.NewFunction("mix.v1.Mix."+name, func(tx txn.Tx, in *mixInput) (*forumv1.Article, error) {
		r := &mixRun{app: a, tx: tx, random: rand.New(rand.NewPCG(uint64(in.GetStamp()), 0)), character: in.GetId()}
		a.kept.keep(in)
		err := body(r)
		return &forumv1.Article{Tags: r.seen}, err
	})
}

// see notes the results of a call, and returns its error.
func (r *mixRun) see(value any, err error) error {
	if m, ok := value.(proto.Message); ok {
		raw, _ := proto.MarshalOptions{Deterministic: true}.Marshal(m) // the text format would take far longer
		value = string(raw)
	}
	r.seen = append(r.seen, fmt.Sprintf("%q", fmt.Sprint(value, err)))
	return err
}

func (r *mixRun) key(prefix string) string { return mixKey(prefix, r.random.IntN(mixInstances)) }
func (r *mixRun) user() string             { return mixUsers[r.random.IntN(len(mixUsers))] }
func (r *mixRun) oneIn(n int) bool         { return r.random.IntN(n) == 0 }

// characters returns calls that mostly escape the write rule, so that end users get their work done too.
func (r *mixRun) characters() rpgv1.CharacterCalls {
	if r.oneIn(3) {
		return rpgv1.Characters(r.tx)
	}
	return rpgv1.Characters(r.tx).Trusted()
}

func (r *mixRun) trade() error {
	funds := &rpgv1.Funds{Currency: &rpgv1.Currency{Gold: r.random.Int64N(100)}}
	debit := r.characters().DebitFunds(r.character, funds)
	r.characters().CreditFunds(r.key("character"), funds)
	return r.see(debit.Get())
}

func (r *mixRun) edit() error {
	return r.see(r.characters().Edit(r.character, func(c *rpgv1.Character) error {
		c.Active = !c.Active
		c.Currency.Faction_2++
		return r.see(c, nil)
	}).Get())
}

func (r *mixRun) createWithNewKey() error {
	offer := &rpgv1.Offer{Id: r.tx.NewKey(), Sender: r.user(), Recipient: r.user()}
	offer.Lhs = &rpgv1.TradeSide{CharacterId: fmt.Sprint(r.tx.Rand().Uint64(), r.tx.Now(), r.tx.ID())}
	return r.see(rpgv1.Offers(r.tx).Trusted().Create(offer).Get())
}

func (r *mixRun) deleteListed() error {
	offers := rpgv1.Offers(r.tx).Trusted()
	keys, err := offers.BySender(r.user()).Limit(2).Keys().Get()
	for _, key := range keys {
		offers.Delete(key)
	}
	return r.see(keys, err)
}

// writeInBulk outgrows the memory that a direct run keeps ready, and splits the pages of an index.
func (r *mixRun) writeInBulk() error {
	offers := rpgv1.Offers(r.tx).Trusted()
	for range r.random.IntN(24) {
		offers.Create(&rpgv1.Offer{Id: r.tx.NewKey(), Sender: "bulk"})
	}
	size := []int{0, 0, 0, 0, 0, 5 << 10, 5 << 10, 60 << 10}[r.random.IntN(8)]
	large := &rpgv1.Offer{Id: "large", Lhs: &rpgv1.TradeSide{CharacterId: strings.Repeat("x", size)}}
	for range 3 {
		offers.Upsert(large, "lhs")
	}
	return r.see(offers.BySender("bulk").Limit(3).Keys().Get())
}

// recreate deletes and creates one key, which gives its changes each of the origins.
func (r *mixRun) recreate() error {
	offers, offer := rpgv1.Offers(r.tx).Trusted(), &rpgv1.Offer{Id: r.key("offer"), Sender: "x", Recipient: r.user()}
	for range 1 + r.random.IntN(3) {
		calls := []func() txn.Future[*rpgv1.Offer]{
			func() txn.Future[*rpgv1.Offer] { return offers.Delete(offer.GetId()) },
			func() txn.Future[*rpgv1.Offer] { return offers.Create(offer) },
			func() txn.Future[*rpgv1.Offer] { return offers.Ensure(offer) },
			func() txn.Future[*rpgv1.Offer] { return offers.Upsert(offer, "recipient") },
		}
		_ = r.see(calls[r.random.IntN(len(calls))]().Get())
	}
	return nil
}

func (r *mixRun) reorderIndex() error {
	seats := ticketsv1.Seats(r.tx).Trusted()
	seats.Update(&ticketsv1.Seat{Id: r.key("seat"), Price: 1 + r.random.Int64N(3)}, "price")
	return r.see(seats.Available(showKey).Keys().Get())
}

func (r *mixRun) rename() error {
	players := rpgv1.Players(r.tx).Trusted()
	for range 1 + r.random.IntN(2) {
		name := fmt.Sprint("name", r.random.IntN(2*mixInstances))
		players.Update(&rpgv1.Player{Id: r.key("player"), Username: name}, "username")
	}
	found, _, err := players.FindByUsername(r.key("name"))
	return r.see(found, err)
}

// refer moves a character to a player, who may not exist, or deletes a player, who may have characters.
func (r *mixRun) refer() error {
	players, player := rpgv1.Players(r.tx).Trusted(), fmt.Sprint("player", r.random.IntN(mixInstances+2))
	if r.oneIn(3) {
		players.Delete(player)
		if r.oneIn(2) {
			players.Create(&rpgv1.Player{Id: player, Username: player})
		}
		return nil
	}
	if r.oneIn(2) {
		players.Ensure(&rpgv1.Player{Id: player, Username: player})
	}
	r.characters().Update(&rpgv1.Character{Id: r.character, PlayerId: player}, "player_id")
	return r.see(rpgv1.Characters(r.tx).ByPlayerId(player).Keys().Get())
}

// schedule sets or cancels timers, which fire within a few batches.
func (r *mixRun) schedule() error {
	due := r.tx.Now().Add(time.Duration(1+r.random.IntN(8)) * batchInterval)
	switch r.random.IntN(4) {
	case 0:
		r.characters().CancelCall(r.character, "gift")
	case 1:
		r.characters().ScheduleCall(r.character, "gift", rpgv1.CharacterFund(r.character, behaves.funds()).At(due))
	case 2: // deleting an instance ends its calls
		offers, key := rpgv1.Offers(r.tx).Trusted(), r.key("offer")
		offers.Ensure(&rpgv1.Offer{Id: key, Sender: "x"})
		offers.ScheduleCall(key, "expiry", rpgv1.OfferDelete(key).At(due))
	default:
		seats, key, customer := ticketsv1.Seats(r.tx).Trusted(), r.key("seat"), &ticketsv1.Customer{Name: r.user()}
		seats.Hold(key, customer)
		seats.ScheduleCall(key, "expiry", ticketsv1.SeatDropHold(key, customer).Trusted().At(due))
	}
	return nil
}

// publish publishes events, of which those of a failed call must vanish.
func (r *mixRun) publish() error {
	for _, payment := range []string{"", r.key("payment"), r.key("payment")}[r.random.IntN(3):] {
		_ = r.see(ticketsv1.Seats(r.tx).Trusted().Sell(r.key("seat"), &ticketsv1.Payment{Id: payment}).Get())
	}
	return nil
}

func (r *mixRun) useMembership() error {
	if r.oneIn(3) {
		member := mixMember(mixUsers[1], teamv1.Role(r.random.IntN(2)))
		teamv1.Members(r.tx).Trusted().Upsert(member, "role")
	}
	_ = r.see(nil, teamv1.Members(r.tx).RequireRole(mixOrg, teamv1.Role_EDITOR))
	doc := &teamv1.Doc{Id: mixDoc(r.random.IntN(mixInstances)).String(), Text: r.key("text")}
	return r.see(teamv1.Docs(r.tx).Update(doc, "text").Get())
}

func (r *mixRun) callAsCaller() error {
	characters := rpgv1.Characters(r.tx).AsCaller()
	_ = r.see(characters.Read(r.character).Get())
	_ = r.see(teamv1.Docs(r.tx).AsCaller().Read(mixDoc(r.random.IntN(mixInstances))).Get())
	c := &rpgv1.Character{Id: r.character, Fullname: r.key("Renamed "), Currency: &rpgv1.Currency{Gold: 1 << 20}}
	return r.see(characters.Update(c, []string{"fullname", "fullname", "currency"}[r.random.IntN(3)]).Get())
}

// anyPrecondition returns a precondition that often holds, and often does not.
func anyPrecondition(random *rand.Rand) *txn.Precondition {
	return []*txn.Precondition{{Exists: true}, {Absent: true}, {Versions: []uint64{1}}, {OtherThan: []uint64{1}}}[random.IntN(4)]
}

func (r *mixRun) require() error {
	return r.see(txn.Call(r.tx, rpgv1.CharacterFund(r.character, behaves.funds()).Require(anyPrecondition(r.random))).Get())
}

func (r *mixRun) read() error {
	c, err := rpgv1.Characters(r.tx).Read(r.character).Get()
	_ = r.see(c, err)
	_ = r.see(c.GetItems() == nil, nil)
	_ = r.see(rpgv1.Offers(r.tx).Read(r.key("offer")).Get())
	seats, err := ticketsv1.Seats(r.tx).Available(showKey).List()
	for _, seat := range seats {
		_ = r.see(seat, nil)
	}
	return err
}

func (r *mixRun) readAsMember() error {
	if err := teamv1.Members(r.tx).RequireRole(mixOrg); err != nil {
		return err
	}
	if r.oneIn(3) { // nobody else can share such a run
		_ = r.see(r.tx.Caller().Name, nil)
	}
	return r.read()
}

func (r *mixRun) refuse() error {
	_ = r.trade()
	return txn.Errorf(errcode.FailedPrecondition, "%q is refused after %v", r.character, r.seen)
}

// misbehave keeps, shares and changes messages, and makes handlers do so.
func (r *mixRun) misbehave() error {
	characters := rpgv1.Characters(r.tx).Trusted()
	given := misdeed(r.random.Int64N(int64(failsAfterChange))).funds()
	first := characters.Fund(r.character, given)
	_ = r.see(given, nil)
	given.Currency.Gold, given.Currency.Faction_1, given.Items = 2, int64(behaves), []*rpgv1.Item{}
	read := characters.Read(r.character)
	if r.oneIn(2) {
		characters.Fund(r.key("character"), given)
	}
	for _, future := range []txn.Future[*rpgv1.Character]{first, read, first, characters.Read(r.character)} {
		c, err := future.Get()
		if r.see(c, err) != nil {
			return err
		}
		_ = r.see(c.Items == nil, nil)
		if r.oneIn(2) {
			r.app.kept.keep(c)
		} else {
			r.app.kept.spoil(c)
		}
	}
	return nil
}

// mishandleErrors makes a handler fail after it has changed its instance, and ignores or swallows the error.
func (r *mixRun) mishandleErrors() error {
	characters := rpgv1.Characters(r.tx).Trusted()
	failed := characters.Fund(r.character, (failsAfterChange + misdeed(r.random.IntN(3))).funds())
	if r.oneIn(2) {
		_ = r.see(failed.Get())
	}
	return r.see(characters.Fund(r.character, behaves.funds()).Get())
}

func (r *mixRun) panicOrRecover() error {
	if r.oneIn(3) {
		defer func() { _ = recover() }()
	}
	_ = r.trade()
	if r.oneIn(2) {
		_ = r.see(rpgv1.Characters(r.tx).Trusted().Fund(r.character, panics.funds()).Get())
		_ = r.trade()
	}
	panic("an unruly function")
}

// callInvalidly makes a call that is invalid, but whose text is not.
func (r *mixRun) callInvalidly() error {
	_ = r.trade()
	s := rpgv1.CharacterFund(r.character, behaves.funds()).Trusted()
	switch r.random.IntN(7) {
	case 0:
		s.Key = ""
	case 1:
		s.Command = "Unknown"
	case 2:
		s.Concern = "unknown"
	case 3:
		s.Payload = &rpgv1.Funds{Items: []*rpgv1.Item{{Id: "\xff"}}}
	case 4:
		s.Payload = &rpgv1.Item{Id: "another type"}
	case 5:
		s.Payload = (*rpgv1.Funds)(nil)
	default:
		s.Payload = &rpgv1.Funds{Items: []*rpgv1.Item{nil}}
	}
	return r.see(txn.Call(r.tx, s).Get())
}

// callWithInvalidText makes a call that the direct run leaves to the general path.
func (r *mixRun) callWithInvalidText() error {
	_ = r.trade()
	s := rpgv1.CharacterFund(r.character, behaves.funds())
	*[]*string{&s.Key, &s.Concern, &s.Command}[r.random.IntN(3)] += []string{"\xff", "\x00"}[r.random.IntN(2)]
	_ = r.see(txn.Call(r.tx, s).Get())
	return nil
}
