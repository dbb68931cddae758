package processor

import (
	"context"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
)

// A replay that fails halfway must not have written effects that depend on the missing ones.
func TestReplayWritesEffectsInOrder(t *testing.T) {
	t.Parallel()
	// An outcome record without its commit markers would let a list miss a transaction that a lookup reports as
	// committed. A deleted state record without the outcome record would make a lookup report it as unknown.
	kinds := []string{"process", "storage", "state"}
	for failing, kind := range kinds[:len(kinds)-1] {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			r, tail := newRig(t, 1), engine.NewTail(0)
			producer, err := kafka.NewProducer(r.cfg)
			if err != nil {
				t.Fatal(err)
			}
			defer producer.Close()
			// The failing record goes to a partition that does not exist.
			for i, effects := range []*[]logrecord.Record{&tail.Messages, &tail.Changes, &tail.State} {
				*effects = []logrecord.Record{{Topic: r.partitionsOf(kinds[i])[0].Topic, Key: []byte("saga")}}
				if i == failing {
					(*effects)[0].Partition = 1
				}
			}
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			if _, err := resend(ctx, producer, tail); err == nil {
				t.Fatal("the replay succeeded")
			}
			for _, later := range kinds[failing+1:] {
				tp := r.partitionsOf(later)[0]
				last, err := producer.Deliver(t.Context(), []logrecord.Record{{Topic: tp.Topic, Key: []byte("next")}}).Wait(t.Context())
				if err != nil || last[tp] != 0 {
					t.Errorf("%d records were written to the %s topic (%v)", last[tp], later, err)
				}
			}
		})
	}
}
