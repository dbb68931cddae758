package concerntest

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/driver"
	"github.com/rocketcycle/rocketcycle/internal/core/handlerctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/flows/jobrun"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/memrunner"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/job"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Epoch returns the default start time of a Runner's clock.
func Epoch() time.Time { return time.Date(2026, time.January, 1, 12, 0, 0, 0, time.UTC) }

// Config configures a Runner.
type Config struct {
	// Concerns lists the Concerns under test. The index Concerns for unique fields are added
	// automatically.
	Concerns []platform.Concern
	// Functions lists the functions under test. A function is replayed whenever it needs a result, even if a single
	// processor would never replay it. The test fails if a replay makes different calls.
	Functions []txn.Function
	// Jobs lists the jobs that Runner.RunJob can run.
	Jobs []job.Definition
	// Now is the initial time of the clock, which counts whole milliseconds. The default is the result of Epoch().
	Now time.Time
	// Impure runs each handler only once, without the purity check, and does not fail the test if the replay of a
	// function differs. Use it for test code that keeps state, for example to fail on the first call.
	Impure bool
}

// Change describes a transaction's change to one instance.
type Change struct {
	Concern, Key string
	// Before is the previous state, or nil if the instance did not exist.
	Before proto.Message
	// After is the new state, or nil if the instance was deleted.
	After proto.Message
	// Events holds the events that the commands published.
	Events []proto.Message
}

// Runner runs transactions in memory, one at a time. It implements txn.Runner and is safe for concurrent use.
type Runner struct {
	t        testing.TB
	concerns []platform.Concern // including the index Concerns for unique fields
	jobs     []*jobrun.Job
	client   *txnsubmit.Client

	mu      sync.Mutex
	memory  *memrunner.Runner
	config  *handlerctx.ConfigSet
	now     time.Time
	changes []Change
	// changedAt has the value of changeCount at the last change of each instance, by its hash.
	changedAt   map[uint64]uint64
	changeCount uint64
	// failedCalls holds the result of the next call of FailedCalls.
	failedCalls []string
	// submitted holds every transaction that the client has sent, by id.
	submitted map[txn.ID]*submission
}

// submission is a transaction and its latest response, which is nil until it has one.
type submission struct {
	txn      *rkcyv1.Transaction
	response *rkcyv1.Response
}

var _ txn.Runner = (*Runner)(nil)

