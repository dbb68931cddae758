package e2e

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/oncall"
)

// partitions is the number of partitions per Concern.
const partitions = 4

// system is a test's platform: the servers and files that outlive its processes.
type system struct {
	t     testing.TB
	name  string
	file  string // platform file
	kafka string // with embedded servers, empty until they are running
	dsn   string
	// pooledDSN, if not empty, replaces dsn for rpg, but not for the test's own queries.
	pooledDSN string
	// dataDir is the data directory of the embedded servers, or empty with external ones.
	dataDir string
	// database is the test's private server, or nil if it uses the shared one.
	database *devpostgres.Server
	// remedyTime is how long the commands of a remedy have run since the last measurement.
	remedyTime time.Duration
	// oncall checks that status and the alerts notice each outage. It is nil unless the test is a drill.
	oncall *oncall.Watch
	// verified is set once the end of the drill has been checked; see verifyAtEnd.
	verified bool
}

// allActive is the setting with which every process owns partitions. A second process is otherwise a standby.
const allActive = "active_processors: all"

// newSystem returns a system whose platform file has the given top-level settings. A process has two workers, so that
// transactions take locks and send messages even with one active processor.
func newSystem(t testing.TB, settings ...string) *system {
	t.Helper()
	s := &system{t: t, name: kafkatest.Name(t, "it")}
	s.file = filepath.Join(t.TempDir(), "platform.yaml")
	s.write(fmt.Sprintf(`name: %s
%s
without_partition_key: [all]
concerns:
  - name: player
    partitions: %d
  - name: character
    partitions: %d
  - name: offer
    partitions: %d
storage:
  targets:
    - name: main
processor:
  workers: 2
`, s.name, strings.Join(settings, "\n"), partitions, partitions, partitions))
	if strings.HasPrefix(t.Name(), "TestDrill") {
		s.oncall = oncall.Start(t)
	}
	return s
}

// disablePreload makes the processes that start from now on load an instance only when it is needed.
func (s *system) disablePreload() {
	s.t.Helper()
	file, err := os.ReadFile(s.file)
	if err != nil {
		s.t.Fatal(err)
	}
	s.write(strings.ReplaceAll(string(file), "    partitions:", "    preload: false\n    partitions:"))
}

// addUncachedPlayer adds a player whom the processes that start from now on have to load. A missing key would not do,
// because the filter of existing keys answers for the database.
func (s *system) addUncachedPlayer(id string) {
	s.t.Helper()
	s.disablePreload()
	s.editByHand(fmt.Sprintf(`INSERT INTO player (id, username, active, limits_id, rkcy_version, rkcy_time)
		VALUES ('%s', '%[1]s', true, '', 1, now())`, id))
}

func (s *system) write(platformFile string) {
	s.t.Helper()
	if err := os.WriteFile(s.file, []byte(platformFile), 0o600); err != nil {
		s.t.Fatal(err)
	}
}

// newEmbedded returns a system that uses rpg's embedded servers.
func newEmbedded(t testing.TB) *system {
	t.Helper()
	s := newSystem(t)
	s.dataDir = reachableDir(t)
	return s
}

// reachableDir returns a directory that PostgreSQL's unprivileged user can reach.
func reachableDir(t testing.TB) string {
	t.Helper()
	dir := t.TempDir()
	if err := os.Chmod(filepath.Dir(dir), 0o711); err != nil {
		t.Fatal(err)
	}
	return filepath.Join(dir, "data")
}

// newServers returns a system on external servers, with its topics and tables created.
func newServers(t testing.TB, settings ...string) *system {
	t.Helper()
	s := newBareServers(t, settings...)
	s.dsn = devpostgres.Test(t).NewDatabase(t)
	s.prepare()
	return s
}

// newServersOwnDatabase is like newServers, but uses a private PostgreSQL server that the test may
// stop.
func newServersOwnDatabase(t testing.TB) *system {
	t.Helper()
	s := newBareServers(t)
	s.database = devpostgres.Own(t)
	s.dsn = s.database.DSN()
	s.prepare()
	return s
}

// newBareServers returns a system with an external broker, but no topics and no database.
func newBareServers(t testing.TB, settings ...string) *system {
	t.Helper()
	s := newSystem(t, settings...)
	s.kafka = kafkatest.Broker(t)
	return s
}

func (s *system) prepare() {
	s.t.Helper()
	rpg(s.t, s.env(), "platform", "update", "-f", s.file).want(s.t, 0)
	rpg(s.t, s.env(), "db", "migrate", "-f", s.file).want(s.t, 0)
}

// env returns the environment variables with the servers' addresses.
func (s *system) env() []string {
	if s.dataDir != "" {
		return nil
	}
	env := []string{platformfile.EnvKafkaBootstrap + "=" + s.kafka}
	if dsn := cmp.Or(s.pooledDSN, s.dsn); dsn != "" {
		env = append(env, platformfile.EnvPostgresDSN+"="+dsn)
	}
	return env
}

