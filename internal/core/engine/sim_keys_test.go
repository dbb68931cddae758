package engine

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// simIdempotency models the database table that stores idempotency records.
type simIdempotency struct {
	table idempotency.Table
	// outcomes holds the distinct outcome records in the database.
	outcomes map[txn.ID][]*rkcyv1.Response
	// customWindow replaces the default window if it is not zero.
	customWindow time.Duration
	// If down is true, lookups and scans fail.
	down bool
	// scansOff is a negative control: the filters of keys start empty.
	scansOff bool
}

func (k *simIdempotency) window() time.Duration {
	return cmp.Or(k.customWindow, defaults.IdempotencyWindow)
}

// datedKey returns a UUIDv7 built from a time and a counter.
func datedKey(at time.Time, n int) string {
	ms := at.UnixMilli()
	return fmt.Sprintf("%08x-%04x-7000-8000-%012d", ms>>16, ms&0xffff, n)
}

// newKey returns an opaque key, or a UUIDv7 from a client whose clock may be wrong.
func (ed *simEdge) newKey() string {
	n := len(ed.keyed)
	if ed.sim.rng.IntN(3) == 0 {
		return ed.sim.tag(n) + fmt.Sprintf("key%d", n)
	}
	skews := []time.Duration{0, 0, 0, 0, -2 * time.Second, -5 * time.Minute, 2 * time.Second, 72 * time.Hour}
	return ed.sim.tag(n) + datedKey(ed.sim.now.Add(skews[ed.sim.rng.IntN(len(skews))]), n)
}

// lookupStep returns the call of a transaction that closes its key.
func lookupStep() txn.Step {
	return txn.Step{Function: txnstate.LookupFunction, Access: rkcyv1.Access_ACCESS_READ, Payload: &rkcyv1.Empty{}}
}

// isClosing reports whether x was told that its key is closed.
func isClosing(x *simTxn) bool { return txnstate.IsKeyClosed(x.response) }

// retryEagerly selects a workload of retries and position requests, in which outcomes overtake markers.
func (s *sim) retryEagerly() { s.edge.retries, s.relays.on, s.env.steadiness = true, false, 4 }

// isSlow reports whether to hold back an item of an outbox. In sim.retryEagerly, the first worker's commit markers wait
// until the end of the run.
func (s *sim) isSlow(o *simOutbox, item simItem) bool {
	return s.edge.retries && o == s.cluster.workers[0].out && strings.HasPrefix(item.Topic, "process") &&
		slices.ContainsFunc(item.Split(), func(r logrecord.Record) bool {
			m := &rkcyv1.ProcessRecord{}
			s.unmarshal(r.Value, m)
			return m.GetMarker().GetCommit()
		})
}

// A position that is requested after a retry was acknowledged includes the changes of the original transaction.
func TestSimulationRetries(t *testing.T) {
	t.Parallel()
	stoppedLateAttempt := false
	for seed := uint64(1); seed <= uint64(max(*simSeeds/10, 10)); seed++ {
		s, err := runSeed(t, seed, (*sim).retryEagerly)
		if err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		isStopped := func(x *simTxn) bool { return !x.repeatOnly && isClosing(x) }
		stoppedLateAttempt = stoppedLateAttempt || slices.ContainsFunc(s.edge.keyed, isStopped)
	}
	if !stoppedLateAttempt {
		t.Error("no attempt has met a closed key")
	}
}

// storeKeys writes a block of a storage partition to the database.
func (db *simDatabase) storeKeys(tp logrecord.TopicPartition, c *rkcyv1.Change) {
	generation, _ := strconv.ParseUint(tp.Topic[strings.LastIndexByte(tp.Topic, '.')+1:], 10, 32) // the first generation has no suffix
	db.sim.idempotency.table.Insert(uint32(generation), tp.Partition, []*rkcyv1.Change{c}, db.sim.now)
	records, err := idempotency.Records(c.GetOutcomes())
	db.sim.must(err)
	k := &db.sim.idempotency
	if k.outcomes == nil {
		k.outcomes = map[txn.ID][]*rkcyv1.Response{}
	}
	for _, rec := range records {
		r, id := rec.GetOutcome(), txn.ID(rec.GetTxnId())
		if r.GetEndedMs() != 0 && !slices.ContainsFunc(k.outcomes[id], func(other *rkcyv1.Response) bool { return proto.Equal(r, other) }) {
			k.outcomes[id] = append(k.outcomes[id], r)
		}
	}
}

