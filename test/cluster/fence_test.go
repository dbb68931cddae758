package cluster

import (
	"context"
	"errors"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/registrytest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// member returns the only member that has exactly these roles.
func member(w *rpgtest.Platform, t *testing.T, roles ...string) *rkcyv1.Member {
	t.Helper()
	s, err := registry.Read(t.Context(), w.Kafka, w.Config.Names())
	if err != nil {
		t.Fatal(err)
	}
	var found []*rkcyv1.Member
	for _, m := range s.Members() {
		if slices.Equal(m.GetRoles(), roles) {
			found = append(found, m)
		}
	}
	if len(found) != 1 {
		t.Fatalf("%d members have the roles %v", len(found), roles)
	}
	return found[0]
}

// launch runs a node, and returns a channel for the result of Run.
func launch(w *rpgtest.Platform, t *testing.T, roles node.Roles) (n *node.Node, ended <-chan error) {
	t.Helper()
	n, _, ended, err := nodetest.LaunchNode(t, node.Config{
		Application: rpgtest.Application(), Platform: w.Config, Roles: roles, SessionTimeout: time.Second,
	})
	if err != nil {
		t.Fatal(err)
	}
	return n, ended
}

func fenced(t *testing.T, what string, ended <-chan error) {
	t.Helper()
	select {
	case err := <-ended:
		if txn.CodeOf(err) != errcode.FailedPrecondition || !strings.Contains(err.Error(), "restart it") {
			t.Errorf("%s: %v", what, err)
		}
	case <-time.After(time.Minute):
		t.Fatalf("%s keeps running", what)
	}
}

// A fenced node stops, whatever its role. Other nodes take over its partitions, and nothing is
// lost.
func TestFencedNodesStop(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t, nodetest.AllActive)
	n, _ := w.Start(t, node.Roles{Processor: true, Edge: true})
	_, processor := launch(w, t, node.Roles{Processor: true})
	_, writer := launch(w, t, node.Roles{Storage: true})
	_, admin := launch(w, t, node.Roles{Admin: true})
	testkit.Until(t, "the processors share the partitions", func() bool {
		s, ok := n.ProcessorStatus()
		return ok && s.Partitions == 4
	})
	b := rpgtest.NewLoad(t, rpgtest.Client(t, n), 20)
	load, stop := context.WithCancel(t.Context())
	defer stop()
	b.Run(load, t, 4)
	b.AwaitProgress(t, 50)
	members := []*rkcyv1.Member{member(w, t, "process"), member(w, t, "storage"), member(w, t, registry.RoleAdmin)}
	if err := registry.FenceMembers(t.Context(), w.Kafka, w.Config.Names(), 1, "test", members); err != nil {
		t.Fatal(err)
	}
	fenced(t, "the processor", processor)
	fenced(t, "the storage process", writer)
	fenced(t, "the admin", admin)
	testkit.Until(t, "every partition has an owner", func() bool {
		s, ok := n.ProcessorStatus()
		return ok && s.Partitions == 8 && s.Restoring == 0
	})
	b.AwaitProgress(t, 50)
	launch(w, t, node.Roles{Storage: true})
	stop()
	b.Clients.Wait()
	b.Check(t, w.Config.GetStorage().GetTargets()[0].GetDsn())
}

// A node stops with an error if its session timeout is invalid or the brokers reject it.
func TestInvalidSessionTimeoutStopsNode(t *testing.T) {
	w := rpgtest.NewPlatform(t)
	for _, c := range []struct {
		timeout time.Duration
		roles   node.Roles
		want    string
	}{
		{-time.Second, node.AllRoles(), "must be positive"},
		{2 * time.Hour, node.AllRoles(), "at most 1h"},
		{5 * time.Millisecond, node.AllRoles(), "group.min.session.timeout.ms"},
		{59 * time.Minute, node.Roles{Processor: true}, "30 min"},
	} {
		n, err := node.New(node.Config{Application: rpgtest.Application(), Platform: w.Config, Roles: c.roles, SessionTimeout: c.timeout})
		if err == nil {
			err = n.Run(t.Context())
		}
		if txn.CodeOf(err) != errcode.InvalidArgument || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%v: %v", c.timeout, err)
		}
	}
}

