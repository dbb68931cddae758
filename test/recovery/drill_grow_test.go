package recovery

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/apachekafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// newKafkaDrill returns a drill on its own Apache Kafka cluster, before the platform has been published.
func newKafkaDrill(t *testing.T, cfg apachekafka.Config) (*drill, *apachekafka.Cluster) {
	t.Helper()
	programtest.LongDrill(t)
	childproc.Need(t, "java")
	childproc.Need(t, "mvn")
	cfg.HeapMB = 320
	cluster, err := apachekafka.Start(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cluster.Close() })
	d := &drill{Platform: programtest.NewPlatform(t)}
	d.Kafka = cluster.Bootstrap()
	d.Oncall = nil // the replacement of a broker is too short for an alert
	return d, cluster
}

// wantSetting requires that the journal has a setting.
func wantSetting(s *programtest.Platform, name, want string) {
	s.T.Helper()
	topic := s.Names().JournalTopic()
	configs, err := s.KafkaAdmin().TopicConfigs(s.T.Context(), []string{topic})
	if got := configs[topic][name]; err != nil || got != want {
		s.T.Fatalf("the journal has %s=%s, want %s (%v)", name, got, want, err)
	}
}

// awaitStatusWithout waits until the status has none of the given problems.
func awaitStatusWithout(s *programtest.Platform, reasons ...string) {
	s.T.Helper()
	testkit.Eventually(s.T, fmt.Sprint("status lacks ", reasons), func() error {
		r := s.Command("status", "--deep")
		for _, reason := range reasons {
			if r.Code != 0 || strings.Contains(r.Stdout, reason) {
				return fmt.Errorf("exit code %d: %s%s", r.Code, r.Stdout, r.Stderr)
			}
		}
		return nil
	})
}

// killBroker kills a broker, and waits until the others have noticed.
func killBroker(s *programtest.Platform, cluster *apachekafka.Cluster, i int) {
	s.T.Helper()
	s.Require(cluster.KillBroker(i))
	admin := s.KafkaAdmin()
	testkit.Eventually(s.T, "the broker is fenced", func() error {
		if layout, err := admin.Layout(s.T.Context()); err != nil || len(layout.Running) != 2 {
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
	wantSetting(d.Platform, kafka.SettingFlushMessages, "1")
	wantSetting(d.Platform, "index.interval.bytes", "1048576")
	d.ledger.during(p, p.Kill) // the takeover reads the journal through its sparse index
	p = d.Start()
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	d.Command("status", "--deep").Want(t, 0, "one_broker")
	if m, err := d.KafkaAdmin().Machines(t.Context()); err != nil || len(m.Disks) != 1 || m.Disks[0].FreeBytes <= 0 || m.Controllers != 1 {
		t.Errorf("got the machines %+v (%v), want one disk and one controller", m, err)
	}

	began := time.Now()
	raise := []string{"platform", "update", "--set", "replication_factor=3"}
	d.ledger.during(p, func() {
		d.Command(raise...).Want(t, exitRefused, "running brokers is 1")
		d.Require(cluster.AddBroker(t.Context()))
		d.Require(cluster.AddBroker(t.Context()))
		d.Command("status").Want(t, 0, "all topics of the platform, "+kafka.OffsetsTopic, "set replication_factor to 3")
		d.Command(raise...).Want(t, 0, "add replicas", kafka.OffsetsTopic)
		awaitStatusWithout(d.Platform, "no_redundancy", "not_durable", "replicas_behind", "one_broker")
		d.ledger.awaitTrades(200)
	})
	t.Logf("measured: the growth took %v, and its slowest trade %v", time.Since(began), d.ledger.longestPause(began))
	wantSetting(d.Platform, kafka.SettingMinInsync, "2")
	wantSetting(d.Platform, kafka.SettingFlushMessages, "9223372036854775807")

	p.Stop()
	d.Kafka = cluster.Bootstrap()
	p = d.Start()
	d.ledger.during(p, func() {
		killBroker(d.Platform, cluster, 0)
		d.ledger.awaitTrades(200)
	})
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	p.Stop()
}

// With one of three brokers down, releases and recoveries work, and keep three replicas.
func TestDrillOperateWithBrokerDown(t *testing.T) {
	d, cluster := newKafkaDrill(t, apachekafka.Config{Brokers: 3})
	killBroker(d.Platform, cluster, 2)
	wantThreeReplicas := func() {
		t.Helper()
		d.Command("platform", "show").Want(t, 0, "replicas 3")
		layout, err := d.KafkaAdmin().Layout(t.Context())
		if total, _ := layout.Replicas(d.Names().JournalTopic()); err != nil || total != 3 {
			t.Fatalf("the journal has %d replicas, want 3 (%v)", total, err)
		}
	}
	p := d.begin()
	wantThreeReplicas()
	d.Command("platform", "update", "--set", "idempotency_window=2d").Want(t, 0, "version 2")
	d.Command("status", "--deep").Want(t, 0, "replicas_behind", "start the brokers [3]")
	p.Stop()
	d.RunRecover("--yes", "--until", "now")
	wantThreeReplicas()
	checkRecovered(d.Platform, d.ledger)
}

// Kafka's sample configurations give the offsets of consumer groups a single replica.
func TestDrillOffsetsTopicHasOneReplica(t *testing.T) {
	d, cluster := newKafkaDrill(t, apachekafka.Config{Brokers: 3, Properties: map[string]string{
		"offsets.topic.num.partitions": "1", "offsets.topic.replication.factor": "1",
	}})
	layout, err := d.KafkaAdmin().Layout(t.Context())
	d.Require(err)
	single := layout.Topics[kafka.OffsetsTopic][0].Replicas
	p := d.begin()
	d.Command("status").Want(t, 0, "min.insync.replicas: "+kafka.OffsetsTopic)
	d.Command("platform", "update").Want(t, 0, "leaves them alone", `{"topic":"`+kafka.OffsetsTopic)
	p.Stop()
	killBroker(d.Platform, cluster, int(single[0])-1)
	d.WantRed(fmt.Sprintf("%s have no leader; start the brokers %v", kafka.OffsetsTopic, single))
}
