package importer

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// database is a migrated test database. Its search path begins with the schema app.
type database struct {
	dsn  string
	conn *pgx.Conn
}

func newDatabase(t *testing.T) database {
	t.Helper()
	d := database{dsn: devpostgres.Test(t).NewDatabase(t)}
	if _, err := pgmigrate.Up(t.Context(), d.dsn, nil, nil); err != nil {
		t.Fatal(err)
	}
	var err error
	d.conn, err = pgx.Connect(t.Context(), d.dsn)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = d.conn.Close(context.Background()) })
	d.exec(t, `CREATE EXTENSION citext; CREATE EXTENSION btree_gist;
CREATE COLLATION anycase (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
CREATE SCHEMA app; SET search_path = app, public; ALTER DATABASE `+d.conn.Config().Database+` SET search_path = app, public`)
	return d
}

func (d database) exec(t *testing.T, sql string) {
	t.Helper()
	if _, err := d.conn.Exec(t.Context(), sql); err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
}

// imported imports tables. It returns either their Concerns and the text of the .proto file, or the refusals.
func (d database) imported(t *testing.T, choices Choices, names ...string) (concerns []Mapped, text, refused string) {
	t.Helper()
	tables, err := Read(t.Context(), d.dsn, names...)
	if err != nil {
		t.Fatal(err)
	}
	messages := Decide(tables, choices)
	for _, m := range messages {
		for _, why := range m.Refused {
			refused += why + "\n"
		}
	}
	if refused != "" {
		return nil, "", refused
	}
	concerns, text = load(t, messages)
	return concerns, text, ""
}

// load writes the .proto file for messages, and returns its Concerns and its text.
func load(t *testing.T, messages []Message) ([]Mapped, string) {
	t.Helper()
	dir, text := t.TempDir(), Proto(messages, "it", "example.com/it")
	file := filepath.Join(dir, "it.proto")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	concerns, err := Load(t.Context(), dir, file)
	if err != nil {
		t.Fatalf("%v\n%s", err, text)
	}
	return concerns, text
}

func (d database) open(t *testing.T, concerns []Mapped, more ...rkcyimpl.Mapping) *pg.Target {
	t.Helper()
	for _, c := range concerns {
		more = append(more, c.Mapping)
	}
	target, err := pg.Open(pg.Config{DSN: d.dsn, Mappings: more})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(target.Close)
	return target
}

const (
	baseTables = `DROP SCHEMA app CASCADE; CREATE SCHEMA app; CREATE TYPE mood AS ENUM ('low', 'high');
CREATE TABLE other (a integer, b integer, mood mood, PRIMARY KEY (a, b));
CREATE TABLE it (id integer PRIMARY KEY, n integer NOT NULL, m integer, name text
    CONSTRAINT known CHECK (name <> 'x' AND (m = 1 OR m = 2)), tag varchar(9));`
	// partitioned replaces the table with a partitioned one. The partitioning method must follow.
	partitioned = `ALTER TABLE it RENAME TO old; CREATE TABLE it (LIKE old INCLUDING ALL) PARTITION BY `
	twoParts    = partitioned +
		`LIST (id); CREATE TABLE it_1 PARTITION OF it FOR VALUES IN (1, 2); CREATE TABLE it_2 PARTITION OF it DEFAULT; `
)

