package maintenance

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/control/generation"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// reportMargin is the number of records in the cut topic (the workers' cut reports) that are kept before
	// the slowest database's applied offset. The last report that a database has consumed is needed to check that
	// the database matches the log. Reports contain no application data, so keeping them does not delay the
	// erasure of deleted data from the log.
	reportMargin = 10_000
	// retiredGrace is the minimum time for which the topics of a retired generation are kept. Edges
	// that have not yet seen the new version may still write to them.
	retiredGrace = time.Hour
	// abandonedGrace is how long a repartitioning may leave its copies unpublished before it is aborted.
	abandonedGrace = time.Hour
)

// Checkpoints follows the checkpoints in state partitions; see processor.Checkpoints.
type Checkpoints interface {
	// Update reads the new checkpoints in the given state partitions.
	Update(ctx context.Context, log kafka.Config, admin *kafka.Admin, states []logrecord.TopicPartition) error
	// JournalStarts returns, for each journal, the earliest offset that any checkpoint refers to.
	JournalStarts() map[logrecord.TopicPartition]int64
}

// TrimTopics deletes the records of process, storage, epoch and response topics that are past their
// retention period at time now and that all their consumers have processed. It logs errors.
func (w *Worker) TrimTopics(ctx context.Context, now time.Time) {
	trim := func(r kafka.Retention, retentionMs int64) {
		if retentionMs <= 0 || ctx.Err() != nil { // a period of 0 or less is unlimited
			return
		}
		w.try(ctx, "delete old records", func(ctx context.Context) error {
			return r.Apply(ctx, w.admin, now.Add(-time.Duration(retentionMs)*time.Millisecond))
		})
	}
	names := w.cfg.Router.Names()
	for _, c := range w.cfg.Router.Config().GetConcerns() {
		trim(kafka.Retention{
			Topic: names.ProcessTopic(c.GetName()), Partitions: c.GetPartitions(), Groups: []string{names.ProcessGroup()},
		}, topology.ProcessRetentionMs(c))
		changes := kafka.Retention{Topic: names.StorageTopic(c.GetName()), Partitions: c.GetPartitions()}
		for _, reader := range readers(w.targets(), c) {
			changes.Groups = append(changes.Groups, names.ReaderGroup(c, reader))
		}
		trim(changes, c.GetStorageRetentionMs())
	}
	reports := kafka.Retention{Topic: names.CutTopic(), Partitions: 1, Margin: reportMargin}
	for _, target := range w.targets() {
		reports.Groups = append(reports.Groups, names.TargetGroup(target))
	}
	trim(reports, topology.CutRetentionMs(w.cfg.Router.Config()))
	replies := kafka.Retention{Topic: names.ResponseTopic(), Partitions: 1, NoReaders: true}
	trim(replies, quantity.CeilMs(topology.ResponseRetention))
}

// readers returns the names of everything that reads the storage topic of c: the targets and its
// change handlers.
func readers(targets []string, c *rkcyv1.ConcernConfig) []string {
	names := slices.Clone(targets)
	for _, h := range c.GetChangeHandlers() {
		names = append(names, h.GetName())
	}
	return names
}

// TrimJournals deletes the journal records that no checkpoint refers to.
func (w *Worker) TrimJournals(ctx context.Context) error {
	journals, states, err := w.journalPartitions(ctx)
	if err != nil {
		return err
	}
	// Never trim beyond the end offsets of the previous round. This protects checkpoints that were
	// written since then or are still in flight, because they cannot refer to an earlier offset.
	ends := w.journalEnds
	w.journalEnds, err = w.admin.EndOffsets(ctx, journals)
	if err != nil {
		return err
	}
	if err := w.cfg.Checkpoints.Update(ctx, w.cfg.Log, w.admin, states); err != nil {
		return err
	}
	needed := w.cfg.Checkpoints.JournalStarts()
	starts, err := w.admin.LowWatermarks(ctx, journals)
	if err != nil {
		return err
	}
	limits := map[logrecord.TopicPartition]int64{}
	for _, tp := range journals {
		limit := ends[tp]
		if offset, ok := needed[tp]; ok {
			limit = min(limit, offset)
		}
		if limit > starts[tp] {
			limits[tp] = limit
		}
	}
	if len(limits) == 0 {
		return nil
	}
	return w.admin.DeleteRecordsBefore(ctx, limits)
}

// journalPartitions returns the partitions of the journal topic, and all state partitions whose checkpoints can
// refer to them. It lists the brokers' topics, because processors may already use a Concern or a generation that
// this process has not heard of.
func (w *Worker) journalPartitions(ctx context.Context) (journals, states []logrecord.TopicPartition, err error) {
	topics, err := w.admin.Topics(ctx)
	if err != nil {
		return nil, nil, err
	}
	names, needed := w.cfg.Router.Names(), map[string]bool{}
	for _, c := range w.cfg.Router.Config().GetConcerns() {
		needed[names.StateTopic(c.GetName())] = true
	}
	for topic := range topics {
		platform, environment, _, kind, _, _ := topology.ParseTopic(topic)
		if platform == names.Platform && environment == names.Environment && kind == topology.KindState {
			needed[topic] = true
		}
	}
	for topic := range needed {
		// Without all checkpoints, a journal could be trimmed beyond what a takeover needs.
		if topics[topic] == 0 {
			return nil, nil, fmt.Errorf("topic %s is missing or has a partition without a leader, so its checkpoints are unknown", topic)
		}
		states = append(states, logrecord.Partitions(topic, int32(topics[topic]))...)
	}
	return logrecord.Partitions(names.JournalTopic(), int32(topics[names.JournalTopic()])), states, nil
}

