package processor

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// rig is a platform without a database. It has one Concern of lists, a client, and any number of
// processors.
type rig struct {
	t          *testing.T
	cfg        kafka.Config
	prefix     string
	partitions int32
	client     *txnsubmit.Client
	slots      atomic.Int32 // one per partition, unless a test calls setSlots
	pauses     atomic.Pointer[PauseSet]
	processors sync.Map // the keys are all started *Processor values
	submitted  atomic.Int64
	relayed    atomic.Int64
	owner      atomic.Pointer[func(txnstate.Requests) error] // if set, it replaces the submit method
	// functions is shared by the client and the processors. Add to it before a processor starts.
	functions txnfunc.Set
	external  []rkcyimpl.Command // commands in addition to those of enginetest.ListDefinition
}

// submit implements txnsubmit.Owner. It declines a quarter of the records and submits the rest. For a
// third of the submitted records, it simulates a lost response.
func (r *rig) submit(ctx context.Context, requests txnstate.Requests) error {
	if owner := r.owner.Load(); owner != nil {
		return (*owner)(requests)
	}
	n, err := r.submitted.Add(1), txnstate.ErrNotTaken
	if n%4 == 0 {
		return err
	}
	for p := range r.processors.Range {
		responses, declined, err := p.(*Processor).Submit(ctx, rigEdge, requests.Record())
		if err == nil && declined[0] {
			continue
		}
		if n%4 == 1 {
			return errors.New("the response was lost")
		}
		for _, a := range responses {
			err = errors.Join(err, r.client.Deliver(a))
		}
		return err
	}
	return err
}

const rigEdge = 7

func (r *rig) Route(concern, key string) (string, int32, error) {
	return r.prefix + "." + concern + ".process", logrecord.PartitionFor([]byte(key), r.partitions), nil
}

func (r *rig) IdempotencyCoordinator() string { return "list" }

// emptyDatabase has no rows, so all created instances stay in memory as unflushed changes.
type emptyDatabase struct{}

func (emptyDatabase) Require(uint64) {}

func (emptyDatabase) LoadDeleted(context.Context, string) (logrecord.DeletedVersions, error) {
	return logrecord.DeletedVersions{}, nil
}

func (emptyDatabase) LoadWithDeleted(context.Context, string, []string, logrecord.DeletedVersions) (map[string]*rkcyv1.Instance, error) {
	return nil, nil
}

func (emptyDatabase) LoadCalls(context.Context, txnstate.CallQuery) ([]txnstate.StoredCall, error) {
	return nil, nil
}

func (emptyDatabase) CallTotals(context.Context) (map[string]txnstate.CallTotals, error) {
	return map[string]txnstate.CallTotals{}, nil
}

func (emptyDatabase) LoadKeys(context.Context, []string, time.Duration) (map[string]*rkcyv1.IdempotencyRecord, time.Time, error) {
	return nil, time.Time{}, nil
}

func (emptyDatabase) ScanKeys(context.Context, uint32, int32, time.Duration, func([]int64)) error {
	return nil
}

func newRig(t *testing.T, partitions int32) *rig {
	t.Helper()
	return newRigOn(t, kafkatest.Config(t), partitions)
}

