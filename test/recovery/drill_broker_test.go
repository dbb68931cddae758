package recovery

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// kafkaClient returns a client for the requests that the platform never sends.
func kafkaClient(s *programtest.Platform) *kgo.Client {
	s.T.Helper()
	client, err := kgo.NewClient(kgo.SeedBrokers(s.Kafka), kgo.MaxVersions(kversion.V3_0_0())) // later versions need topic IDs
	s.Require(err)
	s.T.Cleanup(client.Close)
	return client
}

// topicOf returns the name of a topic of the characters, or of the platform if they have none of that
// kind, and its number of partitions.
func topicOf(s *programtest.Platform, kind topology.Kind) (string, int) {
	s.T.Helper()
	topics := s.Topics()
	topic := s.Names().Of("character", kind, topology.FirstGeneration)
	if topics[topic] == 0 {
		topic = s.Names().Of(topology.ReservedConcern, kind, topology.FirstGeneration)
	}
	return topic, topics[topic]
}

// endOffsets returns the end offsets of the partitions of a topic in [from, to).
func endOffsets(s *programtest.Platform, admin *kafka.Admin, topic string, from, to int) map[logrecord.TopicPartition]int64 {
	s.T.Helper()
	var tps []logrecord.TopicPartition
	for i := from; i < to; i++ {
		tps = append(tps, logrecord.TopicPartition{Topic: topic, Partition: int32(i)})
	}
	ends, err := admin.EndOffsets(s.T.Context(), tps)
	s.Require(err)
	return ends
}

// Where DeleteRecords is denied, trades and takeovers continue, and status fails until it is allowed.
func TestDrillDeleteRecordsDenied(t *testing.T) {
	programtest.LongDrill(t)
	for _, c := range []struct {
		denial *kerr.Error
		remedy string
	}{{kerr.TopicAuthorizationFailed, `"platform acls"`}, {kerr.PolicyViolation, "to allow it"}} {
		t.Run(c.denial.Message, func(t *testing.T) {
			t.Parallel()
			d, p := newDrill(t, "")
			allow := d.broker.Deny(kmsg.DeleteRecords, c.denial)
			p.Stop()
			p = d.Start()
			d.ledger.during(p, func() { d.AwaitRed(c.remedy).Want(t, 1, "delete_denied", "there is 1 problem") })
			d.Command("status", "--deep").Want(t, 1, "delete_denied", c.remedy)
			d.ledger.trade(p)
			allow()
			d.ledger.check(d.Platform, p)
			if n := strings.Count(p.Log(), "deny DeleteRecords"); n != 1 {
				t.Errorf("the log has the denial %d times, want once", n)
			}
			p.Stop()
		})
	}
}

// Partitions that are added by hand stay empty, and do not keep "platform update" from adding real ones.
func TestDrillPartitionsAdded(t *testing.T) {
	programtest.LongDrill(t)
	const added = 2
	d, first := newDrill(t, "", programtest.AllActive)
	admin, before := d.KafkaAdmin(), d.Topics()
	var p *programtest.Process
	d.ledger.during(first, func() {
		request := kmsg.NewPtrCreatePartitionsRequest()
		for topic, n := range before {
			request.Topics = append(request.Topics, kmsg.CreatePartitionsRequestTopic{Topic: topic, Count: int32(n + added)})
		}
		_, err := request.RequestWith(t.Context(), kafkaClient(d.Platform))
		d.Require(err)
		p = d.Start() // a rebalance assigns the new partitions, to two storage workers among others
		d.ledger.awaitTrades(200)
		first.Kill()
	})
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	status := d.Command("status")
	for topic, n := range before {
		if topic != d.Names().JournalTopic() { // an earlier version can leave that topic with more partitions, too
			status.Want(t, 0, fmt.Sprintf("info: topic %s has %d partitions, but %d are published", topic, n+added, n))
		}
		for tp, end := range endOffsets(d.Platform, admin, topic, n, n+added) {
			if end != 0 {
				t.Errorf("%s[%d] has %d records, want none", tp.Topic, tp.Partition, end)
			}
		}
	}
	d.Command("status", "--deep").Want(t, 0, "the others are ignored", "platform update")
	d.Command("platform", "update").Want(t, 0, "nothing to do")

	file, err := os.ReadFile(d.File)
	d.Require(err)
	d.WriteFile(strings.ReplaceAll(string(file),
		fmt.Sprint("partitions: ", programtest.Partitions), fmt.Sprint("partitions: ", programtest.Partitions+added)))
	d.ledger.during(p, d.Repartition)
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	if r := d.Command("status"); strings.Contains(r.Stdout, "character.process") {
		t.Errorf("status still warns after a repartitioning:\n%s", r.Stdout)
	}
	p.Stop()
}

