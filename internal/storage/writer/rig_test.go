package writer_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/fstest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/memstore"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestMain(m *testing.M) { os.Exit(devpostgres.Main(m)) }

// rig is a platform with one Concern. It plays a worker that owns all partitions, and keeps a record
// of the changes that it has sent.
type rig struct {
	*testing.T
	cfg        kafka.Config
	published  *rkcyv1.PlatformConfig
	topicIDs   map[string]string // as published
	targetName string
	topic      string
	cutTopic   logrecord.TopicPartition
	partitions int32
	kind       storagetest.Kind
	producer   *kafka.Producer
	admin      *kafka.Admin

	// If unreliable is true, some changes are sent twice, late or early.
	unreliable bool
	// cutNumber is the worker's current cut number.
	cutNumber uint64

	sent [][]*rkcyv1.Change                 // by partition, in order
	ends map[logrecord.TopicPartition]int64 // offset after the last record
	want map[string]*rkcyv1.Change          // last change of each key
}

// newRig creates the topics, and reports the takeover of all partitions.
func newRig(t *testing.T, partitions int32) *rig {
	t.Helper()
	published := &rkcyv1.PlatformConfig{
		Name: kafkatest.Name(t, "storage"), Environment: "test", LogId: "own",
		Concerns: []*rkcyv1.ConcernConfig{{Name: storagetest.First, Generation: 1, Partitions: partitions}},
	}
	names := topology.NewNames(published)
	r := &rig{
		T: t, cfg: kafkatest.Config(t), published: published, targetName: "main", topic: names.StorageTopic(storagetest.First),
		cutTopic: logrecord.TopicPartition{Topic: names.CutTopic()}, partitions: partitions, kind: storagetest.NewKind(),
		sent: make([][]*rkcyv1.Change, partitions), ends: map[logrecord.TopicPartition]int64{}, want: map[string]*rkcyv1.Change{},
	}
	var err error
	r.admin, err = kafka.NewAdmin(r.cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.admin.Close)
	if _, err := r.admin.EnsureTopics(t.Context(), []kafka.TopicSpec{
		{Name: r.topic, Partitions: int(partitions), Replication: 1}, {Name: r.cutTopic.Topic, Partitions: 1, Replication: 1},
	}); err != nil {
		t.Fatal(err)
	}
	r.producer, err = kafka.NewProducer(r.cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.producer.Close)
	r.report()
	r.cutNumber = 1
	return r
}

func (r *rig) tp(partition int32) logrecord.TopicPartition {
	return logrecord.TopicPartition{Topic: r.topic, Partition: partition}
}

func (r *rig) group() string { return topology.NewNames(r.published).TargetGroup(r.targetName) }

func (r *rig) log() storageapi.Log { return topology.LogOf(r.published) }

func (r *rig) config() *rkcyv1.PlatformConfig { return r.published }

// stored returns the name of a partition in a target.
func stored(partition int32) storageapi.Partition {
	return storageapi.Partition{Concern: storagetest.First, Generation: 1, Partition: partition}
}

func (r *rig) marshal(m proto.Message) []byte {
	r.Helper()
	value, err := proto.Marshal(m)
	if err != nil {
		r.Fatal(err)
	}
	return value
}

// progress returns the worker's report on all partitions.
func (r *rig) progress() *rkcyv1.CutReport {
	report := &rkcyv1.CutReport{CutNumber: r.cutNumber, TimeMs: 1_700_000_000_000}
	for p := range r.partitions {
		report.Partitions = append(report.Partitions, &rkcyv1.PartitionReport{
			Concern: storagetest.First, Generation: 1, Partition: p, Count: r.partitions, Epoch: 1, Writer: 1,
			Changes: uint64(len(r.sent[p])),
			Barrier: r.ends[r.cutTopic],
		})
	}
	return report
}

func (r *rig) writeReport(report *rkcyv1.CutReport) {
	r.Helper()
	r.write(logrecord.Record{Topic: r.cutTopic.Topic, Value: r.marshal(report)})
}

// report reports the committed changes, and leaves the current cut number open.
func (r *rig) report() {
	r.Helper()
	r.writeReport(r.progress())
}

// closeCut completes the current cut number. That takes two reports, because a cut number never
// exceeds the offset of its report.
func (r *rig) closeCut() {
	r.Helper()
	r.report()
	r.cutNumber = uint64(r.ends[r.cutTopic])
	r.report()
}

// commit adds a change to the current cut number without sending it, and returns its partition.
func (r *rig) commit(c *rkcyv1.Change) int32 {
	p := logrecord.PartitionFor([]byte(c.GetKey()), r.partitions)
	c.CutNumber = r.cutNumber
	r.sent[p], r.want[c.GetKey()] = append(r.sent[p], c), c
	return p
}

