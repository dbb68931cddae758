package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/testkit/apachekafka"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
)

// versions names the releases of the servers that a call must run on. The zero value selects the defaults.
type versions struct{ kafka, postgres string }

// The supported range, which CHANGELOG.md states.
var (
	oldest = versions{apachekafka.Oldest, "15.1.0"}
	newest = versions{apachekafka.Newest, "19.0.0"}
	// newestDump has the newest PostgreSQL whose pg_dump .ci/setup can install.
	newestDump = versions{postgres: "18.7.0"}
)

// dumpTests matches the tests of internal/storage/pg that run pg_dump.
const dumpTests = "^TestDump"

// kafkaCalls returns the tests whose results depend on the version of Kafka.
func (v versions) kafkaCalls() []call {
	return v.require(
		plain("internal/kafka/...", "internal/processor").skip("^Test(Simulation|Embedded)").onKafka(),
		plain("internal/cli").only("^TestACLs$").onKafka(),
		short("test/transactions").only("^TestSource").onKafka(),
	)
}

// postgresCalls returns the tests whose results depend on the version of PostgreSQL, or of both servers.
func (v versions) postgresCalls() []call {
	return v.require(
		short("internal/storage/...", "internal/core/pgtype", "internal/core/storageapi", "pkg/storage/...", "internal/tool/importer").
			skip(dumpTests).onKafka(),
		plain("test/examples", "test/recovery").only("^TestServers(CommandLine|KillUnderLoad|DatabaseKill|Zombie)$").onKafka().serially(),
	)
}

// backups returns the tests that take and restore backups. They need a pg_dump that suits the
// server.
func (v versions) backups() []call {
	return v.require(
		call{packages: []string{"internal/storage/pg"}, choice: []string{"-run", dumpTests}},
		call{packages: []string{"test/recovery"}, choice: []string{"-run", "^TestDrill(EverythingLost|PrimaryLost)$"}},
	)
}

// require makes the calls run on these versions. The environment variables select the version of
// any server that a test starts for itself.
func (v versions) require(calls ...call) []call {
	for i := range calls {
		c := &calls[i]
		c.env = slices.Concat(c.env, []string{devpostgres.EnvVersion + "=" + v.postgres})
		if v.kafka != "" {
			c.env = append(c.env, apachekafka.EnvVersion+"="+v.kafka)
		}
		c.versions, c.alone = v, true
	}
	return calls
}

// servers are shared by the calls of a slice that require the same versions.
type servers struct {
	postgres *devpostgres.Server
	kafka    *apachekafka.Cluster
}

var errNoKafka = errors.New("cannot start Apache Kafka")

// startServers starts the servers that c requires, unless they are running, and returns their
// addresses as environment variables.
func (r *runner) startServers(ctx context.Context, c call) (env []string, err error) {
	r.starting.Lock()
	defer r.starting.Unlock()
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	v := c.versions
	s := r.running[v]
	if s == nil {
		s = &servers{}
		r.running[v] = s
	}
	if v.postgres != "" || os.Getenv(devpostgres.EnvPostgres) == "" {
		if s.postgres == nil {
			if err := r.startPostgres(ctx, s, v.postgres); err != nil {
				return nil, err
			}
		}
		env = append(env, devpostgres.EnvPostgres+"="+s.postgres.DSN())
	}
	switch {
	case c.brokers > 0:
		if s.kafka == nil {
			if err := r.startKafka(ctx, s, v.kafka, c.brokers); err != nil {
				return nil, fmt.Errorf("%w: %w", errNoKafka, err)
			}
		}
		env = append(env, apachekafka.EnvKafka+"="+s.kafka.Bootstrap(), topology.EnvNoFlush+"=1")
	case v != versions{}:
		env = append(env, apachekafka.EnvKafka+"=")
	}
	return env, nil
}

// startPostgres sets s.postgres. If version is not empty, the server must report that version.
func (r *runner) startPostgres(ctx context.Context, s *servers, version string) (err error) {
	s.postgres, err = devpostgres.Start(ctx, devpostgres.Config{
		Version: version,
		// Several packages run concurrently, and their databases are short-lived.
		Settings: map[string]string{"max_connections": "500", "autovacuum": "off"},
		Progress: func(what string) { r.say("%s\n", what) },
	})
	if err != nil || version == "" {
		return err
	}
	got, err := postgresVersion(ctx, s.postgres.DSN())
	if err != nil {
		return err
	}
	// The download's version has a third part, which numbers the builds of a release.
	if !strings.HasPrefix(version, got+".") {
		return fmt.Errorf("PostgreSQL reports version %s, want %s", got, version)
	}
	r.say("-- running on PostgreSQL %s\n", got)
	return nil
}

// startKafka sets s.kafka. If version is not empty, the broker must report that version.
func (r *runner) startKafka(ctx context.Context, s *servers, version string, brokers int) (err error) {
	// Tests delete their topics, but those that run at the same time can still fill the default heap.
	cfg := apachekafka.Config{HeapMB: 1536}
	if brokers > 1 {
		cfg = apachekafka.Replicated()
	}
	cfg.Version = version
	s.kafka, err = apachekafka.Start(ctx, cfg)
	if err != nil || version == "" {
		return err
	}
	got, err := s.kafka.Version(ctx)
	if err != nil {
		return err
	}
	if got != version {
		return fmt.Errorf("the broker reports version %s, want %s", got, version)
	}
	r.say("-- running on Apache Kafka %s\n", got)
	return nil
}

func (r *runner) stopServers() {
	for _, s := range r.running {
		if s.kafka != nil {
			_ = s.kafka.Close()
		}
		if s.postgres != nil {
			_ = s.postgres.Stop()
		}
	}
	clear(r.running)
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
