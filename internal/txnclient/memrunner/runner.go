// Package memrunner runs transactions in memory, on an engine that owns every partition and a
// database that applies each change at once. Package concerntest is built on it.
package memrunner

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/driver"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/core/handlerctx"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/saga"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// responseTopic is the response topic of a runner.
const responseTopic = "response"

// Config configures a Runner.
type Config struct {
	// Concerns lists the Concerns. New adds an index Concern for each of their unique fields and indexes.
	Concerns []rkcyimpl.Concern
	// Functions lists the functions. They are replayed whenever they need a result.
	Functions txnfunc.Set
	// Observer, if not nil, is notified of each command and each run of a function.
	Observer engine.Observer
	Logger   *slog.Logger
}

// Runner is a platform in memory. It is a txnstate.Router and a txnsubmit.Sender. It has no clock,
// and is used by one goroutine at a time.
type Runner struct {
	keys     idempotency.Table           // replaces the database's idempotency table
	outcomes map[txn.ID]*rkcyv1.Response // the last outcome record of each transaction
	engine   *engine.Engine
	concerns map[string]*engine.Concern // by process topic
	// processes maps each storage topic to its process topic.
	processes   map[string]string
	coordinator string
	// ends records the end offset of each topic. Every topic has one partition.
	ends map[logrecord.TopicPartition]int64
	// state holds the rows of the database, by Concern and key.
	state   map[string]map[string]*rkcyv1.Instance
	waiting []logrecord.Record // unprocessed records of the process topics
	// applied maps each process partition to the sequence number of its last change.
	applied     map[logrecord.TopicPartition]uint64
	now         time.Time
	config      *handlerctx.ConfigSet
	results     []*driver.CallResult // results of external calls, for the next Step
	loads       []*engine.Load       // loads that have run, for the next Step
	responses   [][]byte
	changes     []Change
	deadLetters []*rkcyv1.DeadLetter
	deleted     map[string]logrecord.DeletedVersions // by Concern
}

// Change is a record of a storage topic, with the previous state of its instance.
type Change struct {
	Concern string
	Before  *rkcyv1.Instance // nil if the instance did not exist
	*rkcyv1.Change
}

var (
	_ txnstate.Router  = (*Runner)(nil)
	_ txnsubmit.Sender = (*Runner)(nil)
)

// New returns a runner without instances.
func New(cfg Config) (*Runner, error) {
	if len(cfg.Concerns) == 0 {
		return nil, errors.New("runner: no Concern is configured; set Config.Concerns")
	}
	r := &Runner{
		concerns: map[string]*engine.Concern{}, processes: map[string]string{}, coordinator: cfg.Concerns[0].Name,
		applied: map[logrecord.TopicPartition]uint64{}, ends: map[logrecord.TopicPartition]int64{},
		state:   map[string]map[string]*rkcyv1.Instance{},
		deleted: map[string]logrecord.DeletedVersions{},
	}
	var all []rkcyimpl.Concern
	for _, d := range cfg.Concerns {
		all = append(all, d)
		for _, u := range d.Unique {
			all = append(all, datamodel.UniqueConcern(u))
		}
		for _, x := range d.Indexes {
			all = append(all, datamodel.IndexConcern(x, d))
		}
	}
	rules, _ := access.NewRules(cfg.Concerns...) // a test may list only some Concerns, and New reports an invalid rule
	for _, d := range all {
		set, err := datamodel.New(d)
		if err != nil {
			return nil, fmt.Errorf("runner: %w", err)
		}
		set.Rules = rules
		c := &engine.Concern{Model: set, Topics: engine.Topics{
			Process: d.Name + ".process", State: d.Name + ".state", Storage: d.Name + ".storage", DeadLetter: d.Name + ".error",
		}}
		if r.concerns[c.Topics.Process] != nil {
			return nil, fmt.Errorf("runner: concern %q is listed twice", d.Name)
		}
		r.concerns[c.Topics.Process], r.state[d.Name] = c, map[string]*rkcyv1.Instance{}
		r.processes[c.Topics.Storage], r.deleted[d.Name] = c.Topics.Process, logrecord.DeletedVersions{}
	}
	r.outcomes = map[txn.ID]*rkcyv1.Response{}
	r.engine = engine.New(engine.Config{
		KeepCalls: true,
		Sequencer: saga.Driver{},
		Concerns:  r.concerns, ResponseTopic: responseTopic, Router: r, Logger: cfg.Logger,
		Functions: cfg.Functions, StrictReplay: true, History: true, TraceCalls: true, Observer: cfg.Observer,
		CacheBytes: math.MaxInt64, UnflushedBytes: math.MaxInt64, StateRecords: math.MaxInt,
	})
	for topic, c := range r.concerns {
		r.engine.Adopt(engine.NewRestorer(logrecord.TopicPartition{Topic: topic}, c).EpochClaim(engine.Checkpoint{}))
	}
	return r, nil
}

