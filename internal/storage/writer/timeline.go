package writer

import (
	"context"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
)

// ReplicatedTarget is a target that can fail over to another server. The writer commits its timeline to the consumer
// group, because a former primary cannot know that it was replaced.
type ReplicatedTarget interface {
	// Timeline identifies the latest failover that the target knows of. It may be empty.
	Timeline() string
	// RequireTimeline makes the target refuse the servers that were replaced before a result of Timeline.
	RequireTimeline(timeline string)
}

// timelineMark precedes the timeline in the metadata of the group's offset in the cut topic.
const timelineMark = " timeline="

// FollowWriters tells a target the timeline on which its storage workers have last written. It returns the cut number that
// they have reached there.
func FollowWriters(ctx context.Context, admin *kafka.Admin, names topology.Names, name string, target storageapi.Target) (uint64, error) {
	cuts := logrecord.TopicPartition{Topic: names.CutTopic()}
	at, err := admin.GroupPositions(ctx, names.TargetGroup(name), []logrecord.TopicPartition{cuts})
	if t, ok := target.(ReplicatedTarget); ok {
		_, timeline, _ := strings.Cut(at[cuts].Metadata, timelineMark)
		t.RequireTimeline(timeline)
	}
	return at[cuts].CutNumber(), err
}
