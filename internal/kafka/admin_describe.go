package kafka

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// GroupMember is one member of a consumer group.
type GroupMember struct {
	// ID is assigned by the broker and ClientID by the client. Host is the member's address.
	ID, ClientID, Host string
	// Process is the member's GroupConfig.Process.
	Process string
	// Partitions is the member's assignment.
	Partitions []logrecord.TopicPartition
}

// GroupInfo describes a consumer group. A group that does not exist has no members.
type GroupInfo struct {
	// State is Kafka's name for the group's state, such as Stable, Empty, Dead or
	// PreparingRebalance.
	State   string
	Members []GroupMember
}

// Stable reports whether the group has members and is not rebalancing. In any other state, the brokers omit
// the assignments.
func (g GroupInfo) Stable() bool { return g.State == "Stable" }

// DescribeGroups returns the members of consumer groups and their assignments. It waits up to 30 s for
// each coordinator.
func (a *Admin) DescribeGroups(ctx context.Context, groups []string) (map[string]GroupInfo, error) {
	out := map[string]GroupInfo{}
	for _, group := range groups {
		info, err := a.describeGroup(ctx, group)
		if err != nil {
			return nil, fmt.Errorf("kafka: group %s at %s: %w", group, a.cfg.Bootstrap, err)
		}
		out[group] = info
	}
	return out, nil
}

func (a *Admin) describeGroup(ctx context.Context, group string) (info GroupInfo, err error) {
	err = a.askCoordinator(ctx, func(ctx context.Context, client *kafka.AdminClient) error {
		result, err := client.DescribeConsumerGroups(ctx, []string{group}, kafka.SetAdminRequestTimeout(coordinatorTimeout))
		if err != nil {
			return err
		}
		if n := len(result.ConsumerGroupDescriptions); n != 1 {
			return fmt.Errorf("the coordinator described %d groups instead of one", n)
		}
		switch d := result.ConsumerGroupDescriptions[0]; d.Error.Code() {
		case kafka.ErrNoError:
			info = groupInfo(d)
		case kafka.ErrGroupIDNotFound:
			info = GroupInfo{State: "Dead"}
		default:
			return d.Error
		}
		return nil
	})
	return info, err
}

func groupInfo(d kafka.ConsumerGroupDescription) GroupInfo {
	info := GroupInfo{State: d.State.String()}
	for _, m := range d.Members {
		member := GroupMember{ID: m.ConsumerID, Host: m.Host}
		member.ClientID, member.Process, _ = strings.Cut(m.ClientID, processMark)
		for _, tp := range m.Assignment.TopicPartitions {
			member.Partitions = append(member.Partitions, logrecord.TopicPartition{Topic: *tp.Topic, Partition: tp.Partition})
		}
		slices.SortFunc(member.Partitions, func(a, b logrecord.TopicPartition) int {
			return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
		})
		info.Members = append(info.Members, member)
	}
	slices.SortFunc(info.Members, func(a, b GroupMember) int {
		return cmp.Or(cmp.Compare(a.ClientID, b.ClientID), cmp.Compare(a.ID, b.ID))
	})
	return info
}

// TopicConfigs returns the configuration of each topic. The topics must exist.
func (a *Admin) TopicConfigs(ctx context.Context, topics []string) (map[string]map[string]string, error) {
	if len(topics) == 0 {
		return map[string]map[string]string{}, nil
	}
	request := make([]kafka.ConfigResource, len(topics))
	for i, t := range topics {
		request[i] = kafka.ConfigResource{Type: kafka.ResourceTopic, Name: t}
	}
	results, err := askController(ctx, a, func(ctx context.Context) ([]kafka.ConfigResourceResult, error) {
		return a.a.DescribeConfigs(ctx, request, kafka.SetAdminRequestTimeout(timeout(ctx)))
	})
	if err != nil {
		return nil, fmt.Errorf("kafka: settings of topics at %s: %w", a.cfg.Bootstrap, err)
	}
	out := map[string]map[string]string{}
	for _, r := range results {
		if r.Error.Code() != kafka.ErrNoError {
			return nil, fmt.Errorf("kafka: settings of topic %s: %w", r.Name, r.Error)
		}
		out[r.Name] = map[string]string{}
		for name, e := range r.Config {
			out[r.Name][name] = e.Value
		}
	}
	return out, nil
}

// OffsetsSince returns, for each partition, the offset of the first record whose timestamp is not
// before the given time, or the high watermark if there is no such record. Timestamps come from the
// producers' clocks.
func (a *Admin) OffsetsSince(
	ctx context.Context, tps []logrecord.TopicPartition, at time.Time,
) (map[logrecord.TopicPartition]int64, error) {
	// Fetch the end offsets first, so that a record appended between the two requests is not
	// skipped.
	ends, err := a.EndOffsets(ctx, tps)
	if err != nil {
		return nil, err
	}
	// A client can choose the time, through a transaction id. Negative timestamps are invalid, or have special meanings.
	since, err := a.offsets(ctx, tps, kafka.NewOffsetSpecForTimestamp(max(quantity.FloorUnixMs(at), 0)))
	if err != nil {
		return nil, err
	}
	for tp, offset := range since {
		if offset < 0 {
			since[tp] = ends[tp]
		}
	}
	return since, nil
}