// features lists changes to baseTables. At most one of fatal, refused and option is set, and none for a
// harmless change.
var features = []struct {
	sql string
	// version is the first major version that has the feature.
	version int
	// fatal is part of the reason for a refusal that cannot be overridden.
	fatal string
	// refused is part of the reason for a refusal that --accept overrides.
	refused string
	// option is part of the .proto file that a new import writes.
	option string
}{
	// Relations.
	{sql: `ALTER TABLE it RENAME TO old; CREATE MATERIALIZED VIEW it AS SELECT * FROM old`, fatal: "a materialized view"},
	{sql: `ALTER TABLE it SET UNLOGGED`, fatal: "it is unlogged"},
	{sql: `CREATE TABLE heir () INHERITS (it)`, fatal: "rows of heir"},
	{sql: `CREATE RULE keep AS ON DELETE TO it DO INSTEAD NOTHING`, fatal: "rule keep"},
	{sql: `CREATE RULE keep AS ON DELETE TO it DO INSTEAD NOTHING; ALTER TABLE it DISABLE RULE keep`},
	{sql: `ALTER TABLE it ENABLE ROW LEVEL SECURITY`, refused: "row-level security"},
	{
		sql:     `CREATE ACCESS METHOD own TYPE TABLE HANDLER heap_tableam_handler; ALTER TABLE it SET ACCESS METHOD own`,
		refused: "access method own",
	},
	{sql: `ALTER TABLE it REPLICA IDENTITY NOTHING; CREATE PUBLICATION lacking FOR TABLE it`, refused: "publication lacking"},
	{sql: `ALTER TABLE it REPLICA IDENTITY NOTHING; CREATE PUBLICATION others FOR ALL TABLES EXCEPT (TABLE it)`, version: 19},
	{sql: `CREATE PUBLICATION filtered FOR TABLE it WHERE (n > 0)`, refused: "publication filtered"},
	{
		sql: `CREATE PUBLICATION plain FOR TABLE it; CREATE VIEW seen AS SELECT * FROM it; ` +
			`CREATE STATISTICS stat ON n, m FROM it; CREATE POLICY unused ON it USING (false)`,
	},
	{
		sql: `INSERT INTO pg_depend SELECT 'pg_namespace'::regclass, 'app'::regnamespace, 0, 'pg_class'::regclass, ` +
			`'it'::regclass, 0, 'n'`, refused: "does not know that kind of object",
	},

	// Partitions.
	{sql: twoParts},
	{sql: partitioned + `LIST (id); CREATE TABLE it_1 PARTITION OF it FOR VALUES IN (1)`, refused: "it has no partition for some values"},
	{
		sql:     partitioned + `LIST (id); CREATE TABLE it_1 PARTITION OF it DEFAULT PARTITION BY RANGE (id)`,
		refused: "it_1 has no partition for some values",
	},
	{
		sql:     partitioned + `HASH (id); CREATE TABLE it_1 PARTITION OF it FOR VALUES WITH (MODULUS 2, REMAINDER 0)`,
		refused: "no partition for some values",
	},
	{
		sql: partitioned + `HASH (id); CREATE TABLE it_1 PARTITION OF it FOR VALUES WITH (MODULUS 2, REMAINDER 0); ` +
			`CREATE TABLE it_2 PARTITION OF it FOR VALUES WITH (MODULUS 2, REMAINDER 1)`,
	},
	{sql: twoParts + `ALTER TABLE it_2 ADD CONSTRAINT positive CHECK (n >= 0)`, option: `(id = ANY (ARRAY[1, 2])))))) OR (n >= 0))`},
	{sql: twoParts + `ALTER TABLE it_1 ALTER m SET NOT NULL`, option: `OR (m IS NOT NULL))`},
	{sql: twoParts + `CREATE UNIQUE INDEX ON it_1 (n)`, option: `column: ["n"], where: "((id IS NOT NULL) AND`},
	{sql: twoParts + `ALTER TABLE it_1 ADD FOREIGN KEY (n, m) REFERENCES other`, refused: "only to partition it_1"},
	{sql: twoParts + `ALTER TABLE it_1 ADD EXCLUDE (n WITH =)`, refused: "EXCLUDE"},
	{sql: twoParts + `CREATE TRIGGER late BEFORE INSERT ON it_1 FOR EACH ROW EXECUTE FUNCTION pass()`, refused: "trigger late"},
	{sql: twoParts + `ALTER TABLE it_1 SET UNLOGGED`, fatal: "it_1 is unlogged"},
	{sql: twoParts + `ALTER TABLE other ADD FOREIGN KEY (a) REFERENCES it`, option: `referenced_by: ["other_a_fkey"]`},
	{
		sql: `CREATE TABLE whole (LIKE it) PARTITION BY RANGE (n); ALTER TABLE whole ATTACH PARTITION it FOR ` +
			`VALUES FROM (0) TO (9)`,
		option: `(n >= 0) AND (n < 9)`,
	},

	// Keys.
	{sql: `ALTER TABLE it ALTER id TYPE numeric`, fatal: "give the column a scale"},
	{sql: `ALTER TABLE it ALTER id TYPE text COLLATE anycase`, fatal: "nondeterministic collation anycase"},
	{sql: `ALTER TABLE it ALTER id TYPE citext USING id::text`, fatal: "no unique text form"},
	{sql: `ALTER TABLE it ALTER id TYPE double precision`, fatal: "no unique text form"},
	{sql: `ALTER TABLE it ALTER id TYPE text; CREATE UNIQUE INDEX loose ON it (id COLLATE anycase)`, fatal: "index loose of its key"},
	{sql: `ALTER TABLE it ALTER id TYPE text; CREATE UNIQUE INDEX loose ON it (id bpchar_ops)`, fatal: "index loose of its key"},
	{sql: `ALTER TABLE it ADD CONSTRAINT twice UNIQUE (id) DEFERRABLE`, fatal: "twice on its key is deferrable"},
	{sql: `ALTER TABLE it DROP id, ADD id integer PRIMARY KEY GENERATED ALWAYS AS (n) STORED`, fatal: "of its key is generated"},
	{sql: `ALTER TABLE it ALTER id ADD GENERATED ALWAYS AS IDENTITY`},

	// Columns.
	{
		sql:    `ALTER TABLE it ALTER n ADD GENERATED ALWAYS AS IDENTITY`,
		option: "id = 1 [(rkcy.v1.field) = {key: true, column: {type: \"integer\"}}];\n  optional int32 m = 2",
	},
	{sql: `ALTER TABLE it ALTER n ADD GENERATED BY DEFAULT AS IDENTITY`, option: "optional int32 m = 2"},
	{sql: `CREATE SEQUENCE numbers; ALTER TABLE it ALTER n SET DEFAULT nextval('numbers')`, option: "optional int32 m = 2"},
	{
		sql: `ALTER TABLE it ADD label serial UNIQUE, ADD words tsvector GENERATED ALWAYS AS (to_tsvector('simple', ` +
			`coalesce(name, '') || tag)) STORED`,
		option: `size_limit: {name: "words", column: ["name", "tag"], max_bytes: 131072}`,
	},
	{sql: `ALTER TABLE it ADD total integer GENERATED ALWAYS AS (n * m) STORED`, option: `(num_nulls(((n * m))::integer) <= 1)`},
	{sql: `ALTER TABLE it ADD total smallint GENERATED ALWAYS AS (n) STORED`, refused: "generated column total"},
	{sql: `ALTER TABLE it ADD total integer GENERATED ALWAYS AS (n / m) VIRTUAL`, version: 18},
	{sql: `ALTER TABLE it ADD total integer NOT NULL GENERATED ALWAYS AS (n + m) VIRTUAL`, version: 18, option: `::integer) <= 0)`},
	{
		sql:     `CREATE DOMAIN needed AS text NOT NULL; CREATE DOMAIN wrapped AS needed; ALTER TABLE it ADD code wrapped`,
		refused: "domain app.wrapped",
	},
	{sql: `ALTER TABLE it ADD host inet DEFAULT current_setting('app.host', true)::inet`, refused: "its default"},
	{sql: `ALTER TYPE mood RENAME VALUE 'low' TO 'lowest'`, option: `"lowest"`},
	{
		sql:     `ALTER TABLE it ALTER n DROP NOT NULL; ALTER TABLE it ADD CONSTRAINT later NOT NULL n NOT VALID`,
		version: 18, refused: "later is NOT VALID",
	},

	// Constraints and indexes.
	{sql: `ALTER TABLE it ADD CHECK (tag IN ('a', 'b')) NOT VALID`, option: `check: {name: "it_tag_check"`},
	{sql: `ALTER TABLE it DROP CONSTRAINT known, ADD CONSTRAINT known CHECK (name <> 'x' AND m = 1 OR m = 2)`, option: `AND (m = 1)) OR`},
	{sql: `ALTER TABLE it RENAME CONSTRAINT known TO renamed`},
	{sql: `ALTER TABLE it DROP CONSTRAINT known`},
	{sql: `ALTER TABLE it ADD CHECK (n / 2 > 0) NOT ENFORCED, ADD FOREIGN KEY (n, m) REFERENCES other NOT ENFORCED`, version: 18},
	{
		sql:     `CREATE FUNCTION length(integer) RETURNS integer IMMUTABLE RETURN 1; ALTER TABLE it ADD CHECK (length(n) > 0)`,
		refused: "not built in",
	},
	{sql: `ALTER TABLE it ALTER name TYPE text COLLATE anycase`, refused: "nondeterministic collation"},
	{sql: `ALTER TABLE it ADD CONSTRAINT apart EXCLUDE USING gist (n WITH =, int4range(m, m + 1) WITH &&)`, refused: "constraint apart"},
	{
		sql:     `ALTER TABLE it ADD during int4range, ADD CONSTRAINT apart UNIQUE (id, during WITHOUT OVERLAPS)`,
		version: 18, refused: "constraint apart",
	},
	{sql: `ALTER TABLE it ADD UNIQUE (n) DEFERRABLE`, option: `column: ["n"]}`},
	{sql: `ALTER TABLE it ADD UNIQUE NULLS NOT DISTINCT (m)`, option: `nulls_not_distinct: true`},
	{
		sql:    `CREATE UNIQUE INDEX half ON it (n); UPDATE pg_index SET indisvalid = false WHERE indexrelid = 'half'::regclass`,
		option: `column: ["n"]}`,
	},
	{sql: `CREATE UNIQUE INDEX ON it (tag text_pattern_ops) INCLUDE (n) WHERE m > 0`, option: `column: ["tag"], where: "(m > 0)"}`},
	{sql: `CREATE UNIQUE INDEX ON it (tag COLLATE anycase)`, refused: "it compares tag"},
	{sql: `CREATE UNIQUE INDEX ON it (tag bpchar_ops)`, refused: "it compares tag"},
	{sql: `CREATE UNIQUE INDEX ON it (lower(name))`, refused: "on an expression"},
	{
		sql: `CREATE UNIQUE INDEX ON it (n, id); CREATE INDEX ON it USING hash (name); ` +
			`CREATE INDEX ON it (lower(tag)) WHERE tag IN ('a', 'b') AND n > -1`,
	},
	{sql: `CREATE INDEX ON it (name, n)`, option: `size_limit: {name: "it_name_n_idx", column: ["name", "n"]}`},
	{sql: `CREATE INDEX ON it (lower(name))`, option: `column: ["name"], max_bytes: 896}`},
	{sql: `CREATE UNIQUE INDEX ON it (id) INCLUDE (name)`, option: `column: ["id", "name"]}`},
	{sql: `CREATE INDEX ON it (md5(name)); CREATE EXTENSION pg_trgm; CREATE INDEX ON it USING gin (name gin_trgm_ops)`},
	{sql: `CREATE INDEX ON it (to_tsvector('simple', name))`, refused: "cannot compute that entry"},
	{sql: `CREATE INDEX ON it ((name::integer))`, refused: "may fail after the commit"},
	{sql: `CREATE INDEX ON it (n) WHERE 1 / m > 0`, refused: "may fail after the commit"},

	// Foreign keys and triggers.
	{
		sql:    `ALTER TABLE it ADD FOREIGN KEY (m, n) REFERENCES other (b, a) ON UPDATE CASCADE`,
		option: `foreign_key: {column: ["n", "m"], concern: "Other"}`,
	},
	{sql: `ALTER TABLE it ADD FOREIGN KEY (n, m) REFERENCES other MATCH FULL`, option: `(num_nonnulls(n, m) = 0)`},
	{sql: `ALTER TABLE it ADD FOREIGN KEY (n, m) REFERENCES other ON DELETE SET NULL (m)`, option: `referenced_by: ["it_n_m_fkey"]`},
	{sql: `ALTER TABLE other ADD FOREIGN KEY (a) REFERENCES it ON DELETE CASCADE`, option: `referenced_by: ["other_a_fkey"]`},
	{
		sql:     `CREATE TABLE host (ip inet PRIMARY KEY); ALTER TABLE it ADD ip inet REFERENCES host ON DELETE CASCADE`,
		refused: "bypassing the platform",
	},
	{sql: `CREATE TABLE host (ip inet PRIMARY KEY); ALTER TABLE it ADD ip inet REFERENCES host ON DELETE SET NULL`},
	{
		sql: `CREATE TABLE host (n integer, ip inet, PRIMARY KEY (n, ip)); ` +
			`ALTER TABLE it ADD ip inet, ADD FOREIGN KEY (n, ip) REFERENCES host`, refused: "has no field",
	},
	{
		sql:     `ALTER TABLE it ADD FOREIGN KEY (n, m) REFERENCES other; ALTER TABLE other ADD FOREIGN KEY (a) REFERENCES it`,
		refused: "part of a cycle",
	},
	{sql: `CREATE TABLE child (it integer REFERENCES it)`, option: `referenced_by: ["child_it_fkey"]`},
	{sql: `CREATE TABLE child (it integer REFERENCES it ON DELETE CASCADE)`},
	{sql: `ALTER TABLE it ADD UNIQUE (n); CREATE TABLE child (n integer REFERENCES it (n))`, refused: "refers to column n"},
	{sql: `CREATE TRIGGER rkcy_like AFTER UPDATE ON it EXECUTE FUNCTION pass()`, refused: "trigger rkcy_like"},
	{
		sql:     `CREATE CONSTRAINT TRIGGER late AFTER INSERT ON it INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION pass()`,
		refused: "trigger late",
	},
	{
		sql: `CREATE TRIGGER off BEFORE UPDATE ON it FOR EACH ROW EXECUTE FUNCTION pass(); ` +
			`ALTER TABLE it DISABLE TRIGGER off; CREATE TRIGGER emptied AFTER TRUNCATE ON it EXECUTE FUNCTION pass()`,
	},
}