// NewRunner returns a Runner with no instances.
func NewRunner(t testing.TB, cfg Config) *Runner {
	t.Helper()
	if cfg.Now.IsZero() {
		cfg.Now = Epoch()
	}
	r := &Runner{t: t, now: quantity.FloorTime(cfg.Now), submitted: map[txn.ID]*submission{}, changedAt: map[uint64]uint64{}}
	var checked []platform.Concern
	for _, d := range cfg.Concerns {
		d = datamodel.WithReferrers(d, cfg.Concerns)
		r.concerns = append(r.concerns, d)
		for _, u := range d.Unique {
			r.concerns = append(r.concerns, datamodel.UniqueConcern(u))
		}
		for _, x := range d.Indexes {
			r.concerns = append(r.concerns, datamodel.IndexConcern(x, d))
		}
		if !cfg.Impure {
			d = pure(t, d)
		}
		checked = append(checked, d)
	}
	var err error
	r.jobs, err = jobrun.Bind(cfg.Jobs, cfg.Concerns)
	if err != nil {
		t.Fatal(err)
	}
	if len(r.jobs) > 0 {
		r.concerns, checked = append(r.concerns, jobrun.Concern()), append(checked, jobrun.Concern())
	}
	rules, _ := access.NewRules(cfg.Concerns...) // the engine reports an invalid rule
	functions, err := txnfunc.NewSet(slices.Concat(rules.CheckingResponses(cfg.Functions), jobrun.Functions(r.jobs))...)
	if err != nil {
		t.Fatal(err)
	}
	var observer engine.Observer
	if !cfg.Impure {
		observer = &replayCheck{t: t}
	}
	r.memory, err = memrunner.New(memrunner.Config{
		Concerns: checked, Functions: functions, Observer: observer, Logger: slog.New(slog.NewTextHandler(output{t}, nil)),
	})
	if err == nil {
		r.client, err = txnsubmit.New(txnsubmit.Config{
			Router: r.memory, Sender: sender{r}, Now: r.Now, OnResponse: r.responded,
			RecordReads: true, // a test may inspect the calls of a read
		})
	}
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// Run implements txn.Runner. It advances the clock until the transaction has ended, so a saga sleeps for no real
// time, and a txn.Await whose instance is not ready times out. Use [Start] to act while a saga waits.
func (r *Runner) Run(ctx context.Context, step txn.Step) (*txn.Result, error) {
	return r.client.Run(ctx, step)
}

// RunFor submits a transaction and waits up to the given duration for its outcome. It returns the transaction's
// ID, and a nil result if it stopped waiting first. An edge calls it for asynchronous requests. Even if the
// result is nil, the transaction has ended, unless it is a saga that sleeps or awaits an instance.
func (r *Runner) RunFor(ctx context.Context, step txn.Step, wait time.Duration) (*txn.Result, txn.ID, error) {
	return r.client.RunFor(ctx, step, wait)
}

// sender delivers the client's records directly to the runner, in place of Kafka.
type sender struct{ r *Runner }

func (s sender) Send(ctx context.Context, topic string, partition int32, key, value []byte) error {
	first := &rkcyv1.ProcessRecord{}
	if err := proto.Unmarshal(value, first); err != nil {
		return err
	}
	s.r.mu.Lock()
	defer s.r.mu.Unlock()
	sent := &submission{txn: first.GetVisit().GetTxn()}
	s.r.submitted[txn.ID(sent.txn.GetId())] = sent
	if err := s.r.memory.Send(ctx, topic, partition, key, value); err != nil {
		return err
	}
	return s.r.work(func(time.Time) bool { return sent.response == nil && !sent.txn.GetAccepted() })
}

// responded records a response. The client calls it from work, so r.mu is held.
func (r *Runner) responded(response *rkcyv1.Response) {
	if s := r.submitted[txn.ID(response.GetTxnId())]; s != nil {
		s.response = response
	}
}

// isBusy reports whether a transaction waits for a retry. The clock advances for such timers on its own, but not for a
// start time, or for a saga that sleeps or awaits an instance.
func (r *Runner) isBusy() bool {
	return slices.ContainsFunc(r.memory.Scheduled(), func(v *rkcyv1.Visit) bool {
		delayed := txnstate.IsFirstVisit(v) && !v.GetCheckIdempotency()
		return !delayed && !txnstate.IsWaiting(v) || v.GetTries() > 0
	})
}

// noteFailedCalls keeps the failures of scheduled calls, which no caller is told about.
func (r *Runner) noteFailedCalls() {
	for _, letter := range r.memory.DeadLetters() {
		if !strings.HasPrefix(letter.GetReason(), driver.FailedCall) {
			continue
		}
		r.failedCalls = append(r.failedCalls, letter.GetReason())
		r.t.Cleanup(func() {
			for _, failure := range r.FailedCalls() {
				r.t.Errorf("%s\n  if that is expected, call Runner.FailedCalls", failure)
			}
		})
	}
}

// FailedCalls returns the errors of the scheduled calls that have failed since the previous call. The test fails if it
// ends without having asked for one.
func (r *Runner) FailedCalls() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	defer func() { r.failedCalls = nil }()
	return r.failedCalls
}

// work runs until there is nothing left to do. It advances the clock to the next timer while the runner is busy, or
// while the function advance, if not nil, returns true for the timer's time.
func (r *Runner) work(advance func(due time.Time) bool) error {
	for {
		if err := r.memory.Run(r.now); err != nil {
			return err
		}
		for _, response := range r.memory.Responses() {
			if err := r.client.Deliver(response); err != nil {
				return err
			}
		}
		for _, c := range r.memory.Changes() {
			r.noteChange(txnstate.InstanceHash(c.Concern, c.GetKey()))
			if c.Concern == jobrun.ConcernName {
				continue
			}
			change := Change{
				Concern: c.Concern, Key: c.GetKey(), Before: r.message(c.Concern, c.Before),
				After: r.message(c.Concern, c.GetAfter()),
			}
			for _, e := range c.GetEvents() {
				found, err := protoregistry.GlobalTypes.FindMessageByURL(e.GetType())
				if err != nil {
					return err
				}
				m := found.New().Interface()
				if err := proto.Unmarshal(e.GetValue(), m); err != nil {
					return err
				}
				change.Events = append(change.Events, m)
			}
			r.changes = append(r.changes, change)
		}
		r.noteFailedCalls()
		due, ok := r.memory.Due()
		if !ok || !r.isBusy() && (advance == nil || !advance(due)) {
			return nil
		}
		if due.After(r.now) {
			r.now = due
		}
	}
}

// Now returns the runner's simulated time.
func (r *Runner) Now() time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.now
}

