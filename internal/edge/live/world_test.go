package live_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/edge/changefeed"
	"github.com/rocketcycle/rocketcycle/internal/edge/live"
	"github.com/rocketcycle/rocketcycle/internal/protocol/access"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	name       = "character"
	partitions = 2
)

func newCharacter() proto.Message { return &rpgv1.Character{} }

// world is a log and a database in memory. Tests run it in a synctest bubble.
type world struct {
	t     *testing.T
	rules *access.Rules

	mu     sync.Mutex
	config *rkcyv1.PlatformConfig
	// changed is closed and replaced whenever the log or the configuration changes.
	changed chan struct{}
	log     [partitions][]record.Record
	// first is the offset before which records have been deleted.
	first int
	// stalled is true while readers get no records.
	stalled bool
	readers int
	// deposed is true while the end offsets come from a former leader, which has no records.
	deposed bool
	// numbers holds the last sequence number of each partition, and truth the latest instances.
	numbers [partitions]uint64
	truth   map[string]*rkcyv1.Instance
	// rows and position are the state of the database.
	rows     map[string]*rkcyv1.Instance
	position storage.Position
	down     bool
	// afterQuery, if set, runs once when a query has read its snapshot.
	afterQuery func()
	// queryTime is the duration of a query.
	queryTime time.Duration
}

func newWorld(t *testing.T, def concern.Definition) *world {
	t.Helper()
	def.Name, def.New = name, newCharacter
	rules, err := access.NewRules(def)
	if err != nil {
		t.Fatal(err)
	}
	return &world{
		t: t, rules: rules, changed: make(chan struct{}), truth: map[string]*rkcyv1.Instance{},
		config: &rkcyv1.PlatformConfig{Concerns: []*rkcyv1.ConcernConfig{{Name: name, Partitions: partitions, Generation: 1}}},
	}
}

// do calls fn under the lock, and wakes the readers.
func (w *world) do(fn func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	fn()
	close(w.changed)
	w.changed = make(chan struct{})
}

// edge returns a new hub.
func (w *world) edge(tailBytes int) *live.Hub {
	feeds := changefeed.NewSet(w, slog.New(slog.DiscardHandler), func(*changefeed.Feed, []record.Record) {})
	w.t.Cleanup(feeds.Close)
	h := live.New(live.Config{Database: w, Rules: w.rules, TailBytes: tailBytes, Storage: func(concern string) (*rkcyv1.ConcernConfig, string, error) {
		w.mu.Lock()
		defer w.mu.Unlock()
		return topology.StorageOf(w.config, concern)
	}}, feeds)
	w.t.Cleanup(h.Close)
	return h
}

func (w *world) encode(m proto.Message) []byte {
	raw, err := proto.Marshal(m)
	if err != nil {
		w.t.Error(err)
	}
	return raw
}

// put commits an instance, or its deletion if c is nil, and returns the record.
func (w *world) put(key string, c *rpgv1.Character) (r record.Record) {
	w.do(func() {
		after := &rkcyv1.Instance{}
		if c == nil {
			delete(w.truth, key)
		} else {
			c.Id = key
			after.Version, after.Value = w.truth[key].GetVersion()+1, w.encode(c)
			w.truth[key] = after
		}
		p := record.PartitionFor([]byte(key), partitions)
		w.numbers[p]++
		r = record.Record{Partition: p, Sequence: w.numbers[p], Value: w.encode(&rkcyv1.Change{Key: key, After: after})}
		w.append(r)
	})
	return r
}

// append adds a record to the log. mu must be held.
func (w *world) append(r record.Record) {
	r.Topic, r.Offset = w.topic(), int64(len(w.log[r.Partition]))
	w.log[r.Partition] = append(w.log[r.Partition], r)
}

// apply brings the database up to date.
func (w *world) apply() {
	w.do(func() {
		w.rows = maps.Clone(w.truth)
		w.position = storage.Position{CutNumber: w.position.CutNumber + 1, Applied: map[storage.Partition]storage.AppliedOffset{}}
		for p := range int32(partitions) {
			of := storage.Partition{Concern: name, Generation: w.config.GetConcerns()[0].GetGeneration(), Partition: p}
			w.position.Applied[of] = storage.AppliedOffset{Next: int64(len(w.log[p])), Number: w.numbers[p]}
		}
	})
}

func (w *world) Position(context.Context) (storage.Position, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.down {
		return storage.Position{}, errors.New("connection refused")
	}
	return w.position, nil
}

// Selection parses a filter of the form "field=value field=value".
func (w *world) Selection(_, filter string) (pgtype.Selection, error) {
	s := pgtype.Selection{New: newCharacter}
	for _, term := range strings.Fields(filter) {
		field, value, _ := strings.Cut(term, "=")
		path, err := pgtype.PathOf(newCharacter().ProtoReflect().Descriptor(), field)
		if err != nil {
			return s, err
		}
		e, err := pgtype.NewEquality(path, value)
		if err != nil {
			return s, err
		}
		s.Equalities = append(s.Equalities, e)
	}
	return s, nil
}

// ListAll ignores the filter and the rule, so the hub must apply both.
func (w *world) ListAll(_ context.Context, _, _ string, _ *access.Rules, _ txn.Caller, each func(string, *rkcyv1.Instance) error) (storage.Position, error) {
	w.mu.Lock()
	rows, at, then, duration := w.rows, w.position, w.afterQuery, w.queryTime
	w.afterQuery = nil
	w.mu.Unlock()
	time.Sleep(duration)
	for key, instance := range rows {
		if err := each(key, instance); err != nil {
			return at, fmt.Errorf("query: %w", err)
		}
	}
	if then != nil {
		then()
	}
	return at, nil
}

