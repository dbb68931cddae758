package registry_test

import (
	"maps"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/registrytest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestPublishWaitsForTopicIDs(t *testing.T) {
	cluster, log := registrytest.Cluster(t, 1)
	_, first := registrytest.Update(t, log, registrytest.Small)
	cluster.Fault(kfake.Fault{
		Keys: []kmsg.Key{kmsg.Metadata}, Topic: topology.NewNames(first.GetConfig()).CutTopic(),
		Err: kerr.UnknownTopicOrPartition, Count: 3,
	})
	next := &rkcyv1.PlatformVersion{Version: 2, Config: first.GetConfig()}
	if err := registry.Publish(t.Context(), log, next); err != nil || len(next.GetTopicIds()) != 6 ||
		!maps.Equal(next.GetTopicIds(), first.GetTopicIds()) {
		t.Errorf("got %v, %v; want %v", next.GetTopicIds(), err, first.GetTopicIds())
	}
}

// Repeated checks list the cluster's topics once, and need the ID of the platform topic to fail.
func TestCheckTopics(t *testing.T) {
	cluster, log := registrytest.Cluster(t, 1)
	_, v := registrytest.Update(t, log, registrytest.Small)
	names := topology.NewNames(v.GetConfig())
	var listings atomic.Int32
	cluster.ControlKey(int16(kmsg.Metadata), func(r kmsg.Request) (kmsg.Response, error, bool) {
		if request, ok := r.(*kmsg.MetadataRequest); ok && request.Topics == nil {
			listings.Add(1)
		}
		return nil, nil, false
	})
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	if err := registry.CheckTopics(t.Context(), admin, v); err != nil {
		t.Errorf("with intact topics: %v", err)
	}
	v.TopicIds[names.CutTopic()] = "earlier"
	if err := registry.CheckTopics(t.Context(), admin, v); txn.CodeOf(err) != errcode.FailedPrecondition {
		t.Errorf("with a replaced topic: %v", err)
	}
	cluster.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Metadata}, Topic: names.PlatformTopic(), Err: kerr.UnknownTopicOrPartition, Count: -1})
	if err := registry.CheckTopics(t.Context(), admin, v); err != nil {
		t.Errorf("without the platform topic: %v", err)
	}
	if n := listings.Load(); n != 1 {
		t.Errorf("all topics were listed %d times, want once", n)
	}
}
