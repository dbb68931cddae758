package processor

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/kafkalog"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/tool/devbroker"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// crashRig is a rig whose first processor loses its connections under load, with commits in its journal that
// no checkpoint covers.
type crashRig struct {
	*rig
	admin *kafka.Admin
	// acknowledged counts the transactions that succeeded. Each appends its id to two lists.
	acknowledged atomic.Int64
}

const crashKeys = 8

func newCrashRig(t *testing.T) *crashRig {
	t.Helper()
	links := devbroker.NewLinks()
	broker, err := devbroker.StartEmbedded(t.Context(), devbroker.EmbeddedConfig{
		Links: links, Properties: map[string]string{"group.min.session.timeout.ms": "100"},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(broker.Close)
	r := &crashRig{rig: newRigOn(t, kafka.Config{Bootstrap: broker.Bootstrap()}, 2)}
	r.admin, err = kafka.NewAdmin(r.cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.admin.Close)
	cfg := r.config(2 * time.Second)
	cfg.Stream.ClientID = "crashes"
	stop := r.run(cfg)
	t.Cleanup(func() { links.Release("crashes"); stop() })
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	for k := range crashKeys {
		if _, err := txn.Do(ctx, r.client, listStep(txn.CommandCreate, fmt.Sprint("k", k))); err != nil {
			t.Fatal(err)
		}
	}
	if err := kafkalog.Probe(ctx, r.cfg, r.partitionsOf("process")); err != nil {
		t.Fatal(err)
	}
	testkit.Until(t, "checkpoints cover the new instances", func() bool {
		offsets, err := r.admin.GroupOffsets(ctx, cfg.Group, r.partitionsOf("process"))
		return err == nil && maps.Equal(offsets, r.ends("process"))
	})
	var wg sync.WaitGroup
	for k := range crashKeys {
		wg.Go(func() {
			for ctx.Err() == nil {
				step := listSteps("Append", fmt.Sprint("k", k), fmt.Sprint("k", (k+3)%crashKeys))
				if _, err := r.client.Run(ctx, step); err == nil && r.acknowledged.Add(1) == 200 {
					links.Hold("crashes")
					cancel()
				}
			}
		})
	}
	wg.Wait()
	return r
}

// run starts a processor that gets no direct submissions, and returns the function that stops it.
func (r *rig) run(cfg Config) (stop func()) {
	p, err := New(cfg)
	if err != nil {
		r.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- p.Run(ctx) }()
	return sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			r.t.Error(err)
		}
	})
}

func (r *rig) partitionsOf(kind string) (tps []logrecord.TopicPartition) {
	for i := range r.partitions {
		tps = append(tps, logrecord.TopicPartition{Topic: r.prefix + ".list." + kind, Partition: i})
	}
	return tps
}

func (r *crashRig) ends(kind string) map[logrecord.TopicPartition]int64 {
	ends, err := r.admin.EndOffsets(r.t.Context(), r.partitionsOf(kind))
	if err != nil {
		r.t.Fatal(err)
	}
	return ends
}

// resetOffsets does what kafka-consumer-groups --reset-offsets does, once the group is empty.
func (r *crashRig) resetOffsets(group string, offsets map[logrecord.TopicPartition]int64) {
	c, err := kgo.NewClient(kgo.SeedBrokers(r.cfg.Bootstrap))
	if err != nil {
		r.t.Fatal(err)
	}
	defer c.Close()
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Group = group
	for tp, offset := range offsets {
		p := kmsg.NewOffsetCommitRequestTopicPartition()
		p.Partition, p.Offset = tp.Partition, offset
		id, err := kmsg.NewPtrMetadataRequest().RequestWith(r.t.Context(), c)
		if err != nil {
			r.t.Fatal(err)
		}
		for _, topic := range id.Topics {
			if *topic.Topic == tp.Topic {
				req.Topics = append(req.Topics, kmsg.OffsetCommitRequestTopic{
					Topic: tp.Topic, TopicID: topic.TopicID, Partitions: []kmsg.OffsetCommitRequestTopicPartition{p},
				})
			}
		}
	}
	testkit.Until(r.t, "the offsets are reset", func() bool {
		resp, err := req.RequestWith(r.t.Context(), c)
		return err == nil && len(resp.Topics) > 0 && resp.Topics[0].Partitions[0].ErrorCode == 0
	})
}

