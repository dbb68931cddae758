package programtest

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

// Partitions is the number of partitions per Concern.
const Partitions = 4

// Platform is a test's platform: the servers and files that outlive its processes.
type Platform struct {
	T     testing.TB
	Name  string
	File  string // platform file
	Kafka string // with embedded servers, empty until they are running
	DSN   string
	// PooledDSN, if not empty, replaces DSN for rpg, but not for the test's own queries.
	PooledDSN string
	// DataDir is the data directory of the embedded servers, or empty with external ones.
	DataDir string
	// Database is the test's private server, or nil if it uses the shared one.
	Database *devpostgres.Server
	// RemedyTime is how long the commands of a remedy have run since the last measurement.
	RemedyTime time.Duration
	// Oncall checks that status and the alerts notice each outage. It is nil unless the test is a drill.
	Oncall *oncall.Watch
	// verified is set once the end of the drill has been checked; see verifyAtEnd.
	verified bool
}

// AllActive is the setting with which every process owns partitions. A second process is otherwise a standby.
const AllActive = "active_processors: all"

// NewPlatform returns a platform whose platform file has the given top-level settings. A process has two workers, so that
// transactions take locks and send messages even with one active processor.
func NewPlatform(t testing.TB, settings ...string) *Platform {
	t.Helper()
	s := &Platform{T: t, Name: kafkatest.Name(t, "it")}
	s.File = filepath.Join(t.TempDir(), "platform.yaml")
	s.WriteFile(fmt.Sprintf(`name: %s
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
`, s.Name, strings.Join(settings, "\n"), Partitions, Partitions, Partitions))
	if strings.HasPrefix(t.Name(), "TestDrill") {
		s.Oncall = oncall.Start(t)
	}
	return s
}

// DisablePreload makes the processes that start from now on load an instance only when it is needed.
func (s *Platform) DisablePreload() {
	s.T.Helper()
	file, err := os.ReadFile(s.File)
	if err != nil {
		s.T.Fatal(err)
	}
	s.WriteFile(strings.ReplaceAll(string(file), "    partitions:", "    preload: false\n    partitions:"))
}

// AddUncachedPlayer adds a player whom the processes that start from now on have to load. A missing key would not do,
// because the filter of existing keys answers for the database.
func (s *Platform) AddUncachedPlayer(id string) {
	s.T.Helper()
	s.DisablePreload()
	s.EditByHand(fmt.Sprintf(`INSERT INTO player (id, username, active, limits_id, rkcy_version, rkcy_time)
		VALUES ('%s', '%[1]s', true, '', 1, now())`, id))
}

// WriteFile replaces the platform file.
func (s *Platform) WriteFile(platformFile string) {
	s.T.Helper()
	if err := os.WriteFile(s.File, []byte(platformFile), 0o600); err != nil {
		s.T.Fatal(err)
	}
}

// NewEmbedded returns a platform that uses rpg's embedded servers.
func NewEmbedded(t testing.TB) *Platform {
	t.Helper()
	s := NewPlatform(t)
	s.DataDir = ReachableDir(t)
	return s
}

// ReachableDir returns a directory that PostgreSQL's unprivileged user can reach.
func ReachableDir(t testing.TB) string {
	t.Helper()
	dir := t.TempDir()
	if err := os.Chmod(filepath.Dir(dir), 0o711); err != nil {
		t.Fatal(err)
	}
	return filepath.Join(dir, "data")
}

// NewServers returns a platform on external servers, with its topics and tables created.
func NewServers(t testing.TB, settings ...string) *Platform {
	t.Helper()
	s := NewBareServers(t, settings...)
	s.DSN = devpostgres.Test(t).NewDatabase(t)
	s.Prepare()
	return s
}

// NewServersOwnDatabase is like NewServers, but uses a private PostgreSQL server that the test may
// stop.
func NewServersOwnDatabase(t testing.TB) *Platform {
	t.Helper()
	s := NewBareServers(t)
	s.Database = devpostgres.Own(t)
	s.DSN = s.Database.DSN()
	s.Prepare()
	return s
}

