package engine_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/saga"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The topics of a trace.
const (
	traceProcess    = "process"
	traceJournal    = "journal"
	traceState      = "state"
	traceStorage    = "storage"
	traceResponse   = "response"
	traceDeadLetter = "dead-letter"
)

// traceEdge is the writer id of the only edge; see package writerid.
const traceEdge = 1<<40 | 1

// traceCluster is the environment of the engines in a trace: the log, the database and the workers.
// It calls the engines in the order that package processor does, one command at a time.
type traceCluster struct {
	t         *testing.T
	concern   *engine.Concern
	functions txnfunc.Set
	// reads is the set of the transactions that are a single read, and so respond with a character.
	reads map[txn.ID]bool
	// now advances with each submission, so that an earlier transaction is older.
	now time.Time
	// routes maps each instance key and coordinator key to its partition.
	routes map[string]int32
	// rows is the database. No storage worker runs, so it keeps its initial contents.
	rows map[string]*rkcyv1.Instance
	log  map[logrecord.TopicPartition][]logrecord.Record
	// requests maps each partition to the edge's last sequence number.
	requests map[int32]uint64
	// workers is indexed by writer id minus 1, and includes the workers that have crashed.
	workers []*traceWorker

	// out is the output of the current command.
	out strings.Builder
	// sequenceNumbers is set if the output includes sequence numbers.
	sequenceNumbers bool
	// calls is set if the output includes the executions of commands and functions.
	calls bool
	// ticking is set while an engine checks its timers, until the first of them has fired.
	ticking bool
	// stateNames maps the key of each state record to its readable name, because a tombstone
	// carries only the opaque key.
	stateNames map[string]string
}

// traceWorker is one worker of a trace.
type traceWorker struct {
	name   string
	writer uint64
	// engine is nil after a crash.
	engine *engine.Engine
	// next maps each partition that the worker owns to the offset of its next process record.
	next map[int32]int64
	// journal lists the worker's commits.
	journal [][]byte
}

func (w *traceWorker) partitions() []int32 { return slices.Sorted(maps.Keys(w.next)) }

func (w *traceWorker) journalEnd() engine.JournalPosition {
	return engine.JournalPosition{Writer: w.writer, Journal: logrecord.TopicPartition{Topic: traceJournal}, From: int64(len(w.journal))}
}

func newTraceCluster(t *testing.T) *traceCluster {
	c := &traceCluster{
		t: t, now: time.UnixMilli(1_000_000), routes: map[string]int32{}, rows: map[string]*rkcyv1.Instance{},
		log: map[logrecord.TopicPartition][]logrecord.Record{}, requests: map[int32]uint64{}, stateNames: map[string]string{},
		reads: map[txn.ID]bool{},
	}
	commands, err := datamodel.New(traceDefinition())
	c.check(err)
	c.functions, err = txnfunc.NewSet(traceFunctions()...)
	c.check(err)
	c.concern = &engine.Concern{Model: commands, Topics: engine.Topics{
		Process: traceProcess, State: traceState, Storage: traceStorage, DeadLetter: traceDeadLetter,
	}}
	return c
}

// Route implements txnstate.Router.
func (c *traceCluster) Route(_, key string) (topic string, partition int32, err error) {
	if tagged, ok := strings.CutPrefix(key, txnstate.CoordinatorKey("{")); ok { // the name of a character is its partition key
		key = strings.TrimSuffix(tagged, "}")
	}
	partition, ok := c.routes[key]
	if !ok {
		return "", 0, fmt.Errorf("key %q has no partition; list it in the cluster command", key)
	}
	return traceProcess, partition, nil
}

// IdempotencyCoordinator implements txnstate.Router.
func (*traceCluster) IdempotencyCoordinator() string { return traceConcern }

// Load implements engine.Database.
func (c *traceCluster) Load(_ string, keys []string) engine.Rows {
	c.printf("  load %s from the database", strings.Join(keys, ", "))
	rows := engine.Rows{Instances: map[string]*rkcyv1.Instance{}}
	for _, key := range keys {
		rows.Instances[key] = proto.CloneOf(c.rows[key])
	}
	return rows
}