// After a crash, tampering with the group offsets cannot cause an acknowledged transaction to be
// lost, repeated or partially applied.
func TestTakeoverIgnoresGroupOffsets(t *testing.T) {
	t.Parallel()
	for name, damage := range map[string]func(*crashRig){
		"reset to latest": func(r *crashRig) {
			r.resetOffsets(r.prefix+".process", r.ends("process"))
			r.resetOffsets(r.prefix+".storage", r.ends("storage"))
		},
		"expired": func(r *crashRig) {
			testkit.Until(r.t, "the group is deleted", func() bool {
				return r.admin.DeleteGroups(r.t.Context(), []string{r.prefix + ".process"}) == nil
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newCrashRig(t)
			damage(r)
			defer r.run(r.config(0))()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			var keys []string
			for k := range crashKeys {
				keys = append(keys, fmt.Sprint("k", k))
			}
			res, err := r.client.Run(ctx, listSteps(txn.CommandRead, keys...))
			if err != nil {
				t.Fatal(err)
			}
			lists, err := listsOf(res)
			if err != nil {
				t.Fatal(err)
			}
			appends := map[string]int{}
			for _, l := range lists {
				for _, id := range l.GetPaths() {
					appends[id]++
				}
			}
			for id, n := range appends {
				if n != 2 {
					t.Errorf("transaction %s is in %d lists, want 2", id, n)
				}
			}
			if want := r.acknowledged.Load(); int64(len(appends)) < want {
				t.Errorf("%d transactions took effect, but %d were acknowledged", len(appends), want)
			}
			testkit.Until(t, "the group offsets are repaired", func() bool {
				at, err := r.admin.GroupPositions(ctx, r.prefix+".process", r.partitionsOf("process"))
				for _, p := range at {
					if !p.IsGenuine() {
						return false
					}
				}
				return err == nil
			})
		})
	}
}

// A partition is not served if records that its checkpoint needs were deleted.
func TestTakeoverFailsOnDeletedRecords(t *testing.T) {
	t.Parallel()
	for kind, want := range map[string]string{
		"journal": "so committed transactions may be missing",
		"process": "must resume at offset",
		"state":   "has no checkpoint",
		"storage": "lacks change 1 ",
	} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			r := newCrashRig(t)
			producer, err := kafka.NewProducer(r.cfg)
			if err != nil {
				t.Fatal(err)
			}
			defer producer.Close()
			for _, tp := range r.partitionsOf(kind) { // at least this record is after the checkpoint
				if err := producer.Send(t.Context(), tp.Topic, tp.Partition, nil, nil); err != nil {
					t.Fatal(err)
				}
			}
			if err := r.admin.DeleteRecordsBefore(t.Context(), r.ends(kind)); err != nil {
				t.Fatal(err)
			}
			var log lockedBuffer
			cfg := r.config(0)
			cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
			cfg.Position = func() *storageapi.Position { return &storageapi.Position{} } // the database is reachable, and empty
			defer r.run(cfg)()
			testkit.Until(t, "the restore fails", func() bool { return strings.Contains(log.String(), want) })
			if !strings.Contains(log.String(), errcode.Name(errcode.DataLoss)) || strings.Contains(log.String(), "partition restored") {
				t.Errorf("want only DATA_LOSS errors, got:\n%s", log.String())
			}
		})
	}
}

// The client library skips deleted records silently; the worker must notice.
func TestWorkerNoticesDeletedProcessRecords(t *testing.T) {
	w, _ := newCommittingWorker(t)
	var err error
	w.member.admin, err = kafka.NewAdmin(w.cfg.Stream)
	if err != nil {
		t.Fatal(err)
	}
	defer w.member.admin.Close()
	tp := adoptEmpty(w)
	for range 6 {
		if err := w.member.fast.Send(t.Context(), tp.Topic, 0, nil, nil); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.checkFetched([]logrecord.Record{{Topic: tp.Topic}, {Topic: tp.Topic, Offset: 2}}); err != nil {
		t.Errorf("a gap without a deletion: %v", err)
	}
	if err := w.member.admin.DeleteRecordsBefore(t.Context(), map[logrecord.TopicPartition]int64{tp: 5}); err != nil {
		t.Fatal(err)
	}
	if err := w.checkFetched([]logrecord.Record{{Topic: tp.Topic, Offset: 5}}); err == nil ||
		!strings.Contains(err.Error(), "offsets 3 to 4") {
		t.Errorf("got %v, want an error about offsets 3 to 4", err)
	}
}