var acceptFlag = regexp.MustCompile(`--accept (?:"([^"]+)"|(\S+))`)

// The importer and the schema check agree on every feature. If it is added after the import, the schema check
// fails, and a new import either refuses it or writes options that satisfy the schema check.
func TestFeatures(t *testing.T) {
	d := newDatabase(t)
	var version int
	if err := d.conn.QueryRow(t.Context(), "SELECT current_setting('server_version_num')::integer / 10000").Scan(&version); err != nil {
		t.Fatal(err)
	}
	d.exec(t, baseTables)
	concerns, _, refused := d.imported(t, Choices{}, "it", "other")
	running := d.open(t, concerns)
	if err := running.CheckSchema(t.Context()); err != nil || refused != "" {
		t.Fatal(err, refused)
	}
	for i, f := range features {
		if f.version > version {
			continue
		}
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			t.Log(f.sql)
			d.exec(t, "DELETE FROM pg_depend WHERE classid = 'pg_namespace'::regclass AND objid = 'app'::regnamespace")
			d.exec(t, "DROP PUBLICATION IF EXISTS others") // it would include the new tables
			d.exec(t, baseTables+f.sql)
			switch err := running.CheckSchema(t.Context()); {
			case (err == nil) != (f.fatal+f.refused+f.option == ""):
				t.Errorf("the schema check of the running application returns %v", err)
			case f.refused != "" && (!errors.Is(err, pg.ErrUnsafeSchema) || !strings.Contains(err.Error(), f.refused)):
				t.Errorf("the schema check does not say %q: %v", f.refused, err)
			}
			concerns, text, refused := d.imported(t, Choices{}, "it", "other")
			if want := f.fatal + f.refused; !strings.Contains(refused, want) || want == "" && refused != "" {
				t.Fatalf("import refuses with %q, want %q", refused, want)
			}
			if refused != "" {
				var choices Choices
				for _, m := range acceptFlag.FindAllStringSubmatch(refused, -1) {
					choices.Accept = append(choices.Accept, m[1]+m[2])
				}
				if concerns, text, refused = d.imported(t, choices, "it", "other"); (refused != "") != (f.fatal != "") {
					t.Fatalf("after accepting %q, import refuses with %q", choices.Accept, refused)
				}
			}
			if !strings.Contains(text, f.option) {
				t.Errorf("the file lacks %s:\n%s", f.option, text)
			}
			if refused == "" {
				if err := d.open(t, concerns).CheckSchema(t.Context()); err != nil {
					t.Errorf("after a new import: %v\n%s", err, text)
				}
			}
		})
	}
}

