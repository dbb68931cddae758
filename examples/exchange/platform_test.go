package main

import (
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "github.com/rocketcycle/rocketcycle/examples/exchange/proto/exchange/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

func TestMain(m *testing.M) { os.Exit(platformtest.Main(m)) }

func code[R any](_ R, err error) codes.Code { return status.Code(err) }

func TestPlatform(t *testing.T) {
	p := platformtest.Start(t, platformtest.Config{
		Application: application(), DSN: platformtest.Database(t), Processors: 2, ActiveProcessors: 2,
	})
	supply := open(t, p, 1_000_000, 10_000)
	signIn := func(user string) *client.Client {
		return edgetest.Client(t, client.Config{Timeout: 2 * time.Minute}, p.Clients().As(p.Token(auth.Principal{Name: user})))
	}

	t.Run("users reach only their own", func(t *testing.T) {
		ctx, conn := t.Context(), signIn("mallory")
		mallory, funds := pb.NewExchangeClient(conn), &pb.Funds{Asset: usd, Amount: 1}
		order, err := pb.NewExchangeClient(signIn("anna")).PlaceOrder(ctx, buy(1, 1))
		if err != nil {
			t.Fatal(err)
		}
		credit := conn.Invoke(ctx, "/exchange.v1.AccountCommands/Credit", funds, &pb.Account{})
		for attempt, c := range map[string][2]codes.Code{
			"deposit":  {code(mallory.Deposit(ctx, &pb.DepositRequest{Owner: "mallory", Funds: funds})), codes.PermissionDenied},
			"market":   {code(mallory.CreateMarket(ctx, &pb.Market{Id: "AIR"})), codes.PermissionDenied},
			"cancel":   {code(mallory.CancelOrder(ctx, &pb.CancelOrderRequest{Id: order.Id})), codes.PermissionDenied},
			"withdraw": {code(mallory.Withdraw(ctx, &pb.Withdrawal{Owner: "anna", Funds: funds, Address: "m@x"})), codes.NotFound},
			"command":  {status.Code(credit), codes.Unimplemented},
		} {
			if c[0] != c[1] {
				t.Errorf("%s: got %v, want %v", attempt, c[0], c[1])
			}
		}
		first := func(concern string, into proto.Message) {
			page, err := conn.List(ctx, &edgev1.ListRequest{Concern: concern, Consistency: edgev1.Consistency_CONSISTENCY_LINEARIZABLE})
			if err != nil || len(page.Instances) == 0 || page.Instances[0].Instance.UnmarshalTo(into) != nil {
				t.Fatalf("list %s: %v, %v", concern, page, err)
			}
		}
		var account pb.Account
		first(pb.AccountConcern, &account)
		first(pb.OrderConcern, order)
		if len(account.Balances) > 0 || order.Owner != "" {
			t.Errorf("mallory sees %v and %v", &account, order)
		}
	})

	t.Run("a kill loses no asset and no expiry", func(t *testing.T) {
		const each = 40
		before := platformtest.Sum(p, pb.MarketConcern, (*pb.Market).GetSequence)
		var placed atomic.Int64
		var wg sync.WaitGroup
		halfway := make(chan struct{})
		for i, user := range users {
			exchange, rnd := pb.NewExchangeClient(signIn(user)), rand.New(rand.NewPCG(1, uint64(i)))
			wg.Go(func() {
				for n := range each {
					in := randomOrder(rnd)
					in.Lifetime = uint32(n % 3)
					_, err := exchange.PlaceOrder(t.Context(), in)
					if err == nil && n%5 == 0 {
						_, err = exchange.Withdraw(t.Context(),
							&pb.Withdrawal{Funds: &pb.Funds{Asset: in.Market, Amount: 3}, Address: "a@b"})
					}
					if err != nil {
						t.Error(err)
					}
					if placed.Add(1) == 2*each {
						close(halfway)
					}
				}
			})
		}
		<-halfway
		p.Processors[0].Kill()
		wg.Wait()
		expires := func(o *pb.Order) bool { return o.Expires != nil }
		for deadline := time.Now().Add(time.Minute); slices.ContainsFunc(all[*pb.Order](p.Committed(pb.OrderConcern)), expires); {
			if time.Now().After(deadline) {
				t.Fatal("an order has not expired")
			}
			time.Sleep(200 * time.Millisecond)
		}
		p.Verify()
		if got := totals(p.Stored); !maps.Equal(got, supply) {
			t.Errorf("the totals are %v, want %v", got, supply)
		}
		admitted := platformtest.Sum(p, pb.MarketConcern, (*pb.Market).GetSequence) - before
		withdrawals, trades := len(p.Stored(pb.WithdrawalConcern)), len(p.Stored(pb.TradeConcern))
		if admitted != placed.Load() || withdrawals != len(users)*each/5 || trades == 0 {
			t.Errorf("%d orders became %d, with %d withdrawals and %d trades", placed.Load(), admitted, withdrawals, trades)
		}
	})
}
