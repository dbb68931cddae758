package access

import (
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	rpgdb "github.com/rocketcycle/rocketcycle/examples/rpg/db"
	rpgedge "github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	rpglogic "github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	shopdb "github.com/rocketcycle/rocketcycle/examples/shop/db"
	shopedge "github.com/rocketcycle/rocketcycle/examples/shop/edge"
	shoplogic "github.com/rocketcycle/rocketcycle/examples/shop/logic"
	"github.com/rocketcycle/rocketcycle/examples/shop/partner"
	shopv1 "github.com/rocketcycle/rocketcycle/examples/shop/proto/shop/v1"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

func newKey() string { return txn.NewID().String() }

func TestRPG(t *testing.T) {
	w := start(t, platformtest.Config{Application: platform.Application{
		Name: "rpg",
		Concerns: []platform.Concern{
			rpgv1.NewPlayer(rpglogic.Player{}), rpgv1.NewCharacter(rpglogic.Character{}),
			rpgv1.NewOffer(rpglogic.Offer{}),
		},
		ConfigConcerns: []rkcyimpl.ConfigConcern{rpgv1.NewLimitsConfig(rpglogic.ValidateLimits)},
		Services:       rpgedge.Services(),
		Migrations:     rpgdb.Migrations(),
	}}, "mallory")
	player := func(owner string) string {
		id := newKey()
		return run(w, rpgv1.PlayerCreate(&rpgv1.Player{Id: id, Username: ownerMarker + id, Owner: owner})).GetId()
	}
	character := func(owner string) string {
		return run(w, rpgv1.CharacterCreate(&rpgv1.Character{
			Id: newKey(), PlayerId: player(owner), Owner: owner, Fullname: "Brock", Active: true, Currency: &rpgv1.Currency{Gold: 1000},
			Items: []*rpgv1.Item{{Id: newKey(), Description: map[string]string{"alice": ownerMarker, "carol": staffMarker}[owner]}},
		})).GetId()
	}
	anna, brock, thora := player("alice"), character("alice"), character("carol") // carol never calls
	gold := func(id string) *rpgv1.TradeSide {
		return &rpgv1.TradeSide{CharacterId: id, Currency: &rpgv1.Currency{Gold: 1}}
	}
	item := &rpgv1.TradeSide{CharacterId: brock, Items: []*rpgv1.Item{{Id: run(w, rpgv1.CharacterRead(brock)).GetItems()[0].GetId()}}}
	offer := func() string {
		return run(w, rpgv1.RpgServiceCreateOffer(&rpgv1.TradeRequest{Lhs: item, Rhs: gold(thora)})).GetId()
	}
	active, secret := &fieldmaskpb.FieldMask{Paths: []string{"active"}}, []string{ownerMarker}
	activate := &rpgv1.UpdateCharacterRequest{Character: &rpgv1.Character{Id: brock, Active: true}, UpdateMask: active}

	w.callAll(t, brock, slices.Concat(
		readProbes(
			stored{rpgv1.PlayerConcern, anna, secret, `owner = "alice"`},
			stored{rpgv1.CharacterConcern, brock, secret, `owner = "alice"`},
			stored{rpgv1.OfferConcern, offer(), secret, `sender = "alice"`},
		),
		w.transactionProbes(t, rpgv1.RpgService_UpdateCharacter_FullMethodName, activate),
		[]probe{
			{path: rpgv1.RpgService_CreatePlayer_FullMethodName, others: codes.PermissionDenied, request: func() proto.Message {
				return &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Username: newKey(), Owner: "alice"}}
			}},
			{
				path: rpgv1.RpgService_ReadPlayer_FullMethodName, shows: secret, others: codes.NotFound,
				request: fixed(&rpgv1.ReadPlayerRequest{Id: anna}),
			},
			{
				path: rpgv1.RpgService_UpdatePlayer_FullMethodName, shows: secret, others: codes.NotFound,
				request: fixed(&rpgv1.UpdatePlayerRequest{Player: &rpgv1.Player{Id: anna, Active: true}, UpdateMask: active}),
			},
			{path: rpgv1.RpgService_DeletePlayer_FullMethodName, shows: secret, others: codes.NotFound, request: func() proto.Message {
				return &rpgv1.DeletePlayerRequest{Id: player("alice")}
			}},
			{path: rpgv1.RpgService_CreateCharacter_FullMethodName, others: codes.FailedPrecondition, request: func() proto.Message {
				return &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{PlayerId: player("alice"), Fullname: "Brock"}}
			}},
			{path: rpgv1.RpgService_ReadCharacter_FullMethodName, shows: secret, request: fixed(&rpgv1.ReadCharacterRequest{Id: brock})},
			{
				path: rpgv1.RpgService_UpdateCharacter_FullMethodName, shows: secret, others: codes.PermissionDenied,
				request: fixed(activate),
			},
			{
				path: rpgv1.RpgService_DeleteCharacter_FullMethodName, shows: secret, others: codes.PermissionDenied,
				request: func() proto.Message {
					return &rpgv1.DeleteCharacterRequest{Id: character("alice")}
				},
			},
			{
				path: rpgv1.RpgService_CreateOffer_FullMethodName, shows: secret, others: codes.PermissionDenied,
				request: func() proto.Message { // one recipient would reach the limit on open offers
					return &rpgv1.TradeRequest{Lhs: item, Rhs: gold(character(newKey()))}
				},
			},
			{path: rpgv1.RpgService_ReadOffers_FullMethodName, request: fixed(&rpgv1.ReadOffersRequest{Sent: true})},
			{path: queryMethod, request: fixed(queryOf(rpgv1.RpgService_ReadPlayer_FullMethodName, anna)), shows: secret, enough: first},
			{
				path: queryMethod, shows: secret, enough: first,
				request: fixed(queryOf(rpgv1.RpgService_ReadCharacter_FullMethodName, brock)),
			},
			{path: rpgv1.RpgService_AcceptOffer_FullMethodName, shows: secret, others: codes.NotFound, request: func() proto.Message {
				return &rpgv1.AcceptOfferRequest{
					Id: run(w, rpgv1.RpgServiceCreateOffer(&rpgv1.TradeRequest{Lhs: gold(thora), Rhs: gold(brock)})).GetId(),
				}
			}},
			{path: rpgv1.RpgService_CancelOffer_FullMethodName, shows: secret, others: codes.NotFound, request: func() proto.Message {
				return &rpgv1.CancelOfferRequest{Id: offer()}
			}},
		},
	))
}