// Restoring a dump changes how PostgreSQL prints some expressions, which must not stop the application.
func TestSchemaCheckSurvivesRestore(t *testing.T) {
	d := newDatabase(t)
	d.exec(t, baseTables+`ALTER TABLE it ADD mood mood, ADD CONSTRAINT listed CHECK (tag IN ('a', 'b') `+
		`AND n BETWEEN -1 AND 2 AND mood <> 'low')`)
	concerns, _, _ := d.imported(t, Choices{}, "it")
	definition := func() (text string) {
		if err := d.conn.QueryRow(t.Context(),
			"SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conname = 'listed'").Scan(&text); err != nil {
			t.Fatal(err)
		}
		return text
	}
	before := definition()
	d.exec(t, "ALTER TABLE it DROP CONSTRAINT listed, ADD CONSTRAINT listed "+before)
	if definition() == before {
		t.Errorf("the definition is still %s", before)
	}
	if err := d.open(t, concerns).CheckSchema(t.Context()); err != nil {
		t.Error(err)
	}
}

func TestRowSecurityThatAppliesCannotBeAccepted(t *testing.T) {
	d := newDatabase(t)
	d.exec(t, `CREATE TABLE note (id integer PRIMARY KEY, tenant text NOT NULL); INSERT INTO note VALUES (1, 'a');
ALTER TABLE note ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON note USING (tenant = current_setting('app.tenant', true))`)
	choices := Choices{Accept: []string{"row_security"}}
	concerns, _, refused := d.imported(t, choices, "note")
	if refused != "" {
		t.Fatal(refused)
	}
	role := "role_" + strings.ToLower(rand.Text())
	d.exec(t, fmt.Sprintf("CREATE ROLE %[1]s IN ROLE pg_read_all_data; ALTER DATABASE %[2]s SET role = %[1]s",
		role, d.conn.Config().Database))
	defer d.exec(t, "DROP ROLE "+role)
	const want = "row-level security can hide rows"
	if _, _, refused := d.imported(t, choices, "note"); !strings.Contains(refused, want) {
		t.Errorf("import refuses with %q", refused)
	}
	target := d.open(t, concerns)
	if err := target.CheckSchema(t.Context()); !errors.Is(err, pg.ErrUnsafeSchema) || !strings.Contains(err.Error(), want) {
		t.Errorf("the schema check returns %v", err)
	}
	if got, err := target.Verify(t.Context(), "note", concerns[0].Fit); err == nil || !strings.Contains(err.Error(), "row-level security") {
		t.Errorf("verify returns %+v, %v", got, err)
	}
	if got, err := target.Load(t.Context(), "note", []string{"1"}); err == nil || !strings.Contains(err.Error(), "row-level security") {
		t.Errorf("loading a hidden row returns %v, %v", got, err)
	}
	d.exec(t, "CREATE POLICY platform ON note FOR SELECT TO "+role+" USING (true)")
	defer d.exec(t, "DROP POLICY platform ON note")
	if got, err := target.Load(t.Context(), "note", []string{"1"}); len(got) != 1 ||
		errors.Join(err, target.CheckSchema(t.Context())) != nil {
		t.Errorf("with a policy that shows all rows: %v, %v", got, err)
	}
}

