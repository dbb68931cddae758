package pg

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pglist"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
)

func TestCanceledQueryIsCharged(t *testing.T) {
	target := listable(t, storagetest.Put(storagetest.NewKind().Thing("a", nil), 1))
	ann := budget.NewLedger().Account(budget.User, "ann", "")
	ctx, cancel := context.WithCancel(budget.With(t.Context(), ann))
	defer cancel()
	err := target.Read(ctx, false, func(tx pgx.Tx) error {
		time.AfterFunc(time.Second, cancel)
		_, err := tx.Exec(ctx, "SELECT pg_sleep(60)")
		return err
	})
	if err == nil || ann.Used() < 10 {
		t.Errorf("the query ended with %v, and used %d%% of the budget", err, ann.Used())
	}
}

func TestFilterOfAnAbandonedListIsCharged(t *testing.T) {
	target := listable(t, storagetest.Put(storagetest.NewKind().Thing("a", nil), 1))
	ctx, total := budget.WithTab(t.Context())
	ctx, cancel := context.WithCancel(ctx)
	cancel()
	if _, err := target.List(ctx, pglist.Request{Concern: "thing", Filter: `id = "a"`}); err == nil || total() == 0 {
		t.Errorf("the list ended with %v, and cost %v", err, total())
	}
}
