package node

import (
	"slices"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestWhoMayRemoveWhom(t *testing.T) {
	slot := []logrecord.TopicPartition{{Topic: "slots"}}
	members := []kafka.GroupMember{
		{ID: "1", Process: "owner", Partitions: slot}, {ID: "2", Process: "other owner", Partitions: slot},
		{ID: "3", Process: "standby"}, {ID: "4", Process: "other standby"},
	}
	for _, c := range []struct {
		self, crashed string
		want          bool
	}{
		{"standby", "owner", true}, {"other owner", "owner", true}, {"standby", "other standby", true},
		{"owner", "standby", true}, {"removed", "owner", false}, {"standby", "removed", false},
	} {
		if m, ok := removable(members, c.self, c.crashed); ok != c.want || ok && m.Process != c.crashed {
			t.Errorf("%s suspects %s: got %v, %v", c.self, c.crashed, m, ok)
		}
	}
}

// With separate principals, the brokers deny a processor's request for the group of a source.
func TestCrashedProcessIsSoughtOnlyInGroupsOfItsRoles(t *testing.T) {
	config := &rkcyv1.PlatformConfig{StorageTargets: []string{"main"}, Sources: []*platformv1.Source{{Name: new("orders")}}}
	names := topology.NewNames(config)
	target, source := names.TargetGroup("main"), names.SourceGroup("orders")
	for _, c := range []struct {
		roles Roles
		want  []string
	}{
		{Roles{Processor: true}, nil},
		{Roles{Processor: true, Storage: true}, []string{target}},
		{AllRoles(), []string{target, source}},
	} {
		if got := readerGroups(names, config, c.roles.names()); !slices.Equal(got, c.want) {
			t.Errorf("%v: got %v, want %v", c.roles.names(), got, c.want)
		}
	}
}

func TestFlappingLinkCausesOneRemovalPerHoldoff(t *testing.T) {
	var h holdoff
	now := time.Now()
	if !h.begin("a", now) || !h.begin("b", now) {
		t.Error("a first suspicion was ignored")
	}
	if h.begin("a", now.Add(removalHoldoff-time.Second)) {
		t.Error("a process was suspected again during its holdoff")
	}
	if !h.begin("a", now.Add(removalHoldoff)) || len(h.since) != 1 {
		t.Errorf("holdoffs have not ended: %v", h.since)
	}
}
