package pg

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgwrite"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Constraints on the tables of the Concerns First (first) and Second ("user").
const (
	decent        = `ALTER TABLE first ADD CONSTRAINT decent CHECK ("user" <> 'rude')`
	firstToSecond = `ALTER TABLE first ADD CONSTRAINT there FOREIGN KEY ("user") REFERENCES "user" (id)`
	secondToFirst = `ALTER TABLE "user" ADD CONSTRAINT back FOREIGN KEY ("user") REFERENCES first (id)`
	deferrable    = ` DEFERRABLE`
)

// constrained returns a target whose tables the given statements have altered.
func constrained(t *testing.T, k storagetest.Kind, statements ...string) *Target {
	t.Helper()
	target := ready(t, storagetest.Mappings(k))
	execute(t, target.cfg.DSN, strings.Join(statements, ";"))
	return target
}

// named returns a change that sets the column "user".
func named(k storagetest.Kind, key, user string) *rkcyv1.Change {
	return storagetest.Put(k.Thing(key, map[string]any{"user": user}), 1)
}

// bisect writes batches whose rows may be rejected.
func bisect(t *testing.T, target *Target, batches ...storageapi.Batch) {
	t.Helper()
	if err := storagetest.Write(t.Context(), target, batches...); err != nil {
		t.Fatal(err)
	}
}

// wantRows checks the keys in the tables of First and Second.
func wantRows(t *testing.T, target *Target, first, second string) {
	t.Helper()
	for table, want := range map[string]string{"first": first, `"user"`: second} {
		if got := query[string](t, target, `SELECT coalesce(string_agg(id, ' ' ORDER BY id), '') FROM `+table); got != want {
			t.Errorf("table %s has the rows %q, want %q", table, got, want)
		}
	}
}