// Advance moves the clock forward by at least d. It stops at each timer on the way, and runs the work that is due.
func (r *Runner) Advance(d time.Duration) {
	r.t.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()
	end := quantity.CeilTime(r.now.Add(d)) // as due times are rounded, or a call that is due after d would not run
	if err := r.work(func(due time.Time) bool { return !due.After(end) }); err != nil {
		r.t.Fatal(err)
	}
	if end.After(r.now) {
		r.now = end
	}
}

// AdvanceLate is like Advance, but runs nothing on the way, as during an outage. The work that has become due then runs
// late, at the new time.
func (r *Runner) AdvanceLate(d time.Duration) {
	r.t.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.now = quantity.CeilTime(r.now.Add(max(d, 0)))
	if err := r.work(func(due time.Time) bool { return !due.After(r.now) }); err != nil {
		r.t.Fatal(err)
	}
}

// Retry resumes a saga that is stuck because a compensation or a replay keeps failing. Call it after
// fixing the cause.
func (r *Runner) Retry(id txn.ID) {
	r.t.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()
	value := r.marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Retry{Retry: &rkcyv1.Retry{TxnId: id[:]}}})
	for _, d := range r.concerns {
		topic, partition, err := r.memory.Route(d.Name, "")
		if err == nil {
			err = r.memory.Send(context.Background(), topic, partition, id[:], value)
		}
		if err != nil {
			r.t.Fatal(err)
		}
	}
	if err := r.work(nil); err != nil {
		r.t.Fatal(err)
	}
}

// definition returns the first Concern that satisfies the predicate. It fails the test if none
// does.
func (r *Runner) definition(is func(platform.Concern) bool, what string) platform.Concern {
	r.t.Helper()
	for _, d := range r.concerns {
		if is(d) {
			return d
		}
	}
	r.t.Fatalf("the runner has no Concern %s", what)
	return platform.Concern{}
}

func (r *Runner) named(name string) platform.Concern {
	r.t.Helper()
	return r.definition(func(d platform.Concern) bool { return d.Name == name }, fmt.Sprintf("%q", name))
}

// message decodes an instance. It returns nil if the instance does not exist.
func (r *Runner) message(name string, i *rkcyv1.Instance) proto.Message {
	r.t.Helper()
	if i.GetVersion() == 0 {
		return nil
	}
	m := r.named(name).New()
	if err := proto.Unmarshal(i.GetValue(), m); err != nil {
		r.t.Fatalf("%s: %v", name, err)
	}
	return m
}

// Instance returns a copy of an instance's committed state, or nil if it does not exist.
func (r *Runner) Instance(name, key string) proto.Message {
	r.t.Helper()
	r.named(name)
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.message(name, r.memory.Instance(name, key))
}

// Instances returns all instances of a Concern, by key.
func (r *Runner) Instances(name string) map[string]proto.Message {
	r.t.Helper()
	r.named(name)
	r.mu.Lock()
	defer r.mu.Unlock()
	out := map[string]proto.Message{}
	for _, key := range r.memory.Keys(name) {
		out[key] = r.message(name, r.memory.Instance(name, key))
	}
	return out
}

// Changes returns the changes committed since the previous call. Changes to one instance are in order.
func (r *Runner) Changes() []Change {
	r.mu.Lock()
	defer r.mu.Unlock()
	defer func() { r.changes = nil }()
	return r.changes
}

// Configure replaces all instances of a config Concern.
func (r *Runner) Configure(d platform.ConfigConcern, instances ...proto.Message) {
	r.t.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()
	version := uint64(1)
	if r.config != nil {
		version = r.config.Version + 1
	}
	r.config = r.config.With(version, d.Name, configured(r.t, d, instances))
	r.memory.Configure(r.config)
	r.noteChange(txnstate.ConfigHash)
}

func configured(t testing.TB, d platform.ConfigConcern, instances []proto.Message) map[string]proto.Message {
	t.Helper()
	set := map[string]proto.Message{}
	for _, m := range instances {
		if d.Validate != nil {
			if err := d.Validate(m); err != nil {
				t.Fatalf("config Concern %s: %v", d.Name, err)
			}
		}
		set[d.KeyOf(m)] = proto.Clone(m)
	}
	return set
}

// output writes to the test log.
type output struct{ t testing.TB }

func (o output) Write(p []byte) (int, error) {
	o.t.Log(strings.TrimSuffix(strings.ReplaceAll(string(p), `\n`, "\n"), "\n"))
	return len(p), nil
}
