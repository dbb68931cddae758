package kafka_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/kafka/journal"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
)

// fill writes n records of 200 bytes to partition 0.
func (b *fixture) fill(tb testing.TB, n int) {
	tb.Helper()
	value := string(make([]byte, 200))
	for n > 0 {
		records := make([]logrecord.Record, min(n, 5000))
		for i := range records {
			records[i] = b.record(0, value)
		}
		b.write(within(tb, time.Minute), tb, records...)
		n -= len(records)
	}
}

// BenchmarkPoll measures the cost per record of polling a group.
func BenchmarkPoll(b *testing.B) {
	fixture := newFixture(b, 1)
	fixture.fill(b, b.N)
	m := &member{}
	g := must[*kafka.Group](b)(kafka.NewGroup(fixture.cfg,
		kafka.GroupConfig{Group: kafkatest.Name(b, "bench"), Topics: []string{fixture.topic}}, m))
	defer func() { noError(b, g.Close()) }()
	ctx := within(b, 5*time.Minute)
	for len(m.owned) == 0 {
		must[[]logrecord.Record](b)(g.Poll(ctx, 1, 50*time.Millisecond))
	}
	noError(b, g.Start(fixture.tp(0), 0))
	b.ReportAllocs()
	b.ResetTimer()
	for n := 0; n < b.N; {
		records := must[[]logrecord.Record](b)(g.Poll(ctx, 1000, time.Second))
		n += len(records)
	}
}

// BenchmarkAppend measures the latency of a journal append, which is one commit.
func BenchmarkAppend(b *testing.B) {
	for _, size := range []int{200, 200_000} {
		b.Run(fmt.Sprint(size), func(b *testing.B) {
			fixture := newFixture(b, 1)
			ctx := within(b, 5*time.Minute)
			j := must[*journal.Journal](b)(journal.Acquire(ctx, fixture.cfg, fixture.p, fixture.tp(0)))
			value := make([]byte, size)
			b.ReportAllocs()
			for b.Loop() {
				must[int64](b)(j.Append(ctx, value))
			}
		})
	}
}

// BenchmarkReadTo measures the fixed cost of a restore: creating a reader and finding the end of a
// partition.
func BenchmarkReadTo(b *testing.B) {
	fixture := newFixture(b, 1)
	fixture.fill(b, 1)
	for b.Loop() {
		fixture.values(within(b, time.Minute), b, 0)
	}
}

// BenchmarkSend measures the latency of sending one record.
func BenchmarkSend(b *testing.B) {
	fixture := newFixture(b, 1)
	value := make([]byte, 200)
	for b.Loop() {
		noError(b, fixture.p.Send(b.Context(), fixture.topic, 0, nil, value))
	}
}
