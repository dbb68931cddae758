package engine

import (
	"fmt"
	"math"
	"runtime"
	"strconv"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/saga"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	"github.com/rocketcycle/rocketcycle/internal/testkit/txntest"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// chainRig runs a function that calls instances one after another on one engine. Like a worker, it commits a batch
// during each load.
type chainRig struct {
	t      testing.TB
	engine *Engine
	call   txn.Step
	db     testDatabase
	// first is the number of the first instance that the function calls.
	first   int
	offset  int64
	journal []byte
	// calls counts the calls that the function has made, including those of replays.
	calls, journalBytes int
}

// newChainRig returns a rig whose function makes n calls of a command.
func newChainRig(t testing.TB, isSaga bool, command string, n int) *chainRig {
	t.Helper()
	def := enginetest.ListDefinition("alpha")
	def.Commands = append(def.Commands, rkcyimpl.Command{
		Name: "Touch", NewPayload: enginetest.NewList, NewResult: enginetest.NewList,
		Run: func(ctx concern.Context, instance, _ proto.Message) (proto.Message, error) {
			instance.(*list).Paths = []string{ctx.TxnID().String()}
			return &list{}, nil
		},
	})
	model, err := datamodel.New(def)
	if err != nil {
		t.Fatal(err)
	}
	r, functions := &chainRig{t: t, db: testDatabase{rows: map[string]*rkcyv1.Instance{}}}, txnfunc.Set{}
	r.call = register(functions, isSaga, func(tx txn.Tx) (proto.Message, error) {
		for i := range n {
			r.calls++
			if _, err := txn.Call(tx, chainStep(command, r.first+i)).Get(); err != nil {
				return nil, err
			}
		}
		return &list{}, nil
	}).Step
	tp := logrecord.TopicPartition{Topic: processTopic("alpha")}
	c := &Concern{Model: model, Topics: Topics{Process: tp.Topic, State: "state", Storage: "storage", DeadLetter: "error"}}
	r.engine = New(Config{
		Sequencer: saga.Driver{}, Concerns: map[string]*Concern{tp.Topic: c}, Functions: functions, ResponseTopic: "response",
		Router: fixedRoute{}, CacheBytes: math.MaxInt64, UnflushedBytes: math.MaxInt64, IdempotencyBytes: math.MaxInt64,
	})
	r.engine.Adopt(NewRestorer(tp, c).EpochClaim(Checkpoint{}))
	r.insert(n)
	return r
}

// chainStep returns a call of the built-in read, or of Touch, on the instance with the given number.
func chainStep(command string, number int) txn.TypedStep[*list] {
	key, result := "k"+strconv.Itoa(number), func() *list { return &list{} }
	if command == txn.CommandRead {
		return rkcyimpl.NewStep("alpha", key, command, rkcyv1.Access_ACCESS_READ, nil, result)
	}
	return rkcyimpl.NewStep("alpha", key, command, rkcyv1.Access_ACCESS_WRITE, &list{}, result).CompensatedBy(command)
}

// insert adds rows to the database until it has n.
func (r *chainRig) insert(n int) {
	for i := len(r.db.rows); i < n; i++ {
		key := "k" + strconv.Itoa(i)
		r.db.rows["alpha/"+key] = &rkcyv1.Instance{Value: marshal(&list{Value: []byte(key)}), Version: 1}
	}
}

// warm caches all rows, and runs the function once.
func (r *chainRig) warm() {
	for at, row := range r.db.rows {
		r.engine.env.sorted[0].instances.Load(at[len("alpha/"):], row)
	}
	r.run()
}

// run runs the function as a transaction, which must commit.
func (r *chainRig) run() {
	now := time.UnixMilli(1_000_000)
	t, err := txntest.NewTransaction(txn.NewID(), r.call, now, now.Add(time.Minute))
	if err != nil {
		r.t.Fatal(err)
	}
	t.ReplyTo = &rkcyv1.ReplyTo{}
	first := &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: txnstate.FirstVisit(t, "", fixedRoute{})}}
	e, committed := r.engine, r.engine.env.stats.Committed
	in := Input{
		Now:     func() time.Time { return now },
		Records: []logrecord.Record{{Topic: processTopic("alpha"), Offset: r.offset, Value: marshal(first)}},
	}
	r.offset++
	for len(in.Records)+len(in.Loads) > 0 {
		e.Step(in)
		in.Records, in.Loads = nil, e.Loads()
		for _, load := range in.Loads {
			load.Run(r.db)
		}
		b, err := e.Ready(false)
		if err != nil {
			r.t.Fatal(err)
		}
		if !b.IsEmpty() {
			r.journal = b.Marshal(r.journal[:0])
			r.journalBytes += len(r.journal)
		}
		e.Committed()
		e.Reuse(b.Release())
	}
	if e.env.stats.Committed != committed+1 {
		r.t.Fatalf("the transaction has not committed: %+v", e.env.stats)
	}
}

