package pg

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// worded returns an instance with n words.
func worded(k storagetest.Kind, id string, n int, double float64) proto.Message {
	m := k.Thing(id, map[string]any{"order": int32(n), "double": double}) //nolint:gosec // the value is too small to overflow
	words := m.ProtoReflect().Mutable(m.ProtoReflect().Descriptor().Fields().ByName("words")).List()
	for i := range n {
		words.Append(protoreflect.ValueOfString(fmt.Sprint("word ", i)))
	}
	return m
}

func query[T any](t *testing.T, target *Target, sql string) (out T) {
	t.Helper()
	if err := target.pool.QueryRow(t.Context(), sql).Scan(&out); err != nil {
		t.Fatal(err)
	}
	return out
}

// Unchanged child rows are not rewritten, and no child row outlives its instance.
func TestChildRows(t *testing.T) {
	k := storagetest.NewKind()
	target := ready(t, []rkcyimpl.Mapping{k.ChildMapping("own", "own")})
	apply := func(m proto.Message, version uint64) {
		t.Helper()
		if err := storagetest.WriteAll(t.Context(), target, batch("own", storagetest.Put(m, version))); err != nil {
			t.Fatal(err)
		}
	}
	const rows = `SELECT string_agg(format('%s %s %s', "order", word, xmin), ',' ORDER BY "order") FROM own_word`
	apply(worded(k, "a", 3, 1), 1)
	before := query[string](t, target, rows)
	apply(worded(k, "a", 3, 2), 2)
	if now := query[string](t, target, rows); now != before {
		t.Errorf("rows were written again:\n%s\n%s", before, now)
	}
	apply(worded(k, "a", 2, 2), 3)
	if now := query[string](t, target, rows); !strings.HasPrefix(before, now+",") {
		t.Errorf("got\n%s\nof\n%s", now, before)
	}
	if err := storagetest.WriteAll(t.Context(), target, batch("own", storagetest.Delete("a"))); err != nil {
		t.Fatal(err)
	}
	if n := query[int](t, target, "SELECT count(*)::int FROM own_word"); n != 0 {
		t.Errorf("%d orphaned rows", n)
	}
}

// Rows are written in an order that satisfies a child table's foreign key.
func TestChildForeignKey(t *testing.T) {
	k := storagetest.NewKind()
	target := ready(t, []rkcyimpl.Mapping{k.ChildMapping("own", "own")})
	if _, err := target.pool.Exec(t.Context(), `ALTER TABLE own_word ADD FOREIGN KEY (thing_id) REFERENCES own (id)`); err != nil {
		t.Fatal(err)
	}
	for _, changes := range [][2]proto.Message{{worded(k, "a", 2, 0), worded(k, "b", 3, 0)}, {worded(k, "a", 1, 0), worded(k, "c", 3, 0)}} {
		put := batch("own", storagetest.Put(changes[0], 1), storagetest.Put(changes[1], 1), storagetest.Delete("b"),
			storagetest.Delete("nobody"))
		if err := storagetest.WriteAll(t.Context(), target, put); err != nil {
			t.Fatal(err)
		}
	}
	if n := query[int](t, target, "SELECT count(*)::int FROM own_word"); n != 4 {
		t.Errorf("%d words, want 4", n)
	}
}

// A read concurrent with writes sees an instance and its child rows at the same version.
func TestChildSnapshot(t *testing.T) {
	k := storagetest.NewKind()
	target := ready(t, []rkcyimpl.Mapping{k.ChildMapping("own", "own")})
	done := make(chan struct{})
	var wg sync.WaitGroup
	desc := k.New().ProtoReflect().Descriptor().Fields()
	reads := make([]int, 3)
	for i := range reads {
		wg.Go(func() {
			for {
				select {
				case <-done:
					return
				default:
				}
				got, err := target.Load(t.Context(), "own", []string{"a"})
				if err != nil {
					t.Error(err)
					return
				}
				m := k.New()
				if err := proto.Unmarshal(got["a"].GetValue(), m); err != nil {
					t.Error(err)
					return
				}
				words, want := m.ProtoReflect().Get(desc.ByName("words")).List().Len(), m.ProtoReflect().Get(desc.ByName("order")).Int()
				if int64(words) != want {
					t.Errorf("%d words where %d belong to the instance", words, want)
					return
				}
				reads[i]++
			}
		})
	}
	for n := range 300 {
		//nolint:gosec // the value is too small to overflow
		if err := storagetest.WriteAll(t.Context(), target,
			batch("own", storagetest.Put(worded(k, "a", n%7, 0), uint64(n+1)))); err != nil {
			t.Error(err)
			break
		}
	}
	close(done)
	wg.Wait()
	if reads[0]+reads[1]+reads[2] < 50 {
		t.Errorf("only %v reads", reads)
	}
}

