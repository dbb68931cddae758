package cli_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
)

// rewrite changes the platform file.
func (s servers) rewrite(t *testing.T, from, to string) servers {
	t.Helper()
	text, err := os.ReadFile(s.file)
	if err != nil {
		t.Fatal(err)
	}
	changed := strings.ReplaceAll(string(text), from, to)
	if changed == string(text) {
		t.Fatalf("the file has no %q", from)
	}
	s.file = filepath.Join(t.TempDir(), "platform.yaml")
	if err := os.WriteFile(s.file, []byte(changed), 0o600); err != nil {
		t.Fatal(err)
	}
	return s
}

// The doctor command finds and explains each misconfiguration on its own.
func TestDoctorReportsMisconfigurations(t *testing.T) {
	t.Parallel()
	s := newServers(t)
	cfg, err := platformfile.Load(s.file)
	if err != nil {
		t.Fatal(err)
	}
	// Give a storage topic a retention limit, which could delete changes before the databases have
	// applied them.
	admin, err := kafka.NewAdmin(kafka.Config{Bootstrap: s.kafka})
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	topic := cfg.Names().StorageTopic("player")
	if _, err := admin.EnsureTopics(t.Context(), []kafka.TopicSpec{{
		Name: topic, Partitions: 2, Replication: 1, Config: map[string]string{"retention.ms": "1000"},
	}}); err != nil {
		t.Fatal(err)
	}
	s.want(t, 0, nil, "platform", "update")
	empty := t.TempDir()
	doctor := func(s servers, dir string) map[string]string {
		t.Helper()
		found := map[string]string{}
		r := s.want(t, 1, nil, "doctor", "--json", "--data-dir", dir)
		for _, f := range decodeJSON[[]struct{ Check, Result, Text, Remedy string }](t, r.out) {
			found[f.Check] += fmt.Sprintf("%s: %s ► %s\n", f.Result, f.Text, f.Remedy)
		}
		return found
	}
	expect := func(found map[string]string, check string, words ...string) {
		t.Helper()
		for _, w := range words {
			if !strings.Contains(found[check], w) {
				t.Errorf("%s lacks %q: %s", check, w, found[check])
			}
		}
	}
	found := doctor(s, empty)
	expect(found, "topic settings", "failed: topic "+topic+" has retention.ms=1000, but needs -1")
	expect(found, "published version", "ok: version 1")
	expect(found, "replication", "warning", "one replica")
	expect(found, "durability", "warning", "power loss", "log.flush.interval.messages=1")
	expect(found, "storage target main", "failed", "table", "► game db migrate")
	expect(found, "processes", `no processor is running ► start "game run --role process"`,
		`storage target main ► start "game run --role storage"`)
	expect(found, "transactions", "ok")
	expect(found, "embedded data", "ok", "none")

	// The file is older, and then newer, than the published version.
	expect(doctor(s.rewrite(t, "partitions: 2", "partitions: 3"), empty), "published version", "warning",
		"from 2 partitions (generation 0001) to 3 (generation 0002)", "game platform update")
	more := s.rewrite(t, "targets: [", `targets: [{name: other, role: secondary, dsn: "postgres://anna:hidden@127.0.0.1:1/b"}, `)
	more = more.rewrite(t, "name: main,", "name: main, role: primary,")
	found = doctor(more, empty)
	expect(found, "published version", "warning", "add storage target other", "game platform update")
	expect(found, "storage target other", "failed", "127.0.0.1:1")
	if strings.Contains(fmt.Sprint(found), "hidden") {
		t.Errorf("a password is shown: %v", found)
	}

	// Pretend that this process is the database of a killed embedded run.
	left := t.TempDir()
	for name, text := range map[string]string{"lock": "", "postgres/data/postmaster.pid": fmt.Sprintf("%d\n", os.Getpid())} {
		at := filepath.Join(left, name)
		if err := os.MkdirAll(filepath.Dir(at), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(at, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	expect(doctor(s, left), "embedded data", "warning", "still running", fmt.Sprint(os.Getpid()))

	// The database belongs to another platform, belongs to another log, or has diverged from this one.
	s.want(t, 0, nil, "db", "migrate")
	expect(doctor(s, empty), "storage target main", "ok: reachable")
	version, err := registry.Current(t.Context(), kafka.Config{Bootstrap: s.kafka}, cfg.Names())
	if err != nil {
		t.Fatal(err)
	}
	conn, err := pgx.Connect(t.Context(), s.postgres)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(t.Context()) }()
	published := version.GetConfig()
	for _, c := range []struct{ platform, log, diverged, want string }{
		{"other", "1", "", "failed: the database belongs to platform other"},
		{published.GetName(), "1", "", "failed: the database was written from log 1,"},
		{published.GetName(), published.GetLogId(), `a report is missing; run "log recover"`,
			"failed: the database has diverged from the log: a report is missing ►"},
	} {
		_, err := conn.Exec(t.Context(),
			`INSERT INTO rkcy_position (platform, environment, log_id, cut_number, diverged) VALUES ($1, $2, $3, 0, $4)
ON CONFLICT (single) DO UPDATE SET platform = EXCLUDED.platform, log_id = EXCLUDED.log_id, diverged = EXCLUDED.diverged`,
			c.platform, published.GetEnvironment(), c.log, c.diverged)
		if err != nil {
			t.Fatal(err)
		}
		expect(doctor(s, empty), "storage target main", c.want, `run "log recover`)
	}

	// A deleted topic of the log cannot be recreated.
	cutTopic := cfg.Names().CutTopic()
	if err := admin.DeleteTopics(t.Context(), []string{cutTopic}); err != nil {
		t.Fatal(err)
	}
	testkit.Eventually(t, "the topic is deleted", func() error {
		topics, err := admin.Topics(t.Context())
		if _, exists := topics[cutTopic]; exists {
			return fmt.Errorf("%s still exists", cutTopic)
		}
		return err
	})
	expect(doctor(s, empty), "topics", "failed: topic "+cutTopic+" does not exist", `► stop all processes and run "game log recover"`)
}
