//go:build !race

package cost

import (
	"bufio"
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/rocketcycle/rocketcycle/examples/rpg/db"
	"github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// The limits for one trade. They include the storage worker and the history. A trade allocates about 6,000 bytes,
// depending on how often the timing of the batches makes their buffers grow.
const (
	maxAllocations = 22
	maxHeapBytes   = 7000
	maxKafkaBytes  = 450
)

// The limits for one trade through an interceptor, which needs a goroutine, a context and decoded messages.
const (
	maxInterceptedAllocations = 100
	maxInterceptedHeapBytes   = 15000
)

const (
	// characters is small, so that the rows written per trade, and their cost, hardly depend on the machine's speed.
	characters = 200
	callers    = 512
	rounds     = 3
	trades     = 10_000 // in each round
)

// These environment variables make the test binary run the node.
const envBootstrap, envDSN = "RKCY_COST_BOOTSTRAP", "RKCY_COST_DSN"

// envIntercept, if it is "true", gives that node an interceptor.
const envIntercept = "RKCY_COST_INTERCEPT"

func TestMain(m *testing.M) {
	if os.Getenv(envBootstrap) == "" {
		os.Exit(devpostgres.Main(m))
	}
	if err := serve(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func application() node.Application {
	return node.Application{
		Name: "rpg",
		Concerns: []node.Concern{
			rpgv1.NewPlayer(logic.Player{}), rpgv1.NewCharacter(logic.Character{}),
		},
		ConfigConcerns: []rkcyimpl.ConfigConcern{rpgv1.NewLimitsConfig(logic.ValidateLimits)},
		Services:       edge.Services(),
	}
}

// platform returns a platform file with the rpg's partition counts, and otherwise the default settings.
func platform(bootstrap, dsn string) platformfile.Config {
	return application().Complete(platformfile.Config{File: &platformv1.File{
		Name: new("cost"), Environment: new("test"), Kafka: &platformv1.Kafka{Bootstrap: &bootstrap},
		Concerns: []*platformv1.Concern{
			{Name: new(rpgv1.PlayerConcern), Partitions: new(int32(4))}, {Name: new(rpgv1.CharacterConcern), Partitions: new(int32(4))},
		},
		Storage: &platformv1.Storage{Targets: []*platformv1.Target{{Name: new("main"), Dsn: &dsn}}},
		Edge:    &platformv1.Edge{Http: new("127.0.0.1:0"), Grpc: new("127.0.0.1:0")},
	}})
}

// serve runs a node until standard input ends. It prints the node's addresses, and then answers each line of input with
// the number of allocations so far and their bytes. For the line "query", followed by any Concerns, it first runs an SQL query.
func serve() error {
	var database postgres.Reader
	app := application()
	app.Services = append(app.Services, node.Service{
		Register: func(_ grpc.ServiceRegistrar, r txn.Runner) { database = postgres.ReaderOf(r) },
	})
	// The limits must hold with these hooks, whose purpose is to keep the fast path.
	app.CheckCall = func(txn.Caller, string) error { return nil }
	app.ObserveCall = func(txn.Caller, string, codes.Code, time.Duration) {}
	if os.Getenv(envIntercept) == "true" {
		app.Interceptors = append(app.Interceptors, func(
			ctx context.Context, in any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler,
		) (any, error) {
			return next(ctx, in)
		})
	}
	n, err := node.New(node.Config{
		Application: app, Platform: platform(os.Getenv(envBootstrap), os.Getenv(envDSN)), Roles: node.AllRoles(),
		Logger: slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn})),
	}.WithTestTimeouts())
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	go func() {
		defer stop()
		<-n.Ready()
		fmt.Println(n.GRPCAddr(), n.HTTPAddr())
		for in := bufio.NewScanner(os.Stdin); in.Scan(); {
			if words := strings.Fields(in.Text()); len(words) > 0 {
				if err := database.Read(ctx, storage.Acknowledged, func(postgres.Tx) error { return nil }, words[1:]...); err != nil {
					fmt.Fprintln(os.Stderr, err)
					return
				}
			}
			var m runtime.MemStats
			runtime.ReadMemStats(&m)
			fmt.Println(m.Mallocs, m.TotalAlloc)
		}
	}()
	return n.Run(ctx)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// startNode starts the child process. It returns the node's addresses, and a function that sends it a line; see serve.
func startNode(t *testing.T, bootstrap, dsn string, intercept bool) (addr, web string, ask func(line string) (objects, bytes int64)) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), os.Args[0])
	cmd.Env = append(os.Environ(), envBootstrap+"="+bootstrap, envDSN+"="+dsn, envIntercept+"="+strconv.FormatBool(intercept))
	cmd.Stderr = t.Output()
	in, err := cmd.StdinPipe()
	must(t, err)
	pipe, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // the end of the test's context has killed it
	out := bufio.NewReader(pipe)
	_, err = fmt.Fscanln(out, &addr, &web)
	must(t, err)
	return addr, web, func(line string) (objects, bytes int64) {
		_, err := fmt.Fprintln(in, line)
		must(t, err)
		_, err = fmt.Fscanln(out, &objects, &bytes)
		must(t, err)
		return objects, bytes
	}
}

// traffic is the size of the record batches that a cluster has received, after compression.
type traffic struct {
	// journal and state are the parts of total that went to those topics.
	total, journal, state atomic.Int64
}

