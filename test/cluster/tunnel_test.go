package cluster

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// goldOf sends a read request for characters, and returns their gold and the response.
func goldOf(ctx context.Context, c edgev1.ReadServiceClient, in *edgev1.ReadRequest) (gold []int64, out *edgev1.ReadResponse, err error) {
	if out, err = c.Read(ctx, in); err != nil {
		return nil, nil, err
	}
	for _, a := range out.GetResults() {
		character := &rpgv1.Character{}
		if a.GetError() != nil {
			return nil, out, fmt.Errorf("%v", a.GetError())
		}
		if err := a.GetInstance().UnmarshalTo(character); err != nil {
			return nil, out, err
		}
		gold = append(gold, character.GetCurrency().GetGold())
	}
	return gold, out, nil
}

// An edge without a processor reads from the owner's cache and sees all writes. If the
// advertised owner is stale or unreachable, it gets the correct value through the log.
func TestRemoteReadsFallBackToLog(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	owner, stopOwner := w.Start(t, node.AllRoles())
	defer stopOwner()
	meter := sdkmetric.NewManualReader()
	edge, stopEdge := nodetest.StartNode(t, node.Config{
		Application: rpgtest.Application(), Platform: w.Config, Roles: node.Roles{Edge: true},
		MeterProvider: sdkmetric.NewMeterProvider(sdkmetric.WithReader(meter)),
	})
	defer stopEdge()
	c, reads := rpgtest.Client(t, edge), rpgtest.ReadClient(t, edge)
	rpgtest.CreateCharacters(t, c, 100, "c1", "c2")
	in := &edgev1.ReadRequest{Concern: "character", Keys: []string{"c1", "c2"}}
	becomes(t, func(ctx context.Context) string {
		_, out, err := goldOf(ctx, reads, in)
		if err != nil || out.GetResults()[0].GetNode() != owner.ID() || out.GetResults()[0].GetThroughLog() {
			return fmt.Sprintf("the owner is not asked: %v, %v", out, err)
		}
		return ""
	})
	remote, traded := 0, 0
	trade := func() {
		t.Helper()
		_, err := rpgtest.Give(t.Context(), c, "c1", "c2")
		if err != nil {
			t.Fatal(err)
		}
		traded++
		gold, out, err := goldOf(t.Context(), reads, &edgev1.ReadRequest{
			Concern: "character", Keys: []string{"c1", "c2"},
		})
		if err != nil || gold[0] != int64(100-traded) || gold[1] != int64(100+traded) {
			t.Fatalf("after trade %d: %v, %v", traded, gold, err)
		}
		for _, a := range out.GetResults() {
			if a.GetNode() == owner.ID() && !a.GetThroughLog() {
				remote++
			}
		}
	}
	for range 20 {
		trade()
	}
	if remote == 0 {
		t.Error("no read was remote")
	}
	if spared := nodetest.CounterOf(t, meter, "rkcy.edge.remote_reads"); spared < int64(remote) {
		t.Errorf("%d reads are counted", spared)
	}
	// Make a node advertise partitions that it does not own, as a former owner might.
	liar, stopLiar := w.Start(t, node.Roles{Edge: true})
	defer stopLiar()
	topic := w.Config.Names().ProcessTopic("character")
	liar.Peers().Cluster().Own(map[string][]int32{topic: {0, 1}})
	who := clusterClient(t, edge)
	becomes(t, func(ctx context.Context) string {
		out, err := who.ListOwners(ctx, &adminv1.ListOwnersRequest{Concern: "character"})
		if err != nil || out.GetPartitions()[0].GetOwner().GetId() != liar.ID() {
			return "the lie does not spread"
		}
		return ""
	})
	before := remote
	for range 3 {
		trade()
	}
	if remote != before {
		t.Error("an edge without peers read from the owner")
	}
	liar.Peers().Cluster().Own(nil)
	becomes(t, func(ctx context.Context) string {
		_, out, err := goldOf(ctx, reads, in)
		if err != nil || out.GetResults()[0].GetNode() != owner.ID() {
			return "the owner is not found again"
		}
		return ""
	})
	// Close the owner's tunnel while gossip still advertises it. Reads must fall back to the log.
	owner.Peers().CloseTunnel()
	before = remote
	for range 3 {
		trade()
	}
	if remote != before {
		t.Error("a dead tunnel answered")
	}
}

