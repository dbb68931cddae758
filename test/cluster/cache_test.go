package cluster

import (
	"context"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/examples/tpcc/db"
	"github.com/rocketcycle/rocketcycle/examples/tpcc/driver"
	"github.com/rocketcycle/rocketcycle/examples/tpcc/logic"
	tpccv1 "github.com/rocketcycle/rocketcycle/examples/tpcc/proto/tpcc/v1"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
)

// orderCounter closes done once a number of new orders has been sent.
type orderCounter struct {
	tpccv1.TpccClient
	left atomic.Int64
	done chan struct{}
}

func (c *orderCounter) NewOrder(
	ctx context.Context, in *tpccv1.NewOrderRequest, opts ...grpc.CallOption,
) (*tpccv1.NewOrderResponse, error) {
	if c.left.Add(-1) == 0 {
		close(c.done)
	}
	return c.TpccClient.NewOrder(ctx, in, opts...)
}

// runTPCC runs the mix until it has sent the given number of new orders.
func runTPCC(t *testing.T, client tpccv1.TpccClient, orders int64) {
	t.Helper()
	counter := &orderCounter{TpccClient: client, done: make(chan struct{})}
	counter.left.Store(orders)
	if _, err := driver.Run(t.Context(), counter, 2, counter.done); err != nil {
		t.Fatal(err)
	}
}

// preloaded waits until a node has preloaded all that it means to, and returns its status.
func preloaded(t *testing.T, n *node.Node) (s processor.Status) {
	t.Helper()
	testkit.Until(t, "preloading ends", func() bool {
		s, _ = n.ProcessorStatus()
		return s.Instances > 0 && s.Restoring == 0 && s.Preloading == 0 && s.PinnedBytes == 0
	})
	return s
}

// TPC-C at a twentieth of its size, with 10% more data than the cache holds. The cache must give up the order
// lines and the history, whose old rows are hardly used, and not the stock.
func TestCacheKeepsRowsThatTPCCUses(t *testing.T) {
	if testing.Short() {
		t.Skip("loads 25,000 rows")
	}
	t.Parallel()
	const orders, maxRerunsPerOrder = 200, 0.3
	app := node.Application{Name: "tpcc", Concerns: logic.Concerns(), Services: []node.Service{tpccv1.NewTpcc(logic.Service{})}}
	var concerns []*platformv1.Concern
	for _, c := range app.Concerns {
		concerns = append(concerns, nodetest.Partitioned(c.Name, 1))
	}
	log := kafkatest.Config(t)
	file := nodetest.NewFile(t, log, db.Migrations(), concerns...)
	concerns[0].Preload = nil
	file = app.Complete(file)
	nodetest.Publish(t, log, file)

	n, stop := nodetest.StartNode(t, node.Config{Application: app, Platform: file, Roles: node.AllRoles()})
	scale := &tpccv1.Scale{Warehouses: 1, Items: 5000, Customers: 150}
	if err := driver.Load(t.Context(), tpccv1.NewTpccClient(nodetest.DialEdge(t, n)), scale); err != nil {
		t.Fatal(err)
	}
	file.Processor = &platformv1.Processor{CacheBytes: new(strconv.FormatInt(preloaded(t, n).CacheBytes*10/11, 10))}
	stop()

	for _, order := range []string{"listed", "reversed"} {
		n, stop := nodetest.StartNode(t, node.Config{Application: app, Platform: file, Roles: node.AllRoles()})
		client := tpccv1.NewTpccClient(nodetest.DialEdge(t, n))
		preloaded(t, n)
		runTPCC(t, client, orders)
		before := preloaded(t, n)
		runTPCC(t, client, orders)
		reruns := float64(preloaded(t, n).Stats.Reruns-before.Stats.Reruns) / orders
		t.Logf("Concerns as %s: %.2f reruns per new order", order, reruns)
		if reruns > maxRerunsPerOrder {
			t.Errorf("want at most %v", maxRerunsPerOrder)
		}
		stop()
		slices.Reverse(app.Concerns)
		slices.Reverse(file.Concerns)
	}
}
