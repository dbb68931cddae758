package engine_test

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/examples/exchange/logic"
	pb "github.com/rocketcycle/rocketcycle/examples/exchange/proto/exchange/v1"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/saga"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The tests in this file submit a burst of transactions on the exchange's data, all at once, and count the work.

type index = *wrapperspb.Int64Value

// burstFunction is the ith transaction of a burst.
type burstFunction func(tx txn.Tx, i int64) error

func user(i int64) string { return "user" + strconv.FormatInt(i, 10) }

// markets has one market in each partition, so that they are spread over the workers.
var markets = func() (keys [benchPartitions]string) {
	for i := range 100 {
		key := "M" + strconv.Itoa(i)
		keys[logrecord.NoPartitionKey.Partition(key, benchPartitions)] = key
	}
	return keys
}()

// prepare creates the markets, and for each transaction of the burst an account and an offer.
func prepare(tx txn.Tx, i int64) error {
	for _, m := range markets {
		pb.Markets(tx).Ensure(&pb.Market{Id: m})
	}
	pb.Accounts(tx).Ensure(&pb.Account{Id: "seller" + strconv.FormatInt(i%10, 10)})
	pb.Accounts(tx).Create(&pb.Account{Id: user(i), Balances: []*pb.Funds{{Asset: logic.Dollars, Amount: logic.Limit}}})
	pb.Orders(tx).Create(&pb.Order{
		Id: "offer" + strconv.FormatInt(i, 10), Owner: "seller" + strconv.FormatInt(i%10, 10), Market: markets[0],
		Side: pb.Side_SELL, Price: 1, Sequence: i, Quantity: 10, Remaining: 10,
	})
	return nil
}

func takeFirstEntry(tx txn.Tx, _ int64) error {
	first, err := pb.Orders(tx).Asks(markets[0]).First()
	if err != nil {
		return err
	}
	pb.Orders(tx).Delete(first.GetId())
	return nil
}

// incrementCounter needs another instance between the read and the write, so that it holds its lock meanwhile.
func incrementCounter(tx txn.Tx, i int64) error {
	m, err := pb.Markets(tx).Read(markets[0]).Get()
	if err != nil {
		return err
	}
	if _, err := pb.Accounts(tx).Credit(user(i), &pb.Funds{Asset: "ticket", Amount: m.GetSequence()}).Get(); err != nil {
		return err
	}
	m.Sequence++
	pb.Markets(tx).Update(m, "sequence")
	return nil
}

func matchOrders(tx txn.Tx, i int64) error {
	_, err := logic.Exchange{}.PlaceOrder(tx,
		&pb.PlaceOrderRequest{Owner: user(i), Market: markets[0], Side: pb.Side_BUY, Price: 1, Quantity: 1 + i%7})
	return err
}

func oppositeOrders(tx txn.Tx, i int64) error {
	for _, m := range []string{markets[i%2], markets[1-i%2]} {
		if _, err := pb.Markets(tx).Admit(m, &emptypb.Empty{}).Get(); err != nil {
			return err
		}
	}
	return nil
}

// buySeats has the shape of a ticket sale. An offer is a row of seats, which moves to another list when it is nearly
// full. Each buyer compares the first entries of some lists.
func buySeats(tx txn.Tx, i int64) error {
	if _, err := pb.Accounts(tx).Read(user(i)).Get(); err != nil {
		return err
	}
	count := 1 + i%3
	var best *pb.Order
	for _, list := range markets[:benchPartitions-count] {
		row, err := pb.Orders(tx).Asks(list).First()
		if txn.CodeOf(err) == errcode.NotFound {
			continue
		} else if err != nil {
			return err
		}
		if best == nil || row.GetSequence() < best.GetSequence() {
			best = row
		}
	}
	best.Remaining -= count
	best.Market = markets[max(3-best.GetRemaining(), 0)]
	if _, err := pb.Orders(tx).Update(best, "remaining", "market").Get(); err != nil {
		return err
	}
	pb.Accounts(tx).Credit(user(i), &pb.Funds{Asset: best.GetId(), Amount: count})
	return nil
}