// PostgreSQL numbers new rows, and an update neither changes a number nor uses one up.
func TestOmittedIdentityColumns(t *testing.T) {
	d := newDatabase(t)
	d.exec(t, `CREATE TABLE ticket (id integer PRIMARY KEY, a bigint GENERATED ALWAYS AS IDENTITY,
		b bigint GENERATED BY DEFAULT AS IDENTITY, c serial UNIQUE, state text NOT NULL);
INSERT INTO ticket (id, state) VALUES (1, 'open')`)
	concerns, _, refused := d.imported(t, Choices{}, "ticket")
	if refused != "" {
		t.Fatal(refused)
	}
	target := d.open(t, concerns)
	for i, key := range []string{"1", "2", "2", "1", "3"} {
		m, err := concerns[0].Mapping.Decode([]any{key, fmt.Sprint("state", i)})
		if err != nil {
			t.Fatal(err)
		}
		value, err := proto.Marshal(m)
		if err != nil {
			t.Fatal(err)
		}
		if err := storagetest.WriteAll(t.Context(), target, storageapi.Batch{
			Partition: storageapi.Partition{Concern: "ticket", Generation: 1},
			Changes:   []*rkcyv1.Change{{Key: key, After: &rkcyv1.Instance{Value: value, Version: 2}}},
		}); err != nil {
			t.Fatal(err)
		}
	}
	const want = "(1,1,1,1,state3) (2,2,2,2,state2) (3,3,3,3,state4)"
	var got string
	if err := d.conn.QueryRow(t.Context(), "SELECT string_agg(t::text, ' ' ORDER BY id) FROM ticket AS t").
		Scan(&got); err != nil || got != want {
		t.Errorf("the rows are %s, %v; want %s", got, err, want)
	}
}

