package processor

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// sizedTables is a database in which each Concern has the first rows of a memoryDatabase.
type sizedTables struct {
	*memoryDatabase
	keys map[string][]string
}

func (d sizedTables) ScanInstanceKeys(_ context.Context, concern string, _ int64, fn func([]string) error) error {
	return fn(d.keys[concern])
}

// A table that exceeds the cache leaves room for the smaller ones, even if it is listed first. A cache that appears
// later is preloaded too.
func TestPreloadCompletesSmallTables(t *testing.T) {
	keys := numberedKeys("k", 40_000)
	db := sizedTables{newMemoryDatabase(), map[string][]string{"large": keys, "small": keys[:5000]}}
	db.insert(t, keys...)
	r := &rig{t: t, cfg: kafkatest.Config(t), prefix: "rig", partitions: 1}
	cfg := r.config(0)
	cfg.Loader, cfg.Tables, cfg.Concerns = db, db, nil
	cfg.CacheBytes = 30_000 * cache.SizeOf(keys[10_000], db.rows[keys[10_000]])
	for _, name := range []string{"large", "small"} {
		cfg.Concerns = append(cfg.Concerns, Served{
			Definition: enginetest.ListDefinition(name), Partitions: 1, Preload: true,
			Topics: engine.Topics{
				Process: "rig." + name + ".process", State: name + ".state", Storage: name + ".storage", DeadLetter: name + ".dead",
			},
		})
	}
	p, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { p.preloader.run(ctx) })
	defer running.Wait()
	defer cancel()

	copies := map[string]*engine.WarmCopy{}
	p.standby.mu.Lock()
	for _, c := range cfg.Concerns {
		tp := logrecord.TopicPartition{Topic: c.Topics.Process}
		p.standby.copies[tp] = engine.NewWarmCopy(tp, p.served[tp.Topic], logrecord.AppliedOffset{})
		copies[c.Definition.Name] = p.standby.copies[tp]
	}
	p.standby.mu.Unlock()
	supervise.Signal(p.preloader.wake)
	testkit.Until(t, "the cache is full", func() bool {
		return p.standby.status().Instances > 29_000 && p.preloader.pending() == 0
	})
	cancel()
	running.Wait()
	if n, _, _ := copies["small"].Size(); n != 5000 || p.standby.status().Bytes > cfg.CacheBytes {
		t.Errorf("%d instances of the small table in %d bytes, want 5000 in at most %d", n, p.standby.status().Bytes, cfg.CacheBytes)
	}

	// Changes of the small table displace the preloaded rows of the large one, even beyond an equal share.
	p.standby.mu.Lock()
	defer p.standby.mu.Unlock()
	const changed = 20_000
	for i, key := range keys[5000 : 5000+changed] {
		value, err := proto.Marshal(&rkcyv1.Change{Key: key, After: db.rows[key]})
		if err == nil {
			err = copies["small"].AddChange(logrecord.Record{Key: []byte(key), Value: value, Offset: int64(i), Sequence: uint64(i + 1)})
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := copies["small"].Advance(logrecord.AppliedOffset{Next: changed, Number: changed}); err != nil {
		t.Fatal(err)
	}
	p.standby.trim()
	if n, _, _ := copies["small"].Size(); n < changed {
		t.Errorf("the small table has %d instances, want at least the %d that have changed", n, changed)
	}
}

// slowRows is a database that takes 10 ms for each row.
type slowRows struct{ *memoryDatabase }

func (d slowRows) LoadWithDeleted(
	ctx context.Context, concern string, keys []string, deleted logrecord.DeletedVersions,
) (map[string]*rkcyv1.Instance, error) {
	time.Sleep(time.Duration(len(keys)) * 10 * time.Millisecond)
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	return d.memoryDatabase.LoadWithDeleted(ctx, concern, keys, deleted)
}

func TestPreloadKeepsQueriesShortOnSlowDatabase(t *testing.T) {
	keys := numberedKeys("k", 2000)
	db := sizedTables{newMemoryDatabase(), map[string][]string{"list": keys}}
	db.insert(t, keys...)
	cfg := (&rig{t: t, cfg: kafkatest.Config(t), prefix: "rig", partitions: 1}).config(0)
	cfg.Loader, cfg.Tables, cfg.LoadTimeout, cfg.CacheBytes = slowRows{db.memoryDatabase}, db, 2*time.Second, 1<<20
	preloading(&cfg)
	p, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	tp := logrecord.TopicPartition{Topic: cfg.Concerns[0].Topics.Process}
	p.standby.copies[tp] = engine.NewWarmCopy(tp, p.served[tp.Topic], logrecord.AppliedOffset{})
	synctest.Test(t, func(t *testing.T) {
		err := p.preloader.preload(t.Context(), cfg.Concerns[0], cfg.CacheBytes)
		if n := p.standby.status().Instances; err != nil || n != len(keys) {
			t.Errorf("one scan has loaded %d of %d rows (%v)", n, len(keys), err)
		}
	})
}

func TestPreloadGivesUpWhileEveryRowIsRejected(t *testing.T) {
	keys := numberedKeys("k", 20_000)
	db := sizedTables{newMemoryDatabase(), map[string][]string{"list": keys}}
	db.insert(t, keys...)
	row := db.rows[keys[0]]
	var warm *engine.WarmCopy
	queries := 0
	evictDuringQuery := func() {
		queries++
		version := warm.View().Lookup("other").Version
		warm.Preload([]engine.Offer{{View: warm.View(), Key: "other", Version: version, Instance: row}}, 1<<20)
		warm.DropUnused(1)
	}
	cfg := (&rig{t: t, cfg: kafkatest.Config(t), prefix: "rig", partitions: 1}).config(0)
	cfg.Loader, cfg.Tables = slowLoader{db.memoryDatabase, evictDuringQuery}, db
	cfg.CacheBytes = 2 * maxPreloadRows * cache.SizeOf(keys[len(keys)-1], row)
	preloading(&cfg)
	p, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	tp := logrecord.TopicPartition{Topic: cfg.Concerns[0].Topics.Process}
	warm = engine.NewWarmCopy(tp, p.served[tp.Topic], logrecord.AppliedOffset{})
	p.standby.copies[tp] = warm
	synctest.Test(t, func(t *testing.T) {
		if err := p.preloader.preload(t.Context(), cfg.Concerns[0], cfg.CacheBytes); err != nil {
			t.Error(err)
		}
	})
	// The whole table takes more than 100 queries.
	if queries > 30 || p.standby.status().Instances > 0 || p.preloader.pending() > 0 {
		t.Errorf("%d queries have loaded %d rows, and left %d partitions; want at most 30, and none of either",
			queries, p.standby.status().Instances, p.preloader.pending())
	}
}
