package processor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"
	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/handlerctx"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Loader reads committed instances from a database. It must be safe for concurrent use.
type Loader interface {
	KeyLoader
	CallLoader
	// Require makes all later reads fail with errcode.Unavailable while the database has not reached
	// a cut number, as happens when it is restored from a backup. It ignores a lower number than before.
	Require(cutNumber uint64)
	// LoadWithDeleted returns the instances that exist for keys. Unless deleted is nil, it adds to it the last versions
	// of the deleted instances that may have had one of the keys. It should return within a bounded time. An error
	// aborts the transactions that need the instances, and should be a *txn.Error, with errcode.Unavailable if the
	// database cannot be reached.
	//
	// If only some rows are unreadable, it returns the other instances and the errors.Join of one
	// *txn.Error per row, each with the detail errdetail.Key.
	LoadWithDeleted(ctx context.Context, concern string, keys []string,
		deleted logrecord.DeletedVersions) (map[string]*rkcyv1.Instance, error)
	// LoadDeleted returns all the deleted versions of a Concern. It reports errors as LoadWithDeleted does.
	LoadDeleted(ctx context.Context, concern string) (logrecord.DeletedVersions, error)
}

// Served is a Concern that a processor serves.
type Served struct {
	// Definition describes the Concern's name and commands.
	Definition rkcyimpl.Concern
	// Placeholder is set instead if the program does not define the Concern. Only Definition.Name is then used.
	Placeholder *datamodel.Concern
	// Topics are the Concern's current topics.
	Topics engine.Topics
	// Generation identifies the set of topics in Topics. Each repartitioning of the Concern creates a new
	// generation.
	Generation uint32
	// Partitions is the number of partitions of Topics.
	Partitions int32
	// Partitioner maps keys to partitions, in agreement with Config.Router.
	Partitioner logrecord.Partitioner
	// Preload makes the processor fill its caches with the Concern's instances in the background. It requires
	// Config.Tables.
	Preload bool
	// MaxCalls limits the concurrent calls of external commands, by name. The default for each is defaults.MaxCalls.
	MaxCalls map[string]int
	// Retired lists the topics of earlier generations.
	Retired []Retired
}

