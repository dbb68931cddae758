package engine_test

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	rpgedge "github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	rpglogic "github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/saga"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	benchPartitions = 4
	benchCharacters = 1000
	benchCallers    = 256
)

// benchApp is an application for a benchmark. It is also the router and the database, in which no idempotency key exists.
type benchApp struct {
	concerns  []rkcyimpl.Concern
	functions []txn.Function
	// row returns a stored instance, or nil.
	row func(concern, key string) proto.Message
	// created lists the Concerns whose tables are empty, apart from the rows that keys names.
	created []string
	keys    map[string][]string
	// request returns the next transaction.
	request func() txn.Step
	// unrecorded submits the requests as an edge submits reads: without an idempotency key.
	unrecorded bool
	// endUser, unless it is empty, is the caller of all requests.
	endUser string
	// unguarded submits the end user's requests without the write rule, as release 0.1.0 did.
	unguarded bool
	// watchdog may be nil.
	watchdog engine.Watchdog
	// callers is the number of transactions in flight; 0 means benchCallers.
	callers int
	// journalBytes counts the bytes that run has encoded.
	journalBytes int
}

func (*benchApp) Route(concern, key string) (string, int32, error) {
	return concern, logrecord.NoPartitionKey.Partition(key, benchPartitions), nil
}

func (a *benchApp) IdempotencyCoordinator() string { return a.concerns[0].Name }

func (a *benchApp) Load(concern string, keys []string) engine.Rows {
	rows := engine.Rows{Instances: map[string]*rkcyv1.Instance{}}
	for _, key := range keys {
		if m := a.row(concern, key); m != nil {
			value, _ := proto.Marshal(m) // the message is valid
			rows.Instances[key] = &rkcyv1.Instance{Value: value, Version: 1}
		}
	}
	return rows
}

func (*benchApp) LoadKeys([]string, time.Duration) engine.KeyLookup { return engine.KeyLookup{} }

// served returns the Concerns of the application and their indexes, by process topic.
func (a *benchApp) served(b testing.TB) map[string]*engine.Concern {
	all, served := slices.Clone(a.concerns), map[string]*engine.Concern{}
	for _, d := range a.concerns {
		for _, x := range d.Indexes {
			all = append(all, datamodel.IndexConcern(x, d))
		}
	}
	for _, d := range all {
		m, err := datamodel.New(d)
		if err != nil {
			b.Fatal(err)
		}
		served[d.Name] = &engine.Concern{
			Model: m, Topics: engine.Topics{Process: d.Name, State: d.Name + ".state", Storage: d.Name + ".storage"},
		}
	}
	return served
}

// scanKeys gives an engine filters of the existing keys, so that it can create instances without a load.
func (a *benchApp) scanKeys(e *engine.Engine) {
	tableVersions := map[string]string{}
	for _, name := range a.created {
		tableVersions[name] = "unchanged"
	}
	e.Step(engine.Input{Now: time.Now, TableVersions: tableVersions})
	for s := e.NextKeyScan(); s != nil; s = e.NextKeyScan() {
		_ = s.AddKeys(a.keys[s.Concern]) // the cache has no limit
		e.Step(engine.Input{Now: time.Now, KeyScans: []*engine.KeyScan{s}})
	}
}

// firstVisits returns the first visits of n transactions.
func (a *benchApp) firstVisits(b testing.TB, n int, now time.Time) (visits []logrecord.Record) {
	sequences := map[int32]uint64{}
	for i := range n {
		id := txn.ID{6: 0x70, 8: 0x80} // a UUIDv7 that repeats in every run
		binary.BigEndian.PutUint32(id[2:], 1)
		binary.BigEndian.PutUint32(id[12:], uint32(i))
		t, err := txnstate.NewTransaction(id, a.request(), now, now.Add(time.Minute))
		if err != nil {
			b.Fatal(err)
		}
		if a.endUser != "" {
			txnstate.SetCaller(t, txn.Caller{ID: "jwt:" + a.endUser, Name: a.endUser, EndUser: true})
			if !a.unguarded {
				txnstate.Guard(t)
			}
		}
		key := txnstate.CoordinatorKey(id.String())
		topic, partition, _ := a.Route(a.IdempotencyCoordinator(), key)
		t.ReplyTo = &rkcyv1.ReplyTo{AsksAgain: a.unrecorded}
		if !a.unrecorded {
			t.Idempotency = &rkcyv1.Idempotency{
				Key: id.String(), Fingerprint: make([]byte, 32), Coordinator: &rkcyv1.Participant{Topic: topic, Partition: partition},
			}
		}
		visit := txnstate.FirstVisit(t, "", a)
		if a.unrecorded {
			var concern string
			concern, key = txnstate.Instance(visit)
			topic, partition, _ = a.Route(concern, key)
		}
		value, err := proto.Marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: visit}})
		if err != nil {
			b.Fatal(err)
		}
		sequences[partition]++
		visits = append(visits, logrecord.Record{
			Topic: topic, Partition: partition, Key: []byte(key), Value: value, Writer: traceEdge,
			Sequence: sequences[partition],
		})
	}
	return visits
}

