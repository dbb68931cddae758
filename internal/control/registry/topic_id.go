package registry

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// topicIDsWait is how long topicIDs waits for a broker that does not know all topics yet.
	topicIDsWait = 5 * time.Second
	// topicIDsPause is the time between its attempts.
	topicIDsPause = 200 * time.Millisecond
)

// topicIDs returns the value of PlatformVersion.topic_ids for a configuration. It is empty if the
// brokers do not support topic IDs.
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
	for end := time.Now().Add(topicIDsWait); ; {
		ids, err := admin.TopicIDs(ctx, topics)
		if err != nil {
			return nil, kafka.Unavailable(err)
		}
		visible := len(ids)
		maps.DeleteFunc(ids, func(_, id string) bool { return id == "" })
		if len(ids) == len(topics) || visible == len(topics) && len(ids) == 0 {
			return ids, nil
		}
		if time.Now().After(end) {
			log.WithDefaults().Logger.Warn("the brokers report no ID for some topics, so until the next version, "+
				"processes may not notice if a topic is deleted and created again",
				"topics", slices.DeleteFunc(topics, func(t string) bool { return ids[t] != "" }))
			return ids, nil
		}
		if supervise.Sleep(ctx, topicIDsPause) != nil {
			return nil, kafka.Unavailable(ctx.Err())
		}
	}
}

// CheckTopics returns a FailedPrecondition error if a topic that other topics depend on (see
// topology.IsIrreplaceable) has been deleted and created again since the given version was published.
func CheckTopics(ctx context.Context, admin *kafka.Admin, version *rkcyv1.PlatformVersion) error {
	topics, err := RecreatedTopics(ctx, admin, version)
	if err != nil || len(topics) == 0 {
		return err
	}
	return txn.Errorf(errcode.FailedPrecondition,
		"topic %s was deleted and created again, so it lacks records that the other topics depend on; %s",
		topics[0], storageapi.RecoverRemedy)
}

// RecreatedTopics returns the sorted names of the irreplaceable topics (see topology.IsIrreplaceable) that
// have been deleted and created again since a version was published. It compares topic IDs, because offsets
// are not reliable evidence: the new topic can grow past the old one's offsets. It skips the topics that are
// missing or that the client is not authorized to see.
func RecreatedTopics(ctx context.Context, admin *kafka.Admin, version *rkcyv1.PlatformVersion) ([]string, error) {
	published := version.GetTopicIds()
	if len(published) == 0 {
		return nil, nil
	}
	topics, err := admin.VisibleTopics(ctx, slices.Sorted(maps.Keys(published)))
	if err != nil {
		return nil, kafka.Unavailable(err)
	}
	ids, err := admin.TopicIDs(ctx, topics)
	if err != nil {
		return nil, kafka.Unavailable(err)
	}
	// If the platform topic has a new ID but still contains this version, the whole log was copied to another
	// cluster, where every topic has a new ID, so report no topic as recreated. Do the same if the platform
	// topic's ID is unknown, because such a copy cannot be ruled out then.
	if own := topology.NewNames(version.GetConfig()).PlatformTopic(); ids[own] == "" || ids[own] != published[own] {
		return nil, nil
	}
	return slices.DeleteFunc(topics, func(topic string) bool { return ids[topic] == "" || ids[topic] == published[topic] }), nil
}
