package kafka_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/kafka/journal"
)

func (b *fixture) acquire(ctx context.Context, t testing.TB) *journal.Journal {
	t.Helper()
	return must[*journal.Journal](t)(journal.Acquire(ctx, b.cfg, b.p, b.tp(0)))
}

// committed fences a writer and returns its committed values from an offset on.
func (b *fixture) committed(ctx context.Context, t testing.TB, writer uint64, from int64) (values []string) {
	t.Helper()
	noError(t, journal.Read(ctx, b.cfg, b.p, b.tp(0), writer, from, func(value []byte) error {
		values = append(values, string(value))
		return nil
	}))
	return values
}

func wantLost(t testing.TB, j *journal.Journal, value string) {
	t.Helper()
	if at, err := j.Append(within(t, time.Minute), []byte(value)); !errors.Is(err, journal.ErrLost) {
		t.Errorf("%q is at %d, %v; want %v", value, at, err, journal.ErrLost)
	}
}

// Writers can share a partition until one is sealed. That writer's later records are not committed,
// and do not affect the other.
func TestSealFencesOnlyItsWriter(t *testing.T) {
	t.Parallel()
	b, ctx := newFixture(t, 1), within(t, time.Minute)
	a := b.acquire(ctx, t)
	began := a.Next()
	for i, v := range []string{"a1", "a2"} {
		if at := must[int64](t)(a.Append(ctx, []byte(v))); at != began+int64(i) || a.Next() != at+1 {
			t.Errorf("%s is at %d, and the next one at %d", v, at, a.Next())
		}
	}
	c := b.acquire(ctx, t)
	second := c.Next()
	if a.Writer() == 0 || a.Writer() == c.Writer() {
		t.Errorf("writers %d and %d", a.Writer(), c.Writer())
	}
	must[int64](t)(c.Append(ctx, []byte("c1")))
	must[int64](t)(a.Append(ctx, []byte("a3")))
	b.committed(ctx, t, a.Writer(), began)
	wantLost(t, a, "late")
	wantLost(t, a, "later")
	must[int64](t)(c.Append(ctx, []byte("c2")))
	for range 2 { // Read fences the writer, and is repeatable
		if got := b.committed(ctx, t, a.Writer(), began); !slices.Equal(got, []string{"a1", "a2", "a3"}) {
			t.Errorf("the first writer committed %q", got)
		}
	}
	if got := b.committed(ctx, t, a.Writer(), began+1); !slices.Equal(got, []string{"a2", "a3"}) {
		t.Errorf("the first writer committed %q after its first record", got)
	}
	must[int64](t)(c.Append(ctx, []byte("c3")))
	if got := b.committed(ctx, t, c.Writer(), second); !slices.Equal(got, []string{"c1", "c2", "c3"}) {
		t.Errorf("the second writer committed %q", got)
	}
	wantLost(t, c, "c4")
	if got := b.committed(ctx, t, c.Writer(), second); !slices.Equal(got, []string{"c1", "c2", "c3"}) {
		t.Errorf("the second writer committed %q after it was sealed", got)
	}
}

// A process can be frozen for so long that the record that fenced it is deleted before it appends
// again.
func TestAppendFailsAfterFenceIsDeleted(t *testing.T) {
	t.Parallel()
	b, ctx := newFixture(t, 1), within(t, time.Minute)
	admin := must[*kafka.Admin](t)(kafka.NewAdmin(b.cfg))
	defer admin.Close()
	for _, end := range []func(*journal.Journal) int64{
		func(frozen *journal.Journal) int64 {
			b.committed(ctx, t, frozen.Writer(), frozen.Next())
			return frozen.Next() + 1
		},
		func(*journal.Journal) int64 {
			heir := b.acquire(ctx, t)
			must[int64](t)(heir.Append(ctx, []byte("heir")))
			return heir.Next()
		},
	} {
		frozen := b.acquire(ctx, t)
		must[int64](t)(frozen.Append(ctx, []byte("frozen")))
		noError(t, admin.DeleteRecordsBefore(ctx, map[logrecord.TopicPartition]int64{b.tp(0): end(frozen)}))
		wantLost(t, frozen, "late")
	}
}

// A seal for a previous writer does not affect the current writer.
func TestSealOfPreviousWriterIsIgnored(t *testing.T) {
	t.Parallel()
	b, ctx := newFixture(t, 1), within(t, time.Minute)
	a := b.acquire(ctx, t)
	must[int64](t)(a.Append(ctx, []byte("a1")))
	c := b.acquire(ctx, t)
	second := c.Next()
	must[int64](t)(c.Append(ctx, []byte("c1")))
	before := c.Next()
	if got := b.committed(ctx, t, a.Writer(), before); len(got) > 0 {
		t.Errorf("the first writer committed %q after offset %d", got, before)
	}
	if at := must[int64](t)(c.Append(ctx, []byte("c2"))); at != before+1 {
		t.Fatalf("the record is at %d; there should be one seal before it, at %d", at, before)
	}
	must[int64](t)(c.Append(ctx, []byte("c3")))
	if got := b.committed(ctx, t, c.Writer(), second); !slices.Equal(got, []string{"c1", "c2", "c3"}) {
		t.Errorf("the second writer committed %q", got)
	}
}

