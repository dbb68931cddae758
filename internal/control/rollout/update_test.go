package rollout_test

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/registrytest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestUpdate(t *testing.T) {
	log := registrytest.Broker(t, 1)
	names := registrytest.Parse(t, registrytest.Small).Names()
	if _, err := registry.Current(t.Context(), log, names); txn.CodeOf(err) != errcode.NotFound {
		t.Errorf("before: %v", err)
	}
	u, v := registrytest.Update(t, log, registrytest.Small)
	if v.GetVersion() != 1 || v.GetAuthor() != "tester" || v.GetConfig().GetReplicationFactor() != 1 || len(u.Actions) != 5+5+1 {
		t.Errorf("first: %v\n%v", v, u.Actions)
	}
	shown := make([]string, len(u.Actions))
	for i, a := range u.Actions {
		shown[i] = a.String()
	}
	for _, want := range []string{
		"create topic rkcy.rpg.dev.player.process.0001 (partitions 2, replicas 1, retention 7d)",
		"create topic rkcy.rpg.dev.player.storage.0001 (partitions 2, replicas 1, retention 7d)",
		"publish version 1: new platform rpg in dev; add Concern player with 2 partitions; " +
			"with several partitions, these can no longer gain a partition key: player",
	} {
		if !slices.Contains(shown, want) {
			t.Errorf("not shown: %s\n%s", want, strings.Join(shown, "\n"))
		}
	}
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	topics, err := admin.Topics(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for name, n := range map[string]int{
		names.ProcessTopic("player"): 2, names.StateTopic("player"): 2, names.StorageTopic("player"): 2,
		names.DeadLetterTopic("player"): 1, names.JournalTopic(): 2,
		names.ResponseTopic(): 1, names.PlatformTopic(): 1, names.ConfigTopic(): 1, names.CutTopic(): 1, names.SlotTopic(1): 1,
	} {
		if topics[name] != n {
			t.Errorf("%s has %d partitions, want %d", name, topics[name], n)
		}
	}

	// Repeating the update changes nothing.
	if u, again := registrytest.Update(t, log, registrytest.Small); len(u.Actions) != 0 || !proto.Equal(again, v) {
		t.Errorf("again: %v %v", again, u.Actions)
	}
	// A Concern can be added.
	u, v = registrytest.Update(t, log, registrytest.Small+"  - {name: guild}\n")
	if v.GetVersion() != 2 || len(u.Actions) != 4+1 || len(v.GetConfig().GetConcerns()) != 2 {
		t.Errorf("second: %v\n%v", v, u.Actions)
	}
	// Caller limits can be added as well.
	const callers = "  - {name: guild}\nedge: {callers: [%s]}\n"
	registrytest.Update(t, log, registrytest.Small+fmt.Sprintf(callers, `{caller: "*", rate: 5, share: 10}, {caller: "key:ci"}`))
	u, v = registrytest.Update(t, log, registrytest.Small+fmt.Sprintf(callers, `{caller: "*", rate: 5, burst: 9}`))
	if text := fmt.Sprint(u.Actions); len(v.GetConfig().GetCallers()) != 1 || text != "[publish version 4: "+
		"edge.callers[*]: 5 requests per second, 9 at once instead of 5 requests per second, share 10 %; "+
		"edge.callers[key:ci]: no specific limit instead of any rate]" {
		t.Errorf("%v\n%s", v, text)
	}
	if got, err := registry.Current(t.Context(), log, names); err != nil || !proto.Equal(got, v) {
		t.Errorf("current: %v %v", got, err)
	}
}

// The journal topic grows with the number of workers that a version permits, and keeps its partitions afterward.
func TestUpdateExtendsJournalTopic(t *testing.T) {
	log := registrytest.Broker(t, 1)
	admin := must[*kafka.Admin](t)(kafka.NewAdmin(log))
	defer admin.Close()
	const guild = registrytest.Small + "  - {name: guild, partitions: 3}\nwithout_partition_key: [all]\n"
	for _, c := range []struct {
		file     string
		want     int
		extended bool
	}{
		{registrytest.Small, 2, false},
		{guild, 3, true},
		{guild + "active_processors: all\n", 5, true},
		{guild + "active_processors: 2\n", 5, false},
		{guild + "active_processors: all\n", 5, false},
	} {
		u, v := registrytest.Update(t, log, c.file)
		extended := slices.ContainsFunc(u.Actions, func(a rollout.Action) bool { return a.Kind == rollout.ActionAddPartitions })
		topics, journal := must[map[string]int](t)(admin.Topics(t.Context())), topology.NewNames(v.GetConfig()).JournalTopic()
		if topics[journal] != c.want || extended != c.extended {
			t.Errorf("%d partitions after %v, want %d:\n%s", topics[journal], u.Actions, c.want, c.file)
		}
		topics[journal] = 1 // fewer than published, so the topic has been replaced
		if actions, err := rollout.Plan(v, v.GetConfig(), topics); txn.CodeOf(err) != errcode.FailedPrecondition {
			t.Errorf("a journal topic that has shrunk: %v, %v; want an error", actions, err)
		}
	}
}

// All disallowed changes are reported together, before any action runs.
func TestUpdateRejectsIrreversibleChanges(t *testing.T) {
	log := registrytest.Broker(t, 1)
	registrytest.Update(t, log, registrytest.Small+"  - {name: guild}\n")
	_, err := rollout.PrepareUpdate(t.Context(), log, registrytest.Parse(t,
		"name: rpg\nreplication_factor: 2\nconcerns:\n"+
			"  - {name: player, partitions: 3, retention: {dead_letter: 1d}}\n  - {name: clan}\n"))
	for _, want := range []string{
		"replication_factor",
		"Concern guild cannot be removed",
	} {
		if txn.CodeOf(err) != errcode.FailedPrecondition || !strings.Contains(err.Error(), want) {
			t.Errorf("not refused: %s\n%v", want, err)
		}
	}
	_, err = rollout.PrepareUpdate(t.Context(), log, registrytest.Parse(t, "replication_factor: 3\n"+registrytest.Small))
	if txn.CodeOf(err) != errcode.FailedPrecondition || !strings.Contains(err.Error(), "running brokers is 1") {
		t.Errorf("too many replicas: %v", err)
	}
	other := strings.Replace(registrytest.Small, "name: rpg", "name: other", 1)
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	topic := registrytest.Parse(t, other).Names().StateTopic("player")
	if _, err := admin.EnsureTopics(t.Context(), []kafka.TopicSpec{{Name: topic, Partitions: 7, Replication: 1}}); err != nil {
		t.Fatal(err)
	}
	_, err = rollout.PrepareUpdate(t.Context(), log, registrytest.Parse(t, other))
	if txn.CodeOf(err) != errcode.FailedPrecondition ||
		!strings.Contains(err.Error(), topic+" exists with 7 partitions, but the configuration needs 2") {
		t.Errorf("a conflicting topic: %v", err)
	}
}

// A file that no application has completed answers for the published Concerns that it omits too.
func TestUpdateRefusesWorkersWithoutPartitionKeys(t *testing.T) {
	log := registrytest.Broker(t, 1)
	const file = "name: rpg\nactive_processors: 2\nconcerns:\n  - {name: player, partitions: 2}\n"
	all := registrytest.Parse(t, file+"  - {name: guild, partitions: 2}\n  - {name: item}\n  - {name: rkcy_job}\n"+
		"without_partition_key: [player, item]\n")
	registrytest.Apply(t, log, all.WithPartitionKey("guild", 1))
	_, err := rollout.PrepareUpdate(t.Context(), log, registrytest.Parse(t, file))
	if txn.CodeOf(err) != errcode.FailedPrecondition || !strings.Contains(err.Error(), "no partition key: player, item.") {
		t.Errorf("got %v", err)
	}
}

func TestUpdateKeepsPartitionKeys(t *testing.T) {
	log := registrytest.Broker(t, 1)
	file := func(player, guild int) platformfile.Config {
		const text = "name: rpg\nconcerns: [{name: player, partitions: %d}, {name: guild, partitions: %d}]"
		return registrytest.Parse(t, fmt.Sprintf(text, player, guild))
	}
	registrytest.Apply(t, log, file(2, 2).WithPartitionKey("guild", 1))
	for _, c := range []struct {
		file platformfile.Config
		want string
	}{
		{file(2, 2), ""},
		{file(3, 3), ""},
		{file(2, 2).WithPartitionKey("guild", 0), "the partition key of guild cannot be changed from part 1 of the key to none"},
		{file(2, 2).WithPartitionKey("player", -1), "the partition key of player cannot be changed from none to the whole key"},
		{file(2, 3), "guild has a partition key and 3 partitions, but player, which stores the idempotency records, has 2"},
	} {
		u, err := rollout.PrepareUpdate(t.Context(), log, c.file)
		switch {
		case c.want == "" && (err != nil || u.Wanted.GetConcerns()[1].GetPartitionKey() != 1):
			t.Errorf("%+v: the update does not keep the partition key: %v", c, err)
		case c.want != "" && (txn.CodeOf(err) != errcode.FailedPrecondition || !strings.Contains(err.Error(), c.want)):
			t.Errorf("%+v: got %v", c, err)
		}
	}
}

func TestUndividedConcernGainsPartitionKey(t *testing.T) {
	log := registrytest.Broker(t, 1)
	file := func(settings string, partitionKey int32) platformfile.Config {
		return registrytest.Parse(t, "name: rpg\nconcerns: [{name: guild"+settings+"}]\n").WithPartitionKey("guild", partitionKey)
	}
	registrytest.Apply(t, log, file(", partitions: 1", 0))

	u := must[*rollout.Update](t)(rollout.PrepareUpdate(t.Context(), log, file(", partitions: 4", 2)))
	if r := u.Repartitions(); len(r) != 1 || r[0].Partitioner != 2 {
		t.Errorf("an update that declares the key and adds partitions moves the instances by %+v", r)
	}

	u, v := registrytest.Apply(t, log, file("", 1))
	guild := v.GetConfig().GetConcerns()[0]
	if len(u.Repartitions()) > 0 || guild.GetPartitionKey() != 1 {
		t.Errorf("%v has published %v", u.Actions, guild)
	}
	if err := topology.CheckPartitionKey(guild, 0); err != nil {
		t.Errorf("the program without the key: %v", err)
	}
	_, err := rollout.PrepareUpdate(t.Context(), log, file(", partitions: 4", 0))
	if txn.CodeOf(err) != errcode.FailedPrecondition || !strings.Contains(err.Error(), "to none while it gets more partitions") {
		t.Errorf("the program without the key divides the Concern: %v", err)
	}
	guild.Generation += 2 // it has had more partitions meanwhile, whose topics may still be read
	if topology.CheckPartitionKey(guild, 0) == nil {
		t.Error("the program without the key is accepted after a repartitioning")
	}
}

// An update recreates a deleted topic only if the rest of the log does not depend on its records.
func TestPlanDoesNotReplaceDeletedLogTopics(t *testing.T) {
	_, v := registrytest.Update(t, registrytest.Broker(t, 1), registrytest.Small)
	names, specs := topology.NewNames(v.GetConfig()), topology.Topics(v.GetConfig())
	irreplaceable := []string{
		names.ProcessTopic("player"), names.StateTopic("player"), names.JournalTopic(),
		names.StorageTopic("player"), names.CutTopic(),
	}
	for _, deleted := range specs {
		topics := map[string]int{}
		for _, spec := range specs {
			topics[spec.Name] = spec.Partitions
		}
		delete(topics, deleted.Name)
		actions, err := rollout.Plan(v, v.GetConfig(), topics)
		if slices.Contains(irreplaceable, deleted.Name) {
			if txn.CodeOf(err) != errcode.FailedPrecondition || !strings.Contains(err.Error(), deleted.Name+" has been deleted") {
				t.Errorf("without %s: %v, %v; want an error", deleted.Name, actions, err)
			}
		} else if err != nil || len(actions) != 1 || actions[0].Kind != rollout.ActionCreateTopic || actions[0].Topic.Name != deleted.Name {
			t.Errorf("without %s: %v, %v; want it created", deleted.Name, actions, err)
		}
	}
}

func TestReplicationIsChosenByTheCluster(t *testing.T) {
	_, v := registrytest.Update(t, registrytest.Broker(t, 3), registrytest.Small)
	if c := v.GetConfig(); c.GetReplicationFactor() != 3 || topology.MinInsyncReplicas(c) != 2 {
		t.Errorf("%v", c)
	}
}

func TestReplicationCanOnlyBeRaised(t *testing.T) {
	cluster, log := registrytest.Cluster(t, 3)
	registrytest.Update(t, log, "replication_factor: 1\n"+registrytest.Small)
	cluster.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.AlterPartitionAssignments}, Err: kerr.ClusterAuthorizationFailed, Count: -1})
	u, v := registrytest.Update(t, log, "replication_factor: 3\n"+registrytest.Small+"  - {name: guild}\n")
	for _, a := range u.Actions {
		// The existing topics would reject all writes with a higher min.insync.replicas.
		if a.Kind == rollout.ActionAlterTopic || a.Kind == rollout.ActionCreateTopic && a.Topic.Replication != 3 {
			t.Errorf("unexpected action: %v", a)
		}
	}
	_, plan, _ := strings.Cut(strings.Join(u.Warnings, ""), `--reassignment-json-file": `)
	if !json.Valid([]byte(plan)) || !strings.Contains(plan, topology.NewNames(v.GetConfig()).JournalTopic()) {
		t.Errorf("without the permission to reassign, got the warnings %q", u.Warnings)
	}
	_, err := rollout.PrepareUpdate(t.Context(), log, registrytest.Parse(t, "replication_factor: 1\n"+registrytest.Small))
	if txn.CodeOf(err) != errcode.FailedPrecondition || !strings.Contains(err.Error(), "cannot be lowered") {
		t.Errorf("fewer replicas: %v", err)
	}
}

