package processor

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/tool/devbroker"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// memoryDatabase is a primary target that applies the changes only when a test calls apply.
type memoryDatabase struct {
	emptyDatabase
	position atomic.Pointer[storageapi.Position]
	// down makes loads and scans fail.
	down atomic.Bool

	mu   sync.Mutex
	rows map[string]*rkcyv1.Instance
}

func newMemoryDatabase() *memoryDatabase { return &memoryDatabase{rows: map[string]*rkcyv1.Instance{}} }

func (db *memoryDatabase) LoadWithDeleted(
	_ context.Context, _ string, keys []string, _ logrecord.DeletedVersions,
) (map[string]*rkcyv1.Instance, error) {
	if db.down.Load() {
		return nil, txn.Errorf(errcode.Unavailable, "the database is down")
	}
	db.mu.Lock()
	defer db.mu.Unlock()
	found := map[string]*rkcyv1.Instance{}
	for _, key := range keys {
		if row := db.rows[key]; row.GetVersion() > 0 {
			found[key] = row
		}
	}
	return found, nil
}

// TableVersions returns no table version, so the processors build no filter of existing keys.
func (*memoryDatabase) TableVersions(context.Context) (map[string]string, error) {
	return map[string]string{}, nil
}

func (db *memoryDatabase) ScanInstanceKeys(_ context.Context, _ string, _ int64, fn func([]string) error) error {
	if db.down.Load() {
		return txn.Errorf(errcode.Unavailable, "the database is down")
	}
	db.mu.Lock()
	keys := slices.Sorted(maps.Keys(db.rows))
	db.mu.Unlock()
	return fn(keys)
}

// insert adds empty lists that the log knows nothing of.
func (db *memoryDatabase) insert(t *testing.T, keys ...string) {
	t.Helper()
	db.mu.Lock()
	defer db.mu.Unlock()
	for _, key := range keys {
		value, err := proto.Marshal(&list{Value: []byte(key)})
		if err != nil {
			t.Fatal(err)
		}
		db.rows[key] = &rkcyv1.Instance{Value: value, Version: 1}
	}
}

// apply waits until the storage topic has the given number of changes and the outcomes of their transactions, and applies them.
func (db *memoryDatabase) apply(r *rig, changes uint64) {
	r.t.Helper()
	position := &storageapi.Position{Applied: map[storageapi.Partition]storageapi.AppliedOffset{}}
	rows := map[string]*rkcyv1.Instance{}
	testkit.Until(r.t, "the storage topic has all changes", func() bool {
		var total uint64
		wrote, ended := map[txn.ID]bool{}, map[txn.ID]bool{}
		for _, tp := range r.partitionsOf("storage") {
			var at storageapi.AppliedOffset
			r.read(tp, func(rec logrecord.Record) error {
				at.Next = rec.Offset + 1
				if rec.Sequence != at.Number+1 {
					return nil
				}
				c := &rkcyv1.Change{}
				err := proto.Unmarshal(rec.Value, c)
				at.Number = rec.Sequence
				if c.GetOutcomes() == nil {
					rows[c.GetKey()], wrote[txn.ID(c.GetTxnId())], total = c.GetAfter(), true, total+1
					return err
				}
				outcomes, err := idempotency.Records(c.GetOutcomes())
				for _, o := range outcomes {
					ended[txn.ID(o.GetTxnId())] = true
				}
				return err
			})
			position.Applied[storageapi.Partition{Concern: "list", Partition: tp.Partition}] = at
		}
		maps.DeleteFunc(wrote, func(id txn.ID, _ bool) bool { return ended[id] })
		return total == changes && len(wrote) == 0
	})
	db.mu.Lock()
	defer db.mu.Unlock()
	maps.Copy(db.rows, rows)
	db.position.Store(position)
}

// standbyRig is a rig with one slot, a database, and processors whose connections a test can cut.
type standbyRig struct {
	*rig
	db     *memoryDatabase
	links  *devbroker.Links
	broker *devbroker.Embedded
}

