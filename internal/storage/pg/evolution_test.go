package pg_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/bufbuild/protocompile"
	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// hero returns the mapping that the generator would produce for one version of a message.
func hero(t *testing.T, fields string) (m rkcyimpl.Mapping, parse func(json string) proto.Message) {
	t.Helper()
	return heroAt(t, fields, "string city = 1;")
}

func heroAt(t *testing.T, fields, place string) (m rkcyimpl.Mapping, parse func(json string) proto.Message) {
	t.Helper()
	compiler := protocompile.Compiler{
		Resolver: protocompile.WithStandardImports(&protocompile.SourceResolver{
			Accessor: protocompile.SourceAccessorFromMap(map[string]string{
				"hero.proto": `syntax = "proto3"; import "google/protobuf/timestamp.proto"; message Hero { ` + fields +
					` } message Place { ` + place + ` }`,
			}),
		}),
	}
	files, err := compiler.Compile(context.Background(), "hero.proto")
	if err != nil {
		t.Fatal(err)
	}
	desc := files[0].Messages().ByName("Hero")
	m = rkcyimpl.Mapping{Concern: "hero", Table: "hero", New: func() proto.Message { return dynamicpb.NewMessage(desc) }}
	var numbers []protowire.Number
	for i := range desc.Fields().Len() {
		fd := desc.Fields().Get(i)
		if fd.JSONName() == "unstored" { // stands for the option transient, which this file cannot import
			continue
		}
		numbers = append(numbers, fd.Number())
		c := rkcyimpl.Column{Name: string(fd.Name()), Type: pgtype.Type(fd), Key: fd.Number() == 1, NotNull: !pgtype.Nullable(fd)}
		if pgtype.Textual(fd) {
			c.Type, c.Text = pgtype.Described(fd)[0].GetType(), true
		}
		m.Columns = append(m.Columns, c)
	}
	codec := pgtype.NewCodec(m.New, numbers...)
	m.Encode, m.Decode = codec.Encode, codec.Decode
	return m, func(json string) proto.Message {
		h := m.New()
		if err := protojson.Unmarshal([]byte(json), h); err != nil {
			t.Fatal(err)
		}
		return h
	}
}

