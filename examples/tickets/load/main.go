// Load makes many customers reserve seats at the same moment. It reads their tokens from standard input.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/pkg/edge/client"

	pb "github.com/rocketcycle/rocketcycle/examples/tickets/proto/tickets/v1"
)

func main() {
	input, err := io.ReadAll(os.Stdin)
	tokens := strings.Fields(string(input))
	if err != nil || len(tokens) == 0 || len(os.Args) != 2 {
		log.Fatal("usage: load SHOW < TOKENS")
	}
	edges := cmp.Or(os.Getenv("TICKETS_EDGE"), "127.0.0.1:11371")
	c, err := client.New(client.Config{Addrs: strings.Split(edges, ",")})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	tickets, show := pb.NewTicketsServiceClient(c), os.Args[1]

	errs, times := make([]error, len(tokens)), make([]time.Duration, len(tokens))
	start := time.Now()
	var customers sync.WaitGroup
	for i, token := range tokens {
		customers.Go(func() {
			ctx := metadata.AppendToOutgoingContext(context.Background(), "authorization", "Bearer "+token)
			_, errs[i] = tickets.Reserve(ctx, &pb.ReserveRequest{ShowId: show, Count: 2})
			times[i] = time.Since(start).Round(time.Millisecond)
		})
	}
	customers.Wait()

	outcomes := map[string]int{}
	for _, err := range errs {
		if _, unknown := errors.AsType[*client.UnknownOutcomeError](err); unknown {
			outcomes["UnknownOutcome"]++
		} else {
			outcomes[status.Code(err).String()]++
		}
	}
	slices.Sort(times)
	fmt.Println("outcomes:", outcomes)
	fmt.Printf("median %v, slowest %v\n", times[len(times)/2], times[len(times)-1])
}