// TopicID returns the unique id of a topic. It distinguishes the topic from one with the same name
// in another cluster, or one that was deleted and recreated. The id is empty if the brokers do not
// support topic ids.
func (a *Admin) TopicID(ctx context.Context, topic string) (string, error) {
	found, err := a.describeTopics(ctx, []string{topic})
	if err == nil && len(found.TopicDescriptions) != 1 {
		err = fmt.Errorf("got %d topic descriptions, want 1", len(found.TopicDescriptions))
	}
	if err == nil {
		if e := found.TopicDescriptions[0].Error; e.Code() != kafka.ErrNoError {
			err = e
		}
	}
	if err != nil {
		return "", fmt.Errorf("kafka: topic %s at %s: %w", topic, a.cfg.Bootstrap, err)
	}
	return idText(found.TopicDescriptions[0].TopicID), nil
}

// visibleTTL is the time for which VisibleTopics remembers that a topic was not visible.
const visibleTTL = time.Minute

// VisibleTopics returns the subset of topics that exist and that the client is authorized to see. It lists all
// topics of the cluster instead of asking for these by name, because the brokers would log a denial for each
// unauthorized name. Listing is expensive in a large cluster, so VisibleTopics does not retry, and caches the
// result: a topic that was visible once is returned even after it has been deleted.
func (a *Admin) VisibleTopics(ctx context.Context, topics []string) ([]string, error) {
	a.mu.Lock()
	stale := slices.ContainsFunc(topics, func(t string) bool {
		visible, known := a.visible[t]
		return !known || !visible && time.Since(a.listed) > visibleTTL
	})
	a.mu.Unlock()
	if stale {
		if err := a.listVisible(ctx, topics); err != nil {
			return nil, err
		}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(topics), func(t string) bool { return !a.visible[t] }), nil
}

func (a *Admin) listVisible(ctx context.Context, topics []string) error {
	// Wait for a connection first, because the GetMetadata call below cannot be cancelled. Use DescribeCluster for
	// that rather than Admin.Brokers, for which the library would also list all topics.
	_, err := askController(ctx, a, func(ctx context.Context) (kafka.DescribeClusterResult, error) {
		return a.a.DescribeCluster(ctx, kafka.SetAdminRequestTimeout(timeout(ctx)))
	})
	if err != nil {
		return fmt.Errorf("kafka: brokers at %s: %w", a.cfg.Bootstrap, err)
	}
	meta, err := a.a.GetMetadata(nil, true, int(quantity.CeilMs(timeout(ctx))))
	if err != nil {
		return fmt.Errorf("kafka: topics at %s: %w", a.cfg.Bootstrap, err)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.visible == nil {
		a.visible = map[string]bool{}
	}
	for _, t := range topics {
		_, listed := meta.Topics[t]
		a.visible[t] = a.visible[t] || listed
	}
	a.listed = time.Now()
	return nil
}

// TopicIDs is like TopicID for several topics. It omits those that do not exist or that the client may
// not see.
func (a *Admin) TopicIDs(ctx context.Context, topics []string) (map[string]string, error) {
	if len(topics) == 0 {
		return map[string]string{}, nil
	}
	found, err := a.describeTopics(ctx, topics)
	if err != nil {
		return nil, fmt.Errorf("kafka: topics at %s: %w", a.cfg.Bootstrap, err)
	}
	ids := map[string]string{}
	for _, d := range found.TopicDescriptions {
		if d.Error.Code() == kafka.ErrNoError {
			ids[d.Name] = idText(d.TopicID)
		}
	}
	return ids, nil
}

func (a *Admin) describeTopics(ctx context.Context, topics []string) (kafka.DescribeTopicsResult, error) {
	return askController(ctx, a, func(ctx context.Context) (kafka.DescribeTopicsResult, error) {
		return a.a.DescribeTopics(ctx, kafka.NewTopicCollectionOfTopicNames(topics), kafka.SetAdminRequestTimeout(timeout(ctx)))
	})
}

// CheckRead returns an error if the brokers say that this client may not read a topic. Unlike a fetch, it does not wait
// for a record.
func (a *Admin) CheckRead(ctx context.Context, topic string) error {
	return a.CheckAllowed(ctx, []string{topic}, "Read")
}

// CheckAllowed returns an error if the brokers say that this client may not perform the operations on all the topics.
// Operations are spelled as in an ACL.
func (a *Admin) CheckAllowed(ctx context.Context, topics []string, operations ...string) error {
	result, err := askController(ctx, a, func(ctx context.Context) (kafka.DescribeTopicsResult, error) {
		return a.a.DescribeTopics(ctx, kafka.NewTopicCollectionOfTopicNames(topics),
			kafka.SetAdminRequestTimeout(timeout(ctx)), kafka.SetAdminOptionIncludeAuthorizedOperations(true))
	})
	if err != nil {
		return fmt.Errorf("kafka: describe topics: %w", denied(err))
	}
	for _, d := range result.TopicDescriptions {
		for _, op := range operations {
			// Brokers that don't report operations don't list Describe either.
			may := d.AuthorizedOperations
			if slices.Contains(may, kafka.ACLOperationDescribe) && !slices.Contains(may, aclOperations()[op]) {
				text := fmt.Sprintf("kafka: not authorized to %s %s", strings.ToLower(op), d.Name)
				return denied(kafka.NewError(kafka.ErrTopicAuthorizationFailed, text, false))
			}
		}
	}
	return nil
}

// idText formats a topic id, and returns "" for the zero id.
func idText(id kafka.UUID) string {
	if id.GetMostSignificantBits() == 0 && id.GetLeastSignificantBits() == 0 {
		return ""
	}
	return id.String()
}
