package pg

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
)

// project is a database in use, with the row "a" in the table first, and the migrations that it has applied.
type project struct {
	t      *testing.T
	target *Target
	files  fstest.MapFS
	// running is what the check for processors reports.
	running error
}

var errProcessor = errors.New("a processor is running")

func newProject(t *testing.T) *project {
	t.Helper()
	k := storagetest.NewKind()
	p := &project{t: t, target: ready(t, storagetest.Mappings(k)), files: migrations(storagetest.Mappings(k)), running: errProcessor}
	installGuards(t, p.target)
	bisect(t, p.target, batch(storagetest.First, storagetest.Put(k.Thing("a", map[string]any{"big": int64(7)}), 1)))
	return p
}

const noTransaction = "-- +goose NO TRANSACTION\n"

// migrate adds a migration for each script, and runs them. It keeps the files of those that were applied.
func (p *project) migrate(scripts ...string) error {
	applied, first := len(p.files), len(p.files)+1
	name := func(number int) string { return fmt.Sprintf("%05d_next.sql", number) }
	for i, script := range scripts {
		p.files[name(first+i)] = &fstest.MapFile{Data: []byte("-- +goose Up\n" + script + "\n")}
	}
	names, err := Migrate(p.t.Context(), p.target, p.files, func(context.Context) error { return p.running })
	for number := applied + len(names) + 1; number < first+len(scripts); number++ {
		delete(p.files, name(number))
	}
	return err
}

// block makes goose send several statements at once.
func block(sql string) string { return "-- +goose StatementBegin\n" + sql + "\n-- +goose StatementEnd" }

func TestMigrationChangesValuesOnlyWithoutProcessors(t *testing.T) {
	p := newProject(t)
	const convert = "ALTER TABLE first ALTER big TYPE bigint USING big * 100;"
	for _, script := range []string{
		convert,
		noTransaction + convert,
		noTransaction + "BEGIN;\n" + convert + "\nCOMMIT;",
		noTransaction + block("SELECT 1; "+convert),
		noTransaction + block("BEGIN; "+convert+" COMMIT;"),
		noTransaction + block("DO $$ BEGIN COMMIT; "+convert+" END $$;"),
		block("DO $$ BEGIN " + convert + " END $$;"),
		`ALTER TABLE first ALTER "order" TYPE bigint, ALTER big TYPE bigint USING big * 100;`,
		"ALTER TABLE first DROP big;\nALTER TABLE first ADD big bigint NOT NULL DEFAULT 0;",
		"CREATE TABLE copy (LIKE first INCLUDING ALL);\nDROP TABLE first;\nALTER TABLE copy RENAME TO first;",
		"SET LOCAL rkcy.writer = 'on';\nUPDATE first SET big = 0;",
		"ALTER TABLE first DISABLE TRIGGER ALL;\nUPDATE first SET big = 0;\nALTER TABLE first ENABLE TRIGGER ALL;",
		block("DO $$ BEGIN SET LOCAL rkcy.writer = 'on'; UPDATE first SET big = 0; RESET rkcy.writer; END $$;"),
		"SET LOCAL session_replication_role = replica;\nUPDATE first SET big = 0;",
	} {
		if err := p.migrate(script); !errors.Is(err, ErrChangesRows) || !strings.Contains(err.Error(), errProcessor.Error()) {
			t.Errorf("%s\ngot %v, want a refusal", script, err)
		}
		if got := query[int64](t, p.target, "SELECT big FROM first"); got != 7 {
			t.Fatalf("%s\nhas changed the value to %d", script, got)
		}
	}

	execute(t, p.target.cfg.DSN, `ALTER TABLE first DROP "order"`) // as in a release that has no such field yet
	if err := p.migrate(`ALTER TABLE first ADD "order" integer NOT NULL DEFAULT 5;`); !errors.Is(err, ErrChangesRows) {
		t.Errorf("a new field with a value: got %v, want a refusal", err)
	}
	for _, script := range []string{
		`ALTER TABLE first ADD "order" integer NOT NULL DEFAULT 0;`,
		"SET TRANSACTION ISOLATION LEVEL REPEATABLE READ;\n" + `ALTER TABLE first ALTER "order" TYPE bigint;`,
		"ALTER TABLE first ADD note text DEFAULT 'by hand';",
		"CLUSTER first USING first_pkey;",
		noTransaction + "VACUUM FULL first;\nCREATE INDEX CONCURRENTLY by_big ON first (big);",
	} {
		if err := p.migrate(script); err != nil {
			t.Errorf("%s\nkeeps all values, but got %v", script, err)
		}
	}

	p.running = nil
	if err := p.migrate(convert); err != nil || query[int64](t, p.target, "SELECT big FROM first") != 700 {
		t.Errorf("without processors, the values were not converted: %v", err)
	}
}

