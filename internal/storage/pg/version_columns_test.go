package pg

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pglist"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestImportedTableGainsVersionColumns(t *testing.T) {
	// The columns have the names of those in rkcy_instance, and the keys need escaping.
	before := existing(t, "part", "concern integer key", "version text key", "time integer")
	after := before
	after.VersionColumns = true
	old := sharedDatabase(t)(t, `CREATE TABLE part (concern int, version text COLLATE "C", time int NOT NULL, serial bigint,
		PRIMARY KEY (concern, version)); INSERT INTO part VALUES (1, 'untouched', 0), (1, 'foreign', 0)`, before)
	write := func(name string, origin rkcyv1.Origin, version uint64) storageapi.Batch {
		b := put(t, before, origin, "1", name, int(version))
		b.Changes[0].After.Version = version
		return b
	}
	wantVersions := func(target *Target, want map[string]uint64) {
		t.Helper()
		for name, version := range want {
			key := txn.JoinKey("1", name)
			if found, err := target.Load(t.Context(), "part", []string{key}); err != nil || found[key].GetVersion() != version {
				t.Errorf("%s has version %d (%v), want %d", name, found[key].GetVersion(), err, version)
			}
		}
	}
	writeChanges(t, old, write("a/b%", created, 7), write("changed", created, 3), write("deleted", created, 4))

	upgraded := open(t, Config{DSN: old.cfg.DSN, Mappings: []rkcyimpl.Mapping{after}})
	draft, err := upgraded.Draft(t.Context())
	up, _, _ := strings.Cut(draft, "-- +goose Down")
	const want = `-- +goose Up
ALTER TABLE part ADD COLUMN rkcy_version bigint;
ALTER TABLE part ADD COLUMN rkcy_time timestamptz;`
	if err != nil || strings.TrimSpace(up) != want {
		t.Fatalf("the draft is %s (%v)", draft, err)
	}
	execute(t, old.cfg.DSN, up)
	if reasons, err := RecordModels(t.Context(), upgraded); err != nil || len(reasons) != 1 {
		t.Errorf("the incompatibilities are %q (%v), want one", reasons, err)
	}
	// The releases run side by side until the new one writes.
	writeChanges(t, old, write("changed", 0, 5))
	wantVersions(upgraded, map[string]uint64{"untouched": 1, "a/b%": 7, "changed": 5, "deleted": 4})

	writeChanges(t, upgraded, write("changed", 0, 6), write("new", created, 2), remove(after, "1/deleted"))
	wantVersions(upgraded, map[string]uint64{"untouched": 1, "a/b%": 7, "changed": 6, "deleted": 0, "new": 2})
	wantTable(t, upgraded, "SELECT key, version FROM rkcy_instance", "(1/a%2Fb%25,7) (1/changed,5)")
	if found, err := old.Load(t.Context(), "part", []string{"1/changed"}); err == nil || !strings.Contains(err.Error(), "version_columns") {
		t.Errorf("the previous release has loaded %v (%v)", found, err)
	}

	// A creation that is replayed overwrites the platform's own row, wherever its version is, but not another program's.
	writeChanges(t, upgraded, write("new", created, 3), write("a/b%", created, 8))
	wantVersions(upgraded, map[string]uint64{"a/b%": 8, "new": 3})
	at, err := upgraded.Position(t.Context())
	if err == nil {
		err = upgraded.Apply(t.Context(), update(at.CutNumber, "part", write("foreign", created, 9).Changes...))
	}
	if err != nil {
		t.Fatal(err)
	}
	wantTable(t, upgraded, "SELECT key FROM rkcy_rejected", "(1/foreign)")
}

func TestVersionColumnsOfLargePartitionedRows(t *testing.T) {
	m := existing(t, "page", "id integer key", "views integer", "body text")
	m.VersionColumns = true
	target := sharedDatabase(t)(t, `CREATE TABLE page (id int PRIMARY KEY, views int NOT NULL, body text NOT NULL,
		rkcy_version bigint, rkcy_time timestamptz) PARTITION BY RANGE (id);
		CREATE TABLE page_rest PARTITION OF page DEFAULT;
		INSERT INTO page VALUES (1, 0, 'untouched'), (2, 0, 'carried');
		INSERT INTO rkcy_instance VALUES ('page', '2', 9, now())`, m)
	body := noise(1, 10_000)
	write := func(version uint64) []string {
		b := put(t, m, 0, "3", int(version), body)
		b.Changes[0].After.Version = version
		writeChanges(t, target, b)
		wantStored(t, target, "page", b.Changes[0])
		return chunksOf(t, target, "page_rest")
	}
	if first, second := write(4), write(5); len(first) != 1 || !slices.Equal(first, second) {
		t.Errorf("the stored values were %v, and then %v, want the same one", first, second)
	}
	page, err := target.List(t.Context(), pglist.Request{Concern: "page"})
	if err != nil {
		t.Fatal(err)
	}
	var versions []uint64
	for _, row := range page.Instances {
		versions = append(versions, row.GetVersion())
	}
	if want := []uint64{1, 9, 5}; !slices.Equal(versions, want) {
		t.Errorf("the list has the versions %v, want %v", versions, want)
	}
}

// Release 0.1.0 stops at a model whose message is not among its types. It would ignore any other mark.
func TestModelWithVersionColumnsIsUnreadableForFirstRelease(t *testing.T) {
	m := existing(t, "part", "id integer key")
	m.VersionColumns = true
	raw, err := pgtable.ModelOf(m).Encode()
	if err != nil {
		t.Fatal(err)
	}
	var stored struct{ Message string }
	if err := json.Unmarshal(raw, &stored); err != nil || stored.Message != "Row with the option version_columns" {
		t.Errorf("the stored message is %q (%v)", stored.Message, err)
	}
	if back, err := pgtable.DecodeModel(raw); err != nil || !back.VersionColumns || back.Message != "Row" {
		t.Errorf("decoded %+v (%v)", back, err)
	}
}
