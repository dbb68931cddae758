package processor

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// A worker keeps its state for as long as Kafka needs by default to replace a broker that has crashed.
func TestCommitOutlastsLeaderElection(t *testing.T) {
	t.Parallel()
	const election = 13 * time.Second
	cluster := kafkatest.Cluster(t, kfake.NumBrokers(1), kfake.GroupMinSessionTimeout(time.Millisecond))
	r := newRigOn(t, kafka.Config{Bootstrap: cluster.ListenAddrs()[0]}, 1)
	p, stop := r.startConfig(r.config(0))
	defer stop()
	if _, err := txn.Do(t.Context(), r.client, listStep(txn.CommandCreate, "k")); err != nil {
		t.Fatal(err)
	}

	journal := r.partitionsOf("journal")[0].Topic
	elected := time.Now().Add(election)
	var refused atomic.Bool
	cluster.ControlKey(kmsg.Produce.Int16(), func(request kmsg.Request) (kmsg.Response, error, bool) {
		cluster.KeepControl()
		if request.(*kmsg.ProduceRequest).Topics[0].Topic != journal || time.Now().After(elected) {
			return nil, nil, false
		}
		refused.Store(true)
		partition := kmsg.NewProduceResponseTopicPartition()
		partition.ErrorCode = kerr.NotLeaderForPartition.Code
		response := request.ResponseKind().(*kmsg.ProduceResponse)
		response.Topics = []kmsg.ProduceResponseTopic{{Topic: journal, Partitions: []kmsg.ProduceResponseTopicPartition{partition}}}
		return response, nil, true
	})
	if _, err := txn.Do(t.Context(), r.client, listStep("Append", "k")); err != nil {
		t.Fatal(err)
	}
	if !refused.Load() {
		t.Fatal("the broker has refused no commit")
	}
	if lost := p.Status().Lost; lost != 0 {
		t.Errorf("%d commits have failed", lost)
	}
}
