package node

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/control/configset"
	"github.com/rocketcycle/rocketcycle/internal/control/generation"
	"github.com/rocketcycle/rocketcycle/internal/control/member"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/handlerctx"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/submit"
	"github.com/rocketcycle/rocketcycle/internal/edge/tunnel"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// processorRole holds the node's current processor, which is replaced after a repartition or a
// failure. It also holds the state that carries over to the next processor, such as pauses and
// config Concerns.
type processorRole struct {
	id       string // of the node
	cfg      *Config
	targets  targetSet
	versions *generation.Tracker
	guard    *writer.Guard
	peers    submit.Peers
	budgets  *budget.Ledger
	// ownIndexes names the application's index Concerns.
	ownIndexes []string

	// edge is the session of the node's edge, or nil.
	edge atomic.Pointer[submit.Session]
	// current is nil while there is no processor.
	current atomic.Pointer[processor.Processor]
	pauses  atomic.Pointer[processor.PauseSet]
	configs atomic.Pointer[handlerctx.ConfigSet]
	indexes atomic.Pointer[modelapi.Indexes]
}

// ProcessorStatus returns the status of the node's processor. ok is false while there is none.
func (n *Node) ProcessorStatus() (status processor.Status, ok bool) {
	if p := n.processors.current.Load(); p != nil {
		return p.Status(), true
	}
	return status, false
}

// ConfigVersion returns the version of the config Concerns that the node's processor uses. It is 0
// if none was published, the application has no config Concerns, or the node has no processor.
func (n *Node) ConfigVersion() uint64 {
	if s := n.processors.configs.Load(); s != nil {
		return s.Version
	}
	return 0
}

// ready reports whether the processor has joined its group and serves its partitions.
func (r *processorRole) ready() bool {
	p := r.current.Load()
	return p != nil && p.Ready()
}

// rejoined is Processor.Rejoined of the current processor, or the zero time.
func (r *processorRole) rejoined() time.Time {
	if p := r.current.Load(); p != nil {
		return p.Rejoined()
	}
	return time.Time{}
}

// setPauses tells the processor which partitions are paused and which edges are fenced.
func (r *processorRole) setPauses(s *registry.State) {
	var set *processor.PauseSet
	for _, op := range s.Pauses {
		if scope := op.GetScope(); scope.GetConcern() != "" {
			set = set.With(scope.GetConcern(), scope.GetPartition())
		}
	}
	for _, f := range s.Fences {
		set = set.WithFenced(f.GetEdges())
	}
	r.pauses.Store(set)
}