// send commits and appends changes.
func (r *rig) send(changes ...*rkcyv1.Change) {
	r.Helper()
	var records []logrecord.Record
	failed := map[int32]int{}
	for _, c := range changes {
		if p := r.commit(c); r.unreliable {
			records = append(records, r.astray(p, failed)...)
		} else {
			records = append(records, r.numbers(p, len(r.sent[p]))...)
		}
	}
	for p, n := range failed {
		records = append(records, r.numbers(p, r.since(p, n)...)...)
	}
	if r.unreliable {
		records = logrecord.AggregateChanges(records)
	}
	r.write(records...)
}

// put sends changes, and completes their cut number.
func (r *rig) put(changes ...*rkcyv1.Change) {
	r.Helper()
	r.send(changes...)
	r.closeCut()
}

// thing returns a change that writes an empty instance.
func (r *rig) thing(key string, version uint64) *rkcyv1.Change {
	return storagetest.Put(r.kind.Thing(key, nil), version)
}

// numbers returns the records of a partition that have the given sequence numbers.
func (r *rig) numbers(partition int32, numbers ...int) (records []logrecord.Record) {
	r.Helper()
	for _, n := range numbers {
		c := r.sent[partition][n-1]
		records = append(records, logrecord.Record{
			Topic: r.topic, Partition: partition, Key: []byte(c.GetKey()), Value: r.marshal(c),
			Sequence: uint64(n),
		})
	}
	return records
}

// since returns the sequence numbers from the given one through the partition's last one.
func (r *rig) since(partition int32, number int) (numbers []int) {
	for n := max(number, 1); n <= len(r.sent[partition]); n++ {
		numbers = append(numbers, n)
	}
	return numbers
}

// astray returns the records that carry a partition's last change, simulating unreliable delivery.
// It sometimes adds duplicates of earlier changes. It sometimes drops the change, records its
// sequence number in the map, and resends it after a later change has arrived.
func (r *rig) astray(partition int32, failed map[int32]int) []logrecord.Record {
	r.Helper()
	last := len(r.sent[partition])
	if n := failed[partition]; n != 0 {
		delete(failed, partition)
		return r.numbers(partition, append([]int{last}, r.since(partition, n-rand.N(3))...)...)
	}
	switch rand.N(20) {
	case 0:
		return r.numbers(partition, r.since(partition, last-rand.N(20))...)
	case 1:
		return r.numbers(partition, last, 1+rand.N(last))
	case 2:
		failed[partition] = last
		return nil
	}
	return r.numbers(partition, last)
}

// write appends records.
func (r *rig) write(records ...logrecord.Record) {
	r.Helper()
	last, err := r.producer.Deliver(r.Context(), records).Wait(r.Context())
	if err != nil {
		r.Fatal(err)
	}
	for tp, offset := range last {
		r.ends[tp] = offset + 1
	}
}

// maxCutChanges is the size of the largest cut number that rig.random writes.
const maxCutChanges = 200

// random appends n random changes, spread over 50 keys and several cut numbers.
func (r *rig) random(n int) {
	r.Helper()
	rng := rand.New(rand.NewPCG(uint64(n), 1)) // repeatable
	for n > 0 {
		var changes []*rkcyv1.Change
		for range min(n, 1+rng.IntN(maxCutChanges)) {
			key := fmt.Sprintf("key-%d", rng.IntN(50))
			version := r.want[key].GetAfter().GetVersion() + 1
			if version > 1 && rng.IntN(4) == 0 {
				changes = append(changes, storagetest.Delete(key))
			} else {
				changes = append(changes, storagetest.Put(r.kind.Thing(key, map[string]any{"big": rng.Int64()}), version))
			}
			r.want[key] = changes[len(changes)-1]
		}
		n -= len(changes)
		r.put(changes...)
	}
}

// start runs a writer until the test ends or stop is called.
func (r *rig) start(target storageapi.Target, change func(*writer.Config)) (w *writer.Writer, stop func()) {
	r.Helper()
	cfg := writer.Config{
		Stream: r.cfg, Published: r.config, Target: target, TargetName: r.targetName, Logger: r.cfg.Logger,
		RetryMax: 100 * time.Millisecond,
	}
	if change != nil {
		change(&cfg)
	}
	w, err := writer.New(cfg)
	if err != nil {
		r.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- w.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			r.Errorf("the writer ended with %v", err)
		}
	})
	r.Cleanup(stop)
	return w, stop
}

// awaitStopped waits until a writer reports that it cannot follow the log for the given reason.
func (r *rig) awaitStopped(w *writer.Writer, reason string) {
	r.Helper()
	defer func() {
		if r.Failed() {
			r.Logf("status: %+v", w.Status(storagetest.First))
		}
	}()
	testkit.Until(r, "the status "+reason, func() bool { return strings.Contains(w.Status(storagetest.First).Stopped, reason) })
}

