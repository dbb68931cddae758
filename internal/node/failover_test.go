package node

import (
	"slices"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/edge/peers"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestRemovedProcessDoesNotRetaliate(t *testing.T) {
	members := []kafka.GroupMember{{ID: "1", Process: "owner"}, {ID: "2", Process: "standby"}}
	for _, c := range []struct {
		self, state string
		symptom     peers.Symptom
		want        bool
	}{
		{"standby", "Stable", peers.TunnelClosed, true},
		{"standby", "Stable", peers.Silent, true},
		{"removed", "Stable", peers.TunnelClosed, false},
		{"removed", "Stable", peers.Silent, false},
		{"standby", "PreparingRebalance", peers.TunnelClosed, true},
		{"standby", "PreparingRebalance", peers.Silent, false},
	} {
		if got := mayRemove(kafka.GroupInfo{State: c.state, Members: members}, c.self, c.symptom); got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}

func TestSessionIsLengthenedOnlyWithGossip(t *testing.T) {
	cfg := Config{}.WithDefaults()
	if work, other := cfg.workLog().MinSession, cfg.log().MinSession; work != 30*time.Second || other != 0 {
		t.Errorf("workers have a session of at least %v, and other members of %v", work, other)
	}
	cfg.Cluster.Off = true
	if got := cfg.workLog().MinSession; got != 0 {
		t.Errorf("without gossip, workers have a session of at least %v", got)
	}
}

// With separate principals, the brokers deny a processor's request for the group of a source.
func TestProcessWatchesOnlyGroupsOfItsRoles(t *testing.T) {
	config := &rkcyv1.PlatformConfig{StorageTargets: []string{"main"}, Sources: []*platformv1.Source{{Name: new("orders")}}}
	names := topology.NewNames(config)
	process, target, source := names.ProcessGroup(), names.TargetGroup("main"), names.SourceGroup("orders")
	for _, c := range []struct {
		roles Roles
		want  []string
	}{
		{Roles{Processor: true}, []string{process}},
		{Roles{Storage: true}, []string{target}},
		{AllRoles(), []string{process, target, source}},
	} {
		if got := workGroups(names, config, c.roles); !slices.Equal(got, c.want) {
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
