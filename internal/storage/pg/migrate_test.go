package pg

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
)

func file(text string) *fstest.MapFile { return &fstest.MapFile{Data: []byte(text)} }

func TestMigrate(t *testing.T) {
	dsn := devpostgres.Test(t).NewDatabase(t)
	app := fstest.MapFS{
		"00001_a.sql": file("-- +goose Up\nCREATE TABLE a (n int);\n"),
		"00002_b.sql": file("-- +goose Up\nCREATE TABLE b (n int);\nCREATE TABLE c (n int);\n"),
		"README.md":   file("not a migration"),
	}
	all := []string{
		"00001_applied_offset.sql", "00002_rejected.sql", "00003_instance.sql", "00004_inserted.sql", "00005_outcome.sql",
		"00006_position.sql", "00007_pending.sql", "00008_platform.sql", "00009_model.sql", "00010_scheduled.sql",
		"00011_state_guard.sql", "00001_a.sql", "00002_b.sql",
	}
	check := func(what string, want []string, do func() ([]string, error)) {
		t.Helper()
		if got, err := do(); err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: got %q, %v; want %q", what, got, err, want)
		}
	}
	pending := func() ([]string, error) { return pgmigrate.Pending(t.Context(), dsn, app) }
	migrate := func() ([]string, error) { return pgmigrate.Up(t.Context(), dsn, app, nil) }
	check("pending", all, pending)
	check("pending again: looking changes nothing", all, pending)
	check("migrate", all, migrate)
	check("pending after", nil, pending)
	check("migrate again", nil, migrate)
	app["00003_d.sql"] = file("-- +goose Up\nCREATE TABLE d (n int);\n")
	check("one more is pending", []string{"00003_d.sql"}, pending)
	check("one more", []string{"00003_d.sql"}, migrate)
	// A failed migration is named and rolled back. Earlier migrations stay applied.
	app["00004_e.sql"] = file("-- +goose Up\nCREATE TABLE e (n int);\n")
	app["00005_f.sql"] = file("-- +goose Up\nCREATE TABLE f (n int);\nCREATE TABEL g (n int);\n")
	applied, err := migrate()
	if err == nil || !strings.Contains(err.Error(), "00005_f.sql") || !slices.Equal(applied, []string{"00004_e.sql"}) {
		t.Errorf("got %q, %v", applied, err)
	}
	check("the one that failed", []string{"00005_f.sql"}, pending)
	app["00005_f.sql"] = file("-- +goose Up\nCREATE TABLE f (n int);\n")
	check("repaired", []string{"00005_f.sql"}, migrate)
	// The application has no migrations.
	for _, none := range []fs.FS{nil, fstest.MapFS{}} {
		check("none", nil, func() ([]string, error) { return pgmigrate.Up(t.Context(), dsn, none, nil) })
		check("none", nil, func() ([]string, error) { return pgmigrate.Pending(t.Context(), dsn, none) })
	}
}

func TestMigrationIsIdentifiedByItsStatements(t *testing.T) {
	ctx, dsn := t.Context(), devpostgres.Test(t).NewDatabase(t)
	first := file("-- +goose Up\nCREATE TABLE a (n int);\n")
	branch := func(name, sql string) fstest.MapFS {
		return fstest.MapFS{"00001_a.sql": first, name: file("-- +goose Up\n" + sql)}
	}
	if _, err := pgmigrate.Up(ctx, dsn, branch("00002_dev.sql", "ALTER TABLE a ADD s text DEFAULT 'x y';"), nil); err != nil {
		t.Fatal(err)
	}
	other := branch("00002_dev.sql", "ALTER TABLE a ADD t text;")
	other["00003_b.sql"] = file("-- +goose Up\nCREATE TABLE b (n int);\n")
	for name, c := range map[string]struct {
		files          fs.FS
		migrate, draft error
	}{
		"renamed and reformatted": {files: branch("00002_s.sql",
			"-- Why.\r\nALTER TABLE a\r\n  ADD s text DEFAULT 'x y';\n-- +goose Down\nALTER TABLE a DROP s;")},
		"saved on Windows": {files: fstest.MapFS{
			"00001_a.sql":    file("\uFEFF-- +goose Up\r\nCREATE TABLE a (n int);\r\n"),
			"00002_dev.sql":  file("\uFEFF-- +goose Up\r\nALTER TABLE a ADD s text DEFAULT 'x y';\r\n"),
			".#00003_x.sql":  file("an editor's lock"),
			"00002_dev.sql~": file("an editor's backup"),
		}},
		"without the first": {
			fstest.MapFS{"00002_dev.sql": file("-- +goose Up\nALTER TABLE a ADD s text DEFAULT 'x y';")},
			pgmigrate.ErrDiverged, pgmigrate.ErrDiverged,
		},
		"another branch": {other, pgmigrate.ErrDiverged, pgmigrate.ErrDiverged},
		"another literal": {
			branch("00002_dev.sql", "ALTER TABLE a ADD s text DEFAULT 'x  y';"), pgmigrate.ErrDiverged, pgmigrate.ErrDiverged,
		},
		"rolled back": {fstest.MapFS{"00001_a.sql": first}, nil, pgmigrate.ErrDiverged},
		"no files":    {fstest.MapFS{}, nil, pgmigrate.ErrDiverged},
	} {
		if applied, err := pgmigrate.Up(ctx, dsn, c.files, nil); !errors.Is(err, c.migrate) || len(applied) > 0 {
			t.Errorf("%s: Migrate returned %q, %v; want %v", name, applied, err, c.migrate)
		}
		if _, err := pgmigrate.Pending(ctx, dsn, c.files); !errors.Is(err, c.migrate) {
			t.Errorf("%s: Pending returned %v, want %v", name, err, c.migrate)
		}
		if err := pgmigrate.CheckDraftable(ctx, dsn, c.files); !errors.Is(err, c.draft) {
			t.Errorf("%s: CheckDraftable returned %v, want %v", name, err, c.draft)
		}
	}
}

