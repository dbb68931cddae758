package pg

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/dev/devpostgres"
	"github.com/rocketcycle/rocketcycle/internal/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/storage/storagetest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// keyBlock returns a change with a record for each key. The key is also its fingerprint.
func keyBlock(t *testing.T, keys ...string) *rkcyv1.Change {
	t.Helper()
	var b idempotency.Builder
	for _, key := range keys {
		if err := b.Add(idempotency.DigestOf(key), &rkcyv1.IdempotencyRecord{Key: key, Fingerprint: []byte(key), Outcome: &rkcyv1.Response{Attempts: 1}}); err != nil {
			t.Fatal(err)
		}
	}
	return &rkcyv1.Change{Idempotency: b.Finish(time.Now().UnixMilli(), time.Hour.Milliseconds())}
}

func TestIdempotencyRecords(t *testing.T) {
	dsn, k := devpostgres.Test(t).NewDatabase(t), storagetest.NewKind()
	target := readyAt(t, Config{DSN: dsn, Mappings: storagetest.Mappings(k)})
	dated, future := txn.NewID().String(), fmt.Sprintf("%08x-0000-7000-8000-000000000000", time.Now().Add(time.Hour).UnixMilli()>>16)
	stored := []string{"order-1", "with\x00NUL", dated, future}
	if err := storagetest.WriteAll(t.Context(), target, batch(storagetest.First, keyBlock(t, stored[:2]...), keyBlock(t, stored[2:]...))); err != nil {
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

	for _, c := range []struct {
		generation uint32
		partition  int32
		want       bool
	}{{1, 0, true}, {1, 1, false}, {2, 1, true}} {
		var terms []int64
		err := target.ScanKeys(t.Context(), c.generation, c.partition, func(more []int64) { terms = append(terms, more...) })
		if err != nil || slices.Contains(terms, idempotency.DigestOf("order-1").Hash()) != c.want {
			t.Errorf("%+v: ScanKeys = %v, %v", c, terms, err)
		}
	}

	// Expired records are hidden at once, and deleted with the next block.
	execute(t, dsn, "UPDATE rkcy_idempotency SET written = written - interval '2 hours'")
	wantFound(time.Hour)
	wantFound(3*time.Hour, stored...)
	if err := storagetest.WriteAll(t.Context(), target, batch(storagetest.First, keyBlock(t, "order-2"))); err != nil {
		t.Fatal(err)
	}
	wantFound(3*time.Hour, "order-2")

	execute(t, dsn, "UPDATE rkcy_idempotency SET blocks = substr(blocks, 1, 30)")
	if _, _, err := target.LoadKeys(t.Context(), []string{"order-2"}, time.Hour); txn.CodeOf(err) != errcode.DataLoss {
		t.Errorf("LoadKeys of a corrupt row: %v, want DATA_LOSS", err)
	}
}

func TestEraserDeletesOnlyExpiredRows(t *testing.T) {
	dsn := devpostgres.Test(t).NewDatabase(t)
	e := Eraser{readyAt(t, Config{DSN: dsn, Mappings: storagetest.Mappings(storagetest.NewKind())})}
	// More rows have expired than one statement deletes.
	execute(t, dsn, `INSERT INTO rkcy_idempotency (written, generation, partition, hashed, terms, hashes, blocks)
SELECT now() - CASE n WHEN 0 THEN interval '50 minutes' ELSE interval '2 hours' END, 1, 0, false, '{}', '{}', '' FROM generate_series(0, 2500) AS n`)
	execute(t, dsn, `INSERT INTO rkcy_inbox (concern, key, command, created, answered) VALUES
('thing', 'a', 'delete', now() - interval '9 days', now() - interval '8 days'), ('thing', 'a', 'delete', now(), now() - interval '50 minutes'),
('thing', 'a', 'delete', now() - interval '9 days', NULL)`)
	wantBefore := func(age time.Duration, want bool) {
		t.Helper()
		if records, commands, err := e.Before(t.Context(), time.Now().Add(-age)); records != want || commands != want || err != nil {
			t.Errorf("Before(%v ago) = %v, %v, %v; want %v", age, records, commands, err, want)
		}
	}
	wantBefore(time.Hour, true)
	if err := e.DeleteExpired(t.Context(), time.Hour); err != nil {
		t.Fatal(err)
	}
	wantBefore(time.Hour, false)
	wantBefore(0, true)
	if all, pending, err := e.CountCommands(t.Context(), "thing", []string{"a"}); all != 2 || pending != 1 || err != nil {
		t.Errorf("CountCommands = %d, %d, %v; want 2, 1", all, pending, err)
	}
	if err := e.DeleteCommands(t.Context(), "thing", []string{"a"}, false); err != nil {
		t.Fatal(err)
	}
	if all, pending, err := e.CountCommands(t.Context(), "thing", []string{"a"}); all != 1 || pending != 1 || err != nil {
		t.Errorf("after DeleteCommands, CountCommands = %d, %d, %v; want only the pending command", all, pending, err)
	}
}

func TestEditOutcomesKeepsEveryKey(t *testing.T) {
	target := readyAt(t, Config{DSN: devpostgres.Test(t).NewDatabase(t), Mappings: storagetest.Mappings(storagetest.NewKind())})
	keys := []string{"order-1", txn.NewID().String(), "order-2", txn.NewID().String()}
	if err := storagetest.WriteAll(t.Context(), target, batch(storagetest.First, keyBlock(t, keys[:3]...), keyBlock(t, keys[3]))); err != nil {
		t.Fatal(err)
	}
	err := Eraser{target}.EditOutcomes(t.Context(), keys[1:3], func(en *rkcyv1.IdempotencyRecord) *rkcyv1.Response {
		if !slices.Contains(keys[1:3], en.GetKey()) {
			return nil
		}
		return &rkcyv1.Response{Attempts: 2}
	})
	if err != nil {
		t.Fatal(err)
	}
	found, _, err := target.LoadKeys(t.Context(), keys, time.Hour)
	for i, want := range []uint32{1, 2, 2, 1} {
		if en := found[keys[i]]; err != nil || string(en.GetFingerprint()) != keys[i] || en.GetOutcome().GetAttempts() != want {
			t.Errorf("record of %q = %v, %v; want %d attempts", keys[i], en, err, want)
		}
	}
}
