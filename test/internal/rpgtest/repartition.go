package rpgtest

import (
	"context"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/ops/repartition"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// ChangeConcerns modifies every Concern in the platform file. Running nodes keep their own copy.
func (w *Platform) ChangeConcerns(change func(*platformv1.Concern)) {
	w.Config = w.Config.Clone()
	for _, c := range w.Config.Concerns {
		change(c)
	}
}

// SetPartitions changes the number of partitions of every Concern.
func (w *Platform) SetPartitions(n int) {
	w.ChangeConcerns(func(c *platformv1.Concern) { c.Partitions = new(int32(n)) })
}

// PrepareRepartition returns an update that changes every Concern to n partitions.
func (w *Platform) PrepareRepartition(t *testing.T, ctx context.Context, n int) *rollout.Update {
	t.Helper()
	w.SetPartitions(n)
	u, err := rollout.PrepareUpdate(ctx, w.Kafka, w.Config)
	if err != nil {
		t.Fatal(err)
	}
	return u
}

// Repartition changes every Concern to n partitions.
func (w *Platform) Repartition(t *testing.T, ctx context.Context, n int) (*repartition.Result, error) {
	t.Helper()
	return w.RepartitionWithProgress(t, ctx, n, func(line string) { t.Log(line) })
}

// RepartitionWithProgress is like Repartition, but reports its progress to a function.
func (w *Platform) RepartitionWithProgress(t *testing.T, ctx context.Context, n int, progress func(string)) (*repartition.Result, error) {
	t.Helper()
	return repartition.Run(ctx, w.Kafka, w.Config, w.PrepareRepartition(t, ctx, n), "test", progress)
}
