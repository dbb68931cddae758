package pg

import (
	"context"
	"slices"
	"strconv"
	"testing"
	"testing/fstest"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

func TestTableVersionChangesWheneverOtherProgramsMayHaveInserted(t *testing.T) {
	mappings := []rkcyimpl.Mapping{storagetest.NewKind().Mapping("thing", "thing")}
	target := ready(t, mappings)
	last := ""
	want := func(after string, present, changed bool) {
		t.Helper()
		tableVersions, err := target.TableVersions(t.Context())
		if got := tableVersions["thing"]; err != nil || (got != "") != present || (got != last) != changed {
			t.Errorf("after %s: version %q, previously %q (%v); want present: %v, changed: %v", after, got, last, err, present, changed)
		}
		last = tableVersions["thing"]
	}
	key := pgtable.Quote(mappings[0].KeyColumns()[0].Name)
	insert, rename := "INSERT INTO thing SELECT * FROM thing", "UPDATE thing SET "+key+" = lower("+key+")"
	want("the migration", false, false)
	installGuards(t, target)
	want("installing the guard", true, true)

	tx, err := target.pool.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = tx.Rollback(context.Background()) }()
	if _, err = tx.Exec(t.Context(), setWriterSession, transactionTimeout(t.Context())); err == nil {
		_, err = tx.Exec(t.Context(), insert+"; "+rename)
	}
	if err != nil || tx.Commit(t.Context()) != nil {
		t.Fatal("the storage worker cannot insert:", err)
	}
	want("a storage worker's writes", true, false)

	execute(t, target.cfg.DSN, "SET rkcy.writer = 'on'; DELETE FROM thing")
	want("a delete by hand", true, true)
	execute(t, target.cfg.DSN, "SET rkcy.writer = 'on'; "+insert)
	want("an insert by hand", true, true)
	execute(t, target.cfg.DSN, "SET rkcy.writer = 'on'; "+rename)
	want("an update of keys by hand", true, true)
	execute(t, target.cfg.DSN, "ALTER TABLE thing ALTER "+key+" TYPE text USING upper("+key+")")
	want("a rewrite of the keys", true, true)
	files := migrations(mappings)
	files["00002_data.sql"] = &fstest.MapFile{Data: []byte("-- +goose Up\n" + insert + ";\n")}
	if _, err := pgmigrate.Up(t.Context(), target.cfg.DSN, files, nil); err != nil {
		t.Fatal(err)
	}
	want("an insert by a migration", true, true)
	execute(t, target.cfg.DSN, "ALTER TABLE thing DISABLE TRIGGER USER; ALTER TABLE thing ENABLE TRIGGER USER")
	want("a pause of the guard", true, true)
	execute(t, target.cfg.DSN, "ALTER TABLE thing DISABLE TRIGGER USER")
	want("disabling the guard", false, true)
	installGuards(t, target)
	want("installing the guard again", true, true)
	execute(t, target.cfg.DSN, "CREATE OR REPLACE FUNCTION "+ownGuard+"() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'")
	want("replacing the guard with one that records nothing", false, true)
}

func TestInsertOnlyTableNeedsNoGuardForItsFilter(t *testing.T) {
	m := storagetest.NewKind().Mapping("thing", "thing")
	dsn := ready(t, []rkcyimpl.Mapping{m}).cfg.DSN
	m.Existing, m.InsertOnly = true, true
	target := open(t, Config{DSN: dsn, Mappings: []rkcyimpl.Mapping{m}})
	if tableVersions, err := target.TableVersions(t.Context()); err != nil || tableVersions["thing"] == "" {
		t.Errorf("table versions %v (%v), want one for the table", tableVersions, err)
	}
	if err := target.ScanInstanceKeys(t.Context(), "thing", 0, func([]string) error { return nil }); err != nil {
		t.Error(err)
	}
}

