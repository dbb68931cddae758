// Command presence runs two edge servers that find each other, call each other through the tunnel, and use their
// stores. It needs neither Kafka nor PostgreSQL.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/store"
	"github.com/rocketcycle/rocketcycle/pkg/service"
)

func main() {
	dir := flag.String("data-dir", ".presence", "directory for the servers' stores")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, *dir, func(first, second string) {
		fmt.Printf("ready; check in at one server, and ask the other:\n"+
			"  curl -X POST http://%s/v1/users/ann:checkIn\n  curl http://%s/v1/users/ann\n", first, second)
	})
	stop()
	if err != nil {
		log.Fatal(err)
	}
}

// run runs two servers until ctx ends or one fails. Once both listen, it calls ready with their HTTP addresses.
func run(ctx context.Context, dir string, ready func(first, second string)) error {
	servers, ctx := errgroup.WithContext(ctx)
	var gossip, web []string
	for _, name := range []string{"first", "second"} {
		server, err := edge.NewServer(edge.Config{
			Store:   store.Config{Dir: filepath.Join(dir, name)},
			Cluster: &edge.ClusterConfig{Name: "presence", Join: gossip},
			Tunnel:  &edge.TunnelConfig{},
		}, nil, service.Definition{Register: register})
		if err != nil {
			return err
		}
		servers.Go(func() error { return server.Run(ctx) })
		select {
		case <-server.Ready():
		case <-ctx.Done():
			return servers.Wait()
		}
		gossip = append(gossip, server.Self().GossipAddr)
		web = append(web, server.HTTPAddr())
	}
	ready(web[0], web[1])
	return servers.Wait()
}
