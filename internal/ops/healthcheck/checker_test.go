package healthcheck

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/registrytest"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestFailedDescriptionsStopNeitherStatusNorUpdate(t *testing.T) {
	t.Parallel()
	cluster, log := registrytest.Cluster(t, 1)
	_, v := registrytest.Update(t, log, registrytest.Small)
	cluster.ControlKey(int16(kmsg.DescribeConfigs), func(kmsg.Request) (kmsg.Response, error, bool) {
		cluster.KeepControl()
		return nil, errors.New("close the connection"), true
	})
	registrytest.Update(t, log, registrytest.Small)
	router := topology.NewRouter(v.GetConfig())
	state, err := registry.Read(t.Context(), log, router.Names())
	if err != nil {
		t.Fatal(err)
	}
	cfg := Config{Log: log, Router: router, Now: time.Now, State: func(context.Context) (*registry.State, error) { return state, nil }}
	status, err := Status(t.Context(), cfg, false)
	if err != nil || !strings.Contains(strings.Join(health.Texts(status.GetProblems()), "\n"), "the topic settings could not be checked") {
		t.Errorf("got the warnings %q and the error %v", health.Texts(status.GetProblems()), err)
	}

	admin, err := kafka.NewAdmin(log)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	cluster.Close()
	col := &collector{facts: &facts{cfg: &cfg, state: state}, admin: admin}
	col.compareTopicIDs(t.Context())
	j := &judge{facts: col.facts}
	j.checkTopicIDs()
	if len(j.problems) != 1 || j.problems[0].GetSeverity() != health.Warning {
		t.Errorf("without brokers, got %v, want one warning", j.problems)
	}
}

func TestStatusWaitsForRebalanceToEnd(t *testing.T) {
	t.Parallel()
	cluster, log := registrytest.Cluster(t, 1)
	_, v := registrytest.Update(t, log, registrytest.Small)
	router := topology.NewRouter(v.GetConfig())
	names := router.Names()
	state, err := registry.Read(t.Context(), log, names)
	if err != nil {
		t.Fatal(err)
	}
	var described atomic.Bool
	cluster.ControlKey(int16(kmsg.DescribeGroups), func(r kmsg.Request) (kmsg.Response, error, bool) {
		cluster.KeepControl()
		if r.(*kmsg.DescribeGroupsRequest).Groups[0] != names.ProcessGroup() {
			return nil, nil, false
		}
		group := kmsg.DescribeGroupsResponseGroup{
			Group: names.ProcessGroup(), State: "PreparingRebalance", ProtocolType: "consumer",
			Members: []kmsg.DescribeGroupsResponseGroupMember{{MemberID: "1", ClientID: "processor"}},
		}
		if described.Swap(true) {
			slot := kmsg.ConsumerMemberAssignmentTopic{Topic: names.SlotTopic(1), Partitions: []int32{0}}
			assignment := kmsg.ConsumerMemberAssignment{Topics: []kmsg.ConsumerMemberAssignmentTopic{slot}}
			group.State = "Stable"
			group.Members[0].MemberAssignment = assignment.AppendTo(nil)
		}
		return &kmsg.DescribeGroupsResponse{Version: r.GetVersion(), Groups: []kmsg.DescribeGroupsResponseGroup{group}}, nil, true
	})
	cfg := Config{Log: log, Router: router, Now: time.Now, State: func(context.Context) (*registry.State, error) { return state, nil }}
	status, err := Status(t.Context(), cfg, false)
	if err != nil {
		t.Fatal(err)
	}
	problems := strings.Join(health.Texts(status.GetProblems()), "\n")
	if len(status.GetWorkers()) != 1 || strings.Contains(problems, "no processor") {
		t.Errorf("got the workers %v, and the problems:\n%s", status.GetWorkers(), problems)
	}
}

func TestStatusNamesProcessThatHasLostTheBrokers(t *testing.T) {
	t.Parallel()
	log := registrytest.Broker(t, 1)
	_, v := registrytest.Update(t, log, registrytest.Small)
	router := topology.NewRouter(v.GetConfig())
	hearsay := []*rkcyv1.Problem{health.BrokersUnreachable.New("hearsay", "")}
	for _, m := range []*rkcyv1.Member{
		{Id: "1", Client: "witness", Host: "a", Gossip: "127.0.0.1:1", Problems: hearsay},
		{Id: "2", Client: "second", Host: "a", Gossip: "127.0.0.1:2", Problems: hearsay},
		{Id: "3", Client: "crashed", Host: "a", Gossip: "127.0.0.1:3"},
		{Id: "4", Client: "alone", Host: "b", Gossip: "127.0.0.1:4", Roles: []string{"edge"}},
	} {
		record := &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Member{Member: m}}
		if err := registry.Append(t.Context(), log, router.Names(), "member", record); err != nil {
			t.Fatal(err)
		}
	}
	state, err := registry.Read(t.Context(), log, router.Names())
	if err != nil {
		t.Fatal(err)
	}
	j := &judge{facts: &facts{cfg: &Config{Router: router}, state: state, alive: map[string]bool{"1": true, "2": true}}}
	j.checkReports()
	j.checkSessions()
	got := health.Texts(j.problems)
	if len(got) != 2 || !strings.Contains(got[0], "critical: hearsay") || !strings.Contains(got[1], "the brokers: alone (edge);") {
		t.Errorf("got %q", got)
	}
}