// Of two concurrent updates, one wins and the other gets an error.
func TestConcurrentUpdatesHaveOneWinner(t *testing.T) {
	log := registrytest.Broker(t, 1)
	registrytest.Update(t, log, registrytest.Small)
	prepare := func(concern string) *rollout.Update {
		u, err := rollout.PrepareUpdate(t.Context(), log, registrytest.Parse(t, registrytest.Small+"  - {name: "+concern+"}\n"))
		if err != nil {
			t.Fatal(err)
		}
		return u
	}
	one, two := prepare("one"), prepare("two")
	var group sync.WaitGroup
	errs := make([]error, 2)
	for i, u := range []*rollout.Update{one, two} {
		group.Go(func() { _, errs[i] = u.Apply(t.Context(), u.Wanted.GetConcerns()[1].GetName()) })
	}
	group.Wait()
	v, err := registry.Current(t.Context(), log, registrytest.Parse(t, registrytest.Small).Names())
	if err != nil || v.GetVersion() != 2 {
		t.Fatal(v, err)
	}
	winner := 0
	if v.GetAuthor() == "two" {
		winner = 1
	}
	if errs[winner] != nil || txn.CodeOf(errs[1-winner]) != errcode.Aborted || v.GetConfig().GetConcerns()[1].GetName() != v.GetAuthor() {
		t.Errorf("%v won; errors %v", v.GetAuthor(), errs)
	}
}