// Config configures a Processor.
type Config struct {
	// Stream configures the Kafka clients. The engine's size limits derive from its MaxMessageBytes.
	Stream kafka.Config
	// Group is the consumer group that shares the process partitions.
	Group string
	// Process identifies the processor's member in descriptions of the group; see kafka.GroupConfig.Process.
	Process string
	// SlotTopic returns the topic whose partitions the group assigns as slots; see topology.SlotCount.
	// The result may change at any time. If it is "", the group assigns each process partition
	// separately, which lets processors serve different Concerns. Default: "".
	SlotTopic func() string
	// Defined reports whether a running processor defines a Concern. It is required if there are placeholders.
	Defined func(concern string) bool
	// Concerns lists the Concerns to serve. At least one is required.
	Concerns []Served
	// Functions holds the application's functions.
	Functions txnfunc.Set
	// Rules holds the visibility rules of all Concerns of the application; see datamodel.Concern.
	Rules *access.Rules
	// EdgeWaiters is engine.Config.EdgeWaiters.
	EdgeWaiters int
	// Budgets is charged for the transactions of end users. Default: a ledger with the default limits.
	Budgets *budget.Ledger
	// Journal returns the partition of the journal topic that the owner of a Concern's partition may commit to. It
	// is required, and must not block. Workers that get the same result are safe, but slower. If the result changes, the
	// worker moves, which holds up its commits for a moment.
	Journal func(concern string, partition int32) logrecord.TopicPartition
	// ResponseTopic is the topic to which responses are written.
	ResponseTopic string
	// CutTopic is the topic to which cut reports are written. It has one partition.
	CutTopic string
	// TargetGroup is the consumer group of the primary target's storage workers. Its committed
	// offsets are the applied offsets.
	TargetGroup string
	// Position returns the position that the primary target had when it was last reached, or nil if
	// it never was. It must not block. Default: nil.
	Position func() *storageapi.Position
	// History and TraceCalls determine the details in outcome records; see engine.Config.
	History, TraceCalls bool
	// Router maps instances to process partitions. It is required.
	Router txnstate.Router
	// ProcessTopics lists the topics that Router can return, including those that only other processors serve.
	ProcessTopics []string
	// Loader reads instances that are not cached. It is required.
	Loader Loader
	// Tables reads the same database as Loader. If it is nil, creating an instance with a chosen key always needs a load.
	Tables TableScanner
	// Relay submits messages to the processes that own their partitions, and reports for each record whether its
	// commit was confirmed. It must return when ctx ends. Default: messages for other processes go through the log.
	Relay func(ctx context.Context, records []logrecord.Record) (committed []bool)
	// Edge is the edge of this process. Without it, the journal has every recorded response, and an unrecorded one that no
	// submission awaits goes through the log.
	Edge LocalEdge
	// LogRouting reports whether transactions must travel through the process topics; see engine.Input.LogRouting. It is
	// called before each step of an engine. Default: false.
	LogRouting func() bool

	// Workers is the number of workers that share the processor's partitions. Default 1.
	Workers int
	// CacheBytes limits the size of the cached instances of all workers together. Default 256 MiB.
	CacheBytes int64
	// UnflushedBytes limits the size of the cached instances whose changes are not yet in the
	// database. Beyond it, new writes are rejected. Default: CacheBytes.
	UnflushedBytes int64
	// BatchMax is the maximum number of input records in a batch. Default 1,000.
	BatchMax int
	// LoadTimeout bounds one read of missing instances. Default 2 s.
	LoadTimeout time.Duration
	// HandlerTimeout is the time after which a command handler, or the run of a function, is ended. Default 30 s.
	HandlerTimeout time.Duration
	// AppliedOffsetInterval is the time between reads of the primary target's applied offsets.
	// Default 500 ms.
	AppliedOffsetInterval time.Duration
	// SessionTimeout is the time without a heartbeat after which other processors take over the
	// partitions. Default 6 s.
	SessionTimeout time.Duration
	// Lease is the length of the lease for direct reads. Only tests may set it, because all processors and Recover must
	// agree on it. Default 500 ms.
	Lease time.Duration
	// StateRecords is the number of state records in a partition above which a
	// snapshot replaces them. Default 20,000.
	StateRecords int
	// IdempotencyWindow returns how long idempotency records are kept. Default 24 h.
	IdempotencyWindow func() time.Duration
	// ConfigSet returns the current instances of config Concerns. It is called before each step of
	// an engine. Default: none.
	ConfigSet func() *handlerctx.ConfigSet
	// Indexes returns the phases of the indexes. It is called before each step of an engine. Default: all are active.
	Indexes func() *modelapi.Indexes
	// PlatformTopic, if set, names the topic that determines the result of Indexes. AwaitPlatform then waits until that
	// result reflects the record at an offset.
	PlatformTopic string
	AwaitPlatform func(ctx context.Context, offset int64) error
	// Pauses returns the paused partitions and fenced edges. Each worker calls it on every
	// iteration of its loop, and compares the pointer to detect a change. Default: none.
	Pauses func() *PauseSet
	// Outdated reports whether a repartitioning has replaced the topics of this processor. It is
	// called before taking over a partition whose checkpoint names a repartitioning; the argument
	// is the offset at which that repartitioning was announced. Before Outdated returns false, it
	// must ensure that no repartitioning announced at or before that offset can still publish its
	// version. Default: never outdated.
	Outdated func(ctx context.Context, announcement int64) (bool, error)
	// Logger receives the processor's log. Default: discard.
	Logger *slog.Logger
	// Now is the clock. Default time.Now.
	Now func() time.Time
	// TracerProvider, if set, receives spans for steps, commits and external calls.
	TracerProvider trace.TracerProvider
	// MeterProvider, if set, receives the durations of steps, commits and external calls.
	MeterProvider metric.MeterProvider
}