// Until the cutover, the old program changes the rows, so processors must not preload them.
func TestImportedTableIsScannedOnlyWithItsGuard(t *testing.T) {
	m := existing(t, "stock", "id integer key", "amount integer")
	target := withTables(t, devpostgres.Test(t).NewDatabase(t),
		`CREATE TABLE stock (id int PRIMARY KEY, amount int NOT NULL) PARTITION BY HASH (id);
CREATE TABLE stock_0 PARTITION OF stock FOR VALUES WITH (MODULUS 1, REMAINDER 0); INSERT INTO stock VALUES (1, 5);`, m)
	found := 0
	scan := func() error {
		return target.ScanInstanceKeys(t.Context(), m.Concern, 0, func(keys []string) error {
			found += len(keys)
			return nil
		})
	}
	if err := scan(); err == nil || found > 0 {
		t.Errorf("without the guard, the scan has found %d keys (%v)", found, err)
	}
	if err := Grant(t.Context(), target.cfg.DSN, Guards([]rkcyimpl.Mapping{m}, "")); err != nil {
		t.Fatal(err)
	}
	if err := scan(); err != nil || found != 1 {
		t.Errorf("with the guard, the scan has found %d keys (%v), want 1", found, err)
	}
}

func TestKeyScanCanStartWithRecentRows(t *testing.T) {
	const rows = 30_000
	m := existing(t, "stock", "id integer key", "amount integer")
	target := withTables(t, devpostgres.Test(t).NewDatabase(t), `CREATE TABLE stock (id int PRIMARY KEY, amount int NOT NULL);
INSERT INTO stock SELECT n, 0 FROM generate_series(1, `+strconv.Itoa(rows)+`) n;`, m)
	if err := Grant(t.Context(), target.cfg.DSN, Guards([]rkcyimpl.Mapping{m}, "")); err != nil {
		t.Fatal(err)
	}
	var keys []string
	err := target.ScanInstanceKeys(t.Context(), m.Concern, 0, func(more []string) error {
		keys = append(keys, more...)
		return nil
	})
	if distinct := len(slices.Compact(slices.Sorted(slices.Values(keys)))); err != nil || len(keys) != rows || distinct != rows {
		t.Fatalf("%d keys, of which %d are distinct (%v); want %d", len(keys), distinct, err, rows)
	}
	if newest, oldest := slices.Index(keys, strconv.Itoa(rows)), slices.Index(keys, "1"); newest > rows/4 || oldest < rows/2 {
		t.Errorf("the newest row is at position %d, and the oldest at %d", newest, oldest)
	}
	keys = nil
	err = target.ScanInstanceKeys(t.Context(), m.Concern, 16<<20, func(more []string) error {
		keys = append(keys, more...)
		return nil
	})
	if err != nil || keys[0] != "1" {
		t.Errorf("the scan of a small table starts at row %s (%v), want 1", keys[0], err)
	}
}

func TestKeyScansLeaveConnectionsForLoads(t *testing.T) {
	kind := storagetest.NewKind()
	target := readyAt(t, Config{
		DSN: devpostgres.Test(t).NewDatabase(t), Mappings: []rkcyimpl.Mapping{kind.Mapping("thing", "thing")},
		MaxConns: 2, LoadTimeout: time.Minute,
	})
	if err := storagetest.WriteAll(t.Context(), target, batch("thing", storagetest.Put(kind.Thing("a", nil), 1))); err != nil {
		t.Fatal(err)
	}
	loaded := 0
	err := target.ScanInstanceKeys(t.Context(), "thing", 0, func([]string) error {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		if target.ScanInstanceKeys(ctx, "thing", 0, func([]string) error { return nil }) == nil ||
			target.ScanKeys(ctx, 1, 0, time.Hour, func([]int64) {}) == nil {
			t.Error("a second scan has taken the last connection")
		}
		found, err := target.Load(t.Context(), "thing", []string{"a"})
		loaded += len(found)
		return err
	})
	if err != nil || loaded != 1 {
		t.Errorf("%d rows were loaded during the scan (%v), want 1", loaded, err)
	}
}
