package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/txnlog/kafkalog"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// purgeTarget is a topic and the minimum age of the records to delete from it.
type purgeTarget struct {
	topic      string
	partitions int32
	age        time.Duration
	// group, if not empty, is a consumer group that must have processed a record before it is
	// deleted.
	group string
}

// purgeTargets returns the topics that a request selects. It returns an error if the request would
// delete records within their retention time, which is allowed only for dead letters.
func (c catalog) purgeTargets(in *adminv1.PurgeRequest) ([]purgeTarget, error) {
	kinds, olderThan := in.GetKinds(), time.Duration(in.GetOlderThanMs())*time.Millisecond
	if len(kinds) == 0 {
		kinds = purgeKinds
	}
	var out []purgeTarget
	var violations []string
	add := func(kind, topic string, partitions int32, retention time.Duration, group string) {
		if !slices.Contains(kinds, kind) || retention < 0 && olderThan == 0 {
			return
		}
		age := retention
		if olderThan > 0 {
			if age = olderThan; kind != "dead-letter" && (retention < 0 || age < retention) {
				violations = append(violations,
					fmt.Sprintf("topic %s has a retention of %v, so records cannot be purged after only %v",
						topic, quantity.RetentionText(quantity.CeilMs(retention)), age))
			}
		}
		out = append(out, purgeTarget{topic: topic, partitions: partitions, age: age, group: group})
	}
	ms := func(n int64) time.Duration { return time.Duration(n) * time.Millisecond } // negative means unlimited
	names, config := c.router.Names(), c.router.Config()
	for _, k := range config.GetConcerns() {
		if in.GetConcern() == "" || in.GetConcern() == k.GetName() {
			add("process", names.ProcessTopic(k.GetName()), k.GetPartitions(), ms(k.GetProcessRetentionMs()), names.ProcessGroup())
			add("dead-letter", names.DeadLetterTopic(k.GetName()), 1, ms(k.GetDeadLetterRetentionMs()), "")
		}
	}
	if in.GetConcern() == "" {
		add("response", names.ResponseTopic(), config.GetResponsePartitions(), time.Hour, "")
	}
	if len(violations) > 0 {
		return nil, txn.Errorf(errcode.FailedPrecondition, "%s", strings.Join(violations, "; "))
	}
	return out, nil
}

// Purge implements adminv1.PlatformServiceServer.
func (s *topicAPI) Purge(ctx context.Context, in *adminv1.PurgeRequest) (*adminv1.PurgeResponse, error) {
	if err := firstError(Check(in), s.catalog.checkConcern(in.GetConcern())); err != nil {
		return nil, err
	}
	topics, err := s.catalog.purgeTargets(in)
	if err != nil {
		return nil, err
	}
	admin, err := kafka.NewAdmin(s.Log)
	if err != nil {
		return nil, err
	}
	defer admin.Close()
	out := &adminv1.PurgeResponse{}
	before := map[record.TopicPartition]int64{}
	for _, t := range topics {
		found, err := t.ranges(ctx, admin, time.Now())
		if err != nil {
			return nil, kafkalog.Unavailable(err)
		}
		for _, f := range found {
			if f.GetTo() > f.GetFrom() {
				before[record.TopicPartition{Topic: f.GetTopic(), Partition: f.GetPartition()}] = f.GetTo()
			}
			if f.GetTo() > f.GetFrom() || f.GetKept() != "" {
				out.Partitions = append(out.Partitions, f)
			}
		}
	}
	if in.GetDryRun() || len(before) == 0 {
		return out, nil
	}
	subject := "all Concerns"
	if in.GetConcern() != "" {
		subject = "Concern " + in.GetConcern()
	}
	op, err := s.audit.Begin(ctx, in.GetReason(), "purge", fmt.Sprintf("%d partitions of %s", len(before), subject), nil)
	if err != nil {
		return nil, err
	}
	out.AuditId = op.GetId()
	if err := admin.DeleteRecordsBefore(ctx, before); err != nil {
		outcome := "failed: " + err.Error()
		if !errors.Is(err, kafka.ErrDeleteDenied) {
			err = kafkalog.Unavailable(err)
		}
		return nil, errors.Join(err, s.audit.End(ctx, op, outcome))
	}
	return out, s.audit.End(ctx, op, "done")
}

// ranges returns the offsets that can be deleted from each partition.
func (t purgeTarget) ranges(ctx context.Context, admin *kafka.Admin, now time.Time) ([]*adminv1.PurgedPartition, error) {
	tps := make([]record.TopicPartition, t.partitions)
	for i := range t.partitions {
		tps[i] = record.TopicPartition{Topic: t.topic, Partition: i}
	}
	to, err := admin.OffsetsSince(ctx, tps, now.Add(-t.age))
	if err != nil {
		return nil, err
	}
	from, err := admin.LowWatermarks(ctx, tps)
	if err != nil {
		return nil, err
	}
	out := make([]*adminv1.PurgedPartition, 0, len(tps))
	var read map[record.TopicPartition]kafka.Position
	if t.group != "" {
		if read, err = admin.GroupPositions(ctx, t.group, tps); err != nil {
			return nil, err
		}
	}
	for _, tp := range tps {
		f := &adminv1.PurgedPartition{Topic: tp.Topic, Partition: tp.Partition, From: from[tp], To: to[tp]}
		if position := max(read[tp].Done(), f.From); t.group != "" && position < f.To {
			f.To = position
			f.Kept = fmt.Sprintf("records from offset %d on have not been processed yet", f.To)
		}
		out = append(out, f)
	}
	return out, nil
}
