package examples

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/examples/tpcc/driver"
	tpccv1 "github.com/rocketcycle/rocketcycle/examples/tpcc/proto/tpcc/v1"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// Two processes run the TPC-C mix, and each is killed and restarted in turn. Afterwards the consistency conditions
// hold, and the tables contain exactly the acknowledged orders, payments and deliveries.
func TestServersTPCCSurvivesKills(t *testing.T) {
	if testing.Short() {
		t.Skip("runs TPC-C at full speed while two sessions expire")
	}
	t.Parallel()
	var flags []string
	if programtest.RaceEnabled {
		flags = []string{"-race"}
	}
	s, path := programtest.NewBareServers(t), childproc.Build(t, "examples/tpcc", flags...)
	s.DSN = devpostgres.Test(t).NewDatabase(t)
	file, err := os.ReadFile("../../examples/tpcc/platform.yaml")
	if err != nil {
		t.Fatal(err)
	}
	s.WriteFile(strings.Replace(string(file), "name: tpcc", "active_processors: all\nname: "+s.Name, 1))
	tpcc := func(args ...string) programtest.Result { return programtest.RunProgram(t, path, s.Env(), args...) }
	tpcc("platform", "update", "-f", s.File).Want(t, 0)
	tpcc("db", "migrate", "-f", s.File).Want(t, 0)
	start := func(addr string) *programtest.Process {
		return programtest.LaunchProgram(t, path, s.Env(), "-f", s.File, "--set", "edge.grpc="+addr, "--session-timeout", "6s")
	}
	running := []*programtest.Process{start("127.0.0.1:0"), start("127.0.0.1:0")}
	addrs := []string{running[0].AwaitReady().Addresses.GRPC, running[1].AwaitReady().Addresses.GRPC}
	tpcc("drive", "--edge", addrs[0]).Want(t, 1, "not loaded")
	tpcc("load", "--edge", addrs[0], "--warehouses", "2", "--items", "500", "--customers", "20").Want(t, 0)

	conn, err := client.New(client.Config{Addrs: addrs, Attempts: 10_000, Timeout: programtest.Patience})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	acknowledged := &tpccRecorder{TpccClient: tpccv1.NewTpccClient(conn)}
	stop, done := make(chan struct{}), make(chan error, 1)
	go func() {
		result, err := driver.Run(t.Context(), acknowledged, 8, stop)
		if err == nil {
			t.Logf("\n%v", result)
		}
		done <- err
	}()
	progress := func() {
		t.Helper()
		goal := len(acknowledged.facts()) + 200
		testkit.Eventually(t, "transactions commit", func() error {
			if len(done) > 0 {
				t.Fatalf("the driver stopped: %v", <-done)
			}
			if n := len(acknowledged.facts()); n < goal {
				return fmt.Errorf("%d of %d", n, goal)
			}
			return nil
		})
	}
	for i := range running {
		progress()
		// The mix may be too short to contain a rollback.
		if _, err := acknowledged.NewOrder(t.Context(), &tpccv1.NewOrderRequest{
			Warehouse: 1, District: 1, Customer: 1, Lines: []*tpccv1.NewOrderRequest_Line{
				{Item: 1, Warehouse: 2, Quantity: 1}, {Item: 501, Warehouse: 1, Quantity: 1},
			},
		}); status.Code(err) != codes.NotFound {
			t.Errorf("an order with an unknown item: got %v, want NotFound", err)
		}
		running[i].Kill()
		running[i] = start(addrs[i]).AwaitReady()
	}
	progress()
	close(stop)
	if err := <-done; err != nil {
		t.Fatal(err)
	}

	tpcc("check", "--edge", addrs[0]).Want(t, 0, "All 12 conditions hold")
	acknowledged.compare(t, s)
	tpcc("drive", "--edge", addrs[1], "--duration", "500ms", "--terminals", "2").Want(t, 0, "new orders per minute")
	tpcc("check", "--edge", addrs[1]).Want(t, 0)

	// The check must be able to fail.
	for _, damage := range []string{
		"UPDATE warehouse SET w_ytd = w_ytd + 0.01",
		"UPDATE district SET d_next_o_id = d_next_o_id + 1, d_ytd = 0",
		"UPDATE orders SET o_carrier_id = NULL WHERE o_id = 1",
		"INSERT INTO new_order (no_w_id, no_d_id, no_o_id) VALUES (1, 1, -1), (1, 1, -3)",
		"DELETE FROM order_line WHERE ol_number = 2",
		"UPDATE order_line SET ol_delivery_d = NULL, ol_amount = 0.01",
		"UPDATE customer SET c_balance = c_balance + 0.01 WHERE c_id = 1",
	} {
		tpcc("db", "sql", "-f", s.File, "--write", "SET LOCAL rkcy.writer = 'on'; "+damage).Want(t, 0)
	}
	if r := tpcc("check", "--edge", addrs[0]).Want(t, 1); strings.Count(r.Stderr, "violate") != 12 {
		t.Errorf("the damage must violate all 12 conditions:\n%s", r.Stderr)
	}
}