// visitHotInstanceLast rarely conflicts, because the last visit of a transaction takes no lock. One transaction in fifty
// calls the hot instance first, and so locks it.
func visitHotInstanceLast(tx txn.Tx, i int64) error {
	if i%50 == 0 {
		if _, err := pb.Markets(tx).Admit(markets[0], &emptypb.Empty{}).Get(); err != nil {
			return err
		}
	}
	if _, err := pb.Accounts(tx).Credit(user(i), &pb.Funds{Asset: "ticket", Amount: 1}).Get(); err != nil {
		return err
	}
	pb.Markets(tx).Admit(markets[0], &emptypb.Empty{})
	return nil
}

// layout is a deployment on which a burst runs.
type layout struct {
	name             string
	workers          int32
	cold, logRouting bool
	// If byConcern is true, the second worker serves only the orders and their indexes, and the first only the rest.
	byConcern    bool
	withoutTurns bool
	// recordBytes, if not 0, limits the size of a transaction, and so that of a batch.
	recordBytes int
}

// workerOf returns the index of the worker that owns a partition.
func (l layout) workerOf(tp logrecord.TopicPartition) int32 {
	switch {
	case !l.byConcern:
		return tp.Partition % l.workers
	case strings.HasPrefix(tp.Topic, pb.OrderConcern):
		return 1
	}
	return 0
}

var (
	coldCache  = layout{name: "cold cache", workers: 1, cold: true}
	twoWorkers = layout{name: "two workers", workers: 2}
	logRouting = layout{name: "log routing", workers: 1, logRouting: true}
	layouts    = []layout{
		coldCache, twoWorkers, logRouting,
		{name: "log routing on two workers", workers: 2, logRouting: true},
		{name: "two cold workers", workers: 2, cold: true},
		{name: "workers by Concern", workers: 2, byConcern: true},
	}
)

// burstRig runs engines in rounds. A message or a load takes one round, which is one millisecond.
type burstRig struct {
	*benchApp
	layout
	t       *testing.T
	engines []*engine.Engine
	// rows is the database, by storage topic and key. Only the preparation writes to it, and nothing is evicted.
	rows map[[2]string]*rkcyv1.Instance
	ends map[logrecord.TopicPartition]int64
	now  time.Time
	// loads and messages are the input of the next round.
	loads    map[*engine.Engine][]*engine.Load
	messages []logrecord.Record
	// requests holds the first visits of the burst.
	requests []logrecord.Record
	prepared bool
}

// newBurstRig prepares the data for a burst of n transactions.
func newBurstRig(t *testing.T, f burstFunction, l layout, n int) *burstRig {
	define := func(name string, f burstFunction) txn.Function {
		return txn.NewFunction(name, func(tx txn.Tx, in index) (index, error) { return in, f(tx, in.GetValue()) })
	}
	app := &benchApp{
		concerns:  logic.Concerns(struct{ pb.WithdrawalHandler }{}),
		functions: []txn.Function{define("prepare", prepare), define("burst", f)},
	}
	made := 0
	app.request = func() txn.Step {
		made++
		return txn.Invoke[index](app.functions[(made-1)/n], wrapperspb.Int64(int64((made-1)%n))).Step
	}
	r := &burstRig{benchApp: app, layout: l, t: t, rows: map[[2]string]*rkcyv1.Instance{}, now: time.Now()}
	requests := app.firstVisits(t, 2*n, r.now.Add(time.Hour))
	r.start()
	app.created = slices.Collect(maps.Keys(app.served(t)))
	for _, e := range r.engines { // unlike a cold engine, a warm one knows which lists are empty
		app.scanKeys(e)
	}
	for i := range n {
		r.finish(requests[i : i+1])
	}
	if l.cold {
		r.start()
	}
	r.requests, r.prepared = requests[n:], true
	return r
}

