package chaos

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/devbroker"
	"github.com/rocketcycle/rocketcycle/internal/devpostgres"
)

// EnvChaos runs the suite where it is set; else only the tests that need no servers
// run. With the value "embedded", scenarios share the embedded broker instead of Apache Kafka.
const EnvChaos = "RKCY_CHAOS"

var (
	seed     = flag.Uint64("seed", rand.Uint64(), "decides what clients do and when processes die")
	duration = flag.Duration("duration", 10*time.Second, "how long a scenario that repeats its harm does so")
)

func TestMain(m *testing.M) {
	Child()
	flag.Parse()
	code := devpostgres.Main(m)
	if common.stop != nil {
		if err := common.stop(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			code = max(code, 1)
		}
	}
	os.Exit(code)
}

// common is the one broker that scenarios share which do no harm to it.
var common struct {
	once sync.Once
	at   string
	stop func() error // nil: it is not ours
	err  error
}

func broker(t testing.TB) string {
	t.Helper()
	common.once.Do(func() { common.at, common.stop, common.err = startBroker(context.Background()) })
	if common.err != nil {
		t.Fatal(common.err)
	}
	return common.at
}

func startBroker(ctx context.Context) (at string, stop func() error, err error) {
	if os.Getenv(EnvChaos) == "embedded" {
		b, err := devbroker.StartEmbedded(ctx, devbroker.EmbeddedConfig{})
		if err != nil {
			return "", nil, err
		}
		return b.Bootstrap(), func() error { b.Close(); return nil }, nil
	}
	if at := os.Getenv(devbroker.EnvKafka); at != "" {
		return at, nil, nil
	}
	k, err := devbroker.StartKafka(ctx, devbroker.KafkaConfig{HeapMB: 384})
	if err != nil {
		return "", nil, err
	}
	return k.Bootstrap(), k.Close, nil
}

// scenario is one kind of harm.
type scenario struct {
	name string
	run  func(t *testing.T)
}

func TestChaos(t *testing.T) {
	if os.Getenv(EnvChaos) == "" {
		t.Skipf("%s is not set; make chaos runs this", EnvChaos)
	}
	t.Logf("-seed=%d", *seed)
	for _, s := range scenarios() {
		t.Run(s.name, s.run)
	}
}

// shared is an arena on the shared servers.
func shared(t testing.TB) *arena {
	t.Helper()
	return newArena(t, broker(t), devpostgres.Test(t).NewDatabase(t))
}

// startLoad lets clients work on instances of their own, through the edges.
func startLoad(t testing.TB, edges ...*process) *load {
	t.Helper()
	l := newLoad(t, *seed, edges...)
	l.create()
	l.start()
	return l
}

// source returns the random numbers of a scenario.
func source(n uint64) *rand.Rand { return rand.New(rand.NewPCG(*seed, n)) }

// during does something again and again, for about d.
func during(t testing.TB, d time.Duration, fn func()) {
	t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); {
		fn()
	}
}
