package livelist_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestLinearizableListWaitsForAcknowledgedChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, rkcyimpl.Concern{})
		h := w.edge(0)
		w.do(func() { w.change("a", &rpgv1.Character{}) }) // no report covers it yet
		w.client(txn.Caller{}, "").subscribe(h).expect("[]")
		writer, other := w.client(txn.Caller{}, ""), w.client(txn.Caller{}, `id = "b"`)
		writer.in.Linearizable, other.in.Linearizable = true, true
		writer.subscribe(h).expect("")
		other.subscribe(h).expect("") // its wait does not depend on whether the change matches
		w.do(w.report)
		writer.expect("[a]")
		other.expect("[]")

		// With another subscriber, the window stays in memory.
		w.do(func() {
			w.down = true
			w.change("b", &rpgv1.Character{})
		})
		writer.subscribe(h).expect("")
		w.do(w.report)
		writer.expect("[b]")
	})
}

func TestListIsStaleWhileCutsAreHeldBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, rkcyimpl.Concern{})
		c := w.client(txn.Caller{}, "")
		c.heartbeat = 3 * time.Second
		c.subscribe(w.edge(0)).expect("[]")
		time.Sleep(6 * time.Second)
		c.expect("heartbeat heartbeat")
		w.do(func() { w.change("a", &rpgv1.Character{}) })
		time.Sleep(9 * time.Second)
		c.expect("heartbeat stale stale")
		w.do(w.report)
		time.Sleep(3 * time.Second)
		c.expect("[a] heartbeat")
	})
}

func TestListIsStaleWhileAcknowledgedChangeIsNotFlushed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, rkcyimpl.Concern{})
		c := w.client(txn.Caller{}, "")
		c.heartbeat = 4500 * time.Millisecond
		c.subscribe(w.edge(0)).expect("[]")
		w.do(func() { w.numbers[0]++ })
		time.Sleep(9 * time.Second)
		c.expect("heartbeat stale")
	})
}

func TestBusyListIsNotStale(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, rkcyimpl.Concern{})
		c := w.client(txn.Caller{}, `id = "b"`)
		c.heartbeat = 5 * time.Second
		c.subscribe(w.edge(0)).expect("[]")
		for range 100 {
			w.do(func() {
				w.report()
				w.change("a", &rpgv1.Character{}) // so one is always waiting
			})
			time.Sleep(100 * time.Millisecond)
		}
		c.expect("heartbeat heartbeat")
	})
}

func TestListIsStaleWhileItsRefillIsSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, rkcyimpl.Concern{})
		deleted := map[string]*rpgv1.Character{}
		for i := range 50 {
			key := fmt.Sprint("k", 100+i)
			w.put(key, &rpgv1.Character{})
			deleted[key] = nil
		}
		delete(deleted, "k149")
		w.apply()
		c := w.client(txn.Caller{}, "").first(1, "")
		c.heartbeat = 3 * time.Second
		c.subscribe(w.edge(0)).expect("[k100]")
		w.do(func() { w.connectionWait = 7 * time.Second })
		w.commit(deleted)
		time.Sleep(9 * time.Second)
		c.expect("heartbeat stale [-k100 k149] heartbeat")
	})
}

func TestMaximumAgeShowsWhatMigrationHasWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, rkcyimpl.Concern{})
		w.put("a", &rpgv1.Character{})
		w.put("b", &rpgv1.Character{})
		w.apply()
		c := w.client(txn.Caller{}, "").subscribe(w.edge(0))
		c.expect("[a b]")
		w.do(func() { w.down = true })
		time.Sleep(10 * time.Minute)
		c.expect("") // the failed loads have not ended it
		w.do(func() {
			w.down = false
			for _, key := range []string{"b", "c"} {
				w.rows[key] = &rkcyv1.Instance{Version: 1, Value: w.encode(&rpgv1.Character{Id: key, Fullname: "Migrated"})}
			}
		})
		time.Sleep(5 * time.Minute)
		c.expect("[b c]")
		time.Sleep(10 * time.Minute)
		c.expect("")
	})
}

func TestListsThatStartTogetherReloadApart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const lists = 200
		w := newWorld(t, rkcyimpl.Concern{})
		h := w.edge(0)
		for i := range lists {
			w.client(txn.Caller{}, fmt.Sprintf(`id = "%d"`, i)).subscribe(h).expect("[]")
		}
		total := 0
		for range 60 {
			w.do(func() { w.queries = 0 })
			time.Sleep(5 * time.Second)
			synctest.Wait()
			w.do(func() {
				total += w.queries
				if w.queries > lists/5 {
					t.Errorf("%d of %d lists were loaded within 5 s", w.queries, lists)
				}
			})
		}
		if total != lists {
			t.Errorf("there were %d loads in five minutes, want %d", total, lists)
		}
	})
}

func TestListGrowsByPagesWhileRowsArriveAndLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const page = 600
		key := func(i int) string { return fmt.Sprint("k", 10_000+i) }
		w := newWorld(t, rkcyimpl.Concern{})
		all := map[string]*rpgv1.Character{}
		for i := range 4 * page {
			all[key(i)] = &rpgv1.Character{}
		}
		w.commit(all)
		w.apply()
		h := w.edge(0)
		c := w.client(txn.Caller{}, "").first(page, "id desc").subscribe(h)
		for n := 2; n <= 3; n++ {
			synctest.Wait()
			// The database has neither change. The second is at the end of the last page.
			newest, gone := 4*page+n-2, (5-n)*page+n
			w.commit(map[string]*rpgv1.Character{key(newest): {}, key(gone): nil})
			c.first(uint32(n*page), "id desc").subscribe(h)
			if err := c.failure(); err != nil || len(c.list.Rows) != n*page {
				t.Fatalf("got %d rows and the error %v, want %d rows", len(c.list.Rows), err, n*page)
			}
			next := newest
			for _, r := range c.list.Rows {
				for w.truth[key(next)] == nil {
					next--
				}
				if r.GetKey() != key(next) {
					t.Fatalf("row %d is %s, want %s", r.GetIndex(), r.GetKey(), key(next))
				}
				next--
			}
		}
	})
}

// A client gives a stream up after 10 s without a whole event, and then starts its update over.
func TestEventsOfLongListFitThroughSlowNetwork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const bytesPerSecond = 8 << 10
		w := newWorld(t, rkcyimpl.Concern{})
		all := map[string]*rpgv1.Character{}
		for i := range 2000 {
			all[fmt.Sprint("k", i)] = &rpgv1.Character{}
		}
		w.commit(all)
		w.apply()
		c := w.client(txn.Caller{}, "").first(2000, "").subscribe(w.edge(0))
		if err := c.failure(); err != nil || len(c.list.Rows) != len(all) {
			t.Fatalf("got %d rows and the error %v", len(c.list.Rows), err)
		}
		for _, e := range c.events {
			if size := proto.Size(e.Message()); size > 5*bytesPerSecond {
				t.Errorf("an event has %d bytes", size)
			}
		}
	})
}
