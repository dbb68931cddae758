package engine

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// newSlowTable returns a table in which only alpha/k0 is cached, and loads do not start until releaseLoads.
func newSlowTable(t *testing.T) *table {
	x := newTable(t)
	x.send(0, "alpha/k0 Append") // the unflushed change keeps the instance in memory
	x.rest()
	x.database.held = true
	return x
}

func (x *table) releaseLoads() {
	x.database.held = false
	x.rest()
}

func (x *table) wantWaiting(all ...*simTxn) {
	x.t.Helper()
	for _, s := range all {
		if s.responses > 0 {
			x.t.Errorf("%v has not waited: %v", s.id, s.response)
		}
	}
}

func TestMissBlocksNoOtherTransaction(t *testing.T) {
	x := newSlowTable(t)
	command, function := x.send(0, "alpha/k1 Append"), x.send(0, "alpha/k0 Append", "alpha/k1 Append")
	unhinted := x.submitFunc(request{}, lines("alpha/k0 Append", "alpha/k1 Append"))
	cached := x.send(0, "alpha/k0 Append")
	x.rest()
	wantCode(t, cached, 0)
	x.wantWaiting(command, function, unhinted)
	if n := x.part("alpha").locks.Holders(); n > 0 {
		t.Errorf("%d transactions hold locks during the load", n)
	}
	x.releaseLoads()
	for _, s := range []*simTxn{command, function, unhinted} {
		wantCode(t, s, 0)
		x.wantPaths(s, 1, "alpha/k1")
	}
	if s := x.stats("alpha"); s.Hops != 0 || s.Cache.Misses != 2 || s.Cache.Loads != 2 {
		t.Errorf("%d hops, %+v; want no hop, and one miss and one load for each of two instances", s.Hops, s.Cache)
	}
	x.wantFree()
}

func TestLoadWaitersKeepTheirOrderAcrossTakeover(t *testing.T) {
	x := newSlowTable(t)
	var want []string
	for i := range 6 {
		want = append(want, x.send(0, "alpha/k1 Append").id.String())
		x.rest()
		if i == 2 {
			x.takeOver("alpha")
		}
	}
	x.releaseLoads()
	states := x.checker.history["alpha/k1"]
	if got := states[len(states)-1].is.GetPaths(); !slices.Equal(got, want) {
		t.Errorf("order %v, want %v", got, want)
	}
	x.wantFree()
}

func TestLoadWaiterEndsWithoutItsLoad(t *testing.T) {
	for code, end := range map[errcode.Code]func(*table, *simTxn){
		errcode.Cancelled:        (*table).cancel,
		errcode.DeadlineExceeded: func(x *table, _ *simTxn) { x.now = x.now.Add(2 * time.Hour) },
	} {
		x := newSlowTable(t)
		s := x.send(0, "alpha/k0 Append", "beta/k0 Append")
		x.rest()
		x.wantLock(s, "alpha/k0", "intent")
		end(x, s)
		x.rest()
		wantCode(t, s, code)
		x.releaseLoads()
		if n := x.stats("beta").Cache.Loads; n > 0 {
			t.Errorf("%v: %d loads for a visit that has ended", code, n)
		}
		x.forget()
		x.wantFree()
	}
}

// startLoad returns the only Load that is due, after it has read the given rows.
func (s *stepper) startLoad(rows map[string]*rkcyv1.Instance) *Load {
	s.tb.Helper()
	loads := s.Loads()
	if len(loads) != 1 {
		s.tb.Fatalf("%d loads, want 1", len(loads))
	}
	loads[0].Run(testDatabase{rows: rows})
	return loads[0]
}

// flush commits the batch, lets the database apply it, and evicts all that may be evicted.
func (s *stepper) flush() {
	s.commit()
	s.Step(Input{Now: stepTime, Applied: map[logrecord.TopicPartition]uint64{s.tp: s.env.partitions[s.tp].changes}})
	s.commit()
}

// scanKeys passes the keys of a table to the scan that is due, and returns that scan.
func (s *stepper) scanKeys(tableVersion string, keys ...string) *KeyScan {
	s.tb.Helper()
	s.Step(Input{Now: stepTime, TableVersions: map[string]string{"alpha": tableVersion}})
	scan := s.NextKeyScan()
	if scan == nil || scan.AddKeys(keys) != nil {
		s.tb.Fatal("the table cannot be scanned")
	}
	return scan
}

func (s *stepper) endScan(scan *KeyScan) { s.Step(Input{Now: stepTime, KeyScans: []*KeyScan{scan}}) }

