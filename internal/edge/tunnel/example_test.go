package tunnel_test

import (
	"context"
	"fmt"
	"log"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/edge/tunnel"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// owner is a node that has instances in its cache.
type owner map[string]*rkcyv1.Instance

// Read implements tunnel.Handler.
func (o owner) Read(_ context.Context, r tunnel.Read) ([]tunnel.Answer, error) {
	answers := make([]tunnel.Answer, len(r.Keys))
	for i, key := range r.Keys {
		answers[i] = tunnel.Answer{Instance: o[key]}
		if o[key] == nil {
			answers[i] = tunnel.Answer{Err: txn.Errorf(errcode.Unavailable, "this node does not own %s %q", r.Concern, key)}
		}
	}
	return answers, nil
}

// A node reads an instance from another node's cache.
func Example() {
	server, err := tunnel.Listen(tunnel.Config{Name: "rpg.dev"}, owner{"brock": {Version: 4}})
	if err != nil {
		log.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- server.Run(ctx) }()

	find := func(id string) (string, bool) { return server.Addr(), id == "node-1" } // normally backed by package cluster
	client, err := tunnel.NewClient(tunnel.Config{Name: "rpg.dev"}, find)
	if err != nil {
		log.Fatal(err)
	}
	answers, err := client.Read(ctx, "node-1", tunnel.Read{Concern: "character", Keys: []string{"brock", "thora"}})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("version", answers[0].Instance.GetVersion())
	fmt.Println(answers[1].Err)
	_, err = client.Read(ctx, "node-2", tunnel.Read{Concern: "character", Keys: []string{"brock"}})
	fmt.Println(errcode.Name(txn.CodeOf(err)))

	client.Close()
	stop()
	if err := <-done; err != nil {
		log.Fatal(err)
	}
	// Output:
	// version 4
	// UNAVAILABLE: this node does not own character "thora"
	// UNAVAILABLE
}

// Submit implements tunnel.Handler.
func (owner) Submit(_ context.Context, in *edgev1.TunnelSubmitRequest) ([][]byte, []bool, error) {
	return nil, slices.Repeat([]bool{true}, len(in.GetRecords())), nil
}