// tpccRecorder is a client that describes the effect of each acknowledged transaction as a line of text.
type tpccRecorder struct {
	tpccv1.TpccClient
	mu    sync.Mutex
	lines []string
}

func (r *tpccRecorder) record(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lines = append(r.lines, fmt.Sprintf(format, args...))
}

func (r *tpccRecorder) facts() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.lines
}

func (r *tpccRecorder) NewOrder(
	ctx context.Context, in *tpccv1.NewOrderRequest, opts ...grpc.CallOption,
) (*tpccv1.NewOrderResponse, error) {
	out, err := r.TpccClient.NewOrder(ctx, in, opts...)
	if err == nil {
		r.record("order %s %d %d", out.GetOrder().GetId(), in.GetCustomer(), len(in.GetLines()))
	}
	return out, err
}

func (r *tpccRecorder) Payment(ctx context.Context, in *tpccv1.PaymentRequest, opts ...grpc.CallOption) (*tpccv1.PaymentResponse, error) {
	out, err := r.TpccClient.Payment(ctx, in, opts...)
	if err == nil {
		r.record("payment %s %s %d", out.GetHistory().Key().Id, out.GetCustomer().GetId(), in.GetCents())
	}
	return out, err
}

func (r *tpccRecorder) Delivery(
	ctx context.Context, in *tpccv1.DeliveryRequest, opts ...grpc.CallOption,
) (*tpccv1.DeliveryResponse, error) {
	out, err := r.TpccClient.Delivery(ctx, in, opts...)
	for _, o := range out.GetOrders() {
		r.record("delivery %s %d", o.GetId(), in.GetCarrier())
	}
	return out, err
}

// compare checks that the tables describe the same effects. Initially, a district has 20 orders, of which 14 are
// delivered, and the h_data of a payment has no spaces.
func (r *tpccRecorder) compare(t *testing.T, s *programtest.Platform) {
	t.Helper()
	rows, done, err := s.Query(`SELECT format('order %s/%s/%s %s %s', o_w_id, o_d_id, o_id, o_c_id, o_ol_cnt) FROM orders WHERE o_id > 20
		UNION ALL SELECT format('delivery %s/%s/%s %s', o_w_id, o_d_id, o_id, o_carrier_id) FROM orders
			WHERE o_id > 14 AND o_carrier_id IS NOT NULL
		UNION ALL SELECT format('payment %s %s/%s/%s %s', h_id, h_c_w_id, h_c_d_id, h_c_id, (h_amount * 100)::bigint)
			FROM history WHERE h_data LIKE '% %'`)
	defer done()
	if err != nil {
		t.Fatal(err)
	}
	stored, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		t.Fatal(err)
	}
	counts := map[string][2]int{}
	for side, facts := range [][]string{r.facts(), stored} {
		for _, fact := range facts {
			n := counts[fact]
			n[side]++
			counts[fact] = n
		}
	}
	for fact, n := range counts {
		if n != [2]int{1, 1} {
			t.Errorf("%s was acknowledged %d times and stored %d times", fact, n[0], n[1])
		}
	}
}
