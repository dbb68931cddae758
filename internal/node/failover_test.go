package node

import (
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/control/generation"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/edge/peers"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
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

// Nobody could remove the member of a crashed process, so every takeover would wait for the long session.
func TestSessionStaysShortWithSecuritySettingsInExtra(t *testing.T) {
	for name, want := range map[string]time.Duration{
		"client.rack": longSession, "security.protocol": 0, "sasl.kerberos.keytab": 0, "ssl.key.password": 0,
		"enable.ssl.certificate.verification": 0,
	} {
		file := &platformv1.File{Kafka: &platformv1.Kafka{Extra: map[string]string{name: "value"}}}
		cfg := Config{Platform: platformfile.Config{File: file}, SessionTimeout: defaults.SessionTimeout}
		if got := cfg.workLog().MinSession; got != want {
			t.Errorf("with %s, workers have a session of at least %v, want %v", name, got, want)
		}
	}
}

func TestProcessThatStartsDuringCheckIsNotRemoved(t *testing.T) {
	t.Parallel()
	bootstrap := kafkatest.Cluster(t, kfake.NumBrokers(1), kfake.SeedTopics(1, "topic")).ListenAddrs()[0]
	file := &platformv1.File{Name: new("game"), Environment: new("test"), Kafka: &platformv1.Kafka{Bootstrap: &bootstrap}}
	cfg := Config{Platform: platformfile.Config{File: file}, Roles: Roles{Processor: true}, Logger: slog.New(slog.DiscardHandler)}
	admin, err := kafka.NewAdmin(cfg.log())
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	processes := func(group string) (ids []string) {
		groups, _ := admin.DescribeGroups(t.Context(), []string{group}) // the result of a failure is never the expected one
		for _, m := range groups[group].Members {
			ids = append(ids, m.Process)
		}
		return ids
	}
	// The members stop polling once they have joined, so one that is removed does not return.
	var members []*kafka.Group
	join := func(group, id string) {
		g, err := kafka.NewGroup(cfg.log(),
			kafka.GroupConfig{Group: group, Topics: []string{"topic"}, Process: id, HeartbeatInterval: 100 * time.Millisecond,
				SessionTimeout: 4 * time.Minute}, kafkatest.NopListener{})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = g.Close() })
		members = append(members, g)
		testkit.Until(t, id+" has joined "+group, func() bool {
			for _, m := range members {
				_, _ = m.Poll(t.Context(), 1, 10*time.Millisecond)
			}
			return g.MemberID() != ""
		})
	}
	names := cfg.Platform.Names()
	join(names.MembersGroup(), "self")
	join(names.MembersGroup(), "successor")
	join(names.ProcessGroup(), "successor")
	join(names.ProcessGroup(), "crashed")

	p := &process{cfg: cfg, id: "self", versions: generation.NewTracker(), peers: peers.New(peers.Config{Off: true}, cfg.Logger)}
	d := &failureDetector{process: p, admin: admin, names: names}
	spared, _ := d.removeExpired(t.Context(), map[string]bool{"self": true}, nil) // as read before the successor started
	if _, ok := spared["successor"]; !ok || !slices.Equal(processes(names.ProcessGroup()), []string{"successor"}) {
		t.Errorf("spared %v, and the group has %v; want only the successor", spared, processes(names.ProcessGroup()))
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
