package pg

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/fstest"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/pgbouncer"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// pooledDatabase returns the DSN of a fresh database behind a PgBouncer, which changes the session
// after every transaction if it has several.
func pooledDatabase(t *testing.T, size int, settings ...string) string {
	t.Helper()
	return pgbouncer.Start(t, devpostgres.Test(t).NewDatabase(t), size, append(settings, "server_round_robin = 1")...).DSN()
}

// onBothRoutes runs a test on a direct connection, and through a pooler.
func onBothRoutes(t *testing.T, test func(t *testing.T, dsn string)) {
	t.Run("direct", func(t *testing.T) { test(t, devpostgres.Test(t).NewDatabase(t)) })
	t.Run("pooled", func(t *testing.T) { test(t, pooledDatabase(t, 2)) })
}

// wantCleanSessions requires that nothing was left in the sessions of a pool of the given size.
func wantCleanSessions(t *testing.T, dsn string, size int) {
	t.Helper()
	ctx := context.WithoutCancel(t.Context())
	target, err := Open(Config{DSN: dsn})
	if err != nil {
		t.Fatal(err)
	}
	defer target.Close()
	for range size {
		tx, err := target.pool.Begin(ctx)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = tx.Rollback(ctx) }()
		// PgBouncer itself sets the excluded parameters.
		var left []string
		if err := tx.QueryRow(ctx, `SELECT ARRAY(SELECT statement FROM pg_prepared_statements
UNION ALL SELECT name FROM pg_settings WHERE source = 'session' AND name NOT IN ('application_name', 'client_encoding',
    'DateStyle', 'TimeZone')
UNION ALL SELECT 'advisory lock' FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()
UNION ALL SELECT relname::text FROM pg_class WHERE relnamespace = pg_my_temp_schema()
UNION ALL SELECT name FROM pg_cursors WHERE is_holdable
UNION ALL SELECT 'writer' WHERE current_setting('`+guardSetting+`', true) = 'on')`).Scan(&left); err != nil || len(left) > 0 {
			t.Errorf("a session still has %q (%v)", left, err)
		}
	}
}

func wantError(t *testing.T, err error, code errcode.Code, text string) {
	t.Helper()
	if txn.CodeOf(err) != code || !strings.Contains(err.Error(), text) {
		t.Errorf("got the error %v with code %v, want %v and %q", err, txn.CodeOf(err), code, text)
	}
}

func TestConformanceThroughPooler(t *testing.T) {
	if testing.Short() {
		t.Skip("repeats TestConformance through PgBouncer")
	}
	storagetest.Run(t, func(t *testing.T, mappings []rkcyimpl.Mapping) storagetest.Target {
		dsn := pooledDatabase(t, 3)
		t.Cleanup(func() { wantCleanSessions(t, dsn, 3) })
		target := readyAt(t, Config{DSN: dsn, Mappings: mappings})
		if err := target.CheckSchema(t.Context()); err != nil {
			t.Fatal(err)
		}
		return target
	})
}

func TestOnlyDirectConnectionsPrepareStatements(t *testing.T) {
	direct := devpostgres.Test(t).NewDatabase(t)
	pooled := pgbouncer.Start(t, direct, 2).DSN()
	for _, c := range []struct {
		dsn              string
		pooled, prepares bool
	}{
		{direct + "&default_query_exec_mode=cache_describe", false, false},
		{direct, false, true},
		{pooled, true, false},
		{pooled + "&default_query_exec_mode=describe_exec", true, false},
		{pooled + "&statement_cache_capacity=0&description_cache_capacity=0", true, false},
	} {
		target := open(t, Config{DSN: c.dsn})
		var g errgroup.Group
		for range 20 { // all connections are opened before the first has met the pooler
			g.Go(func() error {
				var prepares bool
				err := target.pool.QueryRow(t.Context(), "SELECT count(*) > $1 FROM pg_prepared_statements", 0).Scan(&prepares)
				if err == nil && prepares != c.prepares {
					t.Errorf("%s prepares statements: %v", pgclient.Redact(c.dsn), prepares)
				}
				return err
			})
		}
		if err := g.Wait(); err != nil {
			t.Errorf("%s: %v", pgclient.Redact(c.dsn), err)
		}
		if got, err := CheckPooler(t.Context(), target); err != nil || got != c.pooled {
			t.Errorf("%s leads to a pooler: %v, %v", pgclient.Redact(c.dsn), got, err)
		}
	}
}