func countProduced(cluster *kfake.Cluster) *traffic {
	var bytes traffic
	cluster.ControlKey(kmsg.Produce.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
		for _, topic := range r.(*kmsg.ProduceRequest).Topics {
			for _, partition := range topic.Partitions {
				n := int64(len(partition.Records))
				bytes.total.Add(n)
				if strings.Contains(topic.Topic, ".journal") {
					bytes.journal.Add(n)
				} else if strings.Contains(topic.Topic, ".state") {
					bytes.state.Add(n)
				}
			}
		}
		return nil, nil, false
	})
	return &bytes
}

// concurrently calls do with the numbers below n.
func concurrently(t *testing.T, n int, do func(i int) error) {
	t.Helper()
	var group errgroup.Group
	group.SetLimit(callers)
	for i := range n {
		group.Go(func() error { return do(i) })
	}
	must(t, group.Wait())
}

// rig is a running node.
type rig struct {
	game     rpgv1.RpgServiceClient
	web      string // the HTTP address
	database *pgx.Conn
	produced *traffic
	ask      func(line string) (objects, bytes int64)
}

func TestCosts(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	r := startRig(ctx, t, false)
	t.Run("Read", func(t *testing.T) { testReads(ctx, t, r) })
	t.Run("Trade", func(t *testing.T) { testTrade(ctx, t, r, maxAllocations, maxHeapBytes) })
	t.Run("Web", func(t *testing.T) { testWebWrites(ctx, t, r) })
}

func TestCostWithInterceptor(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	testTrade(ctx, t, startRig(ctx, t, true), maxInterceptedAllocations, maxInterceptedHeapBytes)
}

func startRig(ctx context.Context, t *testing.T, intercept bool) *rig {
	t.Helper()
	cluster, dsn := kafkatest.Cluster(t, kfake.NumBrokers(1)), devpostgres.Test(t).NewDatabase(t)
	produced, bootstrap := countProduced(cluster), cluster.ListenAddrs()[0]
	_, err := pgmigrate.Up(ctx, dsn, db.Migrations(), nil)
	must(t, err)
	update, err := rollout.PrepareUpdate(ctx, kafka.Config{Bootstrap: bootstrap}, platform(bootstrap, dsn))
	must(t, err)
	_, err = update.Apply(ctx, "test")
	must(t, err)
	addr, web, ask := startNode(t, bootstrap, dsn, intercept)
	conn, err := client.New(client.Config{Addrs: []string{addr}})
	must(t, err)
	t.Cleanup(func() { conn.Close() })
	database, err := pgx.Connect(ctx, dsn)
	must(t, err)
	t.Cleanup(func() { _ = database.Close(context.WithoutCancel(ctx)) })
	return &rig{game: rpgv1.NewRpgServiceClient(conn), web: web, database: database, produced: produced, ask: ask}
}

// A keyed trade from the Go client stays within its limits on allocations in the node and on bytes written to Kafka.
func testTrade(ctx context.Context, t *testing.T, r *rig, allocations, heapBytes int64) {
	game, id := r.game, func(i int) string { return "c" + strconv.Itoa(characters+i%characters) }
	concurrently(t, characters, func(i int) error {
		_, err := game.CreatePlayer(ctx, &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: id(i), Username: "user" + id(i)}})
		if err == nil {
			_, err = game.CreateCharacter(ctx, &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{
				Id: id(i), PlayerId: id(i), Fullname: "Number " + id(i), Currency: &rpgv1.Currency{Gold: 1e6, Faction_0: 1e6},
			}})
		}
		return err
	})
	versions := characters
	// trade runs n trades, and waits until the database has them.
	trade := func(n int) {
		concurrently(t, n, func(int) error {
			lhs := rand.N(characters)
			_, err := game.Trade(ctx, &rpgv1.TradeRequest{
				Lhs: &rpgv1.TradeSide{CharacterId: id(lhs), Currency: &rpgv1.Currency{Gold: 5}},
				Rhs: &rpgv1.TradeSide{CharacterId: id(lhs + 1 + rand.N(characters-1)), Currency: &rpgv1.Currency{Faction_0: 3}},
			})
			return err
		})
		versions += 2 * n
		for stored := 0; stored < versions; time.Sleep(50 * time.Millisecond) {
			const query = "SELECT coalesce(sum(rkcy_version), 0)::bigint FROM character WHERE id LIKE 'c%'"
			must(t, r.database.QueryRow(ctx, query).Scan(&stored))
		}
	}
	trade(trades / 4) // buffers and tables grow
	// Uneven batches make buffers grow again, which adds up to a tenth. The cheapest round has the least of that.
	producedBefore := r.produced.total.Load()
	var objects, bytes []int64
	for range rounds {
		objectsBefore, bytesBefore := r.ask("")
		trade(trades)
		objectsAfter, bytesAfter := r.ask("")
		objects = append(objects, objectsAfter-objectsBefore)
		bytes = append(bytes, bytesAfter-bytesBefore)
	}
	for _, c := range []struct {
		what         string
		total, limit int64
	}{
		{"allocations", slices.Min(objects), allocations},
		{"allocated bytes", slices.Min(bytes), heapBytes},
		{"bytes written to Kafka", (r.produced.total.Load() - producedBefore) / rounds, maxKafkaBytes},
	} {
		t.Logf("%s per trade: %d", c.what, c.total/trades)
		if c.total <= 0 || c.total/trades > c.limit {
			t.Errorf("%s per trade: %d, want at most %d", c.what, c.total/trades, c.limit)
		}
	}
}
