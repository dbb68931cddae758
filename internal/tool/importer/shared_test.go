package importer

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/dev/devpostgres"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/storage/sink"
	"github.com/rocketcycle/rocketcycle/internal/testkit/pgbouncer"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const sharedTables = `CREATE TYPE side AS ENUM ('left', 'right');
CREATE TABLE seat (since timestamptz, side side, price integer NOT NULL, lowest integer NOT NULL DEFAULT 0,
    holder text NOT NULL, PRIMARY KEY (since, side), CONSTRAINT lowest CHECK (price >= lowest));
CREATE TABLE venue (id integer PRIMARY KEY, name text UNIQUE);
INSERT INTO seat VALUES ('2026-01-02 03:04:05.6+00', 'left', 5, 0, 'anna');`

// When other programs change the columns that they own, the platform detects the changes in
// whatever order they commit. Their writes to the platform's columns are rejected.
func TestSharedTables(t *testing.T) {
	dsn := devpostgres.Test(t).NewDatabase(t)
	testSharedTables(t, dsn, dsn)
}

func TestSharedTablesThroughPooler(t *testing.T) {
	direct := devpostgres.Test(t).NewDatabase(t)
	testSharedTables(t, pgbouncer.Start(t, direct, 2, "server_round_robin = 1").DSN(), direct)
}

