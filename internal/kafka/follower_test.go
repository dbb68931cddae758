package kafka_test

import (
	"slices"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
)

func TestFollowerReadsOnlyStartedPartitions(t *testing.T) {
	t.Parallel()
	b := newFixture(t, 2)
	ctx := within(t, 2*time.Minute)
	b.write(ctx, t, b.record(0, "a0"), b.record(0, "a1"), b.record(1, "b0"))
	f := must[*kafka.Follower](t)(kafka.NewFollower(b.cfg, kafka.FollowerConfig{}))
	defer f.Close()
	want := func(values ...string) {
		t.Helper()
		var got []string
		for len(got) < len(values) && ctx.Err() == nil {
			records, err := f.Poll(ctx, 10, 50*time.Millisecond)
			noError(t, err)
			for _, r := range records {
				got = append(got, string(r.Value))
			}
		}
		if !slices.Equal(got, values) {
			t.Fatalf("read %q, want %q", got, values)
		}
	}
	noError(t, f.Start(map[logrecord.TopicPartition]int64{b.tp(0): 1}))
	want("a1")
	noError(t, f.Start(map[logrecord.TopicPartition]int64{b.tp(0): 0})) // a running partition starts again
	want("a0", "a1")
	b.write(ctx, t, b.record(0, "a2"))
	noError(t, f.Stop(b.tp(0), b.tp(1)))
	noError(t, f.Start(map[logrecord.TopicPartition]int64{b.tp(1): 0}))
	want("b0")
	noError(t, f.Start(map[logrecord.TopicPartition]int64{b.tp(0): 2}))
	want("a2")
}
