package processor

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

func TestWorkerFollowsItsJournalUnderLoad(t *testing.T) {
	r := newRig(t, 2)
	var wanted atomic.Int32
	cfg := r.config(0)
	cfg.Journal = func(string, int32) logrecord.TopicPartition { return r.partitionsOf("journal")[wanted.Load()] }
	p, stop := r.startConfig(cfg)
	defer stop()
	if _, err := txn.Do(t.Context(), r.client, listStep(txn.CommandCreate, "hot")); err != nil {
		t.Fatal(err)
	}
	loading, stopLoad := context.WithCancel(t.Context())
	defer stopLoad()
	var appended atomic.Int64
	var callers errgroup.Group
	for range 2 {
		callers.Go(func() error {
			for loading.Err() == nil {
				if _, err := r.client.Run(t.Context(), listSteps("Append", "hot")); err != nil {
					return err
				}
				appended.Add(1)
			}
			return nil
		})
	}
	p.mu.Lock()
	w := p.workers[0]
	p.mu.Unlock()
	for move := range int32(4) {
		wanted.Store((move + 1) % 2)
		before := appended.Load()
		testkit.Eventually(t, "the worker has moved", func() error {
			c := w.pipeline.committer.Load()
			if c == nil || c.journal.Partition().Partition != wanted.Load() || appended.Load() < before+5 {
				return fmt.Errorf("the worker does not commit to partition %d", wanted.Load())
			}
			return nil
		})
	}
	stopLoad()
	if err := callers.Wait(); err != nil {
		t.Fatal(err)
	}
	if lost := p.Status().Lost; lost > 0 {
		t.Errorf("the worker has restarted %d times", lost)
	}

	stop()
	_, stopNext := r.start(0)
	defer stopNext()
	l, err := txn.Do(t.Context(), r.client, listStep(txn.CommandRead, "hot"))
	if err != nil || int64(len(l.GetPaths())) != appended.Load() {
		t.Errorf("the next owner has %d of %d appends (%v)", len(l.GetPaths()), appended.Load(), err)
	}
}
