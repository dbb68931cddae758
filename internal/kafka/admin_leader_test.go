package kafka_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	confluent "github.com/confluentinc/confluent-kafka-go/v2/kafka"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
)

// A request whose deadline is about to expire returns either a result or the context's error. The
// library used to free such a request while still using it, which crashed the process.
func TestOffsetsNearDeadline(t *testing.T) {
	t.Parallel()
	b := newFixture(t, 1)
	ctx := within(t, time.Minute)
	tps := []logrecord.TopicPartition{b.tp(0)}
	must[map[logrecord.TopicPartition]int64](t)(b.admin.EndOffsets(ctx, tps))
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for i := range 50 {
				short, cancel := context.WithTimeout(ctx, time.Duration(i%5)*time.Millisecond/2)
				_, ends := b.admin.EndOffsets(short, tps)
				deletes := b.admin.DeleteRecordsBefore(short, map[logrecord.TopicPartition]int64{tps[0]: 0})
				cancel()
				for _, err := range []error{ends, deletes} {
					if err != nil && !errors.Is(err, context.DeadlineExceeded) {
						t.Error(err)
					}
				}
			}
		})
	}
	wg.Wait()
	must[map[logrecord.TopicPartition]int64](t)(b.admin.EndOffsets(ctx, tps))
}

func TestOffsetsFollowALeaderMove(t *testing.T) {
	t.Parallel()
	cluster := kafkatest.Cluster(t, kfake.NumBrokers(2))
	// The periodic refresh must not hide a stale leader.
	b := newFixtureOn(t, kafka.Config{
		Bootstrap: cluster.ListenAddrs()[0], Extra: map[string]string{"topic.metadata.refresh.interval.ms": "600000"},
	}, 1)
	ctx := within(t, 30*time.Second)
	b.write(ctx, t, b.record(0, "v"))
	for _, leader := range []int32{0, 1, 0} {
		noError(t, cluster.MoveTopicPartition(b.topic, 0, leader))
		if ends := must[map[logrecord.TopicPartition]int64](t)(b.admin.EndOffsets(ctx,
			[]logrecord.TopicPartition{b.tp(0)})); ends[b.tp(0)] != 1 {
			t.Errorf("leader %d: end offsets %v, want 1", leader, ends)
		}
	}
}

// When a broker dies, the others list it as a leader, coordinator or controller until its session expires. Requests
// that are made before and after that must reach the successor, instead of waiting for the dead broker.
func TestRequestsOutliveABroker(t *testing.T) {
	t.Parallel()
	endOffsets := func(ctx context.Context, b *fixture) error {
		_, err := b.admin.EndOffsets(ctx, []logrecord.TopicPartition{b.tp(0)})
		return err
	}
	deleteRecords := func(ctx context.Context, b *fixture) error {
		return b.admin.DeleteRecordsBefore(ctx, map[logrecord.TopicPartition]int64{b.tp(0): 0})
	}
	describeGroups := func(ctx context.Context, b *fixture) error {
		_, err := b.admin.DescribeGroups(ctx, []string{"g"})
		return err
	}
	topicID := func(ctx context.Context, b *fixture) error {
		_, err := b.admin.TopicID(ctx, b.topic)
		return err
	}
	for name, tc := range map[string]struct {
		request func(context.Context, *fixture) error
		// early makes the request while the dead broker is still listed.
		early bool
		// replace gives the dead broker's id to a new one, because kfake never elects another controller.
		replace bool
	}{
		"leader":                       {request: endOffsets},
		"leader, early":                {request: endOffsets, early: true},
		"truncation, early":            {request: deleteRecords, early: true},
		"coordinator":                  {request: describeGroups},
		"coordinator, short deadlines": {request: describeWithShortDeadlines},
		"controller, early":            {request: topicID, early: true, replace: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const victim = 1 // kfake makes its last broker the controller
			cluster := kafkatest.Cluster(t, kfake.NumBrokers(2))
			// The victim is also the only bootstrap broker.
			cfg := kafka.Config{
				Bootstrap: cluster.ListenAddrs()[victim],
				Extra:     map[string]string{"topic.metadata.refresh.interval.ms": "600000"},
			}
			b := newFixtureOn(t, cfg, 1)
			noError(t, cluster.MoveTopicPartition(b.topic, 0, victim))
			for cluster.CoordinatorFor("g") != victim {
				cluster.RehashCoordinators()
			}
			noError(t, tc.request(within(t, time.Minute), b)) // fills the library's caches

			var replaced, dropped atomic.Bool
			cluster.Control(func(kmsg.Request) (kmsg.Response, error, bool) {
				cluster.KeepControl()
				if cluster.CurrentNode() != victim || replaced.Load() {
					return nil, nil, false
				}
				dropped.Store(true)
				return nil, errors.New("the broker is dead"), true
			})
			ctx := within(t, 25*time.Second) // less than the library's timeout
			var requests errgroup.Group
			if tc.early {
				requests.Go(func() error { return tc.request(ctx, b) })
				testkit.Until(t, "a request to the dead broker", dropped.Load)
				time.Sleep(500 * time.Millisecond) // lets the library refresh its metadata too early
			}
			noError(t, cluster.RemoveNode(victim))
			if tc.replace {
				replaced.Store(true)
				_, _, err := cluster.AddNode(victim, 0)
				noError(t, err)
			}
			noError(t, requests.Wait())
			must[int](t)(b.admin.Brokers(ctx)) // makes the library drop the dead broker
			noError(t, tc.request(ctx, b))
		})
	}
}