// declare adds the line that the error of a database asks for to a migration.
func declare(t *testing.T, dsn string, files fstest.MapFS, name string) {
	t.Helper()
	_, err := pgmigrate.Up(t.Context(), dsn, files, nil)
	if !errors.Is(err, pgmigrate.ErrDiverged) {
		t.Fatalf("got %v, want a refusal of %s", err, name)
	}
	_, line, found := strings.Cut(err.Error(), "add this line to the file: ")
	if !found {
		t.Fatalf("the error offers no line: %v", err)
	}
	files[name] = file(line + "\n" + string(files[name].Data))
}

func TestSquashedMigrationReplacesOnlyItsParts(t *testing.T) {
	up := func(sql string) *fstest.MapFile { return file("-- +goose Up\n" + sql + "\n") }
	first, second := up("CREATE TABLE a (n int);"), up("ALTER TABLE a ADD x int;")
	separate := fstest.MapFS{
		"00001_a.sql": first, "00002_dev.sql": second,
		"00003_dev.sql": up("ALTER TABLE a ADD y int;"), "00004_dev.sql": up("ALTER TABLE a DROP x;"),
	}
	having := func(files fstest.MapFS) string {
		t.Helper()
		dsn := devpostgres.Test(t).NewDatabase(t)
		if _, err := pgmigrate.Up(t.Context(), dsn, files, nil); err != nil {
			t.Fatal(err)
		}
		return dsn
	}
	accepts := func(what, dsn string, files fstest.MapFS, want ...string) {
		t.Helper()
		applied, err := pgmigrate.Up(t.Context(), dsn, files, nil)
		if err := errors.Join(err, pgmigrate.CheckDraftable(t.Context(), dsn, files)); err != nil || !slices.Equal(applied, want) {
			t.Errorf("%s: applied %q, %v; want %q", what, applied, err, want)
		}
	}
	refuses := func(what, dsn string, files fstest.MapFS, want string) {
		t.Helper()
		applied, err := pgmigrate.Up(t.Context(), dsn, files, nil)
		if !errors.Is(err, pgmigrate.ErrDiverged) || !strings.Contains(err.Error(), want) || len(applied) > 0 {
			t.Errorf("%s: applied %q, %v; want a refusal with %q", what, applied, err, want)
		}
	}
	mine, sum := having(separate), up("ALTER TABLE a ADD y int;")
	// A line that let these pass would make a database that has only 00002_dev.sql skip the other parts.
	refuses("the first number", mine, fstest.MapFS{"00001_a.sql": first, "00002_y.sql": sum}, "which this program lacks")
	refuses("a part that is merely missing", mine,
		fstest.MapFS{"00001_a.sql": first, "00002_dev.sql": second, "00004_dev.sql": separate["00004_dev.sql"]}, "which this program lacks")
	squashed := fstest.MapFS{"00001_a.sql": first, "00004_y.sql": sum}
	declare(t, mine, squashed, "00004_y.sql")
	accepts("the author's database", mine, squashed)
	accepts("the previous release", mine, separate)
	accepts("a colleague's database", having(separate), squashed)
	production := having(fstest.MapFS{"00001_a.sql": first})
	accepts("a database without any part", production, squashed, "00004_y.sql")
	refuses("a database with one part", having(fstest.MapFS{"00001_a.sql": first, "00002_dev.sql": second}), squashed, "separate files")
	branch := maps.Clone(separate)
	branch["00003_dev.sql"] = up("ALTER TABLE a ADD z int;")
	refuses("another branch", having(branch), squashed, "00002_dev.sql, 00003_dev.sql, 00004_dev.sql")
	edited := maps.Clone(squashed)
	edited["00004_y.sql"] = file(string(squashed["00004_y.sql"].Data) + "ALTER TABLE a ADD CHECK (y > 0);\n")
	refuses("a later edit", mine, edited, "are not those that were applied")
	refuses("a number that is skipped", production, separate, "give it a number after the last one")

	// The history goes on, and can be squashed again, with a line for each of its variants.
	squashed["00005_dev.sql"] = up("ALTER TABLE a ADD z int;")
	again := fstest.MapFS{"00005_all.sql": up("CREATE TABLE a (n int, y int, z int);")}
	for _, dsn := range []string{mine, production} {
		accepts("the next migration", dsn, squashed, "00005_dev.sql")
		declare(t, dsn, again, "00005_all.sql")
	}
	accepts("squashed twice", mine, again)
	accepts("squashed twice", production, again)
}

