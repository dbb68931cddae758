package maintenance

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/registrytest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Any Concern's checkpoints can refer to any journal, so trimming must not depend on the leader's version.
func TestJournalTrimmingReadsEveryStateTopic(t *testing.T) {
	log := registrytest.Broker(t, 1)
	_, old := registrytest.Update(t, log, registrytest.Small)
	registrytest.Update(t, log, registrytest.Small+"  - {name: guild, partitions: 3}\n")
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	router := topology.NewRouter(old.GetConfig())
	w, names := New(Config{Router: router}, admin), router.Names()
	journals, states, err := w.journalPartitions(t.Context())
	added := logrecord.TopicPartition{Topic: names.StateTopic("guild"), Partition: 2}
	if err != nil || len(journals) != 3 || len(states) != 5 || !slices.Contains(states, added) {
		t.Errorf("journals %v, states %v, error %v; want 3 and 5 partitions", journals, states, err)
	}
	if err := admin.DeleteTopics(t.Context(), []string{names.StateTopic("player")}); err != nil {
		t.Fatal(err)
	}
	if _, _, err := w.journalPartitions(t.Context()); err == nil {
		t.Error("the journals would be trimmed although a state topic is missing")
	}
}

// newAttempt creates the topics of a repartitioning of Concern player, announces it, and writes a record to each topic.
// It returns the version that the attempt would publish, and a function that counts the records of each existing topic.
func newAttempt(
	t *testing.T, log kafka.Config, admin *kafka.Admin, at time.Time,
) (*rkcyv1.PlatformVersion, func() map[topology.Kind]int64) {
	t.Helper()
	cfg := registrytest.Parse(t, registrytest.Small)
	cfg.Concerns[0].Partitions = new(int32(5))
	u, err := rollout.PrepareUpdate(t.Context(), log, cfg)
	if err != nil {
		t.Fatal(err)
	}
	op := &rkcyv1.Operation{Id: at.String(), Action: registry.ActionRepartition, TimeMs: at.UnixMilli()}
	announcement, err := registry.Announce(t.Context(), log, cfg.Names(), op)
	if err != nil {
		t.Fatal(err)
	}
	producer, err := kafka.NewProducer(log)
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	tps := map[topology.Kind]logrecord.TopicPartition{}
	for _, kind := range []topology.Kind{topology.KindProcess, topology.KindState, topology.KindStorage} {
		topic := cfg.Names().Of("player", kind, u.Repartitions()[0].Generation)
		if _, err := admin.EnsureTopics(t.Context(), []kafka.TopicSpec{{Name: topic, Partitions: 5, Replication: 1}}); err != nil {
			t.Fatal(err)
		}
		if err := producer.Send(t.Context(), topic, 1, []byte("key"), []byte("secret")); err != nil {
			t.Fatal(err)
		}
		tps[kind] = logrecord.TopicPartition{Topic: topic, Partition: 1}
	}
	version := &rkcyv1.PlatformVersion{Version: u.Current.GetVersion() + 1, Config: u.Wanted, Announcement: announcement}
	return version, func() map[topology.Kind]int64 {
		t.Helper()
		topics, err := admin.Topics(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		counts := map[topology.Kind]int64{}
		for kind, tp := range tps {
			if _, exists := topics[tp.Topic]; exists {
				lows, err := admin.LowWatermarks(t.Context(), []logrecord.TopicPartition{tp})
				if err != nil {
					t.Fatal(err)
				}
				counts[kind] = 1 - lows[tp]
			}
		}
		return counts
	}
}

func TestDeleteAbandoned(t *testing.T) {
	log := registrytest.Broker(t, 1)
	_, first := registrytest.Update(t, log, registrytest.Small)
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	w := New(Config{Log: log, Router: topology.NewRouter(first.GetConfig())}, admin) // it never sees another version
	whole := map[topology.Kind]int64{topology.KindProcess: 1, topology.KindState: 1, topology.KindStorage: 1}
	expect := func(what string, after time.Duration, count func() map[topology.Kind]int64, want map[topology.Kind]int64) {
		t.Helper()
		if err := w.DeleteAbandoned(t.Context(), time.Now().Add(after)); err != nil {
			t.Fatal(err)
		}
		if got := count(); !maps.Equal(got, want) {
			t.Errorf("%s has the records %v, want %v", what, got, want)
		}
	}

	frozen, count := newAttempt(t, log, admin, time.Now())
	expect("a recent attempt", time.Minute, count, whole)
	expect("an abandoned attempt", 2*abandonedGrace, count, map[topology.Kind]int64{topology.KindStorage: 0})
	if err := registry.Publish(t.Context(), log, frozen); txn.CodeOf(err) != errcode.Aborted {
		t.Fatalf("publishing a generation whose data has been deleted: %v, want ABORTED", err)
	}

	next, count := newAttempt(t, log, admin, time.Now().Add(2*abandonedGrace))
	if got := next.GetConfig().GetConcerns()[0].GetGeneration(); got != 3 {
		t.Errorf("the next attempt has generation %d, want 3", got)
	}
	expect("a running attempt", 2*abandonedGrace, count, whole)
	if err := registry.Publish(t.Context(), log, next); err != nil {
		t.Fatal(err)
	}
	expect("a published generation", 3*abandonedGrace, count, whole)
}
