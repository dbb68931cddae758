package kafka_test

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

func TestDeliver(t *testing.T) {
	t.Parallel()
	b, ctx := newFixture(t, 2), within(t, time.Minute)
	numbers := []logrecord.Record{
		{Topic: b.topic, Key: []byte("k"), Value: []byte("a"), Sequence: 1},
		// A tombstone.
		{
			Topic: b.topic, Key: []byte("k"), Headers: []logrecord.Header{{Key: "h", Value: []byte("v")}},
			Sequence: 1 << 40, Writer: 1<<63 + 5,
		},
		{Topic: b.topic, Partition: 1, Value: []byte("b")},
	}
	last := must[map[logrecord.TopicPartition]int64](t)(b.p.Deliver(ctx, numbers).Wait(ctx))
	if len(last) != 2 || last[b.tp(0)] != 1 || last[b.tp(1)] != 0 {
		t.Errorf("last offsets %v", last)
	}
	if last = must[map[logrecord.TopicPartition]int64](t)(b.p.Deliver(ctx, nil).Wait(ctx)); len(last) != 0 {
		t.Errorf("an empty delivery returned offsets %v", last)
	}
	var got []logrecord.Record
	r := must[*kafka.Reader](t)(kafka.NewReader(b.cfg))
	defer r.Close()
	must[int64](t)(r.ReadTo(ctx, b.tp(0), 0, func(rec logrecord.Record) error { got = append(got, rec); return nil }))
	if len(got) != 2 {
		t.Fatalf("read %v", got)
	}
	for i := range got {
		want := numbers[i]
		if got[i].Sequence != want.Sequence || got[i].Writer != want.Writer || !bytes.Equal(got[i].Value, want.Value) ||
			(got[i].Value == nil) != (want.Value == nil) ||
			!slices.EqualFunc(got[i].Headers, want.Headers, func(a, b logrecord.Header) bool {
				return a.Key == b.Key && bytes.Equal(a.Value, b.Value)
			}) {
			t.Errorf("read %+v, want %+v", got[i], want)
		}
	}
}

// A record that cannot be written fails its delivery, but not the next one.
func TestDeliveryFails(t *testing.T) {
	t.Parallel()
	b, ctx := newFixture(t, 1), within(t, time.Minute)
	b.cfg.MaxMessageBytes = 100_000
	p := must[*kafka.Producer](t)(kafka.NewProducer(b.cfg))
	defer p.Close()
	for name, broken := range map[string]logrecord.Record{
		"too large":    b.record(0, strings.Repeat("x", 200_000)),
		"no partition": b.record(7, "nowhere"),
	} {
		if _, err := p.Deliver(ctx, []logrecord.Record{b.record(0, "before"), broken}).Wait(ctx); err == nil ||
			!strings.Contains(err.Error(), b.topic) {
			t.Errorf("%s: %v", name, err)
		}
		must[map[logrecord.TopicPartition]int64](t)(p.Deliver(ctx, []logrecord.Record{b.record(0, "after")}).Wait(ctx))
	}
	b.wantValues(ctx, t, "before", "after", "before", "after")
}

// A delivery that exceeds the queue's capacity waits for space.
func TestDeliveryWaitsForFullQueue(t *testing.T) {
	t.Parallel()
	b, ctx := newFixture(t, 1), within(t, time.Minute)
	b.cfg.Extra = map[string]string{"queue.buffering.max.messages": "100"}
	p := must[*kafka.Producer](t)(kafka.NewProducer(b.cfg))
	defer p.Close()
	want := numbered(5000)
	records := make([]logrecord.Record, len(want))
	for i, v := range want {
		records[i] = b.record(0, v)
	}
	must[map[logrecord.TopicPartition]int64](t)(p.Deliver(ctx, records).Wait(ctx))
	b.wantValues(ctx, t, want...)
}

// After a fatal error, the library's producer is replaced without losing a record.
func TestDeliveryAfterAFatalError(t *testing.T) {
	t.Parallel()
	b, ctx := newFixture(t, 1), within(t, time.Minute)
	b.write(ctx, t, b.record(0, "before"))
	b.p.Break()
	b.write(ctx, t, b.record(0, "after"))
	b.p.Break()
	noError(t, b.p.Send(ctx, b.topic, 0, nil, []byte("sent")))
	b.wantValues(ctx, t, "before", "after", "sent")
}

// Closing a producer ends the wait for its deliveries.
func TestDeliveryOfAClosedProducer(t *testing.T) {
	t.Parallel()
	p := must[*kafka.Producer](t)(kafka.NewProducer(kafka.Config{Bootstrap: "127.0.0.1:1"}))
	record := []logrecord.Record{{Topic: "t", Value: []byte("v")}}
	under := p.Deliver(t.Context(), record)
	short, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := under.Wait(short); err == nil {
		t.Error("delivered without a broker")
	}
	go p.Close()
	if _, err := under.Wait(t.Context()); err == nil {
		t.Error("delivered by a producer that was closed")
	}
	p.Close()
	if _, err := p.Deliver(t.Context(), record).Wait(t.Context()); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("%v", err)
	}
}

// The pieces of a backlog keep their order, and the result covers the partitions of all of them.
func TestDeliverPaced(t *testing.T) {
	t.Parallel()
	b, ctx := newFixture(t, 2), within(t, time.Minute)
	const count = 20
	records := []logrecord.Record{{Topic: b.topic, Partition: 1, Value: []byte("only in the first piece")}}
	for i := range byte(count) {
		records = append(records, logrecord.Record{Topic: b.topic, Value: bytes.Repeat([]byte{i}, 256<<10)})
	}
	last := must[map[logrecord.TopicPartition]int64](t)(b.p.DeliverPaced(ctx, records))
	if len(last) != 2 || last[b.tp(0)] != count-1 || last[b.tp(1)] != 0 {
		t.Errorf("last offsets %v", last)
	}
	r := must[*kafka.Reader](t)(kafka.NewReader(b.cfg))
	defer r.Close()
	must[int64](t)(r.ReadTo(ctx, b.tp(0), 0, func(rec logrecord.Record) error {
		if int64(rec.Value[0]) != rec.Offset {
			t.Errorf("record %d is at offset %d", rec.Value[0], rec.Offset)
		}
		return nil
	}))
}

// While one piece is not acknowledged, DeliverPaced queues no more, so the send timeout of later records does not start.
func TestDeliverPacedWaitsForBrokers(t *testing.T) {
	t.Parallel()
	b, ctx := newPooledFixture(t), within(t, time.Minute)
	b.write(ctx, t, b.record(0, "first")) // a producer waits for its first record anyway
	const count, perPiece = 20, 8
	records := slices.Repeat([]logrecord.Record{{Topic: b.topic, Value: make([]byte, 256<<10)}}, count)
	b.links.Hold("")
	if _, err := b.p.DeliverPaced(within(t, 500*time.Millisecond), records); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("without brokers: %v", err)
	}
	b.links.Release("")
	b.write(ctx, t, b.record(0, "last")) // follows whatever was queued
	if values, _ := b.values(ctx, t, 0); len(values)-2 > perPiece {
		t.Errorf("%d of %d records were queued, want at most %d", len(values)-2, count, perPiece)
	}
}
