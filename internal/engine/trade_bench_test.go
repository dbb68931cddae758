package engine_test

import (
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/rocketcycle/rocketcycle/internal/engine"
	"github.com/rocketcycle/rocketcycle/internal/model"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/function"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/saga"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	benchPartitions = 4
	benchCharacters = 1000
	benchCallers    = 256
)

// benchPlatform is the router and the database of BenchmarkTrade. Every character exists, and no idempotency key does.
type benchPlatform struct{}

func (benchPlatform) Route(_, key string) (string, int32, error) {
	return traceProcess, record.PartitionFor([]byte(key), benchPartitions), nil
}

func (benchPlatform) IdempotencyCoordinator() string { return traceConcern }

func (benchPlatform) Load(_ string, keys []string) engine.Rows {
	rows := engine.Rows{Instances: map[string]*rkcyv1.Instance{}}
	for _, key := range keys {
		value, _ := proto.Marshal(&traceCharacter{Name: key, Number: 1 << 30}) // the message is valid
		rows.Instances[key] = &rkcyv1.Instance{Value: value, Version: 1}
	}
	return rows
}

func (benchPlatform) LoadKeys([]string, time.Duration) engine.KeyLookup { return engine.KeyLookup{} }

// benchTrades returns the first visits of n trades with idempotency keys. hot is the number of sides of each trade that
// follow a Zipf distribution.
func benchTrades(b testing.TB, functions function.Set, n, hot int, now time.Time) (trades []record.Record) {
	random := rand.New(rand.NewPCG(1, 2))
	zipf, sequences := rand.NewZipf(random, 1.5, 1, benchCharacters-1), map[int32]uint64{}
	for i := range n {
		from := random.Uint64N(benchCharacters)
		if hot > 0 {
			from = zipf.Uint64()
		}
		to := (from + 1 + random.Uint64N(benchCharacters-1)) % benchCharacters
		if hot > 1 {
			for to = from; to == from; {
				to = zipf.Uint64()
			}
		}
		in, _ := structpb.NewStruct(map[string]any{"from": strconv.FormatUint(from, 10), "to": strconv.FormatUint(to, 10), "gold": 1}) // the types are valid
		id := txn.ID{6: 0x70, 8: 0x80}                                                                                                 // a UUIDv7 that repeats in every run
		binary.BigEndian.PutUint32(id[2:], 1)
		binary.BigEndian.PutUint32(id[12:], uint32(i)) //nolint:gosec // the value is small
		t, err := protocol.NewTransaction(id, txn.Invoke[*traceReceipt](*functions.Find("Trade"), in).Step, now, now.Add(time.Minute))
		if err != nil {
			b.Fatal(err)
		}
		key := protocol.CoordinatorKey(id.String())
		topic, partition, _ := benchPlatform{}.Route(traceConcern, key)
		t.ReplyTo = &rkcyv1.ReplyTo{}
		t.Idempotency = &rkcyv1.Idempotency{Key: id.String(), Fingerprint: make([]byte, 32), Coordinator: &rkcyv1.Participant{Topic: topic, Partition: partition}}
		value, err := protocol.AppendVisit(nil, protocol.FirstVisit(t, "", benchPlatform{}))
		if err != nil {
			b.Fatal(err)
		}
		sequences[partition]++
		trades = append(trades, record.Record{Topic: topic, Partition: partition, Key: []byte(key), Value: value, Writer: traceEdge, Sequence: sequences[partition]})
	}
	return trades
}

// BenchmarkTrade measures the work of the engines for a trade, including the encoding of their journals. The engines
// take turns, so the batches per 1,000 trades show how much the callers wait for locks.
func BenchmarkTrade(b *testing.B) {
	for hot := range 2 {
		for workers := int32(1); workers <= 2; workers++ {
			b.Run(fmt.Sprintf("hot=%v/workers=%d", hot > 0, workers), func(b *testing.B) {
				b.ReportAllocs()
				total, batches := runTrades(b, b.N, workers, hot, b.ResetTimer)
				b.ReportMetric(float64(total.Hops)/float64(b.N), "hops/op")
				b.ReportMetric(float64(total.Restarts)/float64(b.N), "restarts/op")
				b.ReportMetric(1000*float64(batches)/float64(b.N), "batches/1000op")
			})
		}
	}
}

// The batches measure the time that the trades take. Their limit is what engines need if they are told the hints and
// their heat in advance.
func TestHotKeysOnTwoWorkers(t *testing.T) {
	for hot, most := range map[int][4]uint64{1: {6500, 430, 1370, 230}, 2: {9200, 1400, 4000, 2100}} {
		s, batches := runTrades(t, 6000, 2, hot, func() {})
		for i, got := range []uint64{s.Hops, s.Restarts, s.LockWaits, batches} {
			if got > most[i] {
				t.Errorf("%d hot sides: %d %s, want at most %d", hot, got, []string{"hops", "restarts", "lock waits", "batches"}[i], most[i])
			}
		}
	}
}

// runTrades runs n trades, and returns the engines' statistics and the number of batches. It calls ready after the setup.
func runTrades(b testing.TB, n int, workers int32, hot int, ready func()) (total engine.Stats, batches uint64) {
	commands, err := model.New(traceDefinition())
	if err != nil {
		b.Fatal(err)
	}
	functions, err := function.NewSet(traceFunctions()...)
	if err != nil {
		b.Fatal(err)
	}
	c := &engine.Concern{Model: commands, Topics: engine.Topics{Process: traceProcess, State: traceState, Storage: traceStorage}}
	engines, inputs := make([]*engine.Engine, workers), make([][]record.Record, workers)
	for i := range engines {
		engines[i] = engine.New(engine.Config{
			Sequencer: saga.Driver{}, Concerns: map[string]*engine.Concern{traceProcess: c}, Functions: functions, ResponseTopic: traceResponse, Router: benchPlatform{},
			CacheBytes: math.MaxInt64, UnflushedBytes: math.MaxInt64, IdempotencyBytes: math.MaxInt64, BatchRecords: math.MaxInt,
		})
	}
	for _, tp := range record.Partitions(traceProcess, benchPartitions) {
		engines[tp.Partition%workers].Adopt(engine.NewRestorer(tp, c).Bid(engine.Checkpoint{}))
	}
	var ends [benchPartitions]int64
	send := func(records []record.Record) {
		for _, r := range records {
			r.Offset = ends[r.Partition]
			ends[r.Partition]++
			inputs[r.Partition%workers] = r.SplitTo(inputs[r.Partition%workers])
		}
	}
	now := time.Now()
	clock, trades := func() time.Time { return now }, benchTrades(b, functions, n, hot, now)
	var journal []byte
	ready()
	for sent, ended := 0, 0; ended < n; batches++ {
		next := min(ended+benchCallers, n)
		send(trades[sent:next])
		sent = next
		i := batches % uint64(len(engines))
		e := engines[i]
		e.Step(engine.Input{Now: clock, Records: inputs[i]})
		for loads := e.Loads(); len(loads) > 0; loads = e.Loads() {
			for _, load := range loads {
				load.Run(benchPlatform{})
			}
			e.Step(engine.Input{Now: clock, Loads: loads})
		}
		batch, err := e.Ready(false)
		if err != nil {
			b.Fatal(err)
		}
		journal, inputs[i], ended = batch.Marshal(journal[:0]), inputs[i][:0], ended+len(batch.Replies)
		e.Committed()
		send(batch.Messages)
	}
	for _, e := range engines {
		total = total.Add(e.Status().Stats)
	}
	if total.Aborted > 0 {
		b.Fatalf("%d trades were aborted", total.Aborted)
	}
	return total, batches
}
