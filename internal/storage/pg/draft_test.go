package pg_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"testing/fstest"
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
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A draft for an empty database creates every table, and a draft for a new version of a Concern
// keeps the data. Both satisfy the mappings and can be rolled back.
func TestDraft(t *testing.T) {
	before, parseBefore := hero(t, "string id = 1; string name = 2;")
	after, parseAfter := hero(t, `string id = 1; string name = 2; int64 level = 3; optional string title = 4; repeated string skills = 5;
		Place home = 6; bool on = 7; bytes raw = 8; map<string, string> user = 9; double ratio = 10; int32 end = 11;
			optional bytes some = 12;`)
	after.Columns[2].Index, after.Indexes = true, []string{"name, (COALESCE(title, '')) DESC, id DESC"}
	dsn := devpostgres.Test(t).NewDatabase(t)
	open := func(mappings ...rkcyimpl.Mapping) *pg.Target {
		t.Helper()
		o, err := pg.Open(pg.Config{DSN: dsn, Mappings: mappings})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(o.Close)
		return o
	}
	migrations := fstest.MapFS{}
	draft := func(target *pg.Target) string {
		t.Helper()
		text, err := target.Draft(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return text
	}
	use := func(file, text string) {
		t.Helper()
		migrations[file] = &fstest.MapFile{Data: []byte(text)}
		if _, err := pgmigrate.Up(t.Context(), dsn, migrations, nil); err != nil {
			t.Fatalf("%v\n%s", err, text)
		}
	}
	kind := storagetest.NewKind()
	own := kind.Mapping("own", "own")
	if _, err := pgmigrate.Up(t.Context(), dsn, nil, nil); err != nil {
		t.Fatal(err)
	}
	old := open(before, own)
	use("00001_first.sql", draft(old))
	if err := old.CheckSchema(t.Context()); err != nil {
		t.Fatal(err)
	}
	if text := draft(old); text != "" {
		t.Errorf("nothing is missing, but: %s", text)
	}
	put := func(o *pg.Target, h proto.Message) {
		t.Helper()
		if err := storagetest.WriteAll(t.Context(), o, storageapi.Batch{
			Partition: storageapi.Partition{Concern: "hero", Generation: 1}, Changes: []*rkcyv1.Change{storagetest.Put(h, 1)},
		}); err != nil {
			t.Fatal(err)
		}
	}
	put(old, parseBefore(`{"id":"h1","name":"Anna"}`))
	next := open(after, own)
	text := draft(next)
	golden := filepath.Join("testdata", "draft.sql")
	if want, err := os.ReadFile(golden); err != nil || string(want) != text {
		t.Errorf("%v; the draft is\n%s", err, text)
	}
	indexes, err := next.DraftIndexes(t.Context())
	if want, _ := os.ReadFile(filepath.Join("testdata", "draft_indexes.sql")); err != nil || string(want) != indexes {
		t.Errorf("%v; the draft is\n%s", err, indexes)
	}
	use("00002_more.sql", text)
	use("00003_indexes.sql", indexes)
	if indexes, err := next.DraftIndexes(t.Context()); err != nil || indexes != "" {
		t.Errorf("no index is missing, but: %v, %s", err, indexes)
	}
	if err := next.CheckSchema(t.Context()); err != nil {
		t.Error(err)
	}
	// Existing rows, and rows written by an older program, load with the new fields unset.
	put(old, parseBefore(`{"id":"h2","name":"Bert"}`))
	for id, want := range map[string]proto.Message{
		"h1": parseAfter(`{"id":"h1","name":"Anna"}`), "h2": parseAfter(`{"id":"h2","name":"Bert"}`),
	} {
		found, err := next.Load(t.Context(), "hero", []string{id})
		if err != nil {
			t.Fatal(err)
		}
		got := after.New()
		if err := proto.Unmarshal(found[id].GetValue(), got); err != nil || !proto.Equal(got, want) {
			t.Errorf("%s is %v, %v; want %v", id, got, err, want)
		}
	}
	// Ambiguous changes are left to the user.
	conn, err := pgx.Connect(t.Context(), dsn)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(context.Background()) }()
	if _, err := conn.Exec(t.Context(), "ALTER TABLE hero ALTER COLUMN level TYPE text"); err != nil {
		t.Fatal(err)
	}
	if text := draft(next); !strings.Contains(text, "-- To be done by hand: table hero: column level is text, want bigint\n") ||
		strings.Contains(text, "ALTER") {
		t.Errorf("the draft is\n%s", text)
	}
}