func TestApplicationNameIsNotInherited(t *testing.T) {
	dsn := pooledDatabase(t, 1)
	for _, c := range [][2]string{{"&application_name=other", "other"}, {"", "rocketcycle"}} {
		var got string
		if err := open(t, Config{DSN: dsn + c[0]}).pool.QueryRow(t.Context(), "SHOW application_name").Scan(&got); err != nil ||
			got != c[1] {
			t.Errorf("got %q, %v; want %q", got, err, c[1])
		}
	}
}

func TestPoolerErrorsNameTheRemedy(t *testing.T) {
	t.Parallel()
	direct := devpostgres.Test(t).NewDatabase(t)
	through := func(size int, settings ...string) string {
		return pgbouncer.Start(t, direct, size, settings...).DSN()
	}
	plain, ignoring := through(2), through(2, "ignore_startup_parameters = search_path, options")
	for _, c := range []struct {
		dsn    string
		code   errcode.Code
		remedy string
	}{
		{plain + "&statement_timeout=1000", errcode.Unauthenticated, "ALTER ROLE"},
		{ignoring + "&search_path=shop", errcode.Unauthenticated, "ALTER ROLE"},
		{ignoring + "&options=-c%20lock_timeout%3D1000", errcode.Unauthenticated, `lock_timeout is "0" instead of "1s"`},
		{plain + "&password=wrong", errcode.Unauthenticated, "auth_file"},
		{through(2, "pool_mode = statement"), errcode.Unavailable, "pool_mode = transaction"},
		{through(2, "max_client_conn = 1"), errcode.Unavailable, "raise max_client_conn"},
		{through(1, "query_wait_timeout = 1"), errcode.Unavailable, "default_pool_size"},
		{through(1), errcode.FailedPrecondition, "at least 2"},
	} {
		applied, err := pgmigrate.Up(t.Context(), c.dsn, nil, nil)
		wantError(t, err, c.code, c.remedy)
		if len(applied) > 0 {
			t.Fatalf("%q were applied", applied)
		}
	}
	_, err := CheckPooler(t.Context(), open(t, Config{DSN: through(1)}))
	wantError(t, err, errcode.FailedPrecondition, "at least 2")
	// The pooler passes these parameters on, or they have the value already.
	if err := open(t, Config{DSN: ignoring + "&timezone=asia/tokyo&application_name=a&options=--lock-timeout%3D0s"}).
		Ping(t.Context()); err != nil {
		t.Error(err)
	}
}

