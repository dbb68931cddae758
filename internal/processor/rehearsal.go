package processor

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

	"github.com/rocketcycle/rocketcycle/internal/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnclient"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// rehearsalResponses is the response topic of a rehearsal.
const rehearsalResponses = "response"

// RehearsalConfig configures a Rehearsal.
type RehearsalConfig struct {
	// Concerns that there are. Those that keep fields unique are added.
	Concerns []concern.Definition
	Logger   *slog.Logger
}

// Rehearsal runs transactions in memory, with the code of a processor that owns
// every partition, and a storage target that has caught up at once. It is what
// package concerntest is made of. It is a txnplan.Router and a txnclient.Sender, has no
// clock, and is used by one goroutine.
type Rehearsal struct {
	keys   idempotency.Table // stands in for the database
	engine *engine
	served map[string]*servedConcern // by process topic
	// processes has the process topic of each storage topic.
	processes map[string]string
	home      string
	// ends of all topics, each of which has one partition.
	ends map[record.TopicPartition]int64
	// state is what the database has: by Concern and key.
	state     map[string]map[string]*rkcyv1.Instance
	waiting   []record.Record // in process topics, not worked on
	config    *concern.ConfigSet
	answers   []*called // of other services
	responses [][]byte
	changes   []RehearsedChange
	faults    []*rkcyv1.DeadLetter
}

// RehearsedChange is a record of a storage topic, with what it changed.
type RehearsedChange struct {
	Concern string
	Before  *rkcyv1.Instance // nil: there was none
	*rkcyv1.Change
}

var (
	_ txnplan.Router   = (*Rehearsal)(nil)
	_ txnclient.Sender = (*Rehearsal)(nil)
)