func TestMisnamedMigrationIsNotSkipped(t *testing.T) {
	for _, name := range []string{"00002-b.sql", "00002b_c.sql", "00002.sql", "00000_b.sql"} {
		if _, err := pgmigrate.Numbers(fstest.MapFS{name: file("")}); err == nil || !strings.Contains(err.Error(), name) {
			t.Errorf("%s: got %v, want a refusal", name, err)
		}
	}
}

func TestMigrationWithByteOrderMarkRuns(t *testing.T) {
	files := fstest.MapFS{"00001_a.sql": file("\uFEFF-- +goose Up\r\nCREATE TABLE a (s text DEFAULT 'x\r\ny');\r\n")}
	dsn := devpostgres.Test(t).NewDatabase(t)
	if _, err := pgmigrate.Up(t.Context(), dsn, files, nil); err != nil {
		t.Fatal(err)
	}
	files["00001_a.sql"] = file("-- +goose Up\nCREATE TABLE a (s text DEFAULT 'x\ny');\n")
	if err := pgmigrate.CheckDraftable(t.Context(), dsn, files); err != nil {
		t.Errorf("the same file with LF: %v", err)
	}
}

// Databases store the checksums. If a change of the tokenizer altered them, every applied migration would be refused.
func TestMigrationChecksumNeverChanges(t *testing.T) {
	const text = `ALTER TABLE "a b" ADD s text DEFAULT 'x -- y''s'; /* a /* b */ */ DO $f$ BEGIN END $f$;
UPDATE a SET n_1 = -12.5e3::int, s = E'\'é' || s WHERE a.n_1 >= 10; -- why`
	if got, want := pgmigrate.Checksum(text), "745bc46d19e141d15c47cab78c1664b3db7babcdfd53447cd3a1574a83adc529"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestConcurrentMigrate(t *testing.T) {
	dsn := devpostgres.Test(t).NewDatabase(t)
	app := fstest.MapFS{
		"00001_a.sql": file("-- +goose Up\nCREATE TABLE a (n int);\n"),
		// This migration waits for every transaction in progress.
		"00002_b.sql": file("-- +goose NO TRANSACTION\n-- +goose Up\nCREATE INDEX CONCURRENTLY by_n ON a (n);\n"),
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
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
	if got := slices.Concat(ran...); len(got) != 13 {
		t.Errorf("ran %q, want each of the 13 migrations once", ran)
	}
}

func TestMigrateLockWaitHonorsDeadline(t *testing.T) {
	dsn := devpostgres.Test(t).NewDatabase(t)
	holder := open(t, Config{DSN: dsn})
	conn, err := holder.pool.Acquire(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Release()
	if _, err := conn.Exec(t.Context(), "SELECT pg_advisory_lock("+pgmigrate.Lock+")"); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if _, err := pgmigrate.Up(ctx, dsn, nil, nil); err == nil {
		t.Error("migrations ran beside others")
	}
}

func TestSchema(t *testing.T) {
	const want = `CREATE TABLE "user" (
    id           text             PRIMARY KEY COLLATE "C",
    "user"       text             NOT NULL COLLATE "C",
    flag         boolean          NOT NULL,
    "order"      integer          NOT NULL,
    big          bigint           NOT NULL,
    unsigned     bigint           NOT NULL,
    huge         text             NOT NULL COLLATE "C",
    real         real             NOT NULL,
    double       double precision NOT NULL,
    raw          bytea            NOT NULL,
    color        integer          NOT NULL,
    part         jsonb,
    words        jsonb            NOT NULL,
    parts        jsonb            NOT NULL,
    maybe_text   text             COLLATE "C",
    maybe_flag   boolean,
    maybe_int    integer,
    maybe_big    bigint,
    maybe_real   real,
    maybe_double double precision,
    maybe_raw    bytea,
    "left"       text             COLLATE "C",
    "right"      jsonb,
    rkcy_version bigint           NOT NULL,
    rkcy_time    timestamptz      NOT NULL
) WITH (fillfactor = 85);
CREATE INDEX ON "user" USING hash ("user");
CREATE INDEX ON "user" USING btree (big);
CREATE INDEX ON "user" USING hash (raw);
CREATE INDEX ON "user" USING gin (part jsonb_path_ops);
`
	if got := Schema(storagetest.NewKind().Mapping("second", "user")); got != want {
		t.Errorf("got:\n%s", got)
	}
}

func TestCheckSchema(t *testing.T) {
	k := storagetest.NewKind()
	mappings := append(storagetest.Mappings(k), k.Mapping("third", "third"))
	dsn := devpostgres.Test(t).NewDatabase(t)
	target := open(t, Config{DSN: dsn, Mappings: mappings})
	err := target.CheckSchema(t.Context())
	for _, want := range []string{
		"rkcy_applied_offset is missing", "table first of first is missing", `table "user" of second is missing`, pgclient.MigrateHint,
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q is not in: %v", want, err)
		}
	}
	if _, err := pgmigrate.Up(t.Context(), dsn, migrations(mappings), nil); err != nil {
		t.Fatal(err)
	}
	if err := target.CheckSchema(t.Context()); err != nil {
		t.Fatal(err)
	}
	// Harmless differences are accepted.
	execute(t, dsn, `ALTER TABLE third ALTER COLUMN "order" TYPE bigint, ALTER COLUMN "user" TYPE varchar, ADD note text,
		ADD counter int NOT NULL DEFAULT 1, ADD doubled bigint NOT NULL GENERATED ALWAYS AS (big * 2) STORED`)
	if err := target.CheckSchema(t.Context()); err != nil {
		t.Error(err)
	}
	if err := storagetest.WriteAll(t.Context(), target,
		batch("third", storagetest.Put(k.Thing("a", map[string]any{"order": int32(7)}), 1))); err != nil {
		t.Error(err)
	}
	if got, err := target.Load(t.Context(), "third", []string{"a"}); err != nil || len(got) != 1 {
		t.Errorf("got %v, %v", got, err)
	}
	// One error lists every difference.
	execute(t, dsn, `
		ALTER TABLE first DROP COLUMN words;
		ALTER TABLE first ALTER COLUMN part SET NOT NULL;
		ALTER TABLE first DROP CONSTRAINT first_pkey;
		ALTER TABLE first ADD surprise text NOT NULL;
		ALTER TABLE "user" DROP COLUMN rkcy_version;
		ALTER TABLE "user" ALTER COLUMN big TYPE integer;
		ALTER TABLE "user" ALTER COLUMN "user" TYPE varchar(3);
		DROP TABLE third`)
	err = target.CheckSchema(t.Context())
	for _, want := range []string{
		"table first: column words jsonb is missing", "table first: column part is NOT NULL",
		"table first: column id is not the primary key",
		"table first: column surprise is NOT NULL without a default", `table "user": column rkcy_version bigint is missing`,
		`table "user": column big is integer, want bigint`, `table "user": column user is character varying(3), want text`,
		"table third of third is missing",
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q is not in: %v", want, err)
		}
	}
	if err != nil && strings.Count(err.Error(), "\n") != 8 {
		t.Errorf("other faults too: %v", err)
	}
}

var _ storageapi.Target = (*Target)(nil)

// Debezium creates such a publication. PostgreSQL then refuses to delete from a table without a replica identity.
func TestTablesCanBePublished(t *testing.T) {
	target := ready(t, uniqueUsers(storagetest.NewKind()))
	execute(t, target.cfg.DSN, "CREATE PUBLICATION everything FOR ALL TABLES")
	execute(t, target.cfg.DSN, passGuard+`; DO $$ DECLARE name text; BEGIN
		FOR name IN SELECT tablename FROM pg_publication_tables LOOP EXECUTE format('DELETE FROM %I', name); END LOOP;
		ASSERT FOUND;
	END $$`)
}
