package importer

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
)

// A table that has the platform's columns, for example after an eject, keeps using them.
func TestTableWithVersionColumns(t *testing.T) {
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
	_, err = conn.Exec(ctx, `CREATE TABLE stock (id integer PRIMARY KEY, n integer, rkcy_version bigint, rkcy_time timestamptz);
CREATE TABLE part (id integer PRIMARY KEY, n integer, rkcy_version text, rkcy_time timestamptz); INSERT INTO stock VALUES (1, 2)`)
	must(err)
	must(os.WriteFile(filepath.Join(dir, "go.mod"), []byte("module example.com/shop\n"), 0o600))
	cfg := Config{DSN: dsn, Dir: dir, Out: "shop.proto", Tables: []string{"stock", "part"}, Verify: true}
	must(cfg.Run(ctx, io.Discard))
	concerns, err := Load(ctx, dir, filepath.Join(dir, cfg.Out))
	must(err)
	if len(concerns) != 2 {
		t.Fatalf("got %d Concerns", len(concerns))
	}
	for _, c := range concerns {
		if m := c.Mapping; m.VersionColumns != (m.Table == "stock") || len(m.Columns) != 2 {
			t.Errorf("table %s has VersionColumns %t, and the columns %v", m.Table, m.VersionColumns, m.Columns)
		}
	}
}
