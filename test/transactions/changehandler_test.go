package transactions

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// mails is a change handler that tracks each character's version and gold. It fails the test unless
// the changes arrive in order and exactly once.
type mails struct {
	*testing.T
	mu    sync.Mutex
	last  map[string]uint64 // last version seen, by key
	gold  map[string]int64
	ids   map[string]bool
	fault error // if set, the handler returns this error for character c0
}

func (m *mails) take(_ context.Context, c platform.Change[*rpgv1.Character]) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if c.Key == "c0" && m.fault != nil {
		return m.fault
	}
	if c.Version != m.last[c.Key]+1 || m.ids[c.ID] || (c.Before == nil) != (c.Version == 1) ||
		c.Before.GetCurrency().GetGold() != m.gold[c.Key] || c.TxnID == (txn.ID{}) {
		m.Errorf("after version %d with %d gold: %+v", m.last[c.Key], m.gold[c.Key], c)
	}
	m.last[c.Key], m.gold[c.Key], m.ids[c.ID] = c.Version, c.After.GetCurrency().GetGold(), true
	return nil
}

func (m *mails) has(key string, gold int64) func() bool {
	return func() bool {
		m.mu.Lock()
		defer m.mu.Unlock()
		return m.gold[key] == gold
	}
}

// A change handler receives every change across pauses and repartitions, and its errors appear in
// the status.
func TestChangeHandlerSurvivesPauseAndRepartition(t *testing.T) {
	t.Parallel()
	w, m := rpgtest.NewPlatform(t), &mails{
		T: t, last: map[string]uint64{}, gold: map[string]int64{}, ids: map[string]bool{}, fault: errors.New("no such address"),
	}
	app := rpgtest.Application()
	app.ChangeHandlers = []platform.ChangeHandler{platform.OnChange("mails", m.take)}
	app.ChangeHandlers[0].All = true
	if n, err := node.New(node.Config{Application: app, Platform: w.Config, Roles: node.AllRoles()}); err != nil {
		t.Fatal(err)
	} else if err := n.Run(t.Context()); txn.CodeOf(err) != errcode.FailedPrecondition ||
		!strings.Contains(err.Error(), `no change handler "mails" of character`) {
		t.Errorf("unpublished change handler: %v", err)
	}
	w.Config = app.Complete(w.Config)
	update, err := rollout.PrepareUpdate(t.Context(), w.Kafka, w.Config)
	if err != nil {
		t.Fatal(err)
	}
	version, err := update.Apply(t.Context(), "test")
	if err != nil || !strings.Contains(fmt.Sprint(update.Actions), "add change handler mails of character") {
		t.Fatal(update.Actions, err)
	}
	n, _ := w.StartApplication(t, app, node.AllRoles())
	c, operators := rpgtest.Client(t, n), w.Admin(version.GetConfig())
	b := rpgtest.NewLoad(t, c, 4)
	fund := func(key string) {
		t.Helper()
		if _, err := c.FundCharacter(t.Context(), &rpgv1.FundCharacterRequest{Id: key, Currency: &rpgv1.Currency{Gold: 1}}); err != nil {
			t.Fatal(err)
		}
	}
	fund("c0")
	fund("c1")
	testkit.Until(t, "another instance continues", m.has("c1", rpgtest.StartGold+1))
	testkit.Until(t, "the status reports the error", func() bool {
		s, err := operators.GetStatus(t.Context(), &adminv1.GetStatusRequest{})
		return err == nil && strings.Contains(strings.Join(health.Failures(s.GetProblems()), "\n"),
			`change handler mails of character: instance "c0" fails, change `)
	})
	m.mu.Lock()
	m.fault = nil
	m.mu.Unlock()
	testkit.Until(t, "the failed change is retried", m.has("c0", rpgtest.StartGold+1))

	pause := &adminv1.PauseRequest{Scope: &adminv1.Scope{Target: "mails"}, Reason: "the provider moves"}
	if _, err := operators.Pause(t.Context(), pause); err != nil {
		t.Fatal(err)
	}
	admin, err := kafka.NewAdmin(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	group := topology.NewNames(version.GetConfig()).HandlerGroup("character", "mails")
	testkit.Until(t, "it has stopped", func() bool {
		groups, err := admin.DescribeGroups(t.Context(), []string{group})
		return err == nil && len(groups[group].Members) == 0
	})
	fund("c2")
	if _, err := operators.Resume(t.Context(), pause); err != nil {
		t.Fatal(err)
	}
	testkit.Until(t, "processing continues", m.has("c2", rpgtest.StartGold+1))

	ctx, cancel := context.WithCancel(t.Context())
	b.Run(ctx, t, 3)
	b.AwaitProgress(t, 50)
	done, err := w.Repartition(t, t.Context(), 3)
	if err != nil {
		t.Fatal(err)
	}
	b.AwaitProgress(t, 50)
	cancel()
	b.Clients.Wait()
	for i := range 4 {
		testkit.Until(t, "it has all of "+b.ID(i), m.has(b.ID(i), rpgtest.Gold(t, c, b.ID(i))))
	}
	p := done.Version.GetConfig()
	testkit.Until(t, "retired topics are deleted", func() bool {
		if err := nodetest.MaintenanceOf(n, admin, topology.NewRouter(p)).DeleteRetired(t.Context(), p, []string{"main"},
			time.Now().Add(2*time.Hour)); err != nil {
			t.Fatal(err)
		}
		topics, err := admin.Topics(t.Context())
		_, there := topics[topology.NewNames(p).Of("character", topology.KindProcess, 1)]
		return err == nil && !there
	})
	m.mu.Lock()
	m.fault = errors.New("no such address")
	m.mu.Unlock()
	fund("c0")
	operators = w.Admin(p)
	skip := &adminv1.SkipRequest{ChangeHandler: "mails", Id: "another", Reason: "he has left"}
	if _, err := operators.Skip(t.Context(), skip); txn.CodeOf(err) != errcode.FailedPrecondition {
		t.Errorf("skipping a change that does not fail: %v", err)
	}
	failing := regexp.MustCompile(`"c0" fails, change (\S+): no such address`)
	find := func() (ids []string) {
		s, err := operators.GetStatus(t.Context(), &adminv1.GetStatusRequest{})
		if err != nil {
			t.Fatal(err)
		}
		return failing.FindStringSubmatch(strings.Join(health.Failures(s.GetProblems()), "\n"))
	}
	testkit.Until(t, "the status names the change", func() bool {
		found := find()
		if found != nil {
			skip.Id = found[1]
		}
		return found != nil
	})
	if _, err := operators.Skip(t.Context(), skip); err != nil {
		t.Fatal(err)
	}
	testkit.Until(t, "the change is skipped", func() bool { return find() == nil })
}

// A published change handler gets committed offsets even before any process runs it. These offsets
// keep the changes that it has yet to handle from being deleted.
func TestIdleChangeHandlerGetsOffsets(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	app := rpgtest.Application()
	app.ChangeHandlers = []platform.ChangeHandler{
		platform.OnChange("search", func(context.Context, platform.Change[*rpgv1.Player]) error { return nil }),
	}
	w.Config = app.Complete(w.Config)
	update, err := rollout.PrepareUpdate(t.Context(), w.Kafka, w.Config)
	if err != nil {
		t.Fatal(err)
	}
	version, err := update.Apply(t.Context(), "test")
	if err != nil {
		t.Fatal(err)
	}
	n, _ := w.Start(t, node.AllRoles()) // this node does not run the change handler
	admin, err := kafka.NewAdmin(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	names, router := topology.NewNames(version.GetConfig()), topology.NewRouter(version.GetConfig())
	tps := []logrecord.TopicPartition{{Topic: names.StorageTopic("player")}, {Topic: names.StorageTopic("player"), Partition: 1}}
	worker := nodetest.MaintenanceOf(n, admin, router)
	testkit.Until(t, "the change handler has committed offsets", func() bool {
		worker.Round(t.Context(), 1)
		at, err := admin.GroupOffsets(t.Context(), names.HandlerGroup("player", "search"), tps)
		return err == nil && at[tps[0]] == 0 && at[tps[1]] == 0
	})
}

// When maintenance renews the offsets of an idle change handler, it must not make the handler skip
// the changes in a retired generation.
func TestIdleHandlerGetsRetiredGeneration(t *testing.T) {
	if testing.Short() {
		t.Skip("repartitions a platform for one rare case")
	}
	t.Parallel()
	w, m := rpgtest.NewPlatform(t), &mails{T: t, last: map[string]uint64{}, gold: map[string]int64{}, ids: map[string]bool{}}
	app := rpgtest.Application()
	app.ChangeHandlers = []platform.ChangeHandler{platform.OnChange("mails", m.take)}
	w.Config = app.Complete(w.Config)
	nodetest.Publish(t, w.Kafka, w.Config)
	n, _ := w.Start(t, node.AllRoles()) // this node does not run the change handler
	rpgtest.NewLoad(t, rpgtest.Client(t, n), 1)
	done, err := w.Repartition(t, t.Context(), 3)
	if err != nil {
		t.Fatal(err)
	}
	admin, err := kafka.NewAdmin(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	worker := nodetest.MaintenanceOf(n, admin, topology.NewRouter(done.Version.GetConfig()))
	worker.Round(t.Context(), 1) // the first round notices that the handler is idle
	worker.Round(t.Context(), 1) // the second round renews its offsets
	w.StartApplication(t, app, node.Roles{Storage: true})
	testkit.Until(t, "the handler gets the change from before the repartitioning", m.has("c0", rpgtest.StartGold))
}
