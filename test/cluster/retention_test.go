package cluster

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/examples/rpg/db"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/apachekafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devbroker"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// cleaningBroker returns the address of a broker that cleans its logs eagerly: Apache Kafka if the
// tests use it, and otherwise an embedded broker with a data directory.
func cleaningBroker(t *testing.T) string {
	t.Helper()
	if os.Getenv(kafkatest.EnvKafka) == "" {
		b, err := devbroker.StartEmbedded(t.Context(), devbroker.EmbeddedConfig{
			DataDir: t.TempDir(), Properties: map[string]string{"log.cleaner.backoff.ms": "200"},
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(b.Close)
		return b.Bootstrap()
	}
	k, err := apachekafka.Start(t.Context(), apachekafka.Config{DataDir: t.TempDir(), Properties: map[string]string{
		"log.retention.check.interval.ms": "200", "log.initial.task.delay.ms": "100", "log.segment.delete.delay.ms": "100",
	}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = k.Close() })
	return k.Bootstrap()
}

// topicSizes returns the size in bytes of each topic's largest partition.
func topicSizes(t *testing.T, bootstrap string) map[string]int64 {
	t.Helper()
	c, err := kgo.NewClient(kgo.SeedBrokers(bootstrap))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	req := kmsg.NewPtrDescribeLogDirsRequest()
	req.Topics = nil
	answer, err := req.RequestWith(t.Context(), c)
	if err != nil {
		t.Fatal(err)
	}
	out := map[string]int64{}
	for _, dir := range answer.Dirs {
		for _, topic := range dir.Topics {
			for _, p := range topic.Partitions {
				out[topic.Topic] = max(out[topic.Topic], p.Size)
			}
		}
	}
	return out
}

// segment is the smallest segment size that Apache Kafka accepts.
const segment = 1 << 20

// No topic grows without bound, and no record that a target or a takeover needs is deleted. The
// test runs under load, with brokers that constantly clean small segments, a storage target that is
// stopped for a while, and processors that start and stop.
func TestRetentionKeepsOnlyNeededRecords(t *testing.T) {
	if testing.Short() {
		t.Skip("-short: needs tens of thousands of transactions")
	}
	// Not parallel: its load would starve the tests of repartitioning, which has a time limit.
	w := rpgtest.NewPlatformOn(t, kafka.Config{
		Bootstrap: cleaningBroker(t),
		Logger:    slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn})),
	}, nodetest.AllActive)
	w.ChangeConcerns(func(c *platformv1.Concern) {
		c.Retention = &platformv1.Retention{Storage: new("1d"), DeadLetter: new("1h")}
	})
	w.Config.Storage.Targets = append(w.Config.GetStorage().GetTargets(), &platformv1.Target{
		Name: new("copy"), Role: new("secondary"), Dsn: new(devpostgres.Test(t).NewDatabase(t)),
	})
	for i, target := range w.Config.GetStorage().GetTargets() {
		if _, err := pgmigrate.Up(t.Context(), target.GetDsn(), db.Migrations(), nil); err != nil && i > 0 {
			t.Fatal(err)
		}
	}
	w.Config.Routing = new(topology.RoutingLog) // fill the process topics too
	update, err := rollout.PrepareUpdate(t.Context(), w.Kafka, w.Config)
	if err != nil {
		t.Fatal(err)
	}
	version, err := update.Apply(t.Context(), "test")
	if err != nil {
		t.Fatal(err)
	}
	router := topology.NewRouter(version.GetConfig())
	names := router.Names()
	admin, err := kafka.NewAdmin(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	small := map[string]map[string]string{}
	for _, spec := range topology.Topics(version.GetConfig()) {
		small[spec.Name] = map[string]string{"segment.bytes": fmt.Sprint(segment), "segment.ms": "1000"}
	}
	if err := admin.AlterTopics(t.Context(), small); err != nil {
		t.Fatal(err)
	}

	start := func(roles node.Roles, targets ...string) (*node.Node, func()) {
		t.Helper()
		return nodetest.StartNode(t, node.Config{
			Application: rpgtest.Application(), Platform: w.Config, Roles: roles, Targets: targets, StateRecords: 500,
		})
	}
	edge, stopEdge := start(node.Roles{Edge: true})
	_, stopMain := start(node.Roles{Storage: true}, "main")
	_, stopCopy := start(node.Roles{Storage: true}, "copy")
	janitor, stopProcessor := start(node.Roles{Processor: true})
	_, stopOther := start(node.Roles{Processor: true})
	b := rpgtest.NewLoad(t, rpgtest.Client(t, edge), 40)
	load, stop := context.WithCancel(t.Context())
	defer stop()
	b.Run(load, t, 48)

	// trim runs the retention task as if two days had passed.
	trim := func() {
		nodetest.MaintenanceOf(janitor, admin, router).TrimTopics(t.Context(), time.Now().Add(48*time.Hour))
	}
	at := func(kind func(string) string) logrecord.TopicPartition {
		return logrecord.TopicPartition{Topic: kind("character")}
	}
	process, state, changes := at(names.ProcessTopic), at(names.StateTopic), at(names.StorageTopic)
	lows := func() map[logrecord.TopicPartition]int64 {
		t.Helper()
		out, err := admin.LowWatermarks(t.Context(), []logrecord.TopicPartition{process, state, changes})
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	ends := func() map[logrecord.TopicPartition]int64 {
		t.Helper()
		out, err := admin.EndOffsets(t.Context(), []logrecord.TopicPartition{process, state, changes})
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	bounded := func(what string, topics ...string) {
		t.Helper()
		var sizes map[string]int64
		testkit.Until(t, what, func() bool {
			// Set this every time, because maintenance reverts it once a minute. It is generous: a response's
			// age counts from its creation, but on a busy machine it can take seconds to become readable.
			if err := admin.AlterTopics(t.Context(),
				map[string]map[string]string{names.ResponseTopic(): {"retention.ms": "10000"}}); err != nil {
				t.Fatal(err)
			}
			trim()
			sizes = topicSizes(t, w.Kafka.Bootstrap)
			for _, topic := range topics {
				if sizes[topic] > 3*segment {
					return false
				}
			}
			return true
		})
		b.AwaitProgress(t, 1) // the load continues meanwhile
		t.Logf("%s: %v", what, sizes)
	}

	// While a target is stopped, the changes that it has not applied must be kept, but the other
	// topics must still be trimmed.
	stopCopy()
	copyAt := func() int64 {
		t.Helper()
		out, err := admin.GroupOffsets(t.Context(), names.TargetGroup("copy"), []logrecord.TopicPartition{changes})
		if err != nil {
			t.Fatal(err)
		}
		return max(out[changes], 0)
	}
	position := copyAt()
	// An offset holds the changes of a whole batch. By this point, the process topic exceeds three segments.
	b.Until(t, "the stopped target is far behind", func() bool { return ends()[changes] > position+3_000 })
	b.Until(t, "the state topic has grown", func() bool { return ends()[state] > 3_000 })
	bounded("while a target is stopped", names.ProcessTopic("character"), names.StateTopic("character"), names.ResponseTopic())
	if low := lows(); low[changes] > copyAt() || low[process] == 0 || low[state] == 0 {
		t.Errorf("the logs begin at %v; the stopped target is at %d", low, copyAt())
	}

	// Another processor takes over from the trimmed logs.
	next, stopNext := start(node.Roles{Processor: true})
	stopProcessor()
	janitor = next
	stopOther()
	b.AwaitProgress(t, 500)

	// Once the target has caught up, the changes that were kept for it are deleted.
	_, stopCopy = start(node.Roles{Storage: true}, "copy")
	// On a busy machine, that takes minutes, so each part of the way has its own time limit.
	lag := func() int64 { return ends()[changes] - copyAt() }
	for behind := lag(); behind >= 1_000; behind = lag() {
		t.Logf("the target is %d offsets behind", behind)
		testkit.Until(t, "the target catches up", func() bool { return lag() < behind-250 })
	}
	testkit.Until(t, "old changes are deleted", func() bool { trim(); return lows()[changes] > position })
	kept := map[string]int64{}
	bounded("after a target was stopped", names.ProcessTopic("character"), names.StateTopic("character"),
		names.ResponseTopic(), names.PlatformTopic())
	testkit.Until(t, "few records are left", func() bool {
		trim()
		low, end := lows(), ends()
		kept = map[string]int64{
			"process": end[process] - low[process], "state": end[state] - low[state], "changes": end[changes] - low[changes],
		}
		return kept["process"] < 3_000 && kept["state"] < 3_000 && kept["changes"] < 1_000
	})
	t.Logf("offsets that are kept: %v of %v", kept, ends())
	if low := lows()[changes]; low > copyAt() {
		t.Errorf("changes begin at %d, but a target resumes at %d", low, copyAt())
	}
	stop()
	b.Clients.Wait()

	// Unprocessed requests are never deleted, however old they are.
	stopNext()
	var answered atomic.Int64
	const waiting = 10
	for i := range waiting {
		b.Clients.Go(func() {
			if _, err := b.Client.FundCharacter(t.Context(),
				&rpgv1.FundCharacterRequest{Id: b.ID(i), Currency: &rpgv1.Currency{Gold: 1}}); err != nil {
				t.Errorf("a request that waited: %v", err)
				return
			}
			b.Funds[i].Add(1)
			answered.Add(1)
		})
	}
	reader, err := kafka.NewReader(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	both := []logrecord.TopicPartition{process, {Topic: process.Topic, Partition: 1}}
	done, err := admin.GroupOffsets(t.Context(), names.ProcessGroup(), both)
	if err != nil {
		t.Fatal(err)
	}
	testkit.Until(t, "the requests are in the log", func() bool {
		n := 0 // counts records, several of which may share an offset
		for _, tp := range both {
			if _, err := reader.ReadTo(t.Context(), tp, max(done[tp], 0), func(logrecord.Record) error { n++; return nil }); err != nil {
				t.Fatal(err)
			}
		}
		return n >= waiting
	})
	trim()
	if answered.Load() != 0 {
		t.Error("somebody serves")
	}
	_, stopLast := start(node.Roles{Processor: true})
	b.Clients.Wait()
	if answered.Load() != waiting {
		t.Errorf("%d of %d requests were answered", answered.Load(), waiting)
	}

	// Although the processors' caches are now empty, they still agree with the log and the
	// databases.
	for _, target := range w.Config.GetStorage().GetTargets() {
		b.Check(t, target.GetDsn())
	}
	sameEverywhere(b, t, w, router)
	stopEdge()
	stopLast()
	stopMain()
	stopCopy()
}

// sameEverywhere checks that the rows of every target match each character's last change in the
// log, or its row if the log has none.
func sameEverywhere(b *rpgtest.Load, t *testing.T, w *rpgtest.Platform, router *topology.Router) {
	t.Helper()
	targets := map[string]node.Target{}
	for _, target := range w.Config.GetStorage().GetTargets() {
		open, err := pg.Open(pg.Config{DSN: target.GetDsn(), Mappings: rpgtest.Application().Mappings()})
		if err != nil {
			t.Fatal(err)
		}
		defer open.Close()
		targets[target.GetName()] = open
	}
	s := admin.New(rpgtest.Application().Admin(w.Config, w.Kafka, router, targets))
	for c := range b.Characters {
		testkit.Until(t, "the row of "+b.ID(c), func() bool {
			view, err := s.ShowInstance(t.Context(), &adminv1.ShowInstanceRequest{Concern: "character", Key: b.ID(c)})
			if err != nil || view.GetCommitted() == nil || len(view.GetDatabases()) != len(targets) ||
				len(view.GetHolders())+len(view.GetQueue()) > 0 {
				t.Fatalf("%v, %v", view, err)
			}
			for _, d := range view.GetDatabases() {
				if d.GetError() != "" || len(d.GetDiffers()) > 0 || d.GetVersion() != view.GetVersion() {
					return false
				}
			}
			return true
		})
	}
}

// Maintenance restores the topic settings that affect deletion, and records that in the audit log.
// It leaves other settings as the operator set them.
func TestSettingsAreRestored(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	n, _ := w.Start(t, node.Roles{Storage: true})
	v, err := registry.Current(t.Context(), w.Kafka, w.Config.Names())
	if err != nil {
		t.Fatal(err)
	}
	router := topology.NewRouter(v.GetConfig())
	admin, err := kafka.NewAdmin(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	topic := router.Names().StateTopic("character")
	if err := admin.AlterTopics(t.Context(),
		map[string]map[string]string{topic: {"retention.ms": "1000", "segment.ms": "60000"}}); err != nil {
		t.Fatal(err)
	}
	drifted := func(want map[string]string) { // poll, because brokers apply a change asynchronously
		testkit.Until(t, fmt.Sprintf("the drift is %v", want), func() bool {
			drift, err := rollout.Drift(t.Context(), admin, v.GetConfig())
			return err == nil && len(drift) == min(len(want), 1) && maps.Equal(drift[topic], want)
		})
	}
	drifted(map[string]string{"retention.ms": "-1"})
	for range 2 { // the second round has nothing to do
		if err := nodetest.MaintenanceOf(n, admin, router).RestoreSettings(t.Context()); err != nil {
			t.Fatal(err)
		}
		drifted(nil)
	}
	configs, err := admin.TopicConfigs(t.Context(), []string{topic})
	if err != nil || configs[topic]["retention.ms"] != "-1" || configs[topic]["segment.ms"] != "60000" {
		t.Errorf("the settings are %v, %v", configs[topic], err)
	}
	audit, err := w.Admin(router.Config()).ListAudit(t.Context(), &adminv1.ListAuditRequest{})
	if err != nil || len(audit.GetEntries()) != 2 || audit.GetEntries()[0].GetAction() != "restore settings" ||
		audit.GetEntries()[0].GetOutcome() != "done" ||
		!strings.Contains(audit.GetEntries()[0].GetSubject(), topic+" retention.ms=-1") {
		t.Errorf("the audit log has %+v, %v", audit, err)
	}
}

// When the offsets of all groups have expired and old changes are deleted, a processor resumes from its
// checkpoints and from the applied offsets in the database, without a storage worker.
func TestGroupOffsetsExpire(t *testing.T) {
	if testing.Short() {
		t.Skip("restarts a platform for one rare case")
	}
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	n, stop := w.Start(t, node.AllRoles())
	dsn, names := w.Config.GetStorage().GetTargets()[0].GetDsn(), w.Config.Names()
	b := rpgtest.NewLoad(t, rpgtest.Client(t, n), 8)
	b.Check(t, dsn)
	stop()
	admin, err := kafka.NewAdmin(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	changes := names.StorageTopic("character")
	applied, err := admin.GroupOffsets(t.Context(), names.TargetGroup("main"),
		[]logrecord.TopicPartition{{Topic: changes}, {Topic: changes, Partition: 1}})
	if err != nil {
		t.Fatal(err)
	}
	if err := admin.DeleteRecordsBefore(t.Context(), applied); err != nil {
		t.Fatal(err)
	}
	for _, group := range []string{names.ProcessGroup(), names.TargetGroup("main")} {
		testkit.Until(t, "the group is deleted", func() bool { return admin.DeleteGroups(t.Context(), []string{group}) == nil })
	}
	if _, err := w.Repartition(t, t.Context(), 3); err == nil || !strings.Contains(err.Error(), "start the storage worker") {
		t.Errorf("repartition that cannot determine the unapplied changes: %v", err)
	}
	w.SetPartitions(2)
	n, _ = w.Start(t, node.Roles{Edge: true, Processor: true})
	b.Client = rpgtest.Client(t, n)
	b.Check(t, dsn)
}

// Journals are trimmed up to the checkpoints even under load, and the next owner can still restore
// the partitions.
func TestJournalsAreTrimmedToCheckpoints(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t, nodetest.AllActive)
	edge, _ := w.Start(t, node.Roles{Edge: true, Storage: true})
	first, stopFirst := w.Start(t, node.Roles{Processor: true})
	b := rpgtest.NewLoad(t, rpgtest.Client(t, edge), 8)
	admin, err := kafka.NewAdmin(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	current, err := registry.Current(t.Context(), w.Kafka, w.Config.Names())
	if err != nil {
		t.Fatal(err)
	}
	router := topology.NewRouter(current.GetConfig())
	journals := logrecord.Partitions(router.Names().JournalTopic(), topology.JournalCount(router.Config()))
	load, stop := context.WithCancel(t.Context())
	defer stop()
	b.Run(load, t, 2)
	trim := nodetest.MaintenanceOf(first, admin, router).TrimJournals
	b.Until(t, "a journal is trimmed", func() bool {
		if err := trim(t.Context()); err != nil {
			t.Fatal(err)
		}
		lows, err := admin.LowWatermarks(t.Context(), journals)
		return err == nil && slices.Max(slices.Collect(maps.Values(lows))) > 50
	})
	stop()
	b.Clients.Wait()
	stopFirst()
	w.Start(t, node.Roles{Processor: true})
	b.Check(t, w.Config.GetStorage().GetTargets()[0].GetDsn())
}
