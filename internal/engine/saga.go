package engine

import (
	"github.com/rocketcycle/rocketcycle/internal/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// compensationTries is the number of rejections of a compensation after which its saga is
	// stuck.
	compensationTries = 10
	// The pause between tries doubles from compensationPauseMs to maxCompensationPauseMs.
	compensationPauseMs    = 100
	maxCompensationPauseMs = 10_000
)

// hasEffects reports whether v belongs to a saga that has already committed a visit or may have
// made an external call.
func hasEffects(v *rkcyv1.Visit) bool {
	return txnplan.IsSaga(v.GetTxn()) && (v.GetVisit() > 0 || len(v.GetResults()) > 0)
}

// withTries returns a copy of an undo visit with its count of failed tries replaced.
func withTries(v *rkcyv1.Visit, tries uint32) *rkcyv1.Visit {
	return &rkcyv1.Visit{Txn: v.GetTxn(), Attempt: v.GetAttempt(), Visit: v.GetVisit(), Results: v.GetResults(), Undo: v.GetUndo(), Tries: tries}
}

// retryCompensation schedules the next try of a rejected compensation, or leaves it to an operator.
// Failures due to an unavailable database are not counted.
func (x *executor) retryCompensation(p *partition, v *rkcyv1.Visit, err *txn.Error) {
	tries := v.GetTries()
	if err.Code != errcode.Unavailable {
		tries++
	}
	if tries < compensationTries {
		pause := min(int64(compensationPauseMs)<<max(tries, 1)>>1, maxCompensationPauseMs)
		x.out.suspend(p, &timers.Timer{Visit: withTries(v, tries), DueMs: x.env.nowMs + pause})
		return
	}
	x.env.stats.Stuck++
	x.env.cfg.Logger.Error("a saga is stuck because its compensation keeps failing", "txn_id", txn.ID(v.GetTxn().GetId()).String(),
		"concern", p.concern.Name(), "error", err)
	x.out.suspend(p, &timers.Timer{Visit: withTries(v, tries), Stuck: true})
	x.resolve(p, v, protocol.Stuck(v, err))
}

// retryStuck resumes the stuck compensations of a transaction at an operator's request.
func (x *executor) retryStuck(p *partition, r *rkcyv1.Retry) {
	for _, t := range p.timers.Of(txn.ID(r.GetTxnId())) {
		if !t.Stuck {
			continue
		}
		// Save the timer even though it is already due. If its instance must be loaded first, the
		// timer cannot fire in this batch, and so must survive a takeover.
		p.timers.Remove(t)
		t.Visit, t.Stuck, t.DueMs = withTries(t.Visit, 0), false, x.env.nowMs
		p.timers.Add(t)
		x.fireTimers(p)
	}
}

// rejectMisroutedSaga handles a well-formed visit of a saga that cannot run in this partition. A
// forward visit is rejected, which undoes the saga. A compensation is routed again, up to
// compensationTries times.
func (x *executor) rejectMisroutedSaga(p *partition, v *rkcyv1.Visit, err *txn.Error) {
	if !protocol.Undoing(v) {
		x.reject(p, v, err)
	} else if again := withTries(v, v.GetTries()+1); again.GetTries() < compensationTries {
		x.forward(p, again)
	} else {
		x.rejectUnroutable(p, again, err)
	}
}