// Publish reports whether the version was published, regardless of when its context expires.
func TestPublishReportsOutcomeAfterContextExpires(t *testing.T) {
	log := registrytest.Broker(t, 1)
	_, v := registrytest.Update(t, log, registrytest.Small)
	for i := range 12 {
		next := proto.CloneOf(v)
		next.Version, next.Reason = v.GetVersion()+1, fmt.Sprint(i)
		ctx, cancel := context.WithTimeout(t.Context(), time.Duration(10*i)*time.Millisecond)
		err := registry.Publish(ctx, log, next)
		cancel()
		now, readErr := registry.Current(t.Context(), log, topology.NewNames(v.GetConfig()))
		if readErr != nil {
			t.Fatal(readErr)
		}
		if published := now.GetVersion() == next.GetVersion(); published != (err == nil) {
			t.Errorf("after %d ms: published: %v, and told %v", 10*i, published, err)
		}
		v = now
	}
}

func TestUpdateAfterTwoOthers(t *testing.T) {
	log := registrytest.Broker(t, 1)
	registrytest.Update(t, log, registrytest.Small)
	late, err := rollout.PrepareUpdate(t.Context(), log, registrytest.Parse(t, registrytest.Small+"  - {name: late}\n"))
	if err != nil {
		t.Fatal(err)
	}
	registrytest.Update(t, log, registrytest.Small+"  - {name: one}\n")
	registrytest.Update(t, log, registrytest.Small+"  - {name: one}\n  - {name: two}\n")
	if _, err := late.Apply(t.Context(), "late"); txn.CodeOf(err) != errcode.Aborted || !strings.Contains(err.Error(), "version 2") {
		t.Errorf("got %v", err)
	}
}