// needsDatabase reports whether a command on a key needs a load.
func (s *stepper) needsDatabase(command, key string) bool {
	before := len(s.database.loads)
	s.step(s.request(command, key))
	s.flush()
	return len(s.database.loads) > before
}

// In the headroom of a batch, no waiter resumes, but local visits still run.
func TestLocalVisitDoesNotOvertakeLoadWaiter(t *testing.T) {
	s := newStepper(t, 0)
	s.Step(Input{Now: stepTime, Records: []logrecord.Record{s.request("Append", "a")}})
	load := s.startLoad(s.database.Load("alpha", []string{"a"}).Instances)
	s.out.bytes = s.env.cfg.limits.full() - s.env.cfg.headroom()
	s.Step(Input{Now: stepTime, Loads: []*Load{load}})

	later := &rkcyv1.ProcessRecord{}
	if err := proto.Unmarshal(s.request("Append", "a").Value, later); err != nil {
		t.Fatal(err)
	}
	s.executor.forward(s.env.partitions[s.tp], later.GetVisit())
	s.executor.drain()
	if stats := s.env.stats; stats.LocalVisits != 1 || stats.Visits > 0 {
		t.Errorf("%d visits have stayed in memory, and %d have run before the waiter; want 1 and 0", stats.LocalVisits, stats.Visits)
	}
}

func TestOldRowIsNotInstalled(t *testing.T) {
	s := newStepperWithCache(t, 0, 0)
	s.endScan(s.scanKeys("1"))
	p := s.env.partitions[s.tp]
	s.loader.request(p, "a") // a prefetch
	slow := s.startLoad(nil)
	s.step(s.request("create", "a"))
	s.flush()
	s.Step(Input{Now: stepTime, Loads: []*Load{slow}})
	if got := p.instances.Peek("a"); got.GetVersion() != 1 {
		t.Errorf("the cache has %v, want the created instance", got)
	}
	s.commit()
	if p.instances.Len() > 0 {
		t.Error("the instance is still retained")
	}
}

func TestLoadsAreBatchedAndBounded(t *testing.T) {
	s := newStepper(t, 0)
	for i := range 3 * maxLoadKeys {
		s.loader.request(s.env.partitions[s.tp], fmt.Sprint(i))
	}
	loads := s.Loads()
	if len(loads) != maxLoads/2 || len(loads[0].keys) != maxLoadKeys || len(s.Loads()) > 0 {
		t.Fatalf("%d loads of one table are running, want %d with %d keys each", len(loads), maxLoads/2, maxLoadKeys)
	}
	s.Step(Input{Now: stepTime, Loads: loads[1:]})
	s.startLoad(nil)
}

func TestShedVisitsLeaveNoLoads(t *testing.T) {
	s := newStepper(t, 0)
	s.env.cfg.waitingBytes = -1
	s.Step(Input{Now: stepTime, Records: []logrecord.Record{s.request("Look", "a")}})
	if loads := s.Loads(); s.env.stats.Shed != 1 || len(loads) > 0 || s.loader.fetches > 0 {
		t.Errorf("%d visits were shed, with %d loads and %d fetches; want 1, 0 and 0", s.env.stats.Shed, len(loads), s.loader.fetches)
	}
}

func TestFilterSparesTheLoadsOfMissingInstances(t *testing.T) {
	s := newStepperWithCache(t, 0, 0)
	want := func(why, command, key string, load bool) {
		t.Helper()
		if got := s.needsDatabase(command, key); got != load {
			t.Errorf("%s: %s of %s needs the database: %v, want %v", why, command, key, got, load)
		}
	}
	scan := s.scanKeys("1", "scanned")
	want("the scan has not ended", "create", "evicted-during-scan", true)
	s.endScan(scan)
	want("a new key", "create", "new", false)
	for _, key := range []string{"scanned", "evicted-during-scan", "new"} {
		want("the row exists", "create", key, true)
	}
	want("a new key", "create", "new2", false)
	for _, command := range []string{"Look", "Append", "read", "delete"} {
		want("a missing key", command, "missing", false)
	}
	view := s.View(s.tp)
	if !view.Lookup("missing").Absent || view.Lookup("scanned").Absent {
		t.Error("direct reads must query the database exactly for the keys that the filter has")
	}
	if s.env.partitions[s.tp].cacheAbsence(&rkcyv1.Step{Key: "by-hand", Command: txnstate.CommandRepair}) {
		t.Error("a repair trusts the filter")
	}
	s.Step(Input{Now: stepTime, Offers: []Offer{
		{View: view, Key: "by-hand", Instance: &rkcyv1.Instance{Version: 1}, Version: view.Lookup("by-hand").Version},
	}})
	want("a row has contradicted the filter", "create", "new3", true)

	s.endScan(s.scanKeys("2"))
	want("a new key", "create", "new4", false)
	scan = s.scanKeys("3")
	want("the table version has changed", "create", "new5", true)
	s.Step(Input{Now: stepTime, TableVersions: map[string]string{}})
	s.endScan(scan)
	want("the guard was removed during the scan", "create", "new6", true)
	if s.NextKeyScan() != nil {
		t.Error("a table without a version is scanned")
	}
}

