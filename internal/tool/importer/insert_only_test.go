package importer

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pglist"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The platform appends to a table without a key.
func TestInsertOnlyTable(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx, dir, dsn := t.Context(), t.TempDir(), devpostgres.Test(t).NewDatabase(t)
	conn, err := pgx.Connect(ctx, dsn)
	must(err)
	defer func() { _ = conn.Close(context.Background()) }()
	_, err = conn.Exec(ctx, `CREATE TABLE history (id integer NOT NULL, note varchar(5)); INSERT INTO history VALUES (1, 'old')`)
	must(err)
	must(os.WriteFile(filepath.Join(dir, "go.mod"), []byte("module example.com/shop\n"), 0o600))
	cfg := Config{DSN: dsn, Dir: dir, Out: "shop.proto", Tables: []string{"history"}, Verify: true}
	must(cfg.Run(ctx, io.Discard))
	concerns, err := Load(ctx, dir, filepath.Join(dir, cfg.Out))
	must(err)
	history := concerns[0].Mapping
	_, err = pgmigrate.Up(ctx, dsn, nil, nil)
	must(err)
	target, err := pg.Open(pg.Config{DSN: dsn, Mappings: []rkcyimpl.Mapping{history}, LoadTimeout: time.Minute})
	must(err)
	defer target.Close()
	draft, err := target.Draft(ctx)
	must(err)
	if draft != "" {
		t.Errorf("the draft changes an imported table:\n%s", draft)
	}
	must(target.CheckSchema(ctx))

	// The key a is reused, and the database rejects the row of b at first.
	_, err = conn.Exec(ctx, "ALTER TABLE history ADD CONSTRAINT small CHECK (id < 9)")
	must(err)
	var changes []*rkcyv1.Change
	for _, row := range [][2]string{{"a", `"id": 2, "note": "x"`}, {"b", `"id": 9`}, {"a", `"id": 2, "note": "x"`}} {
		m := history.New()
		must(protojson.Unmarshal([]byte(`{"row_key": "`+row[0]+`", `+row[1]+`}`), m))
		value, err := proto.Marshal(m)
		must(err)
		changes = append(changes, &rkcyv1.Change{Key: row[0], After: &rkcyv1.Instance{Version: 1, Value: value}})
	}
	err = storagetest.WriteAll(ctx, target, storageapi.Batch{Partition: storageapi.Partition{
		Concern: "history", Generation: 1,
	}, Changes: changes})
	if err == nil || !strings.Contains(err.Error(), `rejected 1 rows, for example history "b"`) {
		t.Fatalf("got %v, want one rejected row", err)
	}
	if found, err := target.Load(ctx, "history", []string{"a", "b"}); err != nil || len(found) != 1 || found["b"] == nil {
		t.Errorf("loaded %v, %v; want only the rejected row, whose key must not be reused", found, err)
	}
	_, err = conn.Exec(ctx, "ALTER TABLE history DROP CONSTRAINT small")
	must(err)
	for range 2 {
		_, err = target.RetryRejected(ctx)
		must(err)
	}
	var rows string
	must(conn.QueryRow(ctx, "SELECT string_agg(history::text, '' ORDER BY id) FROM history").Scan(&rows))
	if want := "(1,old)(2,x)(2,x)(9,)"; rows != want {
		t.Errorf("the table has %s, want %s", rows, want)
	}
	if _, err := target.List(ctx, pglist.Request{Concern: "history"}); txn.CodeOf(err) != errcode.FailedPrecondition {
		t.Errorf("list: %v", err)
	}
	must(pg.ReadSnapshot(ctx, target, "history", func(s *pg.Snapshot) error {
		return s.Keys(ctx, func(keys []string) error { return fmt.Errorf("got the keys %q, want none", keys) })
	}))
}
