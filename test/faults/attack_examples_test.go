package faults

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	exchangev1 "github.com/rocketcycle/rocketcycle/examples/exchange/proto/exchange/v1"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/examples/shop/partner"
	shopv1 "github.com/rocketcycle/rocketcycle/examples/shop/proto/shop/v1"
	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/oncall"
)

// requests maps the short name of a method to a request for it.
type requests map[protoreflect.Name]proto.Message

func optionsOf(m protoreflect.MethodDescriptor) *edgev1.MethodOptions {
	return proto.GetExtension(m.Options(), edgev1.E_Method).(*edgev1.MethodOptions)
}

// onEveryMethod returns attacks on all methods that some protobuf packages open to end users. They fail unless prepare
// returns a request for each, so a new method cannot be forgotten.
func onEveryMethod(name string, prepare func(user string) (requests, error), packages ...protoreflect.FullName) []attack {
	var methods []protoreflect.MethodDescriptor
	for _, p := range packages {
		protoregistry.GlobalFiles.RangeFilesByPackage(p, func(file protoreflect.FileDescriptor) bool {
			for i := range file.Services().Len() {
				all := file.Services().Get(i).Methods()
				for j := range all.Len() {
					if access.OpenToEndUsers(optionsOf(all.Get(j))) {
						methods = append(methods, all.Get(j))
					}
				}
			}
			return true
		})
	}
	valid := func(user string) (shots []shot, err error) {
		own, err := prepare(user)
		if err != nil {
			return nil, err
		}
		for _, m := range methods {
			if own[m.Name()] == nil {
				return nil, fmt.Errorf("end users can call %s, but the scenario has no request for it", m.FullName())
			}
			shots = append(shots, shot{method: fmt.Sprintf("/%s/%s", m.Parent().FullName(), m.Name()), message: own[m.Name()]})
		}
		return shots, nil
	}
	byMethod := sync.OnceValue(func() (all [][][]byte) {
		for _, m := range methods {
			const otherFields = 28 << 10
			limit := max(int(optionsOf(m).GetMaxRequestBytes()), defaults.UserRequestBytes)
			all = append(all, paddings(m.Input(), limit-otherFields))
		}
		return all
	})
	padded := func(user string) (shots []shot, err error) {
		plain, err := valid(user)
		for i, s := range plain {
			for _, s.padding = range byMethod()[i] {
				shots = append(shots, s)
			}
		}
		return shots, err
	}
	return []attack{
		{name: name, prepare: valid, send: readingAll},
		{name: name + "-abandoned", prepare: valid, send: leavingEarly},
		{name: name + "-padded", prepare: padded, send: readingAll},
	}
}

// randomText returns n bytes that compression can shrink to no less than five eighths.
func randomText(n int) string {
	var text strings.Builder
	for text.Len() < n {
		text.WriteString(rand.Text())
	}
	return text.String()[:n]
}