// loadsOf runs a command in a batch of its own, in a database without rows, and returns the number of loads.
func (s *stepper) loadsOf(command, key string) int {
	r := s.request(command, key)
	r.Offset = s.offset
	s.offset++
	s.Step(Input{Now: stepTime, Records: []logrecord.Record{r}})
	loads := s.Loads()
	for _, load := range loads {
		load.Run(testDatabase{})
	}
	s.Step(Input{Now: stepTime, Loads: loads})
	s.commit()
	return len(loads)
}

// A filter cannot forget a key, such as the root of a list that has become empty.
func TestDeletedKeyIsNotLoadedInEveryBatch(t *testing.T) {
	s := newStepper(t, 0)
	want := func(why, key string, loads int) {
		t.Helper()
		if got := s.loadsOf("read", key) + s.loadsOf("read", key) + s.loadsOf("read", key); got != loads {
			t.Errorf("%s: three reads of %s make %d loads, want %d", why, key, got, loads)
		}
	}
	want("there is no filter", "gone", 3)
	s.endScan(s.scanKeys("1", "gone", "busy", "idle"))
	want("the filter has the key", "gone", 1)

	s.step(s.request("delete", "busy"), s.request("delete", "idle"), s.request("read", "busy"))
	s.flush()
	want("it was read after its deletion", "busy", 0)
	want("it was forgotten after its deletion", "idle", 1)

	p := s.env.partitions[s.tp]
	p.loads.deleted = logrecord.DeletedVersions{logrecord.GroupOf("never"): 7}
	want("another key of its group was deleted", "never", 0)
	if p.instances.Has("never") {
		t.Error("a key that the filter lacks stays in memory")
	}

	s.loader.request(p, "inserted")
	slow := s.startLoad(nil)
	s.endScan(s.scanKeys("2", "gone", "inserted"))
	s.Step(Input{Now: stepTime, Loads: []*Load{slow}})
	s.commit()
	want("the table version has changed", "gone", 1)
	want("the table version has changed during its load", "inserted", 1)
}

func TestPreloadedInstancesAreEvictedFirst(t *testing.T) {
	row := (&fakeDatabase{}).Load("alpha", []string{"a"}).Instances["a"]
	s := newStepperWithCache(t, 0, 4*cache.SizeOf("a", row))
	s.step(s.request("Look", "a"))
	s.commit()
	var offers []Offer
	for _, key := range []string{"p", "q", "r", "s"} {
		offers = append(offers, Offer{View: s.View(s.tp), Key: key, Instance: row})
	}
	if full := s.Preload(s.View(s.tp), offers); !full || s.Status().Instances != 4 {
		t.Fatalf("full: %v, with %d instances; want a full cache with 4", full, s.Status().Instances)
	}
	s.step(s.request("Look", "q"), s.request("Look", "b"), s.request("Look", "c"))
	s.commit()
	s.commit()
	for key, want := range map[string]bool{"a": true, "b": true, "c": true, "q": true, "p": false, "r": false} {
		if got := s.env.partitions[s.tp].instances.Has(key); got != want {
			t.Errorf("%s is in memory: %v, want %v", key, got, want)
		}
	}
	if !s.Preload(s.View(s.tp), offers[3:]) { // the evictions have made the offer stale
		t.Error("a stale row hides that the cache is full")
	}
}

func TestTableThatIsTooLargeGetsNoFilter(t *testing.T) {
	s := newStepperWithCache(t, 0, 0)
	scan := s.scanKeys("1")
	scan.room = 100
	scan.Failed = scan.AddKeys([]string{"a"}) != nil
	s.endScan(scan)
	if !scan.Failed || !s.needsDatabase("create", "new") || s.loader.filters.dueMs["alpha"] < stepTime().UnixMilli()+largeScanRetryMs {
		t.Error("the filter has exceeded its limit, or the table is scanned again soon")
	}
}
