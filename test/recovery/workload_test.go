package recovery

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
	"github.com/rocketcycle/rocketcycle/test/isolation"
)

const (
	// purse is each character's opening balance of gold and faction_0. It is small enough that a
	// few hundred trades cause overdrafts.
	purse = 500
	// inFlight is the number of concurrent trades.
	inFlight = 64
)

// outcome is the result of a trade, as the client knows it.
type outcome int

const (
	notTried outcome = iota
	ok               // acknowledged
	failed           // rejected; must have had no effect
	unknown          // may or may not have happened
)

// op is a trade and its result. The trades of a workload are distinct, so that each can be identified in the change feed.
type op struct {
	programtest.Trade
	outcome outcome
	answer  *rpgv1.TradeResponse
	err     error
}

// workload is a list of random trades between characters. The client never retries.
type workload struct {
	t     testing.TB
	ids   []string
	ops   []op
	edges edges
	done  atomic.Int64 // ops that have ended
}

// newWorkload creates the characters and generates the trades.
func newWorkload(t testing.TB, c rpgv1.RpgServiceClient, characters, trades int) *workload {
	t.Helper()
	t.Logf("-seed=%d", *programtest.Seed)
	random := rand.New(rand.NewPCG(*programtest.Seed, 0))
	w := &workload{t: t, edges: newEdges()}
	const perPlayer = 5
	var group errgroup.Group
	group.SetLimit(inFlight)
	for i := range (characters + perPlayer - 1) / perPlayer {
		group.Go(func() error {
			_, err := audit.Call(t.Context(), c.CreatePlayer, &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{
				Id: fmt.Sprintf("trader%d", i), Username: fmt.Sprintf("trader%d", i),
			}})
			return err
		})
	}
	if err := group.Wait(); err != nil {
		t.Fatal(err)
	}
	for i := range characters {
		id := fmt.Sprintf("c%03d", i)
		w.ids = append(w.ids, id)
		group.Go(func() error {
			_, err := audit.Call(t.Context(), c.CreateCharacter, &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{
				Id: id, PlayerId: fmt.Sprintf("trader%d", i/perPlayer), Fullname: id,
				Currency: &rpgv1.Currency{Gold: purse, Faction_0: purse},
			}})
			return err
		})
	}
	if err := group.Wait(); err != nil {
		t.Fatal(err)
	}
	drawn := map[programtest.Trade]bool{}
	for len(w.ops) < trades {
		a, b := random.IntN(characters), random.IntN(characters)
		// Skewed amounts make balances run low, so that some trades fail.
		next := programtest.Trade{
			LHS: w.ids[a], RHS: w.ids[b], Gold: random.Int64N(21) * random.Int64N(21), Faction: random.Int64N(21) * random.Int64N(21),
		}
		if a == b || next.Gold+next.Faction == 0 || drawn[next] {
			continue
		}
		drawn[next] = true
		w.ops = append(w.ops, op{Trade: next})
	}
	return w
}

// run sends the trades with indices in [from, to) to any available edge, inFlight at a time. It
// waits while no edge is available.
func (w *workload) run(from, to int) error {
	var group errgroup.Group
	next := atomic.Int64{}
	next.Store(int64(from))
	for range inFlight {
		group.Go(func() error {
			for {
				i := int(next.Add(1)) - 1
				if i >= to {
					return nil
				}
				if err := w.one(i); err != nil {
					return err
				}
			}
		})
	}
	return group.Wait()
}

func (w *workload) one(i int) error {
	c, err := w.edges.pick(w.t.Context(), i)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(w.t.Context(), 30*time.Second)
	defer cancel()
	o := &w.ops[i]
	o.answer, o.err = c.Trade(ctx, o.Request())
	o.outcome, err = classify(o.err)
	w.done.Add(1)
	if err != nil {
		return fmt.Errorf("trade %d: %w", i, err)
	}
	if o.outcome == unknown {
		w.t.Logf("trade %d: %v", i, o.err)
	}
	if status.Code(o.err) == codes.Unavailable && o.outcome == unknown {
		w.edges.remove(c) // stop using this edge until the test adds it again
	}
	return nil
}

// classify converts a trade's error to an outcome. It returns an error if a trade should never fail
// in that way.
func classify(err error) (outcome, error) {
	o, err := isolation.OutcomeOf(err)
	return map[isolation.Outcome]outcome{isolation.OK: ok, isolation.Failed: failed, isolation.Unknown: unknown}[o], err
}

// after waits until n trades have ended. It fails only if they stop making progress.
func (w *workload) after(n int) {
	w.t.Helper()
	for got := w.done.Load(); got < int64(n); got = w.done.Load() {
		testkit.Eventually(w.t, fmt.Sprintf("another trade ends (%d of %d done)", got, n), func() error {
			if w.done.Load() == got {
				return errors.New("no progress")
			}
			return nil
		})
	}
}

// edges holds the clients of the edges that the workload may currently use.
type edges struct {
	mu      *sync.Mutex
	clients []rpgv1.RpgServiceClient
	changed chan struct{}
}

func newEdges() edges { return edges{mu: &sync.Mutex{}, changed: make(chan struct{})} }

func (e *edges) add(c rpgv1.RpgServiceClient) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.clients = append(e.clients, c)
	close(e.changed)
	e.changed = make(chan struct{})
}

func (e *edges) remove(c rpgv1.RpgServiceClient) {
	e.mu.Lock()
	defer e.mu.Unlock()
	var keep []rpgv1.RpgServiceClient
	for _, o := range e.clients {
		if o != c {
			keep = append(keep, o)
		}
	}
	e.clients = keep
}

// pick returns the client at index i modulo the number of clients. It blocks while no client is
// available.
func (e *edges) pick(ctx context.Context, i int) (rpgv1.RpgServiceClient, error) {
	end := time.After(programtest.Patience)
	for {
		e.mu.Lock()
		changed := e.changed
		if n := len(e.clients); n > 0 {
			c := e.clients[i%n]
			e.mu.Unlock()
			return c, nil
		}
		e.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-end:
			return nil, errors.New("no edge came back")
		}
	}
}
