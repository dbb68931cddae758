package pg

import (
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgwrite"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	updated  = rkcyv1.Origin_ORIGIN_UNSPECIFIED
	created  = rkcyv1.Origin_ORIGIN_CREATED
	replaced = rkcyv1.Origin_ORIGIN_REPLACED
)

// existing returns the mapping of an existing table. Each column is a name and a type, optionally followed by "key"
// or "null". The key columns come first. A composite key has the field name "key".
func existing(t *testing.T, table string, columns ...string) rkcyimpl.Mapping {
	t.Helper()
	kinds := map[string]descriptorpb.FieldDescriptorProto_Type{
		pgtype.Smallint: descriptorpb.FieldDescriptorProto_TYPE_INT32, pgtype.Integer: descriptorpb.FieldDescriptorProto_TYPE_INT32,
		pgtype.Real: descriptorpb.FieldDescriptorProto_TYPE_FLOAT, pgtype.Double: descriptorpb.FieldDescriptorProto_TYPE_DOUBLE,
		pgtype.Boolean: descriptorpb.FieldDescriptorProto_TYPE_BOOL,
	}
	m := rkcyimpl.Mapping{Concern: table, Table: table, Existing: true}
	message := &descriptorpb.DescriptorProto{Name: new("Row")}
	var numbers []protowire.Number
	var keyOptions *rkcyv1.FieldOptions
	for _, text := range columns {
		var c rkcyimpl.Column
		var null bool
		text, c.Key = strings.CutSuffix(text, " key")
		text, null = strings.CutSuffix(text, " null")
		c.Name, c.Type, _ = strings.Cut(text, " ")
		kind, native := kinds[c.Type]
		c.NotNull, c.Text = !null, c.Key || !native && c.Type != pgtype.Text
		if !native || c.Key {
			kind = descriptorpb.FieldDescriptorProto_TYPE_STRING
		}
		m.Columns = append(m.Columns, c)
		column := &rkcyv1.Column{Name: c.Name, Type: c.Type}
		if c.Type == "app.mood" {
			column.Labels = []string{"low", "mid", "high"}
		}
		if c.Key && keyOptions != nil {
			keyOptions.Column, message.Field[0].Name = append(keyOptions.Column, column), new("key")
			continue
		}
		options := &rkcyv1.FieldOptions{Key: c.Key, Column: []*rkcyv1.Column{column}}
		if c.Key {
			keyOptions = options
		}
		number := protowire.Number(len(numbers) + 1)
		field := &descriptorpb.FieldDescriptorProto{
			Name: &c.Name, Number: new(int32(number)), Type: &kind, Options: &descriptorpb.FieldOptions{},
		}
		if null {
			field.Proto3Optional, field.OneofIndex = new(true), new(int32(len(message.OneofDecl)))
			message.OneofDecl = append(message.OneofDecl, &descriptorpb.OneofDescriptorProto{Name: new("_" + c.Name)})
		}
		proto.SetExtension(field.Options, rkcyv1.E_Field, options)
		message.Field, numbers = append(message.Field, field), append(numbers, number)
	}
	file, err := protodesc.NewFile(&descriptorpb.FileDescriptorProto{
		Name: new("row.proto"), Syntax: new("proto3"), MessageType: []*descriptorpb.DescriptorProto{message},
	}, protoregistry.GlobalFiles)
	if err != nil {
		t.Fatal(err)
	}
	m.New = func() proto.Message { return dynamicpb.NewMessage(file.Messages().Get(0)) }
	codec := pgtype.NewCodec(m.New, numbers...)
	m.Encode, m.Decode = codec.Encode, codec.Decode
	return m
}

// withTables returns a target for the tables that a script creates.
func withTables(t *testing.T, dsn, script string, mappings ...rkcyimpl.Mapping) *Target {
	t.Helper()
	if _, err := pgmigrate.Up(t.Context(), dsn, nil, nil); err != nil {
		t.Fatal(err)
	}
	execute(t, dsn, script)
	return open(t, Config{DSN: dsn, Mappings: mappings})
}

// put returns a batch with the change that writes a row. An int stands for an int32.
func put(t *testing.T, m rkcyimpl.Mapping, origin rkcyv1.Origin, values ...any) storageapi.Batch {
	t.Helper()
	for i, v := range values {
		if n, ok := v.(int); ok {
			values[i] = int32(n)
		}
	}
	instance, err := m.Decode(values)
	if err != nil {
		t.Fatal(err)
	}
	c := storagetest.Put(instance, 1)
	c.Origin = origin
	return batch(m.Concern, c)
}

