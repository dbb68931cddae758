package engine

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/event"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// simSizes makes a simulation run with size limits that are small enough for its events and
// before-images to reach them.
type simSizes struct {
	// limits is zero for the production limits.
	limits sizeLimits
	// eventBytes is the size of the event that each Append of a transaction publishes.
	eventBytes func(txn.ID) int
}

// bulkKeys is the number of instances for bulk transactions. All are in partition 0 of alpha.
const bulkKeys = 90

func bulkKey(i int) string { return fmt.Sprintf("b%d0", i) }

// shrink switches to small limits, and makes all Concerns keep before-images and publish events.
func (s *sim) shrink() {
	s.sizes.limits = sizeLimits{record: 32 << 10}
	s.sizes.eventBytes = func(id txn.ID) int { return s.sizes.limits.events() * int(id[0]) / 250 } // a few are too large
	for _, c := range simConcerns {
		served := s.served[processTopic(c)]
		def := modelOf(served).Definition
		def.Before, def.Commands = true, slices.Clone(def.Commands)
		appendCommand := &def.Commands[slices.IndexFunc(def.Commands, func(c rkcyimpl.Command) bool { return c.Name == "Append" })]
		run := appendCommand.Run
		appendCommand.Run = func(ctx concern.Context, instance, payload proto.Message) (proto.Message, error) {
			ctx.Publish(&event.BillPaid{BillId: strings.Repeat("x", s.sizes.eventBytes(ctx.TxnID()))})
			return run(ctx, instance, payload)
		}
		var err error
		served.Model, err = datamodel.New(def)
		s.must(err)
	}
	for i := range bulkKeys {
		l := &list{Value: []byte(bulkKey(i))}
		s.database.rows["alpha/"+bulkKey(i)] = &rkcyv1.Instance{Value: s.marshal(l), Version: 1}
		s.checker.history["alpha/"+bulkKey(i)] = []state{{is: l}}
	}
}

// inventBulk sometimes makes x a transaction with many locks in one partition, and reports whether it did.
func (ed *simEdge) inventBulk(x *simTxn) bool {
	if ed.sim.sizes.limits.record == 0 || ed.sim.rng.IntN(12) > 0 {
		return false
	}
	for i := range min(1+ed.sim.rng.IntN(2*bulkKeys), bulkKeys) {
		x.steps = append(x.steps, txn.Step{Concern: "alpha", Key: bulkKey(i), Command: "Append"})
	}
	x.steps = append(x.steps, txn.Step{Concern: "beta", Key: simKey(0), Command: "Append"})
	return true
}

// stopsAt reports whether a worker would leave an input record for the next batch. With the
// production limits it always returns false, so that the simulation exercises deferred messages
// more often. The map holds the offset of the last input taken from each partition.
func (cl *simCluster) stopsAt(e *Engine, in *message, last map[*partition]int64) bool {
	offset, ok := last[in.part]
	if cl.sim.sizes.limits.record != 0 && e.out.isFull() && (!ok || offset != in.record.Offset) {
		return true
	}
	if !isDirect(&in.record) {
		last[in.part] = in.record.Offset
	}
	return false
}

// checkSizes fails if the brokers would reject a commit or one of its effects.
func (ch *simChecker) checkSizes(b *Batch, commit []byte) {
	limits := sizeLimits{cmp.Or(ch.sim.sizes.limits.record, defaultRecordBytes)}
	if len(commit) > limits.commit() {
		ch.sim.fail("a commit has %d bytes; the limit is %d", len(commit), limits.commit())
	}
	for _, list := range [][]logrecord.Record{b.state, b.StateRecords, b.Changes, b.Messages, b.Responses} {
		for _, aggregated := range list {
			for _, r := range aggregated.Split() { // aggregated records have a separate limit, which does not shrink
				if n := len(r.Key) + len(r.Value); n > limits.record*5/2 {
					ch.sim.fail("a record for %s has %d bytes; the limit is %d", r.Topic, n, limits.record*5/2)
				}
			}
		}
	}
}

// checkExtras fails unless a change has the previous value of its instance and the events of its transaction.
func (ch *simChecker) checkExtras(at string, c *rkcyv1.Change) {
	if ch.sim.sizes.limits.record == 0 || ch.sim.table {
		return
	}
	var before *list
	if c.Before != nil {
		before = &list{}
		ch.sim.unmarshal(c.GetBefore(), before)
	}
	if want := ch.history[at][len(ch.history[at])-1].is; !proto.Equal(before, want) {
		ch.sim.fail("%s: the before-image is %v, want %v", at, before, want)
	}
	x, after := ch.sim.edge.txns[txn.ID(c.GetTxnId())], &list{}
	if x.saga || x.uses(txn.CommandCreate) || x.uses(txn.CommandDelete) {
		return
	}
	ch.sim.unmarshal(c.GetAfter().GetValue(), after)
	if want := len(after.GetPaths()) - len(before.GetPaths()); len(c.GetEvents()) != want {
		ch.sim.fail("%s: %v published %d events, want %d", at, x.id, len(c.GetEvents()), want)
	}
}

func TestSimulationWithSmallLimits(t *testing.T) {
	t.Parallel()
	first, n := uint64(1), uint64(max(*simSeeds/12, 8))
	if *simSeed != 0 {
		first, n = *simSeed, 1
	}
	var deferred uint64
	rejected, bulk := 0, 0
	for seed := first; seed < first+n; seed++ {
		s, err := runSeed(t, seed, func(s *sim) {
			s.verbose = *simSeed != 0
			s.shrink()
			if seed%4 == 0 {
				s.move()
			}
		})
		if err != nil {
			t.Fatalf("seed %d (run it again with -sim.seed=%d): %v", seed, seed, err)
		}
		deferred += s.cluster.stats.Deferred
		for _, x := range s.edge.order {
			switch failure := x.response.GetError(); {
			case failure.GetDetails()[errdetail.LimitBytes] != "":
				rejected++
			case failure == nil && len(x.steps) > 10:
				bulk++
			}
		}
	}
	t.Logf("%d messages deferred, %d transactions too large, %d bulk transactions committed", deferred, rejected, bulk)
	if *simSeed == 0 && (deferred == 0 || rejected == 0 || bulk == 0) {
		t.Error("the limits were not reached")
	}
}