// Route implements txnstate.Router.
func (r *Runner) Route(concern, _ string) (string, int32, error) {
	if r.concerns[concern+".process"] == nil {
		return "", 0, txn.Errorf(errcode.Unimplemented, "unknown Concern %q", concern)
	}
	return concern + ".process", 0, nil
}

// IdempotencyCoordinator implements txnstate.Router.
func (r *Runner) IdempotencyCoordinator() string { return r.coordinator }

// Send implements txnsubmit.Sender. It queues the record for the next call of Run.
func (r *Runner) Send(_ context.Context, topic string, partition int32, key, value []byte) error {
	r.write(logrecord.Record{Topic: topic, Partition: partition, Key: key, Value: value})
	return nil
}

// Put stores an instance in the database without a transaction. It fails if the engine has already
// loaded the instance.
func (r *Runner) Put(concern, key string, instance *rkcyv1.Instance) error {
	topic, partition, err := r.Route(concern, key)
	if err != nil {
		return err
	}
	if r.engine.View(logrecord.TopicPartition{Topic: topic, Partition: partition}).Lookup(key).Value != nil {
		return txn.Errorf(errcode.FailedPrecondition, "%s %q is already in use", concern, key)
	}
	r.state[concern][key] = proto.CloneOf(instance)
	return nil
}

// Instance returns the committed state of an instance, or nil if it does not exist. The caller must
// not modify the result.
func (r *Runner) Instance(concern, key string) *rkcyv1.Instance { return r.state[concern][key] }

// Keys returns the keys of the instances that exist, sorted.
func (r *Runner) Keys(concern string) []string {
	return slices.Sorted(maps.Keys(r.state[concern]))
}

// Configure replaces the instances of config Concerns.
func (r *Runner) Configure(set *handlerctx.ConfigSet) { r.config = set }

// Responses returns the serialized responses since the last call.
func (r *Runner) Responses() [][]byte {
	defer func() { r.responses = nil }()
	return r.responses
}

// Outcome returns the last outcome record of a transaction, with the payloads and results of its calls, or nil.
func (r *Runner) Outcome(id txn.ID) *rkcyv1.Response { return r.outcomes[id] }

// Changes returns the changes since the last call.
func (r *Runner) Changes() []Change {
	defer func() { r.changes = nil }()
	return r.changes
}

// DeadLetters returns the dead letters since the last call.
func (r *Runner) DeadLetters() []*rkcyv1.DeadLetter {
	defer func() { r.deadLetters = nil }()
	return r.deadLetters
}

// Due returns the earliest time at which a suspended transaction resumes. ok is false if there is
// no such transaction.
func (r *Runner) Due() (at time.Time, ok bool) { return r.engine.NextDue() }

// Scheduled returns the suspended visits that have a due time; see engine.Engine.Scheduled.
func (r *Runner) Scheduled() []*rkcyv1.Visit { return r.engine.Scheduled() }

