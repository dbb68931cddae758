package faults

import (
	"encoding/json"
	"strconv"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/examples/shop/partner"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const purchaseSaga = "rkcy.chaos.Purchase"

// A purchase takes fromWallet from the buyer's account and fromCard from a card. It pays all of that to the seller,
// except for a fee.
const (
	fromWallet = 2
	fromCard   = 5
	fee        = 1
	toSeller   = fromWallet + fromCard - fee
)

// Names of the commands that call the payment provider.
const (
	commandCharge        = "Charge"
	commandChargeBriefly = "ChargeBriefly" // is retried for only a second
	commandRefund        = "Refund"
)

// Cards, by the way in which the provider treats them.
const (
	goodCard     = "visa"
	declinedCard = "empty"
	// lostCard is charged, but the call times out, and its retries are rejected.
	lostCard = "lost"
	// deadCard never gets through to the provider.
	deadCard = "dead"
)

// mishap is an event that keeps a purchase from finishing.
type mishap string

const (
	stalls   mishap = "stalls" // sleeps until it is cancelled
	panics   mishap = "panics"
	exhausts mishap = "exhausts" // makes a call that fails for its whole retry period
)

// purchase is the part of a transfer that only the purchase saga uses.
type purchase struct {
	// Provider is the URL of the payment provider.
	Provider string
	// Cards are tried in order, until one is not rejected. Without any, the buyer's account pays the whole price.
	Cards []string
	// Early happens before the first step that cannot be undone, and Late after it.
	Early, Late mishap
}

// debit returns the amount that the buyer's account pays.
func (p *purchase) debit() int64 {
	if len(p.Cards) == 0 {
		return fromWallet + fromCard
	}
	return fromWallet
}

// feeAccount returns the key of the right account that receives the fee of t. Each purchase opens its own, and so
// needs the database.
func (t transfer) feeAccount() string { return "fee-" + strconv.FormatInt(t.Op, 10) }

// buy is the purchase saga. It follows the guide: it debits first and credits last, and its function never fails
// after a credit.
func buy(saga txn.Saga, t transfer) (none receipt, err error) {
	p := t.Purchase
	txn.Call(saga, enterStep(left, t.From, t.Op, -p.debit()).typed().CompensatedBy(commandUndo))
	for _, card := range p.Cards {
		err = t.charge(saga, commandCharge, card)
		if txn.CodeOf(err) != errcode.FailedPrecondition {
			break
		}
	}
	if err != nil {
		return none, err
	}
	if err := t.suffer(saga, p.Early); err != nil {
		return none, err
	}
	txn.Call(saga, enterStep(right, t.To, t.Op, toSeller).typed().WithoutCompensation())
	if err := t.suffer(saga, p.Late); err != nil {
		return none, err
	}
	credit := enterStep(right, t.feeAccount(), t.Op, fee)
	_, err = txn.Call(saga, credit.typed().WithoutCompensation()).Get()
	if txn.CodeOf(err) == errcode.NotFound {
		credit.Command = txn.CommandCreate
		_, err = txn.Call(saga, credit.typed().WithoutCompensation()).Get()
	}
	return none, err
}

func (t transfer) suffer(saga txn.Saga, m mishap) error {
	switch m {
	case stalls:
		return saga.Sleep(time.Hour)
	case panics:
		if err := saga.Sleep(0); err != nil { // let the queued steps run first
			return err
		}
		panic("on purpose")
	case exhausts:
		return t.charge(saga, commandChargeBriefly, deadCard)
	}
	return nil
}

// cardCall is the payload of the commands that call the provider.
type cardCall struct {
	partner.Client
	Charge partner.Charge
}

func (t transfer) charge(saga txn.Saga, command, card string) error {
	in := cardCall{
		partner.Client{URL: t.Purchase.Provider},
		partner.Charge{Order: strconv.FormatInt(t.Op, 10), Amount: fromCard, Card: card},
	}
	call := step{Concern: left, Key: t.From, Command: command, Entry: string(toJSON(in).GetValue())}
	_, err := txn.Call(saga, rkcyimpl.AsExternal(call.typed()).CompensatedBy(commandRefund)).Get()
	return err
}

// cardCommands returns the commands that call the provider.
func cardCommands() []rkcyimpl.Command {
	command := func(name string, within time.Duration) rkcyimpl.Command {
		return rkcyimpl.Command{
			Name: name, NewPayload: newMessage, NewResult: newMessage,
			External: &rkcyimpl.External{Within: within, Timeout: time.Second, Call: callProvider},
		}
	}
	return []rkcyimpl.Command{
		command(commandCharge, time.Hour), command(commandChargeBriefly, time.Second), command(commandRefund, time.Hour),
	}
}

// callProvider charges a card or, as a compensation, refunds it.
func callProvider(ctx concern.Call, _, payload proto.Message) (proto.Message, error) {
	var in cardCall
	if err := json.Unmarshal([]byte(payload.(*instance).GetPaths()[0]), &in); err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	if ctx.Undoes() != "" {
		return newInstance(), in.Refund(ctx, ctx.Undoes(), in.Charge.Order)
	}
	_, err := in.Client.Charge(ctx, ctx.IdempotencyKey(), in.Charge)
	return newInstance(), err
}
