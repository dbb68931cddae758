package generation

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// lookupTimeout bounds a lookup of offsets.
	lookupTimeout = 5 * time.Second
	// primaryInterval is how often Await checks whether the primary has applied all retired
	// generations.
	primaryInterval = 500 * time.Millisecond
	// primaryWarnInterval is how often Await logs a warning while it waits.
	primaryWarnInterval = time.Minute
)

// AppliedOffsets queries the database of a storage target. For each partition of one generation of a
// Concern's storage topic, it returns the offset of the next change to apply.
type AppliedOffsets func(ctx context.Context, concern string, generation uint32, partitions int32) ([]int64, error)

// Passed reports whether the database has applied all changes in a retired generation of a Concern.
func (db AppliedOffsets) Passed(ctx context.Context, concern string, r *rkcyv1.RetiredGeneration) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	applied, err := db(ctx, concern, r.GetGeneration(), r.GetPartitions())
	if err != nil {
		return false, fmt.Errorf("read applied offsets: %w", err)
	}
	if len(r.GetStorageEnds()) != len(applied) {
		return false, fmt.Errorf("generation %d of Concern %s has %d partitions but %d end offsets", r.GetGeneration(), concern, len(applied), len(r.GetStorageEnds()))
	}
	for i, end := range r.GetStorageEnds() {
		if applied[i] < end {
			return false, nil
		}
	}
	return true, nil
}

// Missing describes the retired generations that the storage target must still apply before it can
// serve as the primary. A repartition copies into the new generation only the changes that the
// primary had not yet applied. Any other target must therefore read the earlier generations to
// their end.
func (db AppliedOffsets) Missing(ctx context.Context, target string, config *rkcyv1.PlatformConfig) ([]string, error) {
	return missing(target, config, func(concern string, r *rkcyv1.RetiredGeneration) (bool, error) { return db.Passed(ctx, concern, r) })
}

// MissingByGroupOffsets is like AppliedOffsets.Missing, but uses the group offsets of the target's
// storage workers.
func MissingByGroupOffsets(ctx context.Context, log kafka.Config, target string, config *rkcyv1.PlatformConfig) (out []string, err error) {
	err = withProgress(ctx, log, config, nil, func(p *Progress) error {
		out, err = missing(target, config, func(concern string, r *rkcyv1.RetiredGeneration) (bool, error) {
			return p.Passed(ctx, &rkcyv1.ConcernConfig{Name: concern}, r, target)
		})
		return err
	})
	return out, err
}

func missing(target string, config *rkcyv1.PlatformConfig, passed func(concern string, r *rkcyv1.RetiredGeneration) (bool, error)) (out []string, err error) {
	for _, c := range config.GetConcerns() {
		for _, r := range c.GetRetired() {
			if r.GetPrimary() == target {
				continue
			}
			if ok, err := passed(c.GetName(), r); err != nil {
				return nil, err
			} else if !ok {
				out = append(out, fmt.Sprintf("generation %d of Concern %s", r.GetGeneration(), c.GetName()))
			}
		}
	}
	return out, nil
}

// Primary is the storage target from which a processor loads instances.
type Primary struct {
	Name     string
	Database AppliedOffsets
	Log      kafka.Config
	Logger   *slog.Logger
}

// Await waits until the primary has no missing generations, and calls onWait before each wait. It
// returns false if ctx is done first. Call it before the processor joins its group, so that
// processors with another primary can keep working.
func (p Primary) Await(ctx context.Context, config *rkcyv1.PlatformConfig, onWait func()) bool {
	var lastWarning time.Time
	for ctx.Err() == nil {
		missing, err := p.Database.Missing(ctx, p.Name, config)
		if err == nil && len(missing) == 0 {
			return true
		}
		if err != nil { // a processor must be able to start while its database is unavailable
			if missing, err := MissingByGroupOffsets(ctx, p.Log, p.Name, config); err == nil && len(missing) == 0 {
				return true
			}
		}
		onWait()
		if time.Since(lastWarning) > primaryWarnInterval && ctx.Err() == nil {
			lastWarning = time.Now()
			detail := slog.String("missing", strings.Join(missing, ", "))
			if err != nil {
				detail = slog.Any("error", err)
			}
			p.Logger.Warn("the processor is waiting for its primary to apply the changes from before a repartition, during which another storage target was the primary",
				"target", p.Name, detail)
		}
		select {
		case <-ctx.Done():
		case <-time.After(primaryInterval):
		}
	}
	return false
}
