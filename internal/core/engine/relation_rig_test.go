package engine

import (
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/handlerctx"
	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/saga"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	"github.com/rocketcycle/rocketcycle/internal/testkit/txntest"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// relationRig is a test rig for parents and children, in which engines are driven by hand. Every Concern
// has one partition.
type relationRig struct {
	// cacheBytes applies from the next takeover.
	cacheBytes int64

	t         *testing.T
	served    map[string]*Concern
	functions txnfunc.Set
	// concerns lists the names of the Concerns, in the order in which their engines run.
	concerns  []string
	log       map[logrecord.TopicPartition][]logrecord.Record
	committed map[logrecord.TopicPartition]int64
	database  map[string]*rkcyv1.Instance // concern/key
	applied   map[logrecord.TopicPartition]int64
	engines   map[string]*Engine // by Concern
	responses map[txn.ID][]*rkcyv1.Response
	now       time.Time
	clock     int
	// unavailable makes loads from the database fail.
	unavailable bool
	// If together is true, all Concerns share one engine, so that visits stay in memory.
	together bool
	// config is the config set that handlers see.
	config *handlerctx.ConfigSet
	// strict is Config.StrictReplay.
	strict bool
}

// person is the instance type of both Concerns. Step happens to have the necessary fields: a key,
// two strings, and bytes.
type person = rkcyv1.Step

func newPerson() proto.Message { return &person{} }

// nameOf and parentOf return the two strings of a person: its name, and a child's parent key.
func nameOf(m proto.Message) string   { return m.(*person).GetCommand() }
func parentOf(m proto.Message) string { return m.(*person).GetConcern() }

const mostChildren = 2

var relationConcerns = []string{"child", "parent", "parent_name"}

func relationDefinitions() []rkcyimpl.Concern {
	key := func(m proto.Message) string { return m.(*person).GetKey() }
	own := func(name string, readOnly bool, run func(ctx concern.Context, p, in *person) (*person, error)) rkcyimpl.Command {
		return rkcyimpl.Command{Name: name, ReadOnly: readOnly, NewPayload: newPerson, NewResult: newPerson,
			Run: func(ctx concern.Context, instance, payload proto.Message) (proto.Message, error) {
				return run(ctx, instance.(*person), payload.(*person))
			}}
	}
	unique := rkcyimpl.Unique{Field: "name", Index: "parent_name", Value: nameOf}
	return []rkcyimpl.Concern{{
		Name: "parent", New: newPerson, KeyOf: key, Unique: []rkcyimpl.Unique{unique},
		Commands: []rkcyimpl.Command{
			own("Show", true, func(_ concern.Context, p, _ *person) (*person, error) { return p, nil }),
			own("Rename", false, func(_ concern.Context, p, in *person) (*person, error) { p.Command = in.GetCommand(); return p, nil }),
			own("Touch", false, func(_ concern.Context, p, in *person) (*person, error) { p.Payload = in.GetPayload(); return p, nil }),
		},
	}, {
		Name: "child", New: newPerson, KeyOf: key,
		Commands: []rkcyimpl.Command{
			own("Rename", false, func(_ concern.Context, p, in *person) (*person, error) { p.Command = in.GetCommand(); return p, nil }),
			own("Move", false, func(_ concern.Context, p, in *person) (*person, error) { p.Concern = in.GetConcern(); return p, nil }),
			own("Touch", false, func(_ concern.Context, p, in *person) (*person, error) { p.Payload = in.GetPayload(); return p, nil }),
		},
	}, datamodel.UniqueConcern(unique)}
}

// childrenIndex is the name of the index that withRelation adds.
const childrenIndex = "child_by_concern"

// withRelation makes each child refer to its parent, as the option refers_to does.
func (k *relationRig) withRelation() {
	all, index := relationDefinitions(), rkcyimpl.Index{Name: childrenIndex, Value: parentOf}
	all[1].Indexes = []rkcyimpl.Index{index}
	all[1].References = []rkcyimpl.Reference{{Concern: "parent", Key: parentOf, Index: childrenIndex}}
	k.define(datamodel.WithReferrers(all[0], all), all[1], datamodel.IndexConcern(index, all[1]))
}

// inBothLayouts runs a test twice: with an engine for each Concern, so that visits go through the
// log, and with one engine for all.
func inBothLayouts(t *testing.T, test func(k *relationRig)) {
	for _, together := range []bool{false, true} {
		name := "apart"
		if together {
			name = "together"
		}
		t.Run(name, func(t *testing.T) { test(newRelationRig(t, together)) })
	}
}

func newRelationRig(t *testing.T, together bool) *relationRig {
	k := &relationRig{
		t: t, functions: txnfunc.Set{}, served: map[string]*Concern{}, log: map[logrecord.TopicPartition][]logrecord.Record{},
		committed: map[logrecord.TopicPartition]int64{}, database: map[string]*rkcyv1.Instance{},
		applied: map[logrecord.TopicPartition]int64{}, engines: map[string]*Engine{},
		responses: map[txn.ID][]*rkcyv1.Response{}, now: time.UnixMilli(1_000_000), together: together,
	}
	k.define(relationDefinitions()...)
	return k
}

// define adds or replaces Concerns, and restarts all engines.
func (k *relationRig) define(definitions ...rkcyimpl.Concern) {
	k.t.Helper()
	for _, d := range definitions {
		set, err := datamodel.New(d)
		k.must(err)
		k.served["process."+d.Name] = &Concern{Model: set, Topics: Topics{
			Process: "process." + d.Name, State: "state." + d.Name, Storage: "storage." + d.Name, DeadLetter: "error." + d.Name,
		}}
		k.concerns = append(k.concerns, d.Name)
	}
	slices.Sort(k.concerns)
	k.concerns = slices.Compact(k.concerns)
	k.takeOver(k.concerns...)
}

// holdBack removes the last record from the process log of a Concern. Pass it to k.append to deliver it.
func (k *relationRig) holdBack(concern string) logrecord.Record {
	k.t.Helper()
	tp := tpOfTopic("process." + concern)
	n := len(k.log[tp]) - 1
	if int64(n) < k.part(concern).next {
		k.t.Fatalf("%s has no unread record", concern)
	}
	last := k.log[tp][n]
	k.log[tp] = k.log[tp][:n]
	return last
}

// Route implements txnstate.Router.
func (k *relationRig) Route(concern, _ string) (string, int32, error) {
	if k.served["process."+concern] == nil {
		return "", 0, txn.Errorf(errcode.Unimplemented, "there is no Concern %s", concern)
	}
	return "process." + concern, 0, nil
}

// IdempotencyCoordinator implements txnstate.Router.
func (k *relationRig) IdempotencyCoordinator() string { return relationConcerns[0] }

func tpOfTopic(topic string) logrecord.TopicPartition { return logrecord.TopicPartition{Topic: topic} }

// takeOver discards the engines of the Concerns and restores new ones from the log.
func (k *relationRig) takeOver(concerns ...string) {
	k.t.Helper()
	if k.together {
		concerns = k.concerns
	}
	fresh := map[string]*Engine{}
	for _, c := range concerns {
		shared := c
		if k.together {
			shared = "all"
		}
		if fresh[shared] == nil {
			// With CacheBytes 0, only pinned instances stay in memory.
			fresh[shared] = New(Config{
				Sequencer: saga.Driver{}, Concerns: k.served, Functions: k.functions, ResponseTopic: "response",
				Router: k, CacheBytes: k.cacheBytes, UnflushedBytes: 1 << 30, StateRecords: 1 << 30,
				StrictReplay: k.strict, Logger: slog.New(slog.DiscardHandler),
			})
		}
		k.engines[c] = fresh[shared]
		s := k.served["process."+c]
		r := newRestorer(newPartition(tpOfTopic(s.Topics.Process), s), uint64(k.applied[tpOfTopic(s.Topics.Storage)]))
		for _, rec := range k.log[tpOfTopic(s.Topics.State)] {
			k.must(r.AddState(rec))
		}
		storage := k.log[tpOfTopic(s.Topics.Storage)]
		for _, rec := range storage[r.p.instances.Applied():] { // applied changes must come from the database
			k.must(r.AddChange(rec))
		}
		for _, rec := range k.log[tpOfTopic(s.Topics.State)] {
			r.p.epoch = max(r.p.epoch, rec.Sequence>>40)
		}
		r.p.epoch++
		r.finish(k.engines[c], k.committed[tpOfTopic(s.Topics.Process)])
	}
}

func (k *relationRig) must(err error) {
	k.t.Helper()
	if err != nil {
		k.t.Fatal(err)
	}
}

func (k *relationRig) part(concern string) *partition {
	return k.engines[concern].env.partitions[tpOfTopic("process."+concern)]
}

// work makes the engine of a Concern process one batch, and reports whether there was anything to
// do. If crash is set, the engine crashes before the commit.
func (k *relationRig) work(concern string, crash bool) bool {
	k.t.Helper()
	e := k.engines[concern]
	var inputs []*message
	for _, p := range e.env.sorted {
		for _, r := range k.log[p.tp][p.next:] {
			inputs = append(inputs, e.decoder.decode(r))
		}
	}
	e.env.configSet = k.config
	e.beginLoaded(k.now, inputs, testDatabase{rows: k.database, down: k.unavailable})
	for _, in := range inputs {
		e.dispatcher.process(in)
		e.resumeLoaded(testDatabase{rows: k.database, down: k.unavailable})
	}
	e.tick()
	b := e.finish(true)
	if b.IsEmpty() && len(inputs) == 0 {
		e.commit()
		return e.loader.fetches > 0 // a waiter resumes once its instance is loaded
	}
	if crash {
		k.takeOver(concern)
		return true
	}
	last := map[logrecord.TopicPartition]int64{}
	for _, r := range slices.Concat(b.StateRecords, b.Changes, b.Messages, b.Responses) {
		tp := logrecord.TopicPartition{Topic: r.Topic, Partition: r.Partition}
		for _, one := range r.Split() {
			out := logrecord.Record{Topic: one.Topic, Partition: one.Partition, Key: one.Key, Value: one.Value, Headers: one.Headers}
			if r.Writer == 0 { // messages need no sequence numbers, since this rig has no duplicates
				out.Sequence = r.Sequence
			}
			k.append(out)
		}
		last[tp] = int64(len(k.log[tp]) - 1)
	}
	for _, p := range b.parts {
		k.committed[p.tp] = p.next
	}
	e.commit()
	e.env.recordStorageEnds(last)
	return true
}

func (k *relationRig) append(r logrecord.Record) {
	k.t.Helper()
	tp := logrecord.TopicPartition{Topic: r.Topic, Partition: r.Partition}
	r.Offset = int64(len(k.log[tp]))
	k.log[tp] = append(k.log[tp], r)
	if r.Topic == "response" {
		a := &rkcyv1.Response{}
		k.must(proto.Unmarshal(r.Value, a))
		k.responses[txn.ID(a.GetTxnId())] = append(k.responses[txn.ID(a.GetTxnId())], a)
	}
}

// rest runs the engines until they are idle.
func (k *relationRig) rest() {
	k.t.Helper()
	for busy, n := true, 0; busy; n++ {
		busy = false
		for _, c := range k.concerns {
			busy = k.work(c, false) || busy
		}
		if n > 1000 {
			k.t.Fatal("the engines do not become idle")
		}
	}
}

// persist applies all changes to the database, and evicts every instance that is not locked.
func (k *relationRig) persist() {
	k.t.Helper()
	for topic, s := range k.served {
		storage := tpOfTopic(s.Topics.Storage)
		for _, r := range k.log[storage][k.applied[storage]:] {
			c := &rkcyv1.Change{}
			k.must(proto.Unmarshal(r.Value, c))
			at := s.Model.Traits().Name + "/" + c.GetKey()
			delete(k.database, at)
			if c.GetAfter().GetVersion() > 0 {
				k.database[at] = c.GetAfter()
			}
			k.applied[storage] = r.Offset + 1
		}
		e := k.engines[s.Model.Traits().Name]
		e.advance(tpOfTopic(topic), uint64(k.applied[storage]))
		e.env.cache.Evict()
	}
}

// do returns a step that runs one command.
func do(concern, key, command string, payload *person) txn.TypedStep[*person] {
	access := rkcyv1.Access_ACCESS_WRITE
	if command == "Show" || command == txn.CommandRead {
		access = rkcyv1.Access_ACCESS_READ
	}
	return rkcyimpl.NewStep(concern, key, command, access, payload, func() *person { return &person{} })
}

func create(concern, key, name, parent string) txn.TypedStep[*person] {
	return do(concern, key, txn.CommandCreate, &person{Key: key, Command: name, Concern: parent})
}

func remove(concern, key string) txn.TypedStep[*person] {
	return do(concern, key, txn.CommandDelete, &person{})
}

func rename(concern, key, name string) txn.TypedStep[*person] {
	return do(concern, key, "Rename", &person{Command: name})
}

func moveTo(child, parent string) txn.TypedStep[*person] {
	return do("child", child, "Move", &person{Concern: parent})
}

// body is the body of a test function. It takes its arguments from its closure.
type body = func(tx txn.Tx) (proto.Message, error)

// register adds a function to a set under a new name, and returns the step that calls it.
func register(set txnfunc.Set, saga bool, run body) txn.TypedStep[*list] {
	f := &txn.Function{
		Name: fmt.Sprint("test.F", len(set)), Saga: saga, NewInput: enginetest.NewList, NewResult: enginetest.NewList,
		Run: func(tx txn.Tx, _ proto.Message) (proto.Message, error) { return run(tx) },
	}
	set[f.Name] = f
	return txn.Invoke[*list](*f, &list{})
}

// addTo returns a function that creates a child, unless its parent has mostChildren already.
func addTo(parent, key, name string) body {
	return func(tx txn.Tx) (proto.Message, error) {
		children, err := txn.Call(tx, indextree.Scan(childrenIndex, parent, &rkcyv1.IndexScan{Limit: 100})).Get()
		if err != nil {
			return nil, err
		}
		if n := len(children.GetKeys()); n >= mostChildren {
			return nil, txn.Errorf(errcode.FailedPrecondition, "%d children", n)
		}
		return txn.Call(tx, create("child", key, name, parent)).Get()
	}
}

// tied returns a function that waits for each step before it calls the next. It returns the last result.
func tied[R proto.Message](steps ...txn.TypedStep[R]) body {
	return func(tx txn.Tx) (last proto.Message, err error) {
		for _, s := range steps {
			if last, err = txn.Call(tx, s).Get(); err != nil {
				return nil, err
			}
		}
		return last, nil
	}
}

// submit submits a transaction function.
func (k *relationRig) submit(run body) txn.ID {
	k.t.Helper()
	return k.submitCall(register(k.functions, false, run).Step)
}

func (k *relationRig) submitSaga(run body) txn.ID {
	k.t.Helper()
	return k.submitCall(register(k.functions, true, run).Step)
}

// submitCall appends a transaction to the log. Later transactions are younger.
func (k *relationRig) submitCall(call txn.Step) txn.ID {
	k.t.Helper()
	k.clock++
	id := txn.ID{14: byte(k.clock >> 8), 15: byte(k.clock)}
	t, err := txntest.NewTransaction(id, call, k.now, k.now.Add(time.Hour))
	k.must(err)
	t.ReplyTo = &rkcyv1.ReplyTo{}
	v := startNearFirstCall(t, k.functions, k)
	concern, key := txnstate.Instance(v)
	raw, err := proto.Marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: v}})
	k.must(err)
	k.append(logrecord.Record{Topic: "process." + concern, Key: []byte(key), Value: raw})
	return id
}

