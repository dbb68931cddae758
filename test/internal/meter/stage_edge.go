package meter

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"

	rpgedge "github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/server"
	"github.com/rocketcycle/rocketcycle/internal/edge/submit"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// edgeTrades is the number of trades in the warm-up of an edge, and also in its measured part.
const edgeTrades = 2048

// A caller prepares n trades, and returns the function that sends them to an edge and checks the responses.
type caller func(n int) (send func() error, _ error)

// throughEdge returns a workload in which a real edge serves trades on the loopback interface. Its transactions commit at
// once, without an engine. The count includes the caller's side of the connection, which lasts until ctx ends.
func throughEdge(open func(ctx context.Context, edge *server.Server) (caller, error)) func(begin, end func()) (int, error) {
	return func(begin, end func()) (_ int, err error) {
		owner := &instantOwner{result: encode(tradeResponse())}
		edge, err := newEdgeServer(owner)
		if err != nil {
			return 0, err
		}
		ctx, stop := context.WithCancel(context.Background())
		defer stop()
		served := make(chan error, 1)
		go func() { served <- edge.Run(ctx) }()
		select {
		case err := <-served:
			return 0, err
		case <-edge.Ready():
		}
		prepare, err := open(ctx, edge)
		if err == nil {
			err = errors.Join(sendTrades(prepare, func() {}, func() {}), sendTrades(prepare, begin, end))
		}
		stop()
		return edgeTrades, errors.Join(err, <-served, expect("transactions", owner.transactions, 2*edgeTrades))
	}
}

func sendTrades(prepare caller, begin, end func()) error {
	send, err := prepare(edgeTrades)
	if err != nil {
		return err
	}
	begin()
	defer end()
	return send()
}

func newEdgeServer(owner *instantOwner) (_ *server.Server, err error) {
	w := rpg("")
	owner.client, err = txnsubmit.New(txnsubmit.Config{
		Router: &router{coordinator: w.Concerns[0].Name}, Queue: txnsubmit.NewAggregator(noLog{}, owner.run),
		EdgeID: edgeID, ShareReads: true,
	})
	if err != nil {
		return nil, err
	}
	runner := &submit.Runner{}
	runner.Start(owner.client)
	cfg := server.Config{GRPCAddr: "127.0.0.1:0", Concerns: w.Concerns}
	cfg.HTTPAddr, cfg.Runner, cfg.Logger = "127.0.0.1:0", runner, slog.New(slog.DiscardHandler)
	return server.New(cfg, rpgedge.Services()...)
}

// instantOwner commits every request with the same result.
type instantOwner struct {
	client *txnsubmit.Client
	result []byte

	mu           sync.Mutex
	committed    txnstate.Committed
	transactions int
}

// run is a txnsubmit.Owner.
func (o *instantOwner) run(batches []txnstate.Requests, done func(i int, err error)) {
	for i, requests := range batches {
		o.mu.Lock()
		for _, r := range requests {
			o.transactions++
			o.committed.Result = txn.Result{ID: txn.ID(r.Txn.GetId()), Attempts: 1, Value: o.result}
			_ = o.client.DeliverReply(txnstate.Reply{Committed: &o.committed}) // fails only for an encoded reply
		}
		o.mu.Unlock()
		done(i, nil)
	}
}

// noLog is a txnsubmit.Log that fails, because no request should need it.
type noLog struct{}

func (noLog) SendRecord(_ context.Context, r logrecord.Record) error {
	return fmt.Errorf("a request was sent to the topic %s", r.Topic)
}

func (noLog) Close() {}

// generatedKey returns a key that has the length of a generated one.
func generatedKey(n int) string { return fmt.Sprintf("00000000-0000-7000-8000-%012d", n) }

func tradeRequest() *rpgv1.TradeRequest {
	return &rpgv1.TradeRequest{
		Lhs: &rpgv1.TradeSide{CharacterId: generatedKey(1), Currency: &rpgv1.Currency{Gold: 5}},
		Rhs: &rpgv1.TradeSide{CharacterId: generatedKey(2), Currency: &rpgv1.Currency{Faction_0: 3}},
	}
}

func tradeResponse() *rpgv1.TradeResponse {
	return &rpgv1.TradeResponse{Lhs: character(generatedKey(1), ""), Rhs: character(generatedKey(2), "")}
}
