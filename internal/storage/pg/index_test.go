package pg

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pglist"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// uniqueUsers returns mappings in which the user field is unique, ignoring case.
func uniqueUsers(k storagetest.Kind) []rkcyimpl.Mapping {
	first := k.Mapping(storagetest.First, "first")
	return []rkcyimpl.Mapping{first, storageapi.UniqueMapping(storagetest.Names,
		&rkcyimpl.IndexSource{Of: first, Field: "user", Value: func(m proto.Message) string {
			r := m.ProtoReflect()
			return strings.ToLower(r.Get(r.Descriptor().Fields().ByName("user")).String())
		}})}
}

func owner(t *testing.T, target *Target, value string) string {
	t.Helper()
	got, err := target.Load(t.Context(), storagetest.Names, []string{value})
	if err != nil {
		t.Fatal(err)
	}
	e := &rkcyv1.UniqueEntry{}
	if err := proto.Unmarshal(got[value].GetValue(), e); err != nil {
		t.Fatal(err)
	}
	return e.GetOwner()
}

func positionOf(t *testing.T, target *Target) storageapi.Position {
	t.Helper()
	at, err := target.Position(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return at
}

func checkIncomplete(t *testing.T, target *Target) {
	t.Helper()
	if _, err := target.Load(t.Context(), storagetest.Names, []string{"zoe"}); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("Load of an incomplete index: %v", err)
	}
	if _, err := target.List(t.Context(), pglist.Request{Concern: storagetest.Names}); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("List of an incomplete index: %v", err)
	}
}

// A restore undoes a backfill. Neither reads nor index changes from the log make the index complete
// again, and a backfill refuses rows that are out of date.
func TestRestoredIndexIsBackfilledAgain(t *testing.T) {
	k := storagetest.NewKind()
	cfg := Config{DSN: devpostgres.Test(t).NewDatabase(t), Mappings: uniqueUsers(k)}
	target := readyAt(t, cfg)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	put := func(key, user string) storageapi.Batch {
		return batch(storagetest.First, storagetest.Put(k.Thing(key, map[string]any{"user": user}), 1))
	}
	must(target.CompleteValues(t.Context(), positionOf(t, target), false))
	execute(t, cfg.DSN, "DELETE FROM "+pgtable.IndexTable)
	checkIncomplete(t, target)

	entry, err := proto.Marshal(&rkcyv1.UniqueEntry{Value: "bob", Owner: "b"})
	must(err)
	reserve := batch(storagetest.Names, &rkcyv1.Change{Key: "bob", After: &rkcyv1.Instance{Value: entry, Version: 1}})
	at := positionOf(t, target)
	to := storageapi.Position{
		Log: at.Log, CutNumber: at.CutNumber + 1,
		Applied: map[storageapi.Partition]storageapi.AppliedOffset{reserve.Partition: {Next: 1, Number: 1}},
	}
	if err := target.CompleteValues(t.Context(), to, false); !errors.Is(err, storageapi.ErrStale) {
		t.Errorf("a backfill of a database that is behind: %v", err)
	}
	must(target.Apply(t.Context(), storageapi.Update{From: at.CutNumber, To: to, Batches: []storageapi.Batch{put("b", "bob"), reserve}}))
	checkIncomplete(t, target)

	execute(t, cfg.DSN, "ALTER TABLE first ADD CONSTRAINT closed CHECK (false) NOT VALID")
	must(storagetest.Write(t.Context(), target, put("a", "zoe")))
	if err := target.CompleteValues(t.Context(), positionOf(t, target), false); err == nil ||
		!strings.Contains(err.Error(), "rejected rows") {
		t.Errorf("a backfill of a table with a rejected row: %v", err)
	}
	execute(t, cfg.DSN, "ALTER TABLE first DROP CONSTRAINT closed")
	_, err = target.RetryRejected(t.Context())
	must(err)
	must(target.CompleteValues(t.Context(), positionOf(t, target), false))
	if a, b := owner(t, target, "zoe"), owner(t, target, "bob"); a != "a" || b != "b" {
		t.Errorf("the owners are %q and %q", a, b)
	}
}