func (r *burstRig) Load(concern string, keys []string) engine.Rows {
	rows := engine.Rows{Instances: map[string]*rkcyv1.Instance{}}
	for _, key := range keys {
		rows.Instances[key] = r.rows[[2]string{concern + ".storage", key}]
	}
	return rows
}

// start replaces the engines with ones whose caches are empty.
func (r *burstRig) start() {
	functions, err := txnfunc.NewSet(r.functions...)
	if err != nil {
		r.t.Fatal(err)
	}
	r.engines, r.ends, r.loads = nil, map[logrecord.TopicPartition]int64{}, map[*engine.Engine][]*engine.Load{}
	for worker := range r.workers {
		cfg := engine.Config{
			Sequencer: saga.Driver{}, Concerns: r.served(r.t), Functions: functions, ResponseTopic: traceResponse, Router: r,
			CacheBytes: math.MaxInt64, UnflushedBytes: math.MaxInt64, BatchRecords: math.MaxInt, RecordBytes: r.recordBytes,
		}
		maps.DeleteFunc(cfg.Concerns, func(topic string, _ *engine.Concern) bool {
			return r.byConcern && r.workerOf(logrecord.TopicPartition{Topic: topic}) != worker
		})
		e := engine.New(cfg)
		if r.withoutTurns {
			e.Disable(failpoint.Turns)
		}
		for topic, c := range cfg.Concerns {
			for _, tp := range logrecord.Partitions(topic, benchPartitions) {
				if r.workerOf(tp) == worker {
					e.Adopt(engine.NewRestorer(tp, c).EpochClaim(engine.Checkpoint{}))
				}
			}
		}
		r.engines = append(r.engines, e)
	}
}

// round gives each engine its input and the new requests, and returns the number of responses.
func (r *burstRig) round(requests []logrecord.Record) (responses int) {
	r.now = r.now.Add(time.Millisecond)
	inputs := make([][]logrecord.Record, r.workers)
	for _, m := range append(r.messages, requests...) {
		tp := logrecord.TopicPartition{Topic: m.Topic, Partition: m.Partition}
		m.Offset = r.ends[tp]
		r.ends[tp]++
		inputs[r.workerOf(tp)] = m.SplitTo(inputs[r.workerOf(tp)])
	}
	r.messages = nil
	for i, e := range r.engines {
		e.Step(engine.Input{
			Now: func() time.Time { return r.now }, Records: inputs[i], Loads: r.loads[e], LogRouting: r.logRouting && r.prepared,
		})
		e.Tick()
		r.loads[e] = e.Loads()
		for _, load := range r.loads[e] {
			load.Run(r)
		}
		batch, err := e.Ready(false)
		if err != nil {
			r.t.Fatal(err)
		}
		e.Committed()
		responses, r.messages = responses+len(batch.Replies), append(r.messages, batch.Messages...)
		if !r.prepared {
			r.store(batch.Changes)
		}
	}
	return responses
}

// finish submits the requests, and returns the number of rounds until all have committed.
func (r *burstRig) finish(requests []logrecord.Record) (rounds int) {
	for ended := r.round(requests); ended < len(requests) || len(r.messages) > 0; rounds++ {
		ended += r.round(nil)
		if rounds > 100*len(requests) {
			r.t.Fatalf("only %d of %d transactions have ended after %d rounds", ended, len(requests), rounds)
		}
	}
	if s := r.stats(); s.Aborted > 0 {
		r.t.Fatalf("%d transactions have failed; by code: %v", s.Aborted, s.Ended)
	}
	return rounds
}

func (r *burstRig) stats() (total engine.Stats) {
	for _, e := range r.engines {
		total = total.Add(e.Status().Stats)
	}
	return total
}