func TestWatch(t *testing.T) {
	log := registrytest.Broker(t, 1)
	registrytest.Update(t, log, registrytest.Small)
	names := registrytest.Parse(t, registrytest.Small).Names()
	ctx, stop := context.WithCancel(t.Context())
	seen := make(chan *rkcyv1.PlatformVersion, 10)
	done := make(chan error, 1)
	go func() { done <- registry.Watch(ctx, log, names, func(v *rkcyv1.PlatformVersion) { seen <- v }) }()
	await := func(version uint64) {
		t.Helper()
		select {
		case v := <-seen:
			if v.GetVersion() != version {
				t.Errorf("version %d, want %d", v.GetVersion(), version)
			}
		case <-time.After(20 * time.Second):
			t.Fatalf("version %d was not seen", version)
		}
	}
	await(1)
	// The watch ignores undecodable records and versions that are out of sequence.
	producer, err := kafka.NewProducer(log)
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	stale, err := proto.Marshal(&rkcyv1.PlatformVersion{Version: 1, Author: "late"})
	if err != nil {
		t.Fatal(err)
	}
	for _, value := range [][]byte{[]byte("\xff\xffrubbish"), stale, nil} {
		if err := producer.Send(t.Context(), names.PlatformTopic(), 0, []byte("config"), value); err != nil {
			t.Fatal(err)
		}
	}
	registrytest.Update(t, log, registrytest.Small+"  - {name: guild}\n")
	await(2)
	stop()
	if err := <-done; err != nil {
		t.Errorf("Watch: %v", err)
	}
}