// LoadKeys implements engine.Database.
func (c *traceCluster) LoadKeys(keys []string, _ time.Duration) engine.KeyLookup {
	c.printf("  look up key %s in the database", strings.Join(keys, ", "))
	return engine.KeyLookup{}
}

// worker returns a running worker, and starts it if the name is new.
func (c *traceCluster) worker(name string) *traceWorker {
	if i := slices.IndexFunc(c.workers, func(w *traceWorker) bool { return w.name == name }); i >= 0 {
		if c.workers[i].engine == nil {
			c.t.Fatalf("worker %s has crashed; use a new name", name)
		}
		return c.workers[i]
	}
	w := &traceWorker{name: name, writer: uint64(len(c.workers) + 1), next: map[int32]int64{}, engine: engine.New(engine.Config{
		Sequencer: saga.Driver{}, Concerns: map[string]*engine.Concern{traceProcess: c.concern},
		ResponseTopic: traceResponse, Router: c, CacheBytes: 1 << 20, Functions: c.functions, Observer: c,
	})}
	c.workers = append(c.workers, w)
	return w
}

// append appends a record to the log, and returns it with its offset.
func (c *traceCluster) append(r logrecord.Record) logrecord.Record {
	tp := logrecord.TopicPartition{Topic: r.Topic, Partition: r.Partition}
	r.Offset = int64(len(c.log[tp]))
	c.log[tp] = append(c.log[tp], r)
	return r
}

// send appends records to the log, and returns the last offset that it wrote in each partition.
func (c *traceCluster) send(lists ...[]logrecord.Record) map[logrecord.TopicPartition]int64 {
	last := map[logrecord.TopicPartition]int64{}
	for _, r := range slices.Concat(lists...) {
		last[logrecord.TopicPartition{Topic: r.Topic, Partition: r.Partition}] = c.append(r).Offset
	}
	return last
}

// read returns the records of a partition from an offset on.
func (c *traceCluster) read(topic string, partition int32, from int64) []logrecord.Record {
	return c.log[logrecord.TopicPartition{Topic: topic, Partition: partition}][from:]
}

// consume passes all unread records to the engine. It calls Step once per record, so that loads and
// counters can be attributed to the record that caused them.
func (c *traceCluster) consume(w *traceWorker) {
	for _, partition := range w.partitions() {
		for _, r := range c.read(traceProcess, partition, w.next[partition]) {
			inner := r.Split()
			for _, one := range inner {
				c.printf("consume p%d@%d: %s", partition, r.Offset, c.describeMessage(one))
			}
			before := w.engine.Status().Stats
			c.feed(w, inner)
			c.printDecisions(before, w.engine.Status().Stats)
			w.next[partition] = r.Offset + 1
		}
	}
	c.feed(w, nil) // advances the clock even if there was no record
	c.ticking = true
	w.engine.Tick()
	c.ticking = false
}

// feed passes records to the engine, and then the results of the loads that it requests.
func (c *traceCluster) feed(w *traceWorker, records []logrecord.Record) {
	now := func() time.Time { return c.now }
	w.engine.Step(engine.Input{Now: now, Records: records})
	for loads := w.engine.Loads(); len(loads) > 0; loads = w.engine.Loads() {
		for _, load := range loads {
			load.Run(c)
		}
		w.engine.Step(engine.Input{Now: now, Loads: loads})
	}
}

// commit appends a batch to the worker's journal, and prints the record as a next owner would read it.
func (c *traceCluster) commit(w *traceWorker, b *engine.Batch) {
	if !b.IsEmpty() {
		b.Offset = w.journalEnd().From
		w.journal = append(w.journal, b.Marshal(nil))
		tail := c.tail(w, b.Offset)
		c.printf("commit:")
		c.printRecords(tail.State, tail.Changes, tail.Messages, tail.Responses)
	}
	w.engine.Committed()
}