func remove(m rkcyimpl.Mapping, key string) storageapi.Batch {
	return batch(m.Concern, storagetest.Delete(key))
}

// writeChanges applies an update, none of whose rows may be rejected.
func writeChanges(t *testing.T, target *Target, batches ...storageapi.Batch) {
	t.Helper()
	if err := storagetest.WriteAll(t.Context(), target, batches...); err != nil {
		t.Fatal(err)
	}
}

// rowsOf returns the sorted rows of a query.
func rowsOf(t *testing.T, target *Target, sql string) string {
	t.Helper()
	return query[string](t, target, `SELECT coalesce(string_agg(q::text, ' ' ORDER BY q::text COLLATE "C"), '') FROM (`+sql+`) AS q`)
}

func wantTable(t *testing.T, target *Target, sql, want string) {
	t.Helper()
	if got := rowsOf(t, target, sql); got != want {
		t.Errorf("%s:\n got %s\nwant %s", sql, got, want)
	}
}

// sharedDatabase returns a function that empties one database, and then is like withTables.
func sharedDatabase(t *testing.T) func(t *testing.T, script string, mappings ...rkcyimpl.Mapping) *Target {
	dsn := withTables(t, devpostgres.Test(t).NewDatabase(t), "CREATE SCHEMA app").cfg.DSN + "&search_path=app,public"
	return func(t *testing.T, script string, mappings ...rkcyimpl.Mapping) *Target {
		t.Helper()
		execute(t, dsn, "DROP SCHEMA app CASCADE; CREATE SCHEMA app; "+
			"SET rkcy.writer = 'on'; DELETE FROM rkcy_rejected; RESET rkcy.writer; "+
			"DELETE FROM rkcy_instance; DELETE FROM rkcy_model; "+script)
		return open(t, Config{DSN: dsn, Mappings: mappings})
	}
}