func newRigOn(t *testing.T, cfg kafka.Config, partitions int32) *rig {
	t.Helper()
	r := &rig{t: t, cfg: cfg, prefix: kafkatest.Name(t, "rig"), partitions: partitions, functions: txnfunc.Set{}}
	admin, err := kafka.NewAdmin(r.cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	var specs []kafka.TopicSpec
	for _, kind := range []string{"process", "state", "storage", "dead-letter", "journal"} {
		specs = append(specs, kafka.TopicSpec{Name: r.prefix + ".list." + kind, Partitions: int(partitions), Replication: 1})
	}
	for _, kind := range []string{"response", "cut"} {
		specs = append(specs, kafka.TopicSpec{Name: r.prefix + "." + kind, Partitions: 1, Replication: 1})
	}
	if _, err := admin.EnsureTopics(t.Context(), specs); err != nil {
		t.Fatal(err)
	}
	r.setSlots(partitions)
	producer, err := kafka.NewProducer(r.cfg)
	if err != nil {
		t.Fatal(err)
	}
	aggregator := txnsubmit.NewAggregator(producer, func(batches []txnstate.Requests, done func(int, error)) {
		for i, one := range batches {
			go func() { done(i, r.submit(context.Background(), one)) }()
		}
	})
	t.Cleanup(aggregator.Close)
	r.client, err = txnsubmit.New(txnsubmit.Config{Router: r, Queue: aggregator, EdgeID: rigEdge})
	if err != nil {
		t.Fatal(err)
	}
	reader, err := kafka.NewReader(r.cfg)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	started := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		err := reader.Follow(ctx, logrecord.TopicPartition{Topic: r.prefix + ".response"}, kafka.OffsetEnd,
			func() { close(started) }, func(rec logrecord.Record) {
				if err := r.client.Deliver(rec.Value); err != nil {
					t.Error(err)
				}
			})
		if err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(func() { cancel(); wg.Wait(); reader.Close() })
	<-started
	return r
}

func (r *rig) slotTopic(slots int32) string {
	return topology.Names{Platform: r.prefix, Environment: "test"}.SlotTopic(slots)
}

// setSlots changes the number of slots, also for running processors.
func (r *rig) setSlots(n int32) {
	r.t.Helper()
	admin, err := kafka.NewAdmin(r.cfg)
	if err != nil {
		r.t.Fatal(err)
	}
	defer admin.Close()
	if _, err := admin.EnsureTopics(r.t.Context(), []kafka.TopicSpec{
		{Name: r.slotTopic(n), Partitions: int(n), Replication: 1},
	}); err != nil {
		r.t.Fatal(err)
	}
	r.slots.Store(n)
}

// config returns the configuration of a processor with the given session timeout.
func (r *rig) config(session time.Duration) Config {
	lists := enginetest.ListDefinition("list")
	lists.Commands = append(lists.Commands, r.external...)
	return Config{
		Stream: r.cfg, Group: r.prefix + ".process", TargetGroup: r.prefix + ".storage",
		ResponseTopic: r.prefix + ".response", CutTopic: r.prefix + ".cut", Router: r, Functions: r.functions,
		Loader: emptyDatabase{}, SessionTimeout: session, Logger: r.cfg.Logger, Pauses: r.pauses.Load, Relay: r.relay,
		Edge:      holdingEdge{r.client},
		SlotTopic: func() string { return r.slotTopic(r.slots.Load()) },
		Journal:   func(_ string, partition int32) logrecord.TopicPartition { return r.partitionsOf("journal")[partition] },
		Concerns: []Served{{
			Definition: lists, Partitions: r.partitions,
			Topics: engine.Topics{
				Process: r.prefix + ".list.process", State: r.prefix + ".list.state",
				Storage: r.prefix + ".list.storage", DeadLetter: r.prefix + ".list.dead-letter",
			},
		}},
	}
}

// start runs a processor and returns it with the function that stops it.
func (r *rig) start(session time.Duration) (p *Processor, stop func()) {
	return r.startConfig(r.config(session))
}

func (r *rig) startConfig(cfg Config) (p *Processor, stop func()) {
	p, err := New(cfg)
	if err != nil {
		r.t.Fatal(err)
	}
	r.processors.Store(p, nil)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- p.Run(ctx) }()
	return p, sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			r.t.Error(err)
		}
	})
}

func listStep(command, key string) txn.TypedStep[*list] {
	payload := proto.Message(&list{})
	if command == txn.CommandCreate {
		payload = &list{Value: []byte(key)}
	}
	return rkcyimpl.NewStep("list", key, command, rkcyv1.Access_ACCESS_WRITE, payload, func() *list { return &list{} })
}

