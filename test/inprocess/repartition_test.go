package inprocess

import (
	"context"
	"errors"
	"fmt"
	"maps"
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
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/repartition"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// concerns modifies every Concern in the platform file. Running nodes keep their own copy.
func (w *world) concerns(change func(*platformv1.Concern)) {
	w.cfg = w.cfg.Clone()
	for _, c := range w.cfg.Concerns {
		change(c)
	}
}

// partitions changes the number of partitions of every Concern.
func (w *world) partitions(n int) {
	w.concerns(func(c *platformv1.Concern) { c.Partitions = new(int32(n)) })
}

// prepare returns an update that changes every Concern to n partitions.
func (w *world) prepare(t *testing.T, ctx context.Context, n int) *rollout.Update {
	t.Helper()
	w.partitions(n)
	u, err := rollout.PrepareUpdate(ctx, w.stream, w.cfg)
	if err != nil {
		t.Fatal(err)
	}
	return u
}

func (w *world) repartition(t *testing.T, ctx context.Context, n int) (*repartition.Result, error) {
	t.Helper()
	return w.repartitionWithProgress(t, ctx, n, func(line string) { t.Log(line) })
}

// repartitionWithProgress changes every Concern to n partitions.
func (w *world) repartitionWithProgress(t *testing.T, ctx context.Context, n int, progress func(string)) (*repartition.Result, error) {
	t.Helper()
	return repartition.Run(ctx, w.stream, w.cfg, w.prepare(t, ctx, n), "test", progress)
}

// bank generates a load whose effects can be verified: a trade leaves the total amount of gold
// unchanged, and each FundCharacter request adds one gold.
type bank struct {
	client     rpgv1.RpgServiceClient
	characters int
	funds      []atomic.Int64 // number of acknowledged FundCharacter requests, by character
	unknown    atomic.Int64
	done       atomic.Int64
	wg         sync.WaitGroup
}

const startGold = 1000

func newBank(t *testing.T, c rpgv1.RpgServiceClient, characters int) *bank {
	t.Helper()
	b := &bank{client: c, characters: characters, funds: make([]atomic.Int64, characters)}
	for p := range 4 {
		if _, err := c.CreatePlayer(t.Context(), &rpgv1.CreatePlayerRequest{
			Player: &rpgv1.Player{Id: fmt.Sprint("p", p), Username: fmt.Sprint("player", p)},
		}); err != nil {
			t.Fatal(err)
		}
	}
	for i := range characters {
		if _, err := c.CreateCharacter(t.Context(), &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{
			Id: b.id(i), PlayerId: fmt.Sprint("p", i%4), Fullname: b.id(i), Currency: &rpgv1.Currency{Gold: startGold},
		}}); err != nil {
			t.Fatal(err)
		}
	}
	return b
}

func (b *bank) id(i int) string { return fmt.Sprint("c", i) }

// pace slows a background client down with -short. At full speed, clients occupy every core for as
// long as their test waits for something else.
func pace() {
	if testing.Short() {
		time.Sleep(50 * time.Millisecond)
	}
}

