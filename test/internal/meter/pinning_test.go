package meter

import (
	"fmt"
	"runtime"
	"testing"
	"time"
	"unsafe"
	"weak"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// The strings of a direct run lie in shared chunks. An engine that kept one of them for each transaction would keep all
// chunks in memory, and no limit would count them.
func TestEngineKeepsNoChunksOfDirectRuns(t *testing.T) {
	const requests = 400
	// The current chunks are still in use, and the sketch of hot keys has a fixed number of strings.
	const maxKept = requests / 4
	var keys []weak.Pointer[byte]
	remind := txn.NewFunction("mix.v1.Mix.Remind", func(tx txn.Tx, in *rpgv1.Offer) (*rpgv1.Offer, error) {
		keys = append(keys, weak.Make(unsafe.StringData(in.GetId())))
		offers := rpgv1.Offers(tx)
		offers.Upsert(in, "sender")
		offers.ScheduleCall(in.GetId(), in.GetSender(), rpgv1.OfferDelete(in.GetId()).At(tx.Now().Add(time.Hour)))
		return in, nil
	})
	c := newMixClient(t, &mixApplication{functions: []txn.Function{remind}}, mixOptions{keys: true}, nil)
	now := timeOf(0)
	for n := range requests {
		step := txn.Invoke[*rpgv1.Offer](remind, &rpgv1.Offer{Id: "offer", Sender: fmt.Sprint("sender", n)}).Step
		s := engine.HandOver(txnstate.Requests{c.build(mixRequest{Request: Request{Step: step}}, now)})
		stamp(&s, now)
		// The database never reports progress after an arrival with this number, so all changes stay unflushed.
		if err := c.cluster.run(&arrival{number: 1, now: now, submissions: [][]*engine.Submission{{&s}}}, nil); err != nil {
			t.Fatal(err)
		}
	}
	runtime.GC()
	kept := 0
	for _, key := range keys {
		if key.Value() != nil {
			kept++
		}
	}
	c.requireNoFailures() // this also keeps the engine alive
	if direct := c.stats().Paths[engine.PathDirect]; direct != requests || kept > maxKept {
		t.Errorf("%d of %d requests have run directly, and the chunks of %d are still in memory", direct, requests, kept)
	}
}
