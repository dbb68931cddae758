package devbroker

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/internal/base/durable"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
)

// EmbeddedConfig configures an embedded broker.
type EmbeddedConfig struct {
	// DataDir stores topics and groups across restarts. If it is empty, they are kept only in
	// memory.
	DataDir string
	// Sync makes the broker fsync every write in DataDir before it acknowledges it, so that the data
	// survives a power loss.
	Sync bool
	// Addr is the listen address as host:port. Port 0 selects a free port. The default is
	// 127.0.0.1:0.
	Addr string
	// Properties overrides broker settings.
	Properties map[string]string
	Logger     *slog.Logger
	// Links, if not nil, lets tests freeze client connections.
	Links *Links
}

// properties returns the default broker settings, merged with the given overrides.
func properties(more map[string]string) map[string]string {
	p := map[string]string{
		"message.max.bytes": strconv.Itoa(10<<20 + 64<<10),
		// The interval at which retention is enforced.
		"log.cleaner.backoff.ms": "60000",
		// Keep group offsets even if the platform is not started for a long time. kfake converts the value to a
		// time.Duration, which overflows at 292 years, and would then expire every offset at once.
		"offsets.retention.minutes": strconv.Itoa(100 * 365 * 24 * 60),
	}
	maps.Copy(p, more)
	return p
}

// Embedded is a Kafka-compatible broker in this process.
type Embedded struct {
	cluster   *kfake.Cluster
	sessions  *sessions
	bootstrap string
	dir       string
	lock      *os.File
	close     sync.Once
}

// openMark is the name of a file that exists while a broker uses the directory. If it exists at
// startup, the previous broker was killed.
const openMark = "open"

// StartEmbedded starts a broker. Every write reaches the operating system before it is
// acknowledged, so data survives a process crash, including kill -9. It survives a machine crash
// only with EmbeddedConfig.Sync.
func StartEmbedded(ctx context.Context, cfg EmbeddedConfig) (*Embedded, error) {
	if cfg.Addr == "" {
		cfg.Addr = "127.0.0.1:0"
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	_, port, err := net.SplitHostPort(cfg.Addr)
	if err != nil {
		return nil, fmt.Errorf("embedded broker: address %q: %w", cfg.Addr, err)
	}
	n, err := strconv.Atoi(port)
	if err != nil {
		return nil, fmt.Errorf("embedded broker: port %q: %w", port, err)
	}
	opts := []kfake.Opt{
		kfake.NumBrokers(1),
		kfake.Ports(n),
		kfake.ListenFn(func(network, _ string) (net.Listener, error) {
			var lc net.ListenConfig
			l, err := lc.Listen(ctx, network, cfg.Addr)
			if err != nil {
				return nil, err
			}
			return wrappingListener{cfg.Links.listener(l), newJoinConn}, nil
		}),
		kfake.GroupMinSessionTimeout(minSession),
		kfake.BrokerConfigs(properties(cfg.Properties)),
		kfake.WithLogger(logger{cfg.Logger}),
	}
	e := &Embedded{dir: cfg.DataDir}
	if n != 0 {
		if err := CheckPortIsFree(ctx, cfg.Addr); err != nil {
			return nil, fmt.Errorf("embedded broker: %w", err)
		}
	}
	if e.dir != "" {
		if err := e.openDir(ctx); err != nil {
			return nil, fmt.Errorf("embedded broker: %w", err)
		}
		opts = append(opts, kfake.DataDir(cfg.DataDir))
	}
	if cfg.Sync {
		opts = append(opts, kfake.SyncWrites())
	}
	e.cluster, err = kfake.NewCluster(opts...)
	if err != nil {
		_ = e.lock.Close() // Close is safe on a nil file
		return nil, fmt.Errorf("embedded broker at %s: %w", cfg.Addr, err)
	}
	if e.dir != "" {
		saveEndOffsets(e.cluster, e.dir)
	}
	e.sessions, err = watchSessions(e.cluster)
	if err != nil {
		e.Close()
		return nil, fmt.Errorf("embedded broker: %w", err)
	}
	e.bootstrap = e.cluster.ListenAddrs()[0]
	return e, nil
}

// openDir locks the data directory, and repairs it if the previous broker was killed.
func (e *Embedded) openDir(ctx context.Context) error {
	var err error
	e.lock, err = LockDir(ctx, e.dir)
	if err != nil {
		return err
	}
	mark := filepath.Join(e.dir, openMark)
	if _, err = os.Stat(mark); err == nil {
		err = recoverEmbedded(e.dir)
	} else if errors.Is(err, os.ErrNotExist) {
		err = durable.WriteFile(mark, nil)
	}
	if err == nil {
		err = restoreEndOffsets(e.dir)
	}
	if err != nil {
		return errors.Join(err, e.lock.Close())
	}
	return nil
}

// Deny makes the broker reject all requests of one kind with err, until the returned function is
// called. It is for tests.
func (e *Embedded) Deny(key kmsg.Key, err *kerr.Error) (allow func()) {
	return e.cluster.Fault(kfake.Fault{Keys: []kmsg.Key{key}, Err: err, Count: -1}).Remove
}

// Bootstrap returns the broker's address as host:port.
func (e *Embedded) Bootstrap() string { return e.bootstrap }

// Close stops the broker and saves its state to disk.
func (e *Embedded) Close() {
	e.close.Do(func() {
		if e.sessions != nil {
			e.sessions.close()
		}
		e.cluster.Close()
		if e.dir != "" {
			_ = os.Remove(filepath.Join(e.dir, openMark)) // if this fails, the next start merely runs an unnecessary recovery
			_ = e.lock.Close()
		}
	})
}

// logger forwards kfake's errors as warnings and its warnings as debug messages. It drops the lower
// levels, which log every request.
type logger struct{ l *slog.Logger }

func (l logger) Logf(level kfake.LogLevel, format string, args ...any) {
	to := slog.LevelDebug
	if level == kfake.LogLevelError {
		to = slog.LevelWarn
	}
	if level <= kfake.LogLevelWarn && l.l.Enabled(context.Background(), to) {
		l.l.Log(context.Background(), to, "embedded broker: "+fmt.Sprintf(format, args...))
	}
}

// LockDir takes an exclusive lock on a data directory, waiting up to 2 s for a previous holder to
// exit. The lock is released when this process and all children that inherit the file have closed
// it or exited.
func LockDir(ctx context.Context, dir string) (*os.File, error) {
	if err := os.MkdirAll(dir, 0o750); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	for {
		err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if err == nil {
			return f, nil
		}
		if supervise.Sleep(ctx, 20*time.Millisecond) != nil {
			_ = f.Close()
			if errors.Is(err, syscall.EWOULDBLOCK) {
				return nil, fmt.Errorf("data directory %s is in use by another broker: %w", dir, err)
			}
			return nil, fmt.Errorf("lock %s: %w", dir, err)
		}
	}
}

// CheckPortIsFree returns a descriptive error if addr cannot be bound.
func CheckPortIsFree(ctx context.Context, addr string) error {
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", addr)
	if errors.Is(err, syscall.EADDRINUSE) {
		return fmt.Errorf("%s is in use by another process; choose another address or port 0: %w", addr, err)
	}
	if err != nil {
		return err
	}
	return l.Close()
}