// WithDefaults returns c with defaults in place of zero values.
func (c Config) WithDefaults() Config {
	c.Workers = cmp.Or(c.Workers, defaults.Workers)
	c.Budgets = cmp.Or(c.Budgets, budget.NewLedger())
	c.BatchMax = cmp.Or(c.BatchMax, defaults.BatchMax)
	c.CacheBytes = cmp.Or(c.CacheBytes, defaults.CacheBytes)
	c.UnflushedBytes = cmp.Or(c.UnflushedBytes, c.CacheBytes)
	if c.ConfigSet == nil {
		c.ConfigSet = func() *handlerctx.ConfigSet { return nil }
	}
	if c.Indexes == nil {
		c.Indexes = func() *modelapi.Indexes { return nil }
	}
	if c.Outdated == nil {
		c.Outdated = func(context.Context, int64) (bool, error) { return false, nil }
	}
	if c.Position == nil {
		c.Position = func() *storageapi.Position { return nil }
	}
	if c.Edge == nil {
		c.Edge = noEdge{}
	}
	if c.LogRouting == nil {
		c.LogRouting = func() bool { return false }
	}
	if c.SlotTopic == nil {
		c.SlotTopic = func() string { return "" }
	}
	if c.Pauses == nil {
		c.Pauses = func() *PauseSet { return nil }
	}
	if c.IdempotencyWindow == nil {
		c.IdempotencyWindow = func() time.Duration { return defaults.IdempotencyWindow }
	}
	c.LoadTimeout = cmp.Or(c.LoadTimeout, defaults.LoadTimeout)
	c.HandlerTimeout = cmp.Or(c.HandlerTimeout, defaults.HandlerTimeout)
	c.AppliedOffsetInterval = cmp.Or(c.AppliedOffsetInterval, 500*time.Millisecond)
	c.SessionTimeout = cmp.Or(c.SessionTimeout, defaults.SessionTimeout)
	c.Lease = cmp.Or(c.Lease, defaultLease)
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	if c.Now == nil {
		c.Now = time.Now
	}
	return c
}

// Validate returns an error that lists every problem in c, or nil.
func (c Config) Validate() error {
	var errs []error
	if slices.Contains([]string{c.Group, c.TargetGroup, c.ResponseTopic, c.CutTopic}, "") {
		errs = append(errs, errors.New("the fields Group, TargetGroup, ResponseTopic and CutTopic are required"))
	}
	if c.Router == nil || c.Loader == nil || c.Journal == nil {
		errs = append(errs, errors.New("the fields Router, Loader and Journal are required"))
	}
	if len(c.Concerns) == 0 {
		errs = append(errs, errors.New("at least one Concern is required in Config.Concerns"))
	}
	if c.Workers < 0 || c.HandlerTimeout < 0 || c.BatchMax < 0 || c.CacheBytes < 0 || c.UnflushedBytes < 0 || c.StateRecords < 0 {
		errs = append(errs, errors.New("the worker count, handler timeout and size limits must not be negative"))
	}
	seen := map[string]bool{}
	for _, s := range c.Concerns {
		if s.Placeholder == nil {
			errs = append(errs, s.Definition.Validate())
		}
		if seen[s.Definition.Name] {
			errs = append(errs, fmt.Errorf("concern %q is listed more than once", s.Definition.Name))
		}
		seen[s.Definition.Name] = true
		if s.Preload && c.Tables == nil {
			errs = append(errs, fmt.Errorf("concern %q: preloading requires Config.Tables", s.Definition.Name))
		}
		if t := s.Topics; slices.Contains([]string{t.Process, t.State, t.Storage, t.DeadLetter}, "") || s.Partitions <= 0 {
			errs = append(errs, fmt.Errorf("concern %q: all topics and the number of partitions are required", s.Definition.Name))
		}
	}
	return errors.Join(errs...)
}

// Processor serves the partitions of the slots that the consumer group assigns to it. Its methods are
// safe for concurrent use.
type Processor struct {
	cfg Config
	// served maps each process topic, including retired ones, to its Concern.
	served    map[string]*engine.Concern
	telemetry *processorTelemetry
	// queues maps each external command to its call queue.
	queues map[*datamodel.Command]*callQueue

	assigner assigner

	// mu guards workers.
	mu      sync.Mutex
	workers []*worker

	views  viewSet
	misses missLoader
	// readHits, readMisses and readLoads count the keys of direct reads; see engine.CacheStats.
	readHits, readMisses, readLoads atomic.Uint64
	// standby holds the copies of other processors' partitions.
	standby   *standby
	preloader *preloader
	// tableVersions and callTotals hold the results of TableScanner.TableVersions and CallLoader.CallTotals.
	tableVersions polled[map[string]string]
	callTotals    polled[map[string]txnstate.CallTotals]
	// attempts is held by the worker that records the attempts of its handlers after repeated crashes,
	// so that the next crash of the process can be attributed to a single visit.
	attempts sync.Mutex
}