func TestNewInstanceInheritsNothing(t *testing.T) {
	fresh := sharedDatabase(t)
	login, post := existing(t, "login", "name text key", "points integer", "rank integer"),
		existing(t, "post", "id integer key", "author text")
	const logins = `CREATE TABLE login (name text PRIMARY KEY, points int NOT NULL CHECK (points >= 0), rank int NOT NULL,
		secret text, admin boolean NOT NULL DEFAULT false);
INSERT INTO login VALUES ('kim', 5, 9, 'hash', true), ('lee', 5, 9, 'hash', true);`
	posts := func(action string) string {
		return `CREATE TABLE post (id int PRIMARY KEY, author text NOT NULL REFERENCES login ON DELETE ` + action +
			`, note text); INSERT INTO post VALUES (1, 'kim', 'a'), (2, 'kim', 'b');`
	}
	sessions := func(action string) string {
		return `CREATE TABLE session (name text REFERENCES login ON DELETE ` + action + `); INSERT INTO session VALUES ('kim');`
	}
	const kim = "SELECT points, rank, secret, admin FROM login WHERE name = 'kim'"

	t.Run("in one update", func(t *testing.T) {
		target := fresh(t, logins+sessions("CASCADE"), login)
		writeChanges(t, target, remove(login, "kim"), put(t, login, created, "kim", 1, 1),
			put(t, login, updated, "kim", 2, 1), put(t, login, updated, "lee", 6, 1))
		wantTable(t, target, "TABLE login", "(kim,2,1,,f) (lee,6,1,hash,t)")
		wantTable(t, target, "TABLE session", "")
	})
	t.Run("after a rejected creation", func(t *testing.T) {
		target := fresh(t, logins, login)
		invalid := put(t, login, replaced, "kim", -1, 1)
		bisect(t, target, invalid)
		wantRejected(t, target, "login_points_check", "kim")
		valid := put(t, login, updated, "kim", 1, 1)
		writeChanges(t, target, valid)
		wantTable(t, target, kim, "(1,1,,f)")
		if got, err := target.Load(t.Context(), "login", []string{"kim"}); err != nil ||
			!proto.Equal(got["kim"], valid.Changes[0].GetAfter()) {
			t.Errorf("loaded %v, %v", got, err)
		}
	})
	t.Run("after a rejected deletion", func(t *testing.T) {
		target := fresh(t, logins+sessions("NO ACTION"), login)
		bisect(t, target, remove(login, "kim"))
		again := put(t, login, created, "kim", 1, 1)
		bisect(t, target, again)
		wantRejected(t, target, "session_name_fkey", "kim")
		if got, err := target.Load(t.Context(), "login", []string{"kim"}); err != nil ||
			!proto.Equal(got["kim"], again.Changes[0].GetAfter()) {
			t.Errorf("loaded %v, %v; want no column of the old row", got, err)
		}
		execute(t, target.cfg.DSN, "DELETE FROM session")
		retryRejected(t, target)
		wantTable(t, target, kim, "(1,1,,f)")
	})
	for _, action := range []string{"NO ACTION", "RESTRICT", "CASCADE"} {
		t.Run("with referring rows and "+action, func(t *testing.T) {
			target := fresh(t, logins+posts(action)+sessions("CASCADE"), login, post)
			writeChanges(t, target, remove(post, "1"), put(t, post, updated, "2", "lee"),
				put(t, login, replaced, "kim", 1, 1), put(t, post, created, "3", "kim"))
			wantTable(t, target, kim, "(1,1,,f)")
			wantTable(t, target, "TABLE post", "(2,lee,b) (3,kim,)")
			wantTable(t, target, "TABLE session", "")
		})
	}
	// The posts may have left the old instance and joined the new one since the last update.
	for _, action := range []string{"NO ACTION", "RESTRICT", "CASCADE", "SET DEFAULT"} {
		t.Run("with references that stay and "+action, func(t *testing.T) {
			const computed = "ALTER TABLE login ADD number int GENERATED ALWAYS AS IDENTITY, " +
				"ADD twice int GENERATED ALWAYS AS (2 * points) STORED;"
			target := fresh(t, logins+computed+posts(action)+sessions("NO ACTION"), login, post)
			bisect(t, target, put(t, login, replaced, "kim", 1, 1))
			wantRejected(t, target, "session_name_fkey", "kim")
			execute(t, target.cfg.DSN, "DELETE FROM session")
			retryRejected(t, target)
			wantTable(t, target, kim+" AND number > 2 AND twice = 2", "(1,1,,f)")
			wantTable(t, target, "TABLE post", "(1,kim,a) (2,kim,b)")
		})
	}
	t.Run("without cascading to itself", func(t *testing.T) {
		node := existing(t, "node", "id integer key", "parent integer null")
		target := fresh(t, "CREATE TABLE node (id int PRIMARY KEY, parent int REFERENCES node ON DELETE CASCADE); "+
			"INSERT INTO node VALUES (1, NULL), (2, 1)", node)
		writeChanges(t, target, remove(node, "2"), put(t, node, replaced, "1", 1))
		wantTable(t, target, "TABLE node", "(1,1)")
	})
	t.Run("without cascading to instances", func(t *testing.T) {
		target := fresh(t, logins+posts("CASCADE"), login, post)
		bisect(t, target, remove(post, "1"), remove(login, "kim"))
		wantRejected(t, target, "post_author_fkey", "kim")
		wantTable(t, target, "TABLE post", "(2,kim,b)")
		bisect(t, target, remove(post, "2"))
		retryRejected(t, target)
		wantTable(t, target, kim, "")
	})
}

func TestCreateNeverOverwritesRow(t *testing.T) {
	purse := existing(t, "purse", "owner text key", "cents integer")
	// Old versions of ICU ignore the attributes in a language tag, such as und-u-ks-level2.
	target := withTables(t, devpostgres.Test(t).NewDatabase(t),
		`CREATE COLLATION anycase (provider = icu, locale = '@colStrength=secondary', deterministic = false);
CREATE TABLE purse (owner text COLLATE anycase PRIMARY KEY, cents int NOT NULL);
INSERT INTO purse VALUES ('anna', 500), ('bert', 200), ('carl', 300)`,
		purse)
	bisect(t, target, put(t, purse, created, "ANNA", 0), put(t, purse, created, "bert", 0),
		put(t, purse, created, "carl", 0), remove(purse, "carl"), put(t, purse, created, "dora", 0))
	bisect(t, target, put(t, purse, updated, "ANNA", 1), put(t, purse, replaced, "bert", 1))
	retryRejected(t, target)
	wantRejected(t, target, "purse_pkey", "ANNA", "bert")
	wantTable(t, target, "TABLE purse", "(anna,500) (bert,200) (carl,300) (dora,0)")
	// Either the instance or the row must go.
	bisect(t, target, remove(purse, "ANNA"))
	execute(t, target.cfg.DSN, "DELETE FROM purse WHERE owner = 'bert'")
	retryRejected(t, target)
	wantRejected(t, target, "")
	wantTable(t, target, "TABLE purse", "(anna,500) (bert,1) (carl,300) (dora,0)")
}

