package pg

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
)

// logLines is a log destination that delivers each line, unless the channel is full.
type logLines chan string

func (l logLines) Write(p []byte) (int, error) {
	select {
	case l <- string(p):
	default:
	}
	return len(p), nil
}

// startReport runs a statement in a transaction that stays open until end is called. It returns the session's name.
func startReport(t *testing.T, dsn, statement string) (session string, end func()) {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), dsn)
	if err != nil {
		t.Fatal(err)
	}
	end = func() { _ = conn.Close(context.Background()) }
	t.Cleanup(end)
	_, err = conn.Exec(t.Context(), "SET application_name = report; BEGIN ISOLATION LEVEL REPEATABLE READ; "+statement)
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("session %d (", conn.PgConn().PID()), end
}

func TestMigrationYieldsToOtherSessions(t *testing.T) {
	const alone = "-- +goose NO TRANSACTION\n"
	for name, c := range map[string]struct{ migration, check string }{
		"in a transaction": {"-- +goose Up\nCREATE TABLE once ();\nALTER TABLE a ADD m int;\n", "SELECT m FROM a"},
		"without one": {
			alone + "-- +goose Up\nCREATE TABLE once ();\nVACUUM once;\nALTER TABLE a ADD m int;\n", "SELECT m FROM a",
		},
		"index": {alone + "-- +goose Up\nCREATE INDEX CONCURRENTLY by_n ON a (n);\n", "CLUSTER a USING by_n"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dsn := devpostgres.Test(t).NewDatabase(t)
			execute(t, dsn, "CREATE TABLE a (n int)")
			session, end := startReport(t, dsn, "SELECT count(*) FROM a")
			log, done := make(logLines, 10), make(chan error, 1)
			go func() {
				app := fstest.MapFS{"00001_a.sql": file(c.migration)}
				_, err := pgmigrate.Up(t.Context(), dsn, app, slog.New(slog.NewTextHandler(log, nil)))
				done <- err
			}()
			for line := ""; !strings.Contains(line, session) || !strings.Contains(line, "application report"); {
				select {
				case line = <-log:
				case err := <-done:
					t.Fatalf("the migration did not wait: %v", err)
				}
			}
			// Without the timeout, these statements would queue behind the migration until the report ends.
			execute(t, dsn, "SET lock_timeout = '5s'; INSERT INTO a VALUES (1); SELECT FROM a")
			end()
			if err := <-done; err != nil {
				t.Fatal(err)
			}
			execute(t, dsn, c.check)
		})
	}
}

// A build that is interrupted names the session for which it waited. The next attempt replaces the invalid index.
func TestMigrationRebuildsInvalidIndex(t *testing.T) {
	dsn := devpostgres.Test(t).NewDatabase(t)
	execute(t, dsn, `CREATE SCHEMA s; CREATE TABLE s."a b" (n int)`)
	app := fstest.MapFS{"00001_a.sql": file("-- +goose NO TRANSACTION\n-- +goose Up\n" +
		`CREATE INDEX CONCURRENTLY IF NOT EXISTS By_N ON s."a b"(n);`)}
	session, end := startReport(t, dsn, `SELECT FROM s."a b"`)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	log := make(logLines, 10)
	go func() {
		for line := range log {
			if strings.Contains(line, session) {
				cancel()
			}
		}
	}()
	_, err := pgmigrate.Up(ctx, dsn, app, slog.New(slog.NewTextHandler(log, nil)))
	close(log)
	if err == nil || !strings.Contains(err.Error(), "00001_a.sql") || !strings.Contains(err.Error(), session) {
		t.Fatalf("the error does not name the migration and %q: %v", session, err)
	}
	// The cancellation must have arrived before the report ends, or the build would succeed.
	execute(t, dsn, `BEGIN; LOCK s."a b" IN SHARE UPDATE EXCLUSIVE MODE; COMMIT`)
	end()
	const valid = "DO $$ BEGIN ASSERT (SELECT indisvalid FROM pg_index WHERE indexrelid = 's.by_n'::regclass) = %t; END $$"
	execute(t, dsn, fmt.Sprintf(valid, false))
	if _, err := pgmigrate.Up(t.Context(), dsn, app, nil); err != nil {
		t.Fatal(err)
	}
	execute(t, dsn, fmt.Sprintf(valid, true))
}

func TestInstallGuardsYieldsToOtherSessions(t *testing.T) {
	dsn, mappings := devpostgres.Test(t).NewDatabase(t), storagetest.Mappings(storagetest.NewKind())
	if _, err := pgmigrate.Up(t.Context(), dsn, migrations(mappings), nil); err != nil {
		t.Fatal(err)
	}
	session, end := startReport(t, dsn, "DELETE FROM first")
	log, done := make(logLines, 10), make(chan error, 1)
	target := open(t, Config{DSN: dsn, Mappings: mappings, Logger: slog.New(slog.NewTextHandler(log, nil))})
	go func() { done <- InstallGuards(t.Context(), target) }()
	select {
	case line := <-log:
		if !strings.Contains(line, session) {
			t.Errorf("%q is not in %s", session, line)
		}
	case <-time.After(time.Minute):
		t.Error("no session was named")
	}
	execute(t, dsn, "SET lock_timeout = '5s'; DELETE FROM first")
	end()
	if err := <-done; err != nil {
		t.Error(err)
	}
}