func (r *burstRig) store(changes []logrecord.Record) {
	for _, change := range changes {
		c := &rkcyv1.Change{}
		r.must(proto.Unmarshal(change.Value, c))
		if c.GetAfter() != nil {
			r.rows[[2]string{change.Topic, c.GetKey()}] = c.GetAfter()
		}
	}
}

// submittedNow returns a request with the current time, and the given timeout.
func (r *burstRig) submittedNow(request logrecord.Record, timeout time.Duration) logrecord.Record {
	m := &rkcyv1.ProcessRecord{}
	r.must(proto.Unmarshal(request.Value, m))
	t := m.GetVisit().GetTxn()
	t.SubmitTimeMs, t.EffectiveTimeMs, t.DeadlineMs = r.now.UnixMilli(), r.now.UnixMilli(), r.now.Add(timeout).UnixMilli()
	var err error
	request.Value, err = proto.Marshal(m)
	r.must(err)
	return request
}

func (r *burstRig) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

// burstCost is the work for one commit.
type burstCost struct{ restarts, reruns, rounds float64 }

func (c burstCost) String() string {
	return fmt.Sprintf("%.2f restarts, %.2f reruns and %.2f rounds per commit", c.restarts, c.reruns, c.rounds)
}

// runBurst runs n concurrent transactions.
func runBurst(t *testing.T, f burstFunction, l layout, n int) burstCost {
	r := newBurstRig(t, f, l, n)
	before := r.stats()
	rounds := r.finish(r.requests)
	for _, e := range r.engines {
		if w := e.Waiting(); w.Locks+w.Waiters > 0 {
			t.Errorf("%d locks and %d waiters are left", w.Locks, w.Waiters)
		}
	}
	perCommit := func(count uint64) float64 { return float64(count) / float64(n) }
	after := r.stats()
	return burstCost{perCommit(after.Restarts - before.Restarts), perCommit(after.Reruns - before.Reruns), float64(rounds) / float64(n)}
}

var contendedBursts = map[string]burstFunction{
	"first entry": takeFirstEntry, "counter": incrementCounter, "match": matchOrders, "opposite orders": oppositeOrders,
	"seats": buySeats,
}

// A buyer of seats makes more dependent calls than the others, and each that misses the cache costs a rerun even without
// contention, as does each uncached level of an index's pages. On two cold workers its limit is therefore higher, but
// still the same for any number of waiters.
func TestWorkPerCommitIsIndependentOfWaiters(t *testing.T) {
	sizes := []int{10, 100, 1000}
	if testing.Short() {
		sizes = sizes[:2]
	}
	for name, f := range contendedBursts {
		for _, l := range layouts {
			t.Run(name+"/"+l.name, func(t *testing.T) {
				limit := 3.0
				if name == "seats" && l.cold && l.workers > 1 {
					limit = 4.25
				}
				for _, n := range sizes {
					c := runBurst(t, f, l, n)
					t.Logf("%4d transactions: %v", n, c)
					if c.restarts+c.reruns > limit || c.rounds > 10 {
						t.Errorf("a commit may take at most %v restarts and reruns, and 10 rounds", limit)
					}
				}
			})
		}
	}
}

func TestWorkPerCommitGrowsWithoutTurns(t *testing.T) {
	l := twoWorkers
	l.withoutTurns = true
	if c := runBurst(t, buySeats, l, 100); c.restarts < 6 {
		t.Errorf("%v; the workload should collapse", c)
	}
}

// The burst fills several batches. If the transaction that fills one were suspended with its locks, the others would
// queue behind it, fill the next batch when they are woken, and so on.
func TestOneWarmWorkerNeedsNoLocks(t *testing.T) {
	r := newBurstRig(t, matchOrders, layout{workers: 1, recordBytes: 400_000}, 1000)
	before := r.stats()
	if rounds := r.finish(r.requests); rounds < 3 {
		t.Fatalf("the burst has taken only %d rounds, so it has not filled enough batches", rounds)
	}
	after := r.stats()
	if waits, restarts := after.LockWaits-before.LockWaits, after.Restarts-before.Restarts; waits+restarts > 0 {
		t.Errorf("%d lock waits and %d restarts; want none", waits, restarts)
	}
}

