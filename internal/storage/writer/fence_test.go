package writer_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A stale writer sends an update that another writer has already applied. The compare-and-set rejects
// it. Without that check, the row reverts to an older version.
func TestStaleWriterIsFenced(t *testing.T) {
	for name, open := range map[string]func(r *rig) storagetest.Target{
		"memory":   func(r *rig) storagetest.Target { return memory(r) },
		"postgres": func(r *rig) storagetest.Target { return database(r, devpostgres.Test(r).NewDatabase(r)) },
	} {
		for _, off := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, switched off: %v", name, off), func(t *testing.T) {
				r := &rig{T: t, kind: storagetest.NewKind()}
				target := open(r)
				update := func(version uint64) storageapi.Update {
					return storageapi.Update{
						From: version - 1, To: storageapi.Position{CutNumber: version},
						Batches: []storageapi.Batch{{Partition: stored(0), Changes: []*rkcyv1.Change{r.thing("k", version)}}},
					}
				}
				for version := uint64(1); version <= 3; version++ {
					if err := target.Apply(t.Context(), update(version)); err != nil {
						t.Fatal(err)
					}
				}
				stale, wantErr, want := update(2), storageapi.ErrStale, uint64(3)
				if off { // expect whatever position the target has
					stale.From, wantErr, want = r.position(target).CutNumber, nil, 2
				}
				if err := target.Apply(t.Context(), stale); !errors.Is(err, wantErr) {
					t.Errorf("the stale update returned %v, want %v", err, wantErr)
				}
				if got, err := target.Load(t.Context(), storagetest.First, []string{"k"}); err != nil || got["k"].GetVersion() != want {
					t.Errorf("the row is %v, %v; want version %d", got, err, want)
				}
			})
		}
	}
}
