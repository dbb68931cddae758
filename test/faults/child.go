package faults

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"os/signal"
	"runtime"
	"runtime/metrics"
	"strconv"
	"syscall"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint/failpointtest"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/edge/peers"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/otelexport"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/internal/tool/devbroker"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	tellerv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/teller/proto/teller/v1"
)

// envChild names the environment variable that passes a child process its configuration (a site).
const envChild = "RKCY_CHAOS_CHILD"

// site is the configuration of a child process: the servers that it connects to, its roles, and the
// faults to inject.
type site struct {
	Bootstrap string
	DSN       string
	Name      string
	Roles     node.Roles
	Session   time.Duration
	// Zone is the rack of the nearest brokers, or empty.
	Zone string
	// Lease is the length of the lease for direct reads; 0 is the default.
	Lease time.Duration
	// SendTimeout bounds the delivery of a record to the brokers; 0 means 4 s. It may be defaultTimeouts.
	SendTimeout time.Duration
	// CacheBytes bounds the processor's cache; 0 is the default.
	CacheBytes int64
	// Active is the number of active processors, or empty for the default.
	Active string
	// Routing is the platform file's setting, or empty for the default.
	Routing string
	// NoCluster turns gossip and the tunnel off.
	NoCluster bool
	// Tunnel, if set, is the address of the tunnel. The process then resets and refuses its connections on SIGWINCH.
	Tunnel netip.AddrPort
	// Gossip, if set, is the address for gossip. The process then stops receiving any on SIGWINCH.
	Gossip netip.AddrPort
	// GRPC is the address of the edge; the default is a free port.
	GRPC string
	// MaxInFlight limits the edge's concurrent requests; 0 is the default.
	MaxInFlight int
	// If Exact is true, the process runs the garbage collector before each report of its live heap
	// size, so that the size is up to date.
	Exact bool
	// Profiles is the directory for heap profiles (see profileHeap). Empty disables profiling.
	Profiles string
	// KillAt maps a failpoint to a count n. The process kills itself the nth time it reaches that
	// failpoint.
	KillAt map[failpoint.Name]int
	// FreezeAt is like KillAt, but the process suspends itself with SIGSTOP instead.
	FreezeAt map[failpoint.Name]int
	// Trap is the path of a file with a trap, which the process reads and arms on each SIGUSR2.
	Trap string
	// Clock is the path of a file that contains the process's clock offset.
	Clock string
	// TokenKey, if set, is the path of a key for development tokens. Requests without a token then have the admin role.
	TokenKey string
	// Embedded is the data directory of an embedded broker. If it is set, the process runs that
	// broker at the address Bootstrap instead of running a node.
	Embedded string
	// Program is the executable to run. The default is the current one.
	Program string `json:"-"`
	// Release selects the code of the functions.
	Release release
	// Teller runs the application for live queries instead of the ledger.
	Teller bool
	// Off lists the safety mechanisms to disable.
	Off []failpoint.Switch
}

const partitions = 2

// defaultTimeouts is the site.SendTimeout that leaves the timeouts of the Kafka clients as users have them.
const defaultTimeouts time.Duration = -1

func (s site) application() node.Application {
	if s.Teller {
		return tellerApplication()
	}
	return application(s.Release)
}

func (s site) platform() platformfile.Config {
	timeout := strconv.FormatInt(cmp.Or(s.SendTimeout, 4*time.Second).Milliseconds(), 10)
	cfg := platformfile.Config{File: &platformv1.File{
		ActiveProcessors: new(cmp.Or(s.Active, platformv1.Default_File_ActiveProcessors)),
		Routing:          new(cmp.Or(s.Routing, platformv1.Default_File_Routing)),
		Name:             new(s.Name),

		WithoutPartitionKey: []string{platformfile.AllConcerns},
		Kafka: &platformv1.Kafka{Bootstrap: new(s.Bootstrap), Extra: map[string]string{
			"delivery.timeout.ms": timeout, "socket.timeout.ms": timeout,
		}},
		Storage: &platformv1.Storage{Targets: []*platformv1.Target{{Name: new("main"), Dsn: new(s.DSN)}}},
		Edge: &platformv1.Edge{
			Http: new("127.0.0.1:0"), Grpc: new(cmp.Or(s.GRPC, "127.0.0.1:0")),
			MaxInFlight: new(cmp.Or(int32(s.MaxInFlight), platformv1.Default_Edge_MaxInFlight)),
		},
		Processor: &platformv1.Processor{
			CacheBytes: new(strconv.FormatInt(cmp.Or(s.CacheBytes, defaults.CacheBytes), 10)),
		},
	}}
	if s.SendTimeout == defaultTimeouts {
		cfg.Kafka.Extra = nil
	}
	if s.Teller {
		cfg.Concerns = []*platformv1.Concern{{Name: new(tellerv1.AccountConcern), Partitions: new(int32(partitions))}}
		return s.application().Complete(cfg)
	}
	if s.TokenKey != "" {
		// One end user sends the whole load.
		cfg.Edge.Callers = []*platformv1.CallerLimit{{Caller: new("user:*"), Share: new(int32(100)), BudgetMs: new(int32(0))}}
	}
	for _, c := range concerns {
		// One Concern is cold after each takeover, so that every scenario covers loads as well as preloading.
		cfg.Concerns = append(cfg.Concerns, &platformv1.Concern{Name: new(c), Partitions: new(int32(partitions)), Preload: new(c != left)})
	}
	return cfg
}

