package healthcheck

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/generation"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/flows/changehandler"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// rebalancePoll is the time between descriptions of a group that is rebalancing.
const rebalancePoll = 100 * time.Millisecond

// measure fills in col.positions, using as few broker requests as possible. The positions of the
// reachable databases take precedence over their group offsets, which do not reflect a restore.
func (col *collector) measure(ctx context.Context, databases []databaseState) error {
	config := col.cfg.Router.Config()
	// List the topics again: maintenance may have deleted a retired one during the check of the databases, which can be slow.
	progress, err := generation.NewProgress(ctx, col.admin, config, nil)
	if err != nil {
		return kafka.Unavailable(err)
	}
	names := topology.NewNames(config)
	groups := []string{names.ProcessGroup()}
	handlers := map[string]bool{}
	of := map[string][]logrecord.TopicPartition{}
	col.positions.unavailable = map[[2]string]string{}
	var state []logrecord.TopicPartition
	for _, c := range config.GetConcerns() {
		if topic := names.ProcessTopic(c.GetName()); col.usable(topic, c.GetPartitions()) {
			of[names.ProcessGroup()] = append(of[names.ProcessGroup()], logrecord.Partitions(topic, c.GetPartitions())...)
		}
		if topic := names.StateTopic(c.GetName()); col.usable(topic, c.GetPartitions()) {
			state = append(state, logrecord.Partitions(topic, c.GetPartitions())...)
		}
		for _, t := range topology.Readers(config, c) {
			group := names.ReaderGroup(c, t)
			if _, known := handlers[group]; !known {
				groups = append(groups, group)
			}
			handlers[group] = topology.ChangeHandlerOf(c, t) != nil
			tps, err := col.unfinished(ctx, progress, c, t, databases)
			if err != nil {
				return kafka.Unavailable(err)
			}
			of[group] = append(of[group], tps...)
		}
	}
	for _, c := range config.GetSources() {
		group := names.SourceGroup(c.GetName())
		groups = append(groups, group)
		if n := col.topics[c.GetTopic()]; n > 0 {
			of[group] = logrecord.Partitions(c.GetTopic(), int32(n))
		}
	}
	col.positions.committed, col.positions.handlerErrors = map[string]map[logrecord.TopicPartition]int64{}, map[string][]string{}
	col.positions.appliedSequence, col.positions.lastSequence = map[string]map[logrecord.TopicPartition]uint64{},
		map[logrecord.TopicPartition]uint64{}
	col.positions.groups, err = col.describeGroups(ctx, groups, names.ProcessGroup())
	if err != nil {
		return kafka.Unavailable(err)
	}
	measured := map[logrecord.TopicPartition]bool{}
	for group, tps := range of {
		for _, tp := range tps {
			measured[tp] = true
		}
		if isHandler, readsChanges := handlers[group]; readsChanges {
			err = col.readPositions(ctx, group, tps, isHandler)
		} else {
			col.positions.committed[group], err = col.admin.GroupOffsets(ctx, group, tps)
		}
		if err != nil {
			return kafka.Unavailable(err)
		}
	}
	if len(state) > 0 {
		col.positions.leases, err = col.admin.GroupPositions(ctx, names.ProcessGroup(), state)
		if err != nil {
			return kafka.Unavailable(err)
		}
	}
	col.useDatabases(databases)
	all := slices.Collect(maps.Keys(measured))
	if len(all) == 0 {
		return nil
	}
	col.positions.low, err = col.admin.LowWatermarks(ctx, all)
	if err != nil {
		return kafka.Unavailable(err)
	}
	// Fetch the end offsets last, so that none of the offsets fetched above can exceed them.
	col.positions.end, err = col.admin.EndOffsets(ctx, all)
	if err != nil {
		return kafka.Unavailable(err)
	}
	return col.count(ctx)
}

// unfinished returns the usable storage partitions of c that a reader has yet to finish, in all generations.
func (col *collector) unfinished(
	ctx context.Context, progress *generation.Progress, c *rkcyv1.ConcernConfig, reader string, databases []databaseState,
) (tps []logrecord.TopicPartition, err error) {
	names := col.cfg.Router.Names()
	if position := positionOf(databases, reader); position == nil {
		tps, err = progress.Unfinished(ctx, c, reader)
	} else {
		tps = logrecord.Partitions(names.Of(c.GetName(), topology.KindStorage, c.GetGeneration()), c.GetPartitions())
		for _, p := range position.Unfinished(c) {
			tps = append(tps, logrecord.TopicPartition{
				Topic: names.Of(p.Concern, topology.KindStorage, p.Generation), Partition: p.Partition,
			})
		}
	}
	return slices.DeleteFunc(tps, func(tp logrecord.TopicPartition) bool {
		unusable := !col.usable(tp.Topic, topology.PartitionsOf(c, tp.Topic))
		if unusable && tp.Topic != names.StorageTopic(c.GetName()) { // checkPartitions reports the current topic
			col.positions.unavailable[[2]string{c.GetName(), reader}] = tp.Topic
		}
		return unusable
	}), err
}

