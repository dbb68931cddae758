package inprocess

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// Callers create players three times as fast as the database takes them, through an edge in another node than the storage
// worker. Without flow control, the lag would grow without limit, and the lists would fail.
func TestFlowControlKeepsListsWorking(t *testing.T) {
	// Not parallel: if other tests make a request take over 100 ms, the callers no longer outpace the database.
	w := newWorld(t)
	conn, err := pgx.Connect(t.Context(), w.cfg.Primary().GetDsn())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(context.Background()) }()
	if _, err := conn.Exec(t.Context(), `
CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(0.02); RETURN NEW; END $$`); err != nil {
		t.Fatal(err)
	}
	storage, _ := w.start(t, node.Roles{Storage: true})
	edge, _ := w.start(t, node.Roles{Edge: true, Processor: true})
	c := client(t, edge)
	if _, err := conn.Exec(t.Context(), "CREATE TRIGGER slow BEFORE INSERT ON player FOR EACH ROW EXECUTE FUNCTION slow()"); err != nil {
		t.Fatal(err)
	}

	ctx, stop := context.WithCancel(t.Context())
	var callers sync.WaitGroup
	defer callers.Wait()
	defer stop()
	for caller := range 8 {
		callers.Go(func() {
			for i := 0; supervise.Sleep(ctx, 50*time.Millisecond) == nil; i++ {
				id := fmt.Sprint(caller, "-", i)
				_, err := c.CreatePlayer(t.Context(), &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: id, Username: id}})
				if err != nil {
					t.Errorf("create %s: %v", id, err)
					return
				}
			}
		})
	}
	testkit.Until(t, "writes are delayed", func() bool { return storage.StorageStatus()[0].WriteDelay > 0 })
	// Each list waits for all that was written before it. At the callers' own rate, that would take several times as long
	// as it did for the list before, and a list waits for only ten seconds.
	for i := range 3 {
		if _, err := readClient(t, edge).List(t.Context(), &edgev1.ListRequest{
			Concern: "player", Consistency: edgev1.Consistency_CONSISTENCY_LINEARIZABLE,
		}); err != nil {
			t.Fatalf("list %d: %v", i, err)
		}
	}
	stop()
	testkit.Until(t, "the delay ends", func() bool { return storage.StorageStatus()[0].WriteDelay == 0 })
}
