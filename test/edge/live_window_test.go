package edge

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/tool/devbroker"
	edgeclient "github.com/rocketcycle/rocketcycle/pkg/edge/client"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

const (
	// Characters 2i and 2i+1 are twins. They trade only with each other, and together own twinGold.
	twins, twinGold = 60, 200
	// The ballast characters do not fit into the processors' caches.
	ballast, ballastBytes = 24, 128 << 10
)

func twinKey(i int) string { return fmt.Sprintf("t%03d", i) }

// twinWindow is a live list of twins, with an equivalent SQL query.
type twinWindow struct {
	filter, orderBy string
	limit           int
	sql             string
	// covers reports whether the list must have a twin with the given gold, if its last row has the other amount.
	covers func(gold, last int64) bool

	// rows holds the key and the gold of each row in the last update.
	rows    atomic.Pointer[[]string]
	updates atomic.Int64
}

// check verifies that an update has both sides of every trade.
func (w *twinWindow) check(rows []*edgev1.ListRow) error {
	gold, last, text := map[string]int64{}, int64(0), []string{}
	for _, r := range rows {
		c := &rpgv1.Character{}
		if err := r.GetInstance().UnmarshalTo(c); err != nil {
			return err
		}
		last = c.GetCurrency().GetGold()
		gold[r.GetKey()], text = last, append(text, fmt.Sprint(r.GetKey(), " ", last))
	}
	for i := range 2 * twins {
		own, listed := gold[twinKey(i)]
		other, otherListed := gold[twinKey(i^1)]
		if listed && (otherListed && own+other != twinGold || !otherListed && w.covers(twinGold-own, last)) {
			return fmt.Errorf("%s and its twin are from different transactions in %q", twinKey(i), text)
		}
	}
	if w.limit > 0 && len(rows) != w.limit {
		return fmt.Errorf("the list has not been refilled: %q", text)
	}
	w.rows.Store(&text)
	w.updates.Add(1)
	return nil
}

func twinWindows() []*twinWindow {
	const gold = "COALESCE((currency->>'gold')::bigint, 0)"
	query := func(rest string) string {
		return fmt.Sprintf("SELECT id || ' ' || %s FROM character WHERE active %s", gold, strings.ReplaceAll(rest, "GOLD", gold))
	}
	return []*twinWindow{
		{filter: "active = true", sql: query("ORDER BY id"), covers: func(_, _ int64) bool { return true }},
		{
			filter: "active = true", orderBy: "currency.gold desc", limit: 5, sql: query("ORDER BY GOLD DESC, id LIMIT 5"),
			covers: func(gold, last int64) bool { return gold > last },
		},
		{
			filter: "active = true", orderBy: "currency.gold", limit: 70, sql: query("ORDER BY GOLD, id LIMIT 70"),
			covers: func(gold, last int64) bool { return gold < last },
		},
		{
			filter: "active = true AND currency.gold > 50 AND NOT currency.gold >= 130", orderBy: "currency.gold",
			sql:    query("AND GOLD > 50 AND GOLD < 130 ORDER BY GOLD, id"),
			covers: func(gold, _ int64) bool { return gold > 50 && gold < 130 },
		},
	}
}

// twinMarket trades between twins.
type twinMarket struct {
	client *edgeclient.Client
	// gold holds a recent amount of the first of each pair of twins.
	gold            [twins]atomic.Int64
	commits, aborts atomic.Int64
}

func (m *twinMarket) create(t *testing.T) {
	t.Helper()
	game := rpgv1.NewRpgServiceClient(m.client)
	nodetest.Concurrently(t, 2*twins+ballast, func(i int64) (int64, error) {
		key := twinKey(int(i))
		c := &rpgv1.Character{Id: key, PlayerId: key, Fullname: key, Active: i < 2*twins, Currency: &rpgv1.Currency{Gold: twinGold / 2}}
		if !c.GetActive() {
			c.Items = []*rpgv1.Item{{Id: "ballast", Description: strings.Repeat("x", ballastBytes)}}
		}
		_, err := game.CreatePlayer(t.Context(), &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: key, Username: key}})
		if err == nil {
			_, err = game.CreateCharacter(t.Context(), &rpgv1.CreateCharacterRequest{Character: c})
		}
		return 0, err
	})
	for i := range m.gold {
		m.gold[i].Store(twinGold / 2)
	}
}

// trade tries to bring a random pair within the given distance of equal shares. One trade in eight aborts instead.
func (m *twinMarket) trade(ctx context.Context, rng *rand.Rand, distance int64) {
	i := rng.IntN(twins)
	amount := twinGold/2 + rng.Int64N(2*distance+1) - distance - m.gold[i].Load()
	if amount == 13 || amount == -13 { // the test application would panic
		return
	}
	in := &rpgv1.TradeRequest{
		Lhs: &rpgv1.TradeSide{CharacterId: twinKey(2 * i), Currency: &rpgv1.Currency{Gold: max(-amount, 0)}},
		Rhs: &rpgv1.TradeSide{CharacterId: twinKey(2*i + 1), Currency: &rpgv1.Currency{Gold: max(amount, 0)}},
	}
	if rng.IntN(8) == 0 {
		in.Rhs.Currency.Gold = twinGold + 1 + max(-amount, 0)
	}
	out, err := rpgv1.NewRpgServiceClient(m.client).Trade(ctx, in)
	if err != nil {
		m.aborts.Add(1)
		return
	}
	m.gold[i].Store(out.GetLhs().GetCurrency().GetGold())
	m.commits.Add(1)
}

