package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/testkit/apachekafka"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
)

// startPostgres starts PostgreSQL with the given synchronous_commit, and otherwise its default durability settings.
func startPostgres(ctx context.Context, dir, synchronousCommit string, logger *slog.Logger) (*devpostgres.Server, error) {
	return devpostgres.Start(ctx, devpostgres.Config{
		DataDir: filepath.Join(dir, "postgres"), Logger: logger,
		Bytewise: true, // the text keys of the baselines must be as fast as the platform's
		Settings: map[string]string{
			"fsync": "on", "full_page_writes": "on", "synchronous_commit": synchronousCommit, "max_connections": "300",
			// The tables fit in memory, and no round is interrupted by a checkpoint.
			"shared_buffers": "1GB", "max_wal_size": "8GB",
		},
		Progress: func(text string) { _, _ = fmt.Fprintln(os.Stderr, text) },
	})
}

// postgresPIDs returns the process id of each server's postmaster.
func postgresPIDs(servers ...*devpostgres.Server) (pids []int, err error) {
	for _, s := range servers {
		raw, err := os.ReadFile(filepath.Join(s.Config().DataDir, "data", "postmaster.pid"))
		if err != nil {
			return nil, err
		}
		first, _, _ := strings.Cut(string(raw), "\n")
		pid, err := strconv.Atoi(first)
		if err != nil {
			return nil, err
		}
		pids = append(pids, pid)
	}
	return pids, nil
}

// broker is a broker or a cluster of brokers, in separate processes.
type broker struct {
	kind      string
	bootstrap string
	pids      []int
	stop      func() error
	// cluster is nil for the embedded broker.
	cluster *apachekafka.Cluster
}

// startKafka starts the cluster that cfg describes, with the JVM settings of production.
func startKafka(ctx context.Context, cfg apachekafka.Config, dir string, logger *slog.Logger) (*broker, error) {
	// The published figures are for a broker that does not sync its disk, and say so. The child processes inherit this.
	if err := os.Setenv(topology.EnvNoFlush, "1"); err != nil {
		return nil, err
	}
	cfg.DataDir = filepath.Join(dir, brokerKafka)
	cfg.HeapMB = 1024
	cfg.Optimize = true
	cfg.Logger = logger
	k, err := apachekafka.Start(ctx, cfg)
	if err != nil {
		return nil, err
	}
	b := &broker{kind: brokerKafka, bootstrap: k.Bootstrap(), stop: k.Close, cluster: k}
	for i := range cfg.Brokers {
		b.pids = append(b.pids, k.PID(i))
	}
	return b, nil
}

func startBroker(ctx context.Context, kind, dir string, logger *slog.Logger) (*broker, error) {
	if kind == brokerKafka {
		timing := apachekafka.DefaultTiming()
		timing["group.initial.rebalance.delay.ms"] = "0" // no fault is measured here, so it would only delay each start
		return startKafka(ctx, apachekafka.Config{Brokers: 1, Properties: timing}, dir, logger)
	}
	var ready brokerReady
	c, err := startChild("broker", brokerConfig{DataDir: filepath.Join(dir, brokerEmbedded)}, &ready)
	if err != nil {
		return nil, err
	}
	return &broker{kind: kind, bootstrap: ready.Bootstrap, pids: []int{c.cmd.Process.Pid}, stop: c.stop}, nil
}

// execute runs SQL statements on a new connection.
func execute(ctx context.Context, dsn string, statements ...string) (err error) {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, conn.Close(context.WithoutCancel(ctx))) }()
	for _, s := range statements {
		if _, err := conn.Exec(ctx, s); err != nil {
			return err
		}
	}
	return nil
}
