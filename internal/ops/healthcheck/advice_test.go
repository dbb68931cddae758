package healthcheck

import (
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// platformWith returns a configuration with one Concern, named account.
func platformWith(active, partitions int32) *rkcyv1.PlatformConfig {
	return &rkcyv1.PlatformConfig{
		Name: "bank", Environment: "test", ActiveProcessors: active,
		Concerns: []*rkcyv1.ConcernConfig{{Name: "account", Partitions: partitions, Generation: 1, PartitionKey: 1}},
	}
}

func TestAdviceAsksForPartitionKeyBeforePartitions(t *testing.T) {
	for partitions, want := range map[int32]string{
		1: "give a partition key to account, or list them in without_partition_key",
		4: "give a partition key to account (after a Concern has had several partitions",
	} {
		p := platformWith(1, partitions)
		p.Concerns[0].PartitionKey = 0
		busy := &adminv1.Worker{Loads: []*adminv1.WorkerLoad{{TransactionsPerSecond: 1000, Busy: 0.9}}}
		got := health.Texts((&Config{}).advise(p, &adminv1.PlatformStatus{Workers: []*adminv1.Worker{busy}}))
		if len(got) != 1 || !strings.Contains(got[0], want) || strings.Contains(got[0], "set partitions") {
			t.Errorf("%d partitions: got %q", partitions, got)
		}
	}
}

func TestAdviceFollowsLoad(t *testing.T) {
	type load = adminv1.WorkerLoad
	hot := []*adminv1.HotInstance{{Concern: "account", Key: "bank", VisitsPerSecond: 900}}
	for name, c := range map[string]struct {
		loads []*load
		want  string
	}{
		"no reports":     {nil, ""},
		"almost idle":    {[]*load{{TransactionsPerSecond: 2, Crossing: 1, LockWaitsPerSecond: 2}}, ""},
		"spare capacity": {[]*load{{TransactionsPerSecond: 1000, Busy: 0.5}}, ""},
		"co-located": {[]*load{
			{TransactionsPerSecond: 1000, Busy: 0.3, Crossing: 0.1}, {TransactionsPerSecond: 1000, Busy: 0.3, Crossing: 0.1},
		}, ""},
		"contended": {
			[]*load{
				{TransactionsPerSecond: 100, Busy: 0.9, Crossing: 0.5, LockWaitsPerSecond: 90, Hottest: hot},
				{TransactionsPerSecond: 100, Crossing: 0.5},
			},
			`the hottest instance is account "bank"; remedy: use one active processor`,
		},
		"needlessly distributed": {[]*load{
			{TransactionsPerSecond: 100, Busy: 0.1, Crossing: 0.5}, {TransactionsPerSecond: 100, Crossing: 0.5},
		}, "one worker could run them all"},
		"can scale": {[]*load{{TransactionsPerSecond: 1000, Busy: 0.9}}, "set active_processors to 2"},
		"full and crossing": {
			[]*load{{TransactionsPerSecond: 1000, Busy: 0.9, Crossing: 0.5}, {TransactionsPerSecond: 1000, Busy: 0.9, Crossing: 0.5}},
			"50% of the transactions cross workers; remedy: make the handlers cheaper",
		},
		"one hot instance": {[]*load{{TransactionsPerSecond: 1000, Busy: 0.9, Hottest: hot}}, `most transactions visit account "bank"`},
		"hot instance of another worker": {
			[]*load{{TransactionsPerSecond: 1000, Busy: 0.9}, {TransactionsPerSecond: 1000, Busy: 0.1, Hottest: hot}},
			"set active_processors to 3",
		},
		"one worker that restores": {[]*load{{TransactionsPerSecond: 100, Busy: 0.1, Crossing: 0.5}}, ""},
	} {
		s := &adminv1.PlatformStatus{}
		for _, l := range c.loads {
			s.Workers = append(s.Workers, &adminv1.Worker{Loads: []*load{l}})
		}
		got := strings.Join(health.Texts((&Config{}).advise(platformWith(int32(len(c.loads)), 8), s)), "\n")
		if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestAdviceAddsWorkerThatWouldOwnPartitions(t *testing.T) {
	load := &adminv1.WorkerLoad{TransactionsPerSecond: 1000, Busy: 0.9}
	active, standby := &adminv1.Worker{Loads: []*adminv1.WorkerLoad{load, load, load}}, &adminv1.Worker{Standby: true}
	for _, c := range []struct {
		active, partitions int32
		processors         []*adminv1.Worker
		want               string
	}{
		{1, 8, []*adminv1.Worker{active, standby}, "itself, set active_processors to 2,"},
		{1, 8, []*adminv1.Worker{active}, "itself, start another processor, set active_processors to 2,"},
		{2, 8, []*adminv1.Worker{active}, "itself, start another processor;"},
		{topology.AllProcessors, 8, []*adminv1.Worker{active}, "itself, start another processor;"},
		{1, 3, []*adminv1.Worker{active, standby}, "itself, set partitions to a multiple of 4 for the busy Concerns among account"},
	} {
		got := health.Texts((&Config{}).advise(platformWith(c.active, c.partitions), &adminv1.PlatformStatus{Workers: c.processors}))
		if len(got) != 1 || !strings.Contains(got[0], c.want) {
			t.Errorf("%d processors, %d active, %d partitions: got %q, want %q", len(c.processors), c.active, c.partitions, got, c.want)
		}
	}
}

func TestLoadIsFoundForEachKindOfSlot(t *testing.T) {
	router := topology.NewRouter(platformWith(2, 4))
	names := router.Names()
	f := &facts{cfg: &Config{Router: router}}
	f.positions.leases = map[logrecord.TopicPartition]kafka.Position{
		{Topic: names.StateTopic("account"), Partition: 1}: {Metadata: registry.EncodeLoad(&adminv1.WorkerLoad{Worker: "a", TimeMs: 1})},
	}
	for _, topic := range []string{names.SlotTopic(2), names.ProcessTopic("account")} {
		if got := f.loads(kafka.GroupMember{
			ClientID: "a", Partitions: []logrecord.TopicPartition{{Topic: topic, Partition: 1}},
		}); len(got) != 1 {
			t.Errorf("the owner of %s[1] has the loads %v, want one", topic, got)
		}
	}
}
