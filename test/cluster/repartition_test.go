package cluster

import (
	"context"
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// Partitions are added and removed under load. Nothing is lost or duplicated, every request gets a
// response, and the database receives every change.
func TestRepartitionUnderLoadLosesNothing(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t, nodetest.AllActive)
	n, _ := w.Start(t, node.AllRoles())
	other, stopOther := w.Start(t, node.Roles{Processor: true})
	_ = other
	b := rpgtest.NewLoad(t, rpgtest.Client(t, n), 40)
	load, stop := context.WithCancel(t.Context())
	defer stop()
	b.Run(load, t, 8)
	b.AwaitProgress(t, 100)
	for _, partitions := range []int{8, 3} {
		done, err := w.Repartition(t, t.Context(), partitions)
		if err != nil {
			t.Fatal(err)
		}
		t.Logf("%d partitions: pause %v", partitions, done.Pause)
		b.AwaitProgress(t, 200)
	}
	stopOther()
	b.AwaitProgress(t, 100)
	stop()
	b.Clients.Wait()
	b.Check(t, w.Config.GetStorage().GetTargets()[0].GetDsn())

	version, err := registry.Current(t.Context(), w.Kafka, w.Config.Names())
	if err != nil {
		t.Fatal(err)
	}
	old := map[string]bool{} // whether each topic of the Concern "character" outlives the grace period
	for _, c := range version.GetConfig().GetConcerns() {
		if c.GetGeneration() != 3 || len(c.GetRetired()) != 2 || c.GetPartitions() != 3 {
			t.Fatalf("Concern %s has generation %d, %d partitions, %d former generations",
				c.GetName(), c.GetGeneration(), c.GetPartitions(), len(c.GetRetired()))
		}
		if c.GetName() == "character" {
			old[fmt.Sprintf("process.%04d", c.GetGeneration())] = true
			for _, r := range c.GetRetired() {
				suffix := fmt.Sprintf(".%04d", r.GetGeneration())
				old["process"+suffix], old["state"+suffix], old["storage"+suffix] = false, false, true
			}
		}
	}

	// Retired topics are deleted after a grace period. Storage topics stay for their retention
	// period.
	admin, err := kafka.NewAdmin(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	exist := func(after time.Duration, targets ...string) map[string]bool {
		t.Helper()
		if err := nodetest.MaintenanceOf(n, admin, topology.NewRouter(version.GetConfig())).DeleteRetired(t.Context(),
			version.GetConfig(), targets, time.Now().Add(after)); err != nil {
			t.Fatal(err)
		}
		topics, err := admin.Topics(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		have := map[string]bool{}
		for name := range old {
			_, have[name] = topics["rkcy."+w.Config.GetName()+".test.character."+name]
		}
		return have
	}
	for name, there := range exist(time.Minute, "main") {
		if !there {
			t.Errorf("%s was removed too early", name)
		}
	}
	for name, there := range exist(2*time.Hour, "main", "other") {
		if !there {
			t.Errorf("%s was removed, but a target has not passed it", name)
		}
	}
	testkit.Until(t, "the old topics are removed", func() bool { return maps.Equal(exist(2*time.Hour, "main"), old) })

	// Until then they are trimmed like current ones. Let the retirement appear to be a week later than the changes.
	week := 7 * 24 * time.Hour
	for _, c := range version.GetConfig().GetConcerns() {
		for _, r := range c.GetRetired() {
			r.TimeMs += week.Milliseconds()
		}
	}
	first := []logrecord.TopicPartition{{Topic: "rkcy." + w.Config.GetName() + ".test.character.storage.0001"}}
	kept := func() int64 {
		t.Helper()
		lows, lowErr := admin.LowWatermarks(t.Context(), first)
		ends, endErr := admin.EndOffsets(t.Context(), first)
		if lowErr != nil || endErr != nil {
			t.Fatal(lowErr, endErr)
		}
		return ends[first[0]] - lows[first[0]]
	}
	exist(week+2*time.Hour, "main", "other")
	if kept() == 0 {
		t.Error("a retired storage topic was trimmed, but a target has not passed it")
	}
	if have := exist(week+2*time.Hour, "main"); !maps.Equal(have, old) || kept() > 0 {
		t.Errorf("the topics are %v, and %d expired records are left; want %v and none", have, kept(), old)
	}
	for name := range old {
		if strings.HasPrefix(name, "storage.") {
			old[name] = false
		}
	}
	testkit.Until(t, "the old storage topics are removed", func() bool { return maps.Equal(exist(2*week+time.Hour, "main"), old) })
}

// An ordinary update must not change the number of partitions.
func TestUpdateRejectsPartitionChange(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	w.SetPartitions(5)
	u, err := rollout.PrepareUpdate(t.Context(), w.Kafka, w.Config)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := u.Apply(t.Context(), "test"); txn.CodeOf(err) != errcode.FailedPrecondition ||
		!strings.Contains(err.Error(), "platform update") {
		t.Errorf("got %v", err)
	}
}
