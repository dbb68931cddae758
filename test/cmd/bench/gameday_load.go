package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"google.golang.org/grpc/status"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	edgeclient "github.com/rocketcycle/rocketcycle/pkg/edge/client"
)

// patience is how long a caller of the negative control waits. Any takeover takes longer.
const patience = 200 * time.Millisecond

// traders are the callers of the game day. They use the Go client with its default timeout and retries, and keep their
// own account of what they were told.
type traders struct {
	clients []*edgeclient.Client
	// control makes the callers send a slow request a second time, with a new idempotency key, as callers without keys
	// do after a timeout. That doubles trades, which the audit must notice.
	control bool
	began   time.Time

	mu sync.Mutex
	// expected is the opening state, plus each trade that is known to have taken effect. acknowledged counts those.
	expected     books
	acknowledged int
	requests     []outcome
	// inDoubt holds the trades whose outcome is unknown, by idempotency key.
	inDoubt map[string]*rpgv1.TradeRequest
	// codes has the status codes of the failures so far, so that each is logged once.
	codes map[string]bool
}

// outcome describes a request. Its times count from the start of the load.
type outcome struct {
	due, ended time.Duration
	failed     bool
}

// run starts trades at a fixed rate until over is closed, however many are unanswered, and then waits for them.
func (t *traders) run(ctx context.Context, rate int, over <-chan struct{}) {
	t.inDoubt, t.codes = map[string]*rpgv1.TradeRequest{}, map[string]bool{}
	var calls sync.WaitGroup
	defer calls.Wait()
	rnd := rand.New(rand.NewPCG(1, 0)) //nolint:gosec // a fixed seed makes the run reproducible
	for i := 0; ; i++ {
		due := time.Duration(i) * time.Second / time.Duration(rate)
		time.Sleep(time.Until(t.began.Add(due)))
		select {
		case <-over:
			return
		default:
		}
		a, b := bothSidesZipf(rnd, gameDayRows)
		in, client := tradeRequest(a, b, rnd), rpgv1.NewRpgServiceClient(t.clients[i%len(t.clients)])
		calls.Go(func() {
			_, err := client.Trade(ctx, in)
			ended := time.Since(t.began)
			t.note(in, outcome{due: due, ended: ended, failed: err != nil}, err)
			if t.control && ended-due > patience {
				_, _ = client.Trade(ctx, in)
			}
		})
	}
}

// note records the response to a trade.
func (t *traders) note(in *rpgv1.TradeRequest, o outcome, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.requests = append(t.requests, o)
	if err == nil {
		t.acknowledge(in)
		return
	}
	// After any other error, the trade must not have taken effect. The audit checks that too.
	if unknown, ok := errors.AsType[*edgeclient.UnknownOutcomeError](err); ok {
		t.inDoubt[unknown.IdempotencyKey] = in
	}
	if code := status.Code(err).String(); !t.codes[code] {
		t.codes[code] = true
		logf("%.0f s: a trade has failed: %v", o.ended.Seconds(), err)
	}
}

func (t *traders) acknowledge(in *rpgv1.TradeRequest) {
	t.acknowledged++
	t.expected.add(in)
}