// traders returns a source of pairs of characters. hot is the number of sides that follow a Zipf distribution.
func traders(hot int) func() (from, to uint64) {
	random := rand.New(rand.NewPCG(1, 2))
	zipf := rand.NewZipf(random, 1.5, 1, benchCharacters-1)
	return func() (from, to uint64) {
		from = random.Uint64N(benchCharacters)
		if hot > 0 {
			from = zipf.Uint64()
		}
		to = (from + 1 + random.Uint64N(benchCharacters-1)) % benchCharacters
		if hot > 1 {
			for to = from; to == from; {
				to = zipf.Uint64()
			}
		}
		return from, to
	}
}

// rpgTrades returns the rpg example, with its own trade.
func rpgTrades(hot int) *benchApp {
	next := traders(hot)
	return &benchApp{
		concerns: []rkcyimpl.Concern{rpgv1.NewCharacter(rpglogic.Character{})}, functions: rpgedge.Functions(),
		row: func(_, key string) proto.Message {
			return &rpgv1.Character{
				Id: key, PlayerId: "p" + key, Fullname: "Trader " + key, Active: true,
				Currency: &rpgv1.Currency{Gold: 1 << 40, Faction_0: 1 << 40},
			}
		},
		request: func() txn.Step {
			from, to := next()
			return rpgv1.RpgServiceTrade(&rpgv1.TradeRequest{
				Lhs: &rpgv1.TradeSide{CharacterId: fmt.Sprintf("c%06d", from), Currency: &rpgv1.Currency{Gold: 5}},
				Rhs: &rpgv1.TradeSide{CharacterId: fmt.Sprintf("c%06d", to), Currency: &rpgv1.Currency{Faction_0: 3}},
			}).Step
		},
	}
}

// payments returns the application of the protocol traces, whose trade is one debit and one credit.
func payments(hot int) *benchApp {
	next := traders(hot)
	return &benchApp{
		concerns: []rkcyimpl.Concern{traceDefinition()}, functions: traceFunctions(),
		row: func(_, key string) proto.Message { return &traceCharacter{Name: key, Number: 1 << 30} },
		request: func() txn.Step {
			from, to := next()
			// The types are valid.
			in, _ := structpb.NewStruct(map[string]any{
				"from": strconv.FormatUint(from, 10), "to": strconv.FormatUint(to, 10), "gold": 1,
			})
			return txn.Invoke[*traceReceipt](txn.Function{Name: "Trade"}, in).Step
		},
	}
}

// BenchmarkTrade measures the work of the engines for a keyed trade of the rpg example,
// including the encoding of their journals. The engines
// take turns, so the batches per 1,000 trades show how much the callers wait for locks.
func BenchmarkTrade(b *testing.B) {
	for hot := range 2 {
		for workers := int32(1); workers <= 2; workers++ {
			b.Run(fmt.Sprintf("hot=%v/workers=%d", hot > 0, workers), func(b *testing.B) {
				b.ReportAllocs()
				total, batches := rpgTrades(hot).run(b, 3*benchCharacters, b.N, workers, b.ResetTimer)
				b.ReportMetric(float64(total.Hops)/float64(3*benchCharacters+b.N), "hops/op")
				b.ReportMetric(float64(total.Restarts)/float64(3*benchCharacters+b.N), "restarts/op")
				b.ReportMetric(1000*float64(batches)/float64(b.N), "batches/1000op")
			})
		}
	}
}

// ownedTrades is like rpgTrades for an end user, and characters that belong to the given owner.
func ownedTrades(user, owner string) *benchApp {
	app := rpgTrades(0)
	app.endUser = user
	unowned := app.row
	app.row = func(concern, key string) proto.Message {
		c := unowned(concern, key).(*rpgv1.Character)
		c.Owner = owner
		return c
	}
	return app
}

