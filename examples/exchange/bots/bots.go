// Package bots fills the exchange with traders, for the demo. They are ordinary clients.
package bots

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/examples/exchange/logic"
	pb "github.com/rocketcycle/rocketcycle/examples/exchange/proto/exchange/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/platform/cli"
)

var (
	names = []string{"vega", "orion", "lyra", "altair", "rigel", "mira", "castor", "deneb", "sirius", "atlas", "electra", "pollux"}

	markets = []struct {
		id, name string
		price    float64
	}{{"HE3", "Helium-3", 184_20}, {"IRD", "Iridium", 152_75}, {"LOX", "Liquid oxygen", 96_40}, {"XEN", "Xenon", 231_10}}
)

// Command returns the command "bots".
func Command() *cobra.Command {
	cmd := &cobra.Command{Use: "bots", Short: "Open four markets, and trade in them until interrupted", Args: cobra.NoArgs}
	edge := cmd.Flags().String("edge", "", `gRPC address of the edge (default: that of a "run --embedded" in this directory)`)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		local, _ := cli.LocalRun("exchange")
		addr := cmp.Or(*edge, local.GRPC, cli.DefaultGRPCAddr)
		// The retries outlast the first start of the platform, which downloads PostgreSQL.
		cfg := client.Config{Addrs: []string{addr}, APIKey: local.KeyFor(addr), Timeout: 10 * time.Minute, Attempts: 200}
		if *edge == "" && cfg.APIKey == "" { // "make exchange" starts the bots before the platform
			cfg.Token = func() (string, error) { return keyFor(addr) }
		}
		conn, err := client.New(cfg)
		if err != nil {
			return err
		}
		defer conn.Close()
		if err := Run(cmd.Context(), pb.NewExchangeClient(conn)); cmd.Context().Err() == nil {
			return err
		}
		return nil
	}
	return cmd
}

// keyFor returns the development key for an edge, or an error if it is too early to tell.
func keyFor(addr string) (string, error) {
	local, running := cli.LocalRun("exchange")
	if running && local.GRPC == "" {
		return "", errors.New("the platform is still starting")
	}
	return local.KeyFor(addr), nil
}

// Run opens the markets, funds the bots, and trades until ctx ends. The client must be staff.
func Run(ctx context.Context, exchange pb.ExchangeClient) error {
	group, ctx := errgroup.WithContext(ctx)
	for _, m := range markets {
		group.Go(func() error {
			_, err := exchange.CreateMarket(ctx, &pb.Market{Id: m.id, Name: m.name})
			if err != nil && status.Code(err) != codes.AlreadyExists {
				return fmt.Errorf("open the market %s: %w", m.id, err)
			}
			return trade(ctx, exchange, m.id, m.price)
		})
	}
	return group.Wait()
}

// trade places about 20 orders per second around a price that wanders, and tends to return to its start.
//
//nolint:gosec // the bots need no secure random numbers
func trade(ctx context.Context, exchange pb.ExchangeClient, market string, start float64) error {
	price, trend := start, 0.0
	for range time.Tick(50 * time.Millisecond) {
		trend = 0.98*trend + 0.02*rand.NormFloat64()
		price += trend + 1.8*rand.NormFloat64() + (start-price)/400
		distance := 1 + 30*math.Abs(rand.NormFloat64())
		if rand.IntN(5) == 0 {
			distance = -14 * rand.Float64() // cross the spread
		}
		order := &pb.PlaceOrderRequest{
			Owner: names[int(math.Pow(rand.Float64(), 1.7)*float64(len(names)))], Market: market,
			Side: pb.Side_SELL, Price: int64(price + distance),
			Quantity: 1 + int64(40*rand.ExpFloat64()), Lifetime: 15 + rand.Uint32N(30),
		}
		refill := &pb.Funds{Asset: market, Amount: 10_000}
		if rand.IntN(2) == 0 {
			order.Side, order.Price = pb.Side_BUY, int64(price-distance)
			refill = &pb.Funds{Asset: logic.Dollars, Amount: 5_000_000_00}
		}
		_, err := exchange.PlaceOrder(ctx, order)
		if code := status.Code(err); code == codes.NotFound || code == codes.FailedPrecondition { // the bot lacks funds
			_, err = exchange.Deposit(ctx, &pb.DepositRequest{Owner: order.Owner, Funds: refill})
		}
		if err != nil {
			return fmt.Errorf("trade in the market %s: %w", market, err)
		}
	}
	return nil
}
