package livelist_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/consistentcut"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/changefeed"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/listcopy"
	"github.com/rocketcycle/rocketcycle/internal/edge/livelist"
	"github.com/rocketcycle/rocketcycle/internal/edge/stream"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	name       = "character"
	partitions = 2
	cutTopic   = "cut"
)

func newCharacter() proto.Message { return &rpgv1.Character{} }

// world is a log and a database in memory. Tests run it in a synctest bubble.
type world struct {
	t         *testing.T
	admission *admission.Table // nil unless a test calls limitUsers
	rules     *access.Rules

	mu     sync.Mutex
	config *rkcyv1.PlatformConfig
	// changed is closed and replaced whenever the log or the configuration changes.
	changed chan struct{}
	log     [partitions][]logrecord.Record
	reports []logrecord.Record
	// unresolved lists the attempts whose markers the log has lost. All changes have the zero transaction ID.
	unresolved []*rkcyv1.Attempt
	// first is the offset before which records have been deleted.
	first int
	// stalled is true while readers get no records, and slow names a storage partition for which that is the case.
	stalled bool
	slow    map[int32]bool
	readers int
	// deposed is true while the end offsets come from a former leader, which has no records.
	deposed bool
	// numbers holds the last sequence number of each partition, and truth the latest instances.
	numbers [partitions]uint64
	truth   map[string]*rkcyv1.Instance
	// rows and position are the state of the database.
	rows     map[string]*rkcyv1.Instance
	position storageapi.Position
	down     bool
	// afterQuery, if set, runs once when a query has read its snapshot.
	afterQuery func()
	// queryTime is the duration of a query, and connectionWait is the time before it begins.
	queryTime, connectionWait time.Duration
	// queries and scanned count the queries and the rows that they have returned.
	queries, scanned int
}