// BenchmarkWriteRule measures what the write rule adds to an end user's trade.
func BenchmarkWriteRule(b *testing.B) {
	for _, guarded := range []bool{false, true} {
		b.Run(fmt.Sprint("guarded=", guarded), func(b *testing.B) {
			b.ReportAllocs()
			app := ownedTrades("ann", "ann")
			app.unguarded = !guarded
			app.run(b, 3*benchCharacters, b.N, 1, b.ResetTimer)
		})
	}
}

// Release 0.1.0 has stored transactions without the write rule, and they must finish as they would have.
func TestTransactionFromBeforeTheWriteRuleIsNotChecked(t *testing.T) {
	app := ownedTrades("ann", "bob")
	app.unguarded = true
	if total, _ := app.run(t, 0, 10, 2, func() {}); total.Committed != 10 {
		t.Errorf("%d of 10 trades have committed", total.Committed)
	}
}

// The batches measure the time that the trades take. Their limit is what engines need if they are told the hints and
// their heat in advance.
func TestHotKeysOnTwoWorkers(t *testing.T) {
	for hot, most := range map[int][4]uint64{1: {6500, 430, 1370, 230}, 2: {9200, 1400, 4000, 2100}} {
		s, batches := payments(hot).run(t, 0, 6000, 2, func() {})
		for i, got := range []uint64{s.Hops, s.Restarts, s.LockWaits, batches} {
			if got > most[i] {
				t.Errorf("%d hot sides: %d %s, want at most %d",
					hot, got, []string{"hops", "restarts", "lock waits", "batches"}[i], most[i])
			}
		}
	}
}

// run runs n transactions after a number of others that warm the cache, and returns the engines' statistics and the
// number of batches. It calls ready before the first of the n.
func (a *benchApp) run(b testing.TB, warmup, n int, workers int32, ready func()) (total engine.Stats, batches uint64) {
	functions, err := txnfunc.NewSet(a.functions...)
	if err != nil {
		b.Fatal(err)
	}
	served := a.served(b)
	engines, inputs := make([]*engine.Engine, workers), make([][]logrecord.Record, workers)
	for i := range engines {
		engines[i] = engine.New(engine.Config{
			Sequencer: saga.Driver{}, Concerns: served, Functions: functions, ResponseTopic: traceResponse, Router: a, History: true,
			CacheBytes: math.MaxInt64, UnflushedBytes: math.MaxInt64, IdempotencyBytes: math.MaxInt64, BatchRecords: math.MaxInt,
			Watchdog: a.watchdog,
		})
	}
	ends := map[string]*[benchPartitions]int64{}
	for topic, c := range served {
		ends[topic] = new([benchPartitions]int64)
		for _, tp := range logrecord.Partitions(topic, benchPartitions) {
			engines[tp.Partition%workers].Adopt(engine.NewRestorer(tp, c).EpochClaim(engine.Checkpoint{}))
		}
	}
	for _, e := range engines {
		a.scanKeys(e)
	}
	send := func(records []logrecord.Record) {
		for _, r := range records {
			end := &ends[r.Topic][r.Partition]
			r.Offset = *end
			*end++
			inputs[r.Partition%workers] = r.SplitTo(inputs[r.Partition%workers])
		}
	}
	now := time.Now()
	clock, visits := func() time.Time { return now }, a.firstVisits(b, warmup+n, now)
	var journal []byte
	for sent, ended, limit := 0, 0, warmup; ended < warmup+n; batches++ {
		if ended == limit {
			limit, batches = warmup+n, 0
			ready()
		}
		next := min(ended+cmp.Or(a.callers, benchCallers), limit)
		send(visits[sent:next])
		sent = next
		i := batches % uint64(len(engines))
		e := engines[i]
		e.Step(engine.Input{Now: clock, Records: inputs[i]})
		for loads := e.Loads(); len(loads) > 0; loads = e.Loads() {
			for _, load := range loads {
				load.Run(a)
			}
			e.Step(engine.Input{Now: clock, Loads: loads})
		}
		batch, err := e.Ready(false)
		if err != nil {
			b.Fatal(err)
		}
		journal, inputs[i], ended = batch.Marshal(journal[:0]), inputs[i][:0], ended+len(batch.Replies)
		a.journalBytes += len(journal)
		e.Committed()
		send(batch.Messages)
		e.Reuse(batch.Release())
	}
	for _, e := range engines {
		total = total.Add(e.Status().Stats)
	}
	if total.Aborted > 0 {
		b.Fatalf("%d transactions were aborted", total.Aborted)
	}
	return total, batches
}

func (*benchApp) LoadCalls(txnstate.CallQuery) ([]txnstate.StoredCall, error) { return nil, nil }