// Without a topic that the others depend on, only a recovery leads back to a green status.
func TestDrillLogTopicDeleted(t *testing.T) {
	programtest.LongDrill(t)
	for _, kind := range []topology.Kind{
		topology.KindProcess, topology.KindState, topology.KindJournal, topology.KindCut, topology.KindPlatform,
	} {
		t.Run(string(kind), func(t *testing.T) {
			t.Parallel()
			d, p := newDrill(t, "")
			topic, _ := topicOf(d.Platform, kind)
			d.ledger.during(p, func() {
				d.Require(d.KafkaAdmin().DeleteTopics(t.Context(), []string{topic}))
				d.WantRed("recover")
				p.Kill()
			})
			d.Command("platform", "update").Want(t, exitRefused, topic, "log", "recover")
			d.RunRecover("--yes")
			checkRecovered(d.Platform, d.ledger)
		})
	}
}

// An empty topic with the right name and settings does not pass for the deleted one.
func TestDrillLogTopicRecreated(t *testing.T) {
	programtest.LongDrill(t)
	for _, kind := range []topology.Kind{
		topology.KindProcess, topology.KindState, topology.KindJournal, topology.KindStorage, topology.KindCut,
	} {
		t.Run(string(kind), func(t *testing.T) {
			t.Parallel()
			d, p := newDrill(t, "")
			admin := d.KafkaAdmin()
			topic, n := topicOf(d.Platform, kind)
			configs, err := admin.TopicConfigs(t.Context(), []string{topic})
			d.Require(err)
			d.ledger.during(p, func() {
				d.Require(admin.DeleteTopics(t.Context(), []string{topic}))
				_, err := admin.EnsureTopics(t.Context(), []kafka.TopicSpec{
					{Name: topic, Partitions: n, Replication: 1, Config: configs[topic]},
				})
				d.Require(err)
				d.WantRed(topic + " was deleted and created again")
			})
			if code := p.Exit(); code != exitRefused {
				t.Errorf("the process has exit code %d, want %d", code, exitRefused)
			}
			d.RefusedStart(exitRefused, topic, "recover")
			d.Command("platform", "update").Want(t, exitRefused, topic, "log", "recover")
			d.RunRecover("--yes")
			checkRecovered(d.Platform, d.ledger)
		})
	}
}

// Records that are still needed are deleted, by hand or by a retention limit that was set by hand.
func TestDrillRecordsDeleted(t *testing.T) {
	programtest.LongDrill(t)
	for _, kind := range []topology.Kind{topology.KindState, topology.KindStorage, topology.KindCut} {
		t.Run(string(kind), func(t *testing.T) {
			t.Parallel()
			d, p := newDrill(t, "")
			d.crashWithDatabaseBehind(p)
			admin := d.KafkaAdmin()
			topic, n := topicOf(d.Platform, kind)
			d.Require(admin.DeleteRecordsBefore(t.Context(), endOffsets(d.Platform, admin, topic, 0, n)))
			p = d.Launch()
			d.AwaitRed(`run "log recover"`)
			p.Kill()
			d.RunRecover("--yes")
			checkRecovered(d.Platform, d.ledger)
		})
	}
}

// crashWithDatabaseBehind kills p under load, when only the log has the latest trades. It calls the given functions first.
func (d *drill) crashWithDatabaseBehind(p *programtest.Process, beforeKill ...func()) {
	d.T.Helper()
	d.ledger.during(p, func() {
		d.Command("platform", "pause", "--target", "main", "--reason", "drill").Want(d.T, 0)
		testkit.Eventually(d.T, "the storage worker has left", func() error { return checkIdle(d.Platform, d.Names().TargetGroup("main")) })
		d.ledger.awaitTrades(200)
		for _, f := range beforeKill {
			f()
		}
		p.Kill()
	})
	d.Command("platform", "resume", "--target", "main", "--reason", "drill").Want(d.T, 0)
}