func newStandbyRig(t *testing.T, partitions int32) *standbyRig {
	t.Helper()
	links := devbroker.NewLinks()
	broker, err := devbroker.StartEmbedded(t.Context(), devbroker.EmbeddedConfig{
		Links: links, Properties: map[string]string{"group.min.session.timeout.ms": "100"},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(broker.Close)
	r := &standbyRig{newRigOn(t, kafka.Config{Bootstrap: broker.Bootstrap()}, partitions), newMemoryDatabase(), links, broker}
	r.setSlots(1)
	return r
}

// join starts a processor, and waits until it is ready. The first one becomes active.
func (r *standbyRig) join(name string, change func(*Config)) (p *Processor, stop func()) {
	r.t.Helper()
	cfg := r.config(30 * time.Second)
	cfg.Stream.ClientID, cfg.Loader, cfg.Position, cfg.AppliedOffsetInterval = name, r.db, r.db.position.Load, 50*time.Millisecond
	cfg.Tables = r.db
	if change != nil {
		change(&cfg)
	}
	p, stop = r.startConfig(cfg)
	r.t.Cleanup(func() { r.links.Release(name); stop() })
	testkit.Until(r.t, name+" is ready", p.Ready)
	return p, stop
}

func (r *standbyRig) do(command, key string) (*list, error) {
	ctx, cancel := context.WithTimeout(r.t.Context(), 2*time.Minute)
	defer cancel()
	return txn.Do(ctx, r.client, listStep(command, key))
}

func (r *standbyRig) must(command string, keys ...string) {
	r.t.Helper()
	for _, key := range keys {
		if _, err := r.do(command, key); err != nil {
			r.t.Fatalf("%s %s: %v", command, key, err)
		}
	}
}

// wantAppends checks how often each list has been appended to.
func (r *standbyRig) wantAppends(want int, keys ...string) {
	r.t.Helper()
	for _, key := range keys {
		if l, err := r.do(txn.CommandRead, key); err != nil || len(l.GetPaths()) != want {
			r.t.Errorf("%s has %d entries, want %d; error %v", key, len(l.GetPaths()), want, err)
		}
	}
}

// awaitFlushed waits until a standby has the given number of instances, and knows that the database has them.
func (r *standbyRig) awaitFlushed(p *Processor, instances int) {
	r.t.Helper()
	testkit.Until(r.t, "the standby has caught up", func() bool {
		s := p.Status().Standby
		return s.Partitions == int(r.partitions) && s.Instances == instances && s.UnflushedBytes == 0 && s.Lag == 0
	})
}

func numberedKeys(prefix string, n int) (keys []string) {
	for i := range n {
		keys = append(keys, fmt.Sprint(prefix, i))
	}
	return keys
}

// An owner that the group has removed may not know it, and serves direct reads until its lease expires. Its successor
// must commit nothing before then. The former owner comes back as a standby.
func TestSuccessorOutwaitsLeaseOfRemovedOwner(t *testing.T) {
	t.Parallel()
	r := newStandbyRig(t, 1)
	longLease := func(cfg *Config) { cfg.Lease = 4 * time.Second } // longer than a takeover, even on a busy machine
	owner, _ := r.join("owner", longLease)
	successor, _ := r.join("successor", longLease)
	r.must(txn.CommandCreate, "k")
	read := Read{Concern: "list", Keys: []string{"k"}}
	if _, _, err := readAny(t.Context(), []*Processor{owner}, read); err != nil {
		t.Fatal(err)
	}
	id := owner.assigner.group.MemberID()
	r.links.Hold("owner")
	for range 2 { // a second standby may do the same
		if err := kafka.RemoveMember(t.Context(), r.cfg, owner.cfg.Group, id); err != nil {
			t.Fatal(err)
		}
	}
	testkit.Until(t, "the successor has the partition", func() bool { return len(successor.Owned()) > 0 })
	r.processors.Delete(owner)
	r.must("Append", "k")
	if found, err := owner.Read(t.Context(), read); err != nil || found[0].Err == nil {
		t.Errorf("the former owner returned %v, error %v, after its successor had acknowledged a write", found, err)
	}
	r.links.Release("owner")
	testkit.Until(t, "the former owner is a standby", func() bool { return owner.Standby() && owner.assigner.group.MemberID() != "" })
}

// The standby serves the latest state without the database, including changes that it has not seen as a standby.
func TestStandbyTakesOverWithoutDatabase(t *testing.T) {
	t.Parallel()
	for _, crash := range []bool{false, true} {
		t.Run(fmt.Sprint("crash=", crash), func(t *testing.T) {
			t.Parallel()
			r := newStandbyRig(t, 2)
			r.db.insert(t, "unused")
			_, stop := r.join("active", func(cfg *Config) { cfg.SessionTimeout = 6 * time.Second })
			standby, _ := r.join("standby", nil)
			testkit.Until(t, "the standby follows", func() bool { return standby.Status().Standby.Partitions == 2 })
			idle, busy := numberedKeys("idle", 4), numberedKeys("busy", 4)
			r.must(txn.CommandCreate, slices.Concat(idle, busy, []string{"deleted", "deleted late"})...)
			r.must("Append", idle...)
			r.must(txn.CommandDelete, "deleted")
			r.db.apply(r.rig, 15)
			r.awaitFlushed(standby, 9)

			// The last changes are usually only in the journal when the active processor crashes.
			r.must("Append", slices.Concat(busy, busy)...)
			r.must(txn.CommandDelete, "deleted late")
			r.db.down.Store(true)
			if crash {
				r.links.Hold("active")
			} else {
				stop()
			}
			testkit.Until(t, "the standby is active", func() bool { return len(standby.ReadsDirectly()) == 2 })
			r.wantAppends(1, idle...)
			r.wantAppends(2, busy...)
			for key, want := range map[string]errcode.Code{"deleted late": errcode.NotFound, "unused": errcode.Unavailable} {
				if _, err := r.do(txn.CommandRead, key); txn.CodeOf(err) != want {
					t.Errorf("reading %s: %v, want %s", key, err, errcode.Name(want))
				}
			}
			if n := standby.Status().Standby.Discarded; n != 0 {
				t.Errorf("%d copies were discarded", n)
			}
		})
	}
}

// While another member joins the group, the brokers refuse the commits with which a takeover confirms its membership.
func TestTakeoverKeepsCopyDuringRebalance(t *testing.T) {
	t.Parallel()
	r := newStandbyRig(t, 4)
	_, stop := r.join("active", nil)
	// The rebalance begins once a partition is restored, and lasts until that has made the worker start over.
	var begun, failed atomic.Bool
	deny := sync.OnceValue(func() func() { return r.broker.Deny(kmsg.OffsetCommit, kerr.RebalanceInProgress) })
	rebalance := messageHook(func(message string) {
		switch {
		case message == "partition restored":
			deny()
			begun.Store(true)
		case begun.Load() && strings.Contains(message, "again") && !failed.Swap(true):
			deny()()
		}
	})
	standby, _ := r.join("standby", func(cfg *Config) { cfg.Logger = slog.New(rebalance) })
	testkit.Until(t, "the standby follows", func() bool { return standby.Status().Standby.Partitions == 4 })
	keys := numberedKeys("k", 8)
	r.must(txn.CommandCreate, keys...)
	r.must("Append", keys...)
	r.db.apply(r.rig, 16)
	r.awaitFlushed(standby, 8)

	r.db.down.Store(true)
	stop()
	testkit.Until(t, "the standby is active", func() bool { return len(standby.ReadsDirectly()) == 4 })
	if !failed.Load() {
		t.Error("the takeover has not met the rebalance")
	}
	r.wantAppends(1, keys...)
}

// messageHook is a slog.Handler that passes each message to a function.
type messageHook func(message string)

func (h messageHook) Enabled(context.Context, slog.Level) bool { return true }
func (h messageHook) WithAttrs([]slog.Attr) slog.Handler       { return h }
func (h messageHook) WithGroup(string) slog.Handler            { return h }

func (h messageHook) Handle(_ context.Context, r slog.Record) error {
	h(r.Message)
	return nil
}

// A standby keeps reading even if every request for the applied offsets takes longer than the interval between them.
func TestStandbyReadsWhileOffsetRequestsAreSlow(t *testing.T) {
	t.Parallel()
	r := newStandbyRig(t, 1)
	r.join("active", nil)
	standby, _ := r.join("standby", func(cfg *Config) { cfg.AppliedOffsetInterval = time.Microsecond })
	testkit.Until(t, "the standby follows", func() bool { return standby.Status().Standby.Partitions == 1 })
	r.must(txn.CommandCreate, "a", "b")
	r.db.apply(r.rig, 2)
	r.awaitFlushed(standby, 2)
}

// A standby that has missed changes, which retention has since deleted, must not serve its older values.
func TestStandbyDiscardsCopyAfterGap(t *testing.T) {
	t.Parallel()
	r := newStandbyRig(t, 1)
	_, stop := r.join("active", nil)
	standby, _ := r.join("standby", nil)
	testkit.Until(t, "the standby follows", func() bool { return standby.Status().Standby.Partitions == 1 })
	r.must(txn.CommandCreate, "a", "b")
	r.db.apply(r.rig, 2)
	r.awaitFlushed(standby, 2)

	// Stop the copy from advancing, as if the standby were frozen until the takeover.
	tp := r.partitionsOf("process")[0]
	frozen := standby.standby.take(tp)
	// Until the standby has replaced the copy, it would pass the changes to it as soon as it is put back.
	testkit.Until(t, "the standby has started another copy", func() bool { return standby.standby.view(tp) != nil })
	r.must("Append", "a", "a")
	r.db.apply(r.rig, 4)
	admin, err := kafka.NewAdmin(r.cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	end := r.db.position.Load().Applied[storageapi.Partition{Concern: "list"}].Next
	if err := admin.DeleteRecordsBefore(t.Context(), map[logrecord.TopicPartition]int64{r.partitionsOf("storage")[0]: end}); err != nil {
		t.Fatal(err)
	}
	standby.standby.mu.Lock()
	standby.standby.copies[tp] = frozen
	standby.standby.mu.Unlock()
	stop()
	r.wantAppends(2, "a")
	r.wantAppends(0, "b")
	if s := standby.Status(); s.Standby.Discarded == 0 || len(s.Stalls) > 0 {
		t.Errorf("%d copies were discarded, want at least 1; stalls: %v", s.Standby.Discarded, s.Stalls)
	}
}

func TestStandbyStaysWithinCacheBytes(t *testing.T) {
	t.Parallel()
	limit := 5*cache.SizeOf("k10", &rkcyv1.Instance{Version: 1}) + 60
	r := newStandbyRig(t, 2)
	_, stop := r.join("active", nil)
	standby, _ := r.join("standby", func(cfg *Config) { cfg.CacheBytes = limit })
	testkit.Until(t, "the standby follows", func() bool { return standby.Status().Standby.Partitions == 2 })
	keys := numberedKeys("k", 16)
	r.must(txn.CommandCreate, keys...)
	r.db.apply(r.rig, 16)
	// Until they are flushed, the outcome record and the instances of one partition may displace those of the other.
	var s Warmth
	testkit.Until(t, "the standby has caught up", func() bool {
		s = standby.Status().Standby
		return s.Partitions == 2 && s.Instances > 0 && s.UnflushedBytes == 0 && s.Lag == 0
	})
	if s.Instances > 5 || s.Bytes > limit {
		t.Errorf("the copies have %d instances in %d bytes, want at most 5 in at most %d", s.Instances, s.Bytes, limit)
	}
	stop()
	r.wantAppends(0, keys...)
}

func preloading(cfg *Config) { cfg.Concerns[0].Preload = true }

func TestPreloadFillsActiveAndStandby(t *testing.T) {
	t.Parallel()
	r := newStandbyRig(t, 2)
	keys := numberedKeys("k", 100)
	r.db.insert(t, keys...)
	limit := 40 * cache.SizeOf(keys[99], r.db.rows[keys[99]])
	active, stop := r.join("active", func(cfg *Config) { preloading(cfg); cfg.CacheBytes = limit })
	standby, _ := r.join("standby", preloading)
	r.awaitFlushed(standby, len(keys))
	testkit.Until(t, "the active processor is full", func() bool { s := active.Status(); return s.Instances >= 39 && s.Preloading == 0 })
	if s := active.Status(); s.Instances > 40 || s.Stats.Cache.Evictions > 0 {
		t.Errorf("preloading has cached %d instances and evicted %d, want at most 40 and none", s.Instances, s.Stats.Cache.Evictions)
	}
	r.db.down.Store(true)
	stop()
	r.wantAppends(0, keys...)
}

// slowLoader calls a function between the first read of rows and its result.
type slowLoader struct {
	*memoryDatabase
	meanwhile func()
}

func (l slowLoader) LoadWithDeleted(
	ctx context.Context, concern string, keys []string, _ logrecord.DeletedVersions,
) (map[string]*rkcyv1.Instance, error) {
	defer l.meanwhile()
	return l.memoryDatabase.LoadWithDeleted(ctx, concern, keys, nil)
}

// An instance is deleted, and leaves the standby's copy again, while its row is being preloaded.
func TestPreloadRejectsStaleRow(t *testing.T) {
	t.Parallel()
	r := newStandbyRig(t, 1)
	r.db.insert(t, "deleted", "kept")
	_, stop := r.join("active", nil)
	read, resume := make(chan struct{}), make(chan struct{})
	standby, _ := r.join("standby", func(cfg *Config) {
		preloading(cfg)
		cfg.Loader = slowLoader{r.db, sync.OnceFunc(func() {
			close(read)
			select {
			case <-resume:
			case <-t.Context().Done():
			}
		})}
	})
	<-read
	r.must(txn.CommandDelete, "deleted")
	testkit.Until(t, "the standby has the deletion", func() bool { return standby.Status().Standby.Instances == 1 })
	r.db.apply(r.rig, 1)
	r.awaitFlushed(standby, 0)
	close(resume)
	testkit.Until(t, "preloading ends", func() bool { s := standby.Status(); return s.Preloading == 0 && s.Standby.Instances > 0 })
	stop()
	if _, err := r.do(txn.CommandRead, "deleted"); txn.CodeOf(err) != errcode.NotFound {
		t.Errorf("reading the deleted instance: %v", err)
	}
	r.db.down.Store(true)
	r.wantAppends(0, "kept")
}
