package pg

import (
	"errors"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgdump"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

func openBare(t *testing.T, dsn string) *Target {
	t.Helper()
	target := must[*Target](t)(Open(Config{DSN: dsn}))
	t.Cleanup(target.Close)
	return target
}

// The programs connect with TLS and a password file, as a role that is not a superuser.
func TestDumpAndRestoreAsOwner(t *testing.T) {
	g := newGuarded(t)
	dsn := g.at(url.User("owner"), pgclient.PasswordFile, g.file, "pool_max_conns", "3", "sslpassword", "unused")
	must[[]string](t)(pgmigrate.Up(t.Context(), dsn, nil, nil))
	target := openBare(t, dsn)
	want := storageapi.Position{Log: storageapi.Log{Platform: "game", Environment: "test", ID: "own"}, CutNumber: 7}
	if err := target.Apply(t.Context(), storageapi.Update{To: want}); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "dump")
	at, version, err := Dump(t.Context(), target, file)
	if err != nil || at.Log != want.Log || at.CutNumber != want.CutNumber {
		t.Fatalf("the dump is at %+v, want %+v (%v)", at, want, err)
	}
	if err := target.Dumps().Restore(t.Context(), file, version); !errors.Is(err, pgdump.ErrNotEmpty) {
		t.Fatalf("restore to the same database: error %v, want %v", err, pgdump.ErrNotEmpty)
	}

	// A dump that breaks off leaves the database empty. The other server has no role "owner".
	other := openBare(t, devpostgres.Test(t).NewDatabase(t))
	content := must[[]byte](t)(os.ReadFile(file))
	g.put(file+".short", string(content[:len(content)-20]))
	if err := other.Dumps().Restore(t.Context(), file+".short", version); err == nil || !strings.Contains(err.Error(), "pg_restore") {
		t.Fatalf("restore of a truncated dump: error %v, want one from pg_restore", err)
	}
	if err := other.Dumps().Restore(t.Context(), file, version); err != nil {
		t.Fatal(err)
	}
	if at, err := other.Position(t.Context()); err != nil || at.Log != want.Log || at.CutNumber != want.CutNumber {
		t.Errorf("the restored database is at %+v, want %+v (%v)", at, want, err)
	}
}

// Since version 17, pg_restore begins by setting transaction_timeout. A restore is rejected in advance
// if and only if the server would reject that statement.
func TestCheckRestoreRejectsClientThatIsTooNew(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "pg_restore"), []byte("#!/bin/sh\necho 'pg_restore (PostgreSQL) 17.6'\n"),
		0o700); err != nil {
		t.Fatal(err)
	}
	target := openBare(t, devpostgres.Test(t).NewDatabase(t))
	t.Setenv(pgclient.EnvPrograms, dir) // after the server has started, because it would look for its binaries there
	_, rejected := target.pool.Exec(t.Context(), "SET transaction_timeout = 0")
	switch err := target.Dumps().CheckRestore(t.Context(), 15); {
	case rejected == nil && err != nil:
		t.Errorf("the server accepts the statement, but the restore is rejected: %v", err)
	case rejected != nil &&
		(txn.CodeOf(err) != errcode.FailedPrecondition || !strings.Contains(err.Error(), "pg_restore 17 cannot restore")):
		t.Errorf("the server rejects the statement (%v), but the check returns %v", rejected, err)
	}
}
