package e2e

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
)

// kafkaAdmin returns an operator's connection to the broker.
func (s *system) kafkaAdmin() *kafka.Admin {
	s.t.Helper()
	admin, err := kafka.NewAdmin(s.stream())
	s.require(err)
	s.t.Cleanup(admin.Close)
	return admin
}

// kafkaClient returns a client for the requests that the platform never sends.
func (s *system) kafkaClient() *kgo.Client {
	s.t.Helper()
	client, err := kgo.NewClient(kgo.SeedBrokers(s.kafka), kgo.MaxVersions(kversion.V3_0_0())) // later versions need topic IDs
	s.require(err)
	s.t.Cleanup(client.Close)
	return client
}

// require ends the test if err is not nil.
func (s *system) require(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// awaitRed waits until status fails and names the remedy.
func (s *system) awaitRed(remedy string) (r result) {
	s.t.Helper()
	testkit.Eventually(s.t, "status names "+remedy, func() error {
		if r = s.command("status"); r.code == 0 || !strings.Contains(r.stdout+r.stderr, remedy) {
			return fmt.Errorf("exit code %d: %s%s", r.code, r.stdout, r.stderr)
		}
		return nil
	})
	return r
}

// topicOf returns the name of a topic of the characters, or of the platform if they have none of that
// kind, and its number of partitions.
func (s *system) topicOf(kind topology.Kind) (string, int) {
	s.t.Helper()
	topics := s.topics()
	topic := s.names().Of("character", kind, topology.FirstGeneration)
	if topics[topic] == 0 {
		topic = s.names().Of(topology.ReservedConcern, kind, topology.FirstGeneration)
	}
	return topic, topics[topic]
}

// endOffsets returns the end offsets of the partitions of a topic in [from, to).
func (s *system) endOffsets(admin *kafka.Admin, topic string, from, to int) map[logrecord.TopicPartition]int64 {
	s.t.Helper()
	var tps []logrecord.TopicPartition
	for i := from; i < to; i++ {
		tps = append(tps, logrecord.TopicPartition{Topic: topic, Partition: int32(i)})
	}
	ends, err := admin.EndOffsets(s.t.Context(), tps)
	s.require(err)
	return ends
}

// Where DeleteRecords is denied, trades and takeovers continue, and status fails until it is allowed.
func TestDrillDeleteRecordsDenied(t *testing.T) {
	longDrill(t)
	for _, c := range []struct {
		denial *kerr.Error
		remedy string
	}{{kerr.TopicAuthorizationFailed, `"platform acls"`}, {kerr.PolicyViolation, "to allow it"}} {
		t.Run(c.denial.Message, func(t *testing.T) {
			t.Parallel()
			d, p := newDrill(t, "")
			allow := d.broker.Deny(kmsg.DeleteRecords, c.denial)
			p.stop()
			p = d.start()
			d.ledger.during(p, func() { d.awaitRed(c.remedy).want(t, 1, "delete_denied", "there is 1 problem") })
			d.command("status", "--deep").want(t, 1, "delete_denied", c.remedy)
			d.ledger.trade(p)
			allow()
			d.ledger.check(d.system, p)
			if n := strings.Count(p.log(), "deny DeleteRecords"); n != 1 {
				t.Errorf("the log has the denial %d times, want once", n)
			}
			p.stop()
		})
	}
}

// Partitions that are added by hand stay empty, and do not keep "platform update" from adding real ones.
func TestDrillPartitionsAdded(t *testing.T) {
	longDrill(t)
	const added = 2
	d, first := newDrill(t, "", allActive)
	admin, before := d.kafkaAdmin(), d.topics()
	var p *process
	d.ledger.during(first, func() {
		request := kmsg.NewPtrCreatePartitionsRequest()
		for topic, n := range before {
			request.Topics = append(request.Topics, kmsg.CreatePartitionsRequestTopic{Topic: topic, Count: int32(n + added)})
		}
		_, err := request.RequestWith(t.Context(), d.kafkaClient())
		d.require(err)
		p = d.start() // a rebalance assigns the new partitions, to two storage workers among others
		d.ledger.awaitTrades(200)
		first.kill()
	})
	d.ledger.trade(p)
	d.ledger.check(d.system, p)
	status := d.command("status")
	for topic, n := range before {
		if topic != d.names().JournalTopic() { // an earlier version can leave that topic with more partitions, too
			status.want(t, 0, fmt.Sprintf("info: topic %s has %d partitions, but %d are published", topic, n+added, n))
		}
		for tp, end := range d.endOffsets(admin, topic, n, n+added) {
			if end != 0 {
				t.Errorf("%s[%d] has %d records, want none", tp.Topic, tp.Partition, end)
			}
		}
	}
	d.command("status", "--deep").want(t, 0, "the others are ignored", "platform update")
	d.command("platform", "update").want(t, 0, "nothing to do")

	file, err := os.ReadFile(d.file)
	d.require(err)
	d.write(strings.ReplaceAll(string(file), fmt.Sprint("partitions: ", partitions), fmt.Sprint("partitions: ", partitions+added)))
	d.ledger.during(p, d.repartition)
	d.ledger.trade(p)
	d.ledger.check(d.system, p)
	if r := d.command("status"); strings.Contains(r.stdout, "character.process") {
		t.Errorf("status still warns after a repartitioning:\n%s", r.stdout)
	}
	p.stop()
}

// Without a topic that the others depend on, only a recovery leads back to a green status.
func TestDrillLogTopicDeleted(t *testing.T) {
	longDrill(t)
	for _, kind := range []topology.Kind{
		topology.KindProcess, topology.KindState, topology.KindJournal, topology.KindCut, topology.KindPlatform,
	} {
		t.Run(string(kind), func(t *testing.T) {
			t.Parallel()
			d, p := newDrill(t, "")
			topic, _ := d.topicOf(kind)
			d.ledger.during(p, func() {
				d.require(d.kafkaAdmin().DeleteTopics(t.Context(), []string{topic}))
				d.wantRed("recover")
				p.kill()
			})
			d.command("platform", "update").want(t, exitRefused, topic, "log", "recover")
			d.runRecover("--yes")
			d.checkRecovered(d.ledger)
		})
	}
}

// An empty topic with the right name and settings does not pass for the deleted one.
func TestDrillLogTopicRecreated(t *testing.T) {
	longDrill(t)
	for _, kind := range []topology.Kind{
		topology.KindProcess, topology.KindState, topology.KindJournal, topology.KindStorage, topology.KindCut,
	} {
		t.Run(string(kind), func(t *testing.T) {
			t.Parallel()
			d, p := newDrill(t, "")
			admin := d.kafkaAdmin()
			topic, n := d.topicOf(kind)
			configs, err := admin.TopicConfigs(t.Context(), []string{topic})
			d.require(err)
			d.ledger.during(p, func() {
				d.require(admin.DeleteTopics(t.Context(), []string{topic}))
				_, err := admin.EnsureTopics(t.Context(), []kafka.TopicSpec{
					{Name: topic, Partitions: n, Replication: 1, Config: configs[topic]},
				})
				d.require(err)
				d.wantRed(topic + " was deleted and created again")
			})
			if code := p.exit(); code != exitRefused {
				t.Errorf("the process has exit code %d, want %d", code, exitRefused)
			}
			d.refusedStart(exitRefused, topic, "recover")
			d.command("platform", "update").want(t, exitRefused, topic, "log", "recover")
			d.runRecover("--yes")
			d.checkRecovered(d.ledger)
		})
	}
}

// Records that are still needed are deleted, by hand or by a retention limit that was set by hand.
func TestDrillRecordsDeleted(t *testing.T) {
	longDrill(t)
	for _, kind := range []topology.Kind{topology.KindState, topology.KindStorage, topology.KindCut} {
		t.Run(string(kind), func(t *testing.T) {
			t.Parallel()
			d, p := newDrill(t, "")
			d.crashWithDatabaseBehind(p)
			admin := d.kafkaAdmin()
			topic, n := d.topicOf(kind)
			d.require(admin.DeleteRecordsBefore(t.Context(), d.endOffsets(admin, topic, 0, n)))
			p = d.launch()
			d.awaitRed(`run "log recover"`)
			p.kill()
			d.runRecover("--yes")
			d.checkRecovered(d.ledger)
		})
	}
}

// crashWithDatabaseBehind kills p under load, when only the log has the latest trades. It calls the given functions first.
func (d *drill) crashWithDatabaseBehind(p *process, beforeKill ...func()) {
	d.t.Helper()
	d.ledger.during(p, func() {
		d.command("platform", "pause", "--target", "main", "--reason", "drill").want(d.t, 0)
		testkit.Eventually(d.t, "the storage worker has left", func() error { return d.checkIdle(d.names().TargetGroup("main")) })
		d.ledger.awaitTrades(200)
		for _, f := range beforeKill {
			f()
		}
		p.kill()
	})
	d.command("platform", "resume", "--target", "main", "--reason", "drill").want(d.t, 0)
}

// checkIdle returns an error if one of the consumer groups has members.
func (s *system) checkIdle(groups ...string) error {
	admin, err := kafka.NewAdmin(s.stream())
	if err != nil {
		return err
	}
	defer admin.Close()
	infos, err := admin.DescribeGroups(s.t.Context(), groups)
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
	longDrill(t)
	for _, mistake := range []string{"deleted", "reset to earliest", "reset to latest"} {
		t.Run(mistake, func(t *testing.T) {
			t.Parallel()
			d, p := newDrill(t, "")
			d.crashWithDatabaseBehind(p)
			admin := d.kafkaAdmin()
			groups, err := admin.Groups(t.Context(), d.names().Prefix())
			d.require(err)
			testkit.Eventually(t, "the sessions have expired", func() error { return d.checkIdle(groups...) })
			if mistake == "deleted" {
				d.require(admin.DeleteGroups(t.Context(), groups))
			} else {
				d.resetOffsets(admin, groups, mistake == "reset to latest")
			}
			p = d.start()
			d.ledger.trade(p)
			d.ledger.check(d.system, p)
			p.stop()
		})
	}
}

// resetOffsets sets the offsets of groups in all topics to 0 or to the end, as kafka-consumer-groups does.
func (s *system) resetOffsets(admin *kafka.Admin, groups []string, latest bool) {
	s.t.Helper()
	request, client := kmsg.NewPtrOffsetCommitRequest(), s.kafkaClient()
	for topic, n := range s.topics() {
		own := kmsg.OffsetCommitRequestTopic{Topic: topic}
		for tp, end := range s.endOffsets(admin, topic, 0, n) {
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
		response, err := request.RequestWith(s.t.Context(), client)
		s.require(err)
		s.require(kerr.ErrorForCode(response.Topics[0].Partitions[0].ErrorCode))
	}
}

// "platform update" repairs these mistakes while the platform runs, unless the broker has already
// deleted records; TestDrillStateTopicCompacted covers that case.
func TestDrillUpdateRepairsTopics(t *testing.T) {
	longDrill(t)
	d, p := newDrillWithBroker(t, "", map[string]string{"log.cleaner.backoff.ms": "3600000"})
	admin, names := d.kafkaAdmin(), d.names()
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
					d.require(admin.DeleteTopics(t.Context(), []string{c.topic}))
				} else {
					d.require(admin.AlterTopics(t.Context(), map[string]map[string]string{c.topic: c.settings}))
				}
				if r := d.command("status"); r.code == 0 || !strings.Contains(r.stdout, "topic "+c.topic) ||
					!strings.Contains(r.stdout, "platform update") {
					return fmt.Errorf("exit code %d: %s%s", r.code, r.stdout, r.stderr)
				}
				return nil
			})
			d.command("platform", "update").want(t, 0)
			if r := d.command("status"); strings.Contains(r.stdout, "topic "+c.topic) {
				t.Errorf("status still reports the topic:\n%s", r.stdout)
			}
		})
	}
	d.ledger.trade(p)
	d.ledger.check(d.system, p)
	p.stop()
}

