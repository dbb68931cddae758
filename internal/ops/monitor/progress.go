package monitor

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// progressInterval is the interval between samples of the offsets.
	progressInterval = 10 * time.Second
	// ProgressSamples is the number of consecutive samples in which an offset must stay unchanged
	// before a stall is reported.
	ProgressSamples = 6
)

// Progress finds partitions whose committed offset does not advance although records are waiting.
// It thus detects stalls that no component reports. It uses only offsets from the brokers, and
// counts samples instead of measuring time, so neither clock skew nor a broker outage can cause a
// false alarm. It is not safe for concurrent use.
type Progress struct {
	cfg Config
	// waiting holds the partitions that had a backlog in the latest sample.
	waiting map[groupPartition]waitingPosition
}

// NewProgress returns a Progress that has taken no samples.
func NewProgress(cfg Config) *Progress { return &Progress{cfg: cfg} }

type groupPartition struct {
	group string
	tp    logrecord.TopicPartition
}

type waitingPosition struct {
	offset int64
	// repeats is the number of consecutive samples, after the first, in which the committed offset was unchanged.
	repeats int
	since   time.Time
}

// watchedGroup is a consumer group whose progress on one topic is monitored. Its target field names the storage
// target or change handler that the group belongs to, and is empty for the processors' group.
type watchedGroup struct {
	concern, target, group string
	partitions             []logrecord.TopicPartition
}

// WatchProgress samples offsets until ctx is done. WatchProblems publishes the stalls that it finds.
func (m *Monitor) WatchProgress(ctx context.Context) error {
	admin, err := kafka.SharedAdmin(m.cfg.Log)
	if err != nil {
		return err
	}
	defer admin.Close()
	for supervise.Sleep(ctx, progressInterval) == nil {
		stalls := m.progress.Sample(ctx, admin)
		m.unmoved.Store(&stalls)
	}
	return nil
}

// groups returns the consumer groups to watch. It includes only the groups that the node's roles
// belong to, because the node may lack permission to describe the others.
func (w *Progress) groups(ctx context.Context, admin *kafka.Admin) (out []watchedGroup) {
	names, state := w.cfg.Router.Names(), w.cfg.State()
	for _, name := range w.cfg.Concerns {
		tps := slices.DeleteFunc(logrecord.Partitions(names.ProcessTopic(name), w.cfg.Router.Partitions(name)),
			func(tp logrecord.TopicPartition) bool { return state != nil && state.Paused(name, tp.Partition) != nil })
		out = append(out, watchedGroup{name, "", names.ProcessGroup(), tps})
	}
	ctx, cancel := context.WithTimeout(ctx, progressInterval)
	defer cancel()
	readers := w.cfg.Readers()
	unfinished, err := w.cfg.unfinished(ctx, admin, readers)
	if err != nil {
		w.cfg.Logger.Debug("cannot read offsets to check the progress of all readers", "error", err)
	}
	for _, s := range readers {
		if tps := unfinished[readerID{s.Concern, s.Target}]; len(tps) > 0 && !w.cfg.targetPaused(s.Target) {
			oldest := tps[0].Topic // the offsets of later generations stand still until this one is finished
			tps = slices.DeleteFunc(tps, func(tp logrecord.TopicPartition) bool { return tp.Topic != oldest })
			out = append(out, watchedGroup{s.Concern, s.Target, s.Group, tps})
		}
	}
	return out
}

// Sample reads all offsets once, and returns the partitions that have made no progress.
func (w *Progress) Sample(ctx context.Context, admin *kafka.Admin) (stalls []*rkcyv1.Problem) {
	waiting := map[groupPartition]waitingPosition{}
	for _, g := range w.groups(ctx, admin) {
		offsets, err := backlogged(ctx, admin, g.group, g.partitions)
		if err != nil { // forget this group's earlier samples; the status command reports broker and topic errors
			w.cfg.Logger.Debug("cannot read offsets to check progress", "group", g.group, "error", err)
			continue
		}
		stall := noProgress(g)
		for _, tp := range g.partitions {
			offset, ok := offsets[tp]
			if !ok {
				continue
			}
			key := groupPartition{g.group, tp}
			at, known := w.waiting[key]
			at.repeats++
			if !known || at.offset != offset {
				at = waitingPosition{offset: offset, since: time.Now()}
			}
			waiting[key] = at
			if at.repeats >= ProgressSamples {
				stall.Partitions = append(stall.Partitions, tp.Partition)
				stall.SinceMs = max(stall.GetSinceMs(), quantity.FloorUnixMs(at.since))
			}
		}
		if len(stall.GetPartitions()) > 0 {
			stalls = append(stalls, stall)
		}
	}
	w.waiting = waiting
	return stalls
}

func noProgress(g watchedGroup) *rkcyv1.Problem {
	p := health.NoProgress.New(
		fmt.Sprintf("records are waiting, but the offset of group %s has not moved for %v", g.group, ProgressSamples*progressInterval),
		"read the log of the process that owns the partition, and restart it so that another process takes over")
	p.Concern, p.Target = g.concern, g.target
	return p
}

// backlogged returns the committed offsets of the partitions in which a group has records to read.
func backlogged(
	ctx context.Context, admin *kafka.Admin, group string, tps []logrecord.TopicPartition,
) (map[logrecord.TopicPartition]int64, error) {
	if len(tps) == 0 {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, progressInterval)
	defer cancel()
	ends, err := admin.EndOffsets(ctx, tps)
	if err != nil {
		return nil, err
	}
	committed, err := admin.GroupOffsets(ctx, group, tps)
	if err != nil {
		return nil, err
	}
	starts, err := admin.LowWatermarks(ctx, tps)
	if err != nil {
		return nil, err
	}
	out := map[logrecord.TopicPartition]int64{}
	for _, tp := range tps {
		if max(committed[tp], starts[tp]) < ends[tp] {
			out[tp] = committed[tp]
		}
	}
	return out, nil
}
