package healthcheck

import (
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// healthyCluster returns the facts of a platform with a source, whose topics all have a replica on each of n brokers.
func healthyCluster(n int32) *facts {
	p := &rkcyv1.PlatformConfig{
		Name: "rpg", Environment: "dev", ReplicationFactor: n, Sources: []*platformv1.Source{{Topic: new("wages")}},
	}
	f := &facts{cfg: &Config{Router: topology.NewRouter(p)}, layout: kafka.Layout{Topics: map[string][]kafka.Placement{}}}
	for id := range n {
		f.layout.Running = append(f.layout.Running, id+1)
	}
	f.settings.value = topicSettings{}
	for _, spec := range topology.Topics(p) {
		f.settings.value[spec.Name] = spec.Config
		f.place(spec.Name, f.layout.Running...)
	}
	for _, topic := range []string{kafka.OffsetsTopic, kafka.TransactionsTopic, "wages"} {
		f.place(topic, f.layout.Running...)
	}
	return f
}

func (f *facts) place(topic string, brokers ...int32) {
	f.layout.Topics[topic] = []kafka.Placement{{Leader: brokers[0], Replicas: brokers, InSync: brokers}}
}

func TestStatusNamesWhatOneMachineCanStopOrLose(t *testing.T) {
	t.Setenv(topology.EnvNoFlush, "")
	journal := healthyCluster(1).cfg.Router.Names().JournalTopic()
	for name, c := range map[string]struct {
		brokers int32
		change  func(*facts)
		kind    health.Kind // zero if there is no problem
		text    string
	}{
		"one broker":          {brokers: 1},
		"three brokers":       {brokers: 3},
		"two replicas":        {2, nil, health.NoRedundancy, "all topics of the platform; remedy: start at least three"},
		"offsets":             {3, func(f *facts) { f.place(kafka.OffsetsTopic, 1) }, health.NoRedundancy, ": __consumer_offsets;"},
		"a source":            {3, func(f *facts) { f.place("wages", 1) }, health.NoRedundancy, ": wages;"},
		"unused transactions": {brokers: 3, change: func(f *facts) { f.place(kafka.TransactionsTopic, 1) }},
		"transactions of events": {3, func(f *facts) {
			f.cfg.Router.Config().EventTopics = []*platformv1.EventTopic{{Name: new("events")}}
			f.place(kafka.TransactionsTopic, 1)
		}, health.NoRedundancy, ": __transaction_state;"},
		"all replicas are required": {3, func(f *facts) {
			f.foreignSettings = topicSettings{kafka.OffsetsTopic: {kafka.SettingMinInsync: "3"}}
		}, health.NoRedundancy, "lower any min.insync.replicas"},
		"one controller": {3, func(f *facts) { f.machines.value.Controllers = 1 }, health.NoRedundancy, "add-controller"},
		"a broker is down": {3, func(f *facts) {
			f.layout.Running = []int32{1, 2}
			f.layout.Topics[journal][0].InSync = []int32{1, 2}
		}, health.ReplicasBehind, journal + "; remedy: start the brokers [3]"},
		"no leader": {3, func(f *facts) {
			f.layout.Topics[kafka.OffsetsTopic][0].Leader = -1
		}, health.TopicUnavailable, "__consumer_offsets"},
		"unsynced":    {1, func(f *facts) { f.settings.value[journal][kafka.SettingFlushMessages] = "1000" }, health.NotDurable, journal},
		"no majority": {3, func(f *facts) { f.settings.value[journal][kafka.SettingMinInsync] = "1" }, health.NotDurable, journal},
		"a full disk": {1, func(f *facts) {
			f.machines.value.Disks = []kafka.Disk{
				{Broker: 1, Dir: "/a", TotalBytes: 100 << 20, FreeBytes: 14 << 20},
				{Broker: 1, Dir: "/b", TotalBytes: 100 << 20, FreeBytes: 16 << 20},
			}
		}, health.DiskNearlyFull, "/a, has only 14 of 100 MiB"},
	} {
		j := &judge{facts: healthyCluster(c.brokers)}
		if c.change != nil {
			c.change(j.facts)
		}
		j.checkReplicas()
		j.checkRedundancy()
		j.checkDurability()
		j.checkDisks()
		ok := len(j.problems) == 0
		if c.text != "" {
			ok = len(j.problems) == 1 && c.kind.Is(j.problems[0]) && strings.Contains(health.Text(j.problems[0]), c.text)
		}
		if !ok {
			t.Errorf("%s: got %q, want %q with %q", name, health.Texts(j.problems), c.kind.Name, c.text)
		}
	}
}
