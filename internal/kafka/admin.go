package kafka

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// Admin manages topics, groups and ACLs, and queries offsets. It is safe for concurrent use.
type Admin struct {
	cfg  Config
	p    *kafka.Producer // the client from which a is derived, or nil; see newQuietAdmin
	pool *Pool           // nil unless the Admin is shared
	a    *kafka.AdminClient
	done chan struct{}
	wg   sync.WaitGroup

	stopTending func()
	authErr     atomic.Pointer[kafka.Error] // the last authentication or TLS error, if any

	mu           sync.Mutex
	coordinators *coordinatorClient    // nil until a request needs it
	groups       map[string]*groupView // by group
	located      map[string]int        // the partition counts of the topics that the library has looked up
	visible      map[string]bool       // the results of VisibleTopics
	listed       time.Time             // when VisibleTopics last listed all topics

	machines atomic.Pointer[machinesAnswer] // the last result of Machines, or nil
}

// NewAdmin returns an Admin. It succeeds even if no broker is reachable; the methods then fail when
// they time out.
func NewAdmin(cfg Config) (*Admin, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	// The admin produces nothing, so shrink the channels, which take 24 MB by default.
	p, err := kafka.NewProducer(cfg.with(kafka.ConfigMap{
		"go.delivery.reports": false, "go.events.channel.size": 64, "go.produce.channel.size": 1,
	}))
	if err != nil {
		return nil, fmt.Errorf("kafka: admin: %w", err)
	}
	a, err := kafka.NewAdminClientFromProducer(p)
	if err != nil {
		cfg.closeProducer(p)
		return nil, fmt.Errorf("kafka: admin: %w", err)
	}
	admin := &Admin{cfg: cfg, p: p, a: a, done: make(chan struct{}), stopTending: cfg.tend(p)}
	admin.wg.Go(func() {
		for {
			select {
			case e := <-p.Events():
				admin.recordAuthError(e)
				cfg.Security.Tokens.observe(e)
				cfg.Logger.Debug("admin", "event", e.String())
			case <-admin.done:
				return
			}
		}
	})
	return admin, nil
}

// newQuietAdmin returns an Admin that does not read its client's error events. That saves a goroutine that polls the
// library ten times a second; see consumer for the cost. The library suppresses repeated errors, so few accumulate.
func newQuietAdmin(cfg Config) (*Admin, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	a, err := kafka.NewAdminClient(cfg.with(nil))
	if err != nil {
		return nil, fmt.Errorf("kafka: admin: %w", err)
	}
	return &Admin{cfg: cfg, a: a, done: make(chan struct{}), stopTending: cfg.tend(a)}, nil
}

// Close closes the admin's connections, unless it is shared and has other users.
func (a *Admin) Close() {
	if a.pool != nil && !a.pool.releaseAdmin() {
		return
	}
	a.mu.Lock()
	for _, g := range a.groups {
		g.close()
	}
	a.groups = nil
	a.dropCoordinatorClient(a.coordinators)
	a.mu.Unlock()
	close(a.done)
	a.wg.Wait()
	a.stopTending()
	_ = a.cfg.closeClient(func() error { a.a.Close(); return nil }) // closeClient logs the only possible error
	if a.p != nil {
		a.cfg.closeProducer(a.p)
	}
}

// TopicSpec describes a topic.
type TopicSpec struct {
	Name        string
	Partitions  int
	Replication int
	Config      map[string]string
}

// requestTimeout outlasts the replacement of a lost broker, which takes up to 15 s if it was the active controller.
const requestTimeout = 30 * time.Second

// Detach returns a context for the requests that finish an operation, or find out its result, even if the caller has stopped
// waiting. It ignores the end of ctx, and lasts long enough for a lost broker to be replaced.
func Detach(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
}

// timeout returns the time remaining in ctx, capped at requestTimeout.
func timeout(ctx context.Context) time.Duration {
	d := requestTimeout
	if at, ok := ctx.Deadline(); ok {
		d = max(min(d, time.Until(at)), time.Millisecond)
	}
	return d
}

// awaitTopics waits until each topic has at least the given number of partitions, all with a leader.
func (a *Admin) awaitTopics(ctx context.Context, least map[string]int) error {
	for {
		topics, err := a.Topics(ctx)
		if err != nil {
			return err
		}
		missing := slices.DeleteFunc(slices.Sorted(maps.Keys(least)), func(t string) bool { return topics[t] >= least[t] })
		if len(missing) == 0 {
			return nil
		}
		if supervise.Sleep(ctx, 20*time.Millisecond) != nil {
			return fmt.Errorf("kafka: topic %s is not ready: %w", missing[0], ctx.Err())
		}
	}
}

