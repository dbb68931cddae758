package writer_test

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// tornTxn is the transaction of loseMarker.
var tornTxn = txn.ID{15: 1}

// loseMarker commits one half of a transaction, and completes its cut number and two more while partition 0
// reports it as unresolved. The returned function commits the other half, without reporting it.
func (r *rig) loseMarker() (resolve func()) {
	r.Helper()
	credit, debit := r.thing("credit", 1), r.thing("debit", 1)
	credit.TxnId, debit.TxnId = tornTxn[:], tornTxn[:]
	credit.Attempt, debit.Attempt = 1, 1
	r.send(credit)
	for range 3 {
		r.send(r.thing("other", r.want["other"].GetAfter().GetVersion()+1))
		for i := range 3 {
			if i == 1 {
				r.cutNumber = uint64(r.ends[r.cutTopic])
			}
			report := r.progress()
			report.TimeMs = second(2).UnixMilli()
			locked := report.GetPartitions()[0]
			locked.Locked, locked.Unresolved = true, &rkcyv1.Unresolved{Attempts: []*rkcyv1.Attempt{{TxnId: tornTxn[:], Number: 1}}}
			r.writeReport(report)
		}
	}
	return func() {
		p := r.commit(debit)
		debit.CutNumber = credit.GetCutNumber()
		r.write(r.numbers(p, len(r.sent[p]))...)
	}
}

// A target waits before a transaction whose marker was lost, even if the cut outgrows a batch.
func TestLostMarkerHoldsTargetUntilResolved(t *testing.T) {
	r := newRig(t, 2)
	target := memory(r)
	r.put(r.thing("whole", 1))
	whole := r.cutNumber
	resolve := r.loseMarker()
	var w *writer.Writer
	stop := func() {}
	for range 2 { // a restart changes nothing
		stop()
		w, stop = r.start(target, func(c *writer.Config) { c.BatchMax = 1 })
		r.awaitStopped(w, "txn resolve "+tornTxn.String())
		if at, n := r.position(target), len(target.Applied()); at.CutNumber != whole || n != 1 {
			t.Fatalf("the target has cut number %d and %d changes, want %d and 1", at.CutNumber, n, whole)
		}
	}
	resolve()
	r.closeCut()
	r.awaitOffsets()
	r.check(target)
	r.awaitHealthy(w)
}
