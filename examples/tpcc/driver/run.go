package driver

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/examples/tpcc/logic"
	pb "github.com/rocketcycle/rocketcycle/examples/tpcc/proto/tpcc/v1"
)

// Names of the transactions in a Result.
const (
	NewOrder    = "NewOrder"
	Payment     = "Payment"
	OrderStatus = "OrderStatus"
	Delivery    = "Delivery"
	StockLevel  = "StockLevel"
)

// Result describes a run.
type Result struct {
	Elapsed time.Duration
	// Latencies holds the latency of each completed transaction, by name. It includes the intended rollbacks.
	Latencies map[string][]time.Duration
	// Rollbacks is the number of orders that were rejected because they had an unknown item.
	Rollbacks int
}

// Run runs the standard mix on the given number of terminals, without keying or think times. When stop is closed,
// it waits for the requests in progress and returns. Any error other than an intended rollback ends the run.
func Run(ctx context.Context, client pb.TpccClient, terminals int, stop <-chan struct{}) (*Result, error) {
	scale, err := client.Measure(ctx, &pb.Nothing{})
	if err != nil {
		return nil, err
	}
	if min(scale.GetWarehouses(), scale.GetItems(), scale.GetCustomers()) == 0 {
		return nil, errors.New(`the database is not loaded; run "tpcc load" first`)
	}
	var mu sync.Mutex // guards result
	result, start := &Result{Latencies: map[string][]time.Duration{}}, time.Now()
	group, ctx := errgroup.WithContext(ctx)
	for i := range int32(terminals) {
		t := terminal{
			client: client, scale: scale, warehouse: i%scale.GetWarehouses() + 1,
			district: i/scale.GetWarehouses()%logic.Districts + 1,
		}
		group.Go(func() error {
			for {
				select {
				case <-stop:
					return nil
				default:
				}
				sent := time.Now()
				name, err := t.next(ctx)
				if err != nil && !errors.Is(err, errRolledBack) {
					return fmt.Errorf("%s: %w", name, err)
				}
				mu.Lock()
				result.Latencies[name] = append(result.Latencies[name], time.Since(sent))
				if err != nil {
					result.Rollbacks++
				}
				mu.Unlock()
			}
		})
	}
	err = group.Wait()
	result.Elapsed = time.Since(start)
	return result, err
}

// String returns a table of the rates and latencies.
func (r *Result) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%-12s %8s %10s %10s %10s\n", "TRANSACTION", "COUNT", "PER SECOND", "MEDIAN", "P99")
	for _, name := range []string{NewOrder, Payment, OrderStatus, Delivery, StockLevel} {
		if sorted := slices.Sorted(slices.Values(r.Latencies[name])); len(sorted) > 0 {
			n := len(sorted)
			fmt.Fprintf(&b, "%-12s %8d %10.1f %10v %10v\n", name, n, float64(n)/r.Elapsed.Seconds(),
				sorted[n/2].Round(100*time.Microsecond), sorted[n*99/100].Round(100*time.Microsecond))
		}
	}
	fmt.Fprintf(&b, "%.0f new orders per minute, including %d intended rollbacks\n",
		float64(len(r.Latencies[NewOrder]))/r.Elapsed.Minutes(), r.Rollbacks)
	return b.String()
}
