package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"google.golang.org/grpc/metadata"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
)

// batchSettings is added to the DSN of a groupCommit. It makes PostgreSQL plan each statement once, and join the rows
// of a batch by index and in the order of the arrays. Concurrent batches therefore cannot deadlock.
const batchSettings = "&plan_cache_mode=force_generic_plan&enable_hashjoin=off&enable_mergejoin=off"

// groupCommit is the strongest baseline that we know: all waiting trades share one PostgreSQL transaction. Its
// guarantees are those of pgxService. A batch takes two round trips:
//
//  1. One UPDATE adds the batch's net change to each row, which also locks and reads it. A row is written once, however
//     many trades it has.
//  2. The trades are replayed in memory from the former balances, to check them and to compute their responses. One
//     INSERT stores those under their idempotency keys, and the transaction commits.
//
// That assumes that every trade is new and succeeds, as in the benchmark. If one does not, the batch is rolled back,
// and its trades run one by one. The design needs to know the keys and the net effect of a trade in advance.
type groupCommit struct {
	*pgxService
	queue      chan *queuedTrade
	cancel     context.CancelFunc
	committers sync.WaitGroup

	mu      sync.Mutex
	failure error // why a batch was last rolled back
}

// queuedTrade is a trade that waits for its batch.
type queuedTrade struct {
	keyedTrade
	// done receives the stored response, or "" if the batch has failed.
	done chan string
}

// startGroupCommit starts the given number of goroutines, each of which runs one batch at a time.
func startGroupCommit(ctx context.Context, plain *pgxService, committers int) *groupCommit {
	ctx, cancel := context.WithCancel(ctx)
	g := &groupCommit{pgxService: plain, queue: make(chan *queuedTrade, 4096), cancel: cancel}
	for range committers {
		g.committers.Go(func() {
			for ctx.Err() == nil {
				if batch := g.nextBatch(ctx); len(batch) > 0 {
					g.commit(ctx, batch)
				}
			}
		})
	}
	return g
}

// stop ends the goroutines. It fails if any batch did, because the measured rate would then be unfairly low.
func (g *groupCommit) stop() error {
	g.cancel()
	g.committers.Wait()
	return g.failure
}

