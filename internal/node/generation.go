package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// drainedInterval is how often is looked whether a target has passed a former
// generation.
const drainedInterval = 200 * time.Millisecond

// writeGenerations writes one generation of the Concern's changes after the other: a later
// one begins when the target has all of the one before, so that the rows of an
// instance keep their order.
func (w *storageWorker) writeGenerations(ctx context.Context) error {
	for ctx.Err() == nil {
		v, _, _ := w.moves.look()
		c, err := topology.ConcernOf(v.GetConfig(), w.concern)
		if err != nil {
			return err
		}
		generation := c.GetGeneration()
		for _, r := range c.GetRetired() {
			if done, err := w.passed(ctx, r); err != nil || !done {
				// While the target is away its writer waits for it, and says so.
				generation = r.GetGeneration()
				break
			}
		}
		names := topology.NewNames(v.GetConfig())
		if generation == c.GetGeneration() {
			if err := w.tellAgain(ctx, names, c); err != nil {
				return err
			}
		}
		if err := w.writeGeneration(ctx, names.Of(w.concern, topology.KindStorage, generation), generation, w.untilPassed); err != nil {
			return err
		}
	}
	return nil
}

const (
	// toldInterval is how often is looked whether the brokers still know what the target
	// has passed.
	toldInterval = time.Hour
	// tellTimeout bounds the time that newer changes wait because they do not.
	tellTimeout = 30 * time.Second
)

// tellAgain tells the brokers that the target has passed former generations, where they do
// not know it: topics are removed by that. A process that died may not have told it, and
// brokers forget it when nobody has subscribed to a topic for a week. A writer of the
// generation begins with telling it.
func (w *storageWorker) tellAgain(ctx context.Context, names topology.Names, c *rkcyv1.ConcernConfig) error {
	for _, r := range w.untold(ctx, names, c, c.GetRetired()) {
		now, stop := context.WithTimeout(ctx, tellTimeout)
		err := w.writeGeneration(now, names.Of(w.concern, topology.KindStorage, r.GetGeneration()), r.GetGeneration(), func(ctx context.Context, _ uint32) {
			for len(w.untold(ctx, names, c, []*rkcyv1.RetiredGeneration{r})) > 0 {
				select {
				case <-ctx.Done():
				case <-time.After(drainedInterval):
				}
			}
		})
		stop()
		if err != nil {
			return err
		}
	}
	return nil
}

// untold returns the former generations, of those that the target has passed, of which the
// brokers do not know that. Of brokers that do not answer there are none: it is not urgent.
func (w *storageWorker) untold(ctx context.Context, names topology.Names, c *rkcyv1.ConcernConfig, passed []*rkcyv1.RetiredGeneration) (out []*rkcyv1.RetiredGeneration) {
	if len(passed) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	admin, err := kafka.NewAdmin(w.stream)
	if err != nil {
		return nil
	}
	defer admin.Close()
	topics, err := admin.Topics(ctx)
	if err != nil {
		return nil
	}
	for _, r := range passed {
		if known, err := passedBy(ctx, admin, topics, names, c, r, []string{w.target}); err == nil && !known {
			out = append(out, r)
		}
	}
	return out
}

// writeGeneration runs the writer of one generation until the last function returns, which
// does so at the latest when its context ends.
func (w *storageWorker) writeGeneration(ctx context.Context, topic string, generation uint32, until func(context.Context, uint32)) error {
	now, err := w.open(topic, generation)
	if err != nil {
		return err
	}
	w.now.Store(&now)
	run, stop := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer stop()
		until(run, generation)
	}()
	err = now.Run(run)
	stop()
	<-done
	return err
}

// untilPassed returns when a generation is a former one and the target has passed it, when
// the brokers have forgotten that of another one, or when ctx ends.
func (w *storageWorker) untilPassed(ctx context.Context, generation uint32) {
	look := time.NewTicker(w.toldInterval)
	defer look.Stop()
	for ctx.Err() == nil {
		v, _, changed := w.moves.look()
		c, _ := topology.ConcernOf(v.GetConfig(), w.concern)
		pause := make(<-chan time.Time)
		for _, r := range c.GetRetired() {
			if r.GetGeneration() == generation {
				if done, err := w.passed(ctx, r); err == nil && done {
					return
				}
				pause = time.After(drainedInterval)
			}
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-pause:
		case <-look.C:
			if generation == c.GetGeneration() && len(w.untold(ctx, topology.NewNames(v.GetConfig()), c, c.GetRetired())) > 0 {
				return
			}
		}
	}
}

// retiredKept is how long the topics of a former generation stay after the
// switch, for edges that did not hear of it.
const retiredKept = time.Hour