// Compaction can delete the checkpoint that decides who owns a partition. The next takeover must therefore
// fail, even if the setting has been repaired by then.
func TestDrillStateTopicCompacted(t *testing.T) {
	longDrill(t)
	d, p := newDrillWithBroker(t, "", map[string]string{"log.cleaner.backoff.ms": "10"})
	topic := d.names().StateTopic("character")
	d.crashWithDatabaseBehind(p, func() {
		// The cleaner spares the last batch, so it can leave a gap only if there are several before it.
		testkit.Eventually(t, "a partition has several checkpoints", func() error { return d.checkCheckpoints(topic, 5) })
	})
	d.require(d.kafkaAdmin().AlterTopics(t.Context(), map[string]map[string]string{topic: {"cleanup.policy": "compact"}}))
	d.wantRed("topic " + topic)
	testkit.Eventually(t, "the cleaner has deleted a state record", func() error { return d.checkCompacted(topic) })
	d.require(d.kafkaAdmin().AlterTopics(t.Context(), map[string]map[string]string{topic: {"cleanup.policy": "delete"}}))
	p = d.launch()
	d.awaitRed("is missing state records")
	p.kill()
	d.runRecover("--yes")
	d.checkRecovered(d.ledger)
}

// checkCheckpoints returns an error unless the first partition of a state topic has at least n checkpoints.
func (s *system) checkCheckpoints(topic string, n int) error {
	reader, err := kafka.NewReader(s.stream())
	if err != nil {
		return err
	}
	defer reader.Close()
	found := 0
	_, err = reader.ReadTo(s.t.Context(), logrecord.Partitions(topic, 1)[0], kafka.OffsetBeginning, func(r logrecord.Record) error {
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
func (s *system) checkCompacted(topic string) error {
	reader, err := kafka.NewReader(s.stream())
	if err != nil {
		return err
	}
	defer reader.Close()
	for _, tp := range logrecord.Partitions(topic, int32(s.topics()[topic])) {
		last, gap := int64(-1), false
		if _, err := reader.ReadTo(s.t.Context(), tp, kafka.OffsetBeginning, func(r logrecord.Record) error {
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
func (s *system) truncate(tables string) {
	s.t.Helper()
	rows, done, err := s.query("TRUNCATE " + tables)
	defer done()
	s.require(err)
	rows.Close()
	s.require(rows.Err())
}

// A database that forgets its position finds it again, as long as the log is complete.
func TestDrillPositionTruncated(t *testing.T) {
	longDrill(t)
	for _, tables := range []string{"rkcy_position", "rkcy_applied_offset", "rkcy_position, rkcy_applied_offset"} {
		t.Run(tables, func(t *testing.T) {
			t.Parallel()
			d, p := newDrill(t, "")
			d.ledger.during(p, func() {
				d.truncate(tables)
				d.ledger.awaitTrades(200)
				p.kill()
			})
			p = d.start()
			d.ledger.retryFirst(p)
			d.ledger.trade(p)
			d.ledger.check(d.system, p)
			p.stop()
		})
	}
}

// Deleting the position is no way around the refusal to use a database with another log.
func TestDrillPositionTruncatedAfterKafkaWiped(t *testing.T) {
	longDrill(t)
	d, p := newDrill(t, "")
	d.ledger.during(p, p.kill)
	d.broker.Close()
	d.startBroker("")
	d.command("platform", "update").want(t, 0)
	d.truncate("rkcy_position")

	p = d.launch()
	d.awaitRed("data_loss").want(t, 1, `run "log recover"`)
	p.kill()
	d.runRecover("--yes")
	d.checkRecovered(d.ledger)
}