// Topics returns the partition counts of the topics; see Layout.PartitionCounts.
func (a *Admin) Topics(ctx context.Context) (map[string]int, error) {
	layout, err := a.Layout(ctx)
	if err != nil {
		return nil, err
	}
	return layout.PartitionCounts(), nil
}

// metadata returns the brokers, and the given topic if it is not nil, or every topic if allTopics is true. It retries
// until a broker responds or ctx is done, for at most 30 s. The library's call cannot be cancelled, so an attempt is
// limited to one second at first, and gets longer only while a connected broker is slow to respond.
func (a *Admin) metadata(ctx context.Context, topic *string, allTopics bool) (*kafka.Metadata, error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	for wait := time.Second; ; {
		meta, err := a.a.GetMetadata(topic, allTopics, int(quantity.CeilMs(min(timeout(ctx), wait))))
		if err == nil {
			a.authErr.Store(nil) // an earlier failure must not explain a later outage
			return meta, nil
		}
		// A timeout means that some broker is connected, even if another has failed to authenticate.
		if authErr := a.authErr.Load(); authErr != nil && !isUnanswered(err) {
			return nil, a.authError(*authErr)
		}
		e, ok := errors.AsType[kafka.Error](err)
		transient := ok && !e.IsFatal() && (isLeaderChange(e) || e.Code() == kafka.ErrTimedOut || e.Code() == kafka.ErrAllBrokersDown)
		if !transient {
			return nil, fmt.Errorf("kafka: brokers at %s: %w", a.cfg.Bootstrap, err)
		}
		a.cfg.Security.Tokens.reject() // as in retry
		if isUnanswered(err) {
			wait = min(wait+time.Second, longestAttempt)
		}
		if supervise.Sleep(ctx, 10*time.Millisecond) != nil {
			return nil, &UnreachableError{Bootstrap: a.cfg.Bootstrap, Err: fmt.Errorf("%w (%w)", err, ctx.Err())}
		}
	}
}

// Brokers returns the number of brokers. It also serves as a connectivity check.
func (a *Admin) Brokers(ctx context.Context) (int, error) {
	meta, err := a.metadata(ctx, nil, false)
	if err != nil {
		return 0, err
	}
	return len(meta.Brokers), nil
}

// DeleteRecordsBefore truncates each partition, deleting the records below the given offset. If the
// brokers do not allow that, the error wraps ErrDeleteDenied.
func (a *Admin) DeleteRecordsBefore(ctx context.Context, before map[logrecord.TopicPartition]int64) error {
	err := a.askLeaders(ctx, slices.Collect(maps.Keys(before)), func(ctx context.Context) error {
		return a.deleteRecordsOnce(ctx, before)
	})
	if err != nil {
		return deleteError(err)
	}
	return nil
}