// removeRetired deletes topics of former generations that every target has
// passed; one that a target has not passed holds up no other. The storage topic stays if
// changes are to be kept for ever: a target that is added later begins with it.
func removeRetired(ctx context.Context, logger *slog.Logger, admin *kafka.Admin, p *rkcyv1.PlatformConfig, targets []string, now time.Time) error {
	names := topology.NewNames(p)
	topics, err := admin.Topics(ctx)
	if err != nil {
		return err
	}
	var faults []error
	for _, c := range p.GetConcerns() {
		for _, r := range c.GetRetired() {
			if now.Sub(time.UnixMilli(r.GetTimeMs())) < retiredKept {
				continue
			}
			var old []string
			for _, kind := range []topology.Kind{topology.KindProcess, topology.KindState, topology.KindStorage, topology.KindJournal} {
				topic := names.Of(c.GetName(), kind, r.GetGeneration())
				if _, exists := topics[topic]; exists && (kind != topology.KindStorage || c.GetStorageRetentionMs() > 0) {
					old = append(old, topic)
				}
			}
			if len(old) == 0 {
				continue
			}
			passed, err := passedBy(ctx, admin, topics, names, c, r, append(targets, consumersOf(c)...))
			if err == nil && passed {
				passed, err = isForwarded(ctx, admin, topics, names, c.GetName(), r)
			}
			if err == nil && !passed {
				continue
			}
			if err == nil {
				err = admin.DeleteTopics(ctx, old)
			}
			if err != nil {
				faults = append(faults, fmt.Errorf("generation %d of Concern %s: %w", r.GetGeneration(), c.GetName(), err))
				continue
			}
			logger.Info("topics of a former generation were removed", "concern", c.GetName(), "generation", r.GetGeneration())
		}
	}
	return errors.Join(faults...)
}

// isForwarded reports whether the processors have forwarded every request in a retired process
// topic. Time proves nothing: they may have been down since the topic was retired.
func isForwarded(ctx context.Context, admin *kafka.Admin, topics map[string]int, names topology.Names, concern string, r *rkcyv1.RetiredGeneration) (bool, error) {
	topic := names.Of(concern, topology.KindProcess, r.GetGeneration())
	if _, exists := topics[topic]; !exists {
		return true, nil
	}
	tps := make([]record.TopicPartition, len(r.GetProcessEnds()))
	for i := range tps {
		tps[i] = record.TopicPartition{Topic: topic, Partition: int32(i)} //nolint:gosec // below Partitions
	}
	committed, err := admin.GroupOffsets(ctx, names.ProcessGroup(), tps)
	if err != nil {
		return false, err
	}
	ends, err := admin.EndOffsets(ctx, tps)
	if err != nil {
		return false, err
	}
	for i, moved := range r.GetProcessEnds() {
		if max(committed[tps[i]], moved) < ends[tps[i]] {
			return false, nil
		}
	}
	return true, nil
}

// passedBy reports whether every target has all of a former generation, as the
// groups of their writers tell. One whose storage topic is not there any more had been
// passed when its removal began.
func passedBy(
	ctx context.Context, admin *kafka.Admin, topics map[string]int, names topology.Names, c *rkcyv1.ConcernConfig, r *rkcyv1.RetiredGeneration, targets []string,
) (bool, error) {
	name := c.GetName()
	topic := names.Of(name, topology.KindStorage, r.GetGeneration())
	if _, exists := topics[topic]; !exists {
		return true, nil
	}
	tps := make([]record.TopicPartition, r.GetPartitions())
	for i := range tps {
		tps[i] = record.TopicPartition{Topic: topic, Partition: int32(i)} //nolint:gosec // below Partitions
	}
	for _, t := range targets {
		if own := topology.ChangeHandlerOf(c, t); own != nil {
			if further, err := isFurther(ctx, admin, names, c, r, own); err != nil {
				return false, err
			} else if further {
				continue
			}
		}
		applied, err := admin.GroupPositions(ctx, names.StorageGroup(name, t), tps)
		if err != nil {
			return false, err
		}
		for i, end := range r.GetStorageEnds() {
			if applied[tps[i]].Done() < end {
				return false, nil
			}
		}
	}
	return len(targets) > 0, nil
}

// removeFormer is removeRetired for the targets that the published version and
// the platform file name.
func (c *chores) removeFormer(ctx context.Context, now time.Time) {
	ctx, cancel := context.WithTimeout(ctx, choreTimeout)
	defer cancel()
	if err := removeRetired(ctx, c.cfg.Logger, c.admin, c.router.Config(), c.targets(), now); err != nil {
		c.failed(ctx, "topics of former generations could not be removed", err)
	}
}
