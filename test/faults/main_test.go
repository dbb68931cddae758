package faults

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/testkit/apachekafka"
	"github.com/rocketcycle/rocketcycle/internal/tool/devbroker"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
)

// EnvChaos is the environment variable that enables the scenarios. With the value "embedded", they
// share the embedded broker instead of three Apache Kafka brokers.
const EnvChaos = "RKCY_CHAOS"

var (
	seed     = flag.Uint64("seed", rand.Uint64(), "random seed for the requests and the faults")
	seeds    = flag.Int("seeds", 1, "run each scenario with this many consecutive seeds, starting at -seed")
	duration = flag.Duration("duration", 10*time.Second, "duration of scenarios that repeat their faults")
)

func TestMain(m *testing.M) {
	Child()
	runStadium()
	runForum()
	flag.Parse()
	code := devpostgres.Main(m)
	if err := stopSharedBrokers(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		code = max(code, 1)
	}
	os.Exit(code)
}

// common is the cluster shared by all scenarios that do not inject broker faults. Scenarios run one
// at a time.
var common struct {
	at   string       // bootstrap address; empty until a scenario needs the cluster
	stop func() error // stops the cluster; nil if the suite did not start it
}

func onEmbeddedBroker() bool { return os.Getenv(EnvChaos) == "embedded" }

// broker returns the address of the shared cluster, and starts it if necessary.
func broker(t testing.TB) string {
	t.Helper()
	if common.at == "" {
		var err error
		common.at, common.stop, err = startBroker(context.Background())
		if err != nil {
			t.Fatal(err)
		}
	}
	return common.at
}

// stopSharedBrokers stops the shared cluster until a scenario needs it again.
func stopSharedBrokers() error {
	stop := common.stop
	common.at, common.stop = "", nil
	if stop == nil {
		return nil
	}
	return stop()
}

func startBroker(ctx context.Context) (at string, stop func() error, err error) {
	if onEmbeddedBroker() {
		b, err := devbroker.StartEmbedded(ctx, devbroker.EmbeddedConfig{})
		if err != nil {
			return "", nil, err
		}
		return b.Bootstrap(), func() error { b.Close(); return nil }, nil
	}
	if at := os.Getenv(apachekafka.EnvKafka); at != "" {
		return at, nil, nil
	}
	k, err := apachekafka.Start(ctx, apachekafka.Replicated())
	if err != nil {
		return "", nil, err
	}
	return k.Bootstrap(), k.Close, nil
}

// scenario tests one kind of fault.
type scenario struct {
	name string
	run  func(t *testing.T)
}

// runSeeds runs the scenario once for each seed.
func (s scenario) runSeeds(t *testing.T) {
	if *seeds == 1 {
		s.run(t)
		return
	}
	first := *seed
	defer func() { *seed = first }()
	for i := range uint64(*seeds) {
		*seed = first + i
		t.Run(fmt.Sprint("seed=", *seed), s.run)
	}
}

func TestChaos(t *testing.T) {
	if os.Getenv(EnvChaos) == "" {
		t.Skipf("%s is not set; make chaos runs this", EnvChaos)
	}
	t.Logf("-seed=%d", *seed)
	for _, s := range scenarios() {
		t.Run(s.name, s.runSeeds)
	}
}

// shared returns a new arena on the shared servers.
func shared(t testing.TB, change ...func(*site)) *arena {
	t.Helper()
	a := newArena(t, broker(t), devpostgres.Test(t).NewDatabase(t), change...)
	a.deleteTopicsAfterwards()
	return a
}

// deleteTopicsAfterwards deletes the arena's topics when its test has passed. Otherwise the brokers would keep
// replicating them, which slows down later scenarios.
func (a *arena) deleteTopicsAfterwards() {
	t, c := a.t, a.cluster()
	t.Cleanup(func() {
		if t.Failed() {
			return
		}
		if err := c.deleteTopics(a.owns); err != nil {
			t.Logf("the topics were not deleted: %v", err)
		}
	})
}

// startLoad creates the instances and starts clients that use the given edges.
func startLoad(t testing.TB, edges ...*process) *load {
	t.Helper()
	l := newLoad(t, *seed, edges...)
	l.create()
	l.start()
	return l
}

// startKeylessLoad is like startLoad, but clients send no idempotency keys and do not retry.
func startKeylessLoad(t testing.TB, edges ...*process) *load {
	t.Helper()
	l := newLoad(t, *seed, edges...)
	l.keyless = true
	l.create()
	l.start()
	return l
}

// source returns a deterministic random number generator for the current seed. Each value of n
// yields a different sequence.
func source(n uint64) *rand.Rand { return rand.New(rand.NewPCG(*seed, n)) }

// during calls fn repeatedly for about d.
func during(t testing.TB, d time.Duration, fn func()) {
	t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); {
		fn()
	}
}
