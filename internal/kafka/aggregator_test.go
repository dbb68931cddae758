package kafka_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/writerid"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// These tests run a txnsubmit.Aggregator on a Producer.

func newAggregator(t *testing.T, cfg kafka.Config, owner txnsubmit.Owner) *txnsubmit.Aggregator {
	t.Helper()
	return txnsubmit.NewAggregator(must[*kafka.Producer](t)(kafka.NewProducer(cfg)), owner)
}

func requestOf(topic string, partition int32, value []byte) *txnstate.Request {
	return &txnstate.Request{Topic: topic, Partition: partition, Key: "k", Value: value, Size: len(value)}
}

func send(ctx context.Context, a *txnsubmit.Aggregator, topic string, partition int32, value []byte) error {
	sent := make(chan error, 1)
	a.Add(ctx, requestOf(topic, partition, value), receiptFunc(func(err error) { sent <- err }))
	a.Flush()
	return <-sent
}

func TestAggregatorBatchesFitIntoRecords(t *testing.T) {
	t.Parallel()
	b := newFixture(t, 1)
	const requests = 2 * logrecord.MaxAggregateRecords
	for _, size := range []int{1, 2 << 10} {
		offered := 0
		aggregator := newAggregator(t, b.cfg, func(batches []txnstate.Requests, done func(int, error)) {
			for i, batch := range batches {
				if n := len(batch.Record().Value); len(batch) > logrecord.MaxAggregateRecords || n > logrecord.MaxAggregateBytes {
					t.Errorf("a batch has %d requests and %d bytes", len(batch), n)
				}
				offered += len(batch)
				done(i, nil)
			}
		})
		for range requests {
			aggregator.Add(t.Context(), requestOf(b.topic, 0, make([]byte, size)), receiptFunc(func(error) {}))
		}
		aggregator.Flush()
		aggregator.Close()
		if offered != requests {
			t.Errorf("%d of %d requests were offered", offered, requests)
		}
	}
}

// Concurrent sends share aggregated records, and every kind of reader gets each inner record once.
func TestAggregatorCombinesConcurrentSends(t *testing.T) {
	t.Parallel()
	const senders = 200
	b, ctx := newFixture(t, 2), within(t, time.Minute)
	aggregator := newAggregator(t, b.cfg, nil)
	var sending sync.WaitGroup
	begin := make(chan struct{})
	for i := range senders {
		sending.Go(func() {
			<-begin
			if err := send(ctx, aggregator, b.topic, int32(i%2), fmt.Append(nil, i)); err != nil {
				t.Errorf("%d: %v", i, err)
			}
		})
	}
	close(begin)
	sending.Wait()
	aggregator.Close()

	ends := must[map[logrecord.TopicPartition]int64](t)(b.admin.EndOffsets(ctx, []logrecord.TopicPartition{b.tp(0), b.tp(1)}))
	if in := ends[b.tp(0)] + ends[b.tp(1)]; in >= senders {
		t.Errorf("%d sends were not aggregated: the log has %d records", senders, in)
	}
	seen := map[string]int{}
	reader := must[*kafka.Reader](t)(kafka.NewReader(b.cfg))
	defer reader.Close()
	for p := range int32(2) {
		var next int64
		var number uint64
		must[int64](t)(reader.ReadTo(ctx, b.tp(p), 0, func(r logrecord.Record) error {
			if r.Offset != next {
				t.Errorf("got offset %d, want %d", r.Offset, next)
			}
			number++
			if !writerid.IsEdge(r.Writer) || r.Sequence != number {
				t.Errorf("request %d has writer %x and number %d", number, r.Writer, r.Sequence)
			}
			next = r.Next()
			seen[string(r.Value)]++
			return nil
		}))
	}
	m := b.join(t, kafkatest.Name(t, "g"), false)
	testkit.Until(t, "the member has all", func() bool { return len(m.got()) >= senders })
	for _, r := range m.got() {
		seen[string(r.Value)]++
	}
	noError(t, reader.FollowMany(ctx, map[logrecord.TopicPartition]int64{b.tp(0): 0, b.tp(1): 0}, ends,
		func(batch []logrecord.Record) error {
			for _, r := range batch {
				seen[string(r.Value)]++
			}
			return nil
		}))
	for i := range senders {
		if n := seen[fmt.Sprint(i)]; n != 3 {
			t.Errorf("three readers have seen record %d %d times", i, n)
		}
	}
}

// A request fails if the topic is missing or the aggregator is closed.
func TestAggregatorErrors(t *testing.T) {
	t.Parallel()
	b := newFixture(t, 1)
	b.cfg.SendTimeout = time.Second // limits the wait for a missing topic
	aggregator := newAggregator(t, b.cfg, nil)
	if err := send(t.Context(), aggregator, b.topic+"-not", 0, []byte("x")); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("%v", err)
	}
	aggregator.Close()
	if err := send(t.Context(), aggregator, b.topic, 0, []byte("x")); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("%v", err)
	}
}