func besiegeGame(t *testing.T) (*besieged, []attack) {
	b, ctx := besiege(t, "rpg"), t.Context()
	b.concern, b.table = "player", "player"
	b.write = func(ctx context.Context, conn grpc.ClientConnInterface) (string, error) {
		player := &rpgv1.Player{Username: "u" + rand.Text()}
		player, err := rpgv1.NewRpgServiceClient(conn).CreatePlayer(ctx, &rpgv1.CreatePlayerRequest{Player: player})
		return player.GetId(), err
	}
	// largeTrade asks for as many items as an offer can hold.
	largeTrade := func(user string) *rpgv1.TradeRequest {
		in := &rpgv1.TradeRequest{Lhs: &rpgv1.TradeSide{CharacterId: user + "-a"}, Rhs: &rpgv1.TradeSide{CharacterId: user + "-b"}}
		for i := range 1000 {
			in.Rhs.Items = append(in.Rhs.Items, &rpgv1.Item{Id: fmt.Sprintf("%012d", i)})
		}
		return in
	}
	// join gives a user a player, two characters and an offer of 16 KB, and returns the offer's key.
	join := func(user string) (string, error) {
		game := rpgv1.NewRpgServiceClient(b.staff)
		player := &rpgv1.Player{Id: user, Username: user, Owner: user, Active: true}
		_, err := game.CreatePlayer(ctx, &rpgv1.CreatePlayerRequest{Player: player})
		for _, id := range []string{user + "-a", user + "-b"} {
			character := &rpgv1.Character{Id: id, PlayerId: user, Fullname: id, Active: true}
			_, failed := game.CreateCharacter(ctx, &rpgv1.CreateCharacterRequest{Character: character})
			err = errors.Join(err, failed)
		}
		offer, failed := game.CreateOffer(ctx, largeTrade(user))
		if failed == nil && offer.GetSender() != user {
			failed = fmt.Errorf("%s cannot see the offer of %q", user, offer.GetSender())
		}
		return offer.GetId(), errors.Join(err, failed)
	}
	// largeReads repeats the offer's key: as often as a request allows, and as often as a response does.
	largeReads := func(user string) (shots []shot, err error) {
		offer, err := join(user)
		for _, n := range []int{1000, 250, 50} {
			shots = append(shots, shot{method: edgev1.ReadService_Read_FullMethodName, message: &edgev1.ReadRequest{
				Concern: "offer", Keys: slices.Repeat([]string{offer}, n),
			}})
		}
		return shots, err
	}
	list := []attack{
		{name: "unread-grpc", prepare: largeReads, send: unreadGRPC},
		{name: "unread-frames", prepare: largeReads, send: unreadFrame},
		{name: "unread-json", prepare: largeReads, send: unreadJSON},
		{name: "uploads", prepare: largeReads, send: unfinishedUpload},
		{name: "headers", prepare: largeReads, send: unfinishedHeaders},
	}
	return b, append(list, onEveryMethod("methods", func(user string) (requests, error) {
		offer, err := join(user)
		active := &fieldmaskpb.FieldMask{Paths: []string{"active"}}
		return requests{
			"CreatePlayer":    &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Username: "contested"}},
			"ReadPlayer":      &rpgv1.ReadPlayerRequest{Id: user},
			"UpdatePlayer":    &rpgv1.UpdatePlayerRequest{Player: &rpgv1.Player{Id: user, Active: true}, UpdateMask: active},
			"DeletePlayer":    &rpgv1.DeletePlayerRequest{Id: user},
			"CreateCharacter": &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{PlayerId: user, Fullname: user}},
			"ReadCharacter":   &rpgv1.ReadCharacterRequest{Id: user + "-a"},
			"UpdateCharacter": &rpgv1.UpdateCharacterRequest{
				Character: &rpgv1.Character{Id: user + "-a", Active: true}, UpdateMask: active,
			},
			"DeleteCharacter": &rpgv1.DeleteCharacterRequest{Id: "missing"},
			"CreateOffer":     largeTrade(user),
			"ReadOffers":      &rpgv1.ReadOffersRequest{},
			"AcceptOffer":     &rpgv1.AcceptOfferRequest{Id: offer}, // fails at its last step, so it can be repeated
			"CancelOffer":     &rpgv1.CancelOfferRequest{Id: "missing"},
		}, err
	}, "rpg.v1")...)
}

