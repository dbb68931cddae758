package submit

import (
	"context"
	"sync"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// Relay returns a function that submits a processor's messages to the nodes that advertise their partitions, with
// one call per node. Its result reports for each record whether the node has confirmed the commit.
func Relay(peers Peers) func(context.Context, []logrecord.Record) []bool {
	return func(ctx context.Context, records []logrecord.Record) []bool {
		committed, client := make([]bool, len(records)), peers.Tunnel()
		if client == nil {
			return committed
		}
		byNode := map[string][]int{}
		for i, r := range records {
			if owner, _, ok := peers.RemoteOwner(r.Topic, r.Partition); ok && owner.Tunnel != "" {
				byNode[owner.ID] = append(byNode[owner.ID], i)
			}
		}
		var wg sync.WaitGroup
		for id, indexes := range byNode {
			wg.Go(func() {
				list := make([]*edgev1.TunnelRecord, len(indexes))
				for n, i := range indexes {
					list[n] = ToTunnel(records[i])
				}
				for n, yes := range client.Relay(ctx, id, list) {
					committed[indexes[n]] = yes
				}
			})
		}
		wg.Wait()
		return committed
	}
}