// NewRehearsal returns a rehearsal without instances.
func NewRehearsal(cfg RehearsalConfig) (*Rehearsal, error) {
	if len(cfg.Concerns) == 0 {
		return nil, errors.New("rehearsal: no Concern")
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	r := &Rehearsal{
		served: map[string]*servedConcern{}, processes: map[string]string{}, home: cfg.Concerns[0].Name,
		ends: map[record.TopicPartition]int64{}, state: map[string]map[string]*rkcyv1.Instance{},
	}
	var all []concern.Definition
	for _, d := range cfg.Concerns {
		all = append(all, d)
		for _, u := range d.Unique {
			all = append(all, u.Definition())
		}
	}
	r.engine = newEngine(engineConfig{
		served: r.served, responseTopic: rehearsalResponses, router: r, cacheBytes: math.MaxInt64, overlayBytes: math.MaxInt64,
		stateRecords: math.MaxInt, logger: cfg.Logger, wholeParents: true,
	})
	for _, d := range all {
		set, err := newCommandSet(d)
		if err != nil {
			return nil, fmt.Errorf("rehearsal: %w", err)
		}
		c := &servedConcern{commands: set, topics: Topics{
			Process: d.Name + ".process", State: d.Name + ".state", Storage: d.Name + ".storage", Error: d.Name + ".error",
		}}
		if r.served[c.topics.Process] != nil {
			return nil, fmt.Errorf("rehearsal: concern %q is there twice", d.Name)
		}
		r.served[c.topics.Process], r.state[d.Name] = c, map[string]*rkcyv1.Instance{}
		r.processes[c.topics.Storage] = c.topics.Process
		r.engine.add(newPartition(record.TopicPartition{Topic: c.topics.Process}, c))
	}
	return r, nil
}

// Route implements txnplan.Router.
func (r *Rehearsal) Route(concern, _ string) (string, int32, error) {
	if r.served[concern+".process"] == nil {
		return "", 0, txn.Errorf(errcode.Unimplemented, "there is no Concern %q", concern)
	}
	return concern + ".process", 0, nil
}

// IdempotencyCoordinator implements txnplan.Router.
func (r *Rehearsal) IdempotencyCoordinator() string { return r.home }

// Send implements txnclient.Sender. Run does the work.
func (r *Rehearsal) Send(_ context.Context, topic string, partition int32, key, value []byte) error {
	r.write(record.Record{Topic: topic, Partition: partition, Key: key, Value: value})
	return nil
}

// Put makes an instance what the database has, without telling anybody. It is
// refused once a transaction has visited the instance.
func (r *Rehearsal) Put(concern, key string, instance *rkcyv1.Instance) error {
	topic, partition, err := r.Route(concern, key)
	if err != nil {
		return err
	}
	if r.engine.parts[record.TopicPartition{Topic: topic, Partition: partition}].instances[key] != nil {
		return txn.Errorf(errcode.FailedPrecondition, "%s %q is in use already", concern, key)
	}
	r.state[concern][key] = proto.CloneOf(instance)
	return nil
}

// Instance returns the committed state of an instance, nil if there is none. It
// must not be changed.
func (r *Rehearsal) Instance(concern, key string) *rkcyv1.Instance { return r.state[concern][key] }

// Keys returns the keys of the instances that exist, sorted.
func (r *Rehearsal) Keys(concern string) []string {
	return slices.Sorted(maps.Keys(r.state[concern]))
}

// Configure replaces the instances of config Concerns.
func (r *Rehearsal) Configure(set *concern.ConfigSet) { r.config = set }

// Responses returns the values that were written to the response topic since the
// last call, Changes what was written to the storage topics, and Quarantined
// what was written to the error topics.
func (r *Rehearsal) Responses() [][]byte {
	defer func() { r.responses = nil }()
	return r.responses
}

// Changes is described at Responses.
func (r *Rehearsal) Changes() []RehearsedChange {
	defer func() { r.changes = nil }()
	return r.changes
}

// DeadLetter is described at Responses.
func (r *Rehearsal) Quarantined() []*rkcyv1.DeadLetter {
	defer func() { r.faults = nil }()
	return r.faults
}

// Due returns the earliest time that a transaction waits for; ok is false if
// none does.
func (r *Rehearsal) Due() (at time.Time, ok bool) {
	due := int64(never)
	for _, p := range r.engine.order {
		if len(p.timers.due) > 0 {
			due = min(due, p.timers.due[0].dueMs)
		}
	}
	return time.UnixMilli(due), due != never
}

// Run works until there is nothing left to do at now.
func (r *Rehearsal) Run(now time.Time) error {
	for {
		records := r.waiting
		r.waiting = nil
		var inputs []*input
		for _, rec := range records {
			inputs = append(inputs, r.engine.decode(rec))
		}
		for _, in := range inputs {
			if key, missing := r.engine.missing(in); missing {
				r.load(instanceRef{in.part, key})
			}
		}
		for _, ref := range r.engine.wants() {
			r.load(ref)
		}
		r.engine.begin(now, r.config)
		r.engine.lookUpKeys(inputs, func(keys []string) (l keyLookup) {
			l.found, l.err = r.keys.Load(keys, now.Add(-r.engine.cfg.claimWindow()))
			return l
		})
		for _, a := range r.answers {
			r.engine.called(a)
		}
		r.answers = nil
		for _, in := range inputs {
			r.engine.process(in)
		}
		r.engine.expire()
		b := r.engine.finish(false)
		if err := r.commit(b); err != nil {
			return err
		}
		if len(inputs) == 0 && b.isEmpty() && len(r.engine.wanted) == 0 && len(r.engine.wantedByTimers) == 0 && len(r.answers) == 0 {
			return nil
		}
	}
}

func (r *Rehearsal) load(ref instanceRef) {
	r.engine.loaded(ref.part, ref.key, proto.CloneOf(r.state[ref.part.concern.commands.def.Name][ref.key]))
}

// commit makes a batch count, and what it changed persistent.
func (r *Rehearsal) commit(b *batch) error {
	for _, rec := range slices.Concat(b.messages, b.answers) {
		for _, one := range rec.Split() {
			r.write(one)
		}
	}
	for _, rec := range b.changes {
		p := r.engine.parts[record.TopicPartition{Topic: r.processes[rec.Topic], Partition: rec.Partition}]
		name, c := p.concern.commands.def.Name, &rkcyv1.Change{}
		if err := proto.Unmarshal(rec.Value, c); err != nil {
			return fmt.Errorf("rehearsal: change of %s: %w", name, err)
		}
		if block := c.GetIdempotency(); block != nil {
			if err := r.keys.Insert(0, rec.Partition, []*rkcyv1.Change{c}, time.UnixMilli(block.GetTimeMs())); err != nil {
				return fmt.Errorf("rehearsal: %w", err)
			}
			continue
		}
		r.changes = append(r.changes, RehearsedChange{name, r.state[name][c.GetKey()], c})
		if c.GetAfter().GetVersion() > 0 {
			r.state[name][c.GetKey()] = c.GetAfter()
		} else {
			delete(r.state[name], c.GetKey())
		}
	}
	r.engine.committed()
	for _, p := range r.engine.order {
		r.engine.advance(p.tp, p.changes)
	}
	for _, c := range b.calls {
		r.answers = append(r.answers, c.run(context.Background(), c.command.outside.Timeout))
	}
	return nil
}

// write appends a record to its topic.
func (r *Rehearsal) write(rec record.Record) {
	tp := record.TopicPartition{Topic: rec.Topic, Partition: rec.Partition}
	rec.Offset = r.ends[tp]
	r.ends[tp]++
	rec.Sequence = 0 // nothing comes twice here
	switch {
	case r.served[rec.Topic] != nil:
		r.waiting = append(r.waiting, rec)
	case rec.Topic == rehearsalResponses:
		r.responses = append(r.responses, rec.Value)
	case r.isErrorTopic(rec.Topic):
		q := &rkcyv1.DeadLetter{}
		if proto.Unmarshal(rec.Value, q) == nil {
			r.faults = append(r.faults, q)
		}
	}
}

func (r *Rehearsal) isErrorTopic(topic string) bool {
	return slices.ContainsFunc(r.engine.order, func(p *partition) bool { return p.concern.topics.Error == topic })
}
