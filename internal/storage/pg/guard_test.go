package pg

import (
	"strings"
	"testing"
	"testing/fstest"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

func wantUnguarded(t *testing.T, target *Target, want int) {
	t.Helper()
	if got, err := Unguarded(t.Context(), target); err != nil || len(got) != want {
		t.Fatalf("the unguarded tables are %v, want %d (%v)", got, want, err)
	}
}

func installGuards(t *testing.T, target *Target) {
	t.Helper()
	if err := InstallGuards(t.Context(), target); err != nil {
		t.Fatal(err)
	}
	wantUnguarded(t, target, 0)
}

// wantGuarded runs a statement, and checks whether the guard rejects it.
func wantGuarded(t *testing.T, target *Target, sql string, want bool) {
	t.Helper()
	_, err := target.pool.Exec(t.Context(), sql)
	if got := err != nil && strings.Contains(err.Error(), "is reserved for the Concern"); got != want || !want && err != nil {
		t.Errorf("%s: error %v, want a rejection by the guard: %v", sql, err, want)
	}
}

// The platform's own writes pass the guards.
func TestConformanceWithGuards(t *testing.T) {
	storagetest.Run(t, func(t *testing.T, mappings []rkcyimpl.Mapping) storagetest.Target {
		target := ready(t, mappings)
		installGuards(t, target)
		return target
	})
}

func TestGuardRejectsOtherPrograms(t *testing.T) {
	mappings := storagetest.Mappings(storagetest.NewKind())
	target := ready(t, mappings)
	wantUnguarded(t, target, 4)
	installGuards(t, target)
	for _, table := range []string{"first", "spare"} {
		for _, sql := range []string{"DELETE FROM " + table, "TRUNCATE " + table, "INSERT INTO " + table + " SELECT * FROM " + table} {
			wantGuarded(t, target, "SET LOCAL rkcy.writer = 'on'; "+sql, false)
			wantGuarded(t, target, sql, true)
		}
	}
	wantGuarded(t, target, "UPDATE first SET rkcy_version = 1", true)
	wantGuarded(t, target, "SET LOCAL application_name = '"+pgmigrate.Client+"'; DELETE FROM first", true) // no migration is running
	if err := target.Empty(t.Context()); err != nil {
		t.Error(err)
	}

	execute(t, target.cfg.DSN, "ALTER TABLE first DISABLE TRIGGER USER")
	wantUnguarded(t, target, 1)
	installGuards(t, target)
	wantGuarded(t, target, "DELETE FROM first", true)

	files := migrations(mappings)
	// Processors and standbys hold the rows in memory, so a migration must not change them by accident.
	for _, sql := range []string{"UPDATE first SET flag = true;", "DELETE FROM spare;", "TRUNCATE first;"} {
		files["00002_data.sql"] = &fstest.MapFile{Data: []byte("-- +goose Up\n" + sql)}
		if _, err := pgmigrate.Up(t.Context(), target.cfg.DSN, files, nil); err == nil || !strings.Contains(err.Error(), "use a job") {
			t.Errorf("a migration with %q: %v, want a refusal that names the remedy", sql, err)
		}
	}
	files["00002_data.sql"] = &fstest.MapFile{Data: []byte(`-- +goose Up
SET LOCAL rkcy.writer = 'on';
UPDATE first SET flag = true;
ALTER TABLE first ALTER "order" TYPE bigint, DROP big;`)}
	files["00003_more.sql"] = &fstest.MapFile{
		Data: []byte("-- +goose NO TRANSACTION\n-- +goose Up\nINSERT INTO spare SELECT * FROM spare;\n"),
	}
	if applied, err := pgmigrate.Up(t.Context(), target.cfg.DSN, files, nil); err != nil || len(applied) != 2 {
		t.Errorf("applied %v, want both migrations (%v)", applied, err)
	}
}

func TestGuardCoversPartitions(t *testing.T) {
	target := ready(t, []rkcyimpl.Mapping{storagetest.NewKind().Mapping("thing", "thing")})
	key := pgtable.Quote(target.cfg.Mappings[0].KeyColumns()[0].Name)
	execute(t, target.cfg.DSN, `ALTER TABLE thing RENAME TO old; CREATE TABLE thing (LIKE old INCLUDING ALL) PARTITION BY LIST (`+key+`);
CREATE TABLE early PARTITION OF thing FOR VALUES IN ('b')`)
	installGuards(t, target)
	wantGuarded(t, target, "TRUNCATE early", true)
	execute(t, target.cfg.DSN, "CREATE TABLE late PARTITION OF thing DEFAULT")
	if err := storagetest.WriteAll(t.Context(), target,
		batch("thing", storagetest.Put(storagetest.NewKind().Thing("a", nil), 1))); err != nil {
		t.Fatal(err)
	}
	wantGuarded(t, target, "DELETE FROM late", true)
	wantUnguarded(t, target, 1)
	installGuards(t, target)
	wantGuarded(t, target, "TRUNCATE late", true)
}

func TestRowsWithoutAnotherCopyAreGuarded(t *testing.T) {
	target := ready(t, nil)
	for table, column := range map[string]string{scheduledTable: "txn", pendingTable: "visit", pgtable.RejectedTable: "change"} {
		for _, sql := range []string{"DELETE FROM " + table, "TRUNCATE " + table, "UPDATE " + table + " SET " + column + " = ''"} {
			if _, err := target.pool.Exec(t.Context(), sql); !pgclient.HasCode(err, pgclient.InsufficientPrivilege) {
				t.Errorf("%s: %v, want a refusal", sql, err)
			}
			execute(t, target.cfg.DSN, "SET LOCAL rkcy.writer = 'on'; "+sql)
		}
	}
}