func newWorld(t *testing.T, def rkcyimpl.Concern) *world {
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
func (w *world) edge(tailBytes int) *livelist.Hub {
	feeds := changefeed.NewSet(w, w.positions, slog.New(slog.DiscardHandler), func(*changefeed.Feed, []logrecord.Record) {})
	w.t.Cleanup(feeds.Close)
	h := livelist.New(livelist.Config{
		Database: w, Rules: w.rules, TailBytes: tailBytes, Positions: w.positions,
		Storage: func(concern string) (*rkcyv1.ConcernConfig, string, error) {
			w.mu.Lock()
			defer w.mu.Unlock()
			return topology.StorageOf(w.config, concern)
		},
	}, feeds)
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
func (w *world) put(key string, c *rpgv1.Character) (r logrecord.Record) {
	w.do(func() {
		r = w.change(key, c)
		w.report()
	})
	return r
}

// commit commits a transaction with several changes.
func (w *world) commit(changes map[string]*rpgv1.Character) {
	w.do(func() {
		for _, key := range slices.Sorted(maps.Keys(changes)) {
			w.change(key, changes[key])
		}
		w.report()
	})
}

// change appends a change, which the next report covers. mu must be held.
func (w *world) change(key string, c *rpgv1.Character) logrecord.Record {
	after := &rkcyv1.Instance{}
	if c == nil {
		delete(w.truth, key)
	} else {
		c.Id = key
		after.Version, after.Value = w.truth[key].GetVersion()+1, w.encode(c)
		w.truth[key] = after
	}
	p := logrecord.PartitionFor([]byte(key), partitions)
	w.numbers[p]++
	change := &rkcyv1.Change{Key: key, After: after, CutNumber: uint64(max(len(w.reports)-1, 0))}
	r := logrecord.Record{Partition: p, Sequence: w.numbers[p], Key: []byte(key), Value: w.encode(change)}
	w.append(r)
	return r
}

// report closes the current cut number. mu must be held.
func (w *world) report() {
	r := &rkcyv1.CutReport{CutNumber: uint64(len(w.reports))}
	for p := range int32(partitions) {
		r.Partitions = append(r.Partitions, &rkcyv1.PartitionReport{
			Concern: name, Generation: w.config.GetConcerns()[0].GetGeneration(), Partition: p, Count: partitions, Changes: w.numbers[p],
			Epoch: 1, Barrier: int64(len(w.reports)), Unresolved: &rkcyv1.Unresolved{Attempts: w.unresolved},
		})
	}
	w.reports = append(w.reports, logrecord.Record{Topic: cutTopic, Offset: int64(len(w.reports)), Value: w.encode(r)})
}

// append adds a record to the log. mu must be held.
func (w *world) append(r logrecord.Record) {
	r.Topic, r.Offset = w.topic(), int64(len(w.log[r.Partition]))
	w.log[r.Partition] = append(w.log[r.Partition], r)
}

// repartition starts the next generation, with a copy of the last change of each instance that the database lacks. No
// report covers the copies yet.
func (w *world) repartition() {
	w.do(func() {
		old := w.log
		w.config, w.log, w.numbers = proto.CloneOf(w.config), [partitions][]logrecord.Record{}, [partitions]uint64{}
		c := w.config.GetConcerns()[0]
		retired := &rkcyv1.RetiredGeneration{Generation: c.GetGeneration(), CutNumber: w.position.CutNumber}
		c.Generation, c.Retired = c.GetGeneration()+1, append(c.Retired, retired)
		for p := range int32(partitions) {
			retired.StorageEnds = append(retired.StorageEnds, int64(len(old[p])))
			lacking := old[p][w.position.Applied[storageapi.Partition{
				Concern: name, Generation: retired.GetGeneration(), Partition: p,
			}].Next:]
			for i, r := range lacking {
				if !slices.ContainsFunc(lacking[i+1:], func(later logrecord.Record) bool { return bytes.Equal(later.Key, r.Key) }) {
					w.numbers[p]++
					r.Sequence, r.Headers = w.numbers[p], append(slices.Clone(r.Headers), logrecord.Header{Key: logrecord.Again})
					w.append(r)
				}
			}
		}
	})
}

// apply brings the database up to date.
func (w *world) apply() {
	w.do(func() {
		w.rows = maps.Clone(w.truth)
		f, err := consistentcut.Decode(w.position.Frontier)
		for _, r := range w.reports[f.Next():] {
			err = errors.Join(err, f.Add(r.Value))
		}
		state, encodeErr := f.Encode()
		if err := errors.Join(err, encodeErr); err != nil {
			w.t.Error(err)
		}
		w.position = storageapi.Position{
			CutNumber: f.CutNumber(), Frontier: state, Applied: map[storageapi.Partition]storageapi.AppliedOffset{},
		}
		c := w.config.GetConcerns()[0]
		for p := range int32(partitions) {
			of := storageapi.Partition{Concern: name, Generation: c.GetGeneration(), Partition: p}
			w.position.Applied[of] = storageapi.AppliedOffset{Next: int64(len(w.log[p])), Number: w.numbers[p]}
			for _, r := range c.GetRetired() {
				of.Generation = r.GetGeneration()
				end := r.GetStorageEnds()[p]
				w.position.Applied[of] = storageapi.AppliedOffset{Next: end, Number: uint64(end)}
			}
		}
	})
}

func (w *world) positions(context.Context, string) (map[storageapi.Partition]uint64, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	numbers := map[storageapi.Partition]uint64{}
	for p := range int32(partitions) {
		numbers[storageapi.Partition{Concern: name, Generation: w.config.GetConcerns()[0].GetGeneration(), Partition: p}] = w.numbers[p]
	}
	return numbers, nil
}

func (w *world) Position(context.Context) (storageapi.Position, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.down {
		return storageapi.Position{}, errors.New("connection refused")
	}
	return w.position, nil
}

func (w *world) Selection(concern, filter, orderBy string, _ *access.Rules, _ txn.Caller) (pgtype.Selection, error) {
	s, md := pgtype.Selection{Concern: concern, Where: filter, OrderBy: orderBy, New: newCharacter},
		newCharacter().ProtoReflect().Descriptor()
	order, err := pgtype.OrderOf(md, orderBy, []*rkcyv1.Column{{Name: "id", Type: pgtype.Text}})
	if err == nil {
		s.Sorter, err = pgtype.NewSorter(md, order)
	}
	if err == nil {
		s.Filter, err = pgtype.NewFilter(md, filter)
	}
	return s, err
}

// Scan ignores the filter and the rule, so the hub must apply both. It treats the key "7" as a rejected change.
func (w *world) Scan(
	ctx context.Context, s pgtype.Selection, _ int, _ *access.Rules, _ txn.Caller, each func(string, *rkcyv1.Instance, bool) bool,
) (storageapi.Position, error) {
	w.mu.Lock()
	rows, at, then, duration, down := w.rows, w.position, w.afterQuery, w.queryTime, w.down
	w.afterQuery, w.queries = nil, w.queries+1
	wait := w.connectionWait
	w.mu.Unlock()
	if down {
		return at, txn.Errorf(errcode.Unavailable, "connection refused")
	}
	time.Sleep(wait + duration)
	budget.From(ctx).Charge(duration) // as the pool of connections does
	sortKeys := map[string]pgtype.SortKey{}
	for key, instance := range rows {
		sortKeys[key] = s.Sorter.Key(key, w.decode(instance).ProtoReflect())
	}
	if rows["7"] != nil {
		each("7", rows["7"], true)
		delete(sortKeys, "7")
	}
	for _, key := range slices.SortedFunc(maps.Keys(sortKeys), func(a, b string) int {
		return s.Sorter.Compare(sortKeys[a], sortKeys[b])
	}) {
		w.mu.Lock()
		w.scanned++
		w.mu.Unlock()
		if !each(key, rows[key], false) {
			break
		}
	}
	if then != nil {
		then()
	}
	return at, nil
}

func (w *world) decode(instance interface{ GetValue() []byte }) *rpgv1.Character {
	c := &rpgv1.Character{}
	if err := proto.Unmarshal(instance.GetValue(), c); err != nil {
		w.t.Error(err)
	}
	return c
}

// records returns the records of a partition. mu must be held.
func (w *world) records(tp logrecord.TopicPartition) []logrecord.Record {
	if tp.Topic == cutTopic {
		return w.reports
	}
	return w.log[tp.Partition]
}

// topic returns the current storage topic. mu must be held.
func (w *world) topic() string { return topology.NewNames(w.config).StorageTopic(name) }

func (w *world) Layout() *logreader.Layout {
	w.mu.Lock()
	defer w.mu.Unlock()
	layout := logreader.NewLayout(logreader.Topic{Concern: name, Name: w.topic(), Kind: logreader.KindStorage, Partitions: partitions})
	layout.CutTopic = cutTopic
	return layout
}

func (w *world) End(_ context.Context, tps []logrecord.TopicPartition) (logreader.Offsets, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	ends := logreader.Offsets{}
	for _, tp := range tps {
		ends[tp] = int64(len(w.records(tp)))
		if w.deposed {
			ends[tp] = 0
		}
	}
	return ends, nil
}

func (w *world) Follow(ctx context.Context, layout *logreader.Layout, from logreader.Offsets, fn func([]logrecord.Record) error) error {
	w.do(func() { w.readers++ })
	defer w.do(func() { w.readers-- })
	return w.read(ctx, from, fn, func() bool { return layout.Topic(w.topic()).Name == "" })
}

func (w *world) Read(ctx context.Context, from, _ logreader.Offsets, fn func([]logrecord.Record) error) error {
	return w.read(ctx, from, fn, func() bool { return !w.stalled && len(w.slow) == 0 })
}

// read calls fn with the records as they arrive, until done, which it calls with mu held, returns true.
func (w *world) read(ctx context.Context, from logreader.Offsets, fn func([]logrecord.Record) error, done func() bool) error {
	for ctx.Err() == nil {
		var batch []logrecord.Record
		w.mu.Lock()
		for tp, next := range from {
			isReport := tp.Topic == cutTopic
			if records := w.records(tp); !w.stalled && (isReport || tp.Topic == w.topic() && !w.slow[tp.Partition]) {
				if !isReport {
					next = max(next, int64(w.first))
				}
				batch = append(batch, records[min(int(next), len(records)):]...)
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

// client keeps the rows of a live list.
type client struct {
	t         *testing.T
	caller    txn.Caller
	in        *edgev1.SubscribeListRequest
	admission *admission.Table
	cancel    context.CancelFunc
	// heartbeat is the interval between heartbeats, or 0 for none.
	heartbeat time.Duration
	// check, if set, is called after each update.
	check func([]*edgev1.ListRow)

	mu   sync.Mutex
	list listcopy.List
	// updates describes the updates since the last call of expect, and events holds all events.
	updates []string
	events  []*dispatch.Prepared
	// blocked, if not nil, keeps the client from reading until it is closed.
	blocked chan struct{}
	// err is the result of the last stream, or nil while it runs.
	err error
}

// limitUsers gives further clients a budget, and a share of the memory.
func (w *world) limitUsers(limits ...*platformv1.CallerLimit) {
	w.admission = admission.NewTable(admission.Config{
		Capacity: admission.Cost{admission.ListBytes: 128 << 20}, Limits: limits, Now: time.Now,
	})
}

func (w *world) client(caller txn.Caller, filter string) *client {
	return &client{
		t: w.t, caller: caller, admission: w.admission, cancel: func() {},
		in: &edgev1.SubscribeListRequest{Concern: name, Filter: filter},
	}
}

// first sets the order and the limit.
func (c *client) first(limit uint32, orderBy string) *client {
	c.in.Limit, c.in.OrderBy = limit, orderBy
	return c
}

// subscribe ends the current stream, and resumes at the given edge.
func (c *client) subscribe(h *livelist.Hub) *client {
	c.disconnect()
	c.mu.Lock()
	defer c.mu.Unlock()
	in := proto.CloneOf(c.in)
	in.After = c.list.Resume()
	ctx, cancel := context.WithCancel(txn.WithCaller(c.t.Context(), c.caller))
	if c.admission != nil {
		who := auth.Principal{Kind: auth.KindJWT, Name: c.caller.Name, Tenant: c.caller.Tenant}
		ctx = c.admission.NewContext(ctx, admission.CallerOf(who, ""))
	}
	send := func(e any) error { return c.receive(ctx, e.(*dispatch.Prepared)) }
	cfg := stream.Config{
		Send: send, Interval: c.heartbeat, Probe: stream.NewProbe(func(context.Context) error { return nil }),
		Heartbeat: func(stale bool) any { return dispatch.Prepare(&edgev1.ListEvent{Heartbeat: true, Stale: stale}) },
	}
	done := make(chan struct{})
	c.cancel, c.err = func() { cancel(); <-done }, nil
	go func() {
		defer close(done)
		defer cfg.Probe.Close()
		err := stream.Serve(ctx, cfg, func(ctx context.Context, s *stream.Stream) error {
			if cfg.Interval == 0 {
				return h.Subscribe(ctx, in, quiet(send))
			}
			return h.Subscribe(ctx, in, s)
		})
		c.mu.Lock()
		defer c.mu.Unlock()
		c.err = err
	}()
	return c
}

// quiet is a livelist.Client without heartbeats.
type quiet func(any) error

func (q quiet) Send(e any) error { return q(e) }

func (quiet) Start(func() bool) {}

func (c *client) disconnect() { c.cancel() }

// block keeps the client from reading until resume is called.
func (c *client) block() (resume func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	blocked := make(chan struct{})
	c.blocked = blocked
	return func() { close(blocked) }
}

func (c *client) receive(ctx context.Context, event *dispatch.Prepared) error {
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
	e, _ := event.Message().(*edgev1.ListEvent)
	if e.GetStale() {
		c.updates = append(c.updates, "stale")
	} else if e.GetHeartbeat() {
		c.updates = append(c.updates, "heartbeat")
	}
	c.events = append(c.events, event)
	update, err := c.list.Apply(e)
	if update == nil {
		return err
	}
	var changes []string
	for _, key := range update.GetRemoved() {
		changes = append(changes, "-"+key)
	}
	for _, r := range update.GetRows() {
		changes = append(changes, r.GetKey())
	}
	c.updates = append(c.updates, fmt.Sprint(changes))
	if c.check != nil {
		c.check(c.list.Rows)
	}
	return nil
}

// expect waits until the edges are idle, and checks the updates since its last call. "[-a b]" removes a and sets b.
func (c *client) expect(want string) {
	c.t.Helper()
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	if got := strings.Join(c.updates, " "); got != want || c.err != nil {
		c.t.Fatalf("got the updates %q and the error %v, want %q", got, c.err, want)
	}
	c.updates = nil
}

func (c *client) received() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.events)
}

// failure waits until the edges are idle, and returns the error that has ended the stream.
func (c *client) failure() error {
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// row returns a row and its instance.
func (c *client) row(key string) (*edgev1.ListRow, *rpgv1.Character) {
	c.t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	i, out := slices.IndexFunc(c.list.Rows, func(r *edgev1.ListRow) bool { return r.GetKey() == key }), &rpgv1.Character{}
	if i < 0 || c.list.Rows[i].GetInstance().UnmarshalTo(out) != nil {
		c.t.Fatalf("no valid row %s in %v", key, c.list.Rows)
	}
	return c.list.Rows[i], out
}