// After a Concern gains fields, the old program keeps working with the new tables and preserves the
// columns it does not know, also in the changes of the new program.
func TestSchemaEvolution(t *testing.T) {
	before, parseBefore := hero(t, "string id = 1; string name = 2;")
	after, parseAfter := hero(t, "string id = 1; string name = 2; int64 level = 3; optional string title = 4; "+
		"repeated string skills = 5; Place home = 6;")
	dsn := devpostgres.Test(t).NewDatabase(t)
	if _, err := pgmigrate.Up(t.Context(), dsn, nil, nil); err != nil {
		t.Fatal(err)
	}
	conn, err := pgx.Connect(t.Context(), dsn)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(context.Background()) }()
	exec := func(sql string) {
		t.Helper()
		if _, err := conn.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}
	exec(pg.Schema(before))
	target := func(m rkcyimpl.Mapping) *pg.Target { return openOne(t, dsn, m) }
	old, next := target(before), target(after)
	put := func(o *pg.Target, version uint64, h proto.Message) {
		t.Helper()
		err := storagetest.WriteAll(t.Context(), o, storageapi.Batch{
			Partition: storageapi.Partition{Concern: "hero", Generation: 1},
			Changes:   []*rkcyv1.Change{storagetest.Put(h, version)},
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	want := func(o *pg.Target, m rkcyimpl.Mapping, id string, want proto.Message) {
		t.Helper()
		found, err := o.Load(t.Context(), "hero", []string{id})
		if err != nil {
			t.Fatal(err)
		}
		got := m.New()
		if err := proto.Unmarshal(found[id].GetValue(), got); err != nil || !proto.Equal(got, want) {
			t.Errorf("%s is %v, %v; want %v", id, got, err, want)
		}
	}
	put(old, 1, parseBefore(`{"id":"h1","name":"Anna"}`))
	if err := next.CheckSchema(t.Context()); err == nil {
		t.Error("missing columns were not reported")
	}
	// Like a migration, add defaults for programs that do not know the columns.
	exec(`ALTER TABLE hero ADD COLUMN level bigint NOT NULL DEFAULT 0, ADD COLUMN title text,
		ADD COLUMN skills jsonb NOT NULL DEFAULT '[]', ADD COLUMN home jsonb`)
	for name, o := range map[string]*pg.Target{"before": old, "after": next} {
		if err := o.CheckSchema(t.Context()); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
	want(next, after, "h1", parseAfter(`{"id":"h1","name":"Anna"}`))
	full := `"level":"7","title":"Dr","skills":["a","b"],"home":{"city":"Bonn"}}`
	put(next, 2, parseAfter(`{"id":"h1","name":"Anna",`+full))
	// The old program loads the new fields as unknown fields, and writes them back.
	found, err := old.Load(t.Context(), "hero", []string{"h1"})
	loaded := before.New()
	if err := errors.Join(err, proto.Unmarshal(found["h1"].GetValue(), loaded)); err != nil {
		t.Fatal(err)
	}
	proto.Merge(loaded, parseBefore(`{"name":"Berta"}`))
	put(old, 3, loaded)
	put(old, 1, parseBefore(`{"id":"h2","name":"Carl"}`))
	want(next, after, "h1", parseAfter(`{"id":"h1","name":"Berta",`+full))
	want(next, after, "h2", parseAfter(`{"id":"h2","name":"Carl"}`))
	// A change from the new program reaches an old storage worker. It also clears fields.
	put(old, 4, parseAfter(`{"id":"h1","name":"Dora","level":8}`))
	want(next, after, "h1", parseAfter(`{"id":"h1","name":"Dora","level":8}`))
}

// Fields that no release has recorded are detected anywhere in an instance.
func TestFieldsOfNewerPrograms(t *testing.T) {
	const fields = "string id = 1; Place home = 2; repeated Place trips = 3; map<string, Place> friends = 4; " +
		"map<string, string> notes = 5; "
	before, _ := heroAt(t, fields+"reserved 9;", "string city = 1;")
	_, parse := heroAt(t, fields+"string gone = 9; int64 level = 10;", "string city = 1; string zip = 2;")
	dsn := devpostgres.Test(t).NewDatabase(t)
	if _, err := pgmigrate.Up(t.Context(), dsn, nil, nil); err != nil {
		t.Fatal(err)
	}
	conn, err := pgx.Connect(t.Context(), dsn)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(context.Background()) }()
	if _, err := conn.Exec(t.Context(), pg.Schema(before)); err != nil {
		t.Fatal(err)
	}
	old, err := pg.Open(pg.Config{DSN: dsn, Mappings: []rkcyimpl.Mapping{before}})
	if err != nil {
		t.Fatal(err)
	}
	defer old.Close()
	for _, c := range []struct{ json, want string }{
		{`{"id":"h","home":{"city":"Bonn"},"trips":[{"city":"Ulm"}],"friends":{"b":{"city":"Hof"}},"notes":{"c":"d"}}`, ""},
		{`{"id":"h","gone":"x"}`, ""},
		{`{"id":"h","level":"7"}`, "field 10 of Hero"},
		{`{"id":"h","gone":"x","level":"7"}`, "field 10 of Hero"},
		{`{"id":"h","home":{"zip":"53111"}}`, "field 2 of Place"},
		{`{"id":"h","trips":[{},{"zip":"53111"}]}`, "field 2 of Place"},
		{`{"id":"h","friends":{"b":{"zip":"53111"}}}`, "field 2 of Place"},
	} {
		err := storagetest.WriteAll(t.Context(), old, storageapi.Batch{
			Partition: storageapi.Partition{Concern: "hero", Generation: 1},
			Changes:   []*rkcyv1.Change{storagetest.Put(parse(c.json), 1)},
		})
		switch {
		case c.want == "" && err != nil:
			t.Errorf("%s: %v", c.json, err)
		case c.want != "" && (!errors.Is(err, storageapi.ErrPermanent) || !strings.Contains(err.Error(), c.want)):
			t.Errorf("%s gave %v, want %q", c.json, err, c.want)
		}
	}
}

// openOne opens a target with a single table until the test ends.
func openOne(t *testing.T, dsn string, m rkcyimpl.Mapping) *pg.Target {
	t.Helper()
	target, err := pg.Open(pg.Config{DSN: dsn, Mappings: []rkcyimpl.Mapping{m}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(target.Close)
	return target
}