// run generates load until ctx is done. It waits for the outcome of each request.
func (b *bank) run(ctx context.Context, t *testing.T, clients int) {
	for n := range clients {
		rng := rand.New(rand.NewPCG(uint64(n), 1))
		b.wg.Go(func() {
			for ; ctx.Err() == nil; pace() {
				x, y := rng.IntN(b.characters), rng.IntN(b.characters)
				// On a slow machine, a repartitioning takes longer than the default deadline.
				request, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Minute)
				var err error
				if rng.IntN(2) == 0 || x == y {
					_, err = b.client.FundCharacter(request, &rpgv1.FundCharacterRequest{Id: b.id(x), Currency: &rpgv1.Currency{Gold: 1}})
					if err == nil {
						b.funds[x].Add(1)
					}
				} else {
					_, err = b.client.Trade(request, &rpgv1.TradeRequest{
						Lhs: &rpgv1.TradeSide{CharacterId: b.id(x), Currency: &rpgv1.Currency{Gold: 1}},
						Rhs: &rpgv1.TradeSide{CharacterId: b.id(y)},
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

// progress waits until n more requests have succeeded.
func (b *bank) progress(t *testing.T, n int64) {
	t.Helper()
	want := b.done.Load() + n
	b.until(t, fmt.Sprint(n, " more transactions"), func() bool { return b.done.Load() >= want })
}

// until waits for a condition that the load will eventually make true. It fails the test only if no
// request succeeds for a minute, so it tolerates slow machines.
func (b *bank) until(t *testing.T, what string, ok func() bool) {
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

// check verifies that the total gold matches the acknowledged requests, and that the database
// eventually agrees with the edge on each character's gold.
func (b *bank) check(t *testing.T, dsn string) {
	t.Helper()
	sum, want := int64(0), int64(b.characters*startGold)
	have := make([]int64, b.characters)
	for i := range have {
		have[i] = gold(t, b.client, b.id(i))
		sum += have[i]
		want += b.funds[i].Load()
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
			err := conn.QueryRow(t.Context(), `SELECT row_to_json(t)::text FROM "character" t WHERE id = $1`, b.id(i)).Scan(&row)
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

// Partitions are added and removed under load. Nothing is lost or duplicated, every request gets a
// response, and the database receives every change.
func TestRepartitionUnderLoadLosesNothing(t *testing.T) {
	t.Parallel()
	w := newWorld(t, allActive)
	n, _ := w.start(t, node.AllRoles())
	other, stopOther := w.start(t, node.Roles{Processor: true})
	_ = other
	b := newBank(t, client(t, n), 40)
	load, stop := context.WithCancel(t.Context())
	defer stop()
	b.run(load, t, 8)
	b.progress(t, 100)
	for _, partitions := range []int{8, 3} {
		done, err := w.repartition(t, t.Context(), partitions)
		if err != nil {
			t.Fatal(err)
		}
		t.Logf("%d partitions: pause %v", partitions, done.Pause)
		b.progress(t, 200)
	}
	stopOther()
	b.progress(t, 100)
	stop()
	b.wg.Wait()
	b.check(t, w.cfg.GetStorage().GetTargets()[0].GetDsn())

	version, err := registry.Current(t.Context(), w.stream, w.cfg.Names())
	if err != nil {
		t.Fatal(err)
	}
	old := map[string]bool{} // whether each topic of the Concern "character" outlives the grace period
	for _, c := range version.GetConfig().GetConcerns() {
		if c.GetGeneration() != 3 || len(c.GetRetired()) != 2 || c.GetPartitions() != 3 {
			t.Fatalf("Concern %s has generation %d, %d partitions, %d former generations",
				c.GetName(), c.GetGeneration(), c.GetPartitions(), len(c.GetRetired()))
		}
		if c.GetName() == "character" {
			old[fmt.Sprintf("process.%04d", c.GetGeneration())] = true
			for _, r := range c.GetRetired() {
				suffix := fmt.Sprintf(".%04d", r.GetGeneration())
				old["process"+suffix], old["state"+suffix], old["storage"+suffix] = false, false, true
			}
		}
	}

	// Retired topics are deleted after a grace period. Storage topics stay for their retention
	// period.
	admin, err := kafka.NewAdmin(w.stream)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	exist := func(after time.Duration, targets ...string) map[string]bool {
		t.Helper()
		if err := maintenanceOf(n, admin, topology.NewRouter(version.GetConfig())).DeleteRetired(t.Context(),
			version.GetConfig(), targets, time.Now().Add(after)); err != nil {
			t.Fatal(err)
		}
		topics, err := admin.Topics(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		have := map[string]bool{}
		for name := range old {
			_, have[name] = topics["rkcy."+w.cfg.GetName()+".test.character."+name]
		}
		return have
	}
	for name, there := range exist(time.Minute, "main") {
		if !there {
			t.Errorf("%s was removed too early", name)
		}
	}
	for name, there := range exist(2*time.Hour, "main", "other") {
		if !there {
			t.Errorf("%s was removed, but a target has not passed it", name)
		}
	}
	testkit.Until(t, "the old topics are removed", func() bool { return maps.Equal(exist(2*time.Hour, "main"), old) })

	// Until then they are trimmed like current ones. Let the retirement appear to be a week later than the changes.
	week := 7 * 24 * time.Hour
	for _, c := range version.GetConfig().GetConcerns() {
		for _, r := range c.GetRetired() {
			r.TimeMs += week.Milliseconds()
		}
	}
	first := []logrecord.TopicPartition{{Topic: "rkcy." + w.cfg.GetName() + ".test.character.storage.0001"}}
	kept := func() int64 {
		t.Helper()
		lows, lowErr := admin.LowWatermarks(t.Context(), first)
		ends, endErr := admin.EndOffsets(t.Context(), first)
		if lowErr != nil || endErr != nil {
			t.Fatal(lowErr, endErr)
		}
		return ends[first[0]] - lows[first[0]]
	}
	exist(week+2*time.Hour, "main", "other")
	if kept() == 0 {
		t.Error("a retired storage topic was trimmed, but a target has not passed it")
	}
	if have := exist(week+2*time.Hour, "main"); !maps.Equal(have, old) || kept() > 0 {
		t.Errorf("the topics are %v, and %d expired records are left; want %v and none", have, kept(), old)
	}
	for name := range old {
		if strings.HasPrefix(name, "storage.") {
			old[name] = false
		}
	}
	testkit.Until(t, "the old storage topics are removed", func() bool { return maps.Equal(exist(2*week+time.Hour, "main"), old) })
}

// An ordinary update must not change the number of partitions.
func TestUpdateRejectsPartitionChange(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.partitions(5)
	u, err := rollout.PrepareUpdate(t.Context(), w.stream, w.cfg)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := u.Apply(t.Context(), "test"); txn.CodeOf(err) != errcode.FailedPrecondition ||
		!strings.Contains(err.Error(), "platform update") {
		t.Errorf("got %v", err)
	}
}
