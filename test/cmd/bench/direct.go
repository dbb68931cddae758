package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
)

// directKeys is the number of characters in a batched direct read.
const directKeys = 100

// directInFlight is the number of callers for concurrent direct reads.
const directInFlight = 64

// dial returns a plain connection to an edge, without the retries of the Go client.
func dial(addr string) (*grpc.ClientConn, error) {
	return grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
}

// directOp returns an operation that reads and decodes several characters in one gRPC call, with session
// (read-your-writes) consistency. The keys argument is the number of characters per call. The operation fails if a
// read goes through the log instead of being served from the owner's cache.
func directOp(conn *grpc.ClientConn, characters, keys int) operation {
	reads := edgev1.NewReadServiceClient(conn)
	return func(ctx context.Context, _ int, rnd *rand.Rand) error {
		in := &edgev1.ReadRequest{Concern: concernName, Keys: make([]string, keys), Consistency: edgev1.Consistency_CONSISTENCY_SESSION}
		for i := range in.Keys {
			in.Keys[i] = characterID(rnd.IntN(characters))
		}
		out, err := reads.Read(ctx, in)
		if err != nil {
			return err
		}
		for i, a := range out.GetResults() {
			var c rpgv1.Character
			switch {
			case a.GetError() != nil || a.GetThroughLog():
				return fmt.Errorf("direct read of %s failed or fell back to the log (error: %v, used the log: %t)",
					a.GetKey(), a.GetError(), a.GetThroughLog())
			case a.GetInstance().UnmarshalTo(&c) != nil || c.GetId() != in.GetKeys()[i] || c.GetCurrency() == nil:
				return fmt.Errorf("direct read of %s returned the wrong instance: %v", in.GetKeys()[i], &c)
			}
		}
		return nil
	}
}

// direct measures single and batched direct reads.
func (g *gameRun) direct(ctx context.Context) error {
	conn, err := dial(g.ready.GRPC)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	if err := settled(ctx, directOp(conn, g.o.Characters, directKeys)); err != nil {
		return err
	}
	for _, inFlight := range []int{1, directInFlight} {
		for _, one := range []struct {
			workload string
			keys     int
		}{{wlDirect, 1}, {wlDirectBatch, directKeys}} {
			op := directOp(conn, g.o.Characters, one.keys)
			if err := g.cellOf(ctx, sysGRPC, one.workload, inFlight, one.keys, op); err != nil {
				return err
			}
		}
	}
	return nil
}

// settled retries op until it succeeds, for up to a minute. Direct reads can fail at first, because a worker
// serves them only while it holds a lease: a recent offset commit that proves that it still owns its partitions. A
// newly started worker may not have one yet.
func settled(ctx context.Context, op operation) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for {
		err := op(ctx, 0, rand.New(rand.NewPCG(0, 0))) //nolint:gosec // any value is acceptable here
		if err == nil || ctx.Err() != nil {
			return err
		}
		sleep(ctx, 10*time.Millisecond)
	}
}

// each rescales the cell's counts, rate and CPU times from calls to items, given that each call
// handled n items. Response times remain per call.
func (c *cell) each(n int) {
	c.Ops *= n
	c.Rate *= float64(n)
	c.LoadCPUPer /= float64(n)
	c.BrokerCPUPer /= float64(n)
	c.DatabaseCPUPer /= float64(n)
}

// judgeDirect adds the ratios that compare direct reads with PostgreSQL reads by primary key.
// Batched direct reads are also compared with a PostgreSQL query for the same number of keys.
func (r *result) judgeDirect(broker string, add func(ratio)) {
	for _, n := range []int{1, directInFlight} {
		one, batched := r.find(broker, sysGRPC, wlDirect, n), r.find(broker, sysGRPC, wlDirectBatch, n)
		pgx, pgxBatched := r.find(brokerNone, sysStatement, wlRead, n), r.find(brokerNone, sysStatement, wlDirectBatch, n)
		if one != nil && n == 1 {
			add(ratio{
				Broker: broker, Name: "direct read, 1 in flight: p50 / 0.3 ms", Value: ms(one.P50) / 0.3, Target: 1,
				Less: true, Absolute: true,
			})
		}
		rate := func(name string, ours, theirs *cell, against string, target float64) {
			if ours != nil && theirs != nil {
				add(ratio{
					Broker: broker, Name: fmt.Sprintf("%s, %d in flight: rate / %s", name, n, against),
					Value: ours.Rate / theirs.Rate, Target: target,
				})
			}
		}
		rate("direct read", one, pgx, sysStatement, choose(n == 1, 0.0, 1.0))
		rate("direct read, batched", batched, pgx, sysStatement, choose(n == 1, 0.0, 3.0))
		rate("direct read, batched", batched, pgxBatched, "pgx batched alike", 0)
	}
}
