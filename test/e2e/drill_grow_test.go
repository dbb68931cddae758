package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/apachekafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
)

// newKafkaDrill returns a drill on its own Apache Kafka cluster, before the platform has been published.
func newKafkaDrill(t *testing.T, cfg apachekafka.Config) (*drill, *apachekafka.Cluster) {
	t.Helper()
	longDrill(t)
	childproc.Need(t, "java")
	childproc.Need(t, "mvn")
	cfg.HeapMB = 320
	cluster, err := apachekafka.Start(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cluster.Close() })
	d := &drill{system: newSystem(t)}
	d.kafka = cluster.Bootstrap()
	d.oncall = nil // the replacement of a broker is too short for an alert
	return d, cluster
}

// wantSetting requires that the journal has a setting.
func (s *system) wantSetting(name, want string) {
	s.t.Helper()
	topic := s.names().JournalTopic()
	configs, err := s.kafkaAdmin().TopicConfigs(s.t.Context(), []string{topic})
	if got := configs[topic][name]; err != nil || got != want {
		s.t.Fatalf("the journal has %s=%s, want %s (%v)", name, got, want, err)
	}
}

// awaitStatusWithout waits until the status has none of the given problems.
func (s *system) awaitStatusWithout(reasons ...string) {
	s.t.Helper()
	testkit.Eventually(s.t, fmt.Sprint("status lacks ", reasons), func() error {
		r := s.command("status", "--deep")
		for _, reason := range reasons {
			if r.code != 0 || strings.Contains(r.stdout, reason) {
				return fmt.Errorf("exit code %d: %s%s", r.code, r.stdout, r.stderr)
			}
		}
		return nil
	})
}

// killBroker kills a broker, and waits until the others have noticed.
func (s *system) killBroker(cluster *apachekafka.Cluster, i int) {
	s.t.Helper()
	s.require(cluster.KillBroker(i))
	admin := s.kafkaAdmin()
	testkit.Eventually(s.t, "the broker is fenced", func() error {
		if layout, err := admin.Layout(s.t.Context()); err != nil || len(layout.Running) != 2 {
			return fmt.Errorf("the brokers are %v (%w)", layout.Running, err)
		}
		return nil
	})
}

// longestPause returns the longest time between two acknowledgements of one pair's trades since the given time.
func (l *ledger) longestPause(since time.Time) (longest time.Duration) {
	for _, p := range l.pairs {
		for i := 1; i < len(p.times); i++ {
			if p.times[i-1].After(since) {
				longest = max(longest, p.times[i].Sub(p.times[i-1]))
			}
		}
	}
	return longest
}

// A platform grows from one broker to three under load, as the deployment guide describes, and then outlives the first.
func TestDrillGrowToThreeBrokers(t *testing.T) {
	d, cluster := newKafkaDrill(t, apachekafka.Config{Growable: true})
	p := d.begin()
	d.wantSetting(kafka.SettingFlushMessages, "1")
	d.wantSetting("index.interval.bytes", "1048576")
	d.ledger.during(p, p.kill) // the takeover reads the journal through its sparse index
	p = d.start()
	d.ledger.trade(p)
	d.ledger.check(d.system, p)
	d.command("status", "--deep").want(t, 0, "one_broker")
	if m, err := d.kafkaAdmin().Machines(t.Context()); err != nil || len(m.Disks) != 1 || m.Disks[0].FreeBytes <= 0 || m.Controllers != 1 {
		t.Errorf("got the machines %+v (%v), want one disk and one controller", m, err)
	}

	began := time.Now()
	raise := []string{"platform", "update", "--set", "replication_factor=3"}
	d.ledger.during(p, func() {
		d.command(raise...).want(t, exitRefused, "running brokers is 1")
		d.require(cluster.AddBroker(t.Context()))
		d.require(cluster.AddBroker(t.Context()))
		d.command("status").want(t, 0, "all topics of the platform, "+kafka.OffsetsTopic, "set replication_factor to 3")
		d.command(raise...).want(t, 0, "add replicas", kafka.OffsetsTopic)
		d.awaitStatusWithout("no_redundancy", "not_durable", "replicas_behind", "one_broker")
		d.ledger.awaitTrades(200)
	})
	t.Logf("measured: the growth took %v, and its slowest trade %v", time.Since(began), d.ledger.longestPause(began))
	d.wantSetting(kafka.SettingMinInsync, "2")
	d.wantSetting(kafka.SettingFlushMessages, "9223372036854775807")

	p.stop()
	d.kafka = cluster.Bootstrap()
	p = d.start()
	d.ledger.during(p, func() {
		d.killBroker(cluster, 0)
		d.ledger.awaitTrades(200)
	})
	d.ledger.trade(p)
	d.ledger.check(d.system, p)
	p.stop()
}

// With one of three brokers down, releases and recoveries work, and keep three replicas.
func TestDrillOperateWithBrokerDown(t *testing.T) {
	d, cluster := newKafkaDrill(t, apachekafka.Config{Brokers: 3})
	d.killBroker(cluster, 2)
	wantThreeReplicas := func() {
		t.Helper()
		d.command("platform", "show").want(t, 0, "replicas 3")
		layout, err := d.kafkaAdmin().Layout(t.Context())
		if total, _ := layout.Replicas(d.names().JournalTopic()); err != nil || total != 3 {
			t.Fatalf("the journal has %d replicas, want 3 (%v)", total, err)
		}
	}
	p := d.begin()
	wantThreeReplicas()
	d.command("platform", "update", "--set", "idempotency_window=2d").want(t, 0, "version 2")
	d.command("status", "--deep").want(t, 0, "replicas_behind", "start the brokers [3]")
	p.stop()
	d.runRecover("--yes", "--until", "now")
	wantThreeReplicas()
	d.checkRecovered(d.ledger)
}

// Kafka's sample configurations give the offsets of consumer groups a single replica.
func TestDrillOffsetsTopicHasOneReplica(t *testing.T) {
	d, cluster := newKafkaDrill(t, apachekafka.Config{Brokers: 3, Properties: map[string]string{
		"offsets.topic.num.partitions": "1", "offsets.topic.replication.factor": "1",
	}})
	layout, err := d.kafkaAdmin().Layout(t.Context())
	d.require(err)
	single := layout.Topics[kafka.OffsetsTopic][0].Replicas
	p := d.begin()
	d.command("status").want(t, 0, "min.insync.replicas: "+kafka.OffsetsTopic)
	d.command("platform", "update").want(t, 0, "leaves them alone", `{"topic":"`+kafka.OffsetsTopic)
	p.stop()
	d.killBroker(cluster, int(single[0])-1)
	d.wantRed(fmt.Sprintf("%s have no leader; start the brokers %v", kafka.OffsetsTopic, single))
}
