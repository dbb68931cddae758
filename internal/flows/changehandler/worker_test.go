package changehandler_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/flows/changehandler"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// feed is a storage topic with one partition, and a record of the changes that handlers received
// from it.
type feed struct {
	*testing.T
	log      kafka.Config
	topic    string
	admin    *kafka.Admin
	producer *kafka.Producer
	packs    bool

	mu   sync.Mutex
	got  []string
	fail map[string]string // errors by key
}

func newFeed(t *testing.T) *feed {
	t.Parallel()
	f := &feed{T: t, log: kafkatest.Config(t), topic: kafkatest.Name(t, "changes"), fail: map[string]string{}}
	var err error
	f.admin, err = kafka.NewAdmin(f.log)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(f.admin.Close)
	f.producer, err = kafka.NewProducer(f.log)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(f.producer.Close)
	specs := []kafka.TopicSpec{
		{Name: f.topic, Partitions: 1, Replication: 1}, {Name: f.names().PlatformTopic(), Partitions: 1, Replication: 1},
	}
	if _, err := f.admin.EnsureTopics(t.Context(), specs); err != nil {
		t.Fatal(err)
	}
	return f
}

// write appends changes, each given as "key sequence".
func (f *feed) write(changes ...string) {
	f.Helper()
	var batch []logrecord.Record
	for _, text := range changes {
		r := logrecord.Record{Topic: f.topic}
		var key string
		if _, err := fmt.Sscan(text, &key, &r.Sequence); err != nil {
			f.Fatal(err)
		}
		id := txn.NewID()
		r.Key = []byte(key)
		r.Value, _ = proto.Marshal(&rkcyv1.Change{Key: key, After: &rkcyv1.Instance{Value: []byte(text), Version: 1}, TxnId: id[:]})
		if strings.HasSuffix(text, "copied") {
			r.Headers = []logrecord.Header{{Key: logrecord.Again}}
		}
		batch = append(batch, r)
	}
	if f.packs {
		batch = logrecord.AggregateChanges(batch)
	}
	if _, err := f.producer.Deliver(f.Context(), batch).Wait(f.Context()); err != nil {
		f.Fatal(err)
	}
}

func (f *feed) names() topology.Names { return topology.Names{Platform: f.topic, Environment: "test"} }

func (f *feed) config(group string) changehandler.Config {
	return changehandler.Config{
		Log: f.log, Group: f.topic + "." + group, Topic: f.topic, Primary: f.topic + ".main", All: true, Since: time.Now(),
		Guard: &registry.OffsetGuard{
			Log: f.log, Names: f.names(), State: func() *registry.State { return nil },
			Reader: &rkcyv1.PauseScope{Target: group}, Group: f.topic + "." + group,
		},
		Skip: func(id string) bool {
			f.mu.Lock()
			defer f.mu.Unlock()
			return id == f.fail["skip"]
		},
		SessionTimeout: 6 * time.Second, Logger: slog.New(slog.NewTextHandler(f.Output(), nil)),
		Do: func(_ context.Context, c *rkcyv1.Change) error {
			f.mu.Lock()
			defer f.mu.Unlock()
			if why := f.fail[c.GetKey()]; why != "" {
				return errors.New(why)
			}
			f.got = append(f.got, string(c.GetAfter().GetValue()))
			return nil
		},
	}
}

func (f *feed) run(cfg changehandler.Config) (w *changehandler.Worker, stop func()) {
	w = changehandler.New(cfg)
	ctx, cancel := context.WithCancel(f.Context())
	done := make(chan error, 1)
	go func() { done <- w.Run(ctx) }()
	return w, func() {
		cancel()
		if err := <-done; err != nil {
			f.Error(err)
		}
	}
}

// await waits for a condition, and reports the changes that were handled if it never holds.
func (f *feed) await(what string, ok func() bool) {
	f.Helper()
	testkit.Eventually(f, what, func() error {
		if ok() {
			return nil
		}
		f.mu.Lock()
		defer f.mu.Unlock()
		return fmt.Errorf("got %q", f.got)
	})
}