func TestConstraintsFollowEqualityOfPostgreSQL(t *testing.T) {
	d := newDatabase(t)
	d.exec(t, `CREATE TABLE it (id text PRIMARY KEY, a numeric UNIQUE, b double precision UNIQUE, c citext UNIQUE, `+
		`d text UNIQUE NULLS NOT DISTINCT, parent text REFERENCES it)`)
	concerns, _, refused := d.imported(t, Choices{}, "it")
	if refused != "" {
		t.Fatal(refused)
	}
	instance := func(column int, v any) proto.Message {
		row := make([]any, 6)
		row[0], row[column] = "key", v
		m, err := concerns[0].Mapping.Decode(row)
		if err != nil {
			t.Fatal(err)
		}
		return m
	}
	for _, c := range []struct {
		column int
		a, b   any
		equal  bool
	}{
		{1, "1.5", "1.50", true}, {1, "10", "10.0", true}, {1, "1", "10", false}, {2, 0.0, math.Copysign(0, -1), true},
		{3, "ΑΣ", "ας", true}, {3, "a", "b", false}, {4, nil, nil, true}, {4, nil, "", false},
	} {
		value := pgtype.Unique(concerns[0].Mapping.New(), c.column-1)
		if a, b := value(instance(c.column, c.a)), value(instance(c.column, c.b)); a == "" || b == "" || (a == b) != c.equal {
			t.Errorf("%v reserves %q, and %v reserves %q", c.a, a, c.b, b)
		}
	}
	if err := concerns[0].Fit(time.Now(), instance(5, "")); err == nil || !strings.Contains(err.Error(), "column parent is empty") {
		t.Errorf("an empty foreign key: %v", err)
	}
}

