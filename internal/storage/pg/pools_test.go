package pg

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pglist"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// runList runs a plain list, or the query of a live list.
func runList(ctx context.Context, target *Target, live bool, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	in := pglist.Request{Concern: "thing"}
	if !live {
		_, err := target.List(ctx, in)
		return err
	}
	selection, err := target.Selection(in)
	if err == nil {
		_, err = target.Scan(ctx, in, selection, func(string, *rkcyv1.Instance, bool) bool { return false })
	}
	return err
}

func TestQueriesLeaveConnectionsForLoadsAndWrites(t *testing.T) {
	kind := storagetest.NewKind()
	target := readyAt(t, Config{
		DSN: devpostgres.Test(t).NewDatabase(t), Mappings: []rkcyimpl.Mapping{kind.Mapping("thing", "thing")},
		MaxConns: 2, LoadTimeout: time.Minute,
	})
	var queries sync.WaitGroup
	defer queries.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	started := make(chan error, 2*queryConns)
	for range queryConns {
		queries.Go(func() {
			started <- target.Read(ctx, false, func(pgx.Tx) error {
				started <- nil
				<-ctx.Done()
				return ctx.Err()
			})
		})
		if err := <-started; err != nil {
			t.Fatal(err)
		}
	}
	for _, live := range []bool{false, true} {
		if runList(ctx, target, live, 200*time.Millisecond) == nil {
			t.Errorf("a list (live: %t) has taken a connection that is not for queries", live)
		}
	}
	if err := storagetest.WriteAll(ctx, target, batch("thing", storagetest.Put(kind.Thing("a", nil), 1))); err != nil {
		t.Fatal(err)
	}
	if found, err := target.Load(ctx, "thing", []string{"a"}); len(found) != 1 {
		t.Errorf("%d rows were loaded (%v), want 1", len(found), err)
	}
	if err := target.Pool().Ping(ctx); err != nil {
		t.Errorf("the history has no connection: %v", err)
	}
}

func TestServerCancelsSlowList(t *testing.T) {
	target, ctx := listable(t), t.Context()
	for _, c := range []struct {
		live bool
		code errcode.Code
		text string
	}{{false, errcode.DeadlineExceeded, "50ms"}, {true, errcode.Unavailable, pgclient.QueryCanceled}} { // a live list must resume
		// This list prepares the statements. Otherwise that would wait for the lock, before the timeout is set.
		target.Timeout = time.Minute
		if err := runList(ctx, target, c.live, time.Minute); err != nil {
			t.Fatal(err)
		}
		var left string
		if err := target.queries.QueryRow(ctx, "SHOW statement_timeout").Scan(&left); left != "0" {
			t.Errorf("the connection keeps the timeout %q after the list (%v)", left, err)
		}
		target.Timeout = 50 * time.Millisecond
		err := target.transact(ctx, func(tx pgx.Tx) error {
			if _, err := tx.Exec(ctx, "LOCK TABLE thing"); err != nil {
				return err
			}
			return runList(ctx, target, c.live, time.Minute)
		})
		if txn.CodeOf(err) != c.code || !strings.Contains(err.Error(), c.text) {
			t.Errorf("live: %t; got %v, want %v with %q", c.live, err, c.code, c.text)
		}
	}
}

func TestListTimeoutCoversPreparingTheStatement(t *testing.T) {
	target := listable(t)
	target.Timeout = 50 * time.Millisecond
	err := target.transact(t.Context(), func(tx pgx.Tx) error {
		if _, err := tx.Exec(t.Context(), "LOCK TABLE thing"); err != nil {
			return err
		}
		return runList(t.Context(), target, false, time.Minute)
	})
	if txn.CodeOf(err) != errcode.DeadlineExceeded || !strings.Contains(err.Error(), "50ms") {
		t.Errorf("got %v, want the timeout of lists", err)
	}
}

// A session keeps its settings, so the retries after a spell of either one need new connections.
func TestWritesResumeAfterSettingIsReset(t *testing.T) {
	for _, setting := range []string{"default_transaction_read_only = on", "statement_timeout = 500"} {
		t.Run(setting, func(t *testing.T) {
			t.Parallel()
			k := storagetest.NewKind()
			target := ready(t, storagetest.Mappings(k))
			alter := func(action string) {
				execute(t, target.cfg.DSN, "BEGIN READ WRITE; SET statement_timeout = 0; DO $$ BEGIN "+
					"EXECUTE format('ALTER DATABASE %I "+action+"', current_database()); END $$; COMMIT")
			}
			alter("SET " + setting)
			// Fill the pool with sessions that have the setting.
			var conns []*pgxpool.Conn
			for range 3 {
				conns = append(conns, must[*pgxpool.Conn](t)(target.pool.Acquire(t.Context())))
			}
			for _, conn := range conns {
				conn.Release()
			}
			alter("RESET ALL")
			u := update(0, storagetest.First, storagetest.Put(k.Thing("a", nil), 1))
			attempt := func() error {
				// An update sets its own statement_timeout, but the pool's other statements do not.
				if _, err := target.pool.Exec(t.Context(), "SELECT pg_sleep(0.6)"); err != nil {
					return err
				}
				return target.Apply(t.Context(), u)
			}
			if err := attempt(); !pgclient.HasCode(err, pgclient.ReadOnly, pgclient.QueryCanceled) {
				t.Fatalf("the first attempt: %v, want the error of the setting", err)
			}
			if err := attempt(); err != nil {
				t.Errorf("the retry: %v", err)
			}
		})
	}
}
