package pg

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pglist"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

func TestReadSeesOneStateAndCannotWrite(t *testing.T) {
	k := storagetest.NewKind()
	target := ready(t, storagetest.Mappings(k))
	put := func(key string) {
		t.Helper()
		bisect(t, target, batch(storagetest.First, named(k, key, "")), batch(storagetest.Second, named(k, key, "")))
	}
	put("a")
	errOwn := errors.New("an error of the caller")
	err := target.Read(t.Context(), true, func(tx pgx.Tx) error {
		put("b")
		var n int
		if err := tx.QueryRow(t.Context(), `SELECT (SELECT count(*) FROM first) + (SELECT count(*) FROM "user")`).
			Scan(&n); err != nil || n != 2 {
			t.Errorf("the transaction sees %d rows, %v; want 2", n, err)
		}
		if _, err := tx.Exec(t.Context(), `DELETE FROM first`); err == nil {
			t.Error("the transaction can write")
		}
		return errOwn
	})
	if !errors.Is(err, errOwn) {
		t.Errorf("Read returned %v, want %v", err, errOwn)
	}
	wantRows(t, target, "a b", "a b")
}

func TestCompleteReadFailsWhileRowIsRejected(t *testing.T) {
	k := storagetest.NewKind()
	target := constrained(t, k, decent)
	read := func(complete bool) (called bool, err error) {
		err = target.Read(t.Context(), complete, func(pgx.Tx) error { called = true; return nil })
		return called, err
	}
	bisect(t, target, batch(storagetest.First, named(k, "a", "rude")))
	if called, err := read(true); called || txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("a complete read ran: %v, and returned %v; want Unavailable, whose message an edge withholds from end users", called, err)
	}
	if called, err := read(false); !called || err != nil {
		t.Errorf("a plain read ran: %v, and returned %v", called, err)
	}
	bisect(t, target, batch(storagetest.First, named(k, "a", "polite")))
	if called, err := read(true); !called || err != nil {
		t.Errorf("after the repair, a complete read ran: %v, and returned %v", called, err)
	}
}

func TestEveryReadChecksThePosition(t *testing.T) {
	// Reading an existing table takes several statements.
	kind := storagetest.NewKind()
	old := kind.Mapping("old", "old")
	create := Schema(old)
	old.Existing = true
	target := ready(t, append(storagetest.Mappings(kind), old))
	execute(t, target.cfg.DSN, create+"ALTER TABLE old DROP rkcy_version, DROP rkcy_time")
	ctx := t.Context()
	reads := map[string]func() error{
		"Load, existing": func() error { _, err := target.Load(ctx, "old", []string{"a"}); return err },
		"List, existing": func() error { _, err := target.List(ctx, pglist.Request{Concern: "old"}); return err },
		"Load":           func() error { _, err := target.Load(ctx, storagetest.First, []string{"a"}); return err },
		"LoadKeys":       func() error { _, _, err := target.LoadKeys(ctx, []string{"a"}, time.Hour); return err },
		"ScanInstanceKeys": func() error {
			return target.ScanInstanceKeys(ctx, storagetest.First, 0, func([]string) error { return nil })
		},
		"ScanKeys": func() error { return target.ScanKeys(ctx, 1, 0, time.Hour, func([]int64) {}) },
		"List":     func() error { _, err := target.List(ctx, pglist.Request{Concern: storagetest.First}); return err },
		"Read":     func() error { return target.Read(ctx, false, func(pgx.Tx) error { return nil }) },
	}
	// want checks that all reads fail for the given reason, or succeed if it is empty.
	want := func(reason string) {
		t.Helper()
		for name, read := range reads {
			err := read()
			if reason == "" && err != nil ||
				reason != "" && (txn.CodeOf(err) != errcode.Unavailable || !strings.Contains(err.Error(), reason)) {
				t.Errorf("%s returned %v, want %q", name, err, reason)
			}
		}
	}
	own := storageapi.Log{Platform: "p", Environment: "test", ID: "own"}
	move := func(from, to uint64, diverged string) {
		t.Helper()
		if err := target.Apply(ctx, storageapi.Update{
			From: from, To: storageapi.Position{Log: own, CutNumber: to, Diverged: diverged},
		}); err != nil {
			t.Fatal(err)
		}
	}
	target.Bind(own)
	want("")
	target.Require(3)
	want("behind the log")
	move(0, 2, "")
	want("behind the log")
	move(2, 3, "")
	want("")
	target.Bind(storageapi.Log{Platform: "p", Environment: "test", ID: "other"})
	want("wrong cluster")
	target.Bind(storageapi.Log{Platform: "p", Environment: "production", ID: "other"})
	want("recover --clone")
	target.Bind(own)
	want("")
	move(3, 3, "records were lost")
	want("records were lost")
}