func TestMigrationAddsNoUnenforcedConstraint(t *testing.T) {
	p := newProject(t)
	const function = "CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';"
	execute(t, p.target.cfg.DSN, function+"ALTER TABLE first ADD CONSTRAINT older CHECK (big < 1000)")
	for script, want := range map[string]string{
		decent + ";":                                    `add check: {name: "decent"`,
		noTransaction + decent + ";":                    `add check: {name: "decent"`,
		"BEGIN;\n" + decent + ";\nCOMMIT;":              `add check: {name: "decent"`,
		noTransaction + block(decent+"; COMMIT;"):       "use a statement of its own",
		firstToSecond + " NOT VALID;":                   `accept: "there"`,
		"ALTER TABLE first ADD UNIQUE (big);":           "add unique:",
		"ALTER TABLE first ADD EXCLUDE (big WITH =);":   `accept: "first_big_excl"`,
		"CREATE TABLE note (id text REFERENCES first);": "referenced_by",

		noTransaction + "CREATE UNIQUE INDEX CONCURRENTLY one ON first (big);":             "add unique:",
		noTransaction + "CREATE UNIQUE INDEX CONCURRENTLY ON first (big);":                 "give a concurrently built index a name",
		"CREATE TRIGGER keep BEFORE UPDATE ON first FOR EACH ROW EXECUTE FUNCTION keep();": `accept: "keep"`,
		"ALTER TABLE first DROP CONSTRAINT older, ADD CONSTRAINT older CHECK (big < 10);":  `add check: {name: "older"`,
	} {
		if err := p.migrate(script); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s\ngot %v, want a refusal with %s", script, err, want)
		}
		if got, err := Warnings(t.Context(), p.target); len(got) != 1 || !strings.Contains(got[0], "1000") {
			t.Fatalf("%s\nleaves the warnings %q, %v; want only that of the older constraint", script, got, err)
		}
	}
	if err := p.migrate("ALTER TABLE first ADD rank int CHECK (rank > 0);", decent+";",
		"ALTER TABLE first DROP CONSTRAINT decent;"); err != nil {
		t.Errorf("constraints that leave the model's columns free: %v", err)
	}
}

// A history that format version 1 has accepted must still build a database.
func TestNewAndRestoredDatabasesReplayEveryMigration(t *testing.T) {
	history := []string{decent + ";", "ALTER TABLE first ALTER big TYPE bigint USING big * 100;"}
	p := newProject(t)
	for i, script := range history {
		p.files[fmt.Sprintf("%05d_old.sql", i+2)] = &fstest.MapFile{Data: []byte("-- +goose Up\n" + script)}
	}
	if err := p.migrate(); !errors.Is(err, pgmigrate.ErrRefused) {
		t.Errorf("a database in use: got %v, want a refusal", err)
	}

	fresh := *p
	fresh.target = open(t, Config{DSN: devpostgres.Test(t).NewDatabase(t), Mappings: p.target.cfg.Mappings})
	if err := fresh.migrate(); err != nil {
		t.Errorf("a new database: %v", err)
	}

	if err := MarkRestored(t.Context(), p.target, p.files); err != nil {
		t.Fatal(err)
	}
	const next = "ALTER TABLE first ADD CONSTRAINT next CHECK (big > 0);"
	if err := p.migrate(next); !errors.Is(err, pgmigrate.ErrRefused) || strings.Contains(err.Error(), "decent") {
		t.Errorf("a restored database: got %v, want a refusal of the new migration only", err)
	}
	if got := query[int64](t, p.target, "SELECT big FROM first"); got != 700 {
		t.Errorf("the restored database has the value %d, want 700", got)
	}
}