// A database that has lost its position gets the creations of its rows again.
func TestRepeatedCreationIsNotRejected(t *testing.T) {
	k := storagetest.NewKind()
	own, purse := k.Mapping("thing", "thing"), existing(t, "purse", "owner text key", "cents integer")
	target := withTables(t, devpostgres.Test(t).NewDatabase(t),
		Schema(own)+"CREATE TABLE purse (owner text PRIMARY KEY, cents int NOT NULL)", own, purse)
	for cents := range 2 {
		thing := named(k, "a", strconv.Itoa(cents))
		thing.Origin = created
		writeChanges(t, target, batch("thing", thing), put(t, purse, created, "anna", cents))
	}
	wantTable(t, target, `SELECT "user", cents FROM thing, purse`, "(1,1)")

	thing := named(k, "a", "2")
	thing.Origin = created
	writeChanges(t, target, batch("thing", thing, storagetest.Delete("a")))
	wantTable(t, target, "TABLE thing", "")
}

func TestRowsExchangeUniqueValues(t *testing.T) {
	fresh := sharedDatabase(t)
	// This table keeps rows from being reinserted, and would show it.
	const tickets = "CREATE TABLE ticket (seat int REFERENCES seat ON DELETE CASCADE); INSERT INTO ticket VALUES (1);"
	for _, c := range []struct {
		name, typ, constraints, more string
		a, b                         any
	}{
		{"integer", "integer", "NOT NULL UNIQUE", tickets, 1, 2},
		{"NULL", "integer null", "UNIQUE CHECK (place IN (1, 2))", tickets, 1, 2},
		{"gap", "integer", "NOT NULL UNIQUE CHECK (place BETWEEN 1 AND 4)", tickets, 1, 4},
		{"no spare value", "integer", "NOT NULL UNIQUE CHECK (place IN (1, 2))",
			"CREATE TABLE ticket (seat int REFERENCES seat); INSERT INTO ticket VALUES (1);", 1, 2},
		{"format", "text", "NOT NULL UNIQUE CHECK (place LIKE '%@%')", tickets, "a@x", "b@x"},
		{"length", "character varying(9)", "NOT NULL UNIQUE", tickets, "a", "b"},
		{"expression", "text", "NOT NULL", tickets + "CREATE UNIQUE INDEX ON seat (lower(place));", "a", "B"},
		{"exclusion", "integer", "NOT NULL, EXCLUDE USING gist (int4range(place, place + 1) WITH &&)", tickets, 1, 2},
		{"uuid", "uuid", "NOT NULL UNIQUE", tickets, "00000000-0000-0000-0000-000000000001", "00000000-0000-0000-0000-000000000002"},
		{"date", "date", "NOT NULL UNIQUE", tickets, "2026-01-01", "2026-01-02"},
		{"time", "time without time zone", "NOT NULL UNIQUE", tickets, "10:00:00", "11:00:00"},
	} {
		t.Run(c.name, func(t *testing.T) {
			seat := existing(t, "seat", "id integer key", "place "+c.typ)
			target := fresh(t, fmt.Sprintf(
				"CREATE TABLE seat (id int PRIMARY KEY, place %s %s); INSERT INTO seat VALUES (1, '%v'), (2, '%v'); %s",
				strings.TrimSuffix(c.typ, " null"), c.constraints, c.a, c.b, c.more), seat)
			writeChanges(t, target, put(t, seat, updated, "1", c.b), put(t, seat, updated, "2", c.a))
			wantTable(t, target, "TABLE seat", fmt.Sprintf("(1,%v) (2,%v)", c.b, c.a))
			wantTable(t, target, "TABLE ticket", "(1)")
		})
	}
	seat := existing(t, "seat", "id integer key", "place integer")
	seats := func(n int) string {
		return fmt.Sprintf("CREATE TABLE seat (id int PRIMARY KEY, place int NOT NULL UNIQUE, sold int); "+
			"INSERT INTO seat SELECT i, i, i FROM generate_series(1, %d) AS i;", n)
	}
	t.Run("more rows than can be rejected", func(t *testing.T) {
		const n = 2 * pgwrite.MaxRejected
		target := fresh(t, seats(n), seat)
		var all []storageapi.Batch
		for i := 1; i <= n; i++ {
			all = append(all, put(t, seat, updated, strconv.Itoa(i), i%n+1))
		}
		writeChanges(t, target, all...)
		wantTable(t, target, fmt.Sprintf("SELECT count(*) FROM seat WHERE place = id %% %d + 1 AND sold = id", n), fmt.Sprintf("(%d)", n))
	})
	t.Run("next to a duplicate, and across updates", func(t *testing.T) {
		target := fresh(t, seats(5), seat)
		bisect(t, target, put(t, seat, updated, "1", 2), put(t, seat, updated, "2", 1), put(t, seat, updated, "3", 4))
		wantRejected(t, target, "seat_place_key", "3")
		bisect(t, target, put(t, seat, updated, "4", 3))
		retryRejected(t, target)
		wantTable(t, target, "TABLE seat", "(1,2,1) (2,1,2) (3,4,3) (4,3,4) (5,5,5)")
	})
	t.Run("in a partition", func(t *testing.T) {
		m := existing(t, "seat", "hall integer key", "id integer key", "place integer")
		target := fresh(t,
			`CREATE TABLE seat (hall int, id int, place int NOT NULL, PRIMARY KEY (hall, id), UNIQUE (hall, place))
				PARTITION BY LIST (hall);
CREATE TABLE seat_1 PARTITION OF seat DEFAULT; INSERT INTO seat VALUES (1, 1, 1), (1, 2, 2)`, m)
		writeChanges(t, target, put(t, m, updated, "1", "1", 2), put(t, m, updated, "1", "2", 1))
		wantTable(t, target, "TABLE seat", "(1,1,2) (1,2,1)")
	})
}

