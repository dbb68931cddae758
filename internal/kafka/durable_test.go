package kafka_test

import (
	"context"
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/kafka/journal"
	"github.com/rocketcycle/rocketcycle/internal/testkit/apachekafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
)

// unsafeAcks returns producer settings with which the leader acknowledges a record before it is
// replicated. A platform file cannot set them.
func unsafeAcks() map[string]string {
	return map[string]string{"acks": "1", "enable.idempotence": "false"}
}

// Producers request acks=all. The test inspects the produce requests at the broker.
func TestEmbeddedProducerRequestsAllAcks(t *testing.T) {
	for name, c := range map[string]struct {
		extra map[string]string
		want  []int16
	}{
		"default": {nil, []int16{-1}},
		"acks=1":  {unsafeAcks(), []int16{1}},
	} {
		t.Run(name, func(t *testing.T) {
			cluster := kafkatest.Cluster(t, kfake.NumBrokers(1), kfake.SeedTopics(1, "t"))
			var mu sync.Mutex
			asked := map[int16]bool{}
			cluster.ControlKey(int16(kmsg.Produce), func(r kmsg.Request) (kmsg.Response, error, bool) {
				mu.Lock()
				defer mu.Unlock()
				cluster.KeepControl()
				asked[r.(*kmsg.ProduceRequest).Acks] = true
				return nil, nil, false
			})
			cfg := kafka.Config{Bootstrap: cluster.ListenAddrs()[0], Extra: c.extra}
			p := must[*kafka.Producer](t)(kafka.NewProducer(cfg))
			defer p.Close()
			noError(t, p.Send(within(t, time.Minute), "t", 0, nil, []byte("v")))
			mu.Lock()
			defer mu.Unlock()
			if got := slices.Collect(maps.Keys(asked)); !slices.Equal(got, c.want) {
				t.Errorf("acknowledged by %v, want %v (-1 is all)", got, c.want)
			}
		})
	}
}

// With one of two replicas down, the remaining one must not acknowledge any record.
func TestOneReplicaOfTwoAcknowledgesNothing(t *testing.T) {
	if os.Getenv(kafkatest.EnvKafka) == "" || testing.Short() {
		t.Skip("the embedded broker has no replicas; \"make test-all SLICE=kafka-core\" runs this test on Apache Kafka")
	}
	k := must[*apachekafka.Cluster](t)(apachekafka.Start(within(t, 2*time.Minute), apachekafka.Config{Brokers: 2, HeapMB: 256}))
	defer func() { noError(t, k.Close()) }()
	cfg := kafka.Config{Bootstrap: k.Bootstrap()}
	const topic, partitions = "t", 4
	admin := must[*kafka.Admin](t)(kafka.NewAdmin(cfg))
	defer admin.Close()
	must[[]string](t)(admin.EnsureTopics(within(t, time.Minute), []kafka.TopicSpec{{
		Name: topic, Partitions: partitions, Replication: 2, Config: map[string]string{"min.insync.replicas": "2"},
	}}))
	p := must[*kafka.Producer](t)(kafka.NewProducer(cfg))
	defer p.Close()
	loose := cfg
	loose.Extra = unsafeAcks()
	off := must[*kafka.Producer](t)(kafka.NewProducer(loose))
	defer off.Close()
	journal := must[*journal.Journal](t)(journal.Acquire(within(t, time.Minute), cfg, p, logrecord.TopicPartition{Topic: topic}))
	// acknowledged returns the number of partitions that acknowledge a record.
	acknowledged := func(p *kafka.Producer, timeout time.Duration) (n int64) {
		var g sync.WaitGroup
		var ok atomic.Int64
		for partition := range int32(partitions) {
			g.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), timeout)
				defer cancel()
				if p.Send(ctx, topic, partition, nil, []byte("v")) == nil {
					ok.Add(1)
				}
			})
		}
		g.Wait()
		return ok.Load()
	}
	commit := func(timeout time.Duration) error {
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()
		_, err := journal.Append(ctx, []byte("v"))
		return err
	}
	if a, b := acknowledged(p, time.Minute), acknowledged(off, time.Minute); a != partitions || b != partitions {
		t.Fatalf("%d and %d partitions of %d work", a, b, partitions)
	}
	noError(t, commit(time.Minute))
	noError(t, k.KillBroker(1))
	if n := acknowledged(p, 5*time.Second); n != 0 {
		t.Errorf("one replica of two acknowledged in %d partitions", n)
	}
	if err := commit(5 * time.Second); err == nil {
		t.Error("a journal was written with one replica of two")
	}
	if n := acknowledged(off, 30*time.Second); n == 0 {
		t.Error("with acks=1, the remaining replica should have acknowledged")
	}
	noError(t, k.KillBroker(0)) // a clean shutdown would wait for the dead broker
}
