package pg

import (
	"fmt"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/storage/pgdump"
	"github.com/rocketcycle/rocketcycle/internal/testkit/pgbouncer"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// hostileDatabase returns the DSN of a fresh database in which the settings that can affect results have unusual
// values. Its search path has only the schema app.
func hostileDatabase(t *testing.T) string {
	t.Helper()
	dsn := devpostgres.Test(t).NewDatabase(t)
	script := "CREATE SCHEMA app; CREATE EXTENSION citext SCHEMA public; DO $$ BEGIN "
	for _, setting := range []string{
		"extra_float_digits = -3", "DateStyle = 'SQL, DMY'", "TimeZone = 'Asia/Kolkata'", "IntervalStyle = sql_standard",
		"bytea_output = escape",
		"client_encoding = LATIN1", "backslash_quote = off", "array_nulls = off", "quote_all_identifiers = on",
		"transform_null_equals = on", "default_transaction_isolation = serializable", "gin_fuzzy_search_limit = 1", "search_path = app",
	} {
		script += fmt.Sprintf("EXECUTE format('ALTER DATABASE %%I SET %s', current_database()); ", strings.ReplaceAll(setting, "'", "''"))
	}
	// PostgreSQL 19 no longer allows this setting.
	script += "IF " + pgdump.MajorVersion +
		" < 19 THEN EXECUTE format('ALTER DATABASE %I SET standard_conforming_strings = off', current_database()); END IF; "
	execute(t, dsn, script+"END $$")
	return dsn
}

// underHostileSettings runs a test on a direct connection, and through a pooler. fresh returns the DSN of a new database.
func underHostileSettings(t *testing.T, test func(t *testing.T, fresh func(*testing.T) string)) {
	t.Run("direct", func(t *testing.T) { test(t, hostileDatabase) })
	t.Run("pooled", func(t *testing.T) {
		test(t, func(t *testing.T) string {
			return pgbouncer.Start(t, hostileDatabase(t), 3, "server_round_robin = 1").DSN()
		})
	})
}

func TestConformanceUnderHostileSettings(t *testing.T) {
	if testing.Short() {
		t.Skip("creates a database for each case")
	}
	underHostileSettings(t, func(t *testing.T, fresh func(*testing.T) string) {
		storagetest.Run(t, func(t *testing.T, mappings []rkcyimpl.Mapping) storagetest.Target {
			return readyAt(t, Config{DSN: fresh(t), Mappings: mappings})
		})
	})
}

func TestValuesUnderHostileSettings(t *testing.T) {
	underHostileSettings(t, func(t *testing.T, fresh func(*testing.T) string) {
		m := existing(t, "sample", "day date key", "name text", "tags text[]", "id uuid", "nick public.citext")
		target := withTables(t, fresh(t), "CREATE TABLE sample (day date PRIMARY KEY, name text NOT NULL, "+
			"tags text[] NOT NULL, id uuid NOT NULL, nick public.citext NOT NULL)", m)
		if err := target.CheckSchema(t.Context()); err != nil {
			t.Error(err)
		}
		const id = "00000000-0000-0000-0000-000000000001"
		writeChanges(t, target, put(t, m, created, "2026-01-02", "ä€", "{a,NULL}", id, ""))
		wantTable(t, target, "SELECT length(name), tags[2] IS NULL FROM sample", "(2,t)")
		wantTable(t, target, fmt.Sprintf("SELECT length(%s), length(%s::bytea)",
			literal("text", `a\b'`), literal("bytea", []byte{0, 1})), "(4,2)")
		// Defaults and triggers see the time zone of the application's other programs.
		wantTable(t, target, "SELECT current_setting('TimeZone')", "(Asia/Kolkata)")
	})
}
