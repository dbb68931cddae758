package faults

import (
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/tool/devbroker"
)

// Blocked data is delivered when the link heals, and not before.
func TestCutLinkDelaysDataUntilHealed(t *testing.T) {
	l, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() { _, _ = io.Copy(c, c); _ = c.Close() }()
		}
	}()
	p, err := newTCPProxy(l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer p.close()
	c, err := net.Dial("tcp", p.addr())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = c.Close() }()
	echo := func(send string, wait time.Duration) error {
		t.Helper()
		if _, err := c.Write([]byte(send)); err != nil {
			t.Fatal(err)
		}
		_ = c.SetReadDeadline(time.Now().Add(wait))
		_, err := io.ReadFull(c, make([]byte, 1))
		return err
	}
	if err := echo("a", patience); err != nil {
		t.Fatal(err)
	}
	for _, way := range [][2]bool{{true, false}, {false, true}, {true, true}} {
		p.link.cut(way[0], way[1])
		if echo("b", 50*time.Millisecond) == nil {
			t.Errorf("cut %v: a response arrived", way)
		}
		p.link.heal()
		_ = c.SetReadDeadline(time.Now().Add(patience))
		if _, err := io.ReadFull(c, make([]byte, 1)); err != nil {
			t.Errorf("cut %v, healed: %v", way, err)
		}
	}
	p.link.shut(true)
	_ = c.SetReadDeadline(time.Now().Add(patience))
	if _, err := c.Read(make([]byte, 1)); err == nil {
		t.Error("a connection stayed open after its link was shut")
	}
}

// proxied starts an embedded broker and a proxy in front of it, and creates a single-partition
// topic named "t".
func proxied(t *testing.T) (*kafkaProxy, kafka.Config) {
	t.Helper()
	b, err := devbroker.StartEmbedded(t.Context(), devbroker.EmbeddedConfig{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(b.Close)
	p, err := newKafkaProxy(b.Bootstrap())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.close)
	cfg := kafka.Config{Bootstrap: p.bootstrap()}
	admin, err := kafka.NewAdmin(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	if _, err := admin.EnsureTopics(t.Context(), []kafka.TopicSpec{{Name: "t", Partitions: 1, Replication: 1}}); err != nil {
		t.Fatal(err)
	}
	return p, cfg
}

// A client that bootstraps from the proxy never bypasses it, so the proxy's rule sees all of the
// client's requests.
func TestKafkaProxyKeepsClients(t *testing.T) {
	p, cfg := proxied(t)
	seen := make(chan kmsg.Key, 10_000)
	p.judge(func(r *request) verdict { seen <- r.key; return forward }, nil)
	producer, err := kafka.NewProducer(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	if err := producer.Send(t.Context(), "t", 0, nil, []byte("v")); err != nil {
		t.Fatal(err)
	}
	reader, err := kafka.NewReader(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	n := 0
	if _, err := reader.ReadTo(t.Context(), logrecord.TopicPartition{Topic: "t"}, kafka.OffsetBeginning,
		func(logrecord.Record) error { n++; return nil }); err != nil || n != 1 {
		t.Fatalf("%d records, %v", n, err)
	}
	found := map[kmsg.Key]bool{}
	for len(seen) > 0 {
		found[<-seen] = true
	}
	for _, k := range []kmsg.Key{kmsg.Metadata, kmsg.InitProducerID, kmsg.Produce, kmsg.Fetch} {
		if !found[k] {
			t.Errorf("no %s came through the proxy", k.Name())
		}
	}
}

// A dropped produce request can be delivered later.
func TestKafkaProxyDeliversLate(t *testing.T) {
	p, cfg := proxied(t)
	cfg.SendTimeout = time.Second
	lost := make(chan *request, 1)
	p.judge(func(r *request) verdict {
		if r.key != kmsg.Produce || !slices.Contains(r.topics, "t") {
			return forward
		}
		select {
		case lost <- r:
		default:
		}
		return lose
	}, nil)
	producer, err := kafka.NewProducer(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	for len(lost) == 0 { // on a slow machine, Send may time out before the record is sent
		if err := producer.Send(t.Context(), "t", 0, nil, []byte("v")); err == nil {
			t.Fatal("a record was acknowledged that no broker has")
		}
	}
	if code, err := deliver(<-lost); code != 0 || err != nil {
		t.Errorf("the late request: code %d, %v", code, err)
	}
	admin, err := kafka.NewAdmin(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	at := logrecord.TopicPartition{Topic: "t"}
	if ends, err := admin.EndOffsets(t.Context(), []logrecord.TopicPartition{at}); err != nil || ends[at] != 1 {
		t.Errorf("the topic ends at %d, %v", ends[at], err)
	}
}
