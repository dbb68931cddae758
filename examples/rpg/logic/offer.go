package logic

import (
	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Other users create the offers that a user receives. These limits keep them well within what a transaction or a live
// list can hold, 4 MiB, however many senders there are.
const (
	// MaxOfferBytes is the maximum size of an encoded offer.
	MaxOfferBytes = 16 << 10
	// MaxOffersReceived is the number of open offers at which a user receives no more.
	MaxOffersReceived = 50
	// MaxOffersPerSender is how many of those one sender may have made, so that it cannot crowd out the others.
	MaxOffersPerSender = 10
)

// Offer validates offers. They have only the built-in commands.
type Offer struct{}

// ValidateCreate rejects an offer that is too large, or asks for funds that no character could carry. It removes the
// descriptions of those items, with which the sender could pass off a sword as a rope.
func (Offer) ValidateCreate(_ concern.Context, in *rpgv1.Offer) error {
	rhs := in.GetRhs()
	for _, item := range rhs.GetItems() {
		item.Description = ""
	}
	if n := proto.Size(in); n > MaxOfferBytes {
		return txn.Errorf(errcode.InvalidArgument, "the offer has %d bytes; at most %d are allowed, so trade fewer items at once",
			n, MaxOfferBytes)
	}
	_, err := add(&rpgv1.Character{Id: rhs.GetCharacterId()}, &rpgv1.Funds{Currency: rhs.GetCurrency(), Items: rhs.GetItems()})
	return err
}