// gets waits until exactly these changes have been handled since the last call, in order for each
// key.
func (f *feed) gets(want ...string) {
	f.Helper()
	f.await(fmt.Sprintf("%q", want), func() bool {
		f.mu.Lock()
		defer f.mu.Unlock()
		return len(f.got) >= len(want)
	})
	f.mu.Lock()
	defer f.mu.Unlock()
	byKey := func(a, b string) int { return strings.Compare(a[:1], b[:1]) }
	slices.SortStableFunc(f.got, byKey)
	slices.SortStableFunc(want, byKey)
	if !slices.Equal(f.got, want) {
		f.Errorf("got %q, not %q", f.got, want)
	}
	f.got = nil
}

func (f *feed) set(key, fault string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.fail[key] = fault
}

func (f *feed) position(group string) (int64, changehandler.Metadata) {
	f.Helper()
	tp := logrecord.TopicPartition{Topic: f.topic}
	at, err := f.admin.GroupPositions(f.Context(), f.topic+"."+group, []logrecord.TopicPartition{tp})
	if err != nil {
		f.Fatal(err)
	}
	metadata, _ := changehandler.ParseMetadata(at[tp].Metadata)
	return at[tp].Offset, metadata
}

// A failing instance blocks only its own changes. After a restart, handled changes are not
// delivered again.
func TestFailingInstanceBlocksOnlyItself(t *testing.T) {
	f := newFeed(t)
	cfg := f.config("mails")
	f.set("b", "no such address")
	w, stop := f.run(cfg)
	f.write("a 1", "b 2", "a 3", "b 4", "c 5")
	f.gets("a 1", "a 3", "c 5")
	f.await("it is noted", func() bool {
		_, metadata := f.position("mails")
		return metadata.Next == 5 && metadata.Failing == 1 && strings.HasPrefix(metadata.Failure(),
			`instance "b" fails, change `) && strings.HasSuffix(metadata.Failure(), `: no such address`)
	})
	if offset, _ := f.position("mails"); offset != 1 {
		t.Errorf("the position is %d, and the change at 1 is needed", offset)
	}
	f.await("the status reports the error", func() bool {
		n, fault, _ := w.Status()
		return n == 3 && strings.Contains(fault, "no such address")
	})
	stop()
	// After a processor takeover, the log contains duplicates.
	f.write("b 4", "c 5", "c 6", "a 8", "a 7", "a 8")
	_, stop = f.run(cfg)
	f.gets("c 6", "a 7", "a 8")
	f.set("b", "")
	f.gets("b 2", "b 4")
	f.await("all changes are handled", func() bool {
		offset, metadata := f.position("mails")
		return offset == 11 && metadata.Failure() == ""
	})
	stop()
}

// A new handler starts with the changes after its publication or, if All is set, with all changes.
// To recognize duplicates, it must determine the sequence number at its starting point.
func TestNewHandlerFindsItsStart(t *testing.T) {
	f := newFeed(t)
	f.write("a 1", "a 2", "a 1", "a 2", "a 3 copied")
	time.Sleep(2 * time.Millisecond) // timestamps have millisecond resolution
	later := f.config("later")
	later.All, later.Since = false, time.Now()
	time.Sleep(2 * time.Millisecond)
	f.write("a 2", "b 4")
	_, stop := f.run(later) // the primary has not applied any changes yet
	f.gets("b 4")
	stop()
	_, stop = f.run(f.config("all"))
	f.gets("a 1", "a 2", "b 4")
	stop()
	// Repeat the test after the primary has applied all changes.
	f.written(logrecord.AppliedOffset{Next: 7, Number: 4})
	since := later.Since
	later = f.config("later.2")
	later.All, later.Since = false, since
	if err := changehandler.RenewOffsets(t.Context(), later); err != nil {
		t.Fatal(err)
	}
	if offset, metadata := f.position("later.2"); offset != 5 || metadata.Sequence != 3 {
		t.Errorf("a handler that has not run yet starts at %d after change %d", offset, metadata.Sequence)
	}
	_, stop = f.run(later)
	f.gets("b 4")
	stop()
}

// The Pending record of a scheduled call has the id of a transaction, like the change of an instance.
func TestScheduledCallIsNoChange(t *testing.T) {
	f, id := newFeed(t), txn.NewID()
	value, _ := proto.Marshal(&rkcyv1.Change{TxnId: id[:], Pending: &rkcyv1.Pending{TxnId: id[:]}})
	if _, err := f.producer.Deliver(t.Context(), []logrecord.Record{
		{Topic: f.topic, Key: []byte{0}, Value: value, Sequence: 1},
	}).Wait(t.Context()); err != nil {
		t.Fatal(err)
	}
	f.write("a 2")
	_, stop := f.run(f.config("mails"))
	defer stop()
	f.gets("a 2")
}