// testSharedTables connects the platform to dsn, and the other programs to direct.
func testSharedTables(t *testing.T, dsn, direct string) {
	conn, err := pgx.Connect(t.Context(), direct)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(context.Background()) }()
	execute := func(sql string) {
		t.Helper()
		if _, err := conn.Exec(t.Context(), sql); err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
	}
	execute("SET timezone = 'Asia/Tokyo';" + sharedTables)
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "go.mod"), []byte("module example.com/hall\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	cfg := Config{
		DSN: dsn, Dir: dir, Protos: "proto", Out: "hall.proto", Tables: []string{"seat", "venue"},
		Choices: Choices{ReadOnly: []string{"seat.price", "venue"}},
	}
	if err := cfg.Run(t.Context(), &out); err == nil || !strings.Contains(err.Error(),
		"constraint lowest cannot be checked before the commit: CHECK (price >= lowest): the constraint spans columns") {
		t.Errorf("a constraint on columns of two owners: %v", err)
	}
	cfg.Accept = []string{"lowest"}
	if err := cfg.Run(t.Context(), &out); err != nil {
		t.Fatal(err)
	}
	concerns, err := Load(t.Context(), filepath.Join(dir, "proto"), filepath.Join(dir, "proto/hall.proto"))
	if err != nil {
		t.Fatal(err)
	}
	target, err := pg.Open(pg.Config{DSN: dsn, Mappings: []storage.Mapping{concerns[0].Mapping, concerns[1].Mapping}})
	if err != nil {
		t.Fatal(err)
	}
	defer target.Close()
	if _, err := pg.Migrate(t.Context(), dsn, nil, nil); err != nil {
		t.Fatal(err)
	}
	if err := target.CheckSchema(t.Context()); err == nil || !strings.Contains(err.Error(), "table venue has no trigger rkcy_changed") {
		t.Errorf("without triggers: %v", err)
	}
	draft, err := target.Draft(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	up, down, _ := strings.Cut(draft, "-- +goose Down")
	execute(up + down + up)
	if err := target.CheckSchema(t.Context()); err != nil {
		t.Error(err)
	}

	const seat = "2026-01-02T03:04:05.6Z/left"
	keys, mark, err := target.Changed(t.Context(), "")
	if err != nil || keys != nil || mark == "" {
		t.Fatalf("at first: %v, %q, %v", keys, mark, err)
	}
	changed := func(want string) {
		t.Helper()
		if keys, mark, err = target.Changed(t.Context(), mark); err != nil ||
			strings.Join(append(keys["seat"], keys["venue"]...), " ") != want {
			t.Errorf("other programs have changed %v, %v; want %s", keys, err, want)
		}
	}
	execute("BEGIN; UPDATE seat SET price = 6")
	other, err := pgx.Connect(t.Context(), direct)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = other.Close(context.Background()) }()
	if _, err := other.Exec(t.Context(), "INSERT INTO venue VALUES (1, 'a')"); err != nil {
		t.Fatal(err)
	}
	changed("1") // this change is from a transaction that began later but committed first
	execute("COMMIT")
	changed(seat)
	changed("")
	if keys, _, err := target.Changed(t.Context(), "99999999999:99999999999:"); err != nil || keys != nil {
		t.Errorf("after a mark of another database: %v, %v", keys, err)
	}

	// The platform writes only its columns, even if its copy of the price is stale or the row is
	// rejected.
	holder := func(name string, rejectedRows int) {
		t.Helper()
		have, err := target.Load(t.Context(), "seat", []string{seat})
		if err != nil || have[seat] == nil {
			t.Fatalf("%v, %v", have, err)
		}
		m := concerns[0].Mapping.New()
		if err := proto.Unmarshal(have[seat].GetValue(), m); err != nil {
			t.Fatal(err)
		}
		fields := m.ProtoReflect().Descriptor().Fields()
		m.ProtoReflect().Set(fields.ByName("holder"), protoreflect.ValueOfString(name))
		m.ProtoReflect().Set(fields.ByName("price"), protoreflect.ValueOfInt32(1))
		value, err := proto.Marshal(m)
		if err != nil {
			t.Fatal(err)
		}
		if err := storagetest.Write(t.Context(), target, sink.Batch{
			Partition: sink.Partition{Concern: "seat", Generation: 1},
			Changes:   []*rkcyv1.Change{{Key: seat, After: &rkcyv1.Instance{Value: value, Version: 2}}},
		}); err != nil {
			t.Fatal(err)
		}
		if rows, err := target.RejectedRows(t.Context()); err != nil || len(rows) != rejectedRows {
			t.Errorf("the rejected rows are %v, %v; want %d", rows, err, rejectedRows)
		}
		if have, err = target.Load(t.Context(), "seat", []string{seat}); err != nil {
			t.Fatal(err)
		}
		if err := proto.Unmarshal(have[seat].GetValue(), m); err != nil ||
			m.ProtoReflect().Get(fields.ByName("holder")).String() != name ||
			m.ProtoReflect().Get(fields.ByName("price")).Int() != 6 {
			t.Errorf("the seat is %v, %v; want %s, 6", m, err, name)
		}
	}
	holder("bert", 0)
	execute("ALTER TABLE seat ADD CONSTRAINT banned CHECK (holder <> 'carl')")
	holder("carl", 1)
	execute("ALTER TABLE seat DROP CONSTRAINT banned")
	changed("")

	for _, c := range []struct{ role, sql, refused string }{
		{"", "UPDATE seat SET price = 7", ""},
		{"", "INSERT INTO seat VALUES (now(), 'right', 1, 0, '')", ""},
		{"", "UPDATE seat SET holder = ''", "UPDATE of table seat is reserved for the Concern seat"},
		{"", "DELETE FROM seat", "DELETE of table seat"},
		{"", "DELETE FROM venue", ""},
		{"", "TRUNCATE venue", "TRUNCATE of table venue"},
		{"", "SET LOCAL rkcy.writer = 'on'; UPDATE seat SET holder = ''", ""},
		{"nobody", "SET LOCAL rkcy.writer = 'on'; UPDATE seat SET holder = ''", "UPDATE of table seat"},
	} {
		cfg.StorageRole = c.role
		if err := cfg.Guard(t.Context(), &out); err != nil {
			t.Fatal(err)
		}
		if _, err := conn.Exec(t.Context(), c.sql); c.refused == "" && err != nil ||
			c.refused != "" && (err == nil || !strings.Contains(err.Error(), c.refused)) {
			t.Errorf("%s: %v", c.sql, err)
		}
	}
	execute("DELETE FROM rkcy_rejected")
	if _, err := pg.Eject(t.Context(), target, nil); err != nil {
		t.Error(err)
	}
	execute("DELETE FROM seat")

	if err := pgtype.Keep(concerns[1].Mapping.New())(nil, concerns[1].Mapping.New()); err == nil ||
		!strings.Contains(err.Error(), "only other programs insert and delete rows of Venue") {
		t.Errorf("a deletion: %v", err)
	}
}
