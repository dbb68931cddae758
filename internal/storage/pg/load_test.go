package pg

import (
	"maps"
	"slices"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestLoadSkipsUnreadableRows(t *testing.T) {
	k := storagetest.NewKind()
	target := ready(t, storagetest.Mappings(k))
	keys := []string{"a", "b", "c", "d", "e"}
	var changes []*rkcyv1.Change
	for _, key := range keys {
		changes = append(changes, storagetest.Put(k.Thing(key, nil), 1))
	}
	if err := storagetest.WriteAll(t.Context(), target, batch(storagetest.First, changes...)); err != nil {
		t.Fatal(err)
	}
	// Corrupt two instances. The mapping cannot decode the row of "b". The rejected change of "d"
	// is not valid protobuf, which ends the whole query.
	execute(t, target.cfg.DSN, `UPDATE first SET words = '{"no":"list"}' WHERE id = 'b';
		INSERT INTO rkcy_rejected (concern, key, generation, partition, change, reason) VALUES ('`+storagetest.First+
		`', 'd', 0, 0, '\xff', '')`)
	found, err := target.Load(t.Context(), storagetest.First, keys)
	if got := slices.Sorted(maps.Keys(found)); !slices.Equal(got, []string{"a", "c", "e"}) {
		t.Errorf("loaded %v, %v", got, err)
	}
	joined, ok := err.(interface{ Unwrap() []error })
	if !ok {
		t.Fatalf("got %v, want one error per row", err)
	}
	var failed []string
	for _, err := range joined.Unwrap() {
		if failed = append(failed, txn.AsError(err).Details[errdetail.Key]); txn.CodeOf(err) != errcode.Internal {
			t.Error(err)
		}
	}
	slices.Sort(failed)
	if !slices.Equal(failed, []string{"b", "d"}) {
		t.Errorf("the errors name %v, want b and d", failed)
	}
}
