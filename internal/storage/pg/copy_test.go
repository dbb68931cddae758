package pg

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net/url"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgwrite"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// logStatements records the first word of each statement that inserts into the given tables.
func logStatements(t *testing.T, target *Target, tables ...string) {
	t.Helper()
	sql := `CREATE TABLE statements (name text, word text);
CREATE FUNCTION log_statement() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $$
BEGIN INSERT INTO statements VALUES (TG_TABLE_NAME, split_part(current_query(), ' ', 1)); RETURN NULL; END $$;`
	for _, table := range tables {
		sql += "CREATE TRIGGER log AFTER INSERT ON " + table + " FOR EACH STATEMENT EXECUTE FUNCTION log_statement();"
	}
	execute(t, target.cfg.DSN, sql)
}

// wantStatements checks which kinds of statements have been logged since the last call.
func wantStatements(t *testing.T, target *Target, want string) {
	t.Helper()
	const take = `WITH s AS (DELETE FROM statements RETURNING *) SELECT coalesce(string_agg(DISTINCT word || ' ' || name, ', '), '') FROM s`
	if got := query[string](t, target, take); got != want {
		t.Errorf("the statements were %q, want %q", got, want)
	}
}

// writeInBulk writes batches as the next cut number. It does not bisect, which would hide a failure.
func writeInBulk(t *testing.T, target *Target, batches ...storageapi.Batch) {
	t.Helper()
	at, err := target.Position(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	u := storageapi.Update{From: at.CutNumber, To: storageapi.Position{CutNumber: at.CutNumber + 1}, Batches: batches}
	if err := target.apply(t.Context(), target.releases.own, &u, false); err != nil {
		t.Fatal(err)
	}
}

// numbered returns the changes that write the instances with the numbers in [from, to).
func numbered(from, to int, version uint64, instance func(key string, i int) proto.Message) (changes []*rkcyv1.Change) {
	for i := from; i < to; i++ {
		changes = append(changes, storagetest.Put(instance(fmt.Sprintf("%05d", i), i), version))
	}
	return changes
}

// creations marks changes as the first of their instances.
func creations(changes []*rkcyv1.Change) []*rkcyv1.Change {
	for _, c := range changes {
		c.Origin = rkcyv1.Origin_ORIGIN_CREATED
	}
	return changes
}

func TestCopyWritesTheSameRowsAsUpsert(t *testing.T) {
	k := storagetest.NewKind()
	target := ready(t, storagetest.Mappings(k))
	logStatements(t, target, "first")
	texts := []string{"", `\N`, `\.`, "\n\\.\n", "a\tb\r\n", `\`, `\\x00`, `"'{},`, " 日本語 ", "\b\f\v\x7f"}
	floats := []float64{
		0, math.Copysign(0, -1), 0.1, 1e-40, math.MaxFloat32, math.MaxFloat64, math.SmallestNonzeroFloat64, math.Inf(1),
		math.Inf(-1), math.NaN(),
	}
	changes := numbered(0, pgwrite.MinBulkRows, math.MaxInt64, func(key string, i int) proto.Message {
		text, f := texts[i%len(texts)], floats[i%len(floats)]
		if i%11 == 0 {
			return k.Thing(key, nil)
		}
		m := k.Thing(key+text, map[string]any{
			"user": text, "flag": i%2 == 0, "order": int32(math.MinInt32), "big": int64(math.MinInt64),
			"unsigned": uint32(math.MaxUint32), "huge": uint64(math.MaxUint64),
			"real": float32(f), "double": f, "raw": []byte(text + "\x00\xff"), "maybe_text": text,
			"maybe_raw": []byte(text), "maybe_flag": false,
		}).ProtoReflect()
		m.Mutable(m.Descriptor().Fields().ByName("words")).List().Append(protoreflect.ValueOfString(text))
		return m.Interface()
	})
	for i, c := range creations(changes) {
		c.EffectiveTimeMs = int64(i) * 17_000_000_001
	}
	const rows = `SELECT string_agg(first::text, E'\n' ORDER BY id) FROM first`
	writeInBulk(t, target, batch(storagetest.First, changes...))
	wantStatements(t, target, "COPY first")
	copied := query[string](t, target, rows)
	writeInBulk(t, target, batch(storagetest.First, changes...)) // applying changes again is harmless
	wantStatements(t, target, "INSERT first")
	if upserted := query[string](t, target, rows); copied != upserted {
		t.Errorf("COPY wrote\n%s\nbut the upsert wrote\n%s", copied, upserted)
	}
}

// One update inserts, changes and deletes several chunks of instances.
func TestBulkUpdateWithSeveralChunks(t *testing.T) {
	const n = pgwrite.ChunkRows + 100
	k := storagetest.NewKind()
	target := ready(t, []rkcyimpl.Mapping{k.Mapping("own", "own")})
	logStatements(t, target, "own")
	withOrder := func(order int32) func(string, int) proto.Message {
		return func(key string, _ int) proto.Message { return k.Thing(key, map[string]any{"order": order}) }
	}
	writeInBulk(t, target, batch("own", creations(numbered(0, n+10, 1, withOrder(3)))...))
	wantStatements(t, target, "COPY own")
	execute(t, target.cfg.DSN, `DELETE FROM own WHERE id = '00010'`)
	changes := numbered(10, 2*n+10, 2, withOrder(2))
	creations(changes[:1])
	creations(changes[n:])
	for i := range 10 {
		changes = append(changes, storagetest.Delete(fmt.Sprintf("%05d", i)))
	}
	writeInBulk(t, target, batch("own", changes...))
	wantStatements(t, target, "COPY own, INSERT own")
	got := query[string](t, target,
		`SELECT format('%s %s %s %s', count(*), min(id), min(rkcy_version), sum("order")) FROM own`)
	if want := fmt.Sprintf("%d 00010 2 %d", 2*n, 4*n); got != want {
		t.Errorf("the rows, first key, lowest version and sum of the values are %s, want %s", got, want)
	}
}

func TestCopyWithCompositeKey(t *testing.T) {
	k := storagetest.NewKind()
	m := k.Mapping("pair", "pair")
	dsn := ready(t, []rkcyimpl.Mapping{m}).cfg.DSN
	execute(t, dsn, `ALTER TABLE pair DROP CONSTRAINT pair_pkey, ADD PRIMARY KEY (id, "user")`)
	m.Columns[1].Key = true
	target := open(t, Config{DSN: dsn, Mappings: []rkcyimpl.Mapping{m}})
	logStatements(t, target, "pair")
	changes := numbered(0, pgwrite.MinBulkRows, 1,
		func(key string, _ int) proto.Message { return k.Thing(key, map[string]any{"user": "a/b"}) })
	for _, c := range creations(changes) {
		c.Key = txn.JoinKey(c.GetKey(), "a/b")
	}
	for _, want := range []string{"COPY pair", "INSERT pair"} {
		writeInBulk(t, target, batch("pair", changes...))
		wantStatements(t, target, want)
	}
}

// A row that fails in a late chunk is set aside like any other, and a later COPY supersedes it.
func TestRejectedRowInBulkUpdate(t *testing.T) {
	const n = 2*pgwrite.ChunkRows + 1
	k := storagetest.NewKind()
	plain := func(key string, _ int) proto.Message { return k.Thing(key, nil) }
	for name, bad := range map[string]*rkcyv1.Change{
		"constraint": named(k, "last", "rude"),
		"encoding":   {Key: "last", After: &rkcyv1.Instance{Version: 1, Value: []byte{0xff}}},
	} {
		t.Run(name, func(t *testing.T) {
			target := constrained(t, k, decent)
			bisect(t, target, batch(storagetest.First, append(creations(numbered(0, n, 1, plain)), bad)...))
			if got := query[string](t, target, `SELECT (SELECT count(*) FROM first) || ' ' || string_agg(key, ' ') FROM `+
				pgtable.RejectedTable); got != fmt.Sprint(n, " last") {
				t.Errorf("the rows and the rejected keys are %s, want %d last", got, n)
			}
			writeInBulk(t, target, batch(storagetest.First, append(creations(numbered(n, n+pgwrite.MinBulkRows, 1, plain)),
				named(k, "last", ""))...))
			wantRejected(t, target, "")
		})
	}
}

// The chunks that the server has already written are rolled back with the update.
func TestBulkUpdateIsAtomic(t *testing.T) {
	k := storagetest.NewKind()
	target := ready(t, storagetest.Mappings(k))
	changes := creations(numbered(0, 4*pgwrite.ChunkRows, 1, func(key string, _ int) proto.Message { return k.Thing(key, nil) }))
	last := changes[len(changes)-1].GetAfter()
	last.Value = append(last.Value, 0xf8, 0x07, 1) // field 127, which only a newer program knows
	if err := target.Apply(t.Context(), update(0, storagetest.First, changes...)); !errors.Is(err, storageapi.ErrPermanent) ||
		!strings.Contains(err.Error(), "newer program") {
		t.Errorf("got %v, want a permanent error", err)
	}
	if err := target.Apply(t.Context(), update(1, storagetest.First, changes[:pgwrite.MinBulkRows]...)); !errors.Is(err,
		storageapi.ErrStale) {
		t.Errorf("an update from cut number 1 returned %v, want ErrStale", err)
	}
	wantRows(t, target, "", "")
}

// A foreign key that is checked after each statement may point to a later chunk of its own table.
func TestRowsReferToLaterChunk(t *testing.T) {
	const n = pgwrite.ChunkRows + 1
	k := storagetest.NewKind()
	target := constrained(t, k, `ALTER TABLE first ADD FOREIGN KEY ("user") REFERENCES first (id)`)
	changes := numbered(0, n, 1, func(key string, i int) proto.Message {
		return k.Thing(key, map[string]any{"user": fmt.Sprintf("%05d", (i+1)%n)})
	})
	if err := storagetest.WriteAll(t.Context(), target, batch(storagetest.First, creations(changes)...)); err != nil {
		t.Fatal(err)
	}
}

// PostgreSQL does not allow COPY into a table with row-level security.
func TestRowSecurityDisablesCopy(t *testing.T) {
	k := storagetest.NewKind()
	owner := ready(t, storagetest.Mappings(k))
	logStatements(t, owner, "first")
	name := "writer_" + query[string](t, owner, "SELECT current_database()::text")
	execute(t, owner.cfg.DSN, fmt.Sprintf(`CREATE ROLE %[1]s; GRANT ALL ON ALL TABLES IN SCHEMA public TO %[1]s;
ALTER TABLE first ENABLE ROW LEVEL SECURITY; CREATE POLICY everything ON first TO %[1]s USING (true)`, role(name)))
	target := open(t, Config{DSN: owner.cfg.DSN + "&role=" + url.QueryEscape(name), Mappings: storagetest.Mappings(k)})
	writeInBulk(t, target, batch(storagetest.First, creations(numbered(0, pgwrite.MinBulkRows, 1,
		func(key string, _ int) proto.Message { return k.Thing(key, nil) }))...))
	wantStatements(t, owner, "INSERT first")
}

// An array carries every value that CheckTypes accepts for its column.
func TestArraysCarryCheckedValues(t *testing.T) {
	target := ready(t, nil)
	for typ, want := range map[string]string{
		pgtype.Text: "<nil> string []uint8", pgtype.JSONB: "<nil> string []uint8", pgtype.Bytea: "<nil> []uint8",
		pgtype.Boolean: "<nil> bool", pgtype.Smallint: "<nil> int32", pgtype.Integer: "<nil> int32",
		pgtype.Bigint: "<nil> int32 int64", pgtype.Real: "<nil> float32", pgtype.Double: "<nil> float64",
	} {
		columns := []rkcyimpl.Column{{Type: typ}}
		table := pgtable.New(rkcyimpl.Mapping{Columns: append(columns, rkcyimpl.Column{Type: pgtype.Text, Key: true})})
		var accepted []string
		rows := pgwrite.NewRows(table, 0)
		for _, v := range []rkcyimpl.Value{
			{}, {Kind: rkcyimpl.KindText, Bytes: []byte("-1")}, {Kind: rkcyimpl.KindBytes, Bytes: []byte("-1")},
			{Kind: rkcyimpl.KindBool, Bits: 1}, {Kind: rkcyimpl.KindInt32, Bits: math.MaxUint64},
			{Kind: rkcyimpl.KindInt64, Bits: math.MaxUint64}, {Kind: rkcyimpl.KindFloat32, Bits: uint64(math.Float32bits(-1))},
			{Kind: rkcyimpl.KindFloat64, Bits: math.Float64bits(-1)},
		} {
			if values := []rkcyimpl.Value{v}; table.CheckTypes(values) == nil {
				accepted = append(accepted, fmt.Sprintf("%T", v.Any()))
				rows.Add(pgwrite.BatchChange{}, values)
			}
		}
		if got := strings.Join(accepted, " "); got != want {
			t.Errorf("%s accepts %s, want %s", typ, got, want)
		}
		element := cmp.Or(map[string]string{pgtype.Bytea: `,"\\x2d31"`, pgtype.Boolean: ",t"}[typ], ",-1")
		for rows, want := range map[*pgwrite.Rows]string{
			pgwrite.NewRows(table, 0): "{}", rows: "{NULL" + strings.Repeat(element, len(accepted)-1) + "}",
		} {
			var got string
			sql := fmt.Sprintf("SELECT $1::%s::text", pgtable.TransferOf(columns[0]))
			if err := target.pool.QueryRow(t.Context(), sql, rows.Array(0)).Scan(&got); err != nil || got != want {
				t.Errorf("%s: the server has read %s (%v), want %s", typ, got, err, want)
			}
		}
	}
}