func TestConcurrentMigrateThroughPooler(t *testing.T) {
	direct := devpostgres.Test(t).NewDatabase(t)
	// With this default, the lock's transaction would keep a snapshot and block the index.
	execute(t, direct, "DO $$ BEGIN EXECUTE format('ALTER DATABASE %I SET default_transaction_isolation = serializable', "+
		"current_database()); END $$")
	dsn := pgbouncer.Start(t, direct, 2).DSN()
	app := fstest.MapFS{
		"00001_a.sql": file("-- +goose Up\nSET LOCAL lock_timeout = '1min';\nCREATE TABLE a (n int);\n" +
			"-- +goose Down\nSET lock_timeout = '1s';\n"),
		"00002_b.sql": file("-- +goose NO TRANSACTION\n-- +goose Up\nCREATE INDEX CONCURRENTLY by_n ON a (n);\n"),
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	want, err := pgmigrate.Pending(ctx, dsn, app)
	if err != nil {
		t.Fatal(err)
	}
	ran := make([][]string, 6)
	var g errgroup.Group
	for i := range ran {
		g.Go(func() (err error) {
			ran[i], err = pgmigrate.Up(ctx, dsn, app, nil)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		t.Fatal(err)
	}
	if got := slices.Concat(ran...); !slices.Equal(got, want) {
		t.Errorf("ran %q, want %q", got, want)
	}

	app["00003_c.sql"] = file("-- +goose Up\nCREATE TABLE c (n int);\n")
	app["00004_d.sql"] = file("-- +goose Up\nSET lock_timeout = '1min';\nCREATE TABLE d (n int);\n")
	_, err = pgmigrate.Up(ctx, dsn, app, nil)
	wantError(t, err, errcode.FailedPrecondition, "00004_d.sql")
	wantCleanSessions(t, dsn, 2)
	if applied, err := pgmigrate.Up(ctx, direct, app, nil); err != nil || len(applied) != 2 {
		t.Errorf("a direct connection applied %q, %v; want both migrations", applied, err)
	}
}

func TestMigrateStopsWhenLockIsLost(t *testing.T) {
	t.Parallel()
	app := fstest.MapFS{"00001_a.sql": file(`-- +goose Up
SELECT pg_terminate_backend(pid) FROM pg_locks JOIN pg_database d ON d.oid = database
    WHERE locktype = 'advisory' AND datname = current_database();
SELECT pg_sleep(60);
`)}
	onBothRoutes(t, func(t *testing.T, dsn string) {
		_, err := pgmigrate.Up(t.Context(), dsn, app, nil)
		wantError(t, err, errcode.Unavailable, "run the migrations again")
	})
}

func TestSessionIsReadOnly(t *testing.T) {
	onBothRoutes(t, func(t *testing.T, dsn string) {
		exec := func(write bool, sql string) ([]Result, error) {
			s, err := OpenSession(t.Context(), dsn, write)
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = s.Close(t.Context()) }()
			return s.Exec(t.Context(), sql, 10)
		}
		if _, err := exec(true, "CREATE TABLE a (n int); INSERT INTO a VALUES (1)"); err != nil {
			t.Fatal(err)
		}
		for _, sql := range []string{
			"DELETE FROM a", "BEGIN; SELECT 1; COMMIT; DELETE FROM a", "ROLLBACK; DELETE FROM a",
			"COMMIT AND CHAIN; DELETE FROM a",
		} {
			_, err := exec(false, sql)
			wantError(t, err, errcode.FailedPrecondition, "read-only")
		}
		got, err := exec(false, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT n, ';' FROM a; COMMIT; SELECT n FROM a WHERE false")
		if err != nil || len(got) != 4 || got[1].Done != "SELECT 1" || *got[1].Rows[0][1] != ";" || len(got[3].Columns) != 1 {
			t.Errorf("got %v, %v", got, err)
		}
	})
}

func TestSessionLeavesPoolerUnchanged(t *testing.T) {
	dsn := pooledDatabase(t, 2)
	for _, write := range []bool{false, true} {
		s, err := OpenSession(t.Context(), dsn, write)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = s.Close(t.Context()) }()
		_, err = s.Exec(t.Context(), "SET search_path = shop; COMMIT", 1)
		wantError(t, err, errcode.FailedPrecondition, "SET LOCAL")
		if got, err := s.Exec(t.Context(), "SET LOCAL search_path = shop; SHOW search_path", 1); err != nil ||
			*got[1].Rows[0][0] != "shop" {
			t.Errorf("got %v, %v", got, err)
		}
	}
	wantCleanSessions(t, dsn, 2)
}

// A pooler's idle sessions are no clients. A client that queries once a second is one, although the
// pooler would give it the same session as the observer.
func TestOtherClientsThroughPooler(t *testing.T) {
	t.Parallel()
	dsn := pgbouncer.Start(t, devpostgres.Test(t).NewDatabase(t), 2).DSN()
	observer, client := readyAt(t, Config{DSN: dsn}), open(t, Config{DSN: dsn})
	if n, err := observer.OtherClients(t.Context()); n != 0 || err != nil {
		t.Errorf("without a client: got %d, %v", n, err)
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	wg.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(time.Second) {
			_, _ = client.Position(t.Context())
		}
	})
	for range 3 {
		if n, err := observer.OtherClients(t.Context()); n != 1 || err != nil {
			t.Errorf("with a client: got %d, %v", n, err)
		}
	}
}