// A processor keeps working but stops receiving the platform topic. The next update reports it as
// missing and fences it. The processor stops by itself, and other processors take over its
// partitions.
func TestProcessorStopsWhenPlatformWatchHangs(t *testing.T) {
	if testing.Short() {
		t.Skip("waits under load until a processor is fenced")
	}
	t.Parallel()
	w := rpgtest.NewPlatform(t, nodetest.AllActive)
	n, _ := w.Start(t, node.AllRoles())
	b := rpgtest.NewLoad(t, rpgtest.Client(t, n), 20)
	load, stop := context.WithCancel(t.Context())
	defer stop()
	b.Run(load, t, 4)
	deaf := child(t, childConfig{Platform: w.Config, Deaf: true})
	testkit.Until(t, "the processes share the partitions", func() bool {
		s, ok := n.ProcessorStatus()
		return ok && s.Partitions == 4
	})
	b.AwaitProgress(t, 50)
	w.ChangeConcerns(func(c *platformv1.Concern) { c.Retention = &platformv1.Retention{DeadLetter: new("1d")} })
	u, err := rollout.PrepareUpdate(t.Context(), w.Kafka, w.Config)
	if err != nil {
		t.Fatal(err)
	}
	v, err := u.Apply(t.Context(), "test")
	if err != nil {
		t.Fatal(err)
	}
	admin, err := kafka.NewAdmin(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	testkit.Until(t, "the other one has acknowledged", func() bool { // or AwaitAcks would fence the healthy node too
		report, err := registry.CheckAcks(t.Context(), admin, w.Kafka, w.Config.Names(), registry.AckQuery{Version: v.GetVersion()})
		return err == nil && len(report.Acknowledged) == 1
	})
	report, err := registry.AwaitAcks(t.Context(), w.Kafka, w.Config.Names(),
		registry.AckQuery{Version: v.GetVersion(), Timeout: 2 * time.Second, Author: "test"})
	if err != nil {
		t.Fatal(err)
	}
	named := len(report.Missing) == 1 // on a slow machine, the child may have stopped before AwaitAcks ran
	if len(report.Acknowledged) != 1 || len(report.Fenced) != len(report.Missing) ||
		named && !slices.Equal(report.Missing[0].GetRoles(), []string{"process"}) {
		t.Errorf("the report is %+v", report)
	}
	ended := deaf.Wait()
	if e, ok := errors.AsType[*exec.ExitError](ended); !ok || e.ExitCode() != deafExit {
		t.Errorf("the deaf process ended with %v", ended)
	}
	testkit.Until(t, "every partition has an owner", func() bool {
		s, ok := n.ProcessorStatus()
		return ok && s.Partitions == 8 && s.Restoring == 0
	})
	b.AwaitProgress(t, 50)
	stop()
	b.Clients.Wait()
	b.Check(t, w.Config.GetStorage().GetTargets()[0].GetDsn())
	audit, err := w.Admin(v.GetConfig()).ListAudit(t.Context(), &adminv1.ListAuditRequest{})
	if err != nil || named &&
		(audit.GetEntries()[0].GetAction() != "fence" || audit.GetEntries()[0].GetSubject() != report.Missing[0].GetId()) {
		t.Errorf("the audit log has %+v, %v", audit, err)
	}
}

// silent adds a member that never acknowledges a version. It stays in the platform until leave is
// called.
func silent(w *rpgtest.Platform, t *testing.T, role string) (id string, leave func()) {
	t.Helper()
	member := &rkcyv1.Member{Id: uuid.NewString(), Roles: []string{role}}
	return member.GetId(), registrytest.KeepSession(t, w.Kafka, w.Config.Names(), member)
}

// The maintenance leader fences a member that fails to acknowledge the same version in two
// consecutive rounds. The count starts over if a new version is published, or if another member was
// the leader in between.
func TestMaintenanceFencesLateMembers(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	n, _ := w.Start(t, node.Roles{Storage: true})
	admin, err := kafka.NewAdmin(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	v, err := registry.Current(t.Context(), w.Kafka, w.Config.Names())
	if err != nil {
		t.Fatal(err)
	}
	late, _ := silent(w, t, "process")
	acknowledged := func() {
		t.Helper()
		testkit.Until(t, "the node has acknowledged", func() bool {
			report, err := registry.CheckAcks(t.Context(), admin, w.Kafka, w.Config.Names(), registry.AckQuery{Version: v.GetVersion()})
			return err == nil && len(report.Acknowledged) == 1 && len(report.Missing) == 1 && knows(n, late, v.GetVersion())
		})
	}
	acknowledged()
	worker := nodetest.MaintenanceOf(n, admin, topology.NewRouter(v.GetConfig()))
	see := func(what string, want bool) {
		t.Helper()
		worker.Round(t.Context(), 1)
		s, err := registry.Read(t.Context(), w.Kafka, w.Config.Names())
		if err != nil {
			t.Fatal(err)
		}
		if got := s.FencedMember(late) != nil; got != want {
			t.Fatalf("%s: it is fenced: %v", what, got)
		}
		if len(s.Members()) < 1 || len(s.Fences) > 1 {
			t.Errorf("%s: there are %d members and %d fences", what, len(s.Members()), len(s.Fences))
		}
	}
	see("the first look", false)
	w.ChangeConcerns(func(c *platformv1.Concern) { c.Retention = &platformv1.Retention{DeadLetter: new("1d")} })
	u, err := rollout.PrepareUpdate(t.Context(), w.Kafka, w.Config)
	if err == nil {
		v, err = u.Apply(t.Context(), "test")
	}
	if err != nil {
		t.Fatal(err)
	}
	acknowledged()
	see("the first round for another version", false)
	other, leave := silent(w, t, registry.RoleAdmin)
	testkit.Until(t, "another member is the leader", func() bool { return knows(n, other, 0) })
	see("another member is the leader", false)
	leave()
	testkit.Until(t, "the node is the leader again", func() bool { return !knows(n, other, 0) })
	see("the first round as leader again", false)
	see("the second look", true)
	see("the third look", true)
}

// A snapshot of the platform topic omits a member whose session has expired. The member must then
// announce itself again, so that later updates wait for its acknowledgement.
func TestMemberRejoinsAfterSnapshotOmitsIt(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	n, _ := w.Start(t, node.Roles{Storage: true})
	admin, err := kafka.NewAdmin(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	id := member(w, t, "storage").GetId()
	testkit.Until(t, "the node knows itself", func() bool { return knows(n, id, 1) })
	testkit.Until(t, "a snapshot without the member is applied", func() bool {
		s, err := registry.Read(t.Context(), w.Kafka, w.Config.Names())
		if err != nil {
			t.Fatal(err)
		}
		snapshot := &rkcyv1.PlatformSnapshot{Offset: s.Next, Versions: s.Versions, Operations: []*rkcyv1.Operation{{Id: "snapshot"}}}
		if err := registry.Append(t.Context(), w.Kafka, w.Config.Names(),
			"snapshot", &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Snapshot{Snapshot: snapshot}}); err != nil {
			t.Fatal(err)
		}
		s, err = registry.Read(t.Context(), w.Kafka, w.Config.Names())
		return err == nil && len(s.Operations) == 1
	})
	testkit.Until(t, "the member has rejoined and acknowledged the version", func() bool {
		report, err := registry.CheckAcks(t.Context(), admin, w.Kafka, w.Config.Names(), registry.AckQuery{Version: 1})
		return err == nil && len(report.Acknowledged) == 1 && report.Acknowledged[0].GetId() == id
	})
}

// knows reports whether the node's maintenance has seen a member and at least the given version.
func knows(n *node.Node, member string, version uint64) bool {
	s := n.MaintenanceConfig(nil).State()
	return s.Has(member) && s.Current.GetVersion() >= version
}
