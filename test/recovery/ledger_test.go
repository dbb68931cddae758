package recovery

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

const (
	// ledgerPlayers is the number of players in a ledger. Each has two pairs of characters.
	ledgerPlayers = 8
	// fortune is the opening balance of a ledger's characters. No trade overdraws it.
	fortune = 1_000_000
)

// ledger records acknowledged trades. Every trade moves one gold piece within a pair of characters, so
// the balances show how many trades a database contains, even if the log is gone.
type ledger struct {
	t     testing.TB
	pairs []*pair
	// acknowledged counts the trades of all pairs, including lost ones.
	acknowledged atomic.Int64
	// lost is the number of acknowledged trades that rewind has removed since the last measurement, and
	// lostSpan the time from the oldest of them to the last acknowledged trade.
	lost     int
	lostSpan time.Duration
}

// pair is two characters who trade one request at a time.
type pair struct {
	payer, payee string
	// trades is the number of acknowledged trades, and stored the number that was seen in the database.
	trades, stored int64
	// pending is the idempotency key of a trade whose outcome is unknown, or empty.
	pending string
	// first is the idempotency key of the first trade.
	first string
	// times lists when each trade was acknowledged.
	times []time.Time
}

// newLedger creates the players and characters.
func newLedger(t testing.TB, c rpgv1.RpgServiceClient) *ledger {
	t.Helper()
	l := &ledger{t: t}
	for i := range ledgerPlayers {
		owner := fmt.Sprint("owner", i)
		if _, err := audit.Call(t.Context(), c.CreatePlayer,
			&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: owner, Username: owner}}); err != nil {
			t.Fatal(err)
		}
		for j := range 2 {
			p := &pair{payer: fmt.Sprintf("payer%d-%d", i, j), payee: fmt.Sprintf("payee%d-%d", i, j)}
			l.pairs = append(l.pairs, p)
			for _, id := range []string{p.payer, p.payee} {
				if _, err := audit.Call(t.Context(), c.CreateCharacter, &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{
					Id: id, PlayerId: owner, Fullname: id, Currency: &rpgv1.Currency{Gold: fortune},
				}}); err != nil {
					t.Fatal(err)
				}
			}
		}
	}
	return l
}

