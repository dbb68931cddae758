package node

import (
	"context"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/edge/push"
	"github.com/rocketcycle/rocketcycle/internal/edge/reads"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// newPush returns the service that tells clients what happens. It begins with
// startPush.
func newPush(cfg Config, runner txn.Runner) *push.Service {
	name := func(m protoreflect.ProtoMessage) protoreflect.FullName {
		return m.ProtoReflect().Descriptor().FullName()
	}
	instances, results := map[string]protoreflect.FullName{}, map[[2]string]protoreflect.FullName{}
	for _, c := range cfg.Application.AllConcerns() {
		d := c.Definition
		instances[d.Name] = name(d.New())
		for _, provided := range []string{txn.CommandCreate, txn.CommandUpdate, txn.CommandRead, txn.CommandDelete} {
			results[[2]string{d.Name, provided}] = instances[d.Name]
		}
		for _, own := range d.Commands {
			results[[2]string{d.Name, own.Name}] = name(own.NewResult())
		}
	}
	return push.New(push.Config{
		Logger:       cfg.Logger,
		ResultType:   func(concern, command string) protoreflect.FullName { return results[[2]string{concern, command}] },
		InstanceType: func(concern string) protoreflect.FullName { return instances[concern] },
		Current: func(ctx context.Context, concern, key string) (uint64, []byte, error) {
			instance, err := reads.ThroughLog(ctx, runner, concern, key)
			return instance.GetVersion(), instance.GetValue(), err
		},
	})
}

// startPush lets the service read the log, until stop.
func (n *Node) startPush(router *topology.Router) (stop func(), err error) {
	admin, err := kafka.NewAdmin(n.cfg.log())
	if err != nil {
		return nil, err
	}
	n.push.Start(&pushLog{cfg: n.cfg.log(), admin: admin, router: router})
	return func() {
		n.push.Close()
		admin.Close()
	}, nil
}

// pushLog is the log of a platform.
type pushLog struct {
	cfg    kafka.Config
	admin  *kafka.Admin
	router *topology.Router
}

var _ push.Log = (*pushLog)(nil)

// Transactions implements push.Log.
func (l *pushLog) Transactions() (process, responses []push.Partition) {
	p, names := l.router.Config(), l.router.Names()
	for _, c := range p.GetConcerns() {
		for i := range c.GetPartitions() {
			process = append(process, push.Partition{Topic: names.ProcessTopic(c.GetName()), Index: i})
		}
	}
	for i := range p.GetEdgeSlots() {
		responses = append(responses, push.Partition{Topic: names.ResponseTopic(), Index: i})
	}
	return process, responses
}

// Changes implements push.Log.
func (l *pushLog) Changes(concern, key string) (push.Partition, error) {
	c, err := topology.ConcernOf(l.router.Config(), concern)
	if err != nil {
		return push.Partition{}, err
	}
	return push.Partition{Topic: l.router.Names().StorageTopic(concern), Index: record.PartitionFor([]byte(key), c.GetPartitions())}, nil
}

func theirs(list []push.Partition) []record.TopicPartition {
	out := make([]record.TopicPartition, len(list))
	for i, p := range list {
		out[i] = record.TopicPartition{Topic: p.Topic, Partition: p.Index}
	}
	return out
}

func theirOffsets(m map[push.Partition]int64) map[record.TopicPartition]int64 {
	out := make(map[record.TopicPartition]int64, len(m))
	for p, offset := range m {
		out[record.TopicPartition{Topic: p.Topic, Partition: p.Index}] = offset
	}
	return out
}

func ours(m map[record.TopicPartition]int64) map[push.Partition]int64 {
	out := make(map[push.Partition]int64, len(m))
	for tp, offset := range m {
		out[push.Partition{Topic: tp.Topic, Index: tp.Partition}] = offset
	}
	return out
}

// Since implements push.Log.
func (l *pushLog) Since(ctx context.Context, list []push.Partition, at time.Time) (map[push.Partition]int64, error) {
	m, err := l.admin.OffsetsSince(ctx, theirs(list), at)
	return ours(m), err
}

// Bounds implements push.Log.
func (l *pushLog) Bounds(ctx context.Context, list []push.Partition) (first, end map[push.Partition]int64, err error) {
	low, err := l.admin.LowWatermarks(ctx, theirs(list))
	if err != nil {
		return nil, nil, err
	}
	ends, err := l.admin.EndOffsets(ctx, theirs(list))
	if err != nil {
		return nil, nil, err
	}
	return ours(low), ours(ends), nil
}

func batches(fn func([]push.Record) error) func([]record.Record) error {
	return func(batch []record.Record) error {
		out := make([]push.Record, len(batch))
		for i, r := range batch {
			out[i] = push.Record{Partition: push.Partition{Topic: r.Topic, Index: r.Partition}, Offset: r.Offset, Next: r.Next(), Number: r.Sequence, Time: r.Time, Key: r.Key, Value: r.Value}
		}
		return fn(out)
	}
}

// Read implements push.Log.
func (l *pushLog) Read(ctx context.Context, from, until map[push.Partition]int64, fn func([]push.Record) error) error {
	return l.cfg.Live(ctx, theirOffsets(from), theirOffsets(until), batches(fn))
}

// movedInterval is how often it is looked whether partitions have moved.
const movedInterval = 250 * time.Millisecond

// Layout implements push.Log.
func (l *pushLog) Layout() any { return l.router.Config() }

// Follow implements push.Log.
func (l *pushLog) Follow(ctx context.Context, layout any, from map[push.Partition]int64, fn func([]push.Record) error) error {
	ctx, cancel := context.WithCancel(ctx)
	watching := make(chan struct{})
	go func() {
		defer close(watching)
		tick := time.NewTicker(movedInterval)
		defer tick.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
				if l.Layout() != layout {
					cancel()
				}
			}
		}
	}()
	defer func() {
		cancel()
		<-watching
	}()
	return l.cfg.Live(ctx, theirOffsets(from), nil, batches(fn))
}