// Run processes queued records, and the timers that are due at now, until no work is left.
func (r *Runner) Run(now time.Time) error {
	r.now = now
	for {
		in := engine.Input{
			Now: func() time.Time { return now }, Records: r.waiting, CallResults: r.results, Loads: r.loads,
			Applied: r.applied, Config: r.config,
		}
		r.waiting, r.results = nil, nil
		r.engine.Step(in)
		r.engine.Tick()
		b, err := r.engine.Ready(false)
		if err == nil {
			err = r.commit(b)
		}
		if err != nil {
			return err
		}
		r.loads = r.engine.Loads()
		for _, load := range r.loads {
			load.Run(database{r})
		}
		if due, ok := r.Due(); len(r.loads) == 0 && b.Inputs == 0 && b.IsEmpty() && !r.engine.Pending() && (!ok || due.After(now)) {
			return nil
		}
	}
}

// database implements engine.Database.
type database struct{ r *Runner }

func (d database) Load(concern string, keys []string) engine.Rows {
	found := map[string]*rkcyv1.Instance{}
	for _, key := range keys {
		found[key] = proto.CloneOf(d.r.state[concern][key])
	}
	return engine.Rows{Instances: found, Deleted: d.r.deleted[concern]}
}

func (d database) LoadKeys(keys []string, window time.Duration) (l engine.KeyLookup) {
	l.Found, l.Err = d.r.keys.Load(keys, d.r.now.Add(-window))
	return l
}

func (database) LoadCalls(txnstate.CallQuery) ([]txnstate.StoredCall, error) { return nil, nil } // see KeepCalls

// commit delivers the effects of a batch, applies its changes to the database and makes its calls.
func (r *Runner) commit(b *engine.Batch) error {
	for _, rec := range slices.Concat(b.Messages, b.Responses) {
		for _, one := range rec.Split() {
			r.write(one)
		}
	}
	for _, rec := range b.Changes {
		process := r.processes[rec.Topic]
		r.applied[logrecord.TopicPartition{Topic: process}] = rec.Sequence
		name, c := r.concerns[process].Name(), &rkcyv1.Change{}
		if err := proto.Unmarshal(rec.Value, c); err != nil {
			return fmt.Errorf("runner: change of %s: %w", name, err)
		}
		if block := c.GetOutcomes(); block != nil {
			r.keys.Insert(0, rec.Partition, []*rkcyv1.Change{c}, time.UnixMilli(block.GetTimeMs()))
			records, err := idempotency.Records(block)
			if err != nil {
				return fmt.Errorf("runner: %w", err)
			}
			for _, one := range records {
				if one.GetOutcome().GetEndedMs() != 0 {
					r.outcomes[txn.ID(one.GetTxnId())] = one.GetOutcome()
				}
			}
			continue
		}
		if c.GetPending() != nil {
			continue
		}
		r.changes = append(r.changes, Change{name, r.state[name][c.GetKey()], c})
		if c.GetAfter().GetVersion() > 0 {
			r.state[name][c.GetKey()] = c.GetAfter()
		} else {
			delete(r.state[name], c.GetKey())
			r.deleted[name].Add(c)
		}
	}
	for _, c := range r.engine.Committed() {
		call := saga.CallOf(c)
		r.results = append(r.results, call.Run(context.Background(), call.Command.External.Timeout))
	}
	return nil
}

// write appends a record to its topic.
func (r *Runner) write(rec logrecord.Record) {
	tp := logrecord.TopicPartition{Topic: rec.Topic, Partition: rec.Partition}
	rec.Offset = r.ends[tp]
	r.ends[tp]++
	rec.Sequence = 0 // a runner has no duplicates to detect
	switch {
	case r.concerns[rec.Topic] != nil:
		r.waiting = append(r.waiting, rec)
	case rec.Topic == responseTopic:
		r.responses = append(r.responses, rec.Value)
	default: // a dead-letter topic
		q := &rkcyv1.DeadLetter{}
		if proto.Unmarshal(rec.Value, q) == nil {
			r.deadLetters = append(r.deadLetters, q)
		}
	}
}
