package transactions

import (
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// Retries of a request take effect once and get the same response, through any edge and after a
// takeover.
func TestRepeats(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t, nodetest.AllActive)
	one := w.Start(node.AllRoles())
	w.CreateCharacters(one)
	two := w.Start(node.Roles{Edge: true})
	answers := make(chan *rpgv1.Character, 20)
	var wg sync.WaitGroup
	for i := range 20 {
		p := []*rpgtest.Node{one, two}[i%2]
		wg.Go(func() {
			got, err := p.FundCharacter(rpgtest.Keyed(t.Context(), "order-1"), rpgtest.Fund(7))
			if err != nil {
				t.Error(err)
			}
			answers <- got
		})
	}
	wg.Wait()
	close(answers)
	first := <-answers
	for got := range answers {
		if !proto.Equal(got, first) {
			t.Errorf("answers %v and %v", first, got)
		}
	}
	w.WantGold(two, 107, 100)
	_, err := two.FundCharacter(rpgtest.Keyed(t.Context(), "order-1"), rpgtest.Fund(8))
	rpgtest.WantCode(t, err, codes.InvalidArgument)
	_, err = two.DeleteCharacter(rpgtest.Keyed(t.Context(), "order-1"), &rpgv1.DeleteCharacterRequest{Id: "c1"})
	rpgtest.WantCode(t, err, codes.InvalidArgument)
	// Reusing the key is also detected when the request starts in a different Concern, because a
	// key always has the same coordinator partition.
	_, err = two.CreatePlayer(rpgtest.Keyed(t.Context(), "order-1"),
		&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "q", Username: "other"}})
	rpgtest.WantCode(t, err, codes.InvalidArgument)

	// A failure is stored with the key too, and is returned again for a retry.
	for range 2 {
		_, err = one.TradeSaga(rpgtest.Keyed(t.Context(), "order-2"), rpgtest.Trade(0, 1000))
		rpgtest.WantCode(t, err, codes.FailedPrecondition)
	}
	if _, err := one.FundCharacter(t.Context(), rpgtest.Fund(1)); err != nil {
		t.Fatal(err)
	}
	one.Stop()
	three := w.Start(node.Roles{Processor: true, Storage: true})
	_ = three
	got, err := two.FundCharacter(rpgtest.Keyed(t.Context(), "order-1"), rpgtest.Fund(7))
	if err != nil || !proto.Equal(got, first) {
		t.Errorf("after a takeover: %v, %v; want %v", got, err, first)
	}
	w.WantGold(two, 108, 100)
}

// Within the idempotency window, a retry gets the original response regardless of the nodes'
// clocks. Once the window has passed according to the database's clock, the key is treated as
// unused.
func TestKeyExpiresAfterIdempotencyWindow(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	p := w.Start(node.AllRoles())
	w.CreateCharacters(p)
	run := func(gold int64, want int64) {
		t.Helper()
		got, err := p.FundCharacter(rpgtest.Keyed(t.Context(), "order-1"), rpgtest.Fund(gold))
		if err != nil || got.GetCurrency().GetGold() != want {
			t.Errorf("%v %v, want %d gold", got, err, want)
		}
	}
	run(7, 107)
	lookups := func() uint64 {
		status, _ := p.Node.ProcessorStatus()
		return status.Stats.KeyLookups
	}
	// age evicts the latest idempotency record from memory, and backdates all idempotency records
	// in the database.
	age := func(records int, by time.Duration) {
		t.Helper()
		conn, err := pgx.Connect(t.Context(), w.Config.GetStorage().GetTargets()[0].GetDsn())
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = conn.Close(t.Context()) }()
		// Advance the clock until a retry needs a database lookup, which proves that the record has
		// been evicted.
		for before := lookups(); lookups() == before && !t.Failed(); {
			w.Ahead.Add(int64(time.Hour))
			run(7, int64(100+7*records))
		}
		if _, err := conn.Exec(t.Context(), "UPDATE rkcy_outcome SET written = written - $1::interval", by); err != nil {
			t.Fatal(err)
		}
	}
	w.Ahead.Store(int64(72 * time.Hour))
	age(1, 23*time.Hour)
	run(7, 107)
	age(1, 2*time.Hour)
	run(7, 114)
	w.WantGold(p, 114, 100)
	age(2, 25*time.Hour) // the second use starts a new window
	run(8, 122)          // an expired key can be used for a different request
	w.WantGold(p, 122, 100)
}