// An update advances the marks as IndexPhases.Advance predicts, and a new log keeps only the complete ones in use.
func TestMarksFollowTheLog(t *testing.T) {
	k, ctx, names := storagetest.NewKind(), t.Context(), map[string]uint64{storagetest.Names: 0}
	cfg := Config{DSN: devpostgres.Test(t).NewDatabase(t), Mappings: uniqueUsers(k)}
	target := readyAt(t, cfg)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	advance := func(p storageapi.IndexPhases, complete bool) {
		t.Helper()
		at := positionOf(t, target)
		must(target.Apply(ctx, storageapi.Update{From: at.CutNumber, To: at, Indexes: &p}))
		got := positionOf(t, target).Indexes
		if want := p.Advance(at.Indexes); !maps.Equal(got, want) || got[storagetest.Names].Complete() != complete {
			t.Fatalf("after %+v, the marks are %+v; want %+v, complete: %t", p, got, want, complete)
		}
	}
	rebind := func() {
		t.Helper()
		at := positionOf(t, target)
		must(target.CanRebind(ctx, false))
		must(target.Rebind(ctx, at, at.Log, false))
	}
	must(storagetest.Write(ctx, target, batch(storagetest.First, storagetest.Put(k.Thing("a", map[string]any{"user": "zoe"}), 1))))
	must(target.CompleteValues(ctx, positionOf(t, target), false))
	advance(storageapi.IndexPhases{Complete: names}, true)
	advance(storageapi.IndexPhases{Revision: 2, Reported: 2, Complete: names}, true)  // another index was added
	advance(storageapi.IndexPhases{Revision: 4, Reported: 2}, true)                   // it is closed later in the log
	advance(storageapi.IndexPhases{Revision: 2, Reported: 3, Complete: names}, false) // the writer's view is old
	must(BeginBuild(ctx, target, storagetest.Names, 5))
	advance(storageapi.IndexPhases{Revision: 2, Reported: 2, Complete: names}, false)
	advance(storageapi.IndexPhases{Revision: 6, Reported: 6, Complete: names}, true)
	rebind()
	if got := owner(t, target, "zoe"); got != "a" {
		t.Errorf("after a recovery, the owner is %q, want a", got)
	}

	advance(storageapi.IndexPhases{Deleted: []string{storagetest.Names}}, false)
	rebind()
	checkIncomplete(t, target)
	must(BeginBuild(ctx, target, storagetest.Names, 1))
	if got := owner(t, target, "zoe"); got != "a" {
		t.Errorf("the incomplete index has lost its entry; the owner is %q", got)
	}

	// A build counts only in the database that it has compared.
	must(storagetest.Write(ctx, target, batch(storagetest.First, storagetest.Put(k.Thing("b", nil), 1))))
	built := map[string]uint64{storagetest.Names: positionOf(t, target).CutNumber}
	advance(storageapi.IndexPhases{Revision: 2, Complete: built}, false)
	must(BeginBuild(ctx, target, storagetest.Names, 3))
	must((&Comparison{Index: storagetest.Names, From: positionOf(t, target), Save: true}).Run(ctx, target))
	advance(storageapi.IndexPhases{Revision: 4, Complete: built}, true)
}

// Every write that passes the guard without being a storage worker's makes the table's indexes stale.
func TestWritesOutsideTheLogMarkIndexes(t *testing.T) {
	k, ctx := storagetest.NewKind(), t.Context()
	cfg := Config{DSN: devpostgres.Test(t).NewDatabase(t), Mappings: uniqueUsers(k)}
	target := readyAt(t, cfg)
	wantStale := func(cause string, want bool) {
		t.Helper()
		if got := positionOf(t, target).Indexes[storagetest.Names].Stale; got != want {
			t.Errorf("after %s, the index is stale: %t", cause, got)
		}
		if err := BeginBuild(ctx, target, storagetest.Names, 1); err != nil {
			t.Fatal(err)
		}
	}
	if err := target.CompleteValues(ctx, positionOf(t, target), false); err != nil {
		t.Fatal(err)
	}
	installGuards(t, target)
	wantStale("a time without a guard", true)
	if err := storagetest.Write(ctx, target, batch(storagetest.First, storagetest.Put(k.Thing("a", nil), 1))); err != nil {
		t.Fatal(err)
	}
	wantStale("a storage worker's write", false)
	for _, sql := range []string{
		"INSERT INTO first SELECT * FROM first ON CONFLICT DO NOTHING", "UPDATE first SET rkcy_version = 2", "DELETE FROM first",
		"TRUNCATE first CASCADE", "DELETE FROM first_name",
	} {
		execute(t, cfg.DSN, passGuard+"; "+sql)
		wantStale(sql, true)
	}
}