// chainCost is the cost of a transaction per call.
type chainCost struct{ journalBytes, calls, allocations float64 }

func (r *chainRig) measure(n int) chainCost {
	var before, after runtime.MemStats
	r.calls, r.journalBytes = 0, 0
	runtime.ReadMemStats(&before)
	r.run()
	runtime.ReadMemStats(&after)
	per := func(total int) float64 { return float64(total) / float64(n) }
	return chainCost{per(r.journalBytes), per(r.calls), per(int(after.Mallocs - before.Mallocs))}
}

func TestCostOfMissesIsLinear(t *testing.T) {
	newChainRig(t, false, "Touch", 10).run() // the first use of each kind of record allocates
	for command, most := range map[string]chainCost{txn.CommandRead: {20, 1.2, 32}, "Touch": {130, 1.2, 45}} {
		for _, n := range []int{100, 1000} {
			r := newChainRig(t, false, command, n)
			r.warm() // so that the engine has its reusable memory
			r.insert(2 * n)
			r.first = n
			got := r.measure(n)
			t.Logf("%d times %s: %+v per miss", n, command, got)
			if got.journalBytes > most.journalBytes || got.calls > most.calls || got.allocations > most.allocations {
				t.Errorf("%d times %s: %+v per miss, want at most %+v", n, command, got, most)
			}
		}
	}
}

func TestCostOfSagaIsLinear(t *testing.T) {
	most := chainCost{130, 1.4, 32}
	for _, n := range []int{30, 1000} {
		r := newChainRig(t, true, "Touch", n)
		r.warm()
		got := r.measure(n)
		t.Logf("%d steps: %+v per step", n, got)
		if got.journalBytes > most.journalBytes || got.calls > most.calls || got.allocations > most.allocations {
			t.Errorf("%d steps: %+v per step, want at most %+v", n, got, most)
		}
	}
}

// BenchmarkChain measures the work of an engine per call of a function that waits for each result. A replayed function
// is never kept in memory.
func BenchmarkChain(b *testing.B) {
	for _, c := range []struct {
		name  string
		sizes []int
	}{{"cached", []int{1000}}, {"uncached", []int{100, 1000}}, {"saga", []int{30, 1000}}} {
		for _, n := range c.sizes {
			b.Run(fmt.Sprint(c.name, n, "/kept"), func(b *testing.B) { benchmarkChain(b, c.name, n, maxReloads) })
			b.Run(fmt.Sprint(c.name, n, "/replayed"), func(b *testing.B) { benchmarkChain(b, c.name, n, math.MaxUint32) })
		}
	}
}

func benchmarkChain(b *testing.B, kind string, n int, keepAfter uint32) {
	r := newChainRig(b, false, txn.CommandRead, n)
	if kind == "saga" {
		r = newChainRig(b, true, "Touch", n)
	}
	r.warm()
	if kind == "uncached" {
		r.insert(n * (b.N + 1))
	}
	r.engine.env.cfg.keepAfter, r.journalBytes = keepAfter, 0
	runtime.GC()
	began := processTime(b)
	for range b.N {
		if kind == "uncached" {
			r.first += n
		}
		r.run()
	}
	b.ReportMetric(float64(processTime(b)-began)/float64(b.N*n), "cpu-ns/call")
	b.ReportMetric(float64(r.journalBytes)/float64(b.N*n), "journal-B/call")
}

func processTime(b *testing.B) time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		b.Fatal(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
