package kafka_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"runtime/pprof"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
)

func TestReadToEnds(t *testing.T) {
	t.Parallel()
	b := newFixture(t, 1)
	ctx := within(t, time.Minute)
	if got, next := b.values(ctx, t, kafka.OffsetBeginning); got != nil || next != 0 {
		t.Errorf("an empty partition: %q to %d", got, next)
	}
	b.write(ctx, t, b.record(0, "a"), b.record(0, "b"), b.record(0, "c"))
	for from, want := range map[int64][]string{0: {"a", "b", "c"}, 2: {"c"}, 3: nil, 100: nil} {
		if got, next := b.values(ctx, t, from); !slices.Equal(got, want) || next != 3 {
			t.Errorf("from %d: %q to %d, want %q to 3", from, got, next, want)
		}
	}
	r := must[*kafka.Reader](t)(kafka.NewReader(b.cfg))
	defer r.Close()
	var got []string
	take := func(rec logrecord.Record) error { got = append(got, string(rec.Value)); return nil }
	if next := must[int64](t)(r.ReadUntil(ctx, b.tp(0), 1, 2, take)); next != 2 || !slices.Equal(got, []string{"b"}) {
		t.Errorf("from 1 until 2: %q to %d", got, next)
	}
	// ReadPast waits for the given offset, even if the broker reports a lower end.
	got = nil
	done := make(chan error, 1)
	go func() {
		_, err := r.ReadPast(ctx, b.tp(0), 2, 4, take)
		done <- err
	}()
	b.write(ctx, t, b.record(0, "d"))
	noError(t, <-done)
	if !slices.Equal(got, []string{"c", "d"}) {
		t.Errorf("past 4: %q", got)
	}
	// Delete all records.
	noError(t, b.admin.DeleteRecordsBefore(ctx, map[logrecord.TopicPartition]int64{b.tp(0): 4}))
	if got, next := b.values(ctx, t, 2); got != nil || next != 4 {
		t.Errorf("all records deleted: %q to %d", got, next)
	}
	if low := must[map[logrecord.TopicPartition]int64](t)(b.admin.LowWatermarks(ctx,
		[]logrecord.TopicPartition{b.tp(0)})); low[b.tp(0)] != 4 {
		t.Errorf("low watermark %d", low[b.tp(0)])
	}
}

// Partition 0 has records that are much larger than a fetch, and partition 1 has records that share one when compressed.
func TestLiveReadsLargeRecordsInSmallBatches(t *testing.T) {
	t.Parallel()
	const records, size = 6, 600_000
	b, ctx := newFixture(t, 2), within(t, time.Minute)
	noise := make([]byte, size)
	_, _ = rand.Read(noise)
	for range records {
		b.write(ctx, t, b.record(0, string(noise)), b.record(1, strings.Repeat(" ", size)))
	}
	cfg, read := b.cfg, 0
	cfg.FetchBytes = 16 << 10
	from := map[logrecord.TopicPartition]int64{b.tp(0): 0, b.tp(1): 0}
	until := map[logrecord.TopicPartition]int64{b.tp(0): records, b.tp(1): records}
	noError(t, cfg.Live(ctx, from, until, func(batch []logrecord.Record) error {
		read += len(batch)
		if len(batch) > 2 {
			t.Errorf("a batch has %d records of %d bytes, want at most 2", len(batch), size)
		}
		return nil
	}))
	if read != 2*records {
		t.Errorf("read %d records, want %d", read, 2*records)
	}
}