// topic returns the current storage topic. mu must be held.
func (w *world) topic() string { return topology.NewNames(w.config).StorageTopic(name) }

func (w *world) Layout() *txnlog.Layout {
	w.mu.Lock()
	defer w.mu.Unlock()
	return txnlog.NewLayout(txnlog.Topic{Name: w.topic(), Kind: txnlog.KindStorage, Partitions: partitions})
}

func (w *world) End(_ context.Context, tps []record.TopicPartition) (txnlog.Offsets, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	ends := txnlog.Offsets{}
	for _, tp := range tps {
		if ends[tp] = int64(len(w.log[tp.Partition])); w.deposed {
			ends[tp] = 0
		}
	}
	return ends, nil
}

func (w *world) Follow(ctx context.Context, layout *txnlog.Layout, from txnlog.Offsets, fn func([]record.Record) error) error {
	w.do(func() { w.readers++ })
	defer w.do(func() { w.readers-- })
	return w.read(ctx, from, fn, func() bool { return layout.Topic(w.topic()).Name == "" })
}

func (w *world) Read(ctx context.Context, from, _ txnlog.Offsets, fn func([]record.Record) error) error {
	return w.read(ctx, from, fn, func() bool { return !w.stalled })
}

// read calls fn with the records as they arrive, until done, which it calls with mu held, returns true.
func (w *world) read(ctx context.Context, from txnlog.Offsets, fn func([]record.Record) error, done func() bool) error {
	for ctx.Err() == nil {
		var batch []record.Record
		w.mu.Lock()
		for tp, next := range from {
			if records := w.log[tp.Partition]; !w.stalled && tp.Topic == w.topic() {
				batch = append(batch, records[min(max(int(next), w.first), len(records)):]...)
				from[tp] = int64(len(records))
			}
		}
		changed, last := w.changed, done()
		w.mu.Unlock()
		if err := fn(batch); err != nil || last {
			return err
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	return nil
}

// client keeps the rows of a live list, and checks that each event is valid for them.
type client struct {
	t      *testing.T
	caller txn.Caller
	filter string
	cancel context.CancelFunc
	// heartbeat is the interval between heartbeats, or 0 for none.
	heartbeat time.Duration

	mu   sync.Mutex
	rows map[string]*edgev1.ListEvent
	// events lists the events since the last call of expect.
	events []string
	// blocked, if not nil, keeps the client from reading until it is closed.
	blocked chan struct{}
	// err is the result of the last stream, or nil while it runs.
	err error
}

func (w *world) client(caller txn.Caller, filter string) *client {
	return &client{t: w.t, caller: caller, filter: filter, cancel: func() {}, rows: map[string]*edgev1.ListEvent{}}
}

// subscribe ends the current stream, and resumes at the given edge.
func (c *client) subscribe(h *live.Hub) *client {
	c.disconnect()
	in := &edgev1.SubscribeListRequest{Concern: name, Filter: c.filter, After: map[string]string{}}
	c.mu.Lock()
	defer c.mu.Unlock()
	for key, e := range c.rows {
		in.After[key] = e.GetPosition()
	}
	ctx, cancel := context.WithCancel(txn.WithCaller(c.t.Context(), c.caller))
	beat := live.Heartbeat{Due: time.Tick(c.heartbeat), Send: func() error {
		return c.receive(ctx, &edgev1.ListEvent{Kind: edgev1.ListEvent_HEARTBEAT})
	}}
	done := make(chan struct{})
	c.cancel, c.err = func() { cancel(); <-done }, nil
	go func() {
		defer close(done)
		err := h.Subscribe(ctx, in, beat, func(e *edgev1.ListEvent) error { return c.receive(ctx, e) })
		c.mu.Lock()
		defer c.mu.Unlock()
		c.err = err
	}()
	return c
}

func (c *client) disconnect() { c.cancel() }

// block keeps the client from reading until resume is called.
func (c *client) block() (resume func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	blocked := make(chan struct{})
	c.blocked = blocked
	return func() { close(blocked) }
}

func (c *client) receive(ctx context.Context, e *edgev1.ListEvent) error {
	c.mu.Lock()
	blocked := c.blocked
	c.mu.Unlock()
	if blocked != nil {
		select {
		case <-blocked:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.events = append(c.events, strings.TrimSpace(fmt.Sprint(e.GetKind(), " ", e.GetKey())))
	kind, has := e.GetKind(), c.rows[e.GetKey()] != nil
	if has != (kind == edgev1.ListEvent_CHANGED || kind == edgev1.ListEvent_REMOVED) {
		c.t.Errorf("got %v, although it is %t that the client has the row", e, has)
	}
	switch {
	case kind == edgev1.ListEvent_RESET:
		clear(c.rows)
	case kind == edgev1.ListEvent_REMOVED:
		delete(c.rows, e.GetKey())
	case e.GetKey() != "":
		c.rows[e.GetKey()] = e
	}
	return nil
}

// expect waits until the edges are idle, and checks the events since its last call.
func (c *client) expect(want string) {
	c.t.Helper()
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	if got := strings.Join(c.events, ", "); got != want || c.err != nil {
		c.t.Fatalf("got the events %q and the error %v, want %q", got, c.err, want)
	}
	c.events = nil
}

// failure waits until the edges are idle, and returns the error that has ended the stream.
func (c *client) failure() error {
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// row returns the version and the instance of a row.
func (c *client) row(key string) (uint64, *rpgv1.Character) {
	c.t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	out := &rpgv1.Character{}
	if err := c.rows[key].GetInstance().UnmarshalTo(out); err != nil {
		c.t.Fatalf("row %s: %v", key, err)
	}
	return c.rows[key].GetVersion(), out
}
