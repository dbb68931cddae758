package trigger

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Stalls returns the stalls of this edge's sources. It is safe for concurrent use.
func (r *Runner) Stalls() (stalls []*rkcyv1.Problem) {
	for _, s := range r.stalls.Range {
		if stall, ok := s.(*rkcyv1.Problem); ok {
			stalls = append(stalls, proto.CloneOf(stall))
		}
	}
	slices.SortFunc(stalls, func(a, b *rkcyv1.Problem) int { return cmp.Compare(a.GetSource(), b.GetSource()) })
	return stalls
}

// start begins to read the assigned partitions. A partition without a safe position stays in
// s.assigned and is reported as a stall.
func (s *source) start(ctx context.Context) error {
	if len(s.assigned) == 0 || time.Now().Before(s.retry) {
		return nil
	}
	s.retry = time.Now().Add(commitInterval)
	parts, rejections, err := s.locate(ctx)
	if err != nil {
		return err
	}
	s.report(rejections)
	first := map[logrecord.TopicPartition]kafka.Position{}
	var guarded []int32
	for tp, p := range parts {
		// Commit before RecordStart. After that, a missing offset counts as lost, so a crash in between would stall the source.
		if !p.committed.IsGenuine() {
			p.committed = p.position()
			first[tp] = p.committed
		}
		if tp.Topic == s.GetTopic() {
			guarded = append(guarded, tp.Partition)
		}
	}
	if err := s.group.Commit(first); err != nil { // usually a rebalance, which the next Poll completes
		s.runner.Logger.Warn("cannot commit the first position of a source; retrying", "source", s.GetName(), "error", err)
		return nil
	}
	if err := s.guard.RecordStart(ctx, s.GetTopic(), guarded); err != nil {
		return err
	}
	for tp, p := range parts {
		p.ctx, p.stop = context.WithCancel(context.WithoutCancel(ctx))
		s.mu.Lock()
		s.parts[tp] = p
		s.mu.Unlock()
		if err := s.group.Start(tp, p.from); err != nil {
			return err
		}
	}
	s.assigned = slices.Collect(maps.Keys(rejections))
	if s.full {
		return s.group.Pause(slices.Collect(maps.Keys(parts))...)
	}
	return nil
}

// locate returns, for each partition in s.assigned, either its start position or the reason why it
// must not start.
//
// s.guard does not check the offsets of the redrive topic. If the group's offset there is missing or was reset
// by a tool, the source reads that topic from the beginning. That is safe, because a redrive has the idempotency
// key of its original, and says from when that key must have been remembered.
func (s *source) locate(ctx context.Context) (map[logrecord.TopicPartition]*partition, map[logrecord.TopicPartition]error, error) {
	committed, err := s.group.Committed(ctx, s.assigned)
	if err != nil {
		return nil, nil, err
	}
	guarded := maps.Clone(committed)
	maps.DeleteFunc(guarded, func(tp logrecord.TopicPartition, _ kafka.Position) bool { return tp.Topic != s.GetTopic() })
	rejections, err := s.guard.Check(ctx, guarded)
	if err != nil {
		return nil, nil, err
	}
	maps.Copy(rejections, s.diverged)
	var first []int64
	if len(guarded) > 0 {
		if err := s.checkTopicID(ctx); err != nil {
			return nil, nil, err
		}
		if first, err = s.guard.FirstOffsets(ctx, s.GetTopic(), s.proposeFirstOffsets); err != nil {
			return nil, nil, err
		}
	}
	lows, ends, err := s.offsetRanges(ctx)
	if err != nil {
		return nil, nil, err
	}
	parts := map[logrecord.TopicPartition]*partition{}
	for _, tp := range s.assigned {
		p := newPartition(committed[tp])
		switch {
		case rejections[tp] != nil:
			continue
		case tp.Topic == s.GetTopic():
			if err := s.place(p, tp, first, lows[tp], ends[tp]); err != nil {
				rejections[tp] = fmt.Errorf("%w; %s", err, s.guard.Remedy())
				continue
			}
		case p.committed.IsGenuine() && p.next <= ends[tp]:
			p.next = max(p.next, lows[tp])
			p.from = p.next
		default:
			p.from, p.next = lows[tp], lows[tp]
		}
		parts[tp] = p
	}
	return parts, rejections, nil
}