// launch starts a process on the system.
func (s *system) launch(args ...string) *process {
	s.t.Helper()
	args = append([]string{"-f", s.file}, args...)
	if s.dataDir != "" {
		args = append(args, "--embedded", "--data-dir", s.dataDir)
	}
	return s.launchProgram(program(s.t), s.env(), args...)
}

// launchProgram starts "run" of any program on the system. In a drill, s.oncall sees its metrics and its requests.
func (s *system) launchProgram(path string, env []string, args ...string) *process {
	s.t.Helper()
	if s.oncall == nil {
		return launchProgram(s.t, path, env, args...)
	}
	p := launchProgram(s.t, path, env, append([]string{"--metrics-listen", "127.0.0.1:0"}, args...)...)
	p.oncall = s.oncall
	s.oncall.Scrape(func() string {
		at := p.announced()
		if p.ended() { // another process may have its port
			return ""
		}
		return at.Metrics
	})
	file := s.file
	s.oncall.SetStatus(func(ctx context.Context) error {
		cmd := exec.CommandContext(ctx, path, "status", "-f", file)
		at := p.announced() // the addresses of embedded servers
		cmd.Env = slices.Concat(os.Environ(), []string{
			platformfile.EnvKafkaBootstrap + "=" + at.Kafka, platformfile.EnvPostgresDSN + "=" + at.Postgres,
		}, env)
		return oncall.Run(cmd)
	})
	s.t.Cleanup(func() { s.verifyAtEnd(p, path, env) })
	return p
}

// verifyAtEnd requires that "db verify" finds no difference when a drill has ended. Cleanups run in reverse, so it uses the
// program and the servers of the last process that was ready, before the test takes those away.
func (s *system) verifyAtEnd(p *process, path string, env []string) {
	at := p.announced()
	serversGone := s.dataDir != "" && p.ended()
	if s.verified || s.t.Failed() || at.Kafka == "" {
		return
	}
	s.verified = true
	if serversGone {
		return
	}
	env = slices.Concat(os.Environ(), []string{
		platformfile.EnvKafkaBootstrap + "=" + at.Kafka, platformfile.EnvPostgresDSN + "=" + at.Postgres,
	}, env)
	// Retry, because the command asks a killed processor for its cache until that one's session has expired.
	for end := time.Now().Add(patience); ; time.Sleep(time.Second) {
		cmd := exec.CommandContext(context.Background(), path, "db", "verify", "-f", s.file)
		cmd.Env = env
		err := oncall.Run(cmd)
		if err == nil {
			return
		}
		if !regexp.MustCompile(testkit.Outage).MatchString(err.Error()) || time.Now().After(end) {
			s.t.Errorf("db verify at the end of the drill: %v", err)
			return
		}
	}
}

// start starts a process and waits until it serves.
func (s *system) start(args ...string) *process {
	s.t.Helper()
	p := s.launch(args...).awaitReady()
	s.kafka = p.at.Kafka
	if s.pooledDSN == "" {
		s.dsn = p.at.Postgres
	}
	return p
}

// names returns the system's topic and group names.
func (s *system) names() topology.Names {
	return platformfile.Config{
		File: &platformv1.File{
			Name:     new(s.name),
			Concerns: []*platformv1.Concern{{Name: new("player")}, {Name: new("character")}, {Name: new("offer")}},
		},
	}.Names()
}

func (s *system) stream() kafka.Config {
	return kafka.Config{Bootstrap: s.kafka, Logger: slog.New(slog.DiscardHandler)}
}

// query runs a query on the database.
func (s *system) query(sql string, args ...any) (pgx.Rows, func(), error) {
	conn, err := pgx.Connect(s.t.Context(), s.dsn)
	if err != nil {
		return nil, func() {}, err
	}
	rows, err := conn.Query(s.t.Context(), sql, args...)
	return rows, func() { _ = conn.Close(s.t.Context()) }, err
}

// value returns the single value of a query.
func value[T any](s *system, sql string, args ...any) (T, error) {
	rows, done, err := s.query(sql, args...)
	defer done()
	if err != nil {
		var zero T
		return zero, err
	}
	return pgx.CollectExactlyOneRow(rows, pgx.RowTo[T])
}

// ends returns the sum of a topic's end offsets.
func (s *system) ends(topic string) (int, error) {
	admin, err := kafka.NewAdmin(s.stream())
	if err != nil {
		return 0, err
	}
	defer admin.Close()
	var tps []logrecord.TopicPartition
	for p := range int32(partitions) {
		tps = append(tps, logrecord.TopicPartition{Topic: topic, Partition: p})
	}
	offsets, err := admin.EndOffsets(s.t.Context(), tps)
	n := 0
	for _, o := range offsets {
		n += int(o)
	}
	return n, err
}

// topics returns the broker's topics and their partition counts.
func (s *system) topics() map[string]int {
	s.t.Helper()
	admin, err := kafka.NewAdmin(s.stream())
	if err != nil {
		s.t.Fatal(err)
	}
	defer admin.Close()
	topics, err := admin.Topics(s.t.Context())
	if err != nil {
		s.t.Fatal(err)
	}
	return topics
}