// prepare creates the topics and tables.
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
	_, err = pgmigrate.Up(ctx, s.DSN, s.application().Migrations, logger)
	return err
}

// tokens returns the issuer of the tokens that the edge accepts, or nil.
func (s site) tokens() (issuer *devtoken.Issuer, err error) {
	if s.TokenKey != "" {
		issuer, err = devtoken.Load(s.TokenKey)
	}
	if issuer != nil {
		issuer.Mode = devtoken.Open
	}
	return issuer, err
}

// Child checks whether the fault suite started this process as a child. If so, Child runs a node
// and never returns; otherwise it returns immediately. TestMain must call it before anything else.
func Child() { childproc.Run(envChild, child) }

func child(s site) error {
	if err := describe(); err != nil {
		return err
	}
	trap{KillAt: s.KillAt, FreezeAt: s.FreezeAt}.arm()
	if s.Trap != "" {
		armOnSignal(s.Trap)
	}
	cluster := peers.Config{Off: s.NoCluster}
	if s.Tunnel.IsValid() {
		cluster.Tunnel.Listen = s.Tunnel.String()
		shutPortOnSignal(int(s.Tunnel.Port()))
	}
	if s.Gossip.IsValid() {
		cluster.Listen = s.Gossip.String()
		shutPortOnSignal(int(s.Gossip.Port()))
	}
	for _, off := range s.Off {
		failpointtest.Disable(off)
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
	tokens, err := s.tokens()
	if err != nil {
		return err
	}
	signals, err := otelexport.Start(ctx, otelexport.Config{MetricsListen: "127.0.0.1:0"})
	if err != nil {
		return err
	}
	defer func() { _ = signals.Close(ctx) }()
	n, err := node.New(node.Config{
		Application: s.application(), Platform: s.platform(), Roles: s.Roles, SessionTimeout: s.Session, Now: clockFrom(s.Clock),
		Logger:    slog.New(slog.NewTextHandler(os.Stderr, nil)),
		DevTokens: tokens, MeterProvider: signals.Meter, Cluster: cluster, Lease: s.Lease, Zone: s.Zone,
		// A node may start during a broker outage, and no supervisor restarts it if it gives up.
		StartTimeout: patience,
	})
	if err != nil {
		return err
	}
	done := make(chan error, 1)
	go func() { done <- n.Run(ctx) }()
	select {
	case err := <-done:
		return errors.Join(err, errors.New("the node exited before it was ready"))
	case <-n.Ready():
	}
	if err := json.NewEncoder(os.Stdout).Encode(ready{GRPC: n.GRPCAddr(), Metrics: signals.Addr()}); err != nil {
		return err
	}
	go report(ctx, n, s.Exact)
	return <-done
}

// trap makes a process kill or freeze itself at failpoints; see site.KillAt and site.FreezeAt.
type trap struct {
	KillAt, FreezeAt map[failpoint.Name]int
	// Claim, if set, lets several processes share the trap. It fires only in the first one to reach the failpoint,
	// which creates a symbolic link from this path to its process ID.
	Claim string
}

func (t trap) arm() {
	set := func(at map[failpoint.Name]int, what string, signal syscall.Signal, pause time.Duration) {
		for name, n := range at {
			failpointtest.Set(name, n, func() {
				if !t.claim() {
					return
				}
				fmt.Fprintln(os.Stderr, "chaos:", what, "at", name)
				_ = syscall.Kill(os.Getpid(), signal)
				// Sleep so that this thread does not run past the failpoint: the signal may be
				// delivered to another thread, and take a moment to stop this one.
				time.Sleep(pause)
			})
		}
	}
	set(t.KillAt, "killed", syscall.SIGKILL, time.Hour)
	set(t.FreezeAt, "frozen", syscall.SIGSTOP, 100*time.Millisecond)
}

// claim tries to claim the trap for this process, and reports whether it may fire.
func (t trap) claim() bool {
	return t.Claim == "" || os.Symlink(strconv.Itoa(os.Getpid()), t.Claim) == nil
}

// armOnSignal arms the trap in the named file on each SIGUSR2, until the process exits.
func armOnSignal(file string) {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGUSR2)
	go func() {
		for range signals {
			var t trap
			text, err := os.ReadFile(file)
			if err == nil {
				err = json.Unmarshal(text, &t)
			}
			if err != nil {
				panic(err)
			}
			t.arm()
		}
	}()
}

// shutPortOnSignal shuts down the process's listener on a TCP port, and the connections that it has accepted, on SIGWINCH.
// To its peers, that looks the same as the death of the process. Datagrams for the port no longer arrive either.
func shutPortOnSignal(port int) {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGWINCH)
	go func() {
		<-signals
		for fd := range 4096 {
			local, _ := syscall.Getsockname(fd)
			kind, _ := syscall.GetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_TYPE)
			at, ok := local.(*syscall.SockaddrInet4)
			if !ok || at.Port != port {
				continue
			}
			if kind == syscall.SOCK_STREAM {
				_ = syscall.Shutdown(fd, syscall.SHUT_RDWR)
			} else { // a connected socket receives only from its peer
				_ = syscall.Connect(fd, at)
			}
		}
	}()
}

// embedded runs an embedded broker and prints its address.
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

// ready is the JSON line that a child prints once it is serving.
type ready struct{ GRPC, Metrics, Kafka string }

// report periodically logs the process's resource use and the processor's status.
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
