package node

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/edge/tunnel"
	"github.com/rocketcycle/rocketcycle/internal/engine"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// processorRole runs the processor of a node, and replaces it when the partitions change.
type processorRole struct {
	cfg      *Config
	targets  map[string]Target
	presence *presence
	moves    *moves
	configs  *configs

	mu  sync.Mutex
	now *processor.Processor
}

func (r *processorRole) set(now *processor.Processor) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.now = now
}

func (r *processorRole) get() *processor.Processor {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.now
}

// settled reports whether the processor has joined its group and serves what
// it was given.
func (r *processorRole) settled() bool {
	now := r.get()
	return now != nil && now.Settled()
}

// owned returns the sorted partitions from which the processor serves direct reads, by topic.
func (r *processorRole) owned() map[string][]int32 {
	out := map[string][]int32{}
	if p := r.get(); p != nil {
		for _, tp := range p.ReadsDirectly() {
			out[tp.Topic] = append(out[tp.Topic], tp.Partition)
		}
	}
	for _, partitions := range out {
		slices.Sort(partitions)
	}
	return out
}

// read reads from the processor's caches. Without a processor, it rejects every key.
func (r *processorRole) read(ctx context.Context, in tunnel.Read) ([]tunnel.Answer, error) {
	answers := make([]tunnel.Answer, len(in.Keys))
	p := r.get()
	if p == nil {
		for i, key := range in.Keys {
			answers[i].Err = txn.Errorf(errcode.Unavailable, "%s %q is not served by this node now", in.Concern, key).With(errdetail.NotOwner, "true")
		}
		return answers, nil
	}
	found, err := p.Read(ctx, processor.Read(in))
	if err != nil {
		return nil, err
	}
	for i, f := range found {
		answers[i] = tunnel.Answer(f)
	}
	return answers, nil
}

// submit passes first visits to the processor. Without a processor, it rejects every record.
func (r *processorRole) submit(ctx context.Context, edge uint64, records ...record.Record) (responses [][]byte, rejected []bool, err error) {
	if p := r.get(); p != nil {
		return p.Submit(ctx, edge, records...)
	}
	return nil, slices.Repeat([]bool{true}, len(records)), nil
}

// serveProcessor makes a processor that goes by one version, and runs it.
func (r *processorRole) serveProcessor(ctx context.Context, v *rkcyv1.PlatformVersion) error {
	router := topology.NewRouter(v.GetConfig())
	primary := r.cfg.Platform.Primary()
	if !r.awaitPrimary(ctx, primary, v.GetConfig()) {
		return nil
	}
	limits := r.cfg.Platform.GetProcessor()
	names := router.Names()
	fence := &registry.RepartitionFence{Log: r.cfg.log(), Names: names, State: r.presence.state.Load}
	cfg := processor.Config{
		Stream:         r.cfg.log(),
		Group:          names.ProcessGroup(),
		ResponseTopic:  names.ResponseTopic(),
		History:        r.cfg.history() > 0,
		Router:         router,
		Loader:         r.targets[primary.GetName()],
		Workers:        int(limits.GetWorkers()),
		CacheBytes:     quantity.Size(limits.GetCacheBytes()),
		BatchMax:       int(limits.GetBatchMax()),
		HandlerTimeout: quantity.Duration(limits.GetHandlerTimeout()),
		SessionTimeout: r.cfg.SessionTimeout,
		Cooperative:    limits.GetAssignment() == "cooperative",
		StateRecords:   r.cfg.StateRecords,
		Now:            r.cfg.Now,
		ConfigSet:      r.configs.now.Load,
		Outdated: func(ctx context.Context, announcement int64) (bool, error) {
			s, err := fence.Decide(ctx, announcement)
			return err == nil && !sameGenerations(v.GetConfig(), s.Current.GetConfig()), err
		},
		IdempotencyWindow: func() time.Duration {
			if s := r.presence.state.Load(); s != nil && s.Current != nil {
				return topology.IdempotencyWindow(s.Current.GetConfig())
			}
			return topology.IdempotencyWindow(v.GetConfig())
		},
		IdempotencyFilterBytes: quantity.Size(limits.GetIdempotencyFilterBytes()),
		Pauses:                 r.presence.orders.Load,
		Logger:                 r.cfg.Logger,
		TracerProvider:         r.cfg.TracerProvider, MeterProvider: r.cfg.MeterProvider,
	}
	for _, c := range r.cfg.usedConcerns() {
		name := c.Definition.Name
		cfg.Concerns = append(cfg.Concerns, processor.Served{
			Definition: c.Definition,
			Generation: names.Generation(name),
			Topics: engine.Topics{
				Process: names.ProcessTopic(name), State: names.StateTopic(name),
				Storage: names.StorageTopic(name), DeadLetter: names.DeadLetterTopic(name), Journal: names.JournalTopic(name),
			},
			StorageGroup: names.StorageGroup(name, primary.GetName()),
			Applied: func(ctx context.Context, partition int32) (record.AppliedOffset, error) {
				published, err := topology.ConcernOf(v.GetConfig(), name)
				if err != nil {
					return record.AppliedOffset{}, err
				}
				at := storage.Partition{Concern: name, Generation: published.GetGeneration(), Partition: partition}
				marks, err := r.targets[primary.GetName()].AppliedOffsets(ctx, []storage.Partition{at})
				return record.AppliedOffset(marks[at]), err
			},
			Parent:  c.Mapping.Related,
			Retired: retiredTopics(v.GetConfig(), names, name),
		})
	}
	p, err := processor.New(cfg)
	if err != nil {
		return err
	}
	r.set(p)
	return p.Run(ctx)
}

// retiredTopics returns the process topics of the former generations of a
// Concern.
func retiredTopics(p *rkcyv1.PlatformConfig, names topology.Names, name string) (out []processor.Retired) {
	c, err := topology.ConcernOf(p, name)
	if err != nil {
		return nil
	}
	for _, r := range c.GetRetired() {
		out = append(out, processor.Retired{
			Process: names.Of(name, topology.KindProcess, r.GetGeneration()), Journal: names.Of(name, topology.KindJournal, r.GetGeneration()),
			State: names.Of(name, topology.KindState, r.GetGeneration()), Ends: r.GetProcessEnds(),
		})
	}
	return out
}
