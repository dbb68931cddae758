package kafka

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// These topic settings only tune how soon the brokers free their disks. Hosted services often restrict them, so they
// are left out of a request that is refused. No other setting ever is.
const (
	SettingSegmentBytes = "segment.bytes"
	SettingSegmentMs    = "segment.ms"
)

// These topic settings decide when a record is durable.
const (
	SettingMinInsync     = "min.insync.replicas"
	SettingFlushMessages = "flush.messages"
)

// BrokerDefault is the value with which AlterTopics removes a setting from a topic, so that the brokers' own applies.
const BrokerDefault = ""

// ErrRefused means that a policy or a limit of the brokers rules out a request about a topic. A retry does not help.
var ErrRefused = errors.New("the brokers refuse")

// EnsureTopics creates the topics that do not exist, waits until all topics are usable, and returns
// the names of the created ones. It does not modify existing topics.
func (a *Admin) EnsureTopics(ctx context.Context, specs []TopicSpec) ([]string, error) {
	created, err := a.createTopics(ctx, specs, false)
	if err != nil || len(specs) == 0 {
		return created, err
	}
	usable := map[string]int{}
	for _, s := range specs {
		usable[s.Name] = 1 // an existing topic may have any number of partitions
	}
	return created, a.awaitTopics(ctx, usable)
}

// AlterTopics sets the given configuration entries of each topic. Other entries are unchanged.
func (a *Admin) AlterTopics(ctx context.Context, settings map[string]map[string]string) error {
	var specs []TopicSpec
	for _, topic := range slices.Sorted(maps.Keys(settings)) {
		specs = append(specs, TopicSpec{Name: topic, Config: settings[topic]})
	}
	return a.alterTopics(ctx, specs, false)
}

// ValidateTopics asks the brokers whether they would create some topics, and change the settings of others. It changes
// nothing. The brokers do not examine a topic to create if it already exists.
func (a *Admin) ValidateTopics(ctx context.Context, create, alter []TopicSpec) error {
	if _, err := a.createTopics(ctx, create, true); err != nil {
		return err
	}
	return a.alterTopics(ctx, alter, true)
}

func (a *Admin) createTopics(ctx context.Context, specs []TopicSpec, validateOnly bool) (created []string, err error) {
	return a.negotiate("create", specs, func(specs []TopicSpec) ([]kafka.TopicResult, error) {
		var request []kafka.TopicSpecification
		for _, s := range specs {
			request = append(request, kafka.TopicSpecification{
				Topic: s.Name, NumPartitions: s.Partitions, ReplicationFactor: s.Replication, Config: s.Config,
			})
		}
		return a.a.CreateTopics(ctx, request, kafka.SetAdminValidateOnly(validateOnly),
			kafka.SetAdminOperationTimeout(timeout(ctx)), kafka.SetAdminRequestTimeout(timeout(ctx)))
	})
}

func (a *Admin) alterTopics(ctx context.Context, specs []TopicSpec, validateOnly bool) error {
	_, err := a.negotiate("change", specs, func(specs []TopicSpec) (out []kafka.TopicResult, err error) {
		var request []kafka.ConfigResource
		for _, s := range specs {
			r := kafka.ConfigResource{Type: kafka.ResourceTopic, Name: s.Name}
			for name, value := range s.Config {
				entry := kafka.ConfigEntry{Name: name, Value: value, IncrementalOperation: kafka.AlterConfigOpTypeSet}
				if value == BrokerDefault {
					entry.IncrementalOperation = kafka.AlterConfigOpTypeDelete
				}
				r.Config = append(r.Config, entry)
			}
			if len(r.Config) == 0 { // all its settings have been left out
				out = append(out, kafka.TopicResult{Topic: s.Name})
			} else {
				request = append(request, r)
			}
		}
		if len(request) == 0 {
			return out, nil
		}
		results, err := a.a.IncrementalAlterConfigs(ctx, request,
			kafka.SetAdminValidateOnly(validateOnly), kafka.SetAdminRequestTimeout(timeout(ctx)))
		for _, r := range results {
			out = append(out, kafka.TopicResult{Topic: r.Name, Error: r.Error})
		}
		return out, err
	})
	return err
}

// negotiate sends a request for topics, and repeats it with fewer segment settings for those that the brokers refuse.
// A refusal names its cause only in prose, so each combination is tried. It returns the topics that have succeeded.
func (a *Admin) negotiate(verb string, specs []TopicSpec, send func([]TopicSpec) ([]kafka.TopicResult, error)) (done []string, err error) {
	if len(specs) == 0 {
		return nil, nil
	}
	var refusals map[string]error
	for _, omitted := range [][]string{nil, {SettingSegmentBytes}, {SettingSegmentMs}, {SettingSegmentBytes, SettingSegmentMs}} {
		request := slices.Clone(specs)
		for i := range request {
			request[i].Config = maps.Clone(request[i].Config)
			maps.DeleteFunc(request[i].Config, func(name, _ string) bool { return slices.Contains(omitted, name) })
		}
		results, err := send(request)
		if err != nil {
			return done, fmt.Errorf("kafka: %s topics at %s: %w", verb, a.cfg.Bootstrap, err)
		}
		refusals = map[string]error{}
		before := len(done)
		for _, r := range results {
			switch r.Error.Code() {
			case kafka.ErrNoError:
				done = append(done, r.Topic)
			case kafka.ErrTopicAlreadyExists:
			case kafka.ErrPolicyViolation, kafka.ErrInvalidConfig, kafka.ErrInvalidRequest:
				refusals[r.Topic] = r.Error
			default:
				err = errors.Join(err, fmt.Errorf("kafka: %s topic %s: %w", verb, r.Topic, denied(r.Error)))
			}
		}
		if omitted != nil && len(done) > before {
			a.cfg.Logger.Warn("the brokers refuse optional topic settings, so their own values apply",
				"settings", omitted, "topics", len(done)-before)
		}
		specs = slices.DeleteFunc(slices.Clone(specs), func(s TopicSpec) bool { return refusals[s.Name] == nil })
		if err != nil || len(specs) == 0 {
			return done, err
		}
	}
	// The other topics usually have the same cause.
	return done, txn.Errorf(errcode.FailedPrecondition, "%w to %s topic %s: %w; the platform cannot do without that, so ask their "+
		"operator to allow it, or change it in the platform file if it is a partition count, replication_factor, "+
		"or the retention of dead letters or events", ErrRefused, verb, specs[0].Name, refusals[specs[0].Name])
}