func TestLogRoutingFinishesWaitersInPlace(t *testing.T) {
	for name, f := range contendedBursts {
		for _, n := range []int{100, 1000} {
			c := runBurst(t, f, logRouting, n)
			t.Logf("%s, %d transactions: %v", name, n, c)
			if c.rounds > 0.25 {
				t.Error("a commit may take at most 0.25 rounds")
			}
		}
	}
}

func TestLogRoutingTravelsWithoutContention(t *testing.T) {
	r := newBurstRig(t, incrementCounter, logRouting, 3)
	for i := range r.requests {
		var route []string
		for r.round(r.requests[i : i+1]); len(r.messages) > 0; r.round(nil) {
			for _, aggregated := range r.messages {
				for _, inner := range aggregated.SplitTo(nil) {
					m := &rkcyv1.ProcessRecord{}
					r.must(proto.Unmarshal(inner.Value, m))
					if m.GetLocalVisit() != nil || m.GetVisit().GetInPlace() {
						t.Errorf("transaction %d has taken a shortcut: %v", i, m)
					}
					if m.GetVisit() != nil {
						route = append(route, strings.TrimSuffix(inner.Topic, ".process"))
					}
				}
			}
		}
		// The first visit goes to the key's coordinator, which may have to forward it.
		want := []string{pb.MarketConcern, pb.AccountConcern, pb.MarketConcern}
		if !slices.Equal(route[max(len(route)-len(want), 0):], want) {
			t.Errorf("transaction %d has visited %v; want %v last", i, route, want)
		}
	}
}

// Turns must not serialize transactions that have lost once, but do not conflict with each other.
func TestRestartsOfIndependentTransactionsOverlap(t *testing.T) {
	for _, l := range layouts {
		if c := runBurst(t, visitHotInstanceLast, l, 300); c.restarts+c.reruns > 2 || c.rounds > 0.25 {
			t.Errorf("%s: %v; want at most 2 restarts and reruns, and 0.25 rounds", l.name, c)
		}
	}
}

// Transactions arrive faster than they can commit, for much longer than their timeout. The oldest waiter is then always
// about to expire.
func TestLastingOverloadKeepsCommitting(t *testing.T) {
	const n, timeout = 800, 250 * time.Millisecond
	for _, name := range []string{"counter", "match", "seats"} {
		for _, l := range []layout{twoWorkers, logRouting} {
			t.Run(name+"/"+l.name, func(t *testing.T) {
				r := newBurstRig(t, contendedBursts[name], l, n)
				var commits [4]uint64 // in each quarter of the time
				for i, request := range r.requests {
					before := r.stats().Committed
					r.round([]logrecord.Record{r.submittedNow(request, timeout)})
					commits[4*i/n] += r.stats().Committed - before
				}
				t.Log(commits)
				if 10*commits[3] < 7*commits[0] {
					t.Error("the rate has fallen by more than 30% since transactions began to expire")
				}
			})
		}
	}
}

func TestContentionBlamesLoadsOrHops(t *testing.T) {
	for cause, l := range map[string]layout{"loads from the database": coldCache, "hops between workers": twoWorkers} {
		r := newBurstRig(t, matchOrders, l, 200)
		r.round(r.requests)
		var got []engine.Condition
		for range 2 { // the first observation starts the waiters' clocks
			r.now = r.now.Add(10 * time.Second)
			for range 10 {
				r.round(nil)
			}
			got = r.engines[0].Conditions()
		}
		if len(got) == 0 || !strings.HasSuffix(got[0].Cause, "waits for "+cause) {
			t.Errorf("%s: %v", l.name, got)
		}
	}
}