// An idle writer can skip the records of others, but never its own seal.
func TestCatchUpStopsAtSeal(t *testing.T) {
	t.Parallel()
	b, ctx := newFixture(t, 1), within(t, time.Minute)
	idle, busy := b.acquire(ctx, t), b.acquire(ctx, t)
	must[int64](t)(busy.Append(ctx, []byte("busy")))
	for _, want := range []bool{true, false} {
		if moved, err := idle.CatchUp(ctx); err != nil || moved != want || idle.Next() != busy.Next() {
			t.Fatalf("moved: %v, to %d, with error %v; want %v and %d", moved, idle.Next(), err, want, busy.Next())
		}
	}
	from := idle.Next()
	must[int64](t)(idle.Append(ctx, []byte("idle")))
	if got := b.committed(ctx, t, idle.Writer(), from); !slices.Equal(got, []string{"idle"}) {
		t.Errorf("the writer committed %q", got)
	}
	if moved, err := idle.CatchUp(ctx); err == nil || moved || idle.Next() != from+1 {
		t.Errorf("after the seal, moved: %v, to %d, with error %v; want an error and %d", moved, idle.Next(), err, from+1)
	}
	wantLost(t, idle, "late")
}

// An append whose response is lost may have been committed, so the writer must stop.
func TestAppendWithLostResponseStopsWriter(t *testing.T) {
	t.Parallel()
	b, ctx := newFixture(t, 1), within(t, time.Minute)
	j := b.acquire(ctx, t)
	gone, cancel := context.WithCancel(ctx)
	cancel()
	if _, err := j.Append(gone, []byte("unknown")); !errors.Is(err, journal.ErrLost) {
		t.Errorf("%v, want %v", err, journal.ErrLost)
	}
	wantLost(t, j, "next")
}

// Whenever the takeover happens, Read returns exactly the acknowledged records, in order.
func TestReadJournalReturnsAcknowledgedRecords(t *testing.T) {
	t.Parallel()
	b, ctx := newFixture(t, 1), within(t, 2*time.Minute)
	for round := range 10 {
		j := b.acquire(ctx, t)
		began := j.Next()
		enough, done := make(chan struct{}), make(chan error, 1)
		var acknowledged []string
		go func() {
			for i := 0; ; i++ {
				v := fmt.Sprint(round, ".", i)
				if _, err := j.Append(ctx, []byte(v)); err != nil {
					done <- err
					return
				}
				acknowledged = append(acknowledged, v)
				if i == 10*round {
					close(enough)
				}
			}
		}()
		<-enough
		left := b.committed(ctx, t, j.Writer(), began)
		if err := <-done; !errors.Is(err, journal.ErrLost) || ctx.Err() != nil {
			t.Fatalf("the writer ended with %v", err)
		}
		if !slices.Equal(left, acknowledged) {
			t.Errorf("%d records were acknowledged, but %d were read: %q, %q", len(acknowledged), len(left), acknowledged, left)
		}
	}
}

// A worker moves to a partition that was added after its clients have looked up the topic, and its successor follows it
// there. Neither may have to wait for the library's periodic lookup.
func TestJournalInAnAddedPartition(t *testing.T) {
	b := newFixture(t, 1)
	ctx := within(t, 25*time.Second) // the periodic lookup comes after 30 s
	successor := newFixtureOn(t, b.cfg, 1)
	successor.topic = b.topic
	shared := must[*kafka.SharedReader](t)(kafka.NewSharedReader(b.cfg, successor.admin))
	defer shared.Close()
	successor.cfg.Shared = shared
	successor.committed(ctx, t, b.acquire(ctx, t).Writer(), 0)

	noError(t, b.admin.Grow(ctx, kafka.Growth{Topic: b.topic, Count: 2}))
	j := must[*journal.Journal](t)(journal.Acquire(ctx, b.cfg, b.p, b.tp(1)))
	from := j.Next()
	must[int64](t)(j.Append(ctx, []byte("moved")))
	var values []string
	noError(t, journal.Read(ctx, successor.cfg, successor.p, b.tp(1), j.Writer(), from, func(value []byte) error {
		values = append(values, string(value))
		return nil
	}))
	if !slices.Equal(values, []string{"moved"}) {
		t.Errorf("the successor has read %q", values)
	}
}