// While partitions move between processors, no read fails or returns an older value, and reads
// reach the new owners.
func TestRemoteReadsWhileOwnersMove(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t, nodetest.AllActive)
	first, stopFirst := w.Start(t, node.Roles{Processor: true, Storage: true})
	defer stopFirst()
	edge, stopEdge := w.Start(t, node.Roles{Edge: true})
	defer stopEdge()
	c, reads := rpgtest.Client(t, edge), rpgtest.ReadClient(t, edge)
	rpgtest.CreateCharacters(t, c, 100, "c1", "c2")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var busy sync.WaitGroup
	nodes, errs := map[string]int{}, make(chan error, 1)
	var mu sync.Mutex
	busy.Go(func() {
		for n := int64(1); ctx.Err() == nil; n++ {
			nodetest.Pace()
			call, done := context.WithTimeout(t.Context(), time.Minute)
			_, err := rpgtest.Give(call, c, "c1", "c2")
			var gold []int64
			var out *edgev1.ReadResponse
			if err == nil {
				gold, out, err = goldOf(call, reads, &edgev1.ReadRequest{
					Concern: "character", Keys: []string{"c1", "c2"},
				})
			}
			if err == nil && (gold[0] != 100-n || gold[1] != 100+n) {
				err = fmt.Errorf("after trade %d: %v", n, gold)
			}
			done()
			if n == 99 { // give the gold back before c1 runs out
				n = -100
				_, err = c.Trade(t.Context(), &rpgv1.TradeRequest{
					Lhs: &rpgv1.TradeSide{CharacterId: "c2", Currency: &rpgv1.Currency{Gold: 199}},
					Rhs: &rpgv1.TradeSide{CharacterId: "c1"},
				})
			}
			if err != nil {
				errs <- err
				return
			}
			mu.Lock()
			for _, a := range out.GetResults() {
				nodes[a.GetNode()]++
			}
			mu.Unlock()
		}
	})
	asked := func(what string, n *node.Node) {
		t.Helper()
		mu.Lock()
		before := nodes[n.ID()]
		mu.Unlock()
		becomes(t, func(context.Context) string {
			select {
			case err := <-errs:
				t.Fatal(err)
			default:
			}
			mu.Lock()
			defer mu.Unlock()
			if nodes[n.ID()] > before+3 {
				return ""
			}
			return what
		})
	}
	asked("the first owner is not asked", first)
	second, stopSecond := w.Start(t, node.Roles{Processor: true, Storage: true})
	defer stopSecond()
	stopFirst()
	asked("the new owner is not asked", second)
	cancel()
	busy.Wait()
}

// A client asks one edge for the outcome of a transaction that another edge submitted.
func TestAnyEdgeReportsOutcome(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	_, stopOwner := w.Start(t, node.Roles{Processor: true, Storage: true})
	defer stopOwner()
	one, stopOne := w.Start(t, node.Roles{Edge: true})
	defer stopOne()
	two, stopTwo := w.Start(t, node.Roles{Edge: true})
	defer stopTwo()
	c := rpgtest.Client(t, one)
	rpgtest.CreateCharacters(t, c, 100, "c1", "c2")
	conn, err := grpc.NewClient(two.GRPCAddr(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	asked := adminv1.NewTransactionServiceClient(conn)
	id, err := rpgtest.Give(t.Context(), c, "c1", "c2")
	if err != nil {
		t.Fatal(err)
	}
	seen, err := asked.WaitTransaction(t.Context(), &adminv1.WaitTransactionRequest{Id: id})
	if err != nil || seen.GetState() != adminv1.TransactionStatus_STATE_COMMITTED || !seen.GetResponse().MessageIs(&rpgv1.TradeResponse{}) {
		t.Errorf("%v, %v", seen, err)
	}
	again, err := asked.GetTransaction(t.Context(), &adminv1.GetTransactionRequest{Id: id})
	if err != nil || again.String() != seen.String() {
		t.Errorf("%v, %v", again, err)
	}
	_, err = c.Trade(t.Context(), &rpgv1.TradeRequest{
		Lhs: &rpgv1.TradeSide{CharacterId: "c1", Currency: &rpgv1.Currency{Gold: 1000}}, Rhs: &rpgv1.TradeSide{CharacterId: "c2"},
	})
	for _, d := range status.Convert(err).Details() {
		if info, ok := d.(*errdetails.ErrorInfo); ok {
			id = info.GetMetadata()[errdetail.TxnID]
		}
	}
	refused, err := asked.WaitTransaction(t.Context(), &adminv1.WaitTransactionRequest{Id: id})
	if err != nil || refused.GetState() != adminv1.TransactionStatus_STATE_ABORTED || refused.GetError() == nil {
		t.Errorf("%v, %v", refused, err)
	}
}