// DeleteRetired deletes the topics of the retired generations that are no longer needed: all targets
// and change handlers have applied their changes, and the processors have forwarded their requests. A
// storage topic is only trimmed, not deleted, until its retention period has passed, because a restored
// backup may need its changes. A generation that must be kept does not prevent the deletion of the
// others.
func (w *Worker) DeleteRetired(ctx context.Context, config *rkcyv1.PlatformConfig, targets []string, now time.Time) error {
	progress, err := generation.NewProgress(ctx, w.admin, config, w.cfg.State())
	if err != nil {
		return err
	}
	var errs []error
	for _, c := range topology.WithDeleted(config) {
		for _, r := range c.GetRetired() {
			if now.Sub(time.UnixMilli(r.GetTimeMs())) < retiredGrace {
				continue
			}
			if err := w.deleteGeneration(ctx, progress, topology.NewNames(config), c, r, targets, now); err != nil {
				errs = append(errs, fmt.Errorf("generation %d of Concern %s: %w", r.GetGeneration(), c.GetName(), err))
			}
		}
	}
	return errors.Join(errs...)
}

func (w *Worker) deleteGeneration(
	ctx context.Context, progress *generation.Progress, names topology.Names, c *rkcyv1.ConcernConfig,
	r *rkcyv1.RetiredGeneration, targets []string, now time.Time,
) error {
	var topics []string
	for _, kind := range []topology.Kind{topology.KindProcess, topology.KindState} {
		if topic := names.Of(c.GetName(), kind, r.GetGeneration()); progress.Exists(topic) {
			topics = append(topics, topic)
		}
	}
	if topic := names.DeadLetterTopic(c.GetName()); c.GetPartitions() == 0 && progress.Exists(topic) { // of a deleted index
		topics = append(topics, topic)
	}
	changes := kafka.Retention{
		Topic: names.Of(c.GetName(), topology.KindStorage, r.GetGeneration()), Partitions: r.GetPartitions(), NoReaders: true,
	}
	expires := progress.Exists(changes.Topic) && c.GetStorageRetentionMs() > 0
	if len(topics) == 0 && !expires {
		return nil
	}
	if passed, err := progress.Passed(ctx, c, r, readers(targets, c)...); err != nil || !passed {
		return err
	}
	var trimErr error
	if before := now.UnixMilli() - c.GetStorageRetentionMs(); expires && r.GetTimeMs() < before {
		topics = append(topics, changes.Topic)
	} else if expires {
		trimErr = changes.Apply(ctx, w.admin, time.UnixMilli(before))
	}
	if len(topics) == 0 {
		return trimErr
	}
	if forwarded, err := progress.Forwarded(ctx, c, r); err != nil || !forwarded {
		return errors.Join(trimErr, err)
	}
	if err := w.admin.DeleteTopics(ctx, topics); err != nil {
		return errors.Join(trimErr, err)
	}
	w.cfg.Logger.Info("deleted the topics of a retired generation", "concern", c.GetName(), "generation", r.GetGeneration())
	return trimErr
}

// DeleteAbandoned deletes the data that failed repartitionings have copied. It trims their storage topics instead of
// deleting them: that keeps a later attempt from reusing the generation, to which a frozen command could still write.
func (w *Worker) DeleteAbandoned(ctx context.Context, now time.Time) error {
	if w.isDenied() {
		return nil
	}
	topics, err := w.admin.Topics(ctx)
	if err != nil {
		return err
	}
	var tps []logrecord.TopicPartition
	for topic, n := range topics {
		if isUnpublished(w.cfg.Router.Config(), topic) {
			tps = append(tps, logrecord.Partitions(topic, int32(n))...)
		}
	}
	if len(tps) == 0 {
		return nil
	}
	ends, err := w.admin.OffsetsSince(ctx, tps, now.Add(-abandonedGrace))
	if err != nil {
		return err
	}
	lows, err := w.admin.LowWatermarks(ctx, tps)
	maps.DeleteFunc(ends, func(tp logrecord.TopicPartition, end int64) bool { return end <= lows[tp] })
	if err != nil || len(ends) == 0 {
		return err
	}
	// An attempt is announced before it writes, so after this abort, the writers of these records cannot publish any more.
	state, err := registry.AbortStaleRepartitions(ctx, w.cfg.Log, w.cfg.Router.Names(), now)
	if err != nil || state == nil {
		return err
	}
	trimmed, deleted := map[logrecord.TopicPartition]int64{}, map[string]bool{}
	for tp, end := range ends {
		switch _, _, _, kind, _, _ := topology.ParseTopic(tp.Topic); {
		case !isUnpublished(state.Current.GetConfig(), tp.Topic): // this process had not seen the version yet
		case kind == topology.KindStorage:
			trimmed[tp] = end
		default:
			deleted[tp.Topic] = true
		}
	}
	if len(trimmed) > 0 {
		err = w.admin.DeleteRecordsBefore(ctx, trimmed)
	}
	return errors.Join(err, w.admin.DeleteTopics(ctx, slices.Collect(maps.Keys(deleted))))
}

// isUnpublished reports whether topic is a process, state or storage topic of one of config's Concerns, in a generation
// that is neither current nor retired.
func isUnpublished(config *rkcyv1.PlatformConfig, topic string) bool {
	platform, environment, concern, kind, number, _ := topology.ParseTopic(topic)
	c, err := topology.ConcernOf(config, concern)
	return err == nil && platform == config.GetName() && environment == config.GetEnvironment() &&
		slices.Contains(topology.GenerationKinds(), kind) &&
		number != c.GetGeneration() &&
		!slices.ContainsFunc(c.GetRetired(), func(r *rkcyv1.RetiredGeneration) bool { return r.GetGeneration() == number })
}