func TestGuardCoversPartitionsAndParents(t *testing.T) {
	d := newDatabase(t)
	d.exec(t, `CREATE TABLE ledger (id integer PRIMARY KEY, cents bigint NOT NULL, note inet) PARTITION BY LIST (id);
CREATE TABLE ledger_1 PARTITION OF ledger FOR VALUES IN (1); CREATE TABLE ledger_rest PARTITION OF ledger DEFAULT;
CREATE TABLE base (id integer NOT NULL, n integer); CREATE TABLE heir (PRIMARY KEY (id)) INHERITS (base);
INSERT INTO ledger VALUES (1, 100); INSERT INTO heir VALUES (1, 1)`)
	concerns, _, refused := d.imported(t, Choices{}, "ledger", "heir")
	if refused != "" {
		t.Fatal(refused)
	}
	for range 2 {
		if err := pg.Grant(t.Context(), d.dsn, pg.Guards([]rkcyimpl.Mapping{concerns[0].Mapping, concerns[1].Mapping}, "")); err != nil {
			t.Fatal(err)
		}
	}
	d.exec(t, "CREATE TABLE ledger_2 PARTITION OF ledger FOR VALUES IN (2); UPDATE ledger_1 SET note = '::1'")
	for _, sql := range []string{
		"UPDATE ledger_1 SET cents = 0", "INSERT INTO ledger_rest VALUES (3, 0)", "INSERT INTO ledger_2 VALUES (2, 0)",
		"UPDATE ledger_2 SET cents = 1",
		"DELETE FROM ledger_1", "TRUNCATE ledger_rest", "UPDATE base SET n = 2", "DELETE FROM base", "TRUNCATE base",
	} {
		if _, err := d.conn.Exec(t.Context(), sql); err == nil || !strings.Contains(err.Error(), "is reserved for the Concern") {
			t.Errorf("%s: %v", sql, err)
		}
		d.exec(t, "SET LOCAL rkcy.writer = 'on'; "+sql)
	}
	if err := d.open(t, concerns).CheckSchema(t.Context()); err != nil {
		t.Error(err)
	}
}

