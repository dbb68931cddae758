package pg

import (
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The plans are cached while the tables are small, and the statistics never learn of the Concern.
func TestReplacingCallsReadsOnlyTheirRows(t *testing.T) {
	target := ready(t, storagetest.Mappings(storagetest.NewKind()))
	execute(t, target.cfg.DSN, `ALTER TABLE rkcy_scheduled SET (autovacuum_enabled = off);
		ALTER TABLE rkcy_scheduled_total SET (autovacuum_enabled = off)`)
	conn, err := pgx.Connect(t.Context(), target.cfg.DSN)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	// schedule gives each of n users a call, and returns the number of rows that this has read.
	schedule := func(concern string, n int) int {
		var changes []*rkcyv1.Change
		for i := range n {
			call := storagetest.NewCall(concern, fmt.Sprint("key", i), "renew", txnstate.CallOrder{DueMs: int64(1 + i)})
			txnstate.SetCaller(call, txn.Caller{ID: fmt.Sprint("jwt:", i), Name: fmt.Sprint(i), EndUser: true})
			changes = append(changes, storagetest.Schedule(call))
		}
		var before, after int
		work := &pgx.Batch{}
		count := func(into *int) {
			work.Queue(`SELECT sum(seq_tup_read + idx_tup_fetch)::int FROM pg_stat_xact_user_tables WHERE relname LIKE 'rkcy_scheduled%'`).
				QueryRow(func(row pgx.Row) error { return row.Scan(into) })
		}
		work.Queue(passGuard)
		count(&before)
		if err := queueScheduled(work, batch(concern, changes...)); err != nil {
			t.Fatal(err)
		}
		count(&after)
		if err := conn.SendBatch(t.Context(), work).Close(); err != nil {
			t.Fatal(err)
		}
		return after - before
	}
	schedule(storagetest.Second, 20)
	execute(t, target.cfg.DSN, "ANALYZE rkcy_scheduled, rkcy_scheduled_total")
	for range 10 {
		schedule(storagetest.Second, 20)
	}
	schedule(storagetest.First, 3000)
	if read := schedule(storagetest.First, 20); read == 0 || read > 300 {
		t.Errorf("replacing 20 of 3,000 calls has read %d rows", read)
	}
}