func (r *rig) awaitHealthy(w *writer.Writer) {
	r.Helper()
	testkit.Until(r, "a status without failures", func() bool { return w.Status(storagetest.First).Failing == "" })
}

func (r *rig) position(target storageapi.Target) storageapi.Position {
	r.Helper()
	at, err := target.Position(r.Context())
	if err != nil {
		r.Fatal(err)
	}
	return at
}

// awaitCut waits until a target has all complete cut numbers.
func (r *rig) awaitCut(target storageapi.Target) {
	r.Helper()
	testkit.Until(r, "the cut number", func() bool { return r.position(target).CutNumber == r.cutNumber })
}

// awaitOffsets waits until the group offsets reach the ends of the storage and cut topics.
func (r *rig) awaitOffsets() {
	r.Helper()
	var got map[logrecord.TopicPartition]int64
	var tps []logrecord.TopicPartition
	for tp := range r.ends {
		tps = append(tps, tp)
	}
	defer func() {
		if r.Failed() {
			r.Logf("group offsets %v, want %v", got, r.ends)
		}
	}()
	testkit.Until(r, "group offsets", func() bool {
		var err error
		if got, err = r.admin.GroupOffsets(r.Context(), r.group(), tps); err != nil {
			r.Fatal(err)
		}
		for _, tp := range tps {
			if got[tp] > r.ends[tp] {
				r.Fatalf("group offset %d of %v is above %d", got[tp], tp, r.ends[tp])
			}
			if got[tp] != r.ends[tp] {
				return false
			}
		}
		return true
	})
}

// check compares the target with what was sent.
func (r *rig) check(target storagetest.Target) {
	r.Helper()
	var keys []string
	for k := range r.want {
		keys = append(keys, k)
	}
	got, err := target.Load(r.Context(), storagetest.First, keys)
	if err != nil {
		r.Fatal(err)
	}
	there := 0
	for key, c := range r.want {
		if c.GetAfter().GetVersion() == 0 {
			if got[key] != nil {
				r.Errorf("%s exists, but was deleted", key)
			}
			continue
		}
		there++
		a, b := r.kind.New(), r.kind.New()
		if err := errors.Join(proto.Unmarshal(got[key].GetValue(), a), proto.Unmarshal(c.GetAfter().GetValue(), b)); err != nil {
			r.Fatal(err)
		}
		if got[key].GetVersion() != c.GetAfter().GetVersion() || !proto.Equal(a, b) {
			r.Errorf("%s is %v, want %v", key, got[key], c.GetAfter())
		}
	}
	if len(got) != there || there == 0 {
		r.Errorf("%d instances, want %d", len(got), there)
	}
	memory, ok := target.(*memstore.Memory)
	if !ok {
		return
	}
	// An update omits overwritten changes, but none may be applied twice or out of order.
	left := slices.Clone(r.sent)
	for _, c := range memory.Applied() {
		p := logrecord.PartitionFor([]byte(c.GetKey()), r.partitions)
		c = proto.CloneOf(c)
		c.Origin = rkcyv1.Origin_ORIGIN_UNSPECIFIED // it accounts for the overwritten changes
		i := slices.IndexFunc(left[p], func(sent *rkcyv1.Change) bool { return proto.Equal(sent, c) })
		if i < 0 {
			r.Fatalf("partition %d: %v was applied twice or out of order", p, c)
		}
		left[p] = left[p][i+1:]
	}
}

func memory(r *rig) *memstore.Memory {
	return memstore.NewMemory(storagetest.Mappings(r.kind)...)
}

func database(r *rig, dsn string) *pg.Target {
	r.Helper()
	mappings := storagetest.Mappings(r.kind)
	app := fstest.MapFS{"00001_tables.sql": {Data: []byte("-- +goose Up\n" + pg.Schema(mappings[0]) + pg.Schema(mappings[1]))}}
	if _, err := pgmigrate.Up(r.Context(), dsn, app, nil); err != nil {
		r.Fatal(err)
	}
	target, err := pg.Open(pg.Config{DSN: dsn, Mappings: mappings, LoadTimeout: time.Minute})
	if err != nil {
		r.Fatal(err)
	}
	r.Cleanup(target.Close)
	return target
}

// memoryAt returns a target without rows at the given position.
func memoryAt(r *rig, at storageapi.Position) *memstore.Memory {
	r.Helper()
	target := memory(r)
	if err := target.Apply(r.Context(), storageapi.Update{To: at}); err != nil {
		r.Fatal(err)
	}
	return target
}

type lockedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *lockedBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *lockedBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}