func TestEjectDropsOnlyWhatThePlatformCreated(t *testing.T) {
	d := newDatabase(t)
	const objects = `SELECT ARRAY(SELECT oid::regclass::text FROM pg_class
		WHERE relnamespace IN ('app'::regnamespace, 'public'::regnamespace) AND relkind = 'r'
UNION ALL SELECT tgname FROM pg_trigger UNION ALL SELECT proname FROM pg_proc WHERE proname LIKE 'rkcy%' ORDER BY 1)`
	list := func() (names []string) {
		if err := d.conn.QueryRow(t.Context(), objects).Scan(&names); err != nil {
			t.Fatal(err)
		}
		return names
	}
	d.exec(t, `SET search_path = public; DROP SCHEMA app; CREATE TABLE users (id integer PRIMARY KEY, email text NOT NULL UNIQUE);
CREATE TABLE user_email (user_id integer, address text); CREATE TABLE rkcy_notes (value text)`)
	concerns, _, _ := d.imported(t, Choices{}, "users")
	index := storageapi.UniqueMapping(concerns[0].Values[0], &rkcyimpl.IndexSource{Of: concerns[0].Mapping})
	target := d.open(t, concerns, index)
	draft, err := target.Draft(t.Context())
	if err != nil || strings.Contains(draft, "ALTER") {
		t.Fatalf("the draft is %s, %v", draft, err)
	}
	up, _, _ := strings.Cut(draft, "-- +goose Down")
	d.exec(t, up+strings.Join(pg.Guards([]rkcyimpl.Mapping{concerns[0].Mapping}, ""), ";")+"; CREATE SCHEMA app")
	const giveUp = "SET LOCAL rkcy.writer = 'on'; DELETE FROM "
	for _, c := range []struct{ do, undo, refused string }{
		{"INSERT INTO rkcy_rejected VALUES ('user', '7', 1, 0, '', 'no')", giveUp + "rkcy_rejected", "1 rows were rejected"},
		{"INSERT INTO rkcy_pending VALUES (gen_random_uuid(), '')", giveUp + "rkcy_pending", "1 sagas or retries"},
		{"CREATE VIEW answers AS SELECT * FROM rkcy_outcome", "DROP VIEW answers", "other objects depend"},
		{"ALTER TABLE rkcy_rejected RENAME TO away", "ALTER TABLE away RENAME TO rkcy_rejected", "cannot read the platform's tables"},
	} {
		d.exec(t, c.do)
		before := list()
		if _, err := pg.Eject(t.Context(), target, nil); err == nil || !strings.Contains(err.Error(), c.refused) ||
			!slices.Equal(list(), before) {
			t.Errorf("after %s: %v", c.do, err)
		}
		d.exec(t, c.undo)
	}
	if _, err := pg.Eject(t.Context(), target, nil); err != nil {
		t.Fatal(err)
	}
	if got, want := list(), []string{"rkcy_notes", "user_email", "users"}; !slices.Equal(got, want) {
		t.Errorf("the database has %q, want %q", got, want)
	}
}
