package node

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/flows/changehandler"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// consumers makes those of the application that get changes of the node's Concerns.
func (r *storageRole) consumers(names topology.Names) (out []*storageWorker) {
	for _, own := range r.cfg.Application.consumers() {
		for _, c := range r.cfg.usedConcerns() {
			if name := c.Definition.Name; name == r.cfg.Application.concernOf(own) {
				out = append(out, r.newConsumer(names, name, own))
			}
		}
	}
	return out
}

func (r *storageRole) newConsumer(names topology.Names, concern string, own ChangeHandler) *storageWorker {
	log := r.cfg.log()
	published := func() (*rkcyv1.ConcernConfig, error) {
		v, _, _ := r.moves.look()
		return topology.ConcernOf(v.GetConfig(), concern)
	}
	return &storageWorker{
		concern: concern, target: own.Name, presence: r.presence, moves: r.moves, toldInterval: r.toldInterval, stream: log,
		open: func(topic string, _ uint32) (reader, error) {
			c, err := published()
			if err != nil {
				return nil, err
			}
			cfg := r.cfg.consumerConfig(names, c, own.Name, r.presence.state.Load)
			cfg.Topic, cfg.Do = topic, own.Do
			if own.Name == eventsConsumer {
				return consuming{changehandler.NewPublisher(cfg, r.cfg.encoder(concern).Encode)}, nil
			}
			cfg.Skip = func(id string) bool { return r.presence.state.Load().Skips(own.Name, id) }
			return consuming{changehandler.New(cfg)}, nil
		},
		passed: func(ctx context.Context, r *rkcyv1.RetiredGeneration) (bool, error) {
			c, err := published()
			if err != nil {
				return false, err
			}
			admin, err := kafka.NewAdmin(log)
			if err != nil {
				return false, err
			}
			defer admin.Close()
			topics, err := admin.Topics(ctx)
			if err != nil {
				return false, err
			}
			return passedBy(ctx, admin, topics, names, c, r, []string{own.Name})
		},
	}
}

// consumerConfig returns what a published consumer goes by.
func (c Config) consumerConfig(names topology.Names, k *rkcyv1.ConcernConfig, name string, state func() *registry.State) changehandler.Config {
	cfg := changehandler.Config{
		Log: c.log(), Concern: k.GetName(), Group: names.StorageGroup(k.GetName(), name), Topic: names.StorageTopic(k.GetName()),
		Primary:        names.StorageGroup(k.GetName(), c.Platform.Primary().GetName()),
		SessionTimeout: c.SessionTimeout, Logger: c.Logger.With("change_handler", name),
	}
	cfg.Guard = &registry.OffsetGuard{Log: cfg.Log, Names: names, State: state, Reader: &rkcyv1.PauseScope{Target: name}, Group: cfg.Group}
	own := topology.ChangeHandlerOf(k, name)
	cfg.Since, cfg.All = time.UnixMilli(own.GetSinceMs()), own.GetAll()
	return cfg
}

// consuming tells of a consumer what is told of storage workers.
type consuming struct {
	worker interface {
		Run(ctx context.Context) error
		Status() (dealt uint64, failing string, oldest time.Time)
	}
}

// Run implements reader.
func (c consuming) Run(ctx context.Context) error { return c.worker.Run(ctx) }

// Status implements reader.
func (c consuming) Status() (s writer.Status) {
	s.Changes, s.Failing, s.Oldest = c.worker.Status()
	s.Stopped = s.Failing
	return s
}

// encoder writes the events of a Concern.
func (c Config) encoder(concern string) changehandler.Encoder {
	p, events := c.Platform, c.Platform.GetEvents()
	e := changehandler.Encoder{Source: "/" + p.GetName() + "/" + p.GetEnvironment() + "/" + concern, Protobuf: events.GetFormat() == "protobuf"}
	if address := events.GetSchemaRegistry(); address != "" {
		e.Registry = &changehandler.Registry{URL: address}
	}
	return e
}

