package main

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	edgeclient "github.com/rocketcycle/rocketcycle/pkg/edge/client"
)

// overloadOutstanding limits the unanswered requests of the overload workload. It exceeds what an edge accepts.
const overloadOutstanding = 50_000

// overload offers twice the rate that scaleInFlight callers reach, through a client that does not retry.
func (r *runner) overload(ctx context.Context) (err error) {
	d, err := r.deployOne(ctx, wlOverload, characters(r.o.fewRows()))
	if err != nil {
		return err
	}
	defer d.close(&err)
	client, err := edgeclient.New(edgeclient.Config{Addrs: []string{d.servers[0].GRPC}, Attempts: 1})
	if err != nil {
		return err
	}
	defer client.Close()
	c := trade(pair, r.o.fewRows())
	op := d.operation(c.through(client))
	var offered, committed, waits []float64
	for range r.o.Rounds {
		peak, err := d.closedLoop(ctx, "before an overload", scaleInFlight, r.o.brief(), c)
		if err != nil {
			return err
		}
		var mu sync.Mutex
		var rejected []time.Duration
		before := d.acknowledged.Load()
		m, err := openLoad(ctx, int(2*peak.Rate), overloadOutstanding, r.o.Seed, r.o.brief(),
			func(ctx context.Context, caller int, rnd *rand.Rand) error {
				began := time.Now()
				err := op(ctx, caller, rnd)
				if status.Code(err) != codes.ResourceExhausted {
					return err
				}
				took := time.Since(began)
				mu.Lock()
				defer mu.Unlock()
				rejected = append(rejected, took)
				return nil
			})
		if err != nil {
			return err
		}
		if rejections, err := summary(rejected, r.o.brief()); err == nil { // otherwise the excess has queued instead
			waits = append(waits, ms(rejections.P50))
		}
		offered = append(offered, m.Rate/peak.Rate)
		committed = append(committed, float64(d.acknowledged.Load()-before)/m.Seconds/peak.Rate)
		if err := d.audit(ctx); err != nil {
			return err
		}
	}
	r.record("overload: answered requests per second / peak rate", offered...)
	r.record("overload: committed trades per second / peak rate", committed...)
	if len(waits) > 0 {
		r.record("overload: median time of a rejection, in ms", waits...)
	}
	return nil
}

// through returns a call that uses conn instead of its deployment's client.
func (c call) through(conn grpc.ClientConnInterface) call {
	return func(ctx context.Context, _ grpc.ClientConnInterface, rnd *rand.Rand) error { return c(ctx, conn, rnd) }
}
