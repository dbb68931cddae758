package kafka_test

import (
	"context"
	"io"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/tool/devbroker"
)

// pooledFixture is a fixture with a second configuration, which has a Pool and whose connections are counted.
type pooledFixture struct {
	*fixture
	pooled kafka.Config
	links  *devbroker.Links
}

func newPooledFixture(t *testing.T) pooledFixture {
	t.Helper()
	links := devbroker.NewLinks()
	broker := must[*devbroker.Embedded](t)(devbroker.StartEmbedded(t.Context(), devbroker.EmbeddedConfig{Links: links}))
	t.Cleanup(broker.Close)
	pooled := kafka.Config{Bootstrap: broker.Bootstrap(), ClientID: "pooled", Pool: &kafka.Pool{}}
	return pooledFixture{newFixtureOn(t, kafka.Config{Bootstrap: broker.Bootstrap()}, 2), pooled, links}
}

// connections returns the number of open connections that have sent a request of the given kind.
func (b pooledFixture) connections(key kmsg.Key) (n int) {
	for _, requests := range b.links.Requests("pooled") {
		n += min(requests[key], 1)
	}
	return n
}

// follow follows a partition until the test ends. The follower waits until each value is taken from the result.
func (b pooledFixture) follow(t *testing.T, partition int32, from int64) <-chan string {
	t.Helper()
	values, started := make(chan string), make(chan struct{})
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	r := must[*kafka.Reader](t)(kafka.NewReader(b.pooled))
	wg.Go(func() {
		defer r.Close()
		err := r.Follow(t.Context(), b.tp(partition), from, func() { close(started) }, func(r logrecord.Record) {
			select {
			case values <- string(r.Value):
			case <-t.Context().Done():
			}
		})
		if err != nil {
			t.Error(err)
		}
	})
	<-started
	return values
}

func wantFollowed(ctx context.Context, t *testing.T, values <-chan string, want ...string) {
	t.Helper()
	var got []string
	for len(got) < len(want) && ctx.Err() == nil {
		select {
		case v := <-values:
			got = append(got, v)
		case <-ctx.Done():
		}
	}
	if !slices.Equal(got, want) {
		t.Fatalf("followed %q, want %q", got, want)
	}
}

func TestFollowersShareClientFromDifferentOffsets(t *testing.T) {
	t.Parallel()
	b, ctx := newPooledFixture(t), within(t, time.Minute)
	b.write(ctx, t, b.record(0, "a"), b.record(0, "b"), b.record(0, "c"), b.record(1, "x"))
	first := b.follow(t, 0, 1)
	wantFollowed(ctx, t, first, "b", "c")
	earlier, later, other := b.follow(t, 0, kafka.OffsetBeginning), b.follow(t, 0, 3), b.follow(t, 1, 0)
	b.write(ctx, t, b.record(0, "d"))
	wantFollowed(ctx, t, first, "d")
	wantFollowed(ctx, t, earlier, "a", "b", "c", "d")
	wantFollowed(ctx, t, later, "d")
	wantFollowed(ctx, t, other, "x")
	if n := b.connections(kmsg.Fetch); n != 1 {
		t.Errorf("four followers fetch on %d connections, want 1", n)
	}
}

func TestBlockedFollowerDelaysNoOtherAndMissesNothing(t *testing.T) {
	t.Parallel()
	b, ctx := newPooledFixture(t), within(t, time.Minute)
	blocked, other := b.follow(t, 0, 0), b.follow(t, 1, 0)
	values := numbered(1000)
	var records []logrecord.Record
	for _, v := range values {
		records = append(records, b.record(0, v))
	}
	b.write(ctx, t, records...)
	for _, v := range []string{"x", "y"} { // the second follows the backlog for certain
		b.write(ctx, t, b.record(1, v))
		wantFollowed(ctx, t, other, v)
	}
	wantFollowed(ctx, t, blocked, values...)
}

func TestSharedAdminLastsUntilItsLastUserCloses(t *testing.T) {
	t.Parallel()
	b, ctx := newPooledFixture(t), within(t, time.Minute)
	for range 2 {
		first, second := must[*kafka.Admin](t)(kafka.SharedAdmin(b.pooled)), must[*kafka.Admin](t)(kafka.SharedAdmin(b.pooled))
		if first != second {
			t.Error("the users have different clients")
		}
		first.Close()
		must[map[logrecord.TopicPartition]int64](t)(second.EndOffsets(ctx, []logrecord.TopicPartition{b.tp(0)}))
		second.Close()
		for b.connections(kmsg.ListOffsets) > 0 {
			noError(t, ctx.Err())
			time.Sleep(10 * time.Millisecond)
		}
	}
}

// A poll waits in Go, so the library must wake it.
func TestRecordOrCancellationEndsLongPoll(t *testing.T) {
	t.Parallel()
	b, ctx := newFixture(t, 1), within(t, time.Minute)
	f := must[*kafka.Follower](t)(kafka.NewFollower(b.cfg, kafka.FollowerConfig{}))
	defer f.Close()
	noError(t, f.Start(map[logrecord.TopicPartition]int64{b.tp(0): 0}))
	for _, v := range numbered(3) {
		b.p.Deliver(ctx, []logrecord.Record{b.record(0, v)})
		if got := must[[]logrecord.Record](t)(f.Poll(ctx, 1, time.Hour)); len(got) != 1 || ctx.Err() != nil {
			t.Fatalf("polled %v: %v", got, ctx.Err())
		}
	}
	must[[]logrecord.Record](t)(f.Poll(within(t, 50*time.Millisecond), 1, time.Hour))
}

// forward returns another address of a broker, and a function that makes it refuse new connections.
func forward(t *testing.T, broker string) (addr string, refuse func()) {
	t.Helper()
	listener := must[net.Listener](t)((&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0"))
	go func() {
		for in, err := listener.Accept(); err == nil; in, err = listener.Accept() {
			out, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", broker)
			if err != nil {
				_ = in.Close()
				continue
			}
			go func() { _, _ = io.Copy(out, in); _ = out.Close() }()
			go func() { _, _ = io.Copy(in, out); _ = in.Close() }()
		}
	}()
	refuse = func() { _ = listener.Close() }
	t.Cleanup(refuse)
	return listener.Addr().String(), refuse
}

// A follower that falls behind, and an edge's producer, open their clients late.
func TestLateClientsOutliveBootstrapBroker(t *testing.T) {
	t.Parallel()
	b, ctx := newPooledFixture(t), within(t, 30*time.Second)
	var refuse func()
	b.pooled.Bootstrap, refuse = forward(t, b.cfg.Bootstrap)
	blocked, other := b.follow(t, 0, 0), b.follow(t, 1, 0)
	producer := must[*kafka.Producer](t)(kafka.NewLazyProducer(b.pooled))
	defer producer.Close()
	values := numbered(1000)
	var records []logrecord.Record
	for _, v := range values {
		records = append(records, b.record(0, v))
	}
	b.write(ctx, t, append(records, b.record(1, "x"))...)
	wantFollowed(ctx, t, other, "x")
	refuse()
	noError(t, producer.Send(ctx, b.topic, 1, nil, []byte("y")))
	wantFollowed(ctx, t, other, "y")
	wantFollowed(ctx, t, blocked, values...)
}
