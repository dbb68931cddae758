package writer_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/fstest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/dev/devpostgres"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/kafka/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestMain(m *testing.M) { os.Exit(devpostgres.Main(m)) }

// rig is a storage topic and a record of the changes sent to it.
type rig struct {
	*testing.T
	cfg          kafka.Config
	topic, group string
	partitions   int32
	kind         storagetest.Kind
	producer     *kafka.Producer
	admin        *kafka.Admin

	// If numbered is true, rig.random assigns sequence numbers, and sends some changes twice, late
	// or early.
	numbered bool

	sent [][]*rkcyv1.Change              // by partition, in order
	ends map[record.TopicPartition]int64 // offset after the last change
	want map[string]*rkcyv1.Change       // last change of each key
}

func newRig(t *testing.T, partitions int32) *rig {
	t.Helper()
	name := kafkatest.Name("storage")
	r := &rig{
		T: t, cfg: kafkatest.Config(t), topic: name, group: name, partitions: partitions, kind: storagetest.NewKind(),
		sent: make([][]*rkcyv1.Change, partitions), ends: map[record.TopicPartition]int64{}, want: map[string]*rkcyv1.Change{},
	}
	var err error
	if r.admin, err = kafka.NewAdmin(r.cfg); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.admin.Close)
	if _, err := r.admin.EnsureTopics(t.Context(), []kafka.TopicSpec{{Name: name, Partitions: int(partitions), Replication: 1}}); err != nil {
		t.Fatal(err)
	}
	if r.producer, err = kafka.NewProducer(r.cfg); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.producer.Close)
	return r
}

func (r *rig) tp(partition int32) record.TopicPartition {
	return record.TopicPartition{Topic: r.topic, Partition: partition}
}

// put appends changes.
func (r *rig) put(changes ...*rkcyv1.Change) {
	r.Helper()
	var records []record.Record
	failed := map[int32]int{}
	for _, c := range changes {
		p := record.PartitionFor([]byte(c.GetKey()), r.partitions)
		r.sent[p] = append(r.sent[p], c)
		r.want[c.GetKey()] = c
		if r.numbered {
			records = append(records, r.astray(p, failed)...)
			continue
		}
		records = append(records, r.record(p, c))
	}
	for p, n := range failed {
		records = append(records, r.numbers(p, r.since(p, n)...)...)
	}
	if r.numbered {
		records = record.AggregateChanges(records)
	}
	r.write(records...)
}

// record returns a change as a record.
func (r *rig) record(partition int32, c *rkcyv1.Change) record.Record {
	r.Helper()
	value, err := proto.Marshal(c)
	if err != nil {
		r.Fatal(err)
	}
	return record.Record{Topic: r.topic, Partition: partition, Key: []byte(c.GetKey()), Value: value}
}

