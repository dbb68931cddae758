package main

import (
	"context"
	"fmt"
	"strconv"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/cache"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	bankv1 "github.com/rocketcycle/rocketcycle/test/cmd/bench/proto/bank/v1"
)

// memory measures the peak memory of a node whose cache is full. The table has a tenth more accounts than fit, so the
// transfers cause loads and evictions as well as updates.
func (r deployer) memory(ctx context.Context) (err error) {
	cached := choose(r.o.Quick, 300_000, 5_000_000)
	rows := cached + cached/10
	key := strconv.Itoa(rows)
	value, err := proto.Marshal(&bankv1.Account{Id: key, Balance: startGold})
	if err != nil {
		return err
	}
	limit := int64(cached) * cache.SizeOf(key, &rkcyv1.Instance{Value: value, Version: 1})
	d, err := r.deploy(ctx, wlMemory, accounts(rows), func(c *nodeConfig) { c.CacheBytes = limit })
	if err != nil {
		return err
	}
	defer d.close(ctx, &err)
	if err := d.resize(1); err != nil {
		return err
	}
	if err := d.preloaded(ctx, cached); err != nil {
		return err
	}
	for range r.o.Rounds {
		if _, err := d.cell(ctx, "transfer, full cache", scaleInFlight, transfer(pair, rows)); err != nil {
			return err
		}
	}
	u, err := d.servers[0].usage()
	if err != nil {
		return err
	}
	r.record(ratio{
		Name: fmt.Sprintf("memory, %d instances in a cache of %d MiB: peak RSS / (1.3 × cache + 200 MiB)",
			u.Processor.Instances, limit>>20),
		Target: 1, Less: true,
	}, float64(u.PeakRSSBytes)/(1.3*float64(limit)+200<<20))
	return nil
}
