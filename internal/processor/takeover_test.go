package processor

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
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
	if _, err := producer.Deliver(ctx, []logrecord.Record{settled}).Wait(ctx); err != nil {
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
	testkit.Until(t, "the restore ends", func() bool { return restored() || strings.Contains(log.String(), errOutdated.Error()) })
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
	testkit.Until(t, "no checkpoint needs the journal", func() bool {
		return checkpoints.Update(ctx, r.cfg, admin, r.partitionsOf("state")) == nil && len(checkpoints.JournalStarts()) == 0
	})
	// A former owner's late record extends the journal, and maintenance deletes all of it.
	journal := r.partitionsOf("journal")[0]
	last, err := producer.Deliver(ctx, []logrecord.Record{{Topic: journal.Topic}}).Wait(ctx)
	if err == nil {
		err = admin.DeleteRecordsBefore(ctx, map[logrecord.TopicPartition]int64{journal: last[journal] + 1})
	}
	if err != nil {
		t.Fatal(err)
	}
	r.pauses.Store(nil)
	if _, err := txn.Do(ctx, r.client, listStep("Append", "k")); err != nil {
		t.Errorf("after the resume: %v\n%s", err, log.String())
	}
}

// read calls fn for each record of a partition.
func (r *rig) read(tp logrecord.TopicPartition, fn func(logrecord.Record) error) {
	r.t.Helper()
	reader, err := kafka.NewReader(r.cfg)
	if err != nil {
		r.t.Fatal(err)
	}
	defer reader.Close()
	if _, err := reader.ReadTo(r.t.Context(), tp, 0, fn); err != nil {
		r.t.Fatal(err)
	}
}

// lastChange returns the highest sequence number in a storage partition.
func (r *rig) lastChange(partition int32) (number uint64) {
	r.t.Helper()
	r.read(r.partitionsOf("storage")[partition], func(rec logrecord.Record) error {
		number = max(number, rec.Sequence)
		return nil
	})
	return number
}

// lastReport returns the last report of a partition's latest owner, or nil if there is none.
func (r *rig) lastReport(partition int32) (last *rkcyv1.PartitionReport) {
	r.t.Helper()
	r.read(logrecord.TopicPartition{Topic: r.prefix + ".cut"}, func(rec logrecord.Record) error {
		report := &rkcyv1.CutReport{}
		err := proto.Unmarshal(rec.Value, report)
		for _, p := range report.GetPartitions() {
			if p.GetPartition() == partition && p.GetEpoch() >= last.GetEpoch() {
				last = p
			}
		}
		return err
	})
	return last
}

// A partition whose owner has crashed holds back the databases until the next report, so it is taken
// over even while it is paused.
func TestPausedPartitionOfCrashedOwnerIsReleased(t *testing.T) {
	t.Parallel()
	r := newCrashRig(t)
	var crashed []*rkcyv1.PartitionReport
	for i := range r.partitions {
		last := r.lastReport(i)
		if last == nil || last.GetReleased() {
			t.Fatalf("the last report of partition %d before the takeover is %v, want one of an active owner", i, last)
		}
		crashed = append(crashed, last)
	}
	r.pauses.Store(new(PauseSet).With("list", -1))
	defer r.run(r.config(0))()
	for i := range r.partitions {
		var last *rkcyv1.PartitionReport
		testkit.Until(t, "the partition is taken over", func() bool {
			last = r.lastReport(i)
			return last.GetEpoch() > crashed[i].GetEpoch()
		})
		if !last.GetReleased() || last.GetWriter() != 0 {
			t.Errorf("the report of paused partition %d is %v, want it released and without a journal", i, last)
		}
		testkit.Until(t, "the storage partition has exactly the reported changes", func() bool {
			return r.lastChange(i) == last.GetChanges()
		})
	}

	r.pauses.Store(nil)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for k := range crashKeys {
		if _, err := txn.Do(ctx, r.client, listStep("Append", fmt.Sprint("k", k))); err != nil {
			t.Errorf("after the resume: %v", err)
		}
	}
}

func TestOnlyCleanStopResetsCountOfCrashes(t *testing.T) {
	t.Parallel()
	r := newCrashRig(t)
	last := func() (c engine.Checkpoint) {
		r.read(r.partitionsOf("state")[0], c.Read)
		return c
	}
	stop := sync.OnceFunc(r.run(r.config(0)))
	defer stop()
	// Every partition is served once all keys can be written.
	write := func() {
		for k := range crashKeys {
			if _, err := txn.Do(t.Context(), r.client, listStep("Append", fmt.Sprint("k", k))); err != nil {
				t.Fatal(err)
			}
		}
	}
	testkit.Until(t, "the crash is counted", func() bool { return last().Crashes == 1 })
	write()
	r.pauses.Store(new(PauseSet).With("list", -1))
	testkit.Until(t, "the partition is released", func() bool { return last().Writer == 0 })
	if got := last().Crashes; got != 1 {
		t.Errorf("after a release, the count is %d, want 1", got)
	}
	r.pauses.Store(nil)
	write()
	stop()
	if got := last().Crashes; got != 0 {
		t.Errorf("after a clean stop, the count is %d, want 0", got)
	}
}

// A partition is not served if its journal lacks a committed change, whose number would be reused.
func TestTakeoverRejectsJournalThatIsBehind(t *testing.T) {
	t.Parallel()
	for name, addChange := range map[string]func(r *rig, cfg *Config, number uint64){
		"the storage topic": func(r *rig, _ *Config, number uint64) {
			producer, err := kafka.NewProducer(r.cfg)
			if err != nil {
				r.t.Fatal(err)
			}
			defer producer.Close()
			value, err := proto.Marshal(&rkcyv1.Change{Key: "k", After: &rkcyv1.Instance{Version: 2}})
			if err != nil {
				r.t.Fatal(err)
			}
			change := logrecord.Record{Topic: r.partitionsOf("storage")[0].Topic, Key: []byte("k"), Value: value, Sequence: number}
			if _, err := producer.Deliver(r.t.Context(),
				logrecord.AggregateChanges([]logrecord.Record{change})).Wait(r.t.Context()); err != nil {
				r.t.Fatal(err)
			}
		},
		"the database": func(_ *rig, cfg *Config, number uint64) {
			position := &storageapi.Position{Applied: map[storageapi.Partition]storageapi.AppliedOffset{{Concern: "list"}: {
				Next: 1, Number: number,
			}}}
			cfg.Position = func() *storageapi.Position { return position }
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newRig(t, 1)
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()
			stop := r.run(r.config(0))
			defer stop()
			if _, err := txn.Do(ctx, r.client, listStep(txn.CommandCreate, "k")); err != nil {
				t.Fatal(err)
			}
			stop()
			committed, epoch := r.lastChange(0), r.lastReport(0).GetEpoch()

			var log lockedBuffer
			cfg := r.config(0)
			cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
			addChange(r, &cfg, committed+1)
			defer r.run(cfg)()
			restored := func() bool { return strings.Contains(log.String(), "partition restored") }
			testkit.Until(t, "the restore ends", func() bool {
				return restored() || strings.Contains(log.String(), errcode.Name(errcode.DataLoss))
			})
			want := fmt.Sprintf("has committed %d changes, but its checkpoint and journal have only %d", committed+1, committed)
			if restored() || !strings.Contains(log.String(), want) {
				t.Errorf("want only errors that contain %q, got:\n%s", want, log.String())
			}
			if last := r.lastReport(0); last.GetEpoch() != epoch {
				t.Errorf("the partition has a new owner: %v", last)
			}
		})
	}
}