// resolve repeats the trades with unknown outcomes under their keys, as an application would. Call it after run.
func (t *traders) resolve(ctx context.Context) error {
	keys := slices.Collect(maps.Keys(t.inDoubt))
	client := rpgv1.NewRpgServiceClient(t.clients[0])
	return all(ctx, len(keys), hotInFlight, func(ctx context.Context, i int) error {
		in := t.inDoubt[keys[i]]
		_, err := client.Trade(edgeclient.WithIdempotencyKey(ctx, keys[i]), in)
		if edgeclient.IsRecorded(err) { // it has failed for good
			return nil
		}
		if err != nil {
			return fmt.Errorf("the outcome of the trade with the key %s is still unknown: %w", keys[i], err)
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		t.acknowledge(in)
		return nil
	})
}

// books holds the state of each character, by id.
type books map[string]holdings

type holdings struct {
	funds
	// version grows by one with each trade.
	version int64
}

func (b books) add(in *rpgv1.TradeRequest) {
	lhs, rhs := in.GetLhs().GetCharacterId(), in.GetRhs().GetCharacterId()
	gold, faction := in.GetLhs().GetCurrency().GetGold(), in.GetRhs().GetCurrency().GetFaction_0()
	b[lhs] = holdings{b[lhs].plus(-gold, faction), b[lhs].version + 1}
	b[rhs] = holdings{b[rhs].plus(gold, -faction), b[rhs].version + 1}
}

// readBooks reads the characters that trade, which excludes those of the dataset's marker.
func readBooks(ctx context.Context, db *pgxpool.Pool) (books, error) {
	const query = `SELECT id, (currency ->> 'gold')::bigint, (currency ->> 'faction_0')::bigint, rkcy_version FROM character WHERE id < $1`
	rows, _ := db.Query(ctx, query, characterID(gameDayRows)) // ForEachRow returns the error
	all := books{}
	var id string
	var h holdings
	_, err := pgx.ForEachRow(rows, []any{&id, &h.gold, &h.faction, &h.version}, func() error {
		all[id] = h
		return nil
	})
	if err == nil && len(all) != gameDayRows {
		err = fmt.Errorf("the database has %d characters instead of %d", len(all), gameDayRows)
	}
	return all, err
}

// compare is the audit. It compares each character, because in a sum a doubled trade could hide a lost one.
func (b books) compare(stored books) error {
	var wrong []string
	for id, want := range b {
		if stored[id] != want {
			wrong = append(wrong, id)
		}
	}
	if len(wrong) == 0 {
		return nil
	}
	id := slices.Min(wrong)
	got, want := stored[id], b[id]
	return fmt.Errorf("%d characters differ from what the callers were told; %s is off by %+d trades, %+d gold and %+d faction coins",
		len(wrong), id, got.version-want.version, got.gold-want.gold, got.faction-want.faction)
}

// progress says how many of the load's trades the database had at some time.
type progress struct {
	at     time.Duration
	stored int64
}

// watchDatabase samples the database's progress until over is closed. query is dataset.audit, and earlier is its count
// at the start.
func watchDatabase(ctx context.Context, db *pgxpool.Pool, query string, earlier int64, began time.Time, over <-chan struct{}) []progress {
	var samples []progress
	tick := time.NewTicker(250 * time.Millisecond)
	defer tick.Stop()
	for stored := int64(0); ; {
		select {
		case <-over:
			return samples
		case <-tick.C:
		}
		at := time.Since(began)
		// A database that does not answer has made no progress that anyone could see.
		var count, total int64
		if err := db.QueryRow(ctx, query).Scan(&count, &total); err == nil {
			stored = count - earlier
		}
		samples = append(samples, progress{at, stored})
	}
}

// second describes one second of the load.
type second struct {
	// P99 and Failed describe the requests that were due in this second. A response time counts from when the request was
	// due until its caller had a response or an error, including all retries.
	P99    float64 `json:"p99_ms"`
	Failed int     `json:"failed,omitempty"`
	// Lag is the longest time for which an acknowledged trade had been missing from the database.
	Lag float64 `json:"lag_s"`
}

func summarizeSeconds(requests []outcome, stored []progress) []second {
	var last time.Duration
	for _, o := range requests {
		last = max(last, o.due)
	}
	seconds := make([]second, last/time.Second+1)
	took := make([][]time.Duration, len(seconds))
	var acknowledged []time.Duration
	for _, o := range requests {
		i := o.due / time.Second
		took[i] = append(took[i], o.ended-o.due)
		if o.failed {
			seconds[i].Failed++
		} else {
			acknowledged = append(acknowledged, o.ended)
		}
	}
	for i := range seconds {
		m, _ := summary(took[i], time.Second) // every second has requests
		seconds[i].P99 = ms(m.P99)
	}
	// Trades are stored in about the order of their acknowledgements, so a count identifies the oldest missing one.
	slices.Sort(acknowledged)
	for _, p := range stored {
		if i := int(p.at / time.Second); i < len(seconds) && p.stored < int64(len(acknowledged)) {
			seconds[i].Lag = max(seconds[i].Lag, (p.at - acknowledged[p.stored]).Seconds())
		}
	}
	return seconds
}

// worstOf returns the highest percentile and lag of some seconds, and the sum of their failures.
func worstOf(seconds []second) (worst second) {
	for _, s := range seconds {
		worst = second{P99: max(worst.P99, s.P99), Failed: worst.Failed + s.Failed, Lag: max(worst.Lag, s.Lag)}
	}
	return worst
}
