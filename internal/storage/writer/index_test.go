package writer_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// indexed is a target whose backfill is a function.
type indexed struct {
	storageapi.Target
	complete func(storageapi.Position) error
}

func (x indexed) CompleteValues(_ context.Context, at storageapi.Position, _ bool, _ ...*rkcyv1.IndexState) error {
	return x.complete(at)
}

// A database that is behind is backfilled only when it has caught up. A failing backfill is reported
// and retried, and does not stop the writer.
func TestBackfillWaitsForCatchUp(t *testing.T) {
	r := newRig(t, 2)
	r.random(1000)
	r.closeCut()
	end, rows := r.cutNumber, memory(r)
	errDuplicate := errors.New("two rows have the same value")
	var fixed atomic.Bool
	target := indexed{rows, func(at storageapi.Position) error {
		if at.CutNumber < end {
			t.Errorf("a backfill at cut number %d, but the log had reached %d", at.CutNumber, end)
		}
		if !fixed.Load() {
			return errDuplicate
		}
		return nil
	}}
	if err := writer.CompleteValues(t.Context(), r.cfg, r.published, target); err != nil {
		t.Errorf("a start with a database that is behind: %v", err)
	}
	w, _ := r.start(target, func(c *writer.Config) { c.BatchMax = 50 })
	testkit.Until(r, "the failure", func() bool { return strings.Contains(w.Status(storagetest.First).Failing, errDuplicate.Error()) })
	r.random(100)
	r.awaitOffsets()
	r.check(rows)
	if err := writer.CompleteValues(t.Context(), r.cfg, r.published, target); !errors.Is(err, errDuplicate) {
		t.Errorf("a start with a database that has caught up: %v", err)
	}
	fixed.Store(true)
	r.awaitHealthy(w)
}