// place sets the offsets at which a partition of the source's topic starts, or returns the reason why it must not
// start. first holds the offsets at which the source began. The partition's log spans the offsets [low, end).
func (s *source) place(p *partition, tp logrecord.TopicPartition, first []int64, low, end int64) error {
	switch {
	case p.topicID != "" && p.topicID != s.topicID:
		return fmt.Errorf("topic %s was deleted and recreated after group %s had reached offset %d of partition %d",
			tp.Topic, s.guard.Group, p.next, tp.Partition)
	case p.next >= 0: // the group has an offset
	case int(tp.Partition) >= len(first):
		p.next = 0 // the partition was added after the source began, so all its records are new
	case s.GetFrom() == "latest":
		p.next = first[tp.Partition]
	default:
		p.next = low
	}
	if p.next < low || p.next > end {
		return fmt.Errorf("group %s must continue at offset %d of %s[%d], but the log has only offsets %d to %d",
			s.guard.Group, p.next, tp.Topic, tp.Partition, low, end)
	}
	p.topicID, p.from = s.topicID, p.next
	if p.last.offset >= low {
		p.from = p.last.offset // reread that record; see partition.contradicts
	}
	return nil
}

// proposeFirstOffsets returns the offsets at which the source would begin now, indexed by partition.
func (s *source) proposeFirstOffsets(ctx context.Context) ([]int64, error) {
	topics, err := s.admin.Topics(ctx)
	if err != nil {
		return nil, err
	}
	tps := make([]logrecord.TopicPartition, topics[s.GetTopic()])
	if len(tps) == 0 {
		return nil, fmt.Errorf("topic %s does not exist, or has a partition without a leader", s.GetTopic())
	}
	for i := range tps {
		tps[i] = logrecord.TopicPartition{Topic: s.GetTopic(), Partition: int32(i)}
	}
	offsets := s.admin.LowWatermarks
	if s.GetFrom() == "latest" {
		offsets = s.admin.StableOffsets // the records of an open transaction are still to come
	}
	at, err := offsets(ctx, tps)
	first := make([]int64, len(tps))
	for i, tp := range tps {
		first[i] = at[tp]
	}
	return first, err
}

// offsetRanges returns the first and the end offset of each partition in s.assigned.
func (s *source) offsetRanges(ctx context.Context) (lows, ends map[logrecord.TopicPartition]int64, err error) {
	if lows, err = s.admin.LowWatermarks(ctx, s.assigned); err == nil {
		ends, err = s.admin.EndOffsets(ctx, s.assigned)
	}
	return lows, ends, err
}

// report records a stall for the source if any partition was rejected, and clears the stall
// otherwise.
func (s *source) report(rejections map[logrecord.TopicPartition]error) {
	if len(rejections) == 0 {
		s.runner.stalls.Delete(s)
		return
	}
	var partitions []int32
	for tp := range rejections {
		partitions = append(partitions, tp.Partition)
	}
	slices.Sort(partitions)
	first := rejections[logrecord.TopicPartition{Topic: s.GetTopic(), Partition: partitions[0]}]
	stall := health.OffsetLost.New(first.Error(), "see the runbook partition-stalled for how to find the correct offsets")
	stall.Source, stall.Partitions, stall.SinceMs = s.GetName(), partitions, time.Now().UnixMilli()
	known, _ := s.runner.stalls.Load(s)
	if last, ok := known.(*rkcyv1.Problem); ok {
		stall.SinceMs = last.GetSinceMs()
	} else {
		s.runner.Logger.Error("a source has stopped", "source", s.GetName(), "partitions", stall.GetPartitions(), "error", stall.GetCause())
	}
	s.runner.stalls.Store(s, stall)
}

// halt stops reading, because one of the partitions continues with a batch that cannot be decoded, and reports a
// stall. The admitted records still finish, so the committed offset of that partition is the offset of the batch.
// The source stays halted until it is paused, or its process restarts.
func (s *source) halt(cause error) error {
	s.halted = true
	stall := health.UndecodableBatch.New(fmt.Sprintf("group %s cannot continue in topic %s: %v", s.guard.Group, s.GetTopic(), cause),
		"see the runbook partition-stalled for how to skip the batch")
	stall.Source, stall.SinceMs = s.GetName(), time.Now().UnixMilli()
	started := slices.Collect(maps.Keys(s.parts)) // only this goroutine changes the map
	for _, tp := range started {
		if tp.Topic == s.GetTopic() {
			stall.Partitions = append(stall.Partitions, tp.Partition)
		}
	}
	slices.Sort(stall.GetPartitions())
	s.runner.Logger.Error("a source has stopped", "source", s.GetName(), "partitions", stall.GetPartitions(), "error", stall.GetCause())
	s.runner.stalls.Store(s, stall)
	return s.group.Pause(started...)
}