func TestUpdateFailsWithoutBrokers(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
	defer cancel()
	log := kafka.Config{Bootstrap: "127.0.0.1:1"}
	if _, err := rollout.PrepareUpdate(ctx, log, registrytest.Parse(t, registrytest.Small)); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("update: %v", err)
	}
	if _, err := registry.Current(ctx, log, registrytest.Parse(t, registrytest.Small).Names()); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("current: %v", err)
	}
}

// Storage targets can be added and removed. The published version lists the targets for which
// changes are retained, and the brokers never delete changes by age.
func TestStorageTargets(t *testing.T) {
	log := registrytest.Broker(t, 1)
	text := strings.Replace(registrytest.Small, "partitions: 2", "partitions: 2, retention: {storage: 30d}", 1)
	_, v := registrytest.Update(t, log, text+"storage: {targets: [{name: main}]}\n")
	if got := v.GetConfig().GetStorageTargets(); !slices.Equal(got, []string{"main"}) {
		t.Errorf("targets %q", got)
	}
	u, v := registrytest.Update(t, log, text+"storage: {targets: [{name: other, role: primary}, {name: copy, role: secondary}]}\n")
	want := []string{
		"add storage target copy", "add storage target other",
		"remove storage target main, for which changes are no longer retained",
	}
	if got := v.GetConfig().GetStorageTargets(); v.GetVersion() != 2 || !slices.Equal(got, []string{"copy", "other"}) ||
		!slices.Equal(u.Actions[0].Changes, want) {
		t.Errorf("version %d, targets %q, changes %q", v.GetVersion(), got, u.Actions[0].Changes)
	}
	for _, topic := range topology.Topics(v.GetConfig()) {
		if strings.Contains(topic.Name, ".storage.") && topic.Config["retention.ms"] != "-1" {
			t.Errorf("%s has %v", topic.Name, topic.Config)
		}
	}
}

func TestChangesOfSchedules(t *testing.T) {
	from := &rkcyv1.PlatformConfig{
		Schedules: []*platformv1.Schedule{
			{Name: new("nightly"), Cron: new("0 3 * * *")}, {Name: new("other"), Cron: new("@daily")},
		},
	}
	to := &rkcyv1.PlatformConfig{Schedules: []*platformv1.Schedule{{Name: new("nightly"), Cron: new("0 4 * * *")}}}
	if changes := strings.Join(rollout.Changes(from, to), "; "); !strings.Contains(changes, "change schedule nightly") ||
		!strings.Contains(changes, "remove schedule other") {
		t.Error(changes)
	}
}
