package cluster

import (
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// forgetOffsets deletes a group's offsets in a topic, as brokers do after a week without
// subscribers.
func forgetOffsets(t *testing.T, bootstrap, group, topic string, partitions int32) {
	t.Helper()
	c, err := kgo.NewClient(kgo.SeedBrokers(bootstrap))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	req := kmsg.NewPtrOffsetDeleteRequest()
	req.Group = group
	of := kmsg.NewOffsetDeleteRequestTopic()
	of.Topic = topic
	for i := range partitions {
		p := kmsg.NewOffsetDeleteRequestTopicPartition()
		p.Partition = i
		of.Partitions = append(of.Partitions, p)
	}
	req.Topics = append(req.Topics, of)
	testkit.Until(t, "the offsets are forgotten", func() bool {
		answer, err := req.RequestWith(t.Context(), c)
		if err != nil || answer.ErrorCode != 0 {
			return false
		}
		for _, topic := range answer.Topics {
			for _, p := range topic.Partitions {
				if p.ErrorCode != 0 {
					return false // the topic still has a subscriber
				}
			}
		}
		return true
	})
}

// The topics of a retired generation are eventually deleted even if the readers' offsets expired or
// were never committed. A generation that must be kept does not prevent the deletion of the others.
func TestRetiredTopicsAreDeletedAfterOffsetsExpire(t *testing.T) {
	if testing.Short() {
		t.Skip("repartitions a platform for one rare case")
	}
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	n, stop := w.Start(t, node.AllRoles())
	rpgtest.NewLoad(t, rpgtest.Client(t, n), 4)
	done, err := w.Repartition(t, t.Context(), 3)
	if err != nil {
		t.Fatal(err)
	}
	p := done.Version.GetConfig()
	names := topology.NewNames(p)
	admin, err := kafka.NewAdmin(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	feed := func(concern string) string { return names.Of(concern, topology.KindStorage, 1) }
	// known reports whether the group offsets show that the target has applied all changes of the
	// first generation.
	known := func(concern string) bool {
		t.Helper()
		c, err := topology.ConcernOf(p, concern)
		if err != nil {
			t.Fatal(err)
		}
		var tps []logrecord.TopicPartition
		for i := range c.GetRetired()[0].GetPartitions() {
			tps = append(tps, logrecord.TopicPartition{Topic: feed(concern), Partition: i})
		}
		at, err := admin.GroupOffsets(t.Context(), names.TargetGroup("main"), tps)
		if err != nil {
			t.Fatal(err)
		}
		for i, end := range c.GetRetired()[0].GetStorageEnds() {
			if max(at[tps[i]], 0) < end {
				return false
			}
		}
		return true
	}
	// removed runs the deletion as if two hours had passed, and reports whether the first
	// generation's topics are gone.
	removed := func(concern string) bool {
		t.Helper()
		if err := nodetest.MaintenanceOf(n, admin, topology.NewRouter(p)).DeleteRetired(t.Context(), p, []string{"main"},
			time.Now().Add(2*time.Hour)); err != nil {
			t.Fatal(err)
		}
		topics, err := admin.Topics(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		_, there := topics[names.Of(concern, topology.KindProcess, 1)]
		return !there
	}
	testkit.Until(t, "the target has passed the first generation", func() bool { return known("player") && known("character") })
	stop()
	forgetOffsets(t, w.Kafka.Bootstrap, names.TargetGroup("main"), feed("player"), 2)

	// Write to a retired process topic, as an outdated edge would. However old the topics are, they
	// must be kept until a processor has forwarded that record.
	producer, err := kafka.NewProducer(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	if err := producer.Send(t.Context(), names.Of("character", topology.KindProcess, 1), 0, []byte("late"), []byte("late")); err != nil {
		t.Fatal(err)
	}
	if removed("character") {
		t.Fatal("a process topic was removed before its last record was forwarded")
	}
	w.Start(t, node.Roles{Processor: true})
	testkit.Until(t, "a generation that must stay does not block another", func() bool { return removed("character") })
	if removed("player") {
		t.Error("topics were deleted although no offsets show that they were passed")
	}

	// A storage process recommits the offsets when it starts.
	w.Start(t, node.Roles{Storage: true})
	testkit.Until(t, "a starting worker recommits its offsets", func() bool { return known("player") })

	// A running storage process recommits them periodically.
	forgetOffsets(t, w.Kafka.Bootstrap, names.TargetGroup("main"), feed("player"), 2)
	testkit.Until(t, "a running worker recommits its offsets", func() bool { return known("player") })
	testkit.Until(t, "the last topics are removed", func() bool { return removed("player") })
}