// send repeats a trade with the same key until it is acknowledged, fails for good, or ctx is done.
func (p *pair) send(ctx context.Context, c rpgv1.RpgServiceClient, key string) error {
	ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(ctx, "idempotency-key", key), programtest.Patience)
	defer cancel()
	for {
		attempt, stop := context.WithTimeout(ctx, 30*time.Second)
		_, err := c.Trade(attempt, programtest.Trade{LHS: p.payer, RHS: p.payee, Gold: 1}.Request())
		stop()
		code := status.Code(err)
		if code != codes.Unavailable && code != codes.DeadlineExceeded && code != codes.Aborted && !audit.IsShed(err) {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// run makes n trades in every pair, beginning with the pending one.
func (l *ledger) run(ctx context.Context, c rpgv1.RpgServiceClient, n int) error {
	var group errgroup.Group
	for i, p := range l.pairs {
		group.Go(func() error {
			for range n {
				// The platform looks up keys with and without a timestamp in different ways.
				switch {
				case p.pending != "":
				case i%2 == 0:
					p.pending = uuid.Must(uuid.NewV7()).String()
				default:
					p.pending = uuid.NewString()
				}
				if err := p.send(ctx, c, p.pending); err != nil {
					if ctx.Err() != nil {
						return nil //nolint:nilerr // the load was stopped, and the trade stays pending
					}
					return fmt.Errorf("trade of %s: %w", p.payer, err)
				}
				if p.first == "" {
					p.first = p.pending
				}
				p.trades, p.pending, p.times = p.trades+1, "", append(p.times, time.Now())
				l.acknowledged.Add(1)
			}
			return nil
		})
	}
	return group.Wait()
}

// trade makes some trades in every pair. Afterwards, no trade is pending.
func (l *ledger) trade(p *programtest.Process) {
	l.t.Helper()
	if err := l.run(l.t.Context(), p.Client(), 10); err != nil {
		l.t.Fatal(err)
	}
}

// during calls fn while all pairs trade.
func (l *ledger) during(p *programtest.Process, fn func()) {
	l.t.Helper()
	ctx, cancel := context.WithCancel(l.t.Context())
	c, done := p.Client(), make(chan error, 1)
	go func() { done <- l.run(ctx, c, fortune) }()
	defer func() {
		cancel()
		if err := <-done; err != nil {
			l.t.Error(err)
		}
	}()
	l.awaitTrades(200)
	fn()
}

// awaitTrades waits until n more trades have been acknowledged.
func (l *ledger) awaitTrades(n int64) {
	l.t.Helper()
	want := l.acknowledged.Load() + n
	testkit.Eventually(l.t, "trades are acknowledged", func() error {
		if got := l.acknowledged.Load(); got < want {
			return fmt.Errorf("%d are missing", want-got)
		}
		return nil
	})
}

// check requires that reads and the database show exactly the acknowledged trades, and that status
// reports no problem. No trade may be pending.
func (l *ledger) check(s *programtest.Platform, p *programtest.Process) {
	l.t.Helper()
	want := map[string]int64{}
	for _, own := range l.pairs {
		want[own.payer], want[own.payee], own.stored = fortune-own.trades, fortune+own.trades, own.trades
	}
	testkit.Eventually(l.t, "the database matches the ledger", func() error {
		rows, err := storedCharacters(s)
		for id, gold := range want {
			if err == nil && rows[id].gold != gold {
				err = fmt.Errorf("%s has %d gold, want %d", id, rows[id].gold, gold)
			}
		}
		return err
	})
	for id, gold := range want {
		got, err := audit.Call(l.t.Context(), p.Client().ReadCharacter, &rpgv1.ReadCharacterRequest{Id: id})
		if err != nil || got.GetCurrency().GetGold() != gold {
			l.t.Fatalf("%s has %d gold, want %d (%v)", id, got.GetCurrency().GetGold(), gold, err)
		}
	}
	testkit.Eventually(l.t, "status reports no problem", func() error {
		if r := programtest.RPG(l.t, s.Env(), "status", "-f", s.File); r.Code != 0 {
			return fmt.Errorf("exit code %d: %s%s", r.Code, r.Stdout, r.Stderr)
		}
		return nil
	})
}

// rewind removes the trades that the database lacks, as a recovery does. It requires that the database
// has only whole trades, all that it had before, and none that was not sent.
func (l *ledger) rewind(s *programtest.Platform) {
	l.t.Helper()
	rows, err := storedCharacters(s)
	if err != nil {
		l.t.Fatal(err)
	}
	var lost []time.Time
	for _, p := range l.pairs {
		paid, received, sent := fortune-rows[p.payer].gold, rows[p.payee].gold-fortune, p.trades
		if p.pending != "" {
			sent++
		}
		if paid != received || paid < p.stored || paid > sent {
			l.t.Fatalf("%s has paid %d and %s has received %d, want the same amount between %d and %d",
				p.payer, paid, p.payee, received, p.stored, sent)
		}
		p.trades, p.pending = paid, ""
		for int64(len(p.times)) < paid { // the pending trade has committed
			p.times = append(p.times, time.Now())
		}
		p.times, lost = p.times[:paid], append(lost, p.times[paid:]...)
	}
	l.lost += len(lost)
	if len(lost) > 0 {
		l.lostSpan = slices.MaxFunc(lost, time.Time.Compare).Sub(slices.MinFunc(lost, time.Time.Compare))
	}
}

// resume starts a process after a disaster, and makes one trade in every pair. It logs the time that
// the remedy and the restart have taken, and the trades that were lost.
func (l *ledger) resume(s *programtest.Platform) *programtest.Process {
	l.t.Helper()
	began := time.Now()
	p := s.Start()
	if err := l.run(l.t.Context(), p.Client(), 1); err != nil {
		l.t.Fatal(err)
	}
	restart := time.Since(began)
	l.t.Logf("measured: %s: recovery %.1f s (commands %.1f s, restart %.1f s); lost %d of %d acknowledged trades, from the last %.2f s",
		l.t.Name(), (s.RemedyTime + restart).Seconds(), s.RemedyTime.Seconds(), restart.Seconds(), l.lost,
		l.acknowledged.Load()-int64(len(l.pairs)), l.lostSpan.Seconds())
	s.RemedyTime, l.lost, l.lostSpan = 0, 0, 0
	return p
}

// retryFirst sends the first trade of each pair again, which must have no effect.
func (l *ledger) retryFirst(p *programtest.Process) {
	l.t.Helper()
	for _, own := range l.pairs {
		if err := own.send(l.t.Context(), p.Client(), own.first); err != nil {
			l.t.Fatalf("retry of the first trade of %s: %v", own.payer, err)
		}
	}
}