// Valid operations run one by one in SQL, and in updates of random size in a target. Both must end with the same rows,
// including the column that the platform does not write.
func TestUpdatesEqualTheirOperations(t *testing.T) {
	fresh := sharedDatabase(t)
	mappings := []rkcyimpl.Mapping{
		existing(t, "owner", "id integer key", "place integer", "parent integer null"),
		existing(t, "pet", "id integer key", "place integer", "parent integer null"),
	}
	const tables = `CREATE TABLE %[1]sowner (id int PRIMARY KEY, place int NOT NULL UNIQUE,
		parent int REFERENCES %[1]sowner %[2]s, secret int);
CREATE TABLE %[1]spet (id int PRIMARY KEY, place int NOT NULL UNIQUE, parent int REFERENCES %[1]sowner %[2]s, secret int);`
	for seed := range seeds(4, 12) {
		// No operation deletes a row to which another one refers, so the action must make no difference.
		action := "ON DELETE " + []string{"NO ACTION", "RESTRICT", "CASCADE", "SET NULL"}[seed%4]
		target, rng := fresh(t, fmt.Sprintf(tables, "", action)+fmt.Sprintf(tables, "sql_", ""), mappings...),
			rand.New(rand.NewPCG(seed, 0))
		for round := range 15 {
			var batches []storageapi.Batch
			var log []string
			for range 1 + rng.IntN(60) {
				m, id, place := mappings[rng.IntN(2)], strconv.Itoa(rng.IntN(5)), rng.IntN(6)
				parent := []any{nil, nil, nil, 0, 1, 2, 3}[rng.IntN(7)]
				sql, args, b := "DELETE FROM sql_%s WHERE id = $1", []any{id}, remove(m, id)
				switch rng.IntN(3) {
				case 0:
					sql, args, b = "INSERT INTO sql_%s VALUES ($1, $2, $3)", []any{id, place, parent}, put(t, m, created, id, place, parent)
				case 1:
					sql, args, b = "UPDATE sql_%s SET place = $2, parent = $3 WHERE id = $1", []any{id, place, parent},
						put(t, m, updated, id, place, parent)
				}
				tag, err := target.pool.Exec(t.Context(), fmt.Sprintf(sql, m.Table), args...)
				if err != nil && pgclient.Classify(err) != pgclient.ClassRow {
					t.Fatal(err)
				}
				if tag.RowsAffected() > 0 {
					batches, log = append(batches, b), append(log, fmt.Sprint(sql[:6], " ", m.Table, args))
				}
			}
			before := rowsOf(t, target, "TABLE owner") + "; " + rowsOf(t, target, "TABLE pet")
			if err := storagetest.WriteAll(t.Context(), target, batches...); err != nil {
				t.Error(err)
			}
			for _, m := range mappings {
				wantTable(t, target, "TABLE "+m.Table, rowsOf(t, target, "TABLE sql_"+m.Table))
				if _, err := target.pool.Exec(t.Context(), fmt.Sprintf(
					"UPDATE %[1]s SET secret = %[2]d; UPDATE sql_%[1]s SET secret = %[2]d", m.Table, round)); err != nil {
					t.Fatal(err)
				}
			}
			if t.Failed() {
				t.Fatalf("seed %d, round %d, starting from %s: %q", seed, round, before, log)
			}
		}
	}
}

// seeds returns the number of seeds of a randomized test.
func seeds(short, long uint64) uint64 {
	if testing.Short() {
		return short
	}
	return long
}