// NewBareServers returns a platform with an external broker, but no topics and no database.
func NewBareServers(t testing.TB, settings ...string) *Platform {
	t.Helper()
	s := NewPlatform(t, settings...)
	s.Kafka = kafkatest.Broker(t)
	return s
}

// Prepare creates the topics and the tables.
func (s *Platform) Prepare() {
	s.T.Helper()
	RPG(s.T, s.Env(), "platform", "update", "-f", s.File).Want(s.T, 0)
	RPG(s.T, s.Env(), "db", "migrate", "-f", s.File).Want(s.T, 0)
}

// Env returns the environment variables with the servers' addresses.
func (s *Platform) Env() []string {
	if s.DataDir != "" {
		return nil
	}
	env := []string{platformfile.EnvKafkaBootstrap + "=" + s.Kafka}
	if dsn := cmp.Or(s.PooledDSN, s.DSN); dsn != "" {
		env = append(env, platformfile.EnvPostgresDSN+"="+dsn)
	}
	return env
}

// Launch starts a process on the platform.
func (s *Platform) Launch(args ...string) *Process {
	s.T.Helper()
	args = append([]string{"-f", s.File}, args...)
	if s.DataDir != "" {
		args = append(args, "--embedded", "--data-dir", s.DataDir)
	}
	return s.LaunchProgram(BuildRPG(s.T), s.Env(), args...)
}

// LaunchProgram starts "run" of any program on the platform. In a drill, s.Oncall sees its metrics and its requests.
func (s *Platform) LaunchProgram(path string, env []string, args ...string) *Process {
	s.T.Helper()
	if s.Oncall == nil {
		return LaunchProgram(s.T, path, env, args...)
	}
	p := LaunchProgram(s.T, path, env, append([]string{"--metrics-listen", "127.0.0.1:0"}, args...)...)
	p.oncall = s.Oncall
	s.Oncall.Scrape(func() string {
		at := p.announced()
		if p.Ended() { // another process may have its port
			return ""
		}
		return at.Metrics
	})
	file := s.File
	s.Oncall.SetStatus(func(ctx context.Context) error {
		cmd := exec.CommandContext(ctx, path, "status", "-f", file)
		at := p.announced() // the addresses of embedded servers
		cmd.Env = slices.Concat(os.Environ(), []string{
			platformfile.EnvKafkaBootstrap + "=" + at.Kafka, platformfile.EnvPostgresDSN + "=" + at.Postgres,
		}, env)
		return oncall.Run(cmd)
	})
	s.T.Cleanup(func() { s.verifyAtEnd(p, path, env) })
	return p
}