// readPositions fetches the positions of a storage target's or change handler's group, and a change
// handler's errors.
func (col *collector) readPositions(ctx context.Context, group string, tps []logrecord.TopicPartition, isHandler bool) error {
	at, err := col.admin.GroupPositions(ctx, group, tps)
	if err != nil {
		return err
	}
	col.positions.committed[group] = map[logrecord.TopicPartition]int64{}
	col.positions.appliedSequence[group] = map[logrecord.TopicPartition]uint64{}
	for _, tp := range tps {
		metadata := changehandler.Metadata{Sequence: at[tp].AppliedOffset().Number}
		if isHandler {
			metadata, _ = changehandler.ParseMetadata(at[tp].Metadata)
		}
		// One failing change holds back a handler's offset. That is reported as a failure, and the later changes are no lag.
		col.positions.committed[group][tp] = max(at[tp].Offset, metadata.Next)
		if at[tp].Metadata != "" || !isHandler && at[tp].Offset < 0 { // a new target has no offset, and must apply all changes
			col.positions.appliedSequence[group][tp] = metadata.Sequence
		}
		if failure := metadata.Failure(); failure != "" {
			col.positions.handlerErrors[group] = append(col.positions.handlerErrors[group], failure)
		}
	}
	return nil
}

// countTimeout limits the time for counting records. The problems matter more than an exact lag.
const countTimeout = 10 * time.Second

// count counts the unprocessed records of all groups. It reads all partitions at once, because each
// separate read has a fixed cost.
func (col *collector) count(ctx context.Context) error {
	from, until := map[logrecord.TopicPartition]int64{}, map[logrecord.TopicPartition]int64{}
	col.positions.backlog = map[string]map[logrecord.TopicPartition]int64{}
	readers := map[logrecord.TopicPartition][]string{}
	sources := map[string]bool{}
	for _, c := range col.cfg.Router.Config().GetSources() {
		sources[col.cfg.Router.Names().SourceGroup(c.GetName())] = true
	}
	for group, tps := range col.positions.committed {
		col.positions.backlog[group] = map[logrecord.TopicPartition]int64{}
		for tp := range tps {
			at, end := col.position(group, tp), col.positions.end[tp]
			if sources[group] { // count offsets, because reading a foreign topic would hang at a batch that cannot be decoded
				col.positions.backlog[group][tp] = max(end-at, 0)
				continue
			}
			if end-at > col.countLimit(group) && col.positions.appliedSequence[group] != nil {
				at = end - 1 // read only the last record, for its sequence number
			}
			if at >= end || end-at > col.countLimit(group) {
				continue
			}
			if first, ok := from[tp]; !ok || at < first {
				from[tp] = at
			}
			until[tp] = end
			readers[tp] = append(readers[tp], group)
		}
	}
	if len(from) == 0 || !col.figures {
		return nil
	}
	readAt := time.Now() // the offsets are of this moment, so the time for reading the records must not count as lag
	reader, err := kafka.NewReader(col.cfg.Log)
	if err != nil {
		return err
	}
	defer reader.Close()
	ctx, cancel := context.WithTimeout(ctx, countTimeout)
	defer cancel()
	err = reader.FollowMany(ctx, from, until, func(batch []logrecord.Record) error {
		for _, r := range batch {
			tp := logrecord.TopicPartition{Topic: r.Topic, Partition: r.Partition}
			col.positions.lastSequence[tp] = max(col.positions.lastSequence[tp], r.Sequence)
			for _, group := range readers[tp] {
				ignored := r.IsCopy() && col.positions.appliedSequence[group] != nil // readers of changes apply only the original
				if r.Offset >= col.position(group, tp) && r.Offset < until[tp] && !ignored {
					col.positions.backlog[group][tp]++
				}
			}
		}
		return nil
	})
	col.positions.uncounted = err != nil || ctx.Err() != nil
	col.positions.ages = map[string]map[logrecord.TopicPartition]time.Duration{}
	for group := range col.positions.appliedSequence {
		col.positions.ages[group] = col.readAges(ctx, reader, group, readAt)
	}
	return nil
}

// readAges returns the age of a group's first unprocessed record in each partition that has one.
func (col *collector) readAges(
	ctx context.Context, reader *kafka.Reader, group string, readAt time.Time,
) map[logrecord.TopicPartition]time.Duration {
	from, until := map[logrecord.TopicPartition]int64{}, map[logrecord.TopicPartition]int64{}
	for tp := range col.positions.committed[group] {
		if at := col.position(group, tp); at < col.positions.end[tp] {
			from[tp], until[tp] = at, at+1
		}
	}
	if len(from) == 0 {
		return nil
	}
	ages := map[logrecord.TopicPartition]time.Duration{}
	_ = reader.FollowMany(ctx, from, until, func(batch []logrecord.Record) error { // after an error, an age is just unknown
		for _, r := range batch {
			if tp := (logrecord.TopicPartition{Topic: r.Topic, Partition: r.Partition}); r.Offset == from[tp] {
				ages[tp] = readAt.Sub(r.Time)
			}
		}
		return nil
	})
	return ages
}

// describeGroups describes groups, and waits up to describeTimeout for a rebalance of the processors to end. Until then,
// the brokers omit all assignments, so every partition would seem to have no owner, even when only a standby has joined.
func (col *collector) describeGroups(ctx context.Context, groups []string, processors string) (map[string]kafka.GroupInfo, error) {
	for end := time.Now().Add(describeTimeout); ; {
		infos, err := col.admin.DescribeGroups(ctx, groups)
		rebalancing := len(infos[processors].Members) > 0 && !infos[processors].Stable()
		if !rebalancing || time.Now().After(end) {
			return infos, err
		}
		select {
		case <-time.After(rebalancePoll):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}
