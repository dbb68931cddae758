package registry

import (
	"context"
	"maps"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// topicIDs returns the value of PlatformVersion.topic_ids for a configuration.
func topicIDs(ctx context.Context, log kafka.Config, config *rkcyv1.PlatformConfig) (map[string]string, error) {
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		return nil, err
	}
	defer admin.Close()
	topics := []string{topology.NewNames(config).PlatformTopic()}
	for _, spec := range topology.Topics(config) {
		if topology.IsIrreplaceable(spec.Name) {
			topics = append(topics, spec.Name)
		}
	}
	ids, err := admin.TopicIDs(ctx, topics)
	if err != nil {
		return nil, Unavailable(err)
	}
	return ids, nil
}

// CheckTopics returns a FailedPrecondition error if an irreplaceable topic has been deleted and
// created again since a version was published. Offsets cannot show that reliably, because the new
// topic grows. CheckTopics skips the topics that are missing or that the client may not see.
func CheckTopics(ctx context.Context, admin *kafka.Admin, version *rkcyv1.PlatformVersion) error {
	published := version.GetTopicIds()
	if len(published) == 0 {
		return nil
	}
	topics := slices.Sorted(maps.Keys(published))
	ids, err := admin.TopicIDs(ctx, topics)
	if err != nil {
		return Unavailable(err)
	}
	// If the version itself is in another topic now, the whole log was copied to another cluster.
	if own := topology.NewNames(version.GetConfig()).PlatformTopic(); ids[own] != "" && ids[own] != published[own] {
		return nil
	}
	for _, topic := range topics {
		if id := ids[topic]; id != "" && id != published[topic] {
			return txn.Errorf(errcode.FailedPrecondition, "topic %s was deleted and created again, so it lacks records that the other topics depend on; %s", topic, storage.RecoverRemedy)
		}
	}
	return nil
}