// verifyAtEnd requires that "db verify" finds no difference when a drill has ended. Cleanups run in reverse, so it uses the
// program and the servers of the last process that was ready, before the test takes those away.
func (s *Platform) verifyAtEnd(p *Process, path string, env []string) {
	at := p.announced()
	serversGone := s.DataDir != "" && p.Ended()
	if s.verified || s.T.Failed() || at.Kafka == "" {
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
	for end := time.Now().Add(Patience); ; time.Sleep(time.Second) {
		cmd := exec.CommandContext(context.Background(), path, "db", "verify", "-f", s.File)
		cmd.Env = env
		err := oncall.Run(cmd)
		if err == nil {
			return
		}
		if !regexp.MustCompile(testkit.Outage).MatchString(err.Error()) || time.Now().After(end) {
			s.T.Errorf("db verify at the end of the drill: %v", err)
			return
		}
	}
}

// Start starts a process and waits until it serves.
func (s *Platform) Start(args ...string) *Process {
	s.T.Helper()
	p := s.Launch(args...).AwaitReady()
	s.Kafka = p.Addresses.Kafka
	if s.PooledDSN == "" {
		s.DSN = p.Addresses.Postgres
	}
	return p
}

// Names returns the platform's topic and group names.
func (s *Platform) Names() topology.Names {
	return platformfile.Config{
		File: &platformv1.File{
			Name:     new(s.Name),
			Concerns: []*platformv1.Concern{{Name: new("player")}, {Name: new("character")}, {Name: new("offer")}},
		},
	}.Names()
}

// KafkaConfig returns the settings for a client of the platform's broker.
func (s *Platform) KafkaConfig() kafka.Config {
	return kafka.Config{Bootstrap: s.Kafka, Logger: slog.New(slog.DiscardHandler)}
}

// Query runs a query on the database.
func (s *Platform) Query(sql string, args ...any) (pgx.Rows, func(), error) {
	conn, err := pgx.Connect(s.T.Context(), s.DSN)
	if err != nil {
		return nil, func() {}, err
	}
	rows, err := conn.Query(s.T.Context(), sql, args...)
	return rows, func() { _ = conn.Close(s.T.Context()) }, err
}

// Value returns the single value of a query.
func Value[T any](s *Platform, sql string, args ...any) (T, error) {
	rows, done, err := s.Query(sql, args...)
	defer done()
	if err != nil {
		var zero T
		return zero, err
	}
	return pgx.CollectExactlyOneRow(rows, pgx.RowTo[T])
}

// Ends returns the sum of a topic's end offsets.
func (s *Platform) Ends(topic string) (int, error) {
	admin, err := kafka.NewAdmin(s.KafkaConfig())
	if err != nil {
		return 0, err
	}
	defer admin.Close()
	var tps []logrecord.TopicPartition
	for p := range int32(Partitions) {
		tps = append(tps, logrecord.TopicPartition{Topic: topic, Partition: p})
	}
	offsets, err := admin.EndOffsets(s.T.Context(), tps)
	n := 0
	for _, o := range offsets {
		n += int(o)
	}
	return n, err
}

// Topics returns the broker's topics and their partition counts.
func (s *Platform) Topics() map[string]int {
	s.T.Helper()
	admin, err := kafka.NewAdmin(s.KafkaConfig())
	if err != nil {
		s.T.Fatal(err)
	}
	defer admin.Close()
	topics, err := admin.Topics(s.T.Context())
	if err != nil {
		s.T.Fatal(err)
	}
	return topics
}

// Require ends the test if err is not nil.
func (s *Platform) Require(err error) {
	s.T.Helper()
	if err != nil {
		s.T.Fatal(err)
	}
}

// KafkaAdmin returns an operator's connection to the broker.
func (s *Platform) KafkaAdmin() *kafka.Admin {
	s.T.Helper()
	admin, err := kafka.NewAdmin(s.KafkaConfig())
	s.Require(err)
	s.T.Cleanup(admin.Close)
	return admin
}

// Execute runs an SQL statement on the primary database.
func (s *Platform) Execute(sql string) {
	s.T.Helper()
	rows, done, err := s.Query(sql)
	defer done()
	if err == nil {
		rows.Close()
		err = rows.Err()
	}
	if err != nil {
		s.T.Fatal(err)
	}
}

// LoseDatabase replaces the primary database with an empty one.
func (s *Platform) LoseDatabase() {
	s.T.Helper()
	s.DSN = devpostgres.Test(s.T).NewDatabase(s.T)
}

// RefusedStart starts a process, and expects it to exit with the given code and a message that
// contains all the words.
func (s *Platform) RefusedStart(code int, words ...string) {
	s.T.Helper()
	p := s.Launch()
	if got := p.Exit(); got != code {
		s.T.Errorf("exit code %d, want %d", got, code)
	}
	for _, w := range words {
		if !strings.Contains(p.Log(), w) {
			s.T.Errorf("the message lacks %q:\n%s", w, p.Log())
		}
	}
}

// Configure appends settings to the platform file.
func (s *Platform) Configure(settings string) {
	s.T.Helper()
	file, err := os.ReadFile(s.File)
	if err != nil {
		s.T.Fatal(err)
	}
	s.WriteFile(string(file) + settings)
}

func (s *Platform) topicsOf(kind topology.Kind) (out []string) {
	s.T.Helper()
	for topic := range s.Topics() {
		if name, _, _, k, _, _ := topology.ParseTopic(topic); name == s.Name && k == kind {
			out = append(out, topic)
		}
	}
	return out
}
