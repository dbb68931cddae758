package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/rocketcycle/rocketcycle/internal/node"
)

// tunnel measures the cost of forwarding a direct read between processes. It sends the same reads to the edge in
// the process that owns the partitions, and to an edge in another process, which must forward them to the owner
// through the tunnel.
func (r *runner) tunnel(ctx context.Context, kind, bootstrap string) error {
	cfg, err := r.nodeConfig(ctx, "tunnel", kind, bootstrap, node.AllRoles())
	if err != nil {
		return err
	}
	return r.with(ctx, cfg, kind, func(g *gameRun) (err error) {
		if err := createCharacters(ctx, g.client, r.o.Characters); err != nil {
			return err
		}
		own := cfg
		own.Roles = node.Roles{Edge: true}
		var apart nodeReady
		at, err := startChild("node", own, &apart)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, at.stop()) }()
		for _, keys := range []int{1, directKeys} {
			for _, inFlight := range []int{1, directInFlight} {
				var took [2]float64
				for i, one := range []struct{ workload, addr string }{
					{wlTunnel + " local", g.ready.GRPC}, {wlTunnel + " remote", apart.GRPC},
				} {
					conn, err := dial(one.addr)
					if err != nil {
						return err
					}
					op := directOp(conn, r.o.Characters, keys)
					if err = settled(ctx, op); err == nil {
						workload := fmt.Sprintf("%s, %d a call", one.workload, keys)
						if err = g.cellOf(ctx, sysGRPC, workload, inFlight, keys, op); err == nil {
							took[i] = ms(r.result.find(kind, sysGRPC, workload, inFlight).P50)
						}
					}
					if err = errors.Join(err, conn.Close()); err != nil {
						return err
					}
				}
				_, _ = fmt.Fprintf(os.Stderr,
					"%-10s direct reads, %d a call, %d in flight: p50 %.2f ms at the owner, %.2f ms at another edge\n",
					kind, keys, inFlight, took[0], took[1])
			}
		}
		return nil
	})
}