// The backlog has 515 MiB, but only 2 MiB when compressed. The test is not parallel, because it measures the process.
func TestBacklogOfPaddingIsDecompressedInParts(t *testing.T) {
	residentMiB := func() int {
		text, err := os.ReadFile("/proc/self/statm")
		if err != nil {
			t.Skip("resident memory can only be measured on Linux")
		}
		var virtual, resident int
		_, err = fmt.Sscan(string(text), &virtual, &resident)
		noError(t, err)
		return resident * os.Getpagesize() >> 20
	}
	b, ctx := newFixture(t, 1), within(t, 2*time.Minute)
	padded := b.record(0, strings.Repeat(" ", 900_000))
	for range 60 {
		b.write(ctx, t, slices.Repeat([]logrecord.Record{padded}, 10)...)
	}
	r := must[*kafka.Reader](t)(kafka.NewReader(b.cfg))
	defer r.Close()
	before, growth := residentMiB(), 0
	_, err := r.ReadTo(ctx, b.tp(0), 0, func(logrecord.Record) error {
		growth = residentMiB() - before
		return context.Canceled
	})
	t.Logf("the first fetch took %d MiB", growth)
	if !errors.Is(err, context.Canceled) || growth > 300 {
		t.Errorf("got %v and %d MiB, want the callback's error and at most 300 MiB", err, growth)
	}
}

func TestReadToReturnsErrors(t *testing.T) {
	t.Parallel()
	b := newFixture(t, 1)
	ctx := within(t, time.Minute)
	b.fill(t, 3)
	r := must[*kafka.Reader](t)(kafka.NewReader(b.cfg))
	defer r.Close()
	n := 0
	//nolint:errorlint // the test requires this exact error, not a wrapped one
	if _, err := r.ReadTo(ctx, b.tp(0), 0,
		func(logrecord.Record) error { n++; return context.Canceled }); err != context.Canceled || n != 1 {
		t.Errorf("got %v after %d records", err, n)
	}
	if _, err := r.ReadTo(within(t, 5*time.Second), logrecord.TopicPartition{Topic: kafkatest.Name(t, "none")}, 0, nil); err == nil {
		t.Error("a topic that does not exist was read")
	}
	// The reader is still usable.
	if _, err := r.ReadTo(ctx, b.tp(0), 1, func(logrecord.Record) error { n++; return nil }); err != nil || n != 3 {
		t.Errorf("got %v and %d records", err, n)
	}
}

func TestFollow(t *testing.T) {
	t.Parallel()
	b := newFixture(t, 1)
	ctx := within(t, time.Minute)
	b.write(ctx, t, b.record(0, "past"))
	r := must[*kafka.Reader](t)(kafka.NewReader(b.cfg))
	defer r.Close()
	for _, from := range []int64{kafka.OffsetEnd, 0} {
		follow, stop := context.WithCancel(ctx)
		started, seen, done := make(chan struct{}), make(chan string, 10), make(chan error, 1)
		go func() {
			done <- r.Follow(follow, b.tp(0), from, func() { close(started) }, func(rec logrecord.Record) { seen <- string(rec.Value) })
		}()
		<-started
		if from == 0 {
			if got := []string{<-seen, <-seen}; !slices.Equal(got, []string{"past", "present"}) {
				t.Errorf("followed %q", got)
			}
		} else {
			b.write(ctx, t, b.record(0, "present"))
			if got := <-seen; got != "present" {
				t.Errorf("followed %q", got)
			}
		}
		stop()
		noError(t, <-done)
	}
}

// librdkafka sometimes hangs while it closes a client. That must not block the client's owner.
func TestCloseAbandonsAHungClient(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("takes more than 15 s")
	}
	b := newFixture(t, 1)
	b.cfg.Extra = map[string]string{"group.id": kafkatest.Name(t, "g")} // BlockClose joins the group
	ctx := within(t, 2*time.Minute)
	f := must[*kafka.Follower](t)(kafka.NewFollower(b.cfg, kafka.FollowerConfig{}))
	blocked, release := context.WithCancel(ctx)
	defer release()
	noError(t, f.BlockClose(blocked, b.topic))
	began := time.Now()
	f.Close()
	if ctx.Err() != nil {
		t.Fatal("Close waited for the library")
	}
	if took := time.Since(began); took < kafka.CloseTimeout {
		t.Errorf("Close took %v, so the library did not hang", took)
	}
	release()
	testkit.Until(t, "the abandoned client is closed", func() bool {
		var stacks strings.Builder
		noError(t, pprof.Lookup("goroutine").WriteTo(&stacks, 1))
		return !strings.Contains(stacks.String(), "kafka.(*Consumer).Close")
	})
}
