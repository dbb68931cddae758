package client_test

import (
	"context"
	"fmt"
	"log"
	"testing"

	"google.golang.org/grpc"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

func Example() {
	addr, stop := exampleEdge()
	defer stop()
	ctx := context.Background()

	c, err := client.New(client.Config{Addrs: []string{addr}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	game := rpgv1.NewRpgServiceClient(c)
	player, err := game.CreatePlayer(ctx, &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "brock"}})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(player.GetId())
	// Output: brock
}

func ExampleClient_Outcome() {
	addr, stop := exampleEdge()
	defer stop()
	ctx := context.Background()
	c, err := client.New(client.Config{Addrs: []string{addr}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	outcome, err := c.Outcome(ctx, "0199f3a0-5c1e-7c44-9d7e-3f2d5b6a7c8d")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(outcome.GetState())
	// Output: STATE_COMMITTED
}

func ExampleClient_SubscribeList() {
	addr, stop := exampleEdge()
	defer stop()
	ctx := context.Background()
	c, err := client.New(client.Config{Addrs: []string{addr}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	top := &edgev1.SubscribeListRequest{Concern: "character", Filter: "active = true", OrderBy: "currency.gold desc", Limit: 10}
	err = c.SubscribeList(ctx, top, func(rows []*edgev1.ListRow) error {
		for i, row := range rows {
			fmt.Println(i+1, row.GetKey())
		}
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output: 1 brock
}

// exampleEdge starts a fake edge for the examples.
func exampleEdge() (addr string, stop func()) {
	g := &game{wait: func(string) (*adminv1.TransactionStatus, error) {
		return &adminv1.TransactionStatus{State: adminv1.TransactionStatus_STATE_COMMITTED}, nil
	}}
	g.list = func(_ *edgev1.SubscribeListRequest, out grpc.ServerStreamingServer[edgev1.ListEvent]) error {
		return out.Send(&edgev1.ListEvent{Rows: []*edgev1.ListRow{{Key: "brock"}}})
	}
	r := serve(&exampleTB{}, g)
	return r.GRPCAddr(), r.stop
}

// exampleTB lets examples call test helpers.
type exampleTB struct{ testing.TB }

func (*exampleTB) Helper()           {}
func (*exampleTB) Cleanup(func())    {}
func (*exampleTB) Fatal(args ...any) { log.Fatal(args...) }
