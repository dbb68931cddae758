package pg

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/storage/history"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// keyBlock returns a change with an outcome record for each key. The key is also its fingerprint.
func keyBlock(t *testing.T, keys ...string) *rkcyv1.Change {
	t.Helper()
	var b idempotency.Builder
	for _, key := range keys {
		id := txn.NewID()
		outcome, err := proto.Marshal(&rkcyv1.Response{TxnId: id[:], Attempts: 1, Value: []byte(key), EndedMs: time.Now().UnixMilli()})
		if err != nil {
			t.Fatal(err)
		}
		b.Add(idempotency.DigestOf(key), &rkcyv1.IdempotencyRecord{Key: key, Fingerprint: []byte(key)}, outcome)
	}
	return &rkcyv1.Change{Outcomes: b.Finish(time.Now().UnixMilli())}
}

func TestIdempotencyRecords(t *testing.T) {
	dsn, k := devpostgres.Test(t).NewDatabase(t), storagetest.NewKind()
	target := readyAt(t, Config{DSN: dsn, Mappings: storagetest.Mappings(k)})
	dated, future := txn.NewID().String(), fmt.Sprintf("%08x-0000-7000-8000-000000000000", time.Now().Add(time.Hour).UnixMilli()>>16)
	stored := []string{"order-1", "with\x00NUL", dated, future}
	if err := storagetest.WriteAll(t.Context(), target, batch(storagetest.First, keyBlock(t, stored[:2]...),
		keyBlock(t, stored[2:]...))); err != nil {
		t.Fatal(err)
	}
	wantFound := func(window time.Duration, want ...string) {
		t.Helper()
		found, since, err := target.LoadKeys(t.Context(), append([]string{"order-2", txn.NewID().String()}, stored...), window)
		if err != nil || len(found) != len(want) || time.Since(since) < window || time.Since(since) > window+10*time.Minute {
			t.Fatalf("LoadKeys = %v, %v, %v; want %q", found, since, err, want)
		}
		for _, key := range want {
			if string(found[key].GetFingerprint()) != key || found[key].GetOutcome().GetAttempts() != 1 {
				t.Errorf("record of %q = %v", key, found[key])
			}
		}
	}
	wantFound(time.Hour, stored...)

	wantScanned := func(generation uint32, partition int32, window time.Duration, want bool) {
		t.Helper()
		var terms []int64
		err := target.ScanKeys(t.Context(), generation, partition, window, func(more []int64) { terms = append(terms, more...) })
		if err != nil || slices.Contains(terms, idempotency.DigestOf("order-1").Hash()) != want {
			t.Errorf("ScanKeys(%d, %d, %v) = %v, %v; want the key: %t", generation, partition, window, terms, err, want)
		}
	}
	wantScanned(1, 0, time.Hour, true)
	wantScanned(1, 1, time.Hour, false)
	wantScanned(2, 1, time.Hour, true)

	// Expired records are hidden at once, and deleted later.
	execute(t, dsn, "UPDATE rkcy_outcome SET written = written - interval '2 hours'")
	wantFound(time.Hour)
	wantFound(3*time.Hour, stored...)
	wantScanned(1, 0, time.Hour, false)
	wantScanned(2, 1, time.Hour, false)
	wantScanned(1, 0, 2*time.Hour, true) // within the margin
	if err := storagetest.WriteAll(t.Context(), target, batch(storagetest.First, keyBlock(t, "order-2"))); err != nil {
		t.Fatal(err)
	}
	if err := (Eraser{target}).DeleteExpired(t.Context(), time.Hour, time.Time{}); err != nil {
		t.Fatal(err)
	}
	wantFound(3*time.Hour, "order-2")

	execute(t, dsn, "UPDATE rkcy_outcome SET records = substr(records, 1, 30)")
	if _, _, err := target.LoadKeys(t.Context(), []string{"order-2"}, time.Hour); txn.CodeOf(err) != errcode.DataLoss {
		t.Errorf("LoadKeys of a corrupt row: %v, want DATA_LOSS", err)
	}
}

