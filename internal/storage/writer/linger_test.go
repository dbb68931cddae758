package writer_test

import (
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/storage/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
)

// A change after an idle period is written immediately. Later changes accumulate until a batch is
// full, even if they arrive one at a time.
func TestLinger(t *testing.T) {
	r := newRig(t, 1)
	target := memory(r)
	sizes := make(chan int, 100)
	target.After = func(batches []storage.Batch) error {
		for _, b := range batches {
			sizes <- len(b.Changes)
		}
		return nil
	}
	w, stop := r.start(target, func(c *writer.Config) { c.Linger, c.BatchMax = time.Hour, 3 })
	put := func(version uint64) { r.put(storagetest.Put(r.kind.Thing("key", nil), version)) }
	put(1)
	r.await("the first change", func() bool { return w.Status().Batches == 1 })
	for version := uint64(2); version <= 7; version++ {
		put(version)
	}
	r.await("two full batches", func() bool { return w.Status().Batches == 3 })
	put(8) // these would linger for an hour
	stop()
	r.start(target, nil) // a new writer does not linger
	r.awaitOffsets()
	r.check(target)
	for i, want := range []int{1, 3, 3, 1} {
		if got := <-sizes; got != want {
			t.Errorf("batch %d has %d changes, want %d", i, got, want)
		}
	}
}
