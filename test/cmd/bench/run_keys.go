package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// withKey returns a context that carries a new idempotency key, and the key itself. The context
// also carries a request fingerprint of the same size as the one that an edge would compute.
func (r *runner) withKey(ctx context.Context) (context.Context, string, error) {
	id, err := choose(r.o.OpaqueKeys, uuid.NewRandom, uuid.NewV7)()
	if err != nil {
		return nil, "", err
	}
	key := id.String()
	ctx, err = withSameKey(ctx, key)
	return ctx, key, err
}

func withSameKey(ctx context.Context, key string) (context.Context, error) {
	fingerprint := sha256.Sum256([]byte(key))
	return txn.WithIdempotency(ctx, key, fingerprint[:])
}

// keyed wraps op so that each call uses a new idempotency key.
func (r *runner) keyed(op operation) operation {
	return func(ctx context.Context, caller int, rnd *rand.Rand) error {
		ctx, _, err := r.withKey(ctx)
		if err != nil {
			return err
		}
		return op(ctx, caller, rnd)
	}
}

// onNewPlatform starts a node with all roles on a new platform, creates the characters, and calls
// f. It then checks that the total amount of money is unchanged.
func (r *runner) onNewPlatform(ctx context.Context, environment, kind, bootstrap string, f func(*gameRun) error) error {
	cfg, err := r.nodeConfig(ctx, environment, kind, bootstrap, node.AllRoles())
	if err != nil {
		return err
	}
	return r.with(ctx, cfg, kind, func(g *gameRun) error {
		if err := createCharacters(ctx, g.client, r.o.Characters); err != nil {
			return err
		}
		if err := f(g); err != nil {
			return err
		}
		return checkSums(ctx, g.client, r.o.Characters)
	})
}

// keys measures trades with and without idempotency keys, alternately on one node.
func (r *runner) keys(ctx context.Context, kind, bootstrap string) error {
	return r.onNewPlatform(ctx, "keys", kind, bootstrap, func(g *gameRun) error {
		if err := g.warm(ctx); err != nil {
			return err
		}
		trade := tradeOp(g.client, r.o.Characters)
		return inTurns([]*gameRun{g, g}, func(i int, g *gameRun) error {
			return g.cell(ctx, sysRocketcycle, keysWorkload(i == 1), scaleInFlight, choose(i == 1, r.keyed(trade), trade))
		})
	})
}

func keysWorkload(on bool) string { return wlKeys + choose(on, " on", " off") }

// volumeSteps is the number of stages in the key-volume workload. Memory is sampled after each.
const volumeSteps = 20

// keyVolume sends many trades with idempotency keys. It fails if a trade is
// rejected, or if a retry of the first one does not return the original response.
func (r *runner) keyVolume(ctx context.Context, kind, bootstrap string) error {
	return r.onNewPlatform(ctx, "volume", kind, bootstrap, func(g *gameRun) error {
		request := &rpgv1.TradeRequest{
			Lhs: &rpgv1.TradeSide{CharacterId: characterID(0), Currency: &rpgv1.Currency{Gold: 1}},
			Rhs: &rpgv1.TradeSide{CharacterId: characterID(1), Currency: &rpgv1.Currency{Faction_0: 1}},
		}
		firstCtx, firstKey, err := r.withKey(ctx)
		if err != nil {
			return err
		}
		first, err := g.client.trade(firstCtx, request)
		if err != nil {
			return err
		}
		rss, err := g.sendKeyed(ctx)
		if err != nil {
			return err
		}
		retryCtx, err := withSameKey(ctx, firstKey)
		if err != nil {
			return err
		}
		began := time.Now()
		retry, err := g.client.trade(retryCtx, request)
		if err != nil || !proto.Equal(retry, first) {
			return errors.Join(fmt.Errorf("the retry of the first request returned %v, want %v", retry, first), err)
		}
		const quarter = volumeSteps / 4 // the first quarter is the warm-up
		early, late := slices.Max(rss[quarter:2*quarter]), slices.Max(rss[3*quarter:])
		r.result.KeyVolume = append(r.result.KeyVolume, ratio{
			Broker: kind, Name: "keyed requests: memory in the last quarter / second quarter",
			Value: float64(late) / float64(early), Target: 1.1, Less: true, Absolute: true,
			Note: fmt.Sprintf("%d requests, none rejected, %d MiB; the first response was replayed in %.1f ms",
				r.o.KeyedRequests, late>>20, ms(time.Since(began))),
		})
		return nil
	})
}

// sendKeyed sends the trades of the key-volume workload, each with a new idempotency key, in volumeSteps stages.
// It returns the node's resident memory after each stage.
func (g *gameRun) sendKeyed(ctx context.Context) (rss []uint64, err error) {
	trade, sent := g.keyed(tradeOp(g.client, g.o.Characters)), 0
	for step := range volumeSteps {
		var left atomic.Int64
		count, began := g.o.KeyedRequests*(step+1)/volumeSteps-sent, time.Now()
		left.Store(int64(count))
		callers, ctx := errgroup.WithContext(ctx)
		for caller := range scaleInFlight {
			callers.Go(func() (err error) {
				rnd := g.rnd(uint64(step*scaleInFlight + caller)) //nolint:gosec // the value is never negative
				for err == nil && left.Add(-1) >= 0 {
					err = trade(ctx, caller, rnd)
				}
				return err
			})
		}
		if err := callers.Wait(); err != nil {
			return nil, fmt.Errorf("after %d requests: %w", sent, err)
		}
		u, err := g.node.usage()
		if err != nil {
			return nil, err
		}
		sent, rss = sent+count, append(rss, u.RSSBytes)
		_, _ = fmt.Fprintf(os.Stderr, "%-10s %-17s %9d of %d  %8.0f/s  node %4d MiB  %d lookups\n",
			g.kind, wlKeyVolume, sent, g.o.KeyedRequests, float64(count)/time.Since(began).Seconds(), u.RSSBytes>>20,
			u.Processor.Stats.KeyLookups)
	}
	return rss, nil
}

// judgeKeys adds the ratio of trade throughput with idempotency keys to throughput without them,
// using the medians over all rounds. It also adds the results of the key-volume workload.
func (r *result) judgeKeys(broker string, add func(ratio)) {
	compare := func(of func(cell) float64) float64 {
		return r.median(broker, keysWorkload(true), of) / r.median(broker, keysWorkload(false), of)
	}
	if r.median(broker, keysWorkload(false), cell.cpu) > 0 {
		add(ratio{
			Broker: broker, Name: "trade, with idempotency key: rate / without",
			Value: compare(func(c cell) float64 { return c.Rate }), Target: 0.85,
			Note: fmt.Sprintf("CPU %.2f", compare(cell.cpu)),
		})
	}
	for _, v := range r.KeyVolume {
		if v.Broker == broker {
			add(v)
		}
	}
}
