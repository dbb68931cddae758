package node

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Watermarks is the part of a storage.Target that tells how far it is.
type AppliedOffsets interface {
	AppliedOffsets(ctx context.Context, partitions []storage.Partition) (map[storage.Partition]storage.AppliedOffset, error)
}

// PrimaryLacks returns what a storage target has to have before processors may read from it,
// and does not: former generations of Concerns, in words. The storage topics of a generation
// begin with what the primary of that time did not have, so another one has to have all that
// was before.
func PrimaryLacks(ctx context.Context, target AppliedOffsets, name string, p *rkcyv1.PlatformConfig) ([]string, error) {
	return lacking(name, p, func(concern string, r *rkcyv1.RetiredGeneration) (bool, error) {
		return hasPassed(ctx, target, concern, r)
	})
}

func lacking(name string, p *rkcyv1.PlatformConfig, passed func(concern string, r *rkcyv1.RetiredGeneration) (bool, error)) (lacks []string, err error) {
	for _, c := range p.GetConcerns() {
		for _, r := range c.GetRetired() {
			if r.GetPrimary() == name {
				continue
			}
			if has, err := passed(c.GetName(), r); err != nil {
				return nil, err
			} else if !has {
				lacks = append(lacks, fmt.Sprintf("generation %d of Concern %s", r.GetGeneration(), c.GetName()))
			}
		}
	}
	return lacks, nil
}

// hasPassed reports whether a target has all of a former generation of a Concern.
func hasPassed(ctx context.Context, target AppliedOffsets, name string, r *rkcyv1.RetiredGeneration) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	ask := make([]storage.Partition, r.GetPartitions())
	for i := range ask {
		ask[i] = storage.Partition{Concern: name, Generation: r.GetGeneration(), Partition: int32(i)} //nolint:gosec // below Partitions
	}
	marks, err := target.AppliedOffsets(ctx, ask)
	if err != nil {
		return false, fmt.Errorf("watermarks: %w", err)
	}
	if len(r.GetStorageEnds()) != len(ask) {
		return false, fmt.Errorf("generation %d of Concern %s has no ends", r.GetGeneration(), name)
	}
	for i, end := range r.GetStorageEnds() {
		if marks[ask[i]].Next < end {
			return false, nil
		}
	}
	return true, nil
}

// toldLacks is PrimaryLacks by what the target's storage workers have told the brokers.
func toldLacks(ctx context.Context, log kafka.Config, name string, p *rkcyv1.PlatformConfig) ([]string, error) {
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		return nil, err
	}
	defer admin.Close()
	topics, err := admin.Topics(ctx)
	if err != nil {
		return nil, err
	}
	return lacking(name, p, func(concern string, r *rkcyv1.RetiredGeneration) (bool, error) {
		return passedBy(ctx, admin, topics, topology.NewNames(p), &rkcyv1.ConcernConfig{Name: concern}, r, []string{name})
	})
}

const (
	// primaryInterval is how often is looked whether the primary has what it must have.
	primaryInterval = 500 * time.Millisecond
	// primaryTold is how often is said that it does not.
	primaryTold = time.Minute
)

// awaitPrimary waits until the processor may read from its primary; false: ctx has ended. It
// has not joined its group yet, so others, which have another primary, go on.
func (r *processorRole) awaitPrimary(ctx context.Context, primary *platformv1.Target, p *rkcyv1.PlatformConfig) bool {
	var told time.Time
	for ctx.Err() == nil {
		lacks, err := PrimaryLacks(ctx, r.targets[primary.GetName()], primary.GetName(), p)
		if err != nil { // processors start without their database, too
			if told, unknown := toldLacks(ctx, r.cfg.log(), primary.GetName(), p); unknown == nil && len(told) == 0 {
				return true
			}
		}
		if err == nil && len(lacks) == 0 {
			return true
		}
		r.set(nil) // the one before has ended
		if time.Since(told) > primaryTold && ctx.Err() == nil {
			told = time.Now()
			args := []any{"target", primary.GetName(), "lacks", strings.Join(lacks, ", ")}
			if err != nil {
				args = []any{"target", primary.GetName(), "error", err}
			}
			r.cfg.Logger.Warn("the processor waits: partitions were changed while another storage target was the primary, and this one has not all that was before", args...)
		}
		select {
		case <-ctx.Done():
		case <-time.After(primaryInterval):
		}
	}
	return false
}