// A renamed column or table keeps its values: the draft does not recreate it, and is rejected until
// the user has resolved it.
func TestDraftFlagsPossibleRenames(t *testing.T) {
	before, parseBefore := hero(t, "string id = 1; int32 coins = 2; string name = 3;")
	after, parseAfter := hero(t, "string id = 1; int64 gold = 2; string name = 3; string title = 4;")
	dsn := devpostgres.Test(t).NewDatabase(t)
	open := func(m rkcyimpl.Mapping) *pg.Target { return openOne(t, dsn, m) }
	migrations := fstest.MapFS{"00001_first.sql": {Data: []byte("-- +goose Up\n" + pg.Schema(before))}}
	migrate := func() error {
		_, err := pgmigrate.Up(t.Context(), dsn, migrations, nil)
		return err
	}
	if err := migrate(); err != nil {
		t.Fatal(err)
	}
	if err := storagetest.WriteAll(t.Context(), open(before), storageapi.Batch{
		Partition: storageapi.Partition{Concern: "hero", Generation: 1},
		Changes:   []*rkcyv1.Change{storagetest.Put(parseBefore(`{"id":"h1","coins":50,"name":"Anna"}`), 3)},
	}); err != nil {
		t.Fatal(err)
	}
	finish := func(m rkcyimpl.Mapping, file string, replace ...string) {
		t.Helper()
		text, err := open(m).Draft(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		migrations[file] = &fstest.MapFile{Data: []byte(text)}
		if err := migrate(); txn.CodeOf(err) != errcode.FailedPrecondition ||
			!strings.Contains(err.Error(), file+" is an unfinished draft") {
			t.Fatalf("an unfinished draft gave %v:\n%s", err, text)
		}
		for i := 0; i < len(replace); i += 2 {
			if strings.Count(text, replace[i]) != 1 {
				t.Fatalf("%q is not in\n%s", replace[i], text)
			}
			text = strings.Replace(text, replace[i], replace[i+1], 1)
		}
		var lines []string
		for l := range strings.Lines(text) {
			if !strings.HasPrefix(l, "-- To be done by hand") {
				lines = append(lines, l)
			}
		}
		migrations[file] = &fstest.MapFile{Data: []byte(strings.Join(lines, ""))}
		if err := migrate(); err != nil {
			t.Fatalf("%v\n%s", err, lines)
		}
		if err := open(m).CheckSchema(t.Context()); err != nil {
			t.Fatal(err)
		}
		found, err := open(m).Load(t.Context(), "hero", []string{"h1"})
		got := m.New()
		if err := errors.Join(err, proto.Unmarshal(found["h1"].GetValue(), got)); err != nil ||
			!proto.Equal(got, parseAfter(`{"id":"h1","gold":50,"name":"Anna"}`)) {
			t.Errorf("%s: the existing row is %v, %v", file, got, err)
		}
	}
	finish(after, "00002_gold.sql", `--   [(rkcy.v1.field).column = {name: "coins"}]`,
		"ALTER TABLE hero RENAME COLUMN coins TO gold; ALTER TABLE hero ALTER COLUMN gold TYPE bigint;")
	after.Table = "heroes"
	text, err := open(after).Draft(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	create := text[strings.Index(text, "CREATE TABLE"):strings.Index(text, "\n-- +goose Down")]
	finish(after, "00003_heroes.sql", create, "ALTER TABLE hero RENAME TO heroes;\n")
}

func TestDraftSuspectsNoRenameOfPlatformTables(t *testing.T) {
	table := func(name string) rkcyimpl.Mapping {
		m, _ := hero(t, "string id = 1; string name = 2;")
		m.Table = name
		return m
	}
	for added, unused := range map[string][]rkcyimpl.Mapping{
		"hero":     {storageapi.ListMapping("quest_queue", nil), storageapi.UniqueMapping("quest_name", nil), table("rkcy_job")},
		"rkcy_job": {table("hero")},
	} {
		dsn, schema := devpostgres.Test(t).NewDatabase(t), "-- +goose Up\n"
		for _, m := range unused {
			schema += pg.Schema(m)
		}
		if _, err := pgmigrate.Up(t.Context(), dsn, fstest.MapFS{"00001_unused.sql": {Data: []byte(schema)}}, nil); err != nil {
			t.Fatal(err)
		}
		target, err := pg.Open(pg.Config{DSN: dsn, Mappings: []rkcyimpl.Mapping{table(added)}})
		if err != nil {
			t.Fatal(err)
		}
		text, err := target.Draft(t.Context())
		target.Close()
		if err != nil || !strings.Contains(text, "CREATE TABLE") || strings.Contains(text, "by hand") {
			t.Errorf("the draft for %s: %v\n%s", added, err, text)
		}
	}
}

// A preexisting table gets the platform's columns, with valid defaults.
func TestDraftAddsPlatformColumnsToExistingTable(t *testing.T) {
	m, parse := hero(t, "string id = 1; string name = 2;")
	dsn := devpostgres.Test(t).NewDatabase(t)
	migrations := fstest.MapFS{
		"00001_own.sql": {
			Data: []byte("-- +goose Up\nCREATE TABLE hero (id text PRIMARY KEY, name text NOT NULL);\n" +
				"INSERT INTO hero VALUES ('h1', 'Anna');\n"),
		},
	}
	if _, err := pgmigrate.Up(t.Context(), dsn, migrations, nil); err != nil {
		t.Fatal(err)
	}
	target, err := pg.Open(pg.Config{DSN: dsn, Mappings: []rkcyimpl.Mapping{m}})
	if err != nil {
		t.Fatal(err)
	}
	defer target.Close()
	text, err := target.Draft(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	migrations["00002_draft.sql"] = &fstest.MapFile{Data: []byte(text)}
	if _, err := pgmigrate.Up(t.Context(), dsn, migrations, nil); err != nil {
		t.Fatalf("%v\n%s", err, text)
	}
	found, err := target.Load(t.Context(), "hero", []string{"h1"})
	got := m.New()
	if err := errors.Join(err, proto.Unmarshal(found["h1"].GetValue(), got)); err != nil ||
		!proto.Equal(got, parse(`{"id":"h1","name":"Anna"}`)) {
		t.Errorf("the row is %v, %v\n%s", got, err, text)
	}
}

// The column of a removed field stays for older programs, and new rows are written without it.
func TestDraftKeepsColumnOfRemovedField(t *testing.T) {
	before, parseBefore := hero(t, "string id = 1; int64 coins = 2; string name = 3;")
	after, parse := hero(t, "string id = 1; reserved 2; string name = 3;")
	dsn := devpostgres.Test(t).NewDatabase(t)
	migrations := fstest.MapFS{"00001_first.sql": {Data: []byte("-- +goose Up\n" + pg.Schema(before))}}
	if _, err := pgmigrate.Up(t.Context(), dsn, migrations, nil); err != nil {
		t.Fatal(err)
	}
	open := func(m rkcyimpl.Mapping) *pg.Target { return openOne(t, dsn, m) }
	target := open(after)
	text, err := target.Draft(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	migrations["00002_gone.sql"] = &fstest.MapFile{Data: []byte(text)}
	if _, err := pgmigrate.Up(t.Context(), dsn, migrations, nil); err != nil {
		t.Fatalf("%v\n%s", err, text)
	}
	if err := target.CheckSchema(t.Context()); err != nil {
		t.Error(err)
	}
	if err := storagetest.WriteAll(t.Context(), target, storageapi.Batch{
		Partition: storageapi.Partition{Concern: "hero", Generation: 1},
		Changes:   []*rkcyv1.Change{storagetest.Put(parse(`{"id":"h1","name":"Anna"}`), 1)},
	}); err != nil {
		t.Fatal(err)
	}
	found, err := open(before).Load(t.Context(), "hero", []string{"h1"})
	got := before.New()
	if err := errors.Join(err, proto.Unmarshal(found["h1"].GetValue(), got)); err != nil ||
		!proto.Equal(got, parseBefore(`{"id":"h1","name":"Anna"}`)) {
		t.Errorf("an older program reads %v, %v\n%s", got, err, text)
	}
}

func TestDraftDropsOnlyOwnIndexesOfRemovedField(t *testing.T) {
	before, _ := hero(t, "string id = 1; string tenant = 2; string name = 3; int64 coins = 4;")
	before.Indexes, before.Columns[1].Index = []string{"tenant, name", "(coins * 2)", "id DESC"}, true
	after, _ := hero(t, "string id = 1; string name = 3; reserved 2, 4;")
	renamed, _ := hero(t, "string id = 1; string org = 2; string name = 3; int64 coins = 4;")
	d := newSharedDatabase(t, before)
	d.exec(`ALTER TABLE hero ADD UNIQUE (coins), ADD CHECK (tenant <> ''); CREATE INDEX by_hand ON hero (coins, id)`)
	if text, err := openOne(t, d.dsn, renamed).DraftIndexes(t.Context()); err != nil || text != "" {
		t.Errorf("the draft for a field that may have been renamed: %v\n%s", err, text)
	}

	target := d.release(after)
	indexes, err := target.DraftIndexes(t.Context())
	d.must(err)
	migrations := fstest.MapFS{}
	apply := func(text string) {
		t.Helper()
		migrations[fmt.Sprintf("%05d_next.sql", len(migrations)+1)] = &fstest.MapFile{Data: []byte(text)}
		_, err := pgmigrate.Up(t.Context(), d.dsn, migrations, nil)
		d.must(err)
	}
	apply(indexes)
	up, down, _ := strings.Cut(indexes, "-- +goose Down")
	var dropped []string
	for _, match := range regexp.MustCompile(`IF EXISTS (\w+)`).FindAllStringSubmatch(up, -1) {
		dropped = append(dropped, match[1])
	}
	if got, want := strings.Join(dropped, " "), "hero_expr_idx hero_tenant_idx hero_tenant_name_idx"; got != want {
		t.Errorf("dropped %s, want %s", got, want)
	}
	warnings, err := pg.Warnings(t.Context(), target)
	if len(warnings) != 2 || !strings.Contains(warnings[0], "hero_coins_key") || !strings.Contains(warnings[1], "hero_tenant_check") {
		t.Errorf("got %q, %v; want a warning for each constraint", warnings, err)
	}
	if again, err := target.DraftIndexes(t.Context()); err != nil || again != "" {
		t.Errorf("the next draft: %v\n%s", err, again)
	}
	apply("-- +goose Up" + down)
	if again, err := target.DraftIndexes(t.Context()); err != nil || again != indexes {
		t.Errorf("the section Down has not restored everything: %v\n%s", err, again)
	}
}

// A column that was added by hand is taken neither for a removed field nor for a renamed one.
func TestDraftLeavesColumnAddedByHand(t *testing.T) {
	before, _ := hero(t, "string id = 1;")
	after, _ := hero(t, "string id = 1; string title = 2;")
	d := newSharedDatabase(t, before)
	d.exec(`ALTER TABLE hero ADD crm_id text, ADD rank int CHECK (rank > 0); CREATE UNIQUE INDEX ON hero (crm_id);
		CREATE INDEX ON hero (rank)`)
	wantNothing := func(target *pg.Target) {
		t.Helper()
		tables, tablesErr := target.Draft(t.Context())
		indexes, indexesErr := target.DraftIndexes(t.Context())
		warnings, err := pg.Warnings(t.Context(), target)
		if err := errors.Join(tablesErr, indexesErr, err); err != nil || tables+indexes != "" || len(warnings) > 0 {
			t.Errorf("got %v, %q\n%s%s", err, warnings, tables, indexes)
		}
	}
	wantNothing(d.first)
	wantNothing(d.release(after)) // a question about a rename would leave the column title missing

	d.exec("DELETE FROM rkcy_model") // as in a new database, which has only run the migrations
	wantNothing(openOne(t, d.dsn, after))
	d.exec("ALTER TABLE hero ADD region text NOT NULL")
	d.wantReasons(d.first)
	if text, err := d.first.Draft(t.Context()); err != nil || strings.Contains(text, "ALTER COLUMN region") ||
		!strings.Contains(text, pgmigrate.ByHand+"table hero: column region is NOT NULL without a default") {
		t.Errorf("the draft must not choose a default for the column: %v\n%s", err, text)
	}
}

// The draft converts a jsonb column to the same times that Fit leaves in memory.
func TestDraftConvertsTimestampFromJSON(t *testing.T) {
	m, parse := hero(t, "string id = 1; google.protobuf.Timestamp born = 2;")
	times := []string{
		"null", `"0001-01-01T00:00:00Z"`, `"1969-12-31T23:59:59.999999999Z"`, `"2026-03-29T01:30:00.120Z"`,
		`"9999-12-31T23:59:59.999999999Z"`,
	}
	first := "-- +goose Up\n" + strings.Replace(pg.Schema(m), pgtype.TimestampTZ, pgtype.JSONB, 1)
	for i, at := range times {
		first += fmt.Sprintf("INSERT INTO hero VALUES ('%d', nullif('%s', 'null')::jsonb, 1, now());\n", i, at)
	}
	dsn := devpostgres.Test(t).NewDatabase(t)
	migrations := fstest.MapFS{"00001_first.sql": {Data: []byte(first)}}
	if _, err := pgmigrate.Up(t.Context(), dsn, migrations, nil); err != nil {
		t.Fatal(err)
	}
	target := openOne(t, dsn, m)
	text, err := target.Draft(t.Context())
	byHand := regexp.MustCompile("-- To be done by hand.*")
	if err != nil || len(byHand.FindAllString(text, -1)) != 1 {
		t.Fatalf("%v; want one line to delete in\n%s", err, text)
	}
	up, down, _ := strings.Cut(byHand.ReplaceAllString(text, ""), "-- +goose Down")
	migrations["00002_born.sql"] = &fstest.MapFile{Data: []byte(up)}
	migrations["00003_back.sql"] = &fstest.MapFile{Data: []byte("-- +goose Up" + down)}
	migrations["00004_again.sql"] = &fstest.MapFile{Data: []byte(up)}
	if _, err := pgmigrate.Up(t.Context(), dsn, migrations, nil); err != nil {
		t.Fatalf("%v\n%s", err, text)
	}
	if err := target.CheckSchema(t.Context()); err != nil {
		t.Fatal(err)
	}
	for i, at := range times {
		id := strconv.Itoa(i)
		got, want := m.New(), parse(fmt.Sprintf(`{"id":%q,"born":%s}`, id, at))
		found, err := target.Load(t.Context(), "hero", []string{id})
		err = errors.Join(err, proto.Unmarshal(found[id].GetValue(), got), pgtype.Fit(want)(time.Time{}, want))
		if err != nil || !proto.Equal(got, want) {
			t.Errorf("%s became %v, %v; want %v", at, got, err, want)
		}
	}
}

// PostgreSQL rejects CREATE INDEX CONCURRENTLY on a partitioned table.
func TestDraftIndexesPartitionedTable(t *testing.T) {
	m, _ := hero(t, "string id = 1; int64 level = 2;")
	dsn := devpostgres.Test(t).NewDatabase(t)
	first := "-- +goose Up\n" + strings.Replace(pg.Schema(m), "WITH (fillfactor = 85)", "PARTITION BY HASH (id)", 1)
	migrations := fstest.MapFS{"00001_first.sql": {Data: []byte(first)}}
	if _, err := pgmigrate.Up(t.Context(), dsn, migrations, nil); err != nil {
		t.Fatal(err)
	}
	m.Indexes = []string{"level, id"}
	text, err := openOne(t, dsn, m).DraftIndexes(t.Context())
	if err != nil || text == "" {
		t.Fatalf("the draft is %q, %v", text, err)
	}
	migrations["00002_indexes.sql"] = &fstest.MapFile{Data: []byte(text)}
	if _, err := pgmigrate.Up(t.Context(), dsn, migrations, nil); err != nil {
		t.Fatalf("%v\n%s", err, text)
	}
}