func besiegeExchange(t *testing.T) (*besieged, []attack) {
	b, ctx := besiege(t, "exchange"), t.Context()
	staff := exchangev1.NewExchangeClient(b.staff)
	bid := func(user, market string) *exchangev1.PlaceOrderRequest {
		return &exchangev1.PlaceOrderRequest{Owner: user, Market: market, Side: exchangev1.Side_BUY, Price: 1, Quantity: 1}
	}
	b.concern, b.table = "order", "orders"
	b.write = func(ctx context.Context, conn grpc.ClientConnInterface) (string, error) {
		order, err := exchangev1.NewExchangeClient(conn).PlaceOrder(ctx, bid(bystander, "HE3"))
		return order.GetId(), err
	}
	// join gives a user funds, and places bids of one cent for it.
	join := func(user, market string, bids int) error {
		for _, asset := range []string{"USD", market} {
			funds := &exchangev1.Funds{Asset: asset, Amount: 1_000_000_000}
			if _, err := staff.Deposit(ctx, &exchangev1.DepositRequest{Owner: user, Funds: funds}); err != nil {
				return err
			}
		}
		return inParallel(bids, func(int) error {
			_, err := staff.PlaceOrder(ctx, bid(user, market))
			return err
		})
	}
	for _, market := range []string{"HE3", "XEN"} {
		_, err := staff.CreateMarket(ctx, &exchangev1.Market{Id: market})
		noError(t, err)
	}
	noError(t, join(bystander, "HE3", 10_000))

	// slowList has a filter of 8 KB that matches nothing. Each n gives another statement.
	slowList := func(n int) *edgev1.ListRequest {
		var terms []string
		for i := range 680 - n {
			terms = append(terms, fmt.Sprintf("id=z%d*", i))
		}
		return &edgev1.ListRequest{Concern: "order", Filter: strings.Join(terms, " OR ")}
	}
	slowLists := func(string) (shots []shot, _ error) {
		for n := range 20 {
			shots = append(shots, shot{method: edgev1.ReadService_List_FullMethodName, message: slowList(n)})
		}
		return shots, nil
	}
	// liveLists asks for the longest lists, with filters that keep them from being shared.
	liveLists := func(user string) (shots []shot, _ error) {
		for n := range 200 {
			shots = append(shots, shot{method: edgev1.PushService_SubscribeList_FullMethodName, message: &edgev1.SubscribeListRequest{
				Concern: "order", Filter: fmt.Sprintf(`market != "%s %d"`, user, n), OrderBy: "id desc", Limit: 1000,
			}})
		}
		return shots, nil
	}
	// sweeps sells into a wall of 5,500 bids, which the first attacker holds.
	sweeps := func(user string) ([]shot, error) {
		bids := 0
		if strings.HasSuffix(user, "-0") {
			bids = 5500
		}
		sale := &exchangev1.PlaceOrderRequest{Market: "XEN", Side: exchangev1.Side_SELL, Price: 1, Quantity: 10_000, Lifetime: 1}
		return []shot{{method: exchangev1.Exchange_PlaceOrder_FullMethodName, message: sale}}, join(user, "XEN", bids)
	}
	// An end user's order ignores the field owner, so that can take the padding.
	paddedFailures := func(string) ([]shot, error) { // the user has no account
		return []shot{{method: exchangev1.Exchange_PlaceOrder_FullMethodName, message: bid(randomText(60_000), "HE3")}}, nil
	}
	// Each of paddedSweeps costs more at the processor than at the edge, which therefore accepts more than can run. A
	// small budget keeps those waiting for the whole attack.
	const sweepBytes = 50_000
	paddedSweeps := func(user string) (shots []shot, err error) {
		limit := fmt.Sprintf(`edge.callers=[{caller: "user:%s", rate: 100, burst: 500, budget_ms: 10}]`, user)
		if err := oncall.Run(b.command("platform", "update", "--set", limit)); err != nil {
			return nil, err
		}
		plain, err := sweeps(user)
		for range 500 { // equal requests would be compressed to one if they were in the same batch
			sale := proto.CloneOf(plain[0].message.(*exchangev1.PlaceOrderRequest))
			sale.Owner = randomText(sweepBytes)
			shots = append(shots, shot{method: plain[0].method, message: sale})
		}
		return shots, err
	}
	own := onEveryMethod("methods", func(user string) (requests, error) {
		expiring := bid(user, "HE3")
		expiring.Lifetime = 1
		return requests{
			"PlaceOrder":  expiring,
			"CancelOrder": &exchangev1.CancelOrderRequest{Id: "missing"},
			"Withdraw":    &exchangev1.Withdrawal{Funds: &exchangev1.Funds{Asset: "USD", Amount: 1}, Address: "refused"},
		}, join(user, "HE3", 0)
	}, "exchange.v1")
	builtin := onEveryMethod("builtin", func(user string) (requests, error) {
		unknown, keys := txn.NewID().String(), make([]string, 1000)
		for i := range keys {
			keys[i] = fmt.Sprint(user, " ", i)
		}
		read, err := proto.Marshal(&edgev1.ReadRequest{Concern: "order", Keys: keys[:1]})
		queued := &edgev1.Envelope{Method: edgev1.ReadService_Read_FullMethodName, Body: read}
		return requests{
			"Read":          &edgev1.ReadRequest{Concern: "order", Keys: keys}, // one transaction for each key
			"Run":           &edgev1.Queue{Requests: slices.Repeat([]*edgev1.Envelope{queued}, 300)},
			"List":          &edgev1.ListRequest{Concern: "order", OrderBy: "remaining desc", PageSize: 1000, After: []string{unknown}},
			"Subscribe":     &edgev1.SubscribeRequest{Concern: "market", Key: "HE3", HeartbeatMs: 1},
			"SubscribeList": &edgev1.SubscribeListRequest{Concern: "order", OrderBy: "sequence desc", Limit: 1000, HeartbeatMs: 1},
			// The exchange has no read-only method, so this attacks only the checks of a live query.
			"SubscribeQuery":  &edgev1.SubscribeQueryRequest{Service: "exchange.v1.Exchange", Method: "PlaceOrder", HeartbeatMs: 1},
			"GetTransaction":  &adminv1.GetTransactionRequest{Id: unknown},
			"WaitTransaction": &adminv1.WaitTransactionRequest{Id: unknown},
		}, err
	}, "rkcy.edge.v1", "rkcy.admin.v1")
	return b, slices.Concat([]attack{
		{name: "slow-lists", prepare: slowLists, send: readingAll},
		{name: "slow-lists-abandoned", prepare: slowLists, send: leavingEarly},
		{name: "live-lists", prepare: liveLists, send: unreadGRPC},
		{name: "sweeps", prepare: sweeps, send: readingAll},
	}, own, builtin, []attack{
		{name: "history", prepare: paddedFailures, send: readingAll, alone: true, stored: b.historyBytes, most: 16 << 10},
		// A postponed request is at least in the journal. At most, it is in its process topic, and twice each in the journal
		// and in the topics that follow from it.
		{
			name: "postponed", prepare: paddedSweeps, send: asynchronously, alone: true,
			stored: b.kafkaBytes, least: sweepBytes / 2, most: 7 * sweepBytes,
		},
	})
}