// librdkafka reports no error for a partition whose leader has returned nothing. The request must be
// repeated.
func TestOffsetsWithoutAResponseAreRequestedAgain(t *testing.T) {
	t.Parallel()
	cluster := kafkatest.Cluster(t, kfake.NumBrokers(1))
	b := newFixtureOn(t, kafka.Config{Bootstrap: cluster.ListenAddrs()[0]}, 1)
	ctx := within(t, time.Minute)
	b.write(ctx, t, b.record(0, "v"))
	for name, respond := range map[string]func(kmsg.Request) (kmsg.Response, error, bool){
		"empty response":    func(r kmsg.Request) (kmsg.Response, error, bool) { return r.ResponseKind(), nil, true },
		"connection closed": func(kmsg.Request) (kmsg.Response, error, bool) { return nil, errors.New("on purpose"), true },
	} {
		cluster.ControlKey(kmsg.ListOffsets.Int16(), respond) // handles one request
		if ends, err := b.admin.EndOffsets(ctx, []logrecord.TopicPartition{b.tp(0)}); err != nil || ends[b.tp(0)] != 1 {
			t.Errorf("%s: end offsets %v, error %v; want 1", name, ends, err)
		}
	}
	// A search by timestamp returns -1 if all records are older. That is an answer.
	if since, err := b.admin.OffsetsSince(ctx, []logrecord.TopicPartition{b.tp(0)}, time.Now().Add(time.Hour)); err != nil ||
		since[b.tp(0)] != 1 {
		t.Errorf("offsets after the last record: %v, error %v; want 1", since, err)
	}
}

// This is like TestOffsetsNearDeadline, but for group requests, which must first find the
// coordinator.
func TestGroupRequestsNearDeadline(t *testing.T) {
	t.Parallel()
	b := newFixture(t, 1)
	ctx := within(t, time.Minute)
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for i := range 50 {
				group := kafkatest.Name(t, "g")
				short, cancel := context.WithTimeout(ctx, time.Duration(i%10)*time.Millisecond/2)
				_, describes := b.admin.DescribeGroups(short, []string{group})
				deletes := b.admin.DeleteGroups(short, []string{group})
				cancel()
				for _, err := range []error{describes, deletes} {
					if err != nil && !errors.Is(err, context.DeadlineExceeded) {
						t.Error(err)
					}
				}
			}
		})
	}
	wg.Wait()
	must[map[string]kafka.GroupInfo](t)(b.admin.DescribeGroups(ctx, []string{kafkatest.Name(t, "g")}))
}

// Requesting the offsets of a missing topic fails, even if the topic existed at an earlier request.
func TestOffsetsOfMissingTopicFail(t *testing.T) {
	t.Parallel()
	b := newFixture(t, 1)
	ctx := within(t, time.Minute)
	must[map[logrecord.TopicPartition]int64](t)(b.admin.EndOffsets(ctx, []logrecord.TopicPartition{b.tp(0)}))
	noError(t, b.admin.DeleteTopics(ctx, []string{b.topic}))
	for _, tp := range []logrecord.TopicPartition{b.tp(0), {Topic: kafkatest.Name(t, "nowhere")}} {
		var err error
		testkit.Until(t, "an error", func() bool { // the deletion takes a moment to reach the broker
			_, err = b.admin.EndOffsets(ctx, []logrecord.TopicPartition{tp})
			return err != nil
		})
		if e, ok := errors.AsType[confluent.Error](err); !ok || e.Code() != confluent.ErrUnknownTopicOrPart ||
			!strings.Contains(err.Error(), tp.Topic) {
			t.Errorf("%v: %v", tp, err)
		}
	}
}