// Only the rows of a migration may be unknown to the log, and not those that appear while a guard is disabled.
func TestOnlyMigrationsExcuseRows(t *testing.T) {
	k := storagetest.NewKind()
	cfg := Config{DSN: devpostgres.Test(t).NewDatabase(t), Mappings: uniqueUsers(k)}
	target := readyAt(t, cfg)
	want := func(cause string, want bool) {
		t.Helper()
		if err := ReadSnapshot(t.Context(), target, storagetest.First, func(s *Snapshot) error {
			got, err := s.Migrated(t.Context())
			if got != want {
				t.Errorf("after %s, the table counts as migrated: %t", cause, got)
			}
			return err
		}); err != nil {
			t.Fatal(err)
		}
	}
	installGuards(t, target)
	if err := storagetest.Write(t.Context(), target, batch(storagetest.First, storagetest.Put(k.Thing("a", nil), 1))); err != nil {
		t.Fatal(err)
	}
	execute(t, cfg.DSN, "ALTER TABLE first DISABLE TRIGGER USER")
	installGuards(t, target)
	want("a disabled guard", false)
	execute(t, cfg.DSN, passGuard+"; UPDATE first SET rkcy_version = 2")
	want("an edit", false)
	execute(t, cfg.DSN, "DROP TRIGGER "+ownGuard+" ON first")
	installGuards(t, target)
	want("the first guard of a table with rows", true)
}

// A backfill of a large table is not part of a start. It commits in steps, and continues where it was interrupted.
func TestLargeTableIsBackfilledInSteps(t *testing.T) {
	const rows, lists = smallTable + 1, "first_by_user"
	k, ctx := storagetest.NewKind(), t.Context()
	first := k.Mapping(storagetest.First, "first")
	read, interrupt := 0, func() {}
	cfg := Config{DSN: devpostgres.Test(t).NewDatabase(t), Mappings: []rkcyimpl.Mapping{first, storageapi.ListMapping(lists,
		&rkcyimpl.IndexSource{Of: first, Layout: "test", Value: func(m proto.Message) string {
			read++
			if read == 2*fillStep+1 {
				interrupt()
			}
			return m.ProtoReflect().Get(m.ProtoReflect().Descriptor().Fields().ByName("user")).String()
		}})}}
	target := readyAt(t, cfg)
	things := make([]*rkcyv1.Change, rows)
	for i := range things {
		things[i] = storagetest.Put(k.Thing(fmt.Sprint(i), map[string]any{"user": fmt.Sprint("user", i%700)}), 1)
	}
	if err := storagetest.WriteAll(ctx, target, batch(storagetest.First, things...)); err != nil {
		t.Fatal(err)
	}
	at := positionOf(t, target)
	if err := target.CompleteValues(ctx, at, true); err != nil || read > 0 {
		t.Fatalf("a start has indexed %d rows (%v)", read, err)
	}
	interrupted, cancel := context.WithCancel(ctx)
	defer cancel()
	interrupt = cancel
	if err := target.CompleteValues(interrupted, at, false); err == nil {
		t.Fatal("the backfill was not interrupted")
	}
	if mark := positionOf(t, target).Indexes[lists]; mark.State != storageapi.IndexFilling || mark.Done != 2*fillStep {
		t.Errorf("after the interruption, the mark is %+v", mark)
	}
	if err := target.CompleteValues(ctx, at, false); err != nil || read != rows+fillStep {
		t.Errorf("the backfill has read %d rows (%v); want each once, and one step again", read, err)
	}
	c := Comparison{Index: lists, From: at}
	if err := c.Run(ctx, target); err != nil || c.Rows != rows || c.Differences != 0 {
		t.Errorf("the comparison is %+v (%v)", c, err)
	}
}

