package writer_test

import (
	"slices"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
)

// The first update is written immediately. Later changes accumulate until a batch is full, even if
// they arrive one at a time.
func TestLinger(t *testing.T) {
	r := newRig(t, 1)
	target := memory(r)
	w, stop := r.start(target, func(c *writer.Config) { c.Linger, c.BatchMax = time.Hour, 3 })
	r.awaitCut(target)
	for version := uint64(1); version <= 7; version++ {
		// Report the change only when its cut number closes, so that it does not count towards the
		// previous batch.
		r.report()
		r.send(r.thing("key", version))
		r.cutNumber = uint64(r.ends[r.cutTopic])
		r.report()
	}
	testkit.Until(r, "two full batches", func() bool { return w.Status(storagetest.First).Batches == 2 })
	stop()
	r.start(target, func(c *writer.Config) { c.Linger = time.Hour }) // a new writer does not linger
	r.awaitOffsets()
	r.check(target)
	var versions []uint64
	for _, c := range target.Applied() {
		versions = append(versions, c.GetAfter().GetVersion())
	}
	if want := []uint64{3, 6, 7}; !slices.Equal(versions, want) {
		t.Errorf("the versions %v were written, want %v", versions, want)
	}
}