// owned returns the sorted partitions from which the processor serves direct reads, by topic.
func (r *processorRole) owned() map[string][]int32 {
	out := map[string][]int32{}
	if p := r.current.Load(); p != nil {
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
	p := r.current.Load()
	if p == nil {
		for i, key := range in.Keys {
			answers[i].Err = txn.Errorf(errcode.Unavailable,
				"%s %q is not served by this node now, because its processor is not running",
				in.Concern, key).With(errdetail.NotOwner, "true")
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

// submit passes first visits or relayed messages to the processor. Without a processor, it rejects every record.
func (r *processorRole) submit(
	ctx context.Context, edge uint64, records ...logrecord.Record,
) (responses [][]byte, rejected []bool, err error) {
	if p := r.current.Load(); p != nil {
		return p.Submit(ctx, edge, records...)
	}
	return nil, slices.Repeat([]bool{true}, len(records)), nil
}

// submitLocal implements submit.Processor.
func (r *processorRole) submitLocal(
	edge uint64, batches []txnstate.Requests, timeout time.Duration, done func(int, []txnstate.Reply, error),
) (foreign []int) {
	if p := r.current.Load(); p != nil {
		return p.SubmitLocal(edge, batches, timeout, done)
	}
	for i := range batches {
		foreign = append(foreign, i)
	}
	return foreign
}

// DeliverOwn implements processor.LocalEdge.
func (r *processorRole) DeliverOwn(reply txnstate.Reply) bool {
	session := r.edge.Load()
	return session != nil && session.DeliverOwn(reply)
}

// Hold implements processor.LocalEdge.
func (r *processorRole) Hold(replies []txnstate.Reply) txnstate.Held {
	if session := r.edge.Load(); session != nil {
		return session.Client().Hold(replies)
	}
	return txnstate.Held{}
}

// Forget implements processor.LocalEdge.
func (r *processorRole) Forget(held txnstate.Held) { r.edge.Load().Client().Forget(held) }

// start starts the components of the processor role.
func (r *processorRole) start(ctx context.Context, p *process, names topology.Names, c *components) {
	m := p.member
	configsLoaded := make(chan struct{})
	loaded := sync.OnceFunc(func() { close(configsLoaded) })
	if len(r.cfg.Application.ConfigConcerns) == 0 {
		loaded()
	} else {
		c.supervise(ctx, "config Concerns", func(ctx context.Context) error { return r.followConfigs(ctx, names, loaded) })
	}
	c.supervise(ctx, "repartition watch", func(ctx context.Context) error { return r.versions.WatchRepartitions(ctx, r.cfg.log(), names) })
	c.supervise(ctx, "processor watch", m.WatchProcessors)
	c.supervise(ctx, "processor", func(ctx context.Context) error {
		// Once m.Announced is closed, the node has read every pause that was published before it joined, so the
		// processor does not start a partition that an operator has already paused.
		if !await(ctx, configsLoaded) || !await(ctx, m.Announced()) {
			return nil
		}
		return p.unlessCutOff(ctx, r.canBeReplacedBy, func(running context.Context) error {
			err := r.versions.Run(running, r.cfg.Logger, func(ctx context.Context, v *rkcyv1.PlatformVersion) error {
				return r.run(ctx, m, v)
			})
			if ctx.Err() == nil { // the node lives on, and must not report the last state of a processor that has stopped
				r.current.Store(nil)
			}
			return err
		})
	})
}

// canBeReplacedBy reports whether another member serves all Concerns that this processor does.
func (r *processorRole) canBeReplacedBy(m *rkcyv1.Member) bool {
	return !slices.ContainsFunc(r.cfg.concernNames(), func(name string) bool { return !slices.Contains(m.GetConcerns(), name) })
}

// followConfigs passes each new version of the config Concerns to the processor, and then calls the
// callback loaded.
func (r *processorRole) followConfigs(ctx context.Context, names topology.Names, loaded func()) error {
	var definitions []configset.Definition
	for _, d := range r.cfg.Application.ConfigConcerns {
		definitions = append(definitions, configset.Definition(d))
	}
	err := configset.Follow(ctx, r.cfg.log(), names, definitions, func(s *configset.State) {
		set := &handlerctx.ConfigSet{}
		for _, name := range slices.Sorted(maps.Keys(s.Sets)) {
			set = set.With(s.Version, name, s.Sets[name].Instances)
		}
		set.Position = s.Position
		r.configs.Store(set)
		loaded()
		r.cfg.Logger.Info("loaded the config Concerns", "version", s.Version)
	})
	if err == nil && ctx.Err() == nil {
		return errors.New("the reader of the config topic stopped unexpectedly")
	}
	return err
}

// run creates a processor for the topics of the published platform version v, and runs it until ctx is done.
func (r *processorRole) run(ctx context.Context, m *member.Member, v *rkcyv1.PlatformVersion) error {
	for _, c := range v.GetConfig().GetConcerns() {
		r.targets[r.cfg.Platform.Primary().GetName()].Require(topology.BaseCut(c))
	}
	router := topology.NewRouter(v.GetConfig())
	journal, stop, err := r.cfg.followZone(ctx, router)
	if err != nil {
		return err
	}
	defer stop()
	cfg := r.config(m, v, router)
	cfg.Journal = journal
	p, err := processor.New(cfg)
	if err != nil {
		return err
	}
	r.current.Store(p)
	return p.Run(ctx)
}

func (r *processorRole) config(m *member.Member, v *rkcyv1.PlatformVersion, router *topology.Router) processor.Config {
	primary := r.cfg.Platform.Primary()
	limits := r.cfg.Platform.GetProcessor()
	names := router.Names()
	fence := &registry.RepartitionFence{Log: r.cfg.log(), Names: names, State: m.State}
	rules, _ := access.NewRules(r.cfg.Application.Concerns...) // Application.Validate reports the error
	cfg := processor.Config{
		Rules:          rules,
		Functions:      r.cfg.Application.FunctionSet(),
		EdgeWaiters:    txnsubmit.InstanceShare(int(r.cfg.Platform.GetEdge().GetMaxInFlight())),
		Budgets:        r.budgets,
		Stream:         r.cfg.workLog(),
		Group:          names.ProcessGroup(),
		Process:        r.id,
		SlotTopic:      m.SlotTopic,
		Defined:        m.Defined,
		ResponseTopic:  names.ResponseTopic(),
		CutTopic:       names.CutTopic(),
		TargetGroup:    names.TargetGroup(primary.GetName()),
		Position:       r.guard.Position,
		History:        r.cfg.history() > 0,
		TraceCalls:     r.cfg.Platform.GetStorage().GetTraceCalls(),
		Router:         router,
		Loader:         r.targets[primary.GetName()],
		LoadTimeout:    r.cfg.LoadTimeout,
		Tables:         r.targets[primary.GetName()],
		Relay:          submit.Relay(r.peers),
		Edge:           r,
		LogRouting:     func() bool { return m.State().Current.GetConfig().GetLogRouting() },
		Workers:        int(limits.GetWorkers()),
		CacheBytes:     quantity.Size(limits.GetCacheBytes()),
		HandlerTimeout: r.cfg.HandlerTimeout,
		SessionTimeout: r.cfg.SessionTimeout,
		Lease:          r.cfg.Lease,
		StateRecords:   r.cfg.StateRecords,
		Now:            r.cfg.Now,
		ConfigSet:      r.configs.Load,
		Indexes:        r.indexes.Load,
		PlatformTopic:  names.PlatformTopic(),
		AwaitPlatform:  m.Await,
		Outdated: func(ctx context.Context, announcement int64) (bool, error) {
			s, err := fence.Decide(ctx, announcement)
			return err == nil && !generation.Same(v.GetConfig(), s.Current.GetConfig()), err
		},
		IdempotencyWindow: func() time.Duration {
			if s := m.State(); s != nil && s.Current != nil {
				return topology.IdempotencyWindow(s.Current.GetConfig())
			}
			return topology.IdempotencyWindow(v.GetConfig())
		},
		Pauses:         r.pauses.Load,
		Logger:         r.cfg.Logger,
		TracerProvider: r.cfg.TracerProvider, MeterProvider: r.cfg.MeterProvider,
	}
	cfg.Stream.MaxMessageBytes = topology.MessageBytes(v.GetConfig())
	for _, c := range v.GetConfig().GetConcerns() {
		cfg.ProcessTopics = append(cfg.ProcessTopics, names.ProcessTopic(c.GetName()))
	}
	serve := func(c Concern, placeholder *datamodel.Concern) {
		name := c.Name
		cfg.Concerns = append(cfg.Concerns, processor.Served{
			Definition: c, Placeholder: placeholder,
			Generation: names.Generation(name),
			Topics: engine.Topics{
				Process: names.ProcessTopic(name), State: names.StateTopic(name),
				Storage: names.StorageTopic(name), DeadLetter: names.DeadLetterTopic(name),
			},
			Partitions:  router.Partitions(name),
			Partitioner: router.Partitioner(name),
			Preload:     r.cfg.Platform.Preloads(name) && placeholder == nil,
			MaxCalls:    r.cfg.Platform.MaxCalls(name),
			Retired:     retiredTopics(v.GetConfig(), names, name),
		})
	}
	for _, c := range r.cfg.usedConcerns() {
		serve(c, nil)
	}
	// Without an owner, the locks in a newer release's Concern would hold back every table.
	defined := r.cfg.Application.AllConcerns()
	for _, c := range v.GetConfig().GetConcerns() {
		if name := c.GetName(); !slices.ContainsFunc(defined, func(d Concern) bool { return d.Name == name }) {
			serve(Concern{Name: name}, datamodel.Placeholder(name, c.GetIndexOf() != ""))
		}
	}
	return cfg
}

// retiredTopics returns the process topics of a Concern's retired generations.
func retiredTopics(p *rkcyv1.PlatformConfig, names topology.Names, name string) (out []processor.Retired) {
	c, err := topology.ConcernOf(p, name)
	if err != nil {
		return nil
	}
	for _, r := range c.GetRetired() {
		out = append(out, processor.Retired{
			Process: names.Of(name, topology.KindProcess, r.GetGeneration()),
			State:   names.Of(name, topology.KindState, r.GetGeneration()), Partitions: r.GetPartitions(), Ends: r.GetProcessEnds(),
		})
	}
	return out
}
