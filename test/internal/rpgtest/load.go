package rpgtest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
)

// Load generates a load whose effects can be verified: a trade leaves the total amount of gold
// unchanged, and each FundCharacter request adds one gold.
type Load struct {
	Client     rpgv1.RpgServiceClient
	Characters int
	Funds      []atomic.Int64 // number of acknowledged FundCharacter requests, by character
	unknown    atomic.Int64
	done       atomic.Int64
	Clients    sync.WaitGroup
}

// StartGold is the opening balance of the characters of a Load.
const StartGold = 1000

// NewLoad creates the players and characters of a load.
func NewLoad(t *testing.T, c rpgv1.RpgServiceClient, characters int) *Load {
	t.Helper()
	b := &Load{Client: c, Characters: characters, Funds: make([]atomic.Int64, characters)}
	for p := range 4 {
		if _, err := c.CreatePlayer(t.Context(), &rpgv1.CreatePlayerRequest{
			Player: &rpgv1.Player{Id: fmt.Sprint("p", p), Username: fmt.Sprint("player", p)},
		}); err != nil {
			t.Fatal(err)
		}
	}
	for i := range characters {
		if _, err := c.CreateCharacter(t.Context(), &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{
			Id: b.ID(i), PlayerId: fmt.Sprint("p", i%4), Fullname: b.ID(i), Currency: &rpgv1.Currency{Gold: StartGold},
		}}); err != nil {
			t.Fatal(err)
		}
	}
	return b
}

// ID returns the ID of a character.
func (b *Load) ID(i int) string { return fmt.Sprint("c", i) }

// Run generates load until ctx is done. It waits for the outcome of each request.
func (b *Load) Run(ctx context.Context, t *testing.T, clients int) {
	for n := range clients {
		rng := rand.New(rand.NewPCG(uint64(n), 1))
		b.Clients.Go(func() {
			for ; ctx.Err() == nil; nodetest.Pace() {
				x, y := rng.IntN(b.Characters), rng.IntN(b.Characters)
				// On a slow machine, a repartitioning takes longer than the default deadline.
				request, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Minute)
				var err error
				if rng.IntN(2) == 0 || x == y {
					_, err = b.Client.FundCharacter(request, &rpgv1.FundCharacterRequest{Id: b.ID(x), Currency: &rpgv1.Currency{Gold: 1}})
					if err == nil {
						b.Funds[x].Add(1)
					}
				} else {
					_, err = b.Client.Trade(request, &rpgv1.TradeRequest{
						Lhs: &rpgv1.TradeSide{CharacterId: b.ID(x), Currency: &rpgv1.Currency{Gold: 1}},
						Rhs: &rpgv1.TradeSide{CharacterId: b.ID(y)},
					})
				}
				cancel()
				switch status.Code(err) {
				case codes.OK:
					b.done.Add(1)
				case codes.FailedPrecondition, codes.ResourceExhausted:
				case codes.DeadlineExceeded:
					b.unknown.Add(1)
					t.Errorf("unknown outcome: %v", err)
				default:
					t.Errorf("load: %v", err)
				}
			}
		})
	}
}

// AwaitProgress waits until n more requests have succeeded.
func (b *Load) AwaitProgress(t *testing.T, n int64) {
	t.Helper()
	want := b.done.Load() + n
	b.Until(t, fmt.Sprint(n, " more transactions"), func() bool { return b.done.Load() >= want })
}

// Until waits for a condition that the load will eventually make true. It fails the test only if no
// request succeeds for a minute, so it tolerates slow machines.
func (b *Load) Until(t *testing.T, what string, ok func() bool) {
	t.Helper()
	done, end := int64(-1), time.Time{}
	for !ok() {
		switch now := b.done.Load(); {
		case now != done:
			done, end = now, time.Now().Add(time.Minute)
		case time.Now().After(end):
			t.Fatal("the load stalled while waiting for: " + what)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// Check verifies that the total gold matches the acknowledged requests, and that the database
// eventually agrees with the edge on each character's gold.
func (b *Load) Check(t *testing.T, dsn string) {
	t.Helper()
	sum, want := int64(0), int64(b.Characters*StartGold)
	have := make([]int64, b.Characters)
	for i := range have {
		have[i] = Gold(t, b.Client, b.ID(i))
		sum += have[i]
		want += b.Funds[i].Load()
	}
	if sum != want {
		t.Errorf("the characters have %d gold, but %d were paid in", sum, want)
	}
	conn, err := pgx.Connect(t.Context(), dsn)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(context.Background()) }()
	testkit.Until(t, "the database has caught up", func() bool {
		for i := range have {
			var row string
			err := conn.QueryRow(t.Context(), `SELECT row_to_json(t)::text FROM "character" t WHERE id = $1`, b.ID(i)).Scan(&row)
			if errors.Is(err, pgx.ErrNoRows) {
				return false
			}
			if err != nil {
				t.Fatal(err)
			}
			if !strings.Contains(strings.ReplaceAll(row, " ", ""), fmt.Sprintf(`"gold":%d`, have[i])) &&
				!strings.Contains(strings.ReplaceAll(row, " ", ""), fmt.Sprintf(`"gold":"%d"`, have[i])) {
				return false
			}
		}
		return true
	})
}
