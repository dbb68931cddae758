package chaos

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"runtime"
	"runtime/metrics"
	"strconv"
	"syscall"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/dev/childproc"
	"github.com/rocketcycle/rocketcycle/internal/dev/devbroker"
	"github.com/rocketcycle/rocketcycle/internal/edge/resultcache"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// envChild carries a site to a child process.
const envChild = "RKCY_CHAOS_CHILD"

// site is where everything is, and what a process does there.
type site struct {
	Bootstrap string
	DSN       string
	Name      string
	Roles     node.Roles
	Session   time.Duration
	// SendTimeout bounds the delivery of a record to the brokers; 0 means 4 s.
	SendTimeout time.Duration
	// ClientID is what brokers call the process; "" is the default. A group gives partition 0 to the first by name.
	ClientID string
	// CacheBytes bounds the processor's cache; 0 is the default.
	CacheBytes int64
	// Assignment is how processors get their partitions; "" is the default.
	Assignment string
	// MaxInFlight bounds the edge; 0 is the default.
	MaxInFlight int
	// ResultBytes bounds what the edge keeps of results; 0 is the default.
	ResultBytes int64
	// Exact makes the process collect its garbage before it says what lives in its heap.
	Exact bool
	// Profiles is where it leaves heap profiles when it is asked for one, see
	// profileHeap; "": nowhere.
	Profiles string
	// KillAt says at which hit of a point the process kills itself.
	KillAt map[failpoint.Name]int
	// FreezeAt says at which hit it stops itself (SIGSTOP).
	FreezeAt map[failpoint.Name]int
	// Clock is a file that says by how much the process' clock is wrong.
	Clock string
	// Embedded is a folder: the process is an embedded broker at Bootstrap, whose data is there.
	Embedded string
	// Program is what runs as the process. Default: this program.
	Program string `json:"-"`
	// Off are mechanisms that are switched off.
	Off []failpoint.Switch
}

const partitions = 2

func (s site) platform() platformfile.Config {
	timeout := strconv.FormatInt(cmp.Or(s.SendTimeout, 4*time.Second).Milliseconds(), 10)
	cfg := platformfile.Config{File: &platformv1.File{
		Name: new(s.Name),
		Kafka: &platformv1.Kafka{Bootstrap: new(s.Bootstrap), Extra: map[string]string{
			"delivery.timeout.ms": timeout, "socket.timeout.ms": timeout,
		}},
		Storage: &platformv1.Storage{Targets: []*platformv1.Target{{Name: new("main"), Dsn: new(s.DSN)}}},
		Edge:    &platformv1.Edge{Http: new("127.0.0.1:0"), Grpc: new("127.0.0.1:0"), MaxInFlight: new(cmp.Or(int32(s.MaxInFlight), platformv1.Default_Edge_MaxInFlight))},
		Processor: &platformv1.Processor{
			CacheBytes: new(strconv.FormatInt(cmp.Or(s.CacheBytes, defaults.CacheBytes), 10)), Assignment: new(cmp.Or(s.Assignment, platformv1.Default_Processor_Assignment)),
		},
	}}
	if s.ClientID != "" {
		cfg.Kafka.Extra["client.id"] = s.ClientID
	}
	for _, c := range concerns {
		cfg.Concerns = append(cfg.Concerns, &platformv1.Concern{Name: new(c), Partitions: new(int32(partitions))})
	}
	return cfg
}

// prepare makes the topics and tables.
func (s site) prepare(ctx context.Context) error {
	logger := slog.New(slog.DiscardHandler)
	p := s.platform()
	update, err := rollout.PrepareUpdate(ctx, node.Stream(p, "chaos", logger), p)
	if err != nil {
		return err
	}
	if _, err := update.Apply(ctx, "chaos"); err != nil {
		return err
	}
	_, err = pg.Migrate(ctx, s.DSN, application().Migrations, logger)
	return err
}

// Child runs a node and does not return, if this process was started as one;
// else it returns at once. The program that starts children calls it first of
// all.
func Child() { childproc.Run(envChild, child) }

func child(s site) error {
	if err := describe(); err != nil {
		return err
	}
	for name, n := range s.KillAt {
		failpoint.Set(name, n, func() {
			fmt.Fprintln(os.Stderr, "chaos: killed at", name)
			_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
			select {}
		})
	}
	for name, n := range s.FreezeAt {
		failpoint.Set(name, n, func() {
			fmt.Fprintln(os.Stderr, "chaos: frozen at", name)
			_ = syscall.Kill(os.Getpid(), syscall.SIGSTOP)
			// The signal may reach another thread first, while this one runs on.
			time.Sleep(100 * time.Millisecond)
		})
	}
	for _, off := range s.Off {
		failpoint.Disable(off)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if s.Embedded != "" {
		return embedded(ctx, s)
	}
	if s.Profiles != "" {
		runtime.MemProfileRate = profileRate
		profileHeap(ctx, s.Profiles)
	}
	n, err := node.New(node.Config{
		Application: application(), Platform: s.platform(), Roles: s.Roles, SessionTimeout: s.Session, Now: clockFrom(s.Clock),
		Store:  resultcache.StoreConfig{MemoryBytes: s.ResultBytes},
		Logger: slog.New(slog.NewTextHandler(os.Stderr, nil)),
	})
	if err != nil {
		return err
	}
	done := make(chan error, 1)
	go func() { done <- n.Run(ctx) }()
	select {
	case err := <-done:
		return errors.Join(err, errors.New("the node ended by itself"))
	case <-n.Ready():
	}
	if err := json.NewEncoder(os.Stdout).Encode(ready{GRPC: n.GRPCAddr()}); err != nil {
		return err
	}
	go report(ctx, n, s.Exact)
	return <-done
}

// embedded runs an embedded broker, and says where it listens.
func embedded(ctx context.Context, s site) error {
	b, err := devbroker.StartEmbedded(ctx, devbroker.EmbeddedConfig{DataDir: s.Embedded, Addr: s.Bootstrap})
	if err != nil {
		return err
	}
	defer b.Close()
	if err := json.NewEncoder(os.Stdout).Encode(ready{Kafka: b.Bootstrap()}); err != nil {
		return err
	}
	<-ctx.Done()
	return nil
}

// ready is what a child says once it serves.
type ready struct{ GRPC, Kafka string }

// report writes down from time to time what the process needs and the processor is
// doing.
func report(ctx context.Context, n *node.Node, exact bool) {
	tick := time.NewTicker(2 * time.Second)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if exact {
			runtime.GC()
		}
		live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
		metrics.Read(live)
		slog.Info("process", "goroutines", runtime.NumGoroutine(), "live_bytes", live[0].Value.Uint64())
		if s, ok := n.ProcessorStatus(); ok {
			slog.Info("status", "processor", fmt.Sprintf("%+v", s))
		}
	}
}