func TestEraserDeletesOnlyExpiredRows(t *testing.T) {
	dsn := devpostgres.Test(t).NewDatabase(t)
	e := Eraser{readyAt(t, Config{DSN: dsn, Mappings: storagetest.Mappings(storagetest.NewKind())})}
	// More rows have expired than one statement deletes.
	execute(t, dsn,
		`INSERT INTO rkcy_outcome (written, generation, partition, hashed, history, first, last, key_terms, hashes, terms, records)
SELECT now() - CASE n WHEN 0 THEN interval '50 minutes' ELSE interval '2 hours' END, 1, 0, false, false, now(), now(),
    '{1}', '{1}', '{}', ''
FROM generate_series(0, 2500) AS n`)
	wantBefore := func(age time.Duration, want bool) {
		t.Helper()
		if got, err := e.Before(t.Context(), time.Now().Add(-age)); got != want || err != nil {
			t.Errorf("Before(%v ago) = %v, %v; want %v", age, got, err, want)
		}
	}
	wantBefore(time.Hour, true)
	if err := e.DeleteExpired(t.Context(), time.Hour, time.Time{}); err != nil {
		t.Fatal(err)
	}
	wantBefore(time.Hour, false)
	wantBefore(0, true)
}

// A row stays for as long as either a retry or the history needs it.
func TestOutcomesOutliveWindowAndHistory(t *testing.T) {
	const day = 24 * time.Hour
	for _, c := range []struct {
		key             string
		on              bool
		window, history time.Duration
		want            int
	}{
		{"k", true, 3 * day, day, 1}, {"k", true, day, 3 * day, 1}, {"k", true, day, day, 0},
		{"k", false, 3 * day, 0, 1}, {"k", false, day, 3 * day, 0},
		{"", true, day, 3 * day, 1}, {"", true, 3 * day, day, 1}, {"", false, 3 * day, 3 * day, 0}, {"k", true, day, math.MaxInt64, 1},
	} {
		dsn := devpostgres.Test(t).NewDatabase(t)
		target, block := readyAt(t, Config{DSN: dsn, Mappings: storagetest.Mappings(storagetest.NewKind())}), keyBlock(t, c.key)
		block.Outcomes.History = c.on
		if err := storagetest.WriteAll(t.Context(), target, batch(storagetest.First, block)); err != nil {
			t.Fatal(err)
		}
		execute(t, dsn, "UPDATE rkcy_outcome SET written = written - interval '2 days', last = last - interval '2 days'")
		var rows int
		err := errors.Join(Eraser{target}.DeleteExpired(t.Context(), c.window, time.Now().Add(-c.history)),
			target.pool.QueryRow(t.Context(), "SELECT count(*) FROM rkcy_outcome").Scan(&rows))
		if err != nil || rows != c.want {
			t.Errorf("%+v: %d rows remain (%v)", c, rows, err)
		}
	}
}

func TestErasedOutcomesKeepTheirKeys(t *testing.T) {
	target := readyAt(t, Config{DSN: devpostgres.Test(t).NewDatabase(t), Mappings: storagetest.Mappings(storagetest.NewKind())})
	keys := []string{"order-1", txn.NewID().String(), "order-2", txn.NewID().String()}
	if err := storagetest.WriteAll(t.Context(), target, batch(storagetest.First, keyBlock(t, keys[:3]...),
		keyBlock(t, keys[3]))); err != nil {
		t.Fatal(err)
	}
	found, _, err := target.LoadKeys(t.Context(), keys, time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	table, first := history.NewTable(target.pool), txn.ID(found[keys[1]].GetTxnId())
	ids := map[txn.ID]bool{first: true, txn.ID(found[keys[2]].GetTxnId()): true}
	if n, err := table.Erase(t.Context(), ids, keys[1:3], false); err != nil || n != 2 {
		t.Fatalf("Erase = %d, %v; want 2", n, err)
	}
	found, _, err = target.LoadKeys(t.Context(), keys, time.Hour)
	for i, erased := range []bool{false, true, true, false} {
		r := found[keys[i]].GetOutcome()
		if err != nil || string(found[keys[i]].GetFingerprint()) != keys[i] || (r.GetValue() == nil) != erased ||
			(r.GetError() != nil) != erased {
			t.Errorf("record of %q = %v, %v; erased should be %t", keys[i], found[keys[i]], err, erased)
		}
	}
	outcome := &logreader.Outcome{}
	err = table.AddResponses(t.Context(), map[txn.ID]*logreader.Outcome{first: outcome})
	if e := outcome.Response; err != nil || outcome.Rank() != logreader.RankCommitted || e.GetValue() != nil {
		t.Errorf("AddResponses has found %v, %v; want a commit without a value", e, err)
	}
}
