package edge

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// CreateOffer proposes a trade. It ignores what the recipient carries, or offers could be used to find that out.
func (Game) CreateOffer(tx txn.Tx, in *rpgv1.TradeRequest) (*rpgv1.Offer, error) {
	if err := checkSides(in.GetLhs(), in.GetRhs()); err != nil {
		return nil, err
	}
	lhs, rhs, err := readSides(tx, in.GetLhs(), in.GetRhs())
	if err != nil {
		return nil, err
	}
	if !actsFor(tx, lhs.GetOwner()) {
		return nil, txn.Errorf(errcode.PermissionDenied, "character %q is not yours; put your own character in lhs", lhs.GetId())
	}
	funds, err := logic.Debit(lhs, gives(in.GetLhs())) // changes only this copy, and yields the items' true descriptions
	if err != nil {
		return nil, err
	}
	if tx.Caller().EndUser {
		if err := checkRoom(tx, lhs.GetOwner(), rhs.GetOwner()); err != nil {
			return nil, err
		}
	}
	return rpgv1.Offers(tx).Create(&rpgv1.Offer{
		Id:        tx.NewKey(), // never reused, so the sender cannot replace an offer that is about to be accepted
		Sender:    lhs.GetOwner(),
		Recipient: rhs.GetOwner(),
		Lhs:       &rpgv1.TradeSide{CharacterId: lhs.GetId(), Currency: funds.GetCurrency(), Items: funds.GetItems()},
		Rhs:       in.GetRhs(),
	}).Get()
}

// checkRoom returns an error unless the recipient may get another offer from the sender. The index stays locked until
// the transaction ends, so concurrent offers cannot exceed the limits together.
func checkRoom(tx txn.Tx, sender, recipient string) error {
	offers := rpgv1.Offers(tx).Trusted() // it also has those of other senders
	ids, err := offers.ByRecipient(recipient).Limit(logic.MaxOffersReceived).Keys().Get()
	switch {
	case err != nil || len(ids) < logic.MaxOffersPerSender:
		return err
	case len(ids) == logic.MaxOffersReceived:
		return txn.Errorf(errcode.FailedPrecondition, "%s has %d open offers, the limit; try again later", recipient, len(ids))
	}
	reads := make([]txn.Future[*rpgv1.Offer], len(ids))
	for i, id := range ids {
		reads[i] = offers.Read(id)
	}
	open, err := txn.All(reads)
	if err != nil {
		return err
	}
	own := slices.DeleteFunc(open, func(o *rpgv1.Offer) bool { return o.GetSender() != sender })
	if len(own) >= logic.MaxOffersPerSender {
		return txn.Errorf(errcode.FailedPrecondition, "you have %d open offers to %s, the limit; cancel one first", len(own), recipient)
	}
	return nil
}

// ReadOffers joins the caller's offers with the names of their characters. The game's page follows it as a live query.
func (Game) ReadOffers(tx txn.Tx, in *rpgv1.ReadOffersRequest) (*rpgv1.ReadOffersResponse, error) {
	index := rpgv1.Offers(tx).ByRecipient
	if in.GetSent() {
		index = rpgv1.Offers(tx).BySender
	}
	offers, err := index(tx.Caller().Name).Limit(logic.MaxOffersReceived).List()
	if err != nil {
		return nil, err
	}
	// All reads start before the first is awaited, so those that miss the cache wait for the database together.
	characters := map[string]txn.Future[*rpgv1.Character]{}
	for _, offer := range offers {
		for _, id := range []string{offer.GetLhs().GetCharacterId(), offer.GetRhs().GetCharacterId()} {
			if _, started := characters[id]; !started {
				characters[id] = rpgv1.Characters(tx).Read(id)
			}
		}
	}
	out := &rpgv1.ReadOffersResponse{}
	for _, offer := range offers {
		lhs, lhsErr := nameOf(characters[offer.GetLhs().GetCharacterId()])
		rhs, rhsErr := nameOf(characters[offer.GetRhs().GetCharacterId()])
		if err := cmp.Or(lhsErr, rhsErr); err != nil {
			return nil, err
		}
		out.Offers = append(out.Offers, &rpgv1.OfferView{Offer: offer, LhsName: lhs, RhsName: rhs})
	}
	return out, nil
}

// nameOf returns the name of a character, or "" if it has been deleted.
func nameOf(read txn.Future[*rpgv1.Character]) (string, error) {
	character, _, err := txn.Found(read.Get())
	return character.GetFullname(), err
}

// AcceptOffer deletes an offer and makes its trade, so an offer is accepted at most once. The offer is the
// sender's consent to the trusted calls with which Trade changes that character.
func (g Game) AcceptOffer(tx txn.Tx, in *rpgv1.AcceptOfferRequest) (*rpgv1.Character, error) {
	if err := service.Require("id", in.GetId()); err != nil {
		return nil, err
	}
	offer, err := rpgv1.Offers(tx).AsCaller().Delete(in.GetId()).Get()
	if err != nil {
		return nil, err
	}
	if !actsFor(tx, offer.GetRecipient()) {
		return nil, txn.Errorf(errcode.PermissionDenied, "only the recipient can accept offer %q", offer.GetId())
	}
	lhs, rhs, err := readSides(tx, offer.GetLhs(), offer.GetRhs())
	if txn.CodeOf(err) == errcode.NotFound || err == nil && !stillValid(offer, lhs, rhs) {
		// The reason could reveal what the sender carries.
		return nil, txn.Errorf(errcode.FailedPrecondition, "offer %q is no longer valid; cancel it", offer.GetId())
	} else if err != nil {
		return nil, err
	}
	traded, err := g.Trade(tx, &rpgv1.TradeRequest{Lhs: offer.GetLhs(), Rhs: offer.GetRhs()})
	return traded.GetRhs(), err
}

// stillValid reports whether the characters of an offer belong to its two parties, and lhs has exactly what it offers.
func stillValid(offer *rpgv1.Offer, lhs, rhs *rpgv1.Character) bool {
	funds, err := logic.Debit(lhs, gives(offer.GetLhs()))
	return err == nil && proto.Equal(funds, gives(offer.GetLhs())) && lhs.GetOwner() == offer.GetSender() &&
		rhs.GetOwner() == offer.GetRecipient()
}

// readSides returns copies of the two characters, including their private fields.
func readSides(tx txn.Tx, lhs, rhs *rpgv1.TradeSide) (_, _ *rpgv1.Character, err error) {
	characters := rpgv1.Characters(tx)
	both, err := txn.All([]txn.Future[*rpgv1.Character]{characters.Read(lhs.GetCharacterId()), characters.Read(rhs.GetCharacterId())})
	if err != nil {
		return nil, nil, err
	}
	return both[0], both[1], nil
}

// actsFor reports whether the caller is the given user, or staff.
func actsFor(tx txn.Tx, user string) bool {
	caller := tx.Caller()
	return !caller.EndUser || caller.Name == user
}