// wantRejected checks the keys of the rejected rows, and that each reason names a constraint.
func wantRejected(t *testing.T, target *Target, constraint string, want ...string) {
	t.Helper()
	rows, err := target.RejectedRows(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, r := range rows {
		if got = append(got, r.Key); !strings.Contains(r.Reason, "constraint "+constraint) {
			t.Errorf("the reason does not name the constraint %s: %v", constraint, r)
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("the rejected rows are %q, want %q", got, want)
	}
}

func retryRejected(t *testing.T, target *Target) {
	t.Helper()
	if _, err := target.RetryRejected(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func TestRejectedRowsAreBisected(t *testing.T) {
	k := storagetest.NewKind()
	target := constrained(t, k, decent)
	bisect(t, target,
		batch(storagetest.First, named(k, "a", ""), named(k, "b", "rude"), named(k, "c", ""), named(k, "d", ""), named(k, "e", "rude")),
		batch(storagetest.Second, named(k, "b", "rude")))
	wantRows(t, target, "a c d", "b")
	wantRejected(t, target, "decent", "b", "e")
	// An instance that is rejected again does not affect the others.
	bisect(t, target, batch(storagetest.First, named(k, "b", "rude"), named(k, "f", ""), storagetest.Delete("a")))
	retryRejected(t, target)
	wantRows(t, target, "c d f", "b")
	wantRejected(t, target, "decent", "b", "e")
	execute(t, target.cfg.DSN, "ALTER TABLE first DROP CONSTRAINT decent")
	retryRejected(t, target)
	wantRows(t, target, "b c d e f", "b")
	wantRejected(t, target, "")
}

// An operator's retry that coincides with a worker's must not report the worker's rows as rejected.
func TestRetryWaitsForAnotherRetry(t *testing.T) {
	k, ctx := storagetest.NewKind(), t.Context()
	target := constrained(t, k, decent)
	bisect(t, target, batch(storagetest.First, named(k, "a", "rude")))
	execute(t, target.cfg.DSN, "ALTER TABLE first DROP CONSTRAINT decent")
	first, err := target.pool.Begin(ctx)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = first.Rollback(context.WithoutCancel(ctx)) }()
	if err := retryRejectedRows(ctx, target.releases.own, first); err != nil {
		t.Fatal(err)
	}
	if _, err := first.Exec(ctx, "SET LOCAL idle_in_transaction_session_timeout = 0"); err != nil {
		t.Fatal(err)
	}
	second := make(chan error, 1)
	go func() {
		left, err := target.RetryRejected(ctx)
		if len(left) > 0 {
			err = fmt.Errorf("still rejected: %v", left)
		}
		second <- err
	}()
	const waits = `SELECT EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock')`
	for len(second) == 0 && !query[bool](t, target, waits) {
		time.Sleep(10 * time.Millisecond)
	}
	if err := errors.Join(first.Commit(ctx), <-second); err != nil {
		t.Error(err)
	}
	wantRows(t, target, "a", "")
}

// A deferred constraint fails only the COMMIT, but its row is found like any other.
func TestDeferredConstraintIsBisected(t *testing.T) {
	k := storagetest.NewKind()
	target := constrained(t, k, firstToSecond+deferrable+" INITIALLY DEFERRED")
	bisect(t, target, batch(storagetest.First, named(k, "a", "p"), named(k, "b", "q"), named(k, "c", "p")),
		batch(storagetest.Second, named(k, "p", "")))
	wantRows(t, target, "a c", "p")
	wantRejected(t, target, "there", "b")
	bisect(t, target, batch(storagetest.Second, named(k, "q", "")))
	retryRejected(t, target)
	wantRows(t, target, "a b c", "p q")
	wantRejected(t, target, "")
}

func TestTooManyRejectedRowsFailTheUpdate(t *testing.T) {
	k := storagetest.NewKind()
	target := constrained(t, k, decent)
	execute(t, target.cfg.DSN, fmt.Sprintf(`INSERT INTO %s (concern, generation, partition, key, change, reason)
SELECT 'second', 1, 0, n::text, ''::bytea, 'a test' FROM generate_series(2, %d) AS n`, pgtable.RejectedTable, pgwrite.MaxRejected))
	err := target.Apply(t.Context(), update(0, storagetest.First, named(k, "a", ""), named(k, "b", "rude"), named(k, "c", "rude")))
	if !errors.Is(err, storageapi.ErrPermanent) || !strings.Contains(err.Error(), fmt.Sprint("more than ", pgwrite.MaxRejected)) ||
		!strings.Contains(err.Error(), "decent") ||
		!errors.Is(err, storageapi.ErrTooManyRejected) || !strings.Contains(err.Error(), "change table first") {
		t.Errorf("one row beyond the limit gave %v", err)
	}
	wantRows(t, target, "", "")
	// The position has not moved, and the limit itself is allowed.
	if err := target.Apply(t.Context(), update(0, storagetest.First, named(k, "a", ""), named(k, "b", "rude"))); err != nil {
		t.Fatal(err)
	}
	wantRows(t, target, "a", "")
	if n := query[int](t, target, "SELECT count(*)::int FROM "+pgtable.RejectedTable); n != pgwrite.MaxRejected {
		t.Errorf("%d rows are rejected, want %d", n, pgwrite.MaxRejected)
	}
}

// Bisecting would also find a valid order, so the test forbids it by calling apply directly.
func TestConcernsAreWrittenInForeignKeyOrder(t *testing.T) {
	for _, c := range []struct{ constraint, child, parent string }{
		{firstToSecond, storagetest.First, storagetest.Second},
		{secondToFirst, storagetest.Second, storagetest.First},
	} {
		t.Run(c.child+" refers to "+c.parent, func(t *testing.T) {
			k := storagetest.NewKind()
			target := constrained(t, k, c.constraint)
			for from, step := range []struct {
				child, parent []*rkcyv1.Change
				want          string
			}{
				{[]*rkcyv1.Change{named(k, "a", "a")}, []*rkcyv1.Change{named(k, "a", "")}, "a"},
				{[]*rkcyv1.Change{storagetest.Delete("a"), named(k, "b", "b")},
					[]*rkcyv1.Change{storagetest.Delete("a"), named(k, "b", "")}, "b"},
				{[]*rkcyv1.Change{storagetest.Delete("b")}, []*rkcyv1.Change{storagetest.Delete("b")}, ""},
			} {
				u := update(uint64(from), c.child, step.child...)
				u.Batches = append(u.Batches, batch(c.parent, step.parent...))
				if err := target.apply(t.Context(), target.releases.own, &u, false); err != nil {
					t.Fatalf("update %d: %v", from, err)
				}
				wantRows(t, target, step.want, step.want)
			}
		})
	}
}

func TestForeignKeyAddedLaterRejectsNothing(t *testing.T) {
	k := storagetest.NewKind()
	target := ready(t, storagetest.Mappings(k))
	bisect(t, target, batch(storagetest.Second, named(k, "p", ""))) // caches the order
	execute(t, target.cfg.DSN, firstToSecond)
	bisect(t, target, batch(storagetest.First, named(k, "a", "q")), batch(storagetest.Second, named(k, "q", "")))
	wantRows(t, target, "a", "p q")
	wantRejected(t, target, "")
}

// Rows that refer to each other are written if they arrive together. If they were rejected, a retry
// writes them together, even if they come from different transactions.
func TestRowsThatReferToEachOther(t *testing.T) {
	k := storagetest.NewKind()
	target := constrained(t, k, firstToSecond+deferrable, secondToFirst+deferrable)
	bisect(t, target, batch(storagetest.First, named(k, "x", "y")), batch(storagetest.Second, named(k, "y", "x")))
	wantRows(t, target, "x", "y")
	park := func(id txn.ID, concern, key, to string) {
		t.Helper()
		c := named(k, key, to)
		c.TxnId = id[:]
		bisect(t, target, batch(concern, c))
	}
	id := txn.NewID()
	park(id, storagetest.First, "a", "b")
	park(id, storagetest.Second, "b", "a")
	park(txn.NewID(), storagetest.First, "c", "d")
	park(txn.NewID(), storagetest.Second, "d", "c")
	park(txn.NewID(), storagetest.First, "lost", "nobody") // an unrelated failure must not block them
	wantRows(t, target, "x", "y")
	retryRejected(t, target)
	wantRows(t, target, "a c x", "b d y")
	wantRejected(t, target, "there", "lost")
}

// pairs returns n changes for each of two Concerns, whose rows refer to each other, and the changes
// that delete them.
func pairs(k storagetest.Kind, n int) (puts, deletes []*rkcyv1.Change) {
	for i := range n {
		key := fmt.Sprint("pair", i)
		puts, deletes = append(puts, named(k, key, key)), append(deletes, storagetest.Delete(key))
	}
	return puts, deletes
}

// An invalid row does not keep parents from being deleted with their children, however many they are.
func TestBisectDeletesChildrenBeforeParents(t *testing.T) {
	k := storagetest.NewKind()
	target := constrained(t, k, firstToSecond, `ALTER TABLE "user" ADD CONSTRAINT decent CHECK ("user" <> 'rude')`)
	puts, deletes := pairs(k, 2*pgwrite.MaxRejected)
	bisect(t, target, batch(storagetest.First, puts...), batch(storagetest.Second, puts...))
	bisect(t, target, batch(storagetest.First, deletes...), batch(storagetest.Second, append(deletes, named(k, "bad", "rude"))...))
	wantRows(t, target, "", "")
	wantRejected(t, target, "decent", "bad")
}

// A change that replaces a rejected one counts for the other rows of its update.
func TestBisectIncludesInstancesThatWereRejected(t *testing.T) {
	k := storagetest.NewKind()
	target := constrained(t, k, firstToSecond, decent)
	bisect(t, target, batch(storagetest.First, named(k, "a", "p")), batch(storagetest.Second, named(k, "p", ""), named(k, "rude", "")))
	bisect(t, target, batch(storagetest.First, named(k, "a", "rude"), named(k, "b", "rude")))
	wantRejected(t, target, "decent", "a", "b")
	bisect(t, target, batch(storagetest.First, storagetest.Delete("a"), named(k, "b", "rude")),
		batch(storagetest.Second, storagetest.Delete("p")))
	wantRows(t, target, "", "rude")
	wantRejected(t, target, "decent", "b")
}

// The rows of a deferrable cycle are written and deleted together, even if their update has an invalid row.
func TestBisectKeepsCyclesTogether(t *testing.T) {
	for _, c := range []struct {
		name, user, constraint string
		cycles                 int
	}{
		{"immediate violation", "rude", "decent", pgwrite.MaxRejected},
		{"deferred violation", "nobody", "there", 5},
	} {
		t.Run(c.name, func(t *testing.T) {
			k := storagetest.NewKind()
			target := constrained(t, k, firstToSecond+deferrable, secondToFirst+deferrable, decent)
			puts, deletes := pairs(k, c.cycles)
			for i, changes := range [][]*rkcyv1.Change{puts, deletes} {
				bisect(t, target, batch(storagetest.First, changes...), batch(storagetest.First, named(k, "bad", c.user)),
					batch(storagetest.Second, changes...))
				wantRejected(t, target, c.constraint, "bad")
				if got, want := query[int](t, target, `SELECT count(*)::int FROM first JOIN "user" USING (id)`),
					(1-i)*c.cycles; got != want {
					t.Errorf("%d cycles after update %d, want %d", got, i, want)
				}
			}
		})
	}
}

// A row is rejected with the invalid row that it refers to, but other cycles are not.
func TestBisectRejectsOnlyTheBrokenCycle(t *testing.T) {
	k := storagetest.NewKind()
	target := constrained(t, k, firstToSecond+deferrable, secondToFirst+deferrable, decent)
	bisect(t, target,
		batch(storagetest.First, named(k, "a", "b"), named(k, "x", "rude")),
		batch(storagetest.Second, named(k, "b", "a"), named(k, "rude", "x")))
	wantRows(t, target, "a", "b")
	wantRejected(t, target, "", "rude", "x")
}