func (a *Admin) deleteRecordsOnce(ctx context.Context, before map[logrecord.TopicPartition]int64) error {
	tps := make([]kafka.TopicPartition, 0, len(before))
	for tp, offset := range before {
		tps = append(tps, kafka.TopicPartition{Topic: &tp.Topic, Partition: tp.Partition, Offset: kafka.Offset(offset)})
	}
	results, err := a.a.DeleteRecords(ctx, tps, kafka.SetAdminRequestTimeout(leaderTimeout))
	if err != nil {
		return fmt.Errorf("kafka: delete records at %s: %w", a.cfg.Bootstrap, err)
	}
	var errs []error
	for _, r := range results.DeleteRecordsResults {
		tp := r.TopicPartition
		if tp.Error == nil {
			continue
		}
		// Unlike Kafka, the embedded broker rejects an offset below the start of the log.
		if e, ok := errors.AsType[kafka.Error](tp.Error); ok && e.Code() == kafka.ErrOffsetOutOfRange &&
			before[logrecord.TopicPartition{Topic: *tp.Topic, Partition: tp.Partition}] == 0 {
			continue
		}
		err := fmt.Errorf("kafka: delete records of %s[%d]: %w", *tp.Topic, tp.Partition, denied(tp.Error))
		if IsDenied(err) || isForbidden(err) { // it usually applies to all partitions, so report it once
			return err
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// EndOffsets returns the high watermarks.
func (a *Admin) EndOffsets(ctx context.Context, tps []logrecord.TopicPartition) (map[logrecord.TopicPartition]int64, error) {
	return a.offsets(ctx, tps, kafka.LatestOffsetSpec)
}

// StableOffsets returns the last stable offsets: the first offset of the oldest open transaction, or
// the high watermark if there is none.
func (a *Admin) StableOffsets(ctx context.Context, tps []logrecord.TopicPartition) (map[logrecord.TopicPartition]int64, error) {
	return a.offsets(ctx, tps, kafka.LatestOffsetSpec, kafka.SetAdminIsolationLevel(kafka.IsolationLevelReadCommitted))
}

// LowWatermarks returns the offset of the oldest retained record in each partition.
func (a *Admin) LowWatermarks(ctx context.Context, tps []logrecord.TopicPartition) (map[logrecord.TopicPartition]int64, error) {
	return a.offsets(ctx, tps, kafka.EarliestOffsetSpec)
}

// leaderTimeout is the library's timeout for requests to partition leaders. Never pass the
// context's deadline instead; the Go client observes the context separately. In librdkafka up to at
// least 2.15, a request that expires before the leader lookup starts is freed by a library thread
// while the calling thread still uses it (rd_kafka_topic_partition_list_query_leaders_async), which
// crashes the process.
const leaderTimeout = 30 * time.Second

// locate makes the library look up the partition leaders of each topic, unless it has already done
// so. An admin request would trigger the lookup by itself, but a new client can miss the response
// and then stalls until a 3 s timer fires.
func (a *Admin) locate(ctx context.Context, tps []logrecord.TopicPartition) error {
	ctx, cancel := context.WithTimeout(ctx, timeout(ctx))
	defer cancel()
	for _, tp := range tps {
		a.mu.Lock()
		done := int(tp.Partition) < a.located[tp.Topic] // otherwise it may have been added since
		a.mu.Unlock()
		if done {
			continue
		}
		meta, err := a.metadata(ctx, &tp.Topic, false)
		if err != nil {
			return fmt.Errorf("kafka: leaders of %s: %w", tp.Topic, err)
		}
		if e := meta.Topics[tp.Topic].Error; deniedCode(e.Code()) || e.Code() == kafka.ErrUnknownTopicOrPart {
			return fmt.Errorf("kafka: leaders of %s: %w", tp.Topic, denied(e))
		}
		a.mu.Lock()
		if a.located == nil {
			a.located = map[string]int{}
		}
		a.located[tp.Topic] = len(meta.Topics[tp.Topic].Partitions)
		a.mu.Unlock()
	}
	return nil
}

// forgetLeaders makes the next call of locate refresh the leaders of these partitions. After a failed
// admin request, the library would keep using the old leader until its next periodic refresh.
func (a *Admin) forgetLeaders(tps []logrecord.TopicPartition) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, tp := range tps {
		delete(a.located, tp.Topic)
	}
}

func (a *Admin) offsets(
	ctx context.Context, tps []logrecord.TopicPartition, spec kafka.OffsetSpec, options ...kafka.ListOffsetsAdminOption,
) (out map[logrecord.TopicPartition]int64, err error) {
	err = a.askLeaders(ctx, tps, func(ctx context.Context) (err error) {
		if out, err = a.offsetsOnce(ctx, tps, spec, options...); err != nil {
			return fmt.Errorf("kafka: offsets at %s: %w", a.cfg.Bootstrap, err)
		}
		return nil
	})
	return out, err
}

func (a *Admin) offsetsOnce(
	ctx context.Context, tps []logrecord.TopicPartition, spec kafka.OffsetSpec, options ...kafka.ListOffsetsAdminOption,
) (map[logrecord.TopicPartition]int64, error) {
	request := map[kafka.TopicPartition]kafka.OffsetSpec{}
	for _, tp := range toKafkaPartitions(tps) {
		request[tp] = spec
	}
	results, err := a.a.ListOffsets(ctx, request, append(options, kafka.SetAdminRequestTimeout(leaderTimeout))...)
	if err != nil {
		return nil, err
	}
	out := map[logrecord.TopicPartition]int64{}
	for tp, info := range results.ResultInfos {
		if info.Error.Code() != kafka.ErrNoError {
			return nil, fmt.Errorf("%s[%d]: %w", *tp.Topic, tp.Partition, info.Error)
		}
		// If a leader does not respond in time, librdkafka reports no error, and leaves the offsets of
		// its partitions at -1001. A caller would take such a partition to be empty. Only a search by
		// timestamp has a valid negative result: -1 means that all records are older.
		if info.Offset < 0 && (info.Offset != -1 || spec < 0) {
			return nil, fmt.Errorf("%s[%d]: %w", *tp.Topic, tp.Partition,
				kafka.NewError(kafka.ErrOffsetNotAvailable, "the leader returned no offset", false))
		}
		out[logrecord.TopicPartition{Topic: *tp.Topic, Partition: tp.Partition}] = int64(info.Offset)
	}
	return out, nil
}
