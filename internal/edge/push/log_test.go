package push_test

import (
	"context"
	"maps"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var changes, reports = logrecord.TopicPartition{Topic: "a.storage"}, logrecord.TopicPartition{Topic: "cut"}

var configs = logrecord.TopicPartition{Topic: "config"}

// fakeLog is an in-memory log.
type fakeLog struct {
	// processor has the instances whose changes the log gets.
	processor processor

	mu      sync.Mutex
	records map[logrecord.TopicPartition][]logrecord.Record
	first   logreader.Offsets
	// storage is the current partition for changes.
	storage logrecord.TopicPartition
	// afterRead, if set, runs once at the end of the next call to Read.
	afterRead   func()
	more        chan struct{} // closed and replaced on every append
	moved       chan struct{} // closed when the layout changes
	layout      *logreader.Layout
	layouts     map[*logreader.Layout]chan struct{} // the value of moved for each layout
	unavailable error
	follows     int
	// endless is the number of upcoming reads that will block until they are canceled.
	endless int
	// acknowledged is the position of the processor, which does not tell it while it is dead.
	acknowledged uint64
	dead         bool
}

func newLog() *fakeLog {
	return &fakeLog{
		records: map[logrecord.TopicPartition][]logrecord.Record{}, first: logreader.Offsets{}, storage: changes,
		more: make(chan struct{}), moved: make(chan struct{}), layouts: map[*logreader.Layout]chan struct{}{},
	}
}

func (l *fakeLog) append(p logrecord.TopicPartition, key, value []byte) { l.number(p, key, value, 0) }

func (l *fakeLog) number(p logrecord.TopicPartition, key, value []byte, number uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.records[p] = append(l.records[p], logrecord.Record{
		Topic: p.Topic, Partition: p.Partition, Sequence: number, Offset: int64(len(l.records[p])), Time: time.Now(),
		Key: key, Value: value,
	})
	close(l.more)
	l.more = make(chan struct{})
}

// change commits a version of an instance, and then writes it to the log. Version 0 is a deletion.
func (l *fakeLog) change(t testing.TB, key string, version uint64) {
	t.Helper()
	instance := &rkcyv1.Instance{Version: version, Value: []byte{byte(version)}}
	l.processor.store(key, instance)
	l.flush(t, key, instance)
}

// flush writes a change to the log.
func (l *fakeLog) flush(t testing.TB, key string, instance *rkcyv1.Instance) {
	t.Helper()
	raw, err := proto.Marshal(&rkcyv1.Change{Key: key, After: instance})
	if err != nil {
		t.Fatal(err)
	}
	l.mu.Lock()
	at := l.storage
	l.mu.Unlock()
	l.append(at, []byte(key), raw)
}

func (l *fakeLog) positions(ctx context.Context, concern string) (map[storageapi.Partition]uint64, error) {
	l.mu.Lock()
	number, dead := l.acknowledged, l.dead
	l.mu.Unlock()
	if dead {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return map[storageapi.Partition]uint64{{Concern: concern}: number}, nil
}

func (l *fakeLog) setProcessor(acknowledged uint64, dead bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.acknowledged = acknowledged
	l.dead = dead
}

// move moves the changes of Concern "a" to another partition. A running Follow does not notice the
// move until the returned function is called.
func (l *fakeLog) move() (notice func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.storage.Topic += "+"
	before := l.moved
	l.moved = make(chan struct{})
	return func() { close(before) }
}

func (l *fakeLog) Changes(concern, _ string) (logrecord.TopicPartition, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if concern != "a" {
		return logrecord.TopicPartition{}, txn.Errorf(errcode.Unimplemented, "no Concern %q", concern)
	}
	return l.storage, nil
}

func (l *fakeLog) Since(_ context.Context, list []logrecord.TopicPartition, at time.Time) (logreader.Offsets, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	out := logreader.Offsets{}
	for _, p := range list {
		out[p] = int64(len(l.records[p]))
		for _, r := range l.records[p] {
			if !r.Time.Before(at) {
				out[p] = r.Offset
				break
			}
		}
	}
	return out, l.unavailable
}

func (l *fakeLog) Start(context.Context, []logrecord.TopicPartition) (logreader.Offsets, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return maps.Clone(l.first), l.unavailable
}

func (l *fakeLog) End(_ context.Context, list []logrecord.TopicPartition) (logreader.Offsets, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	end := logreader.Offsets{}
	for _, p := range list {
		end[p] = int64(len(l.records[p]))
	}
	return end, l.unavailable
}

func (l *fakeLog) take(from, until logreader.Offsets) (out []logrecord.Record, more <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for p, offset := range from {
		all := l.records[p]
		if end, ok := until[p]; ok {
			all = all[:end]
		}
		if offset = max(offset, l.first[p]); offset < int64(len(all)) {
			for _, r := range all[offset:] {
				out = r.SplitTo(out)
			}
			from[p] = int64(len(all))
		}
	}
	return out, l.more
}

func (l *fakeLog) Read(ctx context.Context, from, until logreader.Offsets, fn func([]logrecord.Record) error) error {
	l.mu.Lock()
	if l.afterRead != nil {
		defer l.afterRead()
		l.afterRead = nil
	}
	endless := l.endless > 0
	if endless {
		l.endless--
	}
	l.mu.Unlock()
	if endless {
		<-ctx.Done()
		return nil
	}
	batch, _ := l.take(from, until)
	return fn(batch)
}

// Layout returns a new layout for each value of l.moved.
func (l *fakeLog) Layout() *logreader.Layout {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.layouts[l.layout] != l.moved {
		l.layout = logreader.NewLayout(logreader.Topic{Name: l.storage.Topic, Kind: logreader.KindStorage, Concern: "a", Partitions: 1})
		l.layout.ConfigTopic = configs.Topic
		l.layout.CutTopic, l.layouts[l.layout] = reports.Topic, l.moved
	}
	return l.layout
}

func (l *fakeLog) Follow(ctx context.Context, layout *logreader.Layout, from logreader.Offsets, fn func([]logrecord.Record) error) error {
	l.mu.Lock()
	l.follows++
	moved, unavailable := l.layouts[layout], l.unavailable
	l.mu.Unlock()
	if unavailable != nil {
		return unavailable
	}
	for {
		batch, more := l.take(from, nil)
		if len(batch) > 0 {
			if err := fn(batch); err != nil {
				return err
			}
		}
		select {
		case <-more:
		case <-moved:
			return nil
		case <-ctx.Done():
			return nil
		}
	}
}

func (l *fakeLog) count(of *int) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return *of
}

func (*fakeLog) Applied(context.Context) (logreader.Offsets, error) { return logreader.Offsets{}, nil }
