package apachekafka

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

// Detached is an Apache Kafka cluster that outlives the process that started it.
type Detached struct {
	Version   string `json:"version"`
	Bootstrap string `json:"bootstrap"`
	PIDs      []int  `json:"pids"`
}

func stateFile(dataDir string) string { return filepath.Join(dataDir, "kafka.json") }

// StartDetached starts a cluster that outlives this process. If a cluster is already running
// in cfg.DataDir, it returns that cluster and false. cfg.DataDir must be set.
func StartDetached(ctx context.Context, cfg Config) (running Detached, fresh bool, err error) {
	if cfg.DataDir == "" {
		return Detached{}, false, errors.New("kafka: a detached cluster needs a data directory")
	}
	if existing, ok := FindDetached(cfg.DataDir); ok {
		return existing, false, nil
	}
	cfg.detached = true
	k, err := Start(ctx, cfg)
	if err != nil {
		return Detached{}, false, err
	}
	d := Detached{Version: k.cfg.Version, Bootstrap: k.Bootstrap()}
	for _, n := range k.nodes {
		d.PIDs = append(d.PIDs, n.pid)
	}
	text, err := json.MarshalIndent(d, "", "  ")
	if err == nil {
		err = os.WriteFile(stateFile(cfg.DataDir), text, 0o600)
	}
	if err != nil {
		return Detached{}, false, fmt.Errorf("kafka: %w", errors.Join(err, k.Close()))
	}
	return d, true, nil
}

// FindDetached returns the cluster in dataDir if at least one of its brokers is running.
func FindDetached(dataDir string) (Detached, bool) {
	var d Detached
	text, err := os.ReadFile(stateFile(dataDir))
	if err != nil || json.Unmarshal(text, &d) != nil {
		return Detached{}, false
	}
	for _, pid := range d.PIDs {
		if isBroker(pid, dataDir) {
			return d, true
		}
	}
	return Detached{}, false
}

// isBroker reports whether pid is a broker that uses dataDir. It checks the command line, because
// the pid may have been reused.
func isBroker(pid int, dataDir string) bool {
	if syscall.Kill(pid, 0) != nil {
		return false
	}
	abs, err := filepath.Abs(dataDir)
	if err != nil {
		return false
	}
	line, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	if errors.Is(err, os.ErrNotExist) {
		_, err := os.Stat("/proc/self")
		return err != nil // without /proc, assume that the process is the broker
	}
	return bytes.Contains(line, []byte(abs+string(filepath.Separator)))
}

// StopDetached shuts down the cluster in dataDir, and kills it if that takes more than 20 s.
// stopped reports whether a cluster was running.
func StopDetached(ctx context.Context, dataDir string) (stopped bool, err error) {
	d, ok := FindDetached(dataDir)
	if !ok {
		return false, nil
	}
	ctx, cancel := context.WithTimeout(ctx, stopGrace)
	defer cancel()
	signalAll := func(s syscall.Signal) (left int) {
		for _, pid := range d.PIDs {
			if isBroker(pid, dataDir) {
				left++
				_ = syscall.Kill(pid, s)
			}
		}
		return left
	}
	signalAll(syscall.SIGTERM)
	for signalAll(0) > 0 {
		select {
		case <-ctx.Done():
			signalAll(syscall.SIGKILL)
			ctx = context.WithoutCancel(ctx)
		case <-time.After(50 * time.Millisecond):
		}
	}
	if err := os.Remove(stateFile(dataDir)); err != nil {
		return true, fmt.Errorf("kafka: %w", err)
	}
	return true, nil
}