// deliver sends the effects of a committed batch, and then writes its checkpoints, if any.
func (c *traceCluster) deliver(w *traceWorker, b *engine.Batch) {
	checkpoints := w.engine.Delivered(b, c.send(b.Messages, b.Responses, b.Changes, b.StateRecords), w.journalEnd())
	for _, partition := range w.partitions() {
		tp := logrecord.TopicPartition{Topic: traceProcess, Partition: partition}
		if checkpoint, ok := checkpoints[tp]; ok {
			r := c.append(checkpoint.Record(logrecord.TopicPartition{Topic: traceState, Partition: partition}))
			w.engine.CheckpointWritten(tp, checkpoint, r.Offset)
			c.printf("  checkpoint p%d: %s", partition, c.describeCheckpoint(checkpoint))
		}
	}
}

// tail reads a worker's journal from an offset to its end.
func (c *traceCluster) tail(w *traceWorker, from int64) *engine.Tail {
	tail := engine.NewTail(from)
	for _, commit := range w.journal[from:] {
		c.check(tail.Add(commit))
	}
	return tail
}

// adopt makes w the owner of a partition, in the steps that engine.Restorer documents. It returns
// the checkpoint that begins the new epoch.
func (c *traceCluster) adopt(w *traceWorker, partition int32) engine.Checkpoint {
	tp := logrecord.TopicPartition{Topic: traceProcess, Partition: partition}
	restorer := engine.NewRestorer(tp, c.concern)
	readState := func() {
		for _, r := range c.read(traceState, partition, restorer.StateOffset()) {
			c.check(restorer.AddState(r))
		}
	}
	readState()
	checkpoint := restorer.Checkpoint()
	if checkpoint.Writer != 0 {
		c.printf("read checkpoint: %s", c.describeCheckpoint(checkpoint))
		checkpoint = c.replay(tp, checkpoint)
		readState()
	}

	restorer.SetApplied(0)
	for _, r := range c.read(traceStorage, partition, 0) {
		c.printf("read the storage topic: %s", c.describeChange(r))
		c.check(restorer.AddChange(r))
	}
	c.check(restorer.CheckChanges(checkpoint.Changes))
	restorer.SetBacklog(int64(len(c.log[tp])))

	claim := restorer.EpochClaim(checkpoint.Successor(w.journalEnd()))
	claim.Offset = c.append(claim.First.Record(claim.State)).Offset
	c.check(claim.Decide(func(from, end int64, _ func(logrecord.Record) error) error {
		return fmt.Errorf("the claim does not follow the last state record: offsets %d to %d are in between", from, end)
	}))
	w.engine.Adopt(claim)
	w.next[partition] = claim.First.Next
	return claim.First
}

// replay resends the effects of the commits after a checkpoint, and returns the position after them.
func (c *traceCluster) replay(tp logrecord.TopicPartition, checkpoint engine.Checkpoint) engine.Checkpoint {
	previous := c.workers[checkpoint.Writer-1]
	if previous.engine != nil {
		c.t.Fatalf("%s still owns p%d; crash it first, since traces do not model seals", previous.name, tp.Partition)
	}
	tail := c.tail(previous, checkpoint.From)
	c.printf("replay the journal of %s, commits=%d", previous.name, previous.journalEnd().From-checkpoint.From)
	c.printRecords(tail.State, tail.Changes, tail.Messages, tail.Responses)
	last := c.send(tail.State, tail.Changes, tail.Messages, tail.Responses)
	return checkpoint.Follow(tp, logrecord.TopicPartition{Topic: traceStorage, Partition: tp.Partition}, tail, last)
}

func (c *traceCluster) marshal(m proto.Message) []byte {
	raw, err := proto.Marshal(m)
	c.check(err)
	return raw
}

func (c *traceCluster) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (*traceCluster) LoadCalls(txnstate.CallQuery) ([]txnstate.StoredCall, error) { return nil, nil }