func (k *relationRig) submitSteps(steps ...txn.TypedStep[*person]) txn.ID {
	k.t.Helper()
	if len(steps) == 1 {
		return k.submitCall(steps[0].Step)
	}
	return k.submit(tied(steps...))
}

// response returns the response to a transaction, and fails unless there is exactly one.
func (k *relationRig) response(id txn.ID) *rkcyv1.Response {
	k.t.Helper()
	if n := len(k.responses[id]); n != 1 {
		k.t.Fatalf("transaction %v has %d responses, want 1", id, n)
	}
	return k.responses[id][0]
}

// run runs steps as one transaction and checks its error code. 0 means success.
func (k *relationRig) run(code errcode.Code, steps ...txn.TypedStep[*person]) *rkcyv1.Response {
	k.t.Helper()
	id := k.submitSteps(steps...)
	k.rest()
	return k.ended(id, code)
}

func (k *relationRig) ended(id txn.ID, code errcode.Code) *rkcyv1.Response {
	k.t.Helper()
	a := k.response(id)
	if a.GetError().GetCode() != code {
		k.t.Fatalf("transaction %v ended in %v, want %v", id, a.GetError(), code)
	}
	return a
}

// knows checks the list of a parent's children.
func (k *relationRig) knows(parent, want string) {
	k.t.Helper()
	k.wantKeys(k.submit(func(tx txn.Tx) (proto.Message, error) {
		children, err := txn.Call(tx, indextree.Scan(childrenIndex, parent, &rkcyv1.IndexScan{Limit: 100})).Get()
		return &list{Paths: children.GetKeys()}, err
	}), want)
}

