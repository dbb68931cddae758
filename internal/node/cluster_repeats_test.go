package node_test

import (
	"context"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/resultcache"
	"github.com/rocketcycle/rocketcycle/internal/node"
)

// A repeat at the edge that took the request in is answered without the log, also
// when the edge has started again with its store: no processor lives then. What is
// not the same request, had no effect, or came through another edge, the log decides.
func TestRepeatsWithoutTheLog(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	_, stopOwner := w.start(t, node.Roles{Processor: true, Storage: true})
	dir := t.TempDir()
	edge := func(dir string) (*node.Node, func()) {
		n, stop, err := w.startConfig(t, node.Config{
			Application: application(), Platform: w.cfg, Roles: node.Roles{Edge: true}, Store: resultcache.StoreConfig{Dir: dir},
		})
		if err != nil {
			t.Fatal(err)
		}
		return n, stop
	}
	one, stopOne := edge(dir)
	two, stopTwo := edge("")
	defer stopTwo()
	people(t, client(t, one), "c1", "c2")
	ask := func(n *node.Node, key string, gold int64, patience time.Duration) (*rpgv1.TradeResponse, metadata.MD, error) {
		ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", key), patience)
		defer cancel()
		var header metadata.MD
		out, err := client(t, n).Trade(ctx, &rpgv1.TradeRequest{
			Lhs: &rpgv1.TradeSide{CharacterId: "c1", Currency: &rpgv1.Currency{Gold: gold}}, Rhs: &rpgv1.TradeSide{CharacterId: "c2"},
		}, grpc.Header(&header))
		return out, header, err
	}
	const long, short = time.Minute, 300 * time.Millisecond
	first, told, err := ask(one, "k", 1, long)
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := ask(one, "too much", 1000, long); status.Code(err) != codes.FailedPrecondition {
		t.Fatal(err)
	}
	stopOwner()
	same := func(n *node.Node) {
		t.Helper()
		_, before := n.Spared()
		again, header, err := ask(n, "k", 1, long)
		if err != nil || !proto.Equal(again, first) || header.Get("idempotent-replayed")[0] != "true" || header.Get("rkcy-txn-id")[0] != told.Get("rkcy-txn-id")[0] {
			t.Errorf("%v, %v, %v; want %v, %v", again, header, err, first, told)
		}
		if _, after := n.Spared(); after != before+1 {
			t.Errorf("the log was spared %d times", after-before)
		}
	}
	log := func(n *node.Node, key string, gold int64) {
		t.Helper()
		if _, _, err := ask(n, key, gold, short); status.Code(err) != codes.DeadlineExceeded {
			t.Errorf("%s, %d gold: %v, which nobody can know", key, gold, err)
		}
	}
	check := func(n *node.Node) {
		t.Helper()
		same(n)
		log(n, "k", 2)
		same(n)
		log(n, "too much", 1000)
		log(n, "other", 1)
	}
	check(one)
	log(two, "k", 1)
	stopOne()
	again, stopAgain := edge(dir)
	defer stopAgain()
	check(again)
}