// A panic counts as an error, and an undecodable record blocks its instance.
func TestPanicsAndInvalidRecordsAreFailures(t *testing.T) {
	f := newFeed(t)
	cfg := f.config("mails")
	do, calls := cfg.Do, 0
	cfg.Do = func(ctx context.Context, c *rkcyv1.Change) error {
		if c.GetKey() == "a" {
			calls++
			if calls < 3 {
				panic("oh")
			}
		}
		return do(ctx, c)
	}
	if _, err := f.producer.Deliver(t.Context(), []logrecord.Record{
		{Topic: f.topic, Key: []byte("d"), Value: []byte("x"), Sequence: 1},
	}).Wait(t.Context()); err != nil {
		t.Fatal(err)
	}
	f.write("a 2", "d 3", "c 4")
	w, stop := f.run(cfg)
	defer stop()
	f.gets("a 2", "c 4")
	f.await("the status reports the failure", func() bool {
		_, fault, _ := w.Status()
		return strings.Contains(fault, `"d" fails, change at-0: not a change`)
	})
	f.set("skip", "at-0")
	f.gets("d 3")
}

func TestMetadataFitsBrokerLimit(t *testing.T) {
	t.Parallel()
	n := changehandler.Metadata{
		Sequence: 1 << 60, Next: 1 << 60, Pending: make([]byte, 2000), Failing: 400, Key: strings.Repeat("\x01", 512),
		Error: strings.Repeat("<", 5000), ID: txn.NewID().String(),
	}
	if text := n.String(); len(text) > 4096 {
		t.Errorf("%d bytes", len(text))
	}
	if _, err := changehandler.ParseMetadata("7"); err == nil {
		t.Error("a storage worker's metadata was parsed as a change handler's")
	}
}

// written commits the primary target's position.
func (f *feed) written(at logrecord.AppliedOffset) {
	f.Helper()
	group, err := kafka.NewGroup(f.log, kafka.GroupConfig{Group: f.topic + ".main", Topics: []string{f.topic}}, kafkatest.NopListener{})
	if err != nil {
		f.Fatal(err)
	}
	f.await("the database is noted", func() bool {
		_, _ = group.Poll(f.Context(), 1, 10*time.Millisecond)
		return group.Commit(map[logrecord.TopicPartition]kafka.Position{{Topic: f.topic}: kafka.AppliedPosition(at, 1)}) == nil
	})
	if err := group.Close(); err != nil {
		f.Fatal(err)
	}
}

// Of several changes that share an offset, only the pending ones are delivered again.
func TestAggregatedRecordRedeliversOnlyPendingChanges(t *testing.T) {
	f := newFeed(t)
	f.packs = true
	f.write("a 1", "b 2", "c 3", "a 4", "b 5", "c 6")
	f.set("b", "no such address")
	_, stop := f.run(f.config("mails"))
	f.gets("a 1", "a 4", "c 3", "c 6")
	stop()
	f.set("b", "")
	time.Sleep(2 * time.Millisecond) // timestamps have millisecond resolution
	later := f.config("later")
	later.All = false
	f.write("a 7", "b 8", "c 9")
	_, stop = f.run(f.config("mails"))
	f.gets("b 2", "b 5", "a 7", "b 8", "c 9")
	stop()
	// A new handler receives every change in its first aggregated record, even though the database
	// has applied only part of that record.
	f.written(logrecord.AppliedOffset{Next: 2, Number: 8})
	_, stop = f.run(later)
	f.gets("a 7", "b 8", "c 9")
	stop()
}

func TestStatusReportsGapUntilItCloses(t *testing.T) {
	f := newFeed(t)
	f.write("a 1", "a 3")
	w, stop := f.run(f.config("gap"))
	defer stop()
	await := func(want string) {
		t.Helper()
		for end := time.Now().Add(2 * time.Minute); ; time.Sleep(10 * time.Millisecond) {
			_, failing, _ := w.Status()
			if failing == want {
				return
			}
			if time.Now().After(end) {
				t.Fatalf("failing is %q, want %q", failing, want)
			}
		}
	}
	await(f.topic + "[0] lacks change number 2, although later changes have arrived")
	f.write("a 2", "a 3")
	await("")
}