// during trades while fn runs, and until every pair has probably traded. It also loads the ballast, to cause evictions.
func (m *twinMarket) during(t *testing.T, distance int64, fn func()) {
	t.Helper()
	var stop atomic.Bool
	var traders sync.WaitGroup
	defer traders.Wait()
	defer stop.Store(true)
	for range 6 {
		traders.Go(func() {
			for rng := rand.New(rand.NewPCG(rand.Uint64(), 0)); !stop.Load(); time.Sleep(10 * time.Millisecond) {
				m.trade(t.Context(), rng, distance)
			}
		})
	}
	traders.Go(func() {
		for i := 0; !stop.Load(); i++ {
			in := &edgev1.ReadRequest{Concern: "character", Keys: []string{twinKey(2*twins + i%ballast)}}
			_, _ = edgev1.NewReadServiceClient(m.client).Read(t.Context(), in) // it may fail during a takeover
			time.Sleep(50 * time.Millisecond)
		}
	})
	for _, step := range []func(){fn, func() {}} {
		want := m.commits.Load() + 2*twins
		testkit.Until(t, "more trades", func() bool { return m.commits.Load() > want })
		step()
	}
}

func TestLiveWindowsShowWholeTransactionsAndMatchSQL(t *testing.T) {
	if testing.Short() {
		t.Skip("kills processors under load")
	}
	t.Parallel()
	links := devbroker.NewLinks()
	broker, err := devbroker.StartEmbedded(t.Context(), devbroker.EmbeddedConfig{Links: links})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(broker.Close)
	w := rpgtest.NewPlatformOn(t, kafka.Config{Bootstrap: broker.Bootstrap()}, nodetest.AllActive)
	main, _ := w.Start(t, node.Roles{Edge: true})
	other, stopOther := w.Start(t, node.Roles{Edge: true})
	_, stopStorage := w.Start(t, node.Roles{Storage: true})
	var meters []*sdkmetric.ManualReader
	startProcessor := func() (kill func()) {
		id, cfg, meter := fmt.Sprint("processor-", len(meters)), w.Config.Clone(), sdkmetric.NewManualReader()
		cfg.Kafka.Extra, cfg.Processor = map[string]string{"client.id": id}, &platformv1.Processor{CacheBytes: new("1MiB")}
		meters = append(meters, meter)
		if _, _, _, err := nodetest.LaunchNode(t, node.Config{
			Application: rpgtest.Application(), Platform: cfg, Roles: node.Roles{Processor: true}, SessionTimeout: 2 * time.Second,
			MeterProvider: sdkmetric.NewMeterProvider(sdkmetric.WithReader(meter)),
		}); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { links.Release(id) })
		return func() { links.Hold(id) }
	}
	killFirst, killSecond := startProcessor(), startProcessor()
	market := &twinMarket{client: connectTo(t, main)}
	market.create(t)
	db, err := pgx.Connect(t.Context(), w.Config.GetStorage().GetTargets()[0].GetDsn())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = db.Close(t.Context()) }()
	var windows []*twinWindow
	compare := func() {
		t.Helper()
		testkit.Until(t, "the database", func() bool {
			_, err := market.client.List(t.Context(), &edgev1.ListRequest{
				Concern: "character", PageSize: 1, Consistency: edgev1.Consistency_CONSISTENCY_LINEARIZABLE,
			})
			return err == nil
		})
		for _, v := range windows {
			testkit.Until(t, "the result of "+v.sql, func() bool {
				rows, _ := db.Query(t.Context(), v.sql)
				want, err := pgx.CollectRows(rows, pgx.RowTo[string])
				if err != nil || t.Failed() {
					t.Fatal("cannot compare the list:", err)
				}
				got := v.rows.Load()
				return got != nil && slices.Equal(*got, want)
			})
		}
	}
	subscribe := func(edges ...*node.Node) {
		for _, v := range twinWindows() {
			windows = append(windows, v)
			in := &edgev1.SubscribeListRequest{
				Concern: "character", Filter: v.filter, OrderBy: v.orderBy, Limit: uint32(v.limit),
			}
			followList(t, connectTo(t, edges...), in, v.check)
		}
	}
	compare()
	for round, fault := range []func(){
		func() { subscribe(main); subscribe(other, main); subscribe(other, main) },
		func() { killFirst(); startProcessor() },
		stopOther,
		func() { // the windows must refill from a database that lags
			stopStorage()
			market.during(t, 5, func() { subscribe(main) })
			w.Start(t, node.Roles{Storage: true})
		},
		func() { killSecond(); startProcessor() },
	} {
		market.during(t, []int64{100, 5, 100, 100, 100}[round], fault) // 5 drains the ends of the order
		compare()
	}
	evictions := int64(0)
	for _, meter := range meters {
		evictions += nodetest.CounterOf(t, meter, "rkcy.cache.evictions")
	}
	t.Logf("%d commits, %d aborts, %d evictions, %d updates of the first list",
		market.commits.Load(), market.aborts.Load(), evictions, windows[0].updates.Load())
	if evictions == 0 || market.aborts.Load() == 0 || windows[0].updates.Load() < 10 {
		t.Error("the run lacks evictions, aborts or updates")
	}
}
