package engine_test

import (
	"fmt"
	"math"
	"strconv"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/examples/exchange/logic"
	pb "github.com/rocketcycle/rocketcycle/examples/exchange/proto/exchange/v1"
	"github.com/rocketcycle/rocketcycle/internal/engine"
	"github.com/rocketcycle/rocketcycle/internal/protocol/function"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/saga"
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
		keys[record.NoPartitionKey.Partition(key, benchPartitions)] = key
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
	withoutTurns     bool
}

var layouts = []layout{
	{name: "cold cache", workers: 1, cold: true},
	{name: "two workers", workers: 2},
	{name: "log routing", workers: 1, logRouting: true},
	{name: "two cold workers", workers: 2, cold: true},
}

// burstRig runs engines in rounds. A message or a load takes one round, which is one millisecond.
type burstRig struct {
	*benchApp
	t       *testing.T
	engines []*engine.Engine
	// rows is the database, by Concern and key. Only the preparation writes to it.
	rows map[[2]string]*rkcyv1.Instance
	ends map[record.TopicPartition]int64
	now  time.Time
}

func (r *burstRig) Load(concern string, keys []string) engine.Rows {
	rows := engine.Rows{Instances: map[string]*rkcyv1.Instance{}}
	for _, key := range keys {
		rows.Instances[key] = r.rows[[2]string{concern + ".storage", key}]
	}
	return rows
}

// start replaces the engines with ones whose caches are empty.
func (r *burstRig) start(l layout) {
	functions, err := function.NewSet(r.functions...)
	if err != nil {
		r.t.Fatal(err)
	}
	served := r.served(r.t)
	r.engines, r.ends = nil, map[record.TopicPartition]int64{}
	cfg := engine.Config{
		Sequencer: saga.Driver{}, Concerns: served, Functions: functions, ResponseTopic: traceResponse, Router: r,
		CacheBytes: math.MaxInt64, UnflushedBytes: math.MaxInt64, BatchRecords: math.MaxInt,
	}
	if l.withoutTurns {
		cfg = cfg.WithoutTurns()
	}
	for range l.workers {
		r.engines = append(r.engines, engine.New(cfg))
	}
	for topic, c := range served {
		for _, tp := range record.Partitions(topic, benchPartitions) {
			r.engines[tp.Partition%l.workers].Adopt(engine.NewRestorer(tp, c).Bid(engine.Checkpoint{}))
		}
	}
}

// run submits the requests, and returns the number of rounds until all have a response. It fails if any fails.
func (r *burstRig) run(requests []record.Record, logRouting bool, store func(record.Record)) (rounds int) {
	clock := func() time.Time { return r.now }
	loads, messages := make([][]*engine.Load, len(r.engines)), requests
	for ended := 0; ended < len(requests) || len(messages) > 0; rounds++ {
		r.now = r.now.Add(time.Millisecond)
		inputs := make([][]record.Record, len(r.engines))
		for _, m := range messages {
			tp, i := record.TopicPartition{Topic: m.Topic, Partition: m.Partition}, int(m.Partition)%len(r.engines)
			m.Offset = r.ends[tp]
			r.ends[tp]++
			inputs[i] = m.SplitTo(inputs[i])
		}
		messages = nil
		for i, e := range r.engines {
			e.Step(engine.Input{Now: clock, Records: inputs[i], Loads: loads[i], LogRouting: logRouting})
			e.Tick()
			loads[i] = e.Loads()
			for _, load := range loads[i] {
				load.Run(r)
			}
			batch, err := e.Ready(false)
			if err != nil {
				r.t.Fatal(err)
			}
			e.Committed()
			ended, messages = ended+len(batch.Replies), append(messages, batch.Messages...)
			for _, c := range batch.Changes {
				store(c)
			}
		}
		if aborted := r.stats().Aborted; aborted > 0 {
			r.t.Fatalf("%d transactions have failed after %d rounds, by code: %v", aborted, rounds, r.stats().Ended)
		}
	}
	return rounds
}

func (r *burstRig) stats() (total engine.Stats) {
	for _, e := range r.engines {
		total = total.Add(e.Status().Stats)
	}
	return total
}

func (r *burstRig) store(change record.Record) {
	c := &rkcyv1.Change{}
	if err := proto.Unmarshal(change.Value, c); err != nil {
		r.t.Fatal(err)
	}
	if c.GetAfter() != nil {
		r.rows[[2]string{change.Topic, c.GetKey()}] = c.GetAfter()
	}
}

// burstCost is the work for one commit.
type burstCost struct{ restarts, reruns, rounds float64 }

func (c burstCost) String() string {
	return fmt.Sprintf("%.2f restarts, %.2f reruns and %.2f rounds per commit", c.restarts, c.reruns, c.rounds)
}

// runBurst runs n concurrent transactions.
func runBurst(t *testing.T, f burstFunction, l layout, n int) burstCost {
	define := func(name string, f burstFunction) txn.Function {
		return txn.NewFunction(name, func(tx txn.Tx, in index) (index, error) { return in, f(tx, in.GetValue()) })
	}
	app, next := &benchApp{concerns: logic.Concerns(struct{ pb.WithdrawalHandler }{}), functions: []txn.Function{define("prepare", prepare), define("burst", f)}}, 0
	app.request = func() txn.Step {
		next++
		return txn.Invoke[index](app.functions[(next-1)/n], wrapperspb.Int64(int64((next-1)%n))).Step
	}
	r := &burstRig{benchApp: app, t: t, rows: map[[2]string]*rkcyv1.Instance{}, now: time.Now()}
	requests := app.firstVisits(t, 2*n, r.now.Add(time.Hour))
	r.start(l)
	for i := range n {
		r.run(requests[i:i+1], false, r.store)
	}
	if l.cold {
		r.start(l)
	}
	before := r.stats()
	rounds := r.run(requests[n:], l.logRouting, func(record.Record) {})
	for _, e := range r.engines {
		if w := e.Waiting(); w.Locks+w.Waiters > 0 {
			t.Errorf("%d locks and %d waiters are left", w.Locks, w.Waiters)
		}
	}
	perCommit := func(count uint64) float64 { return float64(count) / float64(n) }
	after := r.stats()
	return burstCost{perCommit(after.Restarts - before.Restarts), perCommit(after.Reruns - before.Reruns), float64(rounds) / float64(n)}
}

// burstSizes returns the numbers of concurrent transactions to test.
func burstSizes() []int {
	if testing.Short() {
		return []int{10, 100}
	}
	return []int{10, 100, 1000}
}

// A buyer of seats makes more dependent calls than the others, and each that misses the cache costs a rerun even without
// contention. Its limit in a cold cache is therefore higher, but still the same for any number of waiters.
func TestWorkPerCommitIsIndependentOfWaiters(t *testing.T) {
	for name, f := range map[string]burstFunction{
		"first entry": takeFirstEntry, "counter": incrementCounter, "match": matchOrders, "opposite orders": oppositeOrders,
		"seats": buySeats,
	} {
		for _, l := range layouts {
			t.Run(name+"/"+l.name, func(t *testing.T) {
				limit := 3.0
				if name == "seats" && l.cold {
					limit = 4
				}
				for _, n := range burstSizes() {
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
	for _, l := range layouts[1:3] {
		l.withoutTurns = true
		if c := runBurst(t, buySeats, l, 100); c.restarts < 6 {
			t.Errorf("%s: %v; the workload should collapse", l.name, c)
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