// Trade implements rpgv1.RpgServiceServer.
func (g *groupCommit) Trade(ctx context.Context, in *rpgv1.TradeRequest) (*rpgv1.TradeResponse, error) {
	t, err := newKeyedTrade(in, metadata.ValueFromIncomingContext(ctx, edge.IdempotencyKey))
	if err != nil {
		return nil, err
	}
	queued := &queuedTrade{t, make(chan string, 1)}
	g.queue <- queued
	select {
	case response := <-queued.done:
		if response == "" { // the key makes this safe even if the batch has committed after all
			return g.tradeOnce(ctx, t)
		}
		return t.response(response), nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// nextBatch waits for a trade, and returns it with all others that are waiting.
func (g *groupCommit) nextBatch(ctx context.Context) (batch []*queuedTrade) {
	select {
	case first := <-g.queue:
		batch = append(batch, first)
	case <-ctx.Done():
		return nil
	}
	for {
		select {
		case next := <-g.queue:
			batch = append(batch, next)
		default:
			return batch
		}
	}
}

// commit runs a batch, and wakes its callers.
func (g *groupCommit) commit(ctx context.Context, batch []*queuedTrade) {
	var responses []string
	// The pool closes a connection that is released within a transaction, which rolls that back.
	err := g.pool.AcquireFunc(ctx, func(conn *pgxpool.Conn) error {
		rows, err := applyNetChanges(ctx, conn, batch)
		if err != nil {
			return err
		}
		responses, err = replay(batch, rows)
		if err != nil {
			return err
		}
		return storeResponses(ctx, conn, batch, responses)
	})
	if err != nil {
		responses = make([]string, len(batch))
		g.mu.Lock()
		g.failure = fmt.Errorf("a batch of trades was rolled back: %w", err)
		g.mu.Unlock()
	}
	for i, t := range batch {
		t.done <- responses[i]
	}
}

// funds is a balance, or a change of one.
type funds struct{ gold, faction int64 }

func (f funds) plus(gold, faction int64) funds { return funds{f.gold + gold, f.faction + faction} }

// batchRow is a character while a batch is replayed.
type batchRow struct {
	player, name string
	funds
}

// applyNetChanges begins a transaction and updates the rows of a batch. It returns them as they were before, by id.
func applyNetChanges(ctx context.Context, conn *pgxpool.Conn, batch []*queuedTrade) (map[string]*batchRow, error) {
	net := make(map[string]funds, 2*len(batch))
	for _, t := range batch {
		net[t.lhs] = net[t.lhs].plus(-t.gold, t.faction)
		net[t.rhs] = net[t.rhs].plus(t.gold, -t.faction)
	}
	ids := slices.Sorted(maps.Keys(net))
	gold, faction := make([]int64, len(ids)), make([]int64, len(ids))
	for i, id := range ids {
		gold[i], faction[i] = net[id].gold, net[id].faction
	}
	const update = `UPDATE bench_character c SET gold = gold + u.g, faction_0 = faction_0 + u.f
		FROM unnest($1::text[], $2::bigint[], $3::bigint[]) WITH ORDINALITY AS u (id, g, f, n) WHERE c.id = u.id
		RETURNING u.n, c.player_id, c.fullname, c.gold - u.g, c.faction_0 - u.f`
	before := make(map[string]*batchRow, len(ids))
	statements := &pgx.Batch{}
	statements.Queue("BEGIN")
	statements.Queue(update, ids, gold, faction).Query(func(rows pgx.Rows) error {
		var n int64
		var row batchRow
		_, err := pgx.ForEachRow(rows, []any{&n, &row.player, &row.name, &row.gold, &row.faction}, func() error {
			before[ids[n-1]] = new(row)
			return nil
		})
		return err
	})
	return before, conn.SendBatch(ctx, statements).Close()
}

// replay applies the trades to the rows in order, and returns their responses. It fails if a trade must be refused.
func replay(batch []*queuedTrade, rows map[string]*batchRow) ([]string, error) {
	responses := make([]string, len(batch))
	for i, t := range batch {
		l, r := rows[t.lhs], rows[t.rhs]
		if l == nil || r == nil {
			return nil, fmt.Errorf("character %s or %s does not exist", t.lhs, t.rhs)
		}
		l.funds = l.plus(-t.gold, t.faction)
		r.funds = r.plus(t.gold, -t.faction)
		if min(l.gold, l.faction, r.gold, r.faction) < 0 {
			return nil, fmt.Errorf("character %s or %s lacks the funds", t.lhs, t.rhs)
		}
		responses[i] = strings.Join([]string{
			l.player, l.name, strconv.FormatInt(l.gold, 10), strconv.FormatInt(l.faction, 10),
			r.player, r.name, strconv.FormatInt(r.gold, 10), strconv.FormatInt(r.faction, 10),
		}, fieldSeparator)
	}
	return responses, nil
}

// storeResponses inserts the idempotency keys of a batch, and commits. A repeated key violates the primary key.
func storeResponses(ctx context.Context, conn *pgxpool.Conn, batch []*queuedTrade, responses []string) error {
	keys, fingerprints := make([][16]byte, len(batch)), make([][]byte, len(batch))
	for i, t := range batch {
		keys[i], fingerprints[i] = t.key, t.fingerprint[:]
	}
	statements := &pgx.Batch{}
	statements.Queue("INSERT INTO request SELECT * FROM unnest($1::uuid[], $2::bytea[], $3::text[])", keys, fingerprints, responses)
	statements.Queue("COMMIT")
	return conn.SendBatch(ctx, statements).Close()
}
