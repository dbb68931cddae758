package examples

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	"github.com/rocketcycle/rocketcycle/examples/exchange/logic"
	exchangev1 "github.com/rocketcycle/rocketcycle/examples/exchange/proto/exchange/v1"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	shopv1 "github.com/rocketcycle/rocketcycle/examples/shop/proto/shop/v1"
	ticketsv1 "github.com/rocketcycle/rocketcycle/examples/tickets/proto/tickets/v1"
	"github.com/rocketcycle/rocketcycle/examples/tpcc/driver"
	tpccv1 "github.com/rocketcycle/rocketcycle/examples/tpcc/proto/tpcc/v1"
)

// These functions fill an example with data, and return the requests that its users typically send.

func playGame(e *example) round {
	staff, setup := rpgv1.NewRpgServiceClient(e.staff), e.t.Context()
	key := func(user int) string { return fmt.Sprint("key", user%exampleUsers) }
	for user := range exampleUsers {
		player := &rpgv1.Player{Id: key(user), Username: fmt.Sprint("player", user), Owner: userName(user), Active: true}
		e.require(staff.CreatePlayer(setup, &rpgv1.CreatePlayerRequest{Player: player}))
		e.require(staff.CreateCharacter(setup, &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{
			Id: key(user), PlayerId: key(user), Fullname: "Trader", Active: true, Currency: &rpgv1.Currency{Gold: 1 << 20},
		}}))
	}
	return func(ctx context.Context, user int) error {
		game, partner := rpgv1.NewRpgServiceClient(e.users[user]), (user+1)%exampleUsers
		trade := &rpgv1.TradeRequest{
			Lhs: &rpgv1.TradeSide{CharacterId: key(user), Currency: &rpgv1.Currency{Gold: 2}},
			Rhs: &rpgv1.TradeSide{CharacterId: key(partner), Currency: &rpgv1.Currency{Gold: 1}},
		}
		offer, err := game.CreateOffer(ctx, trade)
		if err != nil {
			return err
		}
		_, accepted := rpgv1.NewRpgServiceClient(e.users[partner]).AcceptOffer(ctx, &rpgv1.AcceptOfferRequest{Id: offer.GetId()})
		_, traded := staff.Trade(ctx, trade)
		_, read := game.ReadPlayer(ctx, &rpgv1.ReadPlayerRequest{Id: key(user)})
		_, renamed := game.UpdateCharacter(ctx, &rpgv1.UpdateCharacterRequest{
			Character:  &rpgv1.Character{Id: key(user), Fullname: fmt.Sprint("Trader ", rand.IntN(100))},
			UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{"fullname"}},
		})
		return errors.Join(accepted, traded, read, renamed)
	}
}

func fillCarts(e *example) round {
	const products = 5
	staff := shopv1.NewShopServiceClient(e.staff)
	for n := range products {
		product := &shopv1.Product{Id: fmt.Sprint("product", n), Name: "Product", Price: 100, Stock: 100}
		e.require(staff.CreateProduct(e.t.Context(), &shopv1.CreateProductRequest{Product: product}))
	}
	return func(ctx context.Context, user int) error {
		shop, product := shopv1.NewShopServiceClient(e.users[user]), fmt.Sprint("product", rand.IntN(products))
		cart, err := shop.CreateCart(ctx, &shopv1.CreateCartRequest{})
		if err != nil {
			return err
		}
		_, put := shop.PutItem(ctx, &shopv1.PutItemRequest{CartId: cart.GetId(), ProductId: product, Quantity: 1})
		_, restocked := staff.Restock(ctx, &shopv1.RestockRequest{Id: product, Quantity: 1})
		return errors.Join(put, restocked)
	}
}

// placeOrders trades like the example's bots, but as end users, and without pauses.
func placeOrders(e *example) round {
	const market, midPrice = "ACME", 10_000
	staff, setup := exchangev1.NewExchangeClient(e.staff), e.t.Context()
	e.require(staff.CreateMarket(setup, &exchangev1.Market{Id: market, Name: "Acme"}))
	for user := range exampleUsers {
		for _, asset := range []string{logic.Dollars, market} {
			funds := &exchangev1.Funds{Asset: asset, Amount: logic.Limit / 2}
			e.require(staff.Deposit(setup, &exchangev1.DepositRequest{Owner: userName(user), Funds: funds}))
		}
	}
	return func(ctx context.Context, user int) error {
		distance := 1 + rand.Int64N(50)
		if rand.IntN(3) == 0 { // cross the spread
			distance = -distance
		}
		order := &exchangev1.PlaceOrderRequest{
			Market: market, Side: exchangev1.Side_SELL, Price: midPrice + distance, Quantity: 1 + rand.Int64N(80), Lifetime: 30,
		}
		if rand.IntN(2) == 0 {
			order.Side, order.Price = exchangev1.Side_BUY, midPrice-distance
		}
		_, err := exchangev1.NewExchangeClient(e.users[user]).PlaceOrder(ctx, order)
		return err
	}
}

func reserveSeats(e *example) round {
	const show = "premiere"
	in := &ticketsv1.AddShowRequest{Show: &ticketsv1.Show{Id: show, Title: "Premiere"}}
	for n := range 4 * exampleUsers {
		in.Seats = append(in.Seats, &ticketsv1.Seat{Id: fmt.Sprint("seat", n), ShowId: show, Price: int64(20 + n)})
	}
	e.require(ticketsv1.NewTicketsServiceClient(e.staff).AddShow(e.t.Context(), in))
	return func(ctx context.Context, user int) error {
		tickets := ticketsv1.NewTicketsServiceClient(e.users[user])
		_, asked := tickets.Availability(ctx, &ticketsv1.AvailabilityRequest{ShowId: show})
		reservation, err := tickets.Reserve(ctx, &ticketsv1.ReserveRequest{ShowId: show, Count: 2})
		for _, seat := range reservation.GetSeatIds() {
			_, returned := tickets.GiveBack(ctx, &ticketsv1.SeatRequest{Id: seat})
			err = errors.Join(err, returned)
		}
		return errors.Join(asked, err)
	}
}

// runTerminals runs the standard mix. Its methods are only for staff.
func runTerminals(e *example) round {
	scale := &tpccv1.Scale{Warehouses: 1, Items: 200, Customers: 10}
	tpcc := tpccv1.NewTpccClient(e.staff)
	e.require(nil, driver.Load(e.t.Context(), tpcc, scale))
	return func(ctx context.Context, _ int) error {
		terminal := &briefTerminal{TpccClient: tpcc, scale: scale, stop: make(chan struct{})}
		_, err := driver.Run(ctx, terminal, 1, terminal.stop)
		return err
	}
}

// briefTerminal is the client of a terminal that stops after its first new order.
type briefTerminal struct {
	tpccv1.TpccClient
	scale *tpccv1.Scale
	stop  chan struct{}
}

// Measure saves the driver its query of the database.
func (b *briefTerminal) Measure(context.Context, *tpccv1.Nothing, ...grpc.CallOption) (*tpccv1.Scale, error) {
	return b.scale, nil
}

func (b *briefTerminal) NewOrder(
	ctx context.Context, in *tpccv1.NewOrderRequest, _ ...grpc.CallOption,
) (*tpccv1.NewOrderResponse, error) {
	close(b.stop)
	return b.TpccClient.NewOrder(ctx, in)
}
