package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/dev/devbroker"
	"github.com/rocketcycle/rocketcycle/internal/dev/devpostgres"
)

// versions names the releases of the servers that a call must run on.
type versions struct{ kafka, postgres string }

// The supported range, which CHANGELOG.md states.
var (
	oldest = versions{devbroker.OldestKafka, "15.1.0"}
	newest = versions{devbroker.NewestKafka, "19.0.0"}
	// newestDump has the newest PostgreSQL whose pg_dump .ci/setup can install.
	newestDump = versions{postgres: "18.7.0"}
)

// dumpTests matches the tests of internal/storage/pg that run pg_dump.
const dumpTests = "^TestDump"

// calls returns the tests whose results depend on the versions of the servers.
func (v versions) calls() []call {
	return v.require(
		call{packages: []string{"internal/kafka/...", "internal/processor", "internal/control/rollout"}, choice: []string{"-skip", "^Test(Simulation|Embedded)"}, kafka: true, alone: true},
		call{packages: []string{"internal/storage/...", "pkg/storage/...", "internal/tool/importer"}, flags: []string{"-short"}, choice: []string{"-skip", dumpTests}, kafka: true},
		call{packages: []string{"internal/cli"}, choice: []string{"-run", "^TestACLs$"}, kafka: true},
		call{packages: []string{"test/features"}, flags: []string{"-short"}, choice: []string{"-run", "^TestSource"}, kafka: true},
		call{packages: []string{"test/integration"}, choice: []string{"-run", "^TestServers(CommandLine|KillUnderLoad|DatabaseKill|Zombie)$"}, kafka: true},
	)
}

// backups returns the tests that take and restore backups. They need a pg_dump that suits the
// server.
func (v versions) backups() []call {
	return v.require(
		call{packages: []string{"internal/storage/pg"}, choice: []string{"-run", dumpTests}},
		call{packages: []string{"test/integration"}, choice: []string{"-run", "^TestDrill(EverythingLost|PrimaryLost)$"}},
	)
}

// require makes the calls run on these versions. The environment variables select the version of
// any server that a test starts for itself.
func (v versions) require(calls ...call) []call {
	for i := range calls {
		c := &calls[i]
		c.env = append(c.env, devpostgres.EnvVersion+"="+v.postgres)
		if v.kafka != "" {
			c.env = append(c.env, devbroker.EnvKafkaVersion+"="+v.kafka)
		}
		c.versions = v
	}
	return calls
}

// servers are the shared servers of the calls that require certain versions.
type servers struct {
	postgres *devpostgres.Server
	kafka    *devbroker.Kafka
}

// startVersions starts the servers that c requires, unless they are running, and returns their
// addresses as environment variables. It prints the version that each server reports, and fails if
// that is not the required one.
func (r *runner) startVersions(ctx context.Context, c call) (env []string, err error) {
	r.starting.Lock()
	defer r.starting.Unlock()
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	v := c.versions
	s := r.versioned[v]
	defer func() { r.versioned[v] = s }()
	if s.postgres == nil {
		cfg := sharedPostgres()
		cfg.Version = v.postgres
		if s.postgres, err = devpostgres.Start(ctx, cfg); err != nil {
			return nil, err
		}
		got, err := postgresVersion(ctx, s.postgres.DSN())
		if err != nil {
			return nil, err
		}
		// The download's version has a third part, which numbers the builds of a release.
		if !strings.HasPrefix(v.postgres, got+".") {
			return nil, fmt.Errorf("PostgreSQL reports version %s, want %s", got, v.postgres)
		}
		r.say("-- running on PostgreSQL %s\n", got)
	}
	env = []string{devpostgres.EnvPostgres + "=" + s.postgres.DSN(), devbroker.EnvKafka + "="}
	if !c.kafka {
		return env, nil
	}
	if s.kafka == nil {
		if s.kafka, err = devbroker.StartKafka(ctx, devbroker.KafkaConfig{Version: v.kafka}); err != nil {
			return nil, err
		}
		got, err := s.kafka.Version(ctx)
		if err != nil {
			return nil, err
		}
		if got != v.kafka {
			return nil, fmt.Errorf("the broker reports version %s, want %s", got, v.kafka)
		}
		r.say("-- running on Apache Kafka %s\n", got)
	}
	return append(env, devbroker.EnvKafka+"="+s.kafka.Bootstrap()), nil
}

func (r *runner) stopVersions() {
	for v, s := range r.versioned {
		if s.kafka != nil {
			_ = s.kafka.Close()
		}
		if s.postgres != nil {
			_ = s.postgres.Stop()
		}
		delete(r.versioned, v)
	}
}

// postgresVersion returns the version that a server reports, such as 19.0.
func postgresVersion(ctx context.Context, dsn string) (string, error) {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return "", err
	}
	version, _, _ := strings.Cut(conn.PgConn().ParameterStatus("server_version"), " ")
	return version, conn.Close(ctx)
}
