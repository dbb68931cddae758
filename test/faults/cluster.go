package faults

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
)

// offsetsTopic holds the state of consumer groups. The leaders of its partitions are the group coordinators.
const offsetsTopic = "__consumer_offsets"

// cluster inspects and changes Kafka through its admin API. It does not use the platform's own
// Kafka client, which cannot reassign partitions.
type cluster struct{ client *kgo.Client }

// placement describes the replicas of a partition.
type placement struct {
	topic     string
	partition int32
	leader    int32
	// replicas lists broker ids; the first is the preferred leader.
	replicas []int32
	// inSync is the number of in-sync replicas.
	inSync int
}

// cluster returns an admin client that lives as long as the test.
func (a *arena) cluster() cluster {
	a.t.Helper()
	client, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(a.directKafka, ",")...))
	if err != nil {
		a.t.Fatal(err)
	}
	a.t.Cleanup(client.Close)
	return cluster{client}
}

// owns reports whether a topic belongs to the arena's platform.
func (a *arena) owns(topic string) bool { return strings.Contains(topic, a.site.Name) }

// placements returns the partitions of all topics that match, sorted by topic and partition.
func (c cluster) placements(ctx context.Context, match func(topic string) bool) ([]placement, error) {
	metadata, err := kmsg.NewPtrMetadataRequest().RequestWith(ctx, c.client)
	if err != nil {
		return nil, fmt.Errorf("metadata: %w", err)
	}
	var all []placement
	for _, t := range metadata.Topics {
		if t.Topic == nil || !match(*t.Topic) {
			continue
		}
		for _, p := range t.Partitions {
			all = append(all, placement{*t.Topic, p.Partition, p.Leader, p.Replicas, len(p.ISR)})
		}
	}
	slices.SortFunc(all, func(a, b placement) int {
		return cmp.Or(strings.Compare(a.topic, b.topic), cmp.Compare(a.partition, b.partition))
	})
	return all, nil
}

// awaitInSync waits until all replicas of all partitions are in sync.
func (c cluster) awaitInSync(t testing.TB) {
	t.Helper()
	testkit.Eventually(t, "all replicas are in sync", func() error {
		all, err := c.placements(t.Context(), func(string) bool { return true })
		if i := slices.IndexFunc(all, func(p placement) bool { return p.inSync < len(p.replicas) }); i >= 0 {
			return fmt.Errorf("%+v", all[i])
		}
		return err
	})
}

// elect moves the leadership of each partition in wanted to the broker in its leader field: it
// makes that broker the preferred replica, and then triggers a preferred leader election. It
// returns the number of leaders that changed. A replica that is out of sync cannot be elected;
// elect does not treat that as an error.
func (c cluster) elect(ctx context.Context, wanted []placement) (moved int, err error) {
	reassign, election := kmsg.NewPtrAlterPartitionAssignmentsRequest(), kmsg.NewPtrElectLeadersRequest()
	election.Topics = []kmsg.ElectLeadersRequestTopic{} // nil would mean all topics
	for _, p := range wanted {
		if n := len(reassign.Topics); n == 0 || reassign.Topics[n-1].Topic != p.topic {
			reassign.Topics = append(reassign.Topics, kmsg.AlterPartitionAssignmentsRequestTopic{Topic: p.topic})
			election.Topics = append(election.Topics, kmsg.ElectLeadersRequestTopic{Topic: p.topic})
		}
		i := slices.Index(p.replicas, p.leader)
		r, e := &reassign.Topics[len(reassign.Topics)-1], &election.Topics[len(election.Topics)-1]
		r.Partitions = append(r.Partitions, kmsg.AlterPartitionAssignmentsRequestTopicPartition{
			Partition: p.partition, Replicas: slices.Concat(p.replicas[i:], p.replicas[:i]),
		})
		e.Partitions = append(e.Partitions, p.partition)
	}
	reassigned, err := reassign.RequestWith(ctx, c.client)
	if err == nil {
		err = kerr.ErrorForCode(reassigned.ErrorCode)
	}
	if err != nil {
		return 0, fmt.Errorf("reassign partitions: %w", err)
	}
	elected, err := election.RequestWith(ctx, c.client)
	if err == nil {
		err = kerr.ErrorForCode(elected.ErrorCode)
	}
	if err != nil {
		return 0, fmt.Errorf("elect leaders: %w", err)
	}
	for _, t := range elected.Topics {
		for _, p := range t.Partitions {
			if p.ErrorCode == 0 {
				moved++
			}
		}
	}
	return moved, nil
}

// awaitMetadata waits until every broker with a replica of p reports p.leader as the preferred
// leader. The wait is necessary because the Kafka controller acknowledges a change before the
// brokers have applied it.
func (c cluster) awaitMetadata(ctx context.Context, p placement) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	request := kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: &p.topic}}}
	applied := func(q kmsg.MetadataResponseTopicPartition) bool {
		return q.Partition == p.partition && q.Replicas[0] == p.leader
	}
	for _, id := range p.replicas {
		for ; ; time.Sleep(50 * time.Millisecond) {
			metadata, err := request.RequestWith(ctx, c.client.Broker(int(id)))
			if err != nil {
				return fmt.Errorf("metadata of broker %d: %w", id, err)
			}
			if slices.ContainsFunc(metadata.Topics[0].Partitions, applied) {
				break
			}
		}
	}
	return nil
}

// deleteTopics deletes all topics that match.
func (c cluster) deleteTopics(match func(topic string) bool) error {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	all, err := c.placements(ctx, match)
	if err != nil {
		return err
	}
	request := kmsg.NewPtrDeleteTopicsRequest()
	for _, p := range all {
		if p.partition == 0 {
			request.TopicNames = append(request.TopicNames, p.topic)
			request.Topics = append(request.Topics, kmsg.DeleteTopicsRequestTopic{Topic: &p.topic})
		}
	}
	response, err := request.RequestWith(ctx, c.client)
	if err != nil {
		return err
	}
	for _, t := range response.Topics {
		err = errors.Join(err, kerr.ErrorForCode(t.ErrorCode))
	}
	return err
}
