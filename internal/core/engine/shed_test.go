package engine

import (
	"fmt"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// While the database lags, unflushed changes stay in memory up to the limit, and then new writes
// are shed. Reads and transactions that have already started continue. Without the limit, memory
// grows with every write.
func TestUnflushedChangesAreBounded(t *testing.T) {
	const bound = 4096
	for _, off := range []bool{false, true} {
		t.Run(fmt.Sprint("switched off: ", off), func(t *testing.T) {
			x := newTable(t)
			e := x.engines["alpha"].engine
			if !off {
				e.env.cfg.UnflushedBytes = bound
			}
			started := x.send(time.Hour, "beta/k0 Append", "alpha/k0 Append <0", "beta/k1 Append <1")
			x.work("beta")
			var largest, accepted, shed int64
			for range 400 {
				s := x.send(time.Hour, "alpha/k1 Append")
				x.work("alpha")
				largest = max(largest, e.env.cache.PinnedBytes())
				switch code := s.response.GetError().GetCode(); code {
				case rkcyv1.Code_CODE_UNSPECIFIED:
					accepted++
				case errcode.ResourceExhausted:
					shed++
				default:
					t.Fatalf("%v", s.response)
				}
			}
			if within, all := largest < 2*bound, accepted == 400; off == within || off != all {
				t.Errorf("%d accepted, %d shed, %d bytes in memory", accepted, shed, largest)
			}
			if got := e.Conditions(); off != (len(got) == 0) || !off && got[0].Kind != health.DatabaseBehind {
				t.Errorf("conditions while the database is behind: %v", got)
			}
			read := x.send(time.Hour, "alpha/k1 Look")
			x.work("alpha")
			wantCode(t, read, 0)
			x.rest()
			wantCode(t, started, 0)
			// Once the database catches up, writes are accepted again.
			x.database.persist(true)
			if got := e.Conditions(); len(got) > 0 {
				t.Errorf("conditions after the database caught up: %v", got)
			}
			last := x.send(time.Hour, "alpha/k1 Append")
			x.work("alpha")
			wantCode(t, last, 0)
		})
	}
}

// Repeated changes of one instance use bounded memory, however long the database is unavailable.
func TestHotInstancesWhileDatabaseIsUnavailable(t *testing.T) {
	k := newRelationRig(t, false)
	k.run(0, create("parent", "p1", "anna", ""))
	for range 1500 {
		k.run(0, do("parent", "p1", "Touch", &person{Payload: []byte("!")}))
	}
	if n := k.part("parent").instances.Unflushed(); n != 1 {
		t.Errorf("%d changes of one instance are remembered", n)
	}
	k.persist()
	if p := k.part("parent"); p.instances.Unflushed() != 0 || p.instances.Len() != 0 {
		t.Errorf("%d changes and %d instances are left", p.instances.Unflushed(), p.instances.Len())
	}
}

// If the database is stalled by the rows of some instances, deleting them must be possible although writes are shed.
func TestUnflushedInstanceCanBeDeletedAtTheLimit(t *testing.T) {
	k := newRelationRig(t, false)
	k.run(0, create("parent", "stored", "anna", ""))
	k.persist()
	k.run(0, create("parent", "unflushed", "bert", ""))
	k.engines["parent"].env.cfg.UnflushedBytes = 1
	k.run(errcode.ResourceExhausted, remove("parent", "stored"))
	k.run(errcode.ResourceExhausted, rename("parent", "unflushed", "carl"))
	k.run(0, remove("parent", "unflushed"))
}