// Values of preexisting rows are reserved, even if the table of values is partly filled. A released
// value is not reserved again, even if its row has not been updated yet.
func TestUniqueValuesAreBackfilled(t *testing.T) {
	k := storagetest.NewKind()
	cfg := Config{DSN: devpostgres.Test(t).NewDatabase(t), Mappings: uniqueUsers(k)}
	target := readyAt(t, cfg)
	var things []*rkcyv1.Change
	for i := range 2*valuesAtOnce + 5 {
		things = append(things, storagetest.Put(k.Thing(fmt.Sprint(i), map[string]any{"user": fmt.Sprint("User", i)}), 1))
	}
	things = append(things, storagetest.Put(k.Thing("nobody", nil), 1), storagetest.Put(k.Thing("nobody else", nil), 1))
	if err := storagetest.WriteAll(t.Context(), target, batch(storagetest.First, things...)); err != nil {
		t.Fatal(err)
	}
	execute(t, cfg.DSN, `INSERT INTO first_name (value, owner, rkcy_version, rkcy_time) VALUES ('user7', '7', 1, now())`)
	if err := target.CompleteValues(t.Context(), positionOf(t, target), false); err != nil {
		t.Fatal(err)
	}
	for value, want := range map[string]string{"user0": "0", "user7": "7", "user2004": "2004", "User0": "", "user2005": ""} {
		if got := owner(t, target, value); got != want {
			t.Errorf("%s is taken by %q, want %q", value, got, want)
		}
	}
	if err := storagetest.WriteAll(t.Context(), target, batch(storagetest.Names, storagetest.Delete("user0"))); err != nil {
		t.Fatal(err)
	}
	again := open(t, cfg)
	if err := again.CompleteValues(t.Context(), positionOf(t, target), false); err != nil {
		t.Fatal(err)
	}
	if got := owner(t, again, "user0"); got != "" {
		t.Errorf("a value that was given up is taken by %q", got)
	}
}

// A duplicate or invalid value is reported, and nothing changes until it is fixed.
func TestBackfillReportsInvalidValues(t *testing.T) {
	k := storagetest.NewKind()
	target := readyAt(t, Config{DSN: devpostgres.Test(t).NewDatabase(t), Mappings: uniqueUsers(k)})
	put := func(key, user string) {
		t.Helper()
		if err := storagetest.WriteAll(t.Context(), target,
			batch(storagetest.First, storagetest.Put(k.Thing(key, map[string]any{"user": user}), 1))); err != nil {
			t.Fatal(err)
		}
	}
	check := func(want string) {
		t.Helper()
		err := target.CompleteValues(t.Context(), positionOf(t, target), false)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
		checkIncomplete(t, target)
		if e, ok := errors.AsType[*txn.Error](err); !ok || e.Code != errcode.Internal {
			t.Errorf("CompleteValues: %v", err)
		} else if told, _ := txnstate.Redact(e); strings.Contains(told.Error(), "zoe") {
			t.Errorf("the caller's error exposes row data: %v", told)
		}
	}
	put("a", "zoe")
	put("b", "Zoe")
	check(`table first: user must be unique, but rows "a" and "b" both have the value "zoe"; change one of them`)
	put("b", strings.Repeat("x", 5000))
	check(`a row of table first has an invalid value in the unique field user: "b"`)
	put("b", "bob")
	if err := target.CompleteValues(t.Context(), positionOf(t, target), false); err != nil {
		t.Fatal(err)
	}
	if a, b := owner(t, target, "zoe"), owner(t, target, "bob"); a != "a" || b != "b" {
		t.Errorf("%q, %q", a, b)
	}
}

// Processors have read-only access, so they wait for a storage worker to backfill the values.
func TestReadersWaitForValues(t *testing.T) {
	k := storagetest.NewKind()
	cfg := Config{DSN: devpostgres.Test(t).NewDatabase(t), Mappings: uniqueUsers(k)}
	target := readyAt(t, cfg)
	if err := storagetest.WriteAll(t.Context(), target,
		batch(storagetest.First, storagetest.Put(k.Thing("a", map[string]any{"user": "zoe"}), 1))); err != nil {
		t.Fatal(err)
	}
	name := strings.ToLower("reader_" + txn.NewID().String()[24:])
	execute(t, cfg.DSN, "CREATE ROLE "+name)
	defer execute(t, cfg.DSN, "DROP OWNED BY "+name+"; DROP ROLE "+name)
	execute(t, cfg.DSN, Grants(cfg.Mappings, Roles{Migration: name, Storage: name, Read: name})[2])
	reading := cfg
	reading.DSN += map[bool]string{true: "&", false: "?"}[strings.Contains(cfg.DSN, "?")] + "role=" + name
	reader := open(t, reading)
	if _, err := reader.Load(t.Context(), storagetest.Names, []string{"zoe"}); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("before: %v", err)
	}
	if err := reader.CompleteValues(t.Context(), positionOf(t, reader), false); txn.CodeOf(err) != errcode.Unauthenticated {
		t.Errorf("a backfill by the reader: %v", err)
	}
	if err := target.CompleteValues(t.Context(), positionOf(t, target), false); err != nil {
		t.Fatal(err)
	}
	if got := owner(t, reader, "zoe"); got != "a" {
		t.Errorf("zoe is taken by %q", got)
	}
}
