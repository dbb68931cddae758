package kafka

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"
)

// Growth describes new partitions of a topic.
type Growth struct {
	Topic string
	// Count is the number of partitions afterwards.
	Count int
	// Replicas lists the brokers of each new partition, with its preferred leader first. If it is nil, Kafka chooses.
	Replicas [][]int32
}

// Grow adds partitions to a topic, and waits until they all have a leader. It does nothing to a topic that has g.Count
// partitions already.
func (a *Admin) Grow(ctx context.Context, g Growth) error {
	ctx, cancel := context.WithTimeout(ctx, timeout(ctx))
	defer cancel()
	if err := a.createPartitions(ctx, g, false); err != nil {
		return err
	}
	return a.awaitTopics(ctx, map[string]int{g.Topic: g.Count})
}

// ValidateGrowth returns the error that Grow would, and changes nothing.
func (a *Admin) ValidateGrowth(ctx context.Context, g Growth) error {
	return a.createPartitions(ctx, g, true)
}

func (a *Admin) createPartitions(ctx context.Context, g Growth, validateOnly bool) error {
	spec := kafka.PartitionsSpecification{Topic: g.Topic, IncreaseTo: g.Count, ReplicaAssignment: g.Replicas}
	results, err := a.a.CreatePartitions(ctx, []kafka.PartitionsSpecification{spec}, kafka.SetAdminValidateOnly(validateOnly),
		kafka.SetAdminOperationTimeout(timeout(ctx)), kafka.SetAdminRequestTimeout(timeout(ctx)))
	for _, r := range results {
		if code := r.Error.Code(); code != kafka.ErrNoError && code != kafka.ErrInvalidPartitions {
			err = denied(r.Error)
		}
	}
	if err != nil {
		return fmt.Errorf("kafka: add partitions to topic %s: %w", g.Topic, err)
	}
	return nil
}