// numbers returns the records of a partition that have the given sequence numbers.
func (r *rig) numbers(partition int32, numbers ...int) (records []record.Record) {
	r.Helper()
	for _, n := range numbers {
		record := r.record(partition, r.sent[partition][n-1])
		record.Sequence = uint64(n) //nolint:gosec // the value is never negative
		records = append(records, record)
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
func (r *rig) astray(partition int32, failed map[int32]int) []record.Record {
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
func (r *rig) write(records ...record.Record) {
	r.Helper()
	last, err := r.producer.Deliver(r.Context(), records).Wait(r.Context())
	if err != nil {
		r.Fatal(err)
	}
	for tp, offset := range last {
		r.ends[tp] = offset + 1
	}
}

// random appends n random changes, spread over 50 keys.
func (r *rig) random(n int) {
	r.Helper()
	rng := rand.New(rand.NewPCG(uint64(n), 1)) // repeatable
	for n > 0 {
		var changes []*rkcyv1.Change
		for range min(n, 1+rng.IntN(200)) {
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
func (r *rig) start(target storage.Target, change func(*writer.Config)) (w *writer.Writer, stop func()) {
	r.Helper()
	cfg := writer.Config{
		Stream: r.cfg, Group: r.group, Concern: storagetest.First, Generation: 1, Topic: r.topic, Target: target, Logger: r.cfg.Logger,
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

func (r *rig) await(what string, ok func() bool) {
	r.Helper()
	ctx, cancel := context.WithTimeout(r.Context(), 60*time.Second)
	defer cancel()
	for !ok() {
		select {
		case <-ctx.Done():
			r.Fatalf("timed out waiting for %s", what)
		case <-time.After(5 * time.Millisecond):
		}
	}
}

// awaitOffsets waits until the group offsets reach the ends of the given partitions, or of all
// partitions if none is given.
func (r *rig) awaitOffsets(partitions ...int32) {
	r.Helper()
	if len(partitions) == 0 {
		for p := range r.partitions {
			partitions = append(partitions, p)
		}
	}
	var got map[record.TopicPartition]int64
	var tps []record.TopicPartition
	for _, p := range partitions {
		if r.ends[r.tp(p)] > 0 {
			tps = append(tps, r.tp(p))
		}
	}
	defer func() {
		if r.Failed() {
			r.Logf("group offsets %v, want %v", got, r.ends)
		}
	}()
	r.await("group offsets", func() bool {
		var err error
		if got, err = r.admin.GroupOffsets(r.Context(), r.group, tps); err != nil {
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
	memory, ok := target.(*storagetest.Memory)
	if !ok {
		return
	}
	// Every change must have been applied once, in order.
	byPartition := make([][]*rkcyv1.Change, r.partitions)
	for _, c := range memory.Applied() {
		p := record.PartitionFor([]byte(c.GetKey()), r.partitions)
		byPartition[p] = append(byPartition[p], c)
	}
	for p, sent := range r.sent {
		if len(byPartition[p]) != len(sent) {
			r.Errorf("partition %d: %d changes applied, %d sent", p, len(byPartition[p]), len(sent))
		}
		for i := range min(len(sent), len(byPartition[p])) {
			if !proto.Equal(sent[i], byPartition[p][i]) {
				r.Errorf("partition %d: change %d is %v, want %v", p, i, byPartition[p][i], sent[i])
				break
			}
		}
	}
}

func memory(r *rig) *storagetest.Memory {
	return storagetest.NewMemory(storagetest.Mappings(r.kind)...)
}

func database(r *rig, dsn string) *pg.Target {
	r.Helper()
	mappings := storagetest.Mappings(r.kind)
	app := fstest.MapFS{"00001_tables.sql": {Data: []byte("-- +goose Up\n" + pg.Schema(mappings[0]) + pg.Schema(mappings[1]))}}
	if _, err := pg.Migrate(r.Context(), dsn, app, nil); err != nil {
		r.Fatal(err)
	}
	target, err := pg.Open(pg.Config{DSN: dsn, Mappings: mappings, LoadTimeout: time.Minute, ConnectTimeout: 30 * time.Second})
	if err != nil {
		r.Fatal(err)
	}
	r.Cleanup(target.Close)
	return target
}

// Several writers start and stop while changes arrive.
func TestWriterRestartsApplyEachChangeOnce(t *testing.T) {
	for name, open := range map[string]func(r *rig) storagetest.Target{
		"memory":   func(r *rig) storagetest.Target { return memory(r) },
		"postgres": func(r *rig) storagetest.Target { return database(r, devpostgres.Test(r).NewDatabase(r)) },
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, 4)
			r.numbered = true
			target := open(r)
			small := func(c *writer.Config) { c.BatchMax = 37 }
			stop := func() {}
			for range 5 {
				r.random(300)
				_, stopNext := r.start(target, small)
				r.random(200)
				stop() // two writers overlap for a while
				stop = stopNext
			}
			r.random(300)
			r.awaitOffsets()
			r.check(target)
		})
	}
}

// The database commits, but the writer gets an error, as if the connection had been lost.
func TestUnacknowledgedCommitIsAppliedOnce(t *testing.T) {
	r := newRig(t, 3)
	target := memory(r)
	var lost atomic.Int64
	target.After = func([]storage.Batch) error {
		if lost.Add(1)%2 == 1 {
			return errors.New("connection lost")
		}
		return nil
	}
	r.random(2000)
	w, _ := r.start(target, func(c *writer.Config) { c.BatchMax = 100 })
	r.awaitOffsets()
	r.check(target)
	if lost.Load() < 20 {
		t.Errorf("%d commits only", lost.Load())
	}
	r.await("the status", func() bool { return w.Status().Failing == "" })
}

// A writer is killed between the database commit and the offset commit. The next writer starts at
// the applied offset and commits it to the group.
func TestKilledBeforeOffsetCommit(t *testing.T) {
	r := newRig(t, 1)
	target := memory(r)
	r.random(100)
	// Apply the batch that the killed writer wrote.
	err := target.Apply(t.Context(), []storage.Batch{{
		Partition: storage.Partition{Concern: storagetest.First, Generation: 1}, Next: r.ends[r.tp(0)], Changes: r.sent[0],
	}})
	if err != nil {
		t.Fatal(err)
	}
	r.start(target, nil)
	r.awaitOffsets()
	r.check(target)
	r.random(100)
	r.awaitOffsets()
	r.check(target)
}

// While the database is unavailable, the writer keeps only one batch in memory, however long the
// backlog is. Afterwards it applies each change once.
func TestOutageKeepsOneBatchInMemory(t *testing.T) {
	r := newRig(t, 3)
	target := memory(r)
	const most = 60
	var away atomic.Bool
	var attempts, largest atomic.Int64
	target.Before = func(batches []storage.Batch) error {
		n := 0
		for _, b := range batches {
			n += len(b.Changes)
		}
		largest.Store(max(largest.Load(), int64(n)))
		if away.Load() {
			attempts.Add(1)
			return fmt.Errorf("dial tcp: connection %d refused", attempts.Load())
		}
		return nil
	}
	var log lockedBuffer
	w, _ := r.start(target, func(c *writer.Config) {
		c.BatchMax, c.RetryMax, c.Logger = most, 5*time.Millisecond, slog.New(slog.NewTextHandler(&log, nil))
	})
	r.random(500)
	r.awaitOffsets()
	away.Store(true)
	r.random(5000)
	r.await("attempts", func() bool { return attempts.Load() > 30 })
	if got := w.Status().Failing; !strings.Contains(got, "refused") {
		t.Errorf("status is %q", got)
	}
	if n := strings.Count(log.String(), "is unavailable"); n != 1 {
		t.Errorf("logged %d times:\n%s", n, log.String())
	}
	away.Store(false)
	r.awaitOffsets()
	r.check(target)
	if largest.Load() > most {
		t.Errorf("%d changes in one batch, want %d at most", largest.Load(), most)
	}
	r.await("the status", func() bool { return w.Status().Failing == "" })
	if got := w.Status().Changes; got != 5500 {
		t.Errorf("%d changes applied", got)
	}
}

// A batch is also limited by its size in bytes.
func TestLargeChanges(t *testing.T) {
	r := newRig(t, 2)
	target := memory(r)
	var largest atomic.Int64
	target.Before = func(batches []storage.Batch) error {
		n := 0
		for _, b := range batches {
			for _, c := range b.Changes {
				n += len(c.GetAfter().GetValue())
			}
		}
		largest.Store(max(largest.Load(), int64(n)))
		return nil
	}
	for i := range 40 {
		r.put(storagetest.Put(r.kind.Thing(fmt.Sprint(i), map[string]any{"raw": make([]byte, 500_000)}), 1))
	}
	r.start(target, func(c *writer.Config) { c.BatchBytes = 1 << 20 })
	r.awaitOffsets()
	r.check(target)
	if most := int64(1<<20 + 16*501_000); largest.Load() > most {
		t.Errorf("%d bytes in one batch, want %d at most", largest.Load(), most)
	}
}

// If a writer that has left the group applies a batch first, the current writer reloads the applied
// offset.
func TestStaleOffsetIsReloaded(t *testing.T) {
	r := newRig(t, 2)
	target := memory(r)
	var other sync.Once
	target.Before = func(batches []storage.Batch) (err error) {
		other.Do(func() {
			b := batches[0]
			half := len(b.Changes) / 2
			b.Changes, b.Next = b.Changes[:half], b.From+int64(half)
			before := target.Before
			target.Before = nil
			err = target.Apply(context.Background(), []storage.Batch{b})
			target.Before = before
		})
		return err
	}
	var changes []*rkcyv1.Change
	for i := range 200 {
		changes = append(changes, storagetest.Put(r.kind.Thing(fmt.Sprintf("key-%d", i%20), nil), uint64(i+1)))
	}
	r.put(changes...)
	r.start(target, nil)
	r.awaitOffsets()
	r.check(target)
}

// A permanent error blocks only its own partition, which resumes when the error is gone.
func TestPermanentErrorBlocksOnePartition(t *testing.T) {
	for name, refusal := range map[string]func(storage.Batch) error{
		"known change": func(b storage.Batch) error {
			return &storage.ChangeError{Partition: b.Partition, Key: "bad", From: b.From, Next: b.Next, Err: errors.New("too odd")}
		},
		"unknown change": func(storage.Batch) error { return fmt.Errorf("%w: too odd", storage.ErrPermanent) },
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, 4)
			target := memory(r)
			var odd atomic.Bool
			odd.Store(true)
			target.Before = func(batches []storage.Batch) error {
				for _, b := range batches {
					for _, c := range b.Changes {
						if odd.Load() && c.GetKey() == "bad" {
							return refusal(b)
						}
					}
				}
				return nil
			}
			bad := record.PartitionFor([]byte("bad"), r.partitions)
			r.random(500)
			r.put(storagetest.Put(r.kind.Thing("bad", nil), 1))
			var log lockedBuffer
			w, _ := r.start(target, func(c *writer.Config) {
				c.BatchMax, c.Logger = 50, slog.New(slog.NewTextHandler(&log, nil))
			})
			r.random(2000)
			var others []int32
			for p := range r.partitions {
				if p != bad {
					others = append(others, p)
				}
			}
			r.awaitOffsets(others...)
			r.await("the status", func() bool { return strings.Contains(w.Status().Failing, "too odd") })
			for _, c := range target.Applied() {
				if c.GetKey() == "bad" {
					t.Error("the change was applied")
				}
			}
			if !strings.Contains(log.String(), fmt.Sprintf("level=ERROR msg=\"a storage partition is blocked; retrying\" concern=%s topic=%s partition=%d", storagetest.First, r.topic, bad)) {
				t.Errorf("log:\n%s", log.String())
			}
			odd.Store(false)
			r.awaitOffsets()
			r.check(target)
			r.await("the status", func() bool { return w.Status().Failing == "" })
		})
	}
}

// The changes before a corrupt record are written, and those after it are not. Other partitions
// continue, and the record's position is logged once.
func TestCorruptRecordStopsPartition(t *testing.T) {
	for name, value := range map[string][]byte{"garbage": {0xff, 0xff, 0xff}, "empty": {}} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, 2)
			target := memory(r)
			r.random(300)
			last, err := r.producer.Deliver(t.Context(), []record.Record{{Topic: r.topic, Partition: 1, Value: value}}).Wait(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			end := r.ends[r.tp(1)]
			var log lockedBuffer
			w, _ := r.start(target, func(c *writer.Config) { c.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
			r.random(300)
			r.awaitOffsets(0)
			where := fmt.Sprintf("%s[1]@%d", r.topic, last[r.tp(1)])
			r.await("the status", func() bool { return strings.Contains(w.Status().Failing, where) })
			r.random(300)
			r.awaitOffsets(0)
			got, err := r.admin.GroupOffsets(t.Context(), r.group, []record.TopicPartition{r.tp(1)})
			if err != nil || got[r.tp(1)] != end {
				t.Errorf("group offset %v, %v; want %d", got, err, end)
			}
			if n := strings.Count(log.String(), where); n != 1 {
				t.Errorf("logged %d times:\n%s", n, log.String())
			}
		})
	}
}

// After the database is replaced by an empty one, the group offsets go back to 0.
func TestEmptyDatabase(t *testing.T) {
	r := newRig(t, 1)
	first := memory(r)
	r.random(300)
	_, stop := r.start(first, nil)
	r.awaitOffsets()
	stop()
	empty := memory(r)
	empty.Before = func([]storage.Batch) error { return errors.New("the disk is full") }
	_, stop = r.start(empty, nil)
	r.await("the offset of an empty database", func() bool {
		got, err := r.admin.GroupOffsets(t.Context(), r.group, []record.TopicPartition{r.tp(0)})
		if err != nil {
			t.Fatal(err)
		}
		return got[r.tp(0)] == 0
	})
	stop()
	empty.Before = nil
	r.start(empty, nil)
	r.awaitOffsets()
	r.check(empty)
}

// The log starts after the applied offset, so changes are missing. Continuing would hide that.
func TestMissingChangesBlockPartition(t *testing.T) {
	r := newRig(t, 2)
	target := memory(r)
	r.random(300)
	if err := r.admin.DeleteRecordsBefore(t.Context(), map[record.TopicPartition]int64{r.tp(0): 10}); err != nil {
		t.Fatal(err)
	}
	w, stop := r.start(target, nil)
	r.awaitOffsets(1)
	r.await("the status", func() bool { return strings.Contains(w.Status().Failing, "changes are missing") })
	stop()
	// The log ends before the applied offset, so the target must have been written from a different
	// log.
	r.Log("above the end")
	target = memory(r)
	err := target.Apply(t.Context(), []storage.Batch{{
		Partition: storage.Partition{Concern: storagetest.First, Generation: 1, Partition: 0}, Next: 1_000_000,
	}})
	if err != nil {
		t.Fatal(err)
	}
	w, _ = r.start(target, nil)
	r.await("the status", func() bool { return strings.Contains(w.Status().Failing, "changes are missing") })
}

// A real database is repeatedly killed and frozen.
func TestPostgresFaults(t *testing.T) {
	server := devpostgres.Own(t)
	r := newRig(t, 4)
	target := database(r, server.NewDatabase(t))
	for range 2 {
		r.start(target, func(c *writer.Config) { c.BatchMax, c.ApplyTimeout = 50, time.Second })
	}
	for range 3 {
		r.random(400)
		if err := server.Kill(); err != nil {
			t.Fatal(err)
		}
		r.random(400)
		if err := server.Restart(t.Context()); err != nil {
			t.Fatal(err)
		}
		r.random(400)
		if err := server.Pause(); err != nil {
			t.Fatal(err)
		}
		r.random(400)
		if err := server.Resume(); err != nil {
			t.Fatal(err)
		}
	}
	r.awaitOffsets()
	r.check(target)
	var ask []storage.Partition
	for p := range r.partitions {
		ask = append(ask, storage.Partition{Concern: storagetest.First, Generation: 1, Partition: p})
	}
	marks, err := target.AppliedOffsets(t.Context(), ask)
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range ask {
		if marks[p].Next != r.ends[r.tp(p.Partition)] {
			t.Errorf("applied offset of %v is %d, want %d", p, marks[p], r.ends[r.tp(p.Partition)])
		}
	}
}

// A writer stops even if the database does not respond.
func TestStopWhileTargetHangs(t *testing.T) {
	r := newRig(t, 1)
	inside := make(chan struct{}, 100)
	target := &hanging{Memory: memory(r), inside: inside}
	r.random(10)
	_, stop := r.start(target, func(c *writer.Config) { c.StopTimeout, c.ApplyTimeout = 50*time.Millisecond, time.Hour })
	<-inside
	stop()
}

type hanging struct {
	*storagetest.Memory
	inside chan struct{}
}

func (h *hanging) Apply(ctx context.Context, _ []storage.Batch) error {
	h.inside <- struct{}{}
	<-ctx.Done()
	return ctx.Err()
}

func TestWriterConfig(t *testing.T) {
	if _, err := writer.New(writer.Config{BatchMax: -1}); err == nil {
		t.Error("no error")
	}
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