// listSteps returns a transaction that runs one command on each of the given keys.
func listSteps(command string, keys ...string) txn.Step {
	var steps []txn.Step
	for _, key := range keys {
		steps = append(steps, listStep(command, key).Step)
	}
	return txnfunc.List(steps...).Step
}

// listsOf decodes the results of a transaction from listSteps.
func listsOf(r *txn.Result) (lists []*list, _ error) {
	results := &rkcyv1.ResultList{}
	err := proto.Unmarshal(r.Value, results)
	for _, result := range results.GetResults() {
		lists = append(lists, &list{})
		err = errors.Join(err, proto.Unmarshal(result.GetValue(), lists[len(lists)-1]))
	}
	return lists, err
}

func TestProcessorRunsTransactions(t *testing.T) {
	r := newRig(t, 4)
	p, stop := r.start(0)
	defer stop()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	const keys = 8
	for k := range keys {
		if _, err := txn.Do(ctx, r.client, listStep(txn.CommandCreate, fmt.Sprint("instance-", k))); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := txn.Do(ctx, r.client, listStep(txn.CommandCreate, "instance-0")); txn.CodeOf(err) != errcode.AlreadyExists {
		t.Errorf("second create: %v", err)
	}
	if _, err := txn.Do(ctx, r.client, listStep("Append", "nobody")); txn.CodeOf(err) != errcode.NotFound {
		t.Errorf("append to a missing instance: %v", err)
	}
	if _, err := txn.Do(ctx, r.client, listStep("Panic", "instance-0")); txn.CodeOf(err) != errcode.Internal {
		t.Errorf("panic: %v", err)
	}
	if _, err := txn.Do(ctx, r.client, listStep("Nonsense", "instance-0")); txn.CodeOf(err) != errcode.Unimplemented {
		t.Errorf("unknown command: %v", err)
	}
	const runners, each = 16, 20
	var g errgroup.Group
	for i := range runners {
		g.Go(func() error {
			for j := range each {
				res, err := r.client.Run(ctx, listSteps("Append", fmt.Sprint("instance-", (i+j)%keys),
					fmt.Sprint("instance-", (i+3*j+1)%keys)))
				if err != nil {
					return err
				}
				if lists, err := listsOf(res); err != nil || len(lists) != 2 || !slices.Contains(lists[1].GetPaths(), res.ID.String()) {
					return errors.Join(err, fmt.Errorf("the results are %v", lists))
				}
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		t.Fatal(err)
	}
	total := 0
	for k := range keys {
		l, err := txn.Do(ctx, r.client, listStep(txn.CommandRead, fmt.Sprint("instance-", k)))
		if err != nil {
			t.Fatal(err)
		}
		total += len(l.GetPaths())
	}
	if total != 2*runners*each {
		t.Errorf("%d appends took effect, not %d", total, 2*runners*each)
	}
	t.Logf("%+v", p.Status())
}

// unavailableDatabase fails like the PostgreSQL client when it cannot connect.
type unavailableDatabase struct{ emptyDatabase }

func (unavailableDatabase) LoadWithDeleted(
	context.Context, string, []string, logrecord.DeletedVersions,
) (map[string]*rkcyv1.Instance, error) {
	return nil, txn.Errorf(errcode.Unavailable, "the database is unavailable; try again later: %w",
		errors.New("failed to connect to `user=app`: 10.0.0.1:5432"))
}

// When an instance cannot be read, the client gets only a code, a generic message and an error ID.
// The log has the details under that ID.
func TestProcessorRedactsDatabaseErrors(t *testing.T) {
	r := newRig(t, 1)
	var log lockedBuffer
	cfg := r.config(0)
	cfg.Loader, cfg.Logger = unavailableDatabase{}, slog.New(slog.NewTextHandler(&log, nil))
	p, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	run, stop := context.WithCancel(ctx)
	done := make(chan error, 1)
	go func() { done <- p.Run(run) }()
	defer func() {
		stop()
		if err := <-done; err != nil {
			t.Error(err)
		}
	}()
	check := func(what, message string, err error) {
		e := txn.AsError(err)
		if e == nil || e.Code != errcode.Unavailable || e.Message != message {
			t.Errorf("%s: %v", what, err)
			return
		}
		id := e.Details[errdetail.ErrorID]
		for line := range strings.Lines(log.String()) {
			if id != "" && strings.Contains(line, id) && strings.Contains(line, "10.0.0.1") {
				return
			}
		}
		t.Errorf("%s: the log has no entry for error ID %q:\n%s", what, id, log.String())
	}
	_, err = txn.Do(ctx, r.client, listStep(txn.CommandRead, "somebody"))
	check("through the log", `list "somebody" is not in memory, and the database is unavailable; try again later`, err)
	found, err := p.Read(ctx, Read{Concern: "list", Keys: []string{"somebody"}})
	if err != nil {
		t.Fatal(err)
	}
	check("directly", "the database is unavailable; try again later", found[0].Err)
}

// Two processors share the partitions. One stops under load, and the other takes over.
func TestProcessorsShareAndTakeOver(t *testing.T) {
	r := newRig(t, 4)
	_, stop1 := r.start(0)
	defer stop1()
	p2, stop2 := r.start(0)
	defer stop2()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	const keys = 24
	for k := range keys {
		if _, err := txn.Do(ctx, r.client, listStep(txn.CommandCreate, fmt.Sprint("instance-", k))); err != nil {
			t.Fatal(err)
		}
	}
	var g errgroup.Group
	half := make(chan struct{}, 8)
	for i := range 8 {
		g.Go(func() error {
			for j := range 40 {
				if j == 20 {
					half <- struct{}{}
				}
				if _, err := r.client.Run(ctx, listSteps("Append", fmt.Sprint("instance-", (i+j)%keys),
					fmt.Sprint("instance-", (i+3*j+1)%keys))); err != nil {
					return err
				}
			}
			return nil
		})
	}
	for range 8 {
		<-half
	}
	stop1()
	if err := g.Wait(); err != nil {
		t.Fatal(err)
	}
	total := 0
	for k := range keys {
		l, err := txn.Do(ctx, r.client, listStep(txn.CommandRead, fmt.Sprint("instance-", k)))
		if err != nil {
			t.Fatal(err)
		}
		seen := map[string]bool{}
		for _, id := range l.GetPaths() {
			seen[id] = true
		}
		total += len(l.GetPaths())
	}
	if total != 2*8*40 {
		t.Errorf("%d appends took effect, not %d", total, 2*8*40)
	}
	t.Logf("%+v", p2.Status())
}

// A restored partition is adopted even if the worker's other partitions are never idle.
func TestProcessorAdoptsPartitionsUnderLoad(t *testing.T) {
	r := newRig(t, 2)
	_, stop := r.start(0)
	defer stop()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	keys := map[int32]string{}
	for i := 0; len(keys) < 2; i++ {
		key := fmt.Sprint("instance-", i)
		_, partition, err := r.Route("list", key)
		if err != nil {
			t.Fatal(err)
		}
		keys[partition] = key
	}
	for _, key := range keys {
		if _, err := txn.Do(ctx, r.client, listStep(txn.CommandCreate, key)); err != nil {
			t.Fatal(err)
		}
	}
	busy, idle := context.WithCancel(ctx)
	var g errgroup.Group
	for range 256 {
		g.Go(func() error {
			for busy.Err() == nil {
				if _, err := txn.Do(ctx, r.client, listStep("Look", keys[0])); err != nil {
					return err
				}
			}
			return nil
		})
	}
	for range 5 {
		r.pauses.Store((*PauseSet)(nil).With("list", 1))
		if _, err := txn.Do(ctx, r.client, listStep("Look", keys[0])); err != nil {
			t.Error(err)
		}
		r.pauses.Store(nil)
		if _, err := txn.Do(ctx, r.client, listStep("Append", keys[1])); err != nil {
			t.Error(err)
		}
	}
	idle()
	if err := g.Wait(); err != nil {
		t.Error(err)
	}
}

type list = enginetest.List