// DeleteTopics deletes topics and waits until they disappear from the metadata. It ignores topics
// that do not exist.
func (a *Admin) DeleteTopics(ctx context.Context, topics []string) error {
	if len(topics) == 0 {
		return nil
	}
	results, err := a.a.DeleteTopics(ctx, topics, kafka.SetAdminOperationTimeout(timeout(ctx)), kafka.SetAdminRequestTimeout(timeout(ctx)))
	if err != nil {
		return fmt.Errorf("kafka: delete topics at %s: %w", a.cfg.Bootstrap, err)
	}
	var errs []error
	for _, r := range results {
		if c := r.Error.Code(); c != kafka.ErrNoError && c != kafka.ErrUnknownTopicOrPart && c != kafka.ErrUnknownTopic {
			errs = append(errs, fmt.Errorf("kafka: delete topic %s: %w", r.Topic, denied(r.Error)))
		}
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	for {
		have, err := a.Topics(ctx)
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(topics, func(t string) bool { _, exists := have[t]; return exists }) {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("kafka: the deleted topics still exist: %w", ctx.Err())
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// Groups returns the sorted names of the consumer groups that start with prefix.
func (a *Admin) Groups(ctx context.Context, prefix string) ([]string, error) {
	result, err := a.a.ListConsumerGroups(ctx, kafka.SetAdminRequestTimeout(timeout(ctx)))
	if err != nil {
		return nil, fmt.Errorf("kafka: groups at %s: %w", a.cfg.Bootstrap, err)
	}
	if err := errors.Join(result.Errors...); err != nil {
		return nil, fmt.Errorf("kafka: groups at %s: %w", a.cfg.Bootstrap, err)
	}
	var out []string
	for _, g := range result.Valid {
		if strings.HasPrefix(g.GroupID, prefix) {
			out = append(out, g.GroupID)
		}
	}
	slices.Sort(out)
	return out, nil
}

// DeleteGroups deletes consumer groups and their offsets. It fails for a group that has members,
// and ignores groups that do not exist.
func (a *Admin) DeleteGroups(ctx context.Context, groups []string) error {
	var errs []error
	for _, group := range groups {
		err := a.askCoordinator(ctx, func(ctx context.Context, client *kafka.AdminClient) error {
			result, err := client.DeleteConsumerGroups(ctx, []string{group}, kafka.SetAdminRequestTimeout(coordinatorTimeout))
			for _, r := range result.ConsumerGroupResults {
				if c := r.Error.Code(); c != kafka.ErrNoError && c != kafka.ErrGroupIDNotFound {
					return r.Error
				}
			}
			return err
		})
		if err != nil {
			errs = append(errs, fmt.Errorf("kafka: delete group %s at %s: %w", group, a.cfg.Bootstrap, denied(err)))
		}
		if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
			break
		}
	}
	return errors.Join(errs...)
}

// ACL allows one principal to perform one operation on matching resources.
type ACL struct {
	// Principal has the form User:NAME.
	Principal string `json:"principal"`
	// Resource is the resource type: topic, group, cluster or transactional-id.
	Resource string `json:"resource"`
	// Name is the name of the resource.
	Name string `json:"name"`
	// Prefix makes the ACL match every resource whose name starts with Name.
	Prefix bool `json:"prefix"`
	// Operation is spelled as in kafka-acls, such as Read, Write or Describe.
	Operation string `json:"operation"`
}

// aclResources maps resource type names to their protocol codes. The library has no constants for
// the last two.
func aclResources() map[string]kafka.ResourceType {
	return map[string]kafka.ResourceType{"topic": kafka.ResourceTopic, "group": kafka.ResourceGroup, "cluster": 4, "transactional-id": 5}
}

func aclOperations() map[string]kafka.ACLOperation {
	return map[string]kafka.ACLOperation{
		"Read": kafka.ACLOperationRead, "Write": kafka.ACLOperationWrite, "Create": kafka.ACLOperationCreate,
		"Delete": kafka.ACLOperationDelete, "Alter": kafka.ACLOperationAlter, "Describe": kafka.ACLOperationDescribe,
		"DescribeConfigs": kafka.ACLOperationDescribeConfigs,
		"AlterConfigs":    kafka.ACLOperationAlterConfigs,
		"IdempotentWrite": kafka.ACLOperationIdempotentWrite,
	}
}

// CreateACLs creates ACLs. It is not an error if they already exist.
func (a *Admin) CreateACLs(ctx context.Context, acls []ACL) error {
	bindings := make(kafka.ACLBindings, 0, len(acls))
	for _, acl := range acls {
		kind, operation := aclResources()[acl.Resource], aclOperations()[acl.Operation]
		if kind == 0 || operation == 0 {
			return fmt.Errorf("kafka: invalid ACL: unknown operation %q or resource type %q", acl.Operation, acl.Resource)
		}
		pattern := kafka.ResourcePatternTypeLiteral
		if acl.Prefix {
			pattern = kafka.ResourcePatternTypePrefixed
		}
		bindings = append(bindings, kafka.ACLBinding{
			Type: kind, Name: acl.Name, ResourcePatternType: pattern, Principal: acl.Principal, Host: "*",
			Operation: operation, PermissionType: kafka.ACLPermissionTypeAllow,
		})
	}
	if len(bindings) == 0 {
		return nil
	}
	results, err := a.a.CreateACLs(ctx, bindings, kafka.SetAdminRequestTimeout(timeout(ctx)))
	if err != nil {
		return fmt.Errorf("kafka: create ACLs at %s: %w", a.cfg.Bootstrap, err)
	}
	var errs []error
	for i, r := range results {
		if r.Error.Code() != kafka.ErrNoError {
			errs = append(errs, fmt.Errorf("kafka: %s %s: %w", acls[i].Resource, acls[i].Name, denied(r.Error)))
		}
	}
	return errors.Join(errs...)
}
