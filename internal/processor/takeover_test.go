package processor

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/engine"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// A repartitioning fences outdated processors at every later takeover, not only at the first.
func TestTakeoverRejectsOutdatedProcessor(t *testing.T) {
	t.Parallel()
	const announcement = 7
	r := newRig(t, 1)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	producer, err := kafka.NewProducer(r.cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	settled := engine.Checkpoint{Epoch: 1, Announcement: announcement}.Record(r.partitionsOf("state")[0])
	if _, err := producer.Deliver(ctx, []record.Record{settled}).Wait(ctx); err != nil {
		t.Fatal(err)
	}
	stop := r.run(r.config(0))
	defer stop()
	if _, err := txn.Do(ctx, r.client, listStep(txn.CommandCreate, "k")); err != nil {
		t.Fatal(err)
	}
	stop()

	var log lockedBuffer
	cfg := r.config(0)
	cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
	cfg.Outdated = func(_ context.Context, offset int64) (bool, error) { return offset == announcement, nil }
	defer r.run(cfg)()
	restored := func() bool { return strings.Contains(log.String(), "partition restored") }
	await(t, "the restore ends", func() bool { return restored() || strings.Contains(log.String(), errOutdated.Error()) })
	if restored() {
		t.Errorf("an outdated processor has taken the partition over:\n%s", log.String())
	}
}

// While all partitions of a worker are paused, no checkpoint protects its journal from being
// trimmed. The worker must still be able to resume.
func TestResumeAfterJournalWasTrimmed(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	admin, err := kafka.NewAdmin(r.cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	producer, err := kafka.NewProducer(r.cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	var log lockedBuffer
	cfg := r.config(0)
	cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
	defer r.run(cfg)()
	if _, err := txn.Do(ctx, r.client, listStep(txn.CommandCreate, "k")); err != nil {
		t.Fatal(err)
	}
	r.pauses.Store(new(PauseSet).With("list", -1))
	var checkpoints Checkpoints
	await(t, "no checkpoint needs the journal", func() bool {
		return checkpoints.Update(ctx, r.cfg, admin, r.partitionsOf("state")) == nil && len(checkpoints.JournalStarts()) == 0
	})
	// A former owner's late record extends the journal, and maintenance deletes all of it.
	journal := r.partitionsOf("journal")[0]
	last, err := producer.Deliver(ctx, []record.Record{{Topic: journal.Topic}}).Wait(ctx)
	if err == nil {
		err = admin.DeleteRecordsBefore(ctx, map[record.TopicPartition]int64{journal: last[journal] + 1})
	}
	if err != nil {
		t.Fatal(err)
	}
	r.pauses.Store(nil)
	if _, err := txn.Do(ctx, r.client, listStep("Append", "k")); err != nil {
		t.Errorf("after the resume: %v\n%s", err, log.String())
	}
}