// outcomeOf brings the database up to date, and returns the final outcome record of a transaction.
func (s *sim) outcomeOf(x *simTxn) *rkcyv1.Response {
	s.database.persist(true)
	all := s.idempotency.outcomes[x.id]
	if len(all) == 0 {
		s.fail("%v has no outcome record", x.id)
	}
	return all[max(slices.IndexFunc(all, func(r *rkcyv1.Response) bool { return !txnstate.IsStuck(r) }), 0)]
}

// checkOutcomes fails unless the database has exactly one record of the success of each transaction that has
// written, with the response that the edge has received.
func (s *sim) checkOutcomes() {
	for _, x := range s.edge.order {
		if !x.wrote || x.last == nil || x.last.GetError() != nil {
			continue
		}
		var found []*rkcyv1.Response
		for _, r := range s.idempotency.outcomes[x.id] {
			if r.GetError() == nil {
				r = proto.CloneOf(r)
				idempotency.StripDetails(r)
				r.Edge = x.last.GetEdge()
				found = append(found, r)
			}
		}
		if len(found) != 1 || !proto.Equal(found[0], x.last) {
			s.fail("%v has the response %v, but the outcome records %v", x.id, x.last, found)
		}
	}
}

// evictKeys evicts idempotency records, and often all that may be evicted.
func (cl *simCluster) evictKeys(e *Engine) {
	limit := e.env.cfg.IdempotencyBytes
	if !cl.sim.table && cl.sim.rng.IntN(2) == 0 {
		e.env.cfg.IdempotencyBytes = 0
	}
	e.keys.evict()
	e.env.cfg.IdempotencyBytes = limit
}

// lookUpKeys implements Database.LoadKeys for a database that is sometimes unavailable.
func (cl *simCluster) lookUpKeys(keys []string, calm bool) (l KeyLookup) {
	k := &cl.sim.idempotency
	if k.down || !calm && cl.sim.rng.IntN(10) == 0 {
		return KeyLookup{Err: errDatabaseDown()}
	}
	l.Since = cl.sim.now.Add(-k.window())
	l.Found, l.Err = k.table.Load(keys, l.Since)
	cl.sim.must(l.Err)
	return l
}

// lookupFailed reports whether x was rejected because its key could not be looked up in time. Its client must then be
// told that the outcome is unknown.
func (*simChecker) lookupFailed(x *simTxn) bool {
	err := x.response.GetError()
	return err.GetCode() == errcode.Unavailable && err.GetDetails()[errdetail.Outcome] == errdetail.OutcomeUnknown &&
		x.response.GetOriginalTxnId() == nil
}

// flushKeys copies the idempotency records from the storage topic to the database. It applies the
// other changes too, without the checks that simDatabase.persist makes.
func (x *table) flushKeys() {
	for _, c := range simConcerns {
		for i := range x.partitions {
			tp := logrecord.TopicPartition{Topic: "storage." + c, Partition: i}
			for _, r := range x.brokers.read(tp, x.database.applied[tp].Next) {
				if r.Sequence != x.database.applied[tp].Number+1 {
					continue
				}
				change := &rkcyv1.Change{}
				x.unmarshal(r.Value, change)
				x.database.store(tp, change)
				x.database.applied[tp] = logrecord.AppliedOffset{Next: r.Next(), Number: r.Sequence}
			}
			for _, w := range x.cluster.workers {
				w.engine.advance(logrecord.TopicPartition{Topic: processTopic(c), Partition: i}, x.database.applied[tp].Number)
			}
		}
	}
}