func besiegeShop(t *testing.T) (*besieged, []attack) {
	partners := httptest.NewServer(&partner.Fake{})
	t.Cleanup(partners.Close)
	b, ctx := besiege(t, "shop", "SHOP_PARTNERS="+partners.URL), t.Context()
	staff := shopv1.NewShopServiceClient(b.staff)
	const products = 100 // as many as a cart holds
	noError(t, inParallel(products, func(i int) error {
		product := &shopv1.Product{Id: fmt.Sprint(i), Name: "tea", Price: 1, Stock: 1000}
		_, err := staff.CreateProduct(ctx, &shopv1.CreateProductRequest{Product: product})
		return err
	}))
	b.concern, b.table = "cart", "cart"
	b.write = func(ctx context.Context, conn grpc.ClientConnInterface) (string, error) {
		shop := shopv1.NewShopServiceClient(conn)
		cart, err := shop.CreateCart(ctx, &shopv1.CreateCartRequest{})
		if err == nil {
			_, err = shop.PutItem(ctx, &shopv1.PutItemRequest{CartId: cart.GetId(), ProductId: "0", Quantity: 1})
		}
		return cart.GetId(), err
	}
	return b, onEveryMethod("methods", func(user string) (requests, error) {
		conn, err := b.connectAs(user)
		if err != nil {
			return nil, err
		}
		defer conn.Close()
		cart, err := b.write(ctx, conn)
		for i := 0; i < products && err == nil; i++ {
			_, err = staff.PutItem(ctx, &shopv1.PutItemRequest{CartId: cart, ProductId: fmt.Sprint(i), Quantity: 1})
		}
		return requests{
			"CreateCart": &shopv1.CreateCartRequest{},
			"PutItem":    &shopv1.PutItemRequest{CartId: cart, ProductId: "0", Quantity: 2},
			// It reserves every product. The card is refused, which restores the cart for the next time.
			"Checkout":  &shopv1.CheckoutRequest{CartId: cart, Email: "mallory@example.com", Card: "empty"},
			"ReadOrder": &shopv1.ReadOrderRequest{Id: "missing"},
		}, err
	}, "shop.v1")
}
