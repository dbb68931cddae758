// Package logic implements the exchange.
package logic

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/rocketcycle/rocketcycle/examples/exchange/proto/exchange/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	// Dollars is the asset in which prices are quoted.
	Dollars = "USD"
	// Limit is the highest price, quantity or deposit. The product of two such numbers cannot overflow.
	Limit = 1_000_000_000
	// MaxMatches is the number of orders that one order can meet. Users fill the book, so without a bound they would
	// decide how long a transaction keeps all others waiting.
	MaxMatches = 100
)

// Concerns returns the Concerns of an exchange that pays withdrawals through the given bank.
func Concerns(bank pb.WithdrawalHandler) []platform.Concern {
	return []platform.Concern{
		pb.NewAccount(account{}), pb.NewMarket(market{}), pb.NewOrder(nil), pb.NewTrade(nil), pb.NewWithdrawal(bank),
	}
}

// Exchange implements pb.ExchangeHandler.
type Exchange struct{}

// PlaceOrder takes the funds that the order can cost, and then matches it. A market order has the price 0.
func (Exchange) PlaceOrder(tx txn.Tx, in *pb.PlaceOrderRequest) (*pb.Order, error) {
	if in.Side != pb.Side_BUY && in.Side != pb.Side_SELL {
		return nil, txn.Errorf(errcode.InvalidArgument, "the side must be BUY or SELL")
	}
	switch {
	case in.Quantity < 1 || in.Quantity > Limit:
		return nil, txn.Errorf(errcode.InvalidArgument, "the quantity must be 1 to %d", Limit)
	case in.AtMarket && in.Price != 0:
		return nil, txn.Errorf(errcode.InvalidArgument, "a market order has no price")
	case !in.AtMarket && (in.Price < 1 || in.Price > Limit):
		return nil, txn.Errorf(errcode.InvalidArgument, "the price must be %s to %s", format(Dollars, 1), format(Dollars, Limit))
	}
	market, err := pb.Markets(tx).Admit(in.Market, &emptypb.Empty{}).Get()
	if err != nil {
		return nil, err
	}
	order := &pb.Order{
		Id: tx.NewKey(), Owner: owner(tx, in.Owner), Market: market.Id, Sequence: market.Sequence,
		Side: in.Side, Price: in.Price, Quantity: in.Quantity, Remaining: in.Quantity,
	}
	if _, err := pb.Accounts(tx).Debit(order.Owner, held(order)).Get(); err != nil {
		return nil, err
	}
	ownCanceled, err := match(tx, order)
	if err == nil && order.Remaining > 0 {
		order, err = addToBook(tx, order, in.Lifetime)
	}
	if err != nil {
		return nil, err
	}
	order.OwnCanceled = ownCanceled
	return order, nil
}

func addToBook(tx txn.Tx, order *pb.Order, lifetime uint32) (*pb.Order, error) {
	if lifetime > 0 {
		expires := tx.Now().Add(time.Duration(lifetime) * time.Second)
		order.Expires = timestamppb.New(expires)
		cancel := pb.ExchangeCancelOrder(&pb.CancelOrderRequest{Id: order.Id})
		pb.Orders(tx).ScheduleCall(order.Id, "expiry", cancel.At(expires))
	}
	return pb.Orders(tx).Create(order).Get()
}

// CancelOrder fails unless the caller owns the order, or is staff.
func (Exchange) CancelOrder(tx txn.Tx, in *pb.CancelOrderRequest) (*pb.Order, error) {
	order, err := pb.Orders(tx).AsCaller().Delete(in.Id).Get()
	if err == nil {
		release(tx, order)
	}
	return order, err
}

// match trades an order with the other side of the book, best price first and then oldest first, at the book's prices.
// It returns the number of the taker's own orders that it has canceled.
func match(tx txn.Tx, taker *pb.Order) (ownCanceled int32, _ error) {
	orders := pb.Orders(tx)
	book := orders.Asks(taker.Market).AtMost(cmp.Or(taker.Price, Limit))
	if taker.Side == pb.Side_SELL {
		book = orders.Bids(taker.Market).AtLeast(taker.Price)
	}
	matches := 0
	for maker, err := range book.All() {
		if err != nil {
			return 0, err
		}
		// Cancel the rest, which would cross the book. An error would leave a wall of tiny orders in place forever.
		if matches == MaxMatches {
			cancelRest(tx, taker)
			break
		}
		matches++
		if maker.Owner == taker.Owner {
			ownCanceled++
		}
		// Users cannot trade with themselves, nor with an order whose expiry is overdue.
		if maker.Owner != taker.Owner && (maker.Expires == nil || maker.Expires.AsTime().After(tx.Now())) {
			trade := &pb.Trade{
				Id: tx.NewKey(), Taker: taker.Owner, Maker: maker.Owner, Market: taker.Market, Side: taker.Side,
				Price: maker.Price, Quantity: min(taker.Remaining, maker.Remaining),
				Sequence: taker.Sequence, Time: timestamppb.New(tx.Now()),
			}
			pb.Trades(tx).Create(trade)
			fill(tx, taker, trade)
			fill(tx, maker, trade)
			if maker.Remaining > 0 {
				orders.Trusted().Update(maker, "remaining")
				break
			}
		}
		orders.Trusted().Delete(maker.Id)
		release(tx, maker)
		if taker.Remaining == 0 {
			break
		}
	}
	if taker.Price == 0 {
		cancelRest(tx, taker)
	}
	return ownCanceled, nil
}

