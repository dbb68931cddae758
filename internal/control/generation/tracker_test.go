package generation

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func version(number uint64, generation uint32) *rkcyv1.PlatformVersion {
	return &rkcyv1.PlatformVersion{Version: number, Config: &rkcyv1.PlatformConfig{
		Concerns: []*rkcyv1.ConcernConfig{{Name: "player", Generation: generation}},
	}}
}

func TestTrackerStopsProcessorDuringRepartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tracker := NewTracker()
		tracker.Update(version(1, 0))
		var running atomic.Uint64 // the processor's version, or 0 while it is stopped
		go tracker.Run(t.Context(), slog.New(slog.DiscardHandler), func(ctx context.Context, v *rkcyv1.PlatformVersion) error {
			running.Store(v.GetVersion())
			<-ctx.Done()
			running.Store(0)
			return nil
		})
		start := func(id string) func() { return func() { tracker.announce(&rkcyv1.Operation{Id: id}) } }
		end := func(id string) func() {
			return func() { tracker.announce(&rkcyv1.Operation{Id: id, Outcome: "failed"}) }
		}
		publish := func(number uint64, generation uint32) func() {
			return func() { tracker.Update(version(number, generation)) }
		}
		for _, step := range []struct {
			name  string
			event func()
			want  uint64
		}{
			{"start", func() {}, 1},
			{"a version with the same generations", publish(2, 0), 1},
			{"a repartition starts", start("a"), 0},
			{"another repartition ends", end("b"), 0},
			{"the repartition fails", end("a"), 2},
			{"a second repartition starts", start("c"), 0},
			{"it publishes a new generation", publish(3, 1), 3},
			{"an old version arrives late", publish(2, 0), 3},
			{"a third repartition starts", start("d"), 0},
			{"its lease expires", func() { time.Sleep(registry.RepartitionLease) }, 3},
			{"a new generation without an announcement", publish(4, 2), 4},
		} {
			step.event()
			synctest.Wait()
			if got := running.Load(); got != step.want {
				t.Fatalf("%s: the processor runs version %d, want %d", step.name, got, step.want)
			}
		}
	})
}

func TestTrackerRestartsProcessorWithNewMessageLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tracker := NewTracker()
		var limit atomic.Int64
		for i, want := range []int64{1 << 20, 2 << 20} {
			v := version(uint64(i+1), 1)
			v.Config.MaxMessageBytes = want
			tracker.Update(v)
			if i == 0 {
				go tracker.Run(t.Context(), slog.New(slog.DiscardHandler), func(ctx context.Context, v *rkcyv1.PlatformVersion) error {
					limit.Store(v.GetConfig().GetMaxMessageBytes())
					<-ctx.Done()
					return nil
				})
			}
			synctest.Wait()
			if limit.Load() != want {
				t.Errorf("the processor has the limit %d, want %d", limit.Load(), want)
			}
		}
	})
}
