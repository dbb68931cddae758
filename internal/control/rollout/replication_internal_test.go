package rollout

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func replicated(factor int32) *rkcyv1.PlatformConfig {
	return &rkcyv1.PlatformConfig{Name: "rpg", Environment: "dev", ReplicationFactor: factor}
}

// layoutOf returns a cluster in which each topic of p, and the offsets topic, has one partition with this placement.
func layoutOf(p *rkcyv1.PlatformConfig, running []int32, placement kafka.Placement) kafka.Layout {
	l := kafka.Layout{Running: running, Topics: map[string][]kafka.Placement{kafka.OffsetsTopic: {placement}}}
	for _, spec := range topology.Topics(p) {
		l.Topics[spec.Name] = []kafka.Placement{placement}
	}
	return l
}

func TestStoppedBrokerNeverLowersTheDefaultReplication(t *testing.T) {
	for name, c := range map[string]struct {
		layout kafka.Layout
		want   int32
	}{
		"one broker":         {kafka.Layout{Running: []int32{1}}, 1},
		"two, without trace": {kafka.Layout{Running: []int32{1, 2}}, 3},
		"one of three":       {layoutOf(replicated(3), []int32{1}, kafka.Placement{Replicas: []int32{1, 2, 3}}), 3},
	} {
		if got := defaultReplication(c.layout); got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}

func TestOnlyNewTopicsAndReplicasNeedBrokers(t *testing.T) {
	three, all := replicated(3), kafka.Placement{Replicas: []int32{1, 2, 3}}
	lacking := func(running ...int32) kafka.Layout {
		l := layoutOf(three, running, all)
		delete(l.Topics, topology.NewNames(three).ResponseTopic())
		return l
	}
	for name, c := range map[string]struct {
		current *rkcyv1.PlatformConfig
		layout  kafka.Layout
		refusal string
	}{
		"no new topic":                  {three, layoutOf(three, []int32{1}, all), ""},
		"a new topic, with a majority":  {three, lacking(1, 2), ""},
		"a new topic, with a minority":  {three, lacking(1), "new topics need 3 replicas"},
		"a new platform on two brokers": {nil, kafka.Layout{Running: []int32{1, 2}}, "set a lower replication_factor"},
		"more replicas":                 {replicated(1), layoutOf(three, []int32{1, 2}, all), "cannot be raised"},
	} {
		err := checkBrokers(three, c.current, c.layout)
		if (err == nil) != (c.refusal == "") || !strings.Contains(fmt.Sprint(err), c.refusal) {
			t.Errorf("%s: got %v, want %q", name, err, c.refusal)
		}
	}
}

func TestNewReplicasKeepTheLeaderAndSpreadOverRacks(t *testing.T) {
	p := replicated(3)
	racks := map[int32]string{1: "a", 2: "a", 3: "b", 4: "b", 5: "c"}
	got := addReplicas(p, layoutOf(p, []int32{1, 2, 3, 4, 5}, kafka.Placement{Replicas: []int32{2}}), racks)
	if len(got) != len(topology.Topics(p))+1 || got[len(got)-1].Topic != kafka.OffsetsTopic {
		t.Fatalf("got %v, want the platform's topics and the offsets topic", got)
	}
	used := map[int32]bool{}
	for _, a := range got {
		own := map[string]bool{}
		for _, id := range a.Replicas {
			own[racks[id]], used[id] = true, true
		}
		if len(a.Replicas) != 3 || a.Replicas[0] != 2 || len(own) != 3 {
			t.Errorf("%s gets the replicas %v", a.Topic, a.Replicas)
		}
	}
	if !used[3] || !used[4] {
		t.Errorf("only the brokers %v are used", used)
	}
	if got := addReplicas(p, layoutOf(p, []int32{1, 2}, kafka.Placement{Replicas: []int32{2}}), nil); got != nil {
		t.Errorf("with two brokers, got %v", got)
	}
}

func TestInternalTopicsGrowOnlyWithThePlatformOnItsOwnCluster(t *testing.T) {
	p, brokers := replicated(3), []int32{1, 2, 3}
	single := []kafka.Placement{{Replicas: []int32{1}}}
	retired := topology.NewNames(p).Of("player", topology.KindStorage, 1)
	for name, c := range map[string]struct {
		singles    []string // the topics with one replica, besides the offsets topic
		ours, left []string
	}{
		"a release":        {nil, nil, []string{kafka.OffsetsTopic}},
		"growth":           {[]string{retired}, []string{retired, kafka.OffsetsTopic}, nil},
		"a shared cluster": {[]string{retired, "invoices"}, []string{retired}, []string{kafka.OffsetsTopic}},
	} {
		layout := layoutOf(p, brokers, kafka.Placement{Replicas: brokers})
		for _, topic := range append(c.singles, kafka.OffsetsTopic) {
			layout.Topics[topic] = single
		}
		ours, left := divideAssignments(p, layout, addReplicas(p, layout, nil))
		if !slices.Equal(topicsOf(ours), c.ours) || !slices.Equal(topicsOf(left), c.left) {
			t.Errorf("%s: the update reassigns %v and leaves %v, want %v and %v", name, ours, left, c.ours, c.left)
		}
	}
}

func TestTopicIsSyncedUntilItsReplicasAreInSync(t *testing.T) {
	t.Setenv(topology.EnvNoFlush, "")
	type settings = map[string]string
	const minInsync, flush = kafka.SettingMinInsync, kafka.SettingFlushMessages
	one, all := []int32{1}, []int32{1, 2, 3}
	synced := settings{minInsync: "1", flush: "1"}
	for name, c := range map[string]struct {
		factor           int32
		replicas, inSync []int32
		have, want       settings
	}{
		"unsynced":            {1, one, one, settings{minInsync: "1", flush: "1000"}, settings{flush: "1"}},
		"not yet reassigned":  {3, one, one, synced, nil},
		"being copied":        {3, all, one, synced, nil},
		"copied":              {3, all, all, synced, settings{minInsync: "2", flush: kafka.BrokerDefault}},
		"an outdated version": {1, all, all, settings{minInsync: "2", flush: "1000"}, nil},
	} {
		p := replicated(c.factor)
		layout := layoutOf(p, all, kafka.Placement{Replicas: c.replicas, InSync: c.inSync})
		if got := durabilityDrift(topology.Topics(p)[0], c.have, layout); !maps.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
