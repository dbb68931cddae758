package devbroker

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
)

// EmbeddedConfig configures an embedded broker.
type EmbeddedConfig struct {
	// DataDir keeps topics and groups over restarts. Empty: memory only.
	DataDir string
	// Addr is where to listen, host:port; port 0 picks a free one. Default
	// 127.0.0.1:0.
	Addr string
	// Properties are settings of the broker that replace ours.
	Properties map[string]string
	Logger     *slog.Logger
	// Links, where set, can hold back what clients say.
	Links *Links
}

// properties are the settings of the broker.
func properties(more map[string]string) map[string]string {
	p := map[string]string{
		"message.max.bytes": strconv.Itoa(10<<20 + 64<<10),
		// How often records are deleted that are older than their topic's retention.
		"log.cleaner.backoff.ms": "60000",
		// A platform that nobody has started for a while still knows where it was.
		"offsets.retention.minutes": strconv.Itoa(math.MaxInt32),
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

// openMark is there while a broker uses the folder, and after it was killed.
const openMark = "open"

// StartEmbedded starts a broker. Every write reaches the operating system
// before it is acknowledged, so data survives the end of the process, kill -9
// included, but not that of the machine.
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
			return joinListener{cfg.Links.listener(l)}, nil
		}),
		kfake.GroupMinSessionTimeout(minSession),
		kfake.BrokerConfigs(properties(cfg.Properties)),
		kfake.WithLogger(logger{cfg.Logger}),
	}
	e := &Embedded{dir: cfg.DataDir}
	if n != 0 {
		if err := portIsFree(ctx, cfg.Addr); err != nil {
			return nil, fmt.Errorf("embedded broker: %w", err)
		}
	}
	if e.dir != "" {
		if err := e.openDir(ctx); err != nil {
			return nil, fmt.Errorf("embedded broker: %w", err)
		}
		opts = append(opts, kfake.DataDir(cfg.DataDir))
	}
	if e.cluster, err = kfake.NewCluster(opts...); err != nil {
		_ = e.lock.Close() // does no harm where there is none
		return nil, fmt.Errorf("embedded broker at %s: %w", cfg.Addr, err)
	}
	if e.sessions, err = watchSessions(e.cluster); err != nil {
		e.Close()
		return nil, fmt.Errorf("embedded broker: %w", err)
	}
	e.bootstrap = e.cluster.ListenAddrs()[0]
	return e, nil
}

// openDir locks the folder and mends what a kill left behind.
func (e *Embedded) openDir(ctx context.Context) error {
	var err error
	if e.lock, err = lockDir(ctx, e.dir); err != nil {
		return err
	}
	mark := filepath.Join(e.dir, openMark)
	if _, err = os.Stat(mark); err == nil {
		err = recoverEmbedded(e.dir)
	} else if errors.Is(err, os.ErrNotExist) {
		err = os.WriteFile(mark, nil, 0o600)
	}
	if err != nil {
		return errors.Join(err, e.lock.Close())
	}
	return nil
}

// Bootstrap returns the broker's address as host:port.
func (e *Embedded) Bootstrap() string { return e.bootstrap }

// Close stops the broker and writes all that it has to disk.
func (e *Embedded) Close() {
	e.close.Do(func() {
		if e.sessions != nil {
			e.sessions.close()
		}
		e.cluster.Close()
		if e.dir != "" {
			_ = os.Remove(filepath.Join(e.dir, openMark)) // else it is recovered, in vain
			_ = e.lock.Close()
		}
	})
}

// logger passes kfake's log on, one level lower: its information is per
// request.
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

// lockDir makes this process, and those that inherit the file, the only users
// of a data folder. The lock ends with the last of them, however that ends. It
// waits a little for one that is just ending.
func lockDir(ctx context.Context, dir string) (*os.File, error) {
	if err := os.MkdirAll(dir, 0o750); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_CREATE|os.O_RDWR, 0o600) //nolint:gosec // in our folder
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
		select {
		case <-ctx.Done():
			_ = f.Close()
			if errors.Is(err, syscall.EWOULDBLOCK) {
				return nil, fmt.Errorf("data folder %s is in use by another broker: %w", dir, err)
			}
			return nil, fmt.Errorf("lock %s: %w", dir, err)
		case <-time.After(20 * time.Millisecond):
		}
	}
}