// A write to the log can fail without effect, but an owner that did not respond may have committed the record.
func TestAggregatorOutcomeIsUnknownAfterOwnerTimeout(t *testing.T) {
	t.Parallel()
	b := newFixture(t, 1)
	for ownerErr, unknown := range map[error]bool{txnstate.ErrNotTaken: false, errors.New("no response"): true} {
		aggregator := newAggregator(t, b.cfg,
			func(_ []txnstate.Requests, done func(int, error)) { done(0, ownerErr) })
		aggregator.Close() // every write to the log now fails without effect
		err := send(t.Context(), aggregator, b.topic, 0, []byte("x"))
		if err == nil || (txn.AsError(err).Details[errdetail.Outcome] == errdetail.OutcomeUnknown) != unknown {
			t.Errorf("owner returned %q: got %v with details %v, want unknown outcome = %v",
				ownerErr, err, txn.AsError(err).Details, unknown)
		}
	}
}

type receiptFunc func(error)

func (f receiptFunc) Sent(err error) { f(err) }

// A flush offers one record per partition, without waiting for earlier ones. Whatever the owner does not confirm goes
// to the log with the sequence numbers that the owner saw.
func TestAggregatorOffersFramesAndFallsBackWithSameNumbers(t *testing.T) {
	t.Parallel()
	b, ctx := newFixture(t, 2), within(t, time.Minute)
	type offer struct {
		records []txnstate.Requests
		done    func(int, error)
	}
	offers, sent := make(chan offer, 100), make(chan error, 1000)
	aggregator := newAggregator(t, b.cfg,
		func(records []txnstate.Requests, done func(int, error)) { offers <- offer{records, done} })
	const frames, perFrame = 20, 6
	for i := range frames * perFrame {
		aggregator.Add(ctx, requestOf(b.topic, int32(i%2), []byte{byte(i)}), receiptFunc(func(err error) { sent <- err }))
		if i%perFrame == perFrame-1 {
			aggregator.Flush()
		}
	}
	if n := len(offers); n < 2 || n >= frames {
		t.Errorf("%d of %d frames were offered before any result", n, frames)
	}
	numbers, confirmed := map[byte]uint64{}, map[byte]bool{}
	for n, finished := 0, 0; finished < frames*perFrame; {
		select {
		case o := <-offers:
			if n == 0 && len(o.records) != 2 {
				t.Errorf("the first frame has %d records, want 2", len(o.records))
			}
			for i, r := range o.records {
				err := []error{nil, txnstate.ErrNotTaken, nil, nil, errors.New("no response")}[n%5]
				for _, inner := range r {
					numbers[inner.Value[0]], confirmed[inner.Value[0]] = inner.Sequence, err == nil
				}
				n++
				o.done(i, err)
			}
		case err := <-sent:
			noError(t, err)
			finished++
		case <-ctx.Done():
			t.Fatalf("%d records have a result", finished)
		}
	}
	aggregator.Close()
	reader := must[*kafka.Reader](t)(kafka.NewReader(b.cfg))
	defer reader.Close()
	for p := range int32(2) {
		must[int64](t)(reader.ReadTo(ctx, b.tp(p), 0, func(r logrecord.Record) error {
			if confirmed[r.Value[0]] {
				t.Errorf("request %d is in the log although it was confirmed", r.Value[0])
			}
			if offered, ok := numbers[r.Value[0]]; ok && offered != r.Sequence {
				t.Errorf("request %d has the numbers %d and %d", r.Value[0], offered, r.Sequence)
			}
			numbers[r.Value[0]], confirmed[r.Value[0]] = r.Sequence, true
			return nil
		}))
	}
	for i := range byte(frames * perFrame) {
		if !confirmed[i] || numbers[i] != uint64(i/2+1) {
			t.Errorf("request %d: confirmed %t, number %d", i, confirmed[i], numbers[i])
		}
	}
}

// Callers that stop waiting leave their records behind, so the limits on calls do not bound a send queue.
func TestAggregatorBoundsQueueOfStuckPartition(t *testing.T) {
	t.Parallel()
	b := newFixture(t, 2)
	var results []func()
	aggregator := newAggregator(t, b.cfg, func(records []txnstate.Requests, done func(int, error)) {
		for i := range records {
			results = append(results, func() { done(i, nil) })
		}
	})
	defer aggregator.Close()
	value := make([]byte, 100<<10)
	add := func(partition int32) (rejected error) {
		aggregator.Add(t.Context(), requestOf(b.topic, partition, value), receiptFunc(func(err error) { rejected = err }))
		aggregator.Flush()
		return rejected
	}
	drain := func() {
		for ; len(results) > 0; results = results[1:] {
			results[0]()
		}
	}
	defer drain()
	var err error
	for n := 0; err == nil && n < 3000; n++ {
		err = add(0)
	}
	if txn.CodeOf(err) != errcode.ResourceExhausted || txn.AsError(err).Details[errdetail.Outcome] != "" {
		t.Fatalf("after 300 MB: %v", err)
	}
	noError(t, add(1))
	drain()
	noError(t, add(0))
}
