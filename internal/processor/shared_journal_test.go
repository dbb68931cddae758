package processor

import (
	"context"
	"fmt"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Workers whose journals are in the same partition do not fence each other, and once they are idle, none of them
// keeps the other's commits from being deleted.
func TestWorkersShareJournalPartition(t *testing.T) {
	t.Parallel()
	r := newRig(t, 2)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	cfg, shared := r.config(0), r.partitionsOf("journal")[0]
	cfg.Workers, cfg.Journal = 2, func(string, int32) logrecord.TopicPartition { return shared }
	p, stop := r.startConfig(cfg)
	defer stop()
	const keys, rounds = 8, 5
	key := func(k int) string { return fmt.Sprint("k", k%keys) }
	for k := range keys {
		if _, err := txn.Do(ctx, r.client, listStep(txn.CommandCreate, key(k))); err != nil {
			t.Fatal(err)
		}
	}
	var g errgroup.Group
	for k := range keys * rounds {
		g.Go(func() error {
			_, err := r.client.Run(ctx, listSteps("Append", key(k), key(k+3)))
			return err
		})
	}
	if err := g.Wait(); err != nil {
		t.Fatal(err)
	}
	for k := range keys {
		if l, err := txn.Do(ctx, r.client, listStep(txn.CommandRead, key(k))); err != nil || len(l.GetPaths()) != 2*rounds {
			t.Errorf("%s has %d appends, with error %v; want %d", key(k), len(l.GetPaths()), err, 2*rounds)
		}
	}

	admin, err := kafka.NewAdmin(r.cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	var checkpoints Checkpoints
	testkit.Until(t, "all checkpoints refer to the end of the journal", func() bool {
		time.Sleep(time.Second)
		ends, err := admin.EndOffsets(ctx, []logrecord.TopicPartition{shared})
		return err == nil && checkpoints.Update(ctx, r.cfg, admin, r.partitionsOf("state")) == nil &&
			checkpoints.JournalStarts()[shared] == ends[shared]
	})
	if lost := p.Status().Lost; lost != 0 {
		t.Errorf("%d commits have failed", lost)
	}
}