func consumersOf(c *rkcyv1.ConcernConfig) (names []string) {
	for _, own := range c.GetChangeHandlers() {
		names = append(names, own.GetName())
	}
	return names
}

// isFurther reports whether a consumer does not need a former generation, or has begun with a later one.
// Brokers forget how far it was in a topic that nobody subscribes to.
func isFurther(
	ctx context.Context, admin *kafka.Admin, names topology.Names, c *rkcyv1.ConcernConfig, r *rkcyv1.RetiredGeneration, own *rkcyv1.ChangeHandlerConfig,
) (bool, error) {
	if !own.GetAll() && own.GetSinceMs() > r.GetTimeMs() {
		return true, nil
	}
	var later []record.TopicPartition
	add := func(generation uint32, partitions int32) {
		for i := range partitions {
			later = append(later, record.TopicPartition{Topic: names.Of(c.GetName(), topology.KindStorage, generation), Partition: i})
		}
	}
	for _, l := range c.GetRetired() {
		if l.GetGeneration() > r.GetGeneration() {
			add(l.GetGeneration(), l.GetPartitions())
		}
	}
	add(c.GetGeneration(), c.GetPartitions())
	at, err := admin.GroupOffsets(ctx, names.StorageGroup(c.GetName(), own.GetName()), later)
	for _, offset := range at {
		if offset >= 0 {
			return true, err
		}
	}
	return false, err
}

// idleInterval is how often positions of consumers are renewed that no process has: brokers forget
// them after a week.
const idleInterval = 24 * time.Hour

// keepPositions sees to it that each published consumer has a position, and keeps it.
func (c *chores) keepPositions(ctx context.Context, now time.Time) {
	ctx, cancel := context.WithTimeout(ctx, choreTimeout)
	defer cancel()
	names := c.router.Names()
	groups := map[string]changehandler.Config{}
	for _, k := range c.router.Config().GetConcerns() {
		for _, name := range consumersOf(k) {
			cfg := c.cfg.consumerConfig(names, k, name, c.presence.state.Load)
			groups[cfg.Group] = cfg
		}
	}
	if len(groups) == 0 {
		return
	}
	known, err := c.admin.DescribeGroups(ctx, slices.Collect(maps.Keys(groups)))
	if err != nil {
		c.failed(ctx, "it could not be found out which consumers run", err)
		return
	}
	idle := map[string]time.Time{}
	for group, cfg := range groups {
		last, seen := c.idle[group]
		switch {
		case len(known[group].Members) > 0:
			continue
		case !seen: // perhaps it is just starting
			last = now.Add(-idleInterval)
		case now.Sub(last) >= idleInterval:
			if err := c.keepPosition(ctx, cfg); err != nil {
				c.failed(ctx, "the position of a consumer could not be renewed", err, "group", group)
			} else {
				last = now
			}
		}
		idle[group] = last
	}
	c.idle = idle
}

// keepPosition renews the offsets of an idle change handler in the oldest generation that it has not
// finished. An offset in a later generation would tell the handler to skip the rest of that one.
func (c *chores) keepPosition(ctx context.Context, cfg changehandler.Config) error {
	config := c.router.Config()
	k, err := topology.ConcernOf(config, cfg.Concern)
	if err != nil {
		return err
	}
	topics, err := c.admin.Topics(ctx)
	if err != nil {
		return err
	}
	names := topology.NewNames(config)
	for _, r := range k.GetRetired() {
		passed, err := passedBy(ctx, c.admin, topics, names, k, r, []string{cfg.Guard.Reader.GetTarget()})
		if err != nil {
			return err
		}
		if !passed {
			cfg.Topic = names.Of(cfg.Concern, topology.KindStorage, r.GetGeneration())
			break
		}
	}
	return changehandler.Keep(ctx, cfg)
}
