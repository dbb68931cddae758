// Package kafkalog implements logreader.Log on a platform's Kafka topics.
package kafkalog

import (
	"context"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Config configures a Log.
type Config struct {
	Kafka kafka.Config
	// Router provides the published configuration. Its owner keeps it up to date.
	Router *topology.Router
	// Primary is the name of the primary storage target. If it is empty, Applied reports that nothing has been applied.
	Primary string
	// Batch makes Follow collect records for a moment before it delivers them, which saves CPU time
	// at the cost of latency.
	Batch bool
}

// Log implements logreader.Log. Each read uses a consumer of its own. Errors have the code Unavailable,
// unless the brokers deny access.
type Log struct {
	cfg   Config
	admin *kafka.Admin

	mu sync.Mutex
	// layout caches the result of Layout, and l.published is the configuration that it was computed from. Both are
	// replaced when the router's configuration changes.
	layout    *logreader.Layout
	published *rkcyv1.PlatformConfig
}

var _ logreader.Log = (*Log)(nil)

// Open returns a Log. The brokers need not be reachable yet. The caller must call Close.
func Open(cfg Config) (*Log, error) {
	admin, err := kafka.SharedAdmin(cfg.Kafka)
	if err != nil {
		return nil, err
	}
	return &Log{cfg: cfg, admin: admin}, nil
}

// Close closes the admin client. No other method may be running.
func (l *Log) Close() { l.admin.Close() }

// Admin returns the Log's admin client, which is valid until Close.
func (l *Log) Admin() *kafka.Admin { return l.admin }

// Layout implements logreader.Log.
func (l *Log) Layout() *logreader.Layout {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p := l.cfg.Router.Config(); p != l.published {
		l.published, l.layout = p, LayoutOf(p)
	}
	return l.layout
}

// LayoutOf returns the layout of a published configuration.
func LayoutOf(p *rkcyv1.PlatformConfig) *logreader.Layout {
	names := topology.NewNames(p)
	var topics []logreader.Topic
	var retired []logreader.Retired
	for _, c := range p.GetConcerns() {
		name, n, by := c.GetName(), c.GetPartitions(), topology.PartitionerOf(c)
		topics = append(topics,
			logreader.Topic{Name: names.ProcessTopic(name), Kind: logreader.KindProcess, Concern: name, Partitions: n, Partitioner: by},
			logreader.Topic{Name: names.StateTopic(name), Kind: logreader.KindState, Concern: name, Partitions: n, Partitioner: by},
			logreader.Topic{Name: names.StorageTopic(name), Kind: logreader.KindStorage, Concern: name, Partitions: n, Partitioner: by},
			logreader.Topic{Name: names.DeadLetterTopic(name), Kind: logreader.KindDeadLetter, Concern: name, Partitions: 1})
	}
	for _, c := range topology.WithDeleted(p) {
		for _, r := range c.GetRetired() {
			topic := names.Of(c.GetName(), topology.KindStorage, r.GetGeneration())
			retired = append(retired, logreader.Retired{Name: topic, Partitions: r.GetPartitions(), Until: time.UnixMilli(r.GetTimeMs())})
		}
	}
	layout := logreader.NewLayout(append(topics, logreader.Topic{
		Name: names.ResponseTopic(), Kind: logreader.KindResponse, Partitions: 1,
	})...)
	layout.Retired = retired
	layout.CutTopic = names.CutTopic()
	layout.ConfigTopic = names.ConfigTopic()
	return layout
}

// Applied implements logreader.Log.
func (l *Log) Applied(ctx context.Context) (logreader.Offsets, error) {
	layout := l.Layout()
	tps := layout.Partitions(logreader.KindStorage)
	if len(layout.Retired) > 0 {
		existing, err := l.admin.Topics(ctx)
		if err != nil {
			return nil, kafka.Unavailable(err)
		}
		for _, r := range layout.Retired {
			if existing[r.Name] > 0 {
				tps = append(tps, logrecord.Partitions(r.Name, r.Partitions)...)
			}
		}
	}
	positions, err := l.admin.GroupPositions(ctx, l.cfg.Router.Names().TargetGroup(l.cfg.Primary), tps)
	applied := logreader.Offsets{}
	for _, tp := range tps {
		applied[tp] = positions[tp].Done()
	}
	return applied, kafka.Unavailable(err)
}

// Changes returns the storage partition that contains an instance's changes. It returns a txn.Error
// if the Concern does not exist.
func (l *Log) Changes(concern, key string) (logrecord.TopicPartition, error) {
	p := l.cfg.Router.Config()
	c, err := topology.ConcernOf(p, concern)
	if err != nil {
		return logrecord.TopicPartition{}, err
	}
	return logrecord.TopicPartition{
		Topic: topology.NewNames(p).StorageTopic(concern), Partition: topology.PartitionerOf(c).Partition(key, c.GetPartitions()),
	}, nil
}

// Topics returns the partition count of each topic that exists.
func (l *Log) Topics(ctx context.Context) (map[string]int, error) {
	topics, err := l.admin.Topics(ctx)
	return topics, kafka.Unavailable(err)
}

// Start implements logreader.Log.
func (l *Log) Start(ctx context.Context, tps []logrecord.TopicPartition) (logreader.Offsets, error) {
	offsets, err := l.admin.LowWatermarks(ctx, tps)
	return offsets, kafka.Unavailable(err)
}

// End implements logreader.Log.
func (l *Log) End(ctx context.Context, tps []logrecord.TopicPartition) (logreader.Offsets, error) {
	offsets, err := l.admin.EndOffsets(ctx, tps)
	return offsets, kafka.Unavailable(err)
}

// Since implements logreader.Log.
func (l *Log) Since(ctx context.Context, tps []logrecord.TopicPartition, at time.Time) (logreader.Offsets, error) {
	offsets, err := l.admin.OffsetsSince(ctx, tps, at)
	return offsets, kafka.Unavailable(err)
}

// These limit each fetch of a search, which is decompressed outside the Go heap. They are lower than the default,
// because many searches can run at once, and end users can keep theirs running.
const searchFetchBytes, endUserFetchBytes = 256 << 10, 16 << 10

// Read implements logreader.Log.
func (l *Log) Read(ctx context.Context, from, until logreader.Offsets, fn func([]logrecord.Record) error) error {
	var callbackErr error
	deliver := func(batch []logrecord.Record) error {
		callbackErr = fn(batch)
		return callbackErr
	}
	client := l.cfg.Kafka
	switch {
	case until == nil: // a follower gets the records as they are written
	case access.CallerFrom(ctx).EndUser:
		client.FetchBytes = endUserFetchBytes
	default:
		client.FetchBytes = searchFetchBytes
	}
	var err error
	if l.cfg.Batch {
		err = readBatched(ctx, client, from, until, deliver)
	} else {
		err = client.Live(ctx, from, until, deliver)
	}
	if callbackErr != nil {
		return callbackErr
	}
	return kafka.Unavailable(err)
}

func readBatched(ctx context.Context, client kafka.Config, from, until logreader.Offsets, fn func([]logrecord.Record) error) error {
	reader, err := kafka.NewReader(client)
	if err != nil {
		return err
	}
	defer reader.Close()
	return reader.FollowMany(ctx, from, until, fn)
}

// layoutInterval is the interval at which Follow checks for a new layout.
const layoutInterval = 200 * time.Millisecond

// Follow implements logreader.Log.
func (l *Log) Follow(ctx context.Context, layout *logreader.Layout, from logreader.Offsets, fn func([]logrecord.Record) error) error {
	ctx, cancel := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel()
	watcher.Go(func() {
		defer cancel()
		tick := time.NewTicker(layoutInterval)
		defer tick.Stop()
		for l.Layout() == layout {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
			}
		}
	})
	return l.Read(ctx, from, nil, fn)
}