// New returns a processor. Run starts it.
func New(cfg Config) (*Processor, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("processor: %w", err)
	}
	p := &Processor{cfg: cfg, served: map[string]*engine.Concern{}, queues: map[*datamodel.Command]*callQueue{}}
	for _, s := range cfg.Concerns {
		set := s.Placeholder
		if set == nil {
			var err error
			if set, err = datamodel.New(s.Definition); err != nil {
				return nil, fmt.Errorf("processor: %w", err)
			}
			set.Rules = cfg.Rules
		}
		for c := range set.All() {
			if c.External != nil {
				p.queues[c] = newCallQueue(s.Definition.Name, c, cmp.Or(s.MaxCalls[c.Name], defaults.MaxCalls))
			}
		}
		p.served[s.Topics.Process] = &engine.Concern{
			Model: set, Topics: s.Topics, Generation: s.Generation, Partitions: s.Partitions, Partitioner: s.Partitioner,
		}
		p.addRetired(s, set)
	}
	p.standby = &standby{p: p, copies: map[logrecord.TopicPartition]*engine.WarmCopy{}}
	p.preloader = &preloader{p: p, wake: make(chan struct{}, 1)}
	p.tableVersions.attempted = make(chan struct{}, 1) // for the preloader
	var err error
	p.telemetry, err = newProcessorTelemetry(cfg, p.served)
	if err != nil {
		return nil, fmt.Errorf("processor: %w", err)
	}
	return p, nil
}

// Run runs the workers until ctx ends. It then finishes the batches in flight, releases the
// partitions and returns nil. If a worker fails, Run stops the others and returns the error.
func (p *Processor) Run(ctx context.Context) error {
	a := &p.assigner
	a.p = p
	if err := a.open(); err != nil {
		return fmt.Errorf("processor: %w", err)
	}
	for i := range p.cfg.Workers {
		w := newWorker(p)
		w.status.meter.worker = p.cfg.Stream.WithDefaults().ClientID
		if p.cfg.Workers > 1 {
			w.status.meter.worker += fmt.Sprintf("#%d", i+1)
		}
		w.member.group, w.first = a.group, i == 0
		a.workers = append(a.workers, w)
	}
	p.mu.Lock()
	p.workers = a.workers
	p.mu.Unlock()
	g, ctx := errgroup.WithContext(ctx)
	for _, w := range a.workers {
		g.Go(func() error { return w.run(ctx) })
	}
	polled := make(chan struct{})
	g.Go(func() error {
		defer close(polled)
		return a.run(ctx)
	})
	// The group must not be closed while it is being polled.
	<-polled
	return errors.Join(a.close(), g.Wait())
}

// Ready reports whether the processor has joined the group and restored its partitions, if it has any.
func (p *Processor) Ready() bool {
	if !p.assigner.settled.Load() {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, w := range p.workers {
		if s := w.status.snapshot.Load(); s == nil || s.Restoring > 0 { // a worker has no snapshot until it has run once
			return false
		}
	}
	return true
}

// Standby reports whether the processor has joined the group and owns no partitions.
func (p *Processor) Standby() bool { return p.assigner.settled.Load() && len(p.Owned()) == 0 }

// Retired names the topics of an earlier generation of a Concern. The processor forwards records
// that still arrive in the retired process topic to the current one, and redirects references to
// its partitions, such as a transaction's participants.
type Retired struct {
	Process, State string
	// Partitions is the number of partitions of these topics.
	Partitions int32
	// Ends holds an offset for each retired partition. The repartitioning has already moved the
	// records before that offset to the current topic.
	Ends []int64
}

// addRetired registers the retired topics of s.
func (p *Processor) addRetired(s Served, set *datamodel.Concern) {
	for _, r := range s.Retired {
		p.served[r.Process] = &engine.Concern{
			Model: set, Topics: engine.Topics{Process: r.Process, State: r.State}, Partitioner: s.Partitioner,
			Retired: &engine.Retirement{Concern: s.Definition.Name, Process: s.Topics.Process, Partitions: s.Partitions, Ends: r.Ends},
		}
	}
}

// processTopics returns the current process topics.
func (p *Processor) processTopics() (topics []string) {
	for _, s := range p.cfg.Concerns {
		topics = append(topics, s.Topics.Process)
	}
	return topics
}

// partitionCounts returns the number of partitions of each current and retired process topic.
func (p *Processor) partitionCounts() map[string]int32 {
	counts := map[string]int32{}
	for _, s := range p.cfg.Concerns {
		counts[s.Topics.Process] = s.Partitions
		for _, r := range s.Retired {
			counts[r.Process] = r.Partitions
		}
	}
	return counts
}

// Owned returns the partitions assigned to the processor's workers, by Concern name.
func (p *Processor) Owned() map[string][]int32 {
	p.mu.Lock()
	defer p.mu.Unlock()
	out := map[string][]int32{}
	for _, w := range p.workers {
		for _, tp := range w.member.ownedPartitions() {
			name := p.served[tp.Topic].Name()
			out[name] = append(out[name], tp.Partition)
		}
	}
	return out
}