// taken checks the contents of the unique index, given as "anna=p1 bert=p2".
func (k *relationRig) taken(want string) {
	k.t.Helper()
	k.rest()
	k.persist()
	var got []string
	for at, i := range k.database {
		if value, ok := strings.CutPrefix(at, "parent_name/"); ok {
			e := &rkcyv1.UniqueEntry{}
			k.must(proto.Unmarshal(i.GetValue(), e))
			if e.GetValue() != value {
				k.t.Errorf("the index entry for %q is %v", value, e)
			}
			got = append(got, value+"="+e.GetOwner())
		}
	}
	slices.Sort(got)
	if text := strings.Join(got, " "); text != want {
		k.t.Errorf("the unique index has %q, want %q", text, want)
	}
}

// free checks that no locks or waiters remain.
func (k *relationRig) free() {
	k.t.Helper()
	for _, c := range k.concerns {
		if p := k.part(c); p.locks.Entries() != 0 || p.locks.Holders() != 0 || liveState(p) != 0 {
			k.t.Errorf("%s: %d entries, %d holders and %d state records are left", c, p.locks.Entries(), p.locks.Holders(), liveState(p))
		}
	}
}

// consistent checks that the database has the parent of every child, and that each list has exactly the children that
// refer to its parent.
func (k *relationRig) consistent() {
	k.t.Helper()
	k.rest()
	k.persist()
	want, got := map[string][]string{}, map[string][]string{}
	for _, at := range slices.Sorted(maps.Keys(k.database)) {
		switch name, key, _ := strings.Cut(at, "/"); name {
		case "child":
			c := &person{}
			k.must(proto.Unmarshal(k.database[at].GetValue(), c))
			if parent := parentOf(c); parent != "" {
				want[parent] = append(want[parent], key)
			}
		case childrenIndex:
			l := &rkcyv1.IndexPage{}
			k.must(proto.Unmarshal(k.database[at].GetValue(), l))
			for e := range indextree.Entries(l.GetEntries()) { // the lists have only one page
				got[key] = append(got[key], string(e.Key))
			}
		}
	}
	if !maps.EqualFunc(got, want, slices.Equal) {
		k.t.Errorf("the index lists %v, but the children are %v", got, want)
	}
	for parent, children := range want {
		if k.database["parent/"+parent] == nil {
			k.t.Errorf("%v refer to parent %s, which does not exist", children, parent)
		}
	}
}

// advance moves the clock, and runs the engines until they are idle.
func (k *relationRig) advance(d time.Duration) {
	k.now = k.now.Add(d)
	k.rest() // a timer may first have to request its instance
	k.rest()
}