// checkIdle returns an error if one of the consumer groups has members.
func checkIdle(s *programtest.Platform, groups ...string) error {
	admin, err := kafka.NewAdmin(s.KafkaConfig())
	if err != nil {
		return err
	}
	defer admin.Close()
	infos, err := admin.DescribeGroups(s.T.Context(), groups)
	for group, info := range infos {
		if len(info.Members) > 0 {
			return fmt.Errorf("group %s has %d members", group, len(info.Members))
		}
	}
	return err
}

// Nothing is skipped or repeated if consumer groups lose their offsets. Brokers allow that only for a
// group without members.
func TestDrillGroupsChanged(t *testing.T) {
	programtest.LongDrill(t)
	for _, mistake := range []string{"deleted", "reset to earliest", "reset to latest"} {
		t.Run(mistake, func(t *testing.T) {
			t.Parallel()
			d, p := newDrill(t, "")
			d.crashWithDatabaseBehind(p)
			admin := d.KafkaAdmin()
			groups, err := admin.Groups(t.Context(), d.Names().Prefix())
			d.Require(err)
			testkit.Eventually(t, "the sessions have expired", func() error { return checkIdle(d.Platform, groups...) })
			if mistake == "deleted" {
				d.Require(admin.DeleteGroups(t.Context(), groups))
			} else {
				resetOffsets(d.Platform, admin, groups, mistake == "reset to latest")
			}
			p = d.Start()
			d.ledger.trade(p)
			d.ledger.check(d.Platform, p)
			p.Stop()
		})
	}
}

// resetOffsets sets the offsets of groups in all topics to 0 or to the end, as kafka-consumer-groups does.
func resetOffsets(s *programtest.Platform, admin *kafka.Admin, groups []string, latest bool) {
	s.T.Helper()
	request, client := kmsg.NewPtrOffsetCommitRequest(), kafkaClient(s)
	for topic, n := range s.Topics() {
		own := kmsg.OffsetCommitRequestTopic{Topic: topic}
		for tp, end := range endOffsets(s, admin, topic, 0, n) {
			if !latest {
				end = 0
			}
			own.Partitions = append(own.Partitions, kmsg.OffsetCommitRequestTopicPartition{
				Partition: tp.Partition, Offset: end, LeaderEpoch: -1,
			})
		}
		request.Topics = append(request.Topics, own)
	}
	for _, request.Group = range groups {
		response, err := request.RequestWith(s.T.Context(), client)
		s.Require(err)
		s.Require(kerr.ErrorForCode(response.Topics[0].Partitions[0].ErrorCode))
	}
}

// "platform update" repairs these mistakes while the platform runs, unless the broker has already
// deleted records; TestDrillStateTopicCompacted covers that case.
func TestDrillUpdateRepairsTopics(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrillWithBroker(t, "", map[string]string{"log.cleaner.backoff.ms": "3600000"})
	admin, names := d.KafkaAdmin(), d.Names()
	for _, c := range []struct {
		topic string
		// settings are set on the topic. If there are none, it is deleted.
		settings map[string]string
	}{
		{names.StorageTopic("character"), map[string]string{"retention.ms": "3600000"}},
		{names.JournalTopic(), map[string]string{"retention.bytes": "1000000000"}},
		{names.StateTopic("character"), map[string]string{"cleanup.policy": "compact"}},
		{names.ResponseTopic(), nil},
		{names.DeadLetterTopic("character"), nil},
		{names.ConfigTopic(), nil},
	} {
		d.ledger.during(p, func() {
			testkit.Eventually(t, "status reports the change of "+c.topic, func() error { // repeat it if maintenance reverts it first
				if c.settings == nil {
					d.Require(admin.DeleteTopics(t.Context(), []string{c.topic}))
				} else {
					d.Require(admin.AlterTopics(t.Context(), map[string]map[string]string{c.topic: c.settings}))
				}
				if r := d.Command("status"); r.Code == 0 || !strings.Contains(r.Stdout, "topic "+c.topic) ||
					!strings.Contains(r.Stdout, "platform update") {
					return fmt.Errorf("exit code %d: %s%s", r.Code, r.Stdout, r.Stderr)
				}
				return nil
			})
			d.Command("platform", "update").Want(t, 0)
			if r := d.Command("status"); strings.Contains(r.Stdout, "topic "+c.topic) {
				t.Errorf("status still reports the topic:\n%s", r.Stdout)
			}
		})
	}
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	p.Stop()
}

