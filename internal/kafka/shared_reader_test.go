package kafka_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
)

func TestSharedReaderServesConcurrentReads(t *testing.T) {
	t.Parallel()
	const partitions = 3
	b := newFixture(t, partitions)
	ctx := within(t, 2*time.Minute)
	values := numbered(8)
	for p := range int32(partitions) {
		for _, v := range values {
			b.write(ctx, t, b.record(p, v))
		}
	}
	noError(t, b.admin.DeleteRecordsBefore(ctx, map[logrecord.TopicPartition]int64{b.tp(1): 3, b.tp(2): 8}))
	cfg := b.cfg
	cfg.Shared = must[*kafka.SharedReader](t)(kafka.NewSharedReader(cfg, b.admin))
	defer cfg.Shared.Close()
	r := must[*kafka.Reader](t)(kafka.NewReader(cfg)) // opens no client, so the goroutines can share it
	defer r.Close()

	failure := errors.New("on purpose")
	if _, err := r.ReadTo(ctx, b.tp(0), 0, func(logrecord.Record) error { return failure }); !errors.Is(err, failure) {
		t.Errorf("a read whose callback fails: %v", err)
	}
	canceled, cancel := context.WithCancel(ctx)
	defer cancel()
	if _, err := r.ReadUntil(canceled, b.tp(0), 7, 100,
		func(logrecord.Record) error { cancel(); return nil }); !errors.Is(err, context.Canceled) {
		t.Errorf("a canceled read: %v", err)
	}
	var g errgroup.Group
	for p, low := range []int64{0, 3, 8} {
		for _, span := range [][2]int64{{kafka.OffsetBeginning, 8}, {1, 5}, {4, 6}, {7, 8}} {
			g.Go(func() error {
				var got []string
				_, err := r.ReadUntil(ctx, b.tp(int32(p)), span[0], span[1], func(rec logrecord.Record) error {
					got = append(got, string(rec.Value))
					return nil
				})
				if want := values[min(max(low, span[0]), span[1]):span[1]]; err == nil && !slices.Equal(got, want) {
					err = fmt.Errorf("partition %d, offsets %v: got %q, want %q", p, span, got, want)
				}
				return err
			})
		}
	}
	noError(t, g.Wait())
}
