package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/anypb"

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

	rows := map[string]*anypb.Any{}
	err = c.SubscribeList(ctx, &edgev1.SubscribeListRequest{Concern: "character", Filter: `owner = "alice"`}, func(e *edgev1.ListEvent) error {
		switch e.GetKind() {
		case edgev1.ListEvent_RESET:
			clear(rows)
		case edgev1.ListEvent_CURRENT, edgev1.ListEvent_ADDED, edgev1.ListEvent_CHANGED:
			rows[e.GetKey()] = e.GetInstance()
		case edgev1.ListEvent_REMOVED:
			delete(rows, e.GetKey())
		default:
			fmt.Println("characters:", len(rows))
		}
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output: characters: 0
}

// exampleEdge starts a fake edge for the examples.
func exampleEdge() (addr string, stop func()) {
	g := &game{wait: func(string) (*adminv1.TransactionStatus, error) {
		return &adminv1.TransactionStatus{State: adminv1.TransactionStatus_STATE_COMMITTED}, nil
	}}
	g.list = func(_ *edgev1.SubscribeListRequest, out grpc.ServerStreamingServer[edgev1.ListEvent]) error {
		return errors.Join(out.Send(&edgev1.ListEvent{Kind: edgev1.ListEvent_RESET}), out.Send(&edgev1.ListEvent{Kind: edgev1.ListEvent_CAUGHT_UP}))
	}
	r := serve(&exampleTB{}, g)
	return r.GRPCAddr(), r.stop
}

// exampleTB lets examples call test helpers.
type exampleTB struct{ testing.TB }

func (*exampleTB) Helper()           {}
func (*exampleTB) Cleanup(func())    {}
func (*exampleTB) Fatal(args ...any) { log.Fatal(args...) }
