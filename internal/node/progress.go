package node

import (
	"context"
	"fmt"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// progressInterval is how often the progress watch reads offsets.
	progressInterval = 10 * time.Second
	// progressSamples is how many consecutive samples must repeat a position before it is reported.
	progressSamples = 6
)

// progressWatch finds partitions whose committed offset does not move although records are waiting.
// It catches the causes that no part reports. It uses only offsets from the brokers and counts samples,
// so neither clock skew nor a time in which the brokers were unreachable can make it fire.
type progressWatch struct {
	node   *Node
	router *topology.Router
	// waiting holds the partitions that had a backlog in the latest sample.
	waiting map[groupPartition]waitingPosition
}

type groupPartition struct {
	group string
	tp    record.TopicPartition
}

type waitingPosition struct {
	offset int64
	// repeats counts the later samples that had the same offset.
	repeats int
	since   time.Time
}

// watchedGroup is a consumer group on one topic. target is empty for the processors.
type watchedGroup struct {
	concern, target, group, topic string
}

// run samples until ctx ends.
func (w *progressWatch) run(ctx context.Context) error {
	admin, err := kafka.NewAdmin(w.node.cfg.log())
	if err != nil {
		return err
	}
	defer admin.Close()
	tick := time.NewTicker(progressInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		w.sample(ctx, admin)
	}
}

// groups returns the groups that the node's roles take part in, and therefore may describe.
func (w *progressWatch) groups() (out []watchedGroup) {
	names := w.router.Names()
	if w.node.cfg.Roles.Processor {
		for _, c := range w.node.cfg.usedConcerns() {
			name := c.Definition.Name
			out = append(out, watchedGroup{name, "", names.ProcessGroup(), names.ProcessTopic(name)})
		}
	}
	for _, s := range w.node.StorageStatus() {
		if !w.node.presence.targetPaused(s.Target) {
			out = append(out, watchedGroup{s.Concern, s.Target, names.StorageGroup(s.Concern, s.Target), names.StorageTopic(s.Concern)})
		}
	}
	return out
}

// sample reads all offsets once and passes the result to the stall monitor.
func (w *progressWatch) sample(ctx context.Context, admin *kafka.Admin) {
	var stalls []*rkcyv1.Stall
	waiting := map[groupPartition]waitingPosition{}
	for _, g := range w.groups() {
		tps := w.unpaused(g)
		offsets, err := backlogged(ctx, admin, g.group, tps)
		if err != nil { // counting starts again; status reports brokers and topics by itself
			w.node.cfg.Logger.Debug("offsets for the progress watch could not be read", "group", g.group, "error", err)
			continue
		}
		stall := noProgress(g)
		for _, tp := range tps {
			offset, ok := offsets[tp]
			if !ok {
				continue
			}
			key := groupPartition{g.group, tp}
			at, known := w.waiting[key]
			if at.repeats++; !known || at.offset != offset {
				at = waitingPosition{offset: offset, since: time.Now()}
			}
			if waiting[key] = at; at.repeats >= progressSamples {
				stall.Partitions, stall.SinceMs = append(stall.Partitions, tp.Partition), max(stall.GetSinceMs(), at.since.UnixMilli())
			}
		}
		if len(stall.GetPartitions()) > 0 {
			stalls = append(stalls, stall)
		}
	}
	w.waiting = waiting
	w.node.stalls.unmoved.Store(&stalls)
}

func (w *progressWatch) unpaused(g watchedGroup) (tps []record.TopicPartition) {
	state := w.node.presence.state.Load()
	for p := range w.router.Partitions(g.concern) {
		if g.target != "" || state == nil || state.Paused(g.concern, p) == nil {
			tps = append(tps, record.TopicPartition{Topic: g.topic, Partition: p})
		}
	}
	return tps
}

func noProgress(g watchedGroup) *rkcyv1.Stall {
	return &rkcyv1.Stall{
		Concern: g.concern, Target: g.target, Reason: registry.StallNoProgress,
		Cause:  fmt.Sprintf("records are waiting, but the offset of group %s has not moved for %v", g.group, progressSamples*progressInterval),
		Remedy: "read the log of the process that owns the partition, and restart it so that another one takes over",
	}
}

// backlogged returns the committed offsets of the partitions in which a group has records to read.
func backlogged(ctx context.Context, admin *kafka.Admin, group string, tps []record.TopicPartition) (map[record.TopicPartition]int64, error) {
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
	out := map[record.TopicPartition]int64{}
	for _, tp := range tps {
		if max(committed[tp], starts[tp]) < ends[tp] {
			out[tp] = committed[tp]
		}
	}
	return out, nil
}