// The former coordinator stays up, as it does after a preferred leader election.
func TestGroupRequestsFollowACoordinatorMove(t *testing.T) {
	t.Parallel()
	cluster := kafkatest.Cluster(t, kfake.NumBrokers(2))
	b := newFixtureOn(t, kafka.Config{Bootstrap: cluster.ListenAddrs()[0]}, 1)
	ctx := within(t, 2*time.Minute)
	groups := []string{kafkatest.Name(t, "g")}
	describe := func() error {
		_, err := b.admin.DescribeGroups(ctx, groups)
		return err
	}
	remove := func() error { return b.admin.DeleteGroups(ctx, groups) }
	offsets := func() error {
		_, err := b.admin.GroupOffsets(ctx, groups[0], logrecord.Partitions(b.topic, 1))
		return err
	}
	noError(t, describe())
	for _, request := range []func() error{describe, remove, describe, offsets, offsets} {
		for was := cluster.CoordinatorFor(groups[0]); cluster.CoordinatorFor(groups[0]) == was; {
			cluster.RehashCoordinators()
		}
		var concurrent errgroup.Group
		for range 4 {
			concurrent.Go(request)
		}
		noError(t, concurrent.Wait())
	}
}

// A new cluster has no coordinator until it has created its offsets topic, which the first lookup triggers.
func TestDescribeGroupsWaitsForACoordinator(t *testing.T) {
	t.Parallel()
	cluster := kafkatest.Cluster(t, kfake.NumBrokers(1))
	b := newFixtureOn(t, kafka.Config{Bootstrap: cluster.ListenAddrs()[0]}, 1)
	var failures atomic.Int32 // the number of lookups that are still to fail
	cluster.ControlKey(int16(kmsg.FindCoordinator), func(r kmsg.Request) (kmsg.Response, error, bool) {
		cluster.KeepControl()
		response, ok := r.ResponseKind().(*kmsg.FindCoordinatorResponse)
		if !ok || failures.Add(-1) < 0 {
			return nil, nil, false
		}
		response.ErrorCode = int16(confluent.ErrCoordinatorNotAvailable)
		return response, nil, true
	})
	failures.Store(4) // more lookups than librdkafka makes for one request
	_, err := b.admin.DescribeGroups(within(t, 2*time.Minute), []string{kafkatest.Name(t, "g")})
	noError(t, err)
}

// On a slow network, a new client needs longer to reach a coordinator than a processor allows for one call. A later
// call must benefit from the connections that the earlier ones have made.
func TestDescribeGroupsWithDeadlinesShorterThanConnecting(t *testing.T) {
	t.Parallel()
	cluster := kafkatest.Cluster(t, kfake.NumBrokers(1))
	b := newFixtureOn(t, kafka.Config{Bootstrap: cluster.ListenAddrs()[0]}, 1)
	cluster.ControlKey(int16(kmsg.ApiVersions), func(kmsg.Request) (kmsg.Response, error, bool) {
		cluster.KeepControl()
		cluster.SleepControl(func() { time.Sleep(600 * time.Millisecond) })
		return nil, nil, false
	})
	noError(t, describeWithShortDeadlines(within(t, time.Minute), b))
}

// describeWithShortDeadlines describes a group until that succeeds or ctx is done. Like a processor, it allows each call
// less time than one of the Admin's attempts may take.
func describeWithShortDeadlines(ctx context.Context, b *fixture) error {
	for {
		short, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
		_, err := b.admin.DescribeGroups(short, []string{"g"})
		cancel()
		if err == nil || ctx.Err() != nil {
			return err
		}
	}
}

// The metadata of a large or overloaded cluster can take longer than the first attempt allows.
func TestRequestsWaitForSlowMetadata(t *testing.T) {
	t.Parallel()
	cluster := kafkatest.Cluster(t, kfake.NumBrokers(1))
	b := newFixtureOn(t, kafka.Config{Bootstrap: cluster.ListenAddrs()[0]}, 1)
	cluster.ControlKey(int16(kmsg.Metadata), func(kmsg.Request) (kmsg.Response, error, bool) {
		cluster.KeepControl()
		cluster.SleepControl(func() { time.Sleep(1200 * time.Millisecond) })
		return nil, nil, false
	})
	ctx := within(t, time.Minute)
	must[int](t)(b.admin.Brokers(ctx))
	must[map[logrecord.TopicPartition]int64](t)(b.admin.EndOffsets(ctx, []logrecord.TopicPartition{b.tp(0)}))
}
