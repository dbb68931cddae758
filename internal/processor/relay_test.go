package processor

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// relay implements Config.Relay. It drops some calls, loses the results of others, and lets one hang.
func (r *rig) relay(ctx context.Context, records []logrecord.Record) []bool {
	committed := make([]bool, len(records))
	n := r.relayed.Add(1)
	if n%7 == 0 {
		return committed
	}
	for p := range r.processors.Range {
		_, declined, _ := p.(*Processor).Submit(ctx, 0, records...)
		for i, no := range declined {
			committed[i] = committed[i] || !no && n%5 != 0
		}
	}
	if n == 40 {
		<-ctx.Done()
	}
	return committed
}

// Transactions between two workers take effect once, whichever route their messages take.
func TestWorkersRelayMessages(t *testing.T) {
	r := newRig(t, 2)
	p, _ := r.startWith(func(c *Config) { c.Workers = 2 })
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	const keys = 12
	key := func(i int) string { return fmt.Sprint("instance-", i%keys) }
	for k := range keys {
		if _, err := txn.Do(ctx, r.client, listStep(txn.CommandCreate, key(k))); err != nil {
			t.Fatal(err)
		}
	}
	var g errgroup.Group
	var appends atomic.Int64
	for i := range 4 {
		g.Go(func() error {
			for j := 0; j < 10 || p.Status().Stats.Relayed < 20; j++ {
				if _, err := r.client.Run(ctx, listSteps("Append", key(i+j), key(i+3*j+1))); err != nil {
					return err
				}
				appends.Add(2)
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		t.Fatalf("%v; status: %+v", err, p.Status())
	}
	for k := range keys {
		l, err := txn.Do(ctx, r.client, listStep(txn.CommandRead, key(k)))
		if err != nil {
			t.Fatal(err)
		}
		appends.Add(-int64(len(l.GetPaths())))
	}
	if n := appends.Load(); n != 0 || p.Status().Stats.Early > 0 {
		t.Errorf("%d appends are missing; status: %+v", n, p.Status())
	}
}