// cancelRest reduces an order that is not in the book to what has been filled.
func cancelRest(tx txn.Tx, order *pb.Order) {
	release(tx, order)
	order.Quantity -= order.Remaining
	order.Remaining = 0
}

// fill pays the owner of an order for a trade. A buyer also gets back what the order held above the trade's price. A
// market order has held nothing, so its buyer pays here, and the whole order fails if the dollars run out.
func fill(tx txn.Tx, order *pb.Order, t *pb.Trade) {
	order.Remaining -= t.Quantity
	value := t.Price * t.Quantity
	credits := []*pb.Funds{{Asset: Dollars, Amount: value}}
	if order.Side == pb.Side_BUY {
		credits = []*pb.Funds{{Asset: t.Market, Amount: t.Quantity}, {Asset: Dollars, Amount: order.Price*t.Quantity - value}}
	}
	pb.Accounts(tx).Trusted().Settle(order.Owner, &pb.Settlement{Credits: credits, Volume: value})
}

// release returns the funds of a deleted order, and cancels its expiry.
func release(tx txn.Tx, order *pb.Order) {
	if order.Remaining > 0 {
		pb.Accounts(tx).Trusted().Credit(order.Owner, held(order))
	}
	if order.Expires != nil {
		pb.Orders(tx).Trusted().CancelCall(order.Id, "expiry")
	}
}

// held returns the funds that an order holds.
func held(order *pb.Order) *pb.Funds {
	if order.Side == pb.Side_BUY {
		return &pb.Funds{Asset: Dollars, Amount: order.Price * order.Remaining}
	}
	return &pb.Funds{Asset: order.Market, Amount: order.Remaining}
}

// owner returns the user for whom a request acts. Only staff can choose one.
func owner(tx txn.Tx, requested string) string {
	if caller := tx.Caller(); caller.EndUser {
		return caller.Name
	}
	return requested
}

// Deposit opens the account if it is the user's first.
func (Exchange) Deposit(tx txn.Tx, in *pb.DepositRequest) (*pb.Account, error) {
	if asset, amount := in.Funds.GetAsset(), in.Funds.GetAmount(); amount < 1 || amount > Limit {
		return nil, txn.Errorf(errcode.InvalidArgument, "the amount must be %s to %s", format(asset, 1), format(asset, Limit))
	}
	pb.Accounts(tx).Ensure(&pb.Account{Id: in.Owner})
	return pb.Accounts(tx).Credit(in.Owner, in.Funds).Get()
}

// Withdraw is a saga, so it holds no lock while the bank works. If a step fails, the earlier ones are undone.
func (Exchange) Withdraw(saga txn.Saga, in *pb.Withdrawal) (*pb.Withdrawal, error) {
	if in.Funds.GetAmount() < 1 || len(in.Address) > 100 {
		return nil, txn.Errorf(errcode.InvalidArgument, "the amount must be positive, and the address at most 100 bytes")
	}
	w := &pb.Withdrawal{Id: saga.RequestKey(), Owner: owner(saga, in.Owner), Funds: in.Funds, Address: in.Address}
	pb.Accounts(saga).Debit(w.Owner, w.Funds)
	pb.Withdrawals(saga).Create(w) // fails if the request was paid before, and its idempotency key has expired
	paid, err := pb.Withdrawals(saga).Pay(w.Id, &emptypb.Empty{}).Get()
	if err != nil {
		return nil, err
	}
	return txn.Call(saga, pb.WithdrawalUpdate(paid, "reference").WithoutCompensation()).Get()
}

type account struct{}

func (account) Credit(_ concern.Context, a *pb.Account, in *pb.Funds) (*pb.Account, error) {
	return a, add(a, in.Asset, in.Amount)
}

func (account) Debit(_ concern.Context, a *pb.Account, in *pb.Funds) (*pb.Account, error) {
	return a, add(a, in.Asset, -in.Amount)
}

func (account) Settle(_ concern.Context, a *pb.Account, in *pb.Settlement) (*pb.Account, error) {
	for _, funds := range in.Credits {
		if err := add(a, funds.Asset, funds.Amount); err != nil {
			return nil, err
		}
	}
	a.Volume += min(in.Volume, math.MaxInt64-a.Volume)
	return a, nil
}

// add changes a balance, unless it would become negative or overflow.
func add(a *pb.Account, asset string, amount int64) error {
	i := slices.IndexFunc(a.Balances, func(f *pb.Funds) bool { return f.Asset == asset })
	if i < 0 {
		i, a.Balances = len(a.Balances), append(a.Balances, &pb.Funds{Asset: asset})
	}
	balance := a.Balances[i]
	if balance.Amount+amount < 0 { // a sum that overflows is negative too
		return txn.Errorf(errcode.FailedPrecondition, "the balance is %s, and cannot change by %s",
			format(asset, balance.Amount), format(asset, amount))
	}
	balance.Amount += amount
	return nil
}

// format writes an amount for people, who would take cents for dollars.
func format(asset string, amount int64) string {
	switch {
	case asset != Dollars:
		return fmt.Sprintf("%d %s", amount, asset)
	case amount < 0:
		return fmt.Sprintf("-$%d.%02d", -(amount / 100), -(amount % 100))
	}
	return fmt.Sprintf("$%d.%02d", amount/100, amount%100)
}

type market struct{}

func (market) Admit(_ concern.Context, m *pb.Market, _ *emptypb.Empty) (*pb.Market, error) {
	m.Sequence++
	return m, nil
}
