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

// A deep status finds and explains each misconfiguration on its own.
func TestDeepStatusReportsMisconfigurations(t *testing.T) {
	t.Parallel()
	s := newServers(t)
	cfg, err := platformfile.Load(s.file)
	if err != nil {
		t.Fatal(err)
	}
	// Give a storage topic a retention limit, which could delete changes before the databases have
	// applied them, and do not sync it.
	admin, err := kafka.NewAdmin(kafka.Config{Bootstrap: s.kafka})
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	topic := cfg.Names().StorageTopic("player")
	if _, err := admin.EnsureTopics(t.Context(), []kafka.TopicSpec{{
		Name: topic, Partitions: 2, Replication: 1, Config: map[string]string{"retention.ms": "1000", "flush.messages": "1000"},
	}}); err != nil {
		t.Fatal(err)
	}
	s.want(t, 0, nil, "platform", "update")
	status := func(s servers) map[string]string {
		t.Helper()
		found := map[string]string{}
		type entry struct{ Reason, Severity, Cause, Remedy string }
		for _, p := range decodeJSON[struct{ Problems []entry }](t, s.want(t, 1, nil, "status", "--deep", "--json").out).Problems {
			found[p.Reason] += fmt.Sprintf("%s: %s ► %s\n", p.Severity, p.Cause, p.Remedy)
		}
		return found
	}
	expect := func(found map[string]string, check string, words ...string) {
		t.Helper()
		for _, w := range words {
			if !strings.Contains(found[check], w) {
				t.Errorf("%s lacks %q: %v", check, w, found)
			}
		}
	}
	found := status(s)
	expect(found, "topic_settings", "critical: topic "+topic+" does not have the published", "retention.ms")
	expect(found, "not_durable", "error: a power loss", "not synced to disk: "+topic+" ►")
	expect(found, "one_broker", "backups")
	expect(found, "database_unavailable", "does not exist", "db migrate")
	expect(found, "no_processor", `no processor is running ► start "game run --role process"`)
	expect(found, "no_storage_worker", `storage target main ► start "game run --role storage"`)
	if text := found["no_storage_worker"]; strings.Count(text, "storage target main") != 1 {
		t.Errorf("one missing worker is reported as %q", text)
	}

	// The file is older, and then newer, than the published version.
	expect(status(s.rewrite(t, "partitions: 2", "partitions: 3")), "unpublished",
		"from 2 partitions (generation 0001) to 3 (generation 0002)", "game platform update")
	more := s.rewrite(t, "targets: [", `targets: [{name: other, role: secondary, dsn: "postgres://anna:hidden@127.0.0.1:1/b"}, `)
	more = more.rewrite(t, "name: main,", "name: main, role: primary,")
	found = status(more)
	expect(found, "unpublished", "add storage target other", "game platform update")
	expect(found, "database_unavailable", "target other", "127.0.0.1:1")
	if strings.Contains(fmt.Sprint(found), "hidden") {
		t.Errorf("a password is shown: %v", found)
	}

	// The database belongs to another platform, belongs to another log, or has diverged from this one.
	s.want(t, 0, nil, "db", "migrate")
	if found := status(s); found["database_unavailable"]+found["schema"]+found["unpublished"]+found["platform_file"] != "" {
		t.Errorf("after the migration: %v", found)
	}
	version, err := registry.Current(t.Context(), kafka.Config{Bootstrap: s.kafka}, cfg.Names())
	if err != nil {
		t.Fatal(err)
	}
	conn, err := pgx.Connect(t.Context(), s.postgres)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(t.Context()) }()
	if _, err := conn.Exec(t.Context(), "ALTER TABLE player RENAME username TO old"); err != nil {
		t.Fatal(err)
	}
	expect(status(s), "schema", "username")
	published := version.GetConfig()
	for _, c := range []struct{ platform, log, diverged, want string }{
		{"other", "1", "", "the database belongs to platform other"},
		{published.GetName(), "1", "", "the database was written from log 1,"},
		{published.GetName(), published.GetLogId(), `a report is missing; run "log recover"`,
			"the database has diverged from the log: a report is missing ►"},
	} {
		_, err := conn.Exec(t.Context(),
			`INSERT INTO rkcy_position (platform, environment, log_id, cut_number, diverged) VALUES ($1, $2, $3, 0, $4)
ON CONFLICT (single) DO UPDATE SET platform = EXCLUDED.platform, log_id = EXCLUDED.log_id, diverged = EXCLUDED.diverged`,
			c.platform, published.GetEnvironment(), c.log, c.diverged)
		if err != nil {
			t.Fatal(err)
		}
		expect(status(s), "database_mismatch", c.want, `run "log recover`)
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
	expect(status(s), "topic_unavailable", "topic "+cutTopic+" does not exist", `► stop all processes and run "game log recover"`)
}
