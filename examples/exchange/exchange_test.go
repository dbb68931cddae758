package main

import (
	"cmp"
	"errors"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/examples/exchange/logic"
	pb "github.com/rocketcycle/rocketcycle/examples/exchange/proto/exchange/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

const usd = logic.Dollars

var (
	users   = []string{"anna", "bert", "cleo", "dirk"}
	markets = []string{"HE3", "XEN"}
)

// holdings maps "user asset" to an amount that is not zero.
type holdings map[string]int64

func (h holdings) add(user, asset string, amount int64) {
	key := user + " " + asset
	h[key] += amount
	if h[key] == 0 {
		delete(h, key)
	}
}

// all returns the instances of a Concern, ordered by key.
func all[M proto.Message](instances map[string]proto.Message) (out []M) {
	for _, key := range slices.Sorted(maps.Keys(instances)) {
		out = append(out, instances[key].(M))
	}
	return out
}

// totals sums each asset over the accounts, the open orders and the withdrawals.
func totals(instances func(concern string) map[string]proto.Message) map[string]int64 {
	sums := map[string]int64{}
	for _, a := range all[*pb.Account](instances(pb.AccountConcern)) {
		for _, f := range a.Balances {
			sums[f.Asset] += f.Amount
		}
	}
	for _, o := range all[*pb.Order](instances(pb.OrderConcern)) {
		if o.Side == pb.Side_BUY {
			sums[usd] += o.Price * o.Remaining
		} else {
			sums[o.Market] += o.Remaining
		}
	}
	for _, w := range all[*pb.Withdrawal](instances(pb.WithdrawalConcern)) {
		sums[w.Funds.Asset] += w.Funds.Amount
	}
	return sums
}

// open creates the markets, and gives each user the same amount of dollars, and of units of each other asset. It
// returns the total of each asset.
func open(t *testing.T, r txn.Runner, dollars, units int64) map[string]int64 {
	t.Helper()
	supply := map[string]int64{}
	for asset, amount := range map[string]int64{usd: dollars, markets[0]: units, markets[1]: units} {
		if asset != usd {
			if _, err := txn.Do(t.Context(), r, pb.MarketCreate(&pb.Market{Id: asset})); err != nil {
				t.Fatal(err)
			}
		}
		for _, user := range users {
			deposit := &pb.DepositRequest{Owner: user, Funds: &pb.Funds{Asset: asset, Amount: amount}}
			if _, err := txn.Do(t.Context(), r, pb.ExchangeDeposit(deposit)); err != nil {
				t.Fatal(err)
			}
			supply[asset] += amount
		}
	}
	return supply
}

// venue is an exchange in memory. At the end of the test, it checks that every asset was conserved.
type venue struct {
	*concerntest.Runner
	t *testing.T
}

func newVenue(t *testing.T, bank pb.WithdrawalHandler, dollars, units int64) venue {
	r := concerntest.NewRunner(t, concerntest.Config{
		Concerns: logic.Concerns(bank), Functions: pb.NewExchange(logic.Exchange{}).Functions,
	})
	supply := open(t, r, dollars, units)
	t.Cleanup(func() {
		if got := totals(r.Instances); !maps.Equal(got, supply) {
			t.Errorf("the totals are %v, want %v", got, supply)
		}
	})
	return venue{r, t}
}

func endUser(name string) txn.Caller { return txn.Caller{ID: "jwt:" + name, Name: name, EndUser: true} }

func (v venue) place(user string, in *pb.PlaceOrderRequest) *concerntest.Transaction[*pb.Order] {
	return concerntest.StartAs(v.t, v.Runner, endUser(user), pb.ExchangePlaceOrder(in))
}

func (v venue) cancel(user, id string) *concerntest.Transaction[*pb.Order] {
	return concerntest.StartAs(v.t, v.Runner, endUser(user), pb.ExchangeCancelOrder(&pb.CancelOrderRequest{Id: id}))
}

func (v venue) withdraw(user string, amount int64, address string) *concerntest.Transaction[*pb.Withdrawal] {
	in := &pb.Withdrawal{Owner: "dirk", Funds: &pb.Funds{Asset: usd, Amount: amount}, Address: address}
	return concerntest.StartAs(v.t, v.Runner, endUser(user), pb.ExchangeWithdraw(in))
}

func (v venue) balances() holdings {
	h := holdings{}
	for _, a := range all[*pb.Account](v.Instances(pb.AccountConcern)) {
		for _, f := range a.Balances {
			h.add(a.Id, f.Asset, f.Amount)
		}
	}
	return h
}

func (v venue) has(user, asset string, want int64) {
	v.t.Helper()
	if got := v.balances()[user+" "+asset]; got != want {
		v.t.Errorf("%s has %d %s, want %d", user, got, asset, want)
	}
}

func buy(quantity, price int64) *pb.PlaceOrderRequest {
	return &pb.PlaceOrderRequest{Market: "HE3", Side: pb.Side_BUY, Quantity: quantity, Price: price}
}

func sell(quantity, price int64) *pb.PlaceOrderRequest {
	return &pb.PlaceOrderRequest{Market: "HE3", Side: pb.Side_SELL, Quantity: quantity, Price: price}
}

func randomOrder(rnd *rand.Rand) *pb.PlaceOrderRequest {
	return &pb.PlaceOrderRequest{
		Market: markets[rnd.IntN(2)], Side: pb.Side(1 + rnd.IntN(2)), Price: 95 + rnd.Int64N(10), Quantity: 1 + rnd.Int64N(20),
		Lifetime: uint32(max(0, rnd.IntN(10)-5)),
	}
}

// model is the reference for matching. It keeps the orders in a slice, oldest first, and trades one unit at a time.
// Funds stay with their owner until they are traded.
type model struct {
	wealth, volume holdings
	book           []*pb.Order
}

// available returns the funds that no order needs.
func (m *model) available() holdings {
	h := maps.Clone(m.wealth)
	for _, o := range m.book {
		if o.Side == pb.Side_BUY {
			h.add(o.Owner, usd, -o.Price*o.Remaining)
		} else {
			h.add(o.Owner, o.Market, -o.Remaining)
		}
	}
	return h
}

// place reports whether the owner can afford the order.
func (m *model) place(order *pb.Order) bool {
	m.book = append(m.book, order)
	defer m.remove(func(o *pb.Order) bool { return o.Remaining == 0 })
	if slices.Min(slices.Collect(maps.Values(m.available()))) < 0 {
		order.Remaining = 0
		return false
	}
	sign := map[pb.Side]int64{pb.Side_BUY: 1, pb.Side_SELL: -1}[order.Side]
	for order.Remaining > 0 {
		crossing := slices.DeleteFunc(slices.Clone(m.book), func(o *pb.Order) bool {
			return o.Market != order.Market || o.Side == order.Side || o.Remaining == 0 || sign*o.Price > sign*order.Price
		})
		if len(crossing) == 0 {
			break
		}
		best := slices.MinFunc(crossing, func(a, b *pb.Order) int { return cmp.Compare(sign*a.Price, sign*b.Price) })
		if best.Owner == order.Owner {
			best.Remaining = 0
			continue
		}
		for o, units := range map[*pb.Order]int64{order: sign, best: -sign} {
			o.Remaining--
			m.wealth.add(o.Owner, o.Market, units)
			m.wealth.add(o.Owner, usd, -units*best.Price)
			m.volume.add(o.Owner, usd, best.Price)
		}
	}
	return true
}

func (m *model) remove(which func(*pb.Order) bool) { m.book = slices.DeleteFunc(m.book, which) }

func TestMatchingAgreesWithModel(t *testing.T) {
	steps := 5000
	if testing.Short() {
		steps = 400
	}
	v, rnd := newVenue(t, fakeBank{}, 6000, 40), rand.New(rand.NewPCG(1, 2))
	m := &model{wealth: v.balances(), volume: holdings{}}
	expiry, seen := map[*pb.Order]time.Time{}, map[string]int{}
	for step := range steps {
		user := users[rnd.IntN(len(users))]
		switch action := rnd.IntN(10); {
		case action == 0:
			v.Advance(time.Second)
			seen["expired"] += len(m.book)
			m.remove(func(o *pb.Order) bool { return expiry[o].Equal(v.Now()) })
			seen["expired"] -= len(m.book)
		case action <= 2 && len(m.book) > 0:
			order := m.book[rnd.IntN(len(m.book))]
			if user != order.Owner {
				v.cancel(user, order.Id).Rejected(errcode.PermissionDenied)
			}
			v.cancel(order.Owner, order.Id).Ok()
			m.remove(func(o *pb.Order) bool { return o == order })
		default:
			in := randomOrder(rnd)
			order := &pb.Order{Owner: user, Market: in.Market, Side: in.Side, Price: in.Price, Remaining: in.Quantity}
			if !m.place(order) {
				v.place(user, in).Rejected(errcode.FailedPrecondition, "balance")
				seen["rejected"]++
				break
			}
			placed, _ := v.place(user, in).Ok().Result()
			order.Id, expiry[order] = placed.Id, v.Now().Add(time.Duration(in.Lifetime)*time.Second)
			if placed.Remaining != order.Remaining {
				t.Fatalf("step %d: %d of %v remain, want %d", step, placed.Remaining, in, order.Remaining)
			}
		}
		if got, want := remaining(all[*pb.Order](v.Instances(pb.OrderConcern))), remaining(m.book); !maps.Equal(got, want) {
			t.Fatalf("step %d: the book is %v, want %v", step, got, want)
		}
		if got, want := v.balances(), m.available(); !maps.Equal(got, want) {
			t.Fatalf("step %d: the balances are %v, want %v", step, got, want)
		}
	}
	ofAccounts, ofTrades := holdings{}, holdings{}
	for _, a := range all[*pb.Account](v.Instances(pb.AccountConcern)) {
		ofAccounts.add(a.Id, usd, a.Volume)
	}
	for _, trade := range all[*pb.Trade](v.Instances(pb.TradeConcern)) {
		ofTrades.add(trade.Taker, usd, trade.Price*trade.Quantity)
		ofTrades.add(trade.Maker, usd, trade.Price*trade.Quantity)
		seen["traded"]++
	}
	if !maps.Equal(ofAccounts, m.volume) || !maps.Equal(ofTrades, m.volume) {
		t.Errorf("the volumes are %v in the accounts and %v in the trades, want %v", ofAccounts, ofTrades, m.volume)
	}
	if min(seen["expired"], seen["rejected"], seen["traded"]) < 5 {
		t.Errorf("the workload covers too little: %v", seen)
	}
}

func remaining(orders []*pb.Order) map[string]int64 {
	out := map[string]int64{}
	for _, o := range orders {
		out[o.Id] = o.Remaining
	}
	return out
}

func TestExpiryReturnsWhatWasNotFilled(t *testing.T) {
	v, order := newVenue(t, fakeBank{}, 1000, 10), buy(10, 100)
	order.Lifetime = 60
	v.place("anna", order).Ok()
	v.place("bert", sell(4, 90)).Ok()
	v.Advance(59 * time.Second)
	v.has("anna", usd, 0)
	v.Advance(time.Second)
	v.has("anna", usd, 600)
	v.has("anna", "HE3", 14)
}

func TestMarketOrderTakesTheBestPricesAndNeverRests(t *testing.T) {
	v := newVenue(t, fakeBank{}, 1000, 10)
	atMarket := func(in *pb.PlaceOrderRequest) *pb.PlaceOrderRequest {
		in.AtMarket = true
		return in
	}
	v.place("anna", sell(2, 100)).Ok()
	v.place("anna", sell(3, 300)).Ok()
	v.place("bert", atMarket(buy(1, 100))).Rejected(errcode.InvalidArgument, "no price")
	v.place("bert", buy(1, 0)).Rejected(errcode.InvalidArgument, "$0.01 to $10000000.00")
	v.place("bert", atMarket(buy(5, 0))).Rejected(errcode.FailedPrecondition, "the balance is $8.00, and cannot change by -$9.00")
	v.place("bert", atMarket(buy(4, 0))).Ok()
	v.has("bert", usd, 200)
	v.place("bert", buy(2, 50)).Ok()
	v.place("anna", buy(1, 60)).Ok()
	order, _ := v.place("anna", atMarket(sell(5, 0))).Ok().Result()
	if order.Quantity != 2 || order.Remaining != 0 || order.OwnCanceled != 1 {
		t.Errorf("got %v, want 2 filled, and her own bid and the rest canceled", order)
	}
	v.has("anna", "HE3", 3)
	v.has("anna", usd, 1900)
}

// After an outage, an order can arrive before the call that expires another.
func TestOverdueOrderDoesNotTrade(t *testing.T) {
	v := newVenue(t, fakeBank{}, 1000, 10)
	order, _ := v.place("anna", sell(10, 100)).Ok().Result()
	order.Expires = timestamppb.New(v.Now())
	concerntest.Start(t, v.Runner, pb.OrderUpdate(order, "expires")).Ok()
	v.place("bert", buy(1, 100)).Ok()
	v.has("anna", "HE3", 10)
	v.has("bert", "HE3", 10)
}

func TestLargeBookIsSweptInBoundedSteps(t *testing.T) {
	const n = 1200
	v := newVenue(t, fakeBank{}, 1_000_000, n)
	var cost int64
	for i := range int64(n) {
		order := sell(1, 100+i%50)
		order.Lifetime = 60
		v.place(users[i%3], order).Ok()
		cost += order.Price
	}
	for left := int64(n); left > 0; left -= logic.MaxMatches {
		order, _ := v.place("dirk", buy(left, 200)).Ok().Result()
		if order.Quantity != logic.MaxMatches || order.Remaining != 0 {
			t.Fatalf("an order for %d has become %v, want %d filled and the rest canceled", left, order, logic.MaxMatches)
		}
	}
	v.Advance(time.Hour)
	v.has("dirk", "HE3", 2*n)
	v.has("dirk", usd, 1_000_000-cost)
	if orders, trades := len(v.Instances(pb.OrderConcern)), len(v.Instances(pb.TradeConcern)); orders != 0 || trades != n {
		t.Errorf("there are %d orders and %d trades", orders, trades)
	}
}

func TestOwnOrdersCountAsMatches(t *testing.T) {
	v := newVenue(t, fakeBank{}, 1000, 10)
	for range logic.MaxMatches + 1 {
		v.place("anna", buy(1, 1)).Ok()
	}
	v.place("anna", sell(10, 1)).Ok()
	v.has("anna", usd, 999)
	v.has("anna", "HE3", 10)
}

func TestBadRequestsChangeNothing(t *testing.T) {
	v := newVenue(t, fakeBank{}, 1000, 10)
	before := v.balances()
	for _, in := range []*pb.PlaceOrderRequest{
		buy(0, 1), buy(1, 0), buy(-1, 1), buy(1, -1), buy(-1, -1), sell(-1, 1), sell(1, math.MaxInt64),
		buy(1<<32, 1<<32), // costs 0 after an overflow
		{Market: "HE3", Price: 1, Quantity: 1}, {Market: "HE3", Side: 3, Price: 1, Quantity: 1},
	} {
		v.place("anna", in).Rejected(errcode.InvalidArgument)
	}
	v.place("anna", buy(logic.Limit, logic.Limit)).Rejected(errcode.FailedPrecondition)
	v.place("anna", &pb.PlaceOrderRequest{Market: usd, Side: pb.Side_SELL, Price: 1, Quantity: 1}).Rejected(errcode.NotFound)
	v.place("mallory", &pb.PlaceOrderRequest{Owner: "anna", Market: "HE3", Side: pb.Side_SELL, Price: 1, Quantity: 1}).
		Rejected(errcode.NotFound) // mallory has no account
	for _, amount := range []int64{0, -1, math.MinInt64} {
		v.withdraw("anna", amount, "a@b").Rejected(errcode.InvalidArgument)
		deposit := &pb.DepositRequest{Owner: "anna", Funds: &pb.Funds{Asset: usd, Amount: amount}}
		concerntest.Start(t, v.Runner, pb.ExchangeDeposit(deposit)).Rejected(errcode.InvalidArgument)
	}
	v.withdraw("anna", 1001, "a@b").Rejected(errcode.FailedPrecondition)
	v.withdraw("anna", math.MaxInt64, "a@b").Rejected(errcode.FailedPrecondition)
	v.withdraw("anna", 1, strings.Repeat("@", 101)).Rejected(errcode.InvalidArgument)
	concerntest.Start(t, v.Runner, pb.AccountCredit("anna", &pb.Funds{Asset: usd, Amount: math.MaxInt64})).
		Rejected(errcode.FailedPrecondition)
	if after := v.balances(); !maps.Equal(after, before) {
		t.Errorf("the balances changed from %v to %v", before, after)
	}
}

func TestWithdrawalIsPaidOrRefunded(t *testing.T) {
	v := newVenue(t, fakeBank{}, 1000, 10)
	v.withdraw("anna", 300, "nowhere").Rejected(errcode.FailedPrecondition, "does not know")
	v.has("anna", usd, 1000)
	paid, _ := v.withdraw("anna", 300, "anna@example.com").Ok().Result()
	if paid.Owner != "anna" || paid.Reference == "" {
		t.Errorf("the withdrawal is %v", paid)
	}
	v.has("anna", usd, 700)
}

// lossyBank loses its first response, and then refuses.
type lossyBank struct{ refusal error }

func (b lossyBank) Pay(call concern.Call, _ *pb.Withdrawal, _ *emptypb.Empty) (*pb.Withdrawal, error) {
	if call.Attempt() == 1 {
		return nil, errors.New("no response")
	}
	return nil, b.refusal
}

// A refusal that the bank has not stored says nothing about the first attempt.
func TestWithdrawalIsRefundedOnlyAfterReplayedRefusal(t *testing.T) {
	refused := txn.Errorf(errcode.FailedPrecondition, "refused")
	for refusal, left := range map[error]int64{refused.With(errdetail.StoredResponse, "true"): 1000, refused: 700} {
		v := newVenue(t, lossyBank{refusal}, 1000, 10)
		v.withdraw("anna", 300, "anna@example.com").Rejected(errcode.FailedPrecondition)
		v.has("anna", usd, left)
	}
}

type silentBank struct{}

func (silentBank) Pay(concern.Call, *pb.Withdrawal, *emptypb.Empty) (*pb.Withdrawal, error) {
	return nil, errors.New("no response")
}

// The bank may have paid, so a refund could create money.
func TestWithdrawalWithUnknownOutcomeIsNotRefunded(t *testing.T) {
	v := newVenue(t, silentBank{}, 1000, 10)
	withdrawal := v.withdraw("anna", 300, "anna@example.com")
	v.Advance(time.Hour)
	if _, err := withdrawal.Result(); err == nil || txn.AsError(err).Details[errdetail.Saga] != errdetail.SagaStuck {
		t.Errorf("got %v, want a stuck saga", err)
	}
	v.has("anna", usd, 700)
}