func TestShop(t *testing.T) {
	server := httptest.NewServer(&partner.Fake{})
	t.Cleanup(server.Close)
	partners := partner.Client{URL: server.URL}
	w := start(t, platformtest.Config{Application: platform.Application{
		Name: "shop",
		Concerns: []platform.Concern{
			shopv1.NewProduct(shoplogic.Product{}), shopv1.NewCart(shoplogic.Cart{}),
			shopv1.NewOrder(shoplogic.Order{Payments: partners}), shopv1.NewReport(nil),
		},
		Functions:  shopedge.Functions(),
		Services:   []platform.Service{shopv1.NewShopService(shopedge.Shop{Payments: partners, PaymentTimeout: time.Hour})},
		Migrations: shopdb.Migrations(),
	}}, "mallory")
	for _, id := range []string{"tea", "cake"} {
		run(w, shopv1.ProductCreate(&shopv1.Product{Id: id, Name: id, Price: 1, Stock: 1000}))
	}
	items, secret := []*shopv1.Item{{ProductId: "tea", Name: ownerMarker, Price: 1, Quantity: 1}}, []string{ownerMarker}
	cart := func() string {
		return run(w, shopv1.CartCreate(&shopv1.Cart{Id: newKey(), Customer: "alice", Items: items})).GetId()
	}
	put := &shopv1.PutItemRequest{CartId: cart(), ProductId: "cake", Quantity: 1}
	order := run(w, shopv1.ShopServiceCheckout(&shopv1.CheckoutRequest{CartId: cart(), Email: "alice@example.com", Card: "visa"})).GetId()

	w.callAll(t, order, slices.Concat(
		readProbes(
			stored{shopv1.CartConcern, put.GetCartId(), secret, `customer = "alice"`},
			stored{shopv1.OrderConcern, order, secret, `customer = "alice"`},
			stored{concern: shopv1.ReportConcern, key: "today"},
		),
		w.transactionProbes(t, shopv1.ShopService_PutItem_FullMethodName, put),
		[]probe{
			{path: shopv1.ShopService_CreateCart_FullMethodName, request: fixed(&shopv1.CreateCartRequest{})},
			{path: shopv1.ShopService_PutItem_FullMethodName, shows: secret, others: codes.NotFound, request: fixed(put)},
			{path: shopv1.ShopService_Checkout_FullMethodName, shows: secret, others: codes.NotFound, request: func() proto.Message {
				return &shopv1.CheckoutRequest{CartId: cart(), Email: "alice@example.com", Card: "visa"}
			}},
			{
				path: shopv1.ShopService_ReadOrder_FullMethodName, shows: secret, others: codes.NotFound,
				request: fixed(&shopv1.ReadOrderRequest{Id: order}),
			},
			{path: queryMethod, request: fixed(queryOf(shopv1.ShopService_ReadOrder_FullMethodName, order)), shows: secret, enough: first},
		},
	))
}