func TestChildSchema(t *testing.T) {
	k := storagetest.NewKind()
	m := k.ChildMapping("own", "own")
	const want = `CREATE TABLE own_word (
    thing_id text    NOT NULL COLLATE "C",
    "order"  integer NOT NULL,
    word     text    NOT NULL COLLATE "C",
    PRIMARY KEY (thing_id, "order")
) WITH (fillfactor = 85);
CREATE INDEX ON own_word USING hash (word);
CREATE TABLE own_part (
    part     bytea NOT NULL,
    name     text  NOT NULL COLLATE "C",
    thing_id text  NOT NULL COLLATE "C",
    PRIMARY KEY (thing_id, name)
) WITH (fillfactor = 85);
CREATE TABLE own_note (
    thing_id text PRIMARY KEY COLLATE "C",
    note     text COLLATE "C"
) WITH (fillfactor = 85);
`
	if got := Schema(m); !strings.HasSuffix(got, want) {
		t.Errorf("got:\n%s", got)
	}
	dsn := devpostgres.Test(t).NewDatabase(t)
	target := readyAt(t, Config{DSN: dsn, Mappings: []rkcyimpl.Mapping{m}})
	if err := target.CheckSchema(t.Context()); err != nil {
		t.Fatal(err)
	}
	execute(t, dsn, `ALTER TABLE own_word DROP CONSTRAINT own_word_pkey; CREATE UNIQUE INDEX ON own_word ("order", thing_id, word);
		ALTER TABLE own_part DROP CONSTRAINT own_part_pkey; CREATE UNIQUE INDEX ON own_part (name, thing_id);
		ALTER TABLE own_word ALTER word TYPE integer USING 0; DROP TABLE own_note`)
	err := target.CheckSchema(t.Context())
	for _, want := range []string{
		"table own_word: column order, thing_id is not the primary key", "column word is integer, want text",
		"table own_note of own is missing",
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q is not in: %v", want, err)
		}
	}
	if err != nil && strings.Count(err.Error(), "\n") != 3 {
		t.Errorf("other faults too: %v", err)
	}
	// Table names that are already in use are rejected.
	other := k.ChildMapping("other", "own_word")
	other.Children[0].Table = appliedOffsetTable
	err = Config{DSN: dsn, Mappings: []rkcyimpl.Mapping{m, other}}.WithDefaults().Validate()
	for _, want := range []string{"share the table own_word", appliedOffsetTable + " is reserved for the platform"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q is not in: %v", want, err)
		}
	}
}

// The table has a column for each part of the key, and its child tables have one for the whole key.
func TestChildRowsOfCompositeKey(t *testing.T) {
	k := storagetest.NewKind()
	m := k.ChildMapping("own", "own")
	encode, decode := m.Encode, m.Decode
	m.Columns = append([]rkcyimpl.Column{{Name: "realm", Type: "text", Key: true}}, m.Columns...)
	m.Encode = func(in proto.Message) ([]any, error) {
		values, err := encode(in)
		realm, id, _ := strings.Cut(fmt.Sprint(values[0]), "/")
		return append([]any{realm, id}, values[1:]...), err
	}
	m.Decode = func(row []any) (proto.Message, error) {
		return decode(append([]any{fmt.Sprint(row[0], "/", row[1])}, row[2:]...))
	}
	target := ready(t, []rkcyimpl.Mapping{m})
	if err := storagetest.WriteAll(t.Context(), target, batch("own", storagetest.Put(worded(k, "eu/a", 3, 0), 1),
		storagetest.Put(worded(k, "us/a", 2, 0), 1))); err != nil {
		t.Fatal(err)
	}
	if err := storagetest.WriteAll(t.Context(), target, batch("own", storagetest.Delete("eu/a"))); err != nil {
		t.Fatal(err)
	}
	if got := query[string](t, target, "SELECT string_agg(thing_id, ',') FROM own_word"); got != "us/a,us/a" {
		t.Errorf("the child rows belong to %s, want two of us/a", got)
	}
}