// Compaction can delete the checkpoint that decides who owns a partition. The next takeover must therefore
// fail, even if the setting has been repaired by then.
func TestDrillStateTopicCompacted(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrillWithBroker(t, "", map[string]string{"log.cleaner.backoff.ms": "10"})
	topic := d.Names().StateTopic("character")
	d.crashWithDatabaseBehind(p, func() {
		// The cleaner spares the last batch, so it can leave a gap only if there are several before it.
		testkit.Eventually(t, "a partition has several checkpoints", func() error { return checkCheckpoints(d.Platform, topic, 5) })
	})
	d.Require(d.KafkaAdmin().AlterTopics(t.Context(), map[string]map[string]string{topic: {"cleanup.policy": "compact"}}))
	d.WantRed("topic " + topic)
	testkit.Eventually(t, "the cleaner has deleted a state record", func() error { return checkCompacted(d.Platform, topic) })
	d.Require(d.KafkaAdmin().AlterTopics(t.Context(), map[string]map[string]string{topic: {"cleanup.policy": "delete"}}))
	p = d.Launch()
	d.AwaitRed("is missing state records")
	p.Kill()
	d.RunRecover("--yes")
	checkRecovered(d.Platform, d.ledger)
}

// checkCheckpoints returns an error unless the first partition of a state topic has at least n checkpoints.
func checkCheckpoints(s *programtest.Platform, topic string, n int) error {
	reader, err := kafka.NewReader(s.KafkaConfig())
	if err != nil {
		return err
	}
	defer reader.Close()
	found := 0
	_, err = reader.ReadTo(s.T.Context(), logrecord.Partitions(topic, 1)[0], kafka.OffsetBeginning, func(r logrecord.Record) error {
		if string(r.Key) == engine.CheckpointKey {
			found++
		}
		return nil
	})
	if err == nil && found < n {
		return fmt.Errorf("%s has %d checkpoints", topic, found)
	}
	return err
}

// checkCompacted returns an error unless a partition of the topic has a gap between its records.
func checkCompacted(s *programtest.Platform, topic string) error {
	reader, err := kafka.NewReader(s.KafkaConfig())
	if err != nil {
		return err
	}
	defer reader.Close()
	for _, tp := range logrecord.Partitions(topic, int32(s.Topics()[topic])) {
		last, gap := int64(-1), false
		if _, err := reader.ReadTo(s.T.Context(), tp, kafka.OffsetBeginning, func(r logrecord.Record) error {
			gap = gap || last >= 0 && r.Offset > last+1
			last = r.Offset
			return nil
		}); err != nil || gap {
			return err
		}
	}
	return fmt.Errorf("%s has no gap", topic)
}

// truncate empties tables of the database.
func truncate(s *programtest.Platform, tables string) {
	s.T.Helper()
	rows, done, err := s.Query("TRUNCATE " + tables)
	defer done()
	s.Require(err)
	rows.Close()
	s.Require(rows.Err())
}

// A database that forgets its position finds it again, as long as the log is complete.
func TestDrillPositionTruncated(t *testing.T) {
	programtest.LongDrill(t)
	for _, tables := range []string{"rkcy_position", "rkcy_applied_offset", "rkcy_position, rkcy_applied_offset"} {
		t.Run(tables, func(t *testing.T) {
			t.Parallel()
			d, p := newDrill(t, "")
			d.ledger.during(p, func() {
				truncate(d.Platform, tables)
				d.ledger.awaitTrades(200)
				p.Kill()
			})
			p = d.Start()
			d.ledger.retryFirst(p)
			d.ledger.trade(p)
			d.ledger.check(d.Platform, p)
			p.Stop()
		})
	}
}

// Deleting the position is no way around the refusal to use a database with another log.
func TestDrillPositionTruncatedAfterKafkaWiped(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	d.ledger.during(p, p.Kill)
	d.broker.Close()
	d.startBroker("")
	d.Command("platform", "update").Want(t, 0)
	truncate(d.Platform, "rkcy_position")

	p = d.Launch()
	d.AwaitRed("data_loss").Want(t, 1, `run "log recover"`)
	p.Kill()
	d.RunRecover("--yes")
	checkRecovered(d.Platform, d.ledger)
}
