package txnfunc

import (
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

var delivery = txn.NewSaga(txnstate.DeliveryFunction, deliver)

// deliver makes one attempt at a best-effort call. If the saga's driver asks for a retry, deliver schedules itself
// again. The pause is then spent in the database, so the calls to a dead destination take no memory.
func deliver(s txn.Saga, in *rkcyv1.Delivery) (*rkcyv1.Empty, error) {
	run, step := s.(*tx), in.GetCall()
	if err := txnstate.CheckListed(step); err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	attempt := run.newCall()
	if run.count() {
		run.add(attempt, step, nil)
	}
	_, err := attempt.Get()
	retry := attempt.step.GetResult().GetRetry()
	if retry == nil {
		return &rkcyv1.Empty{}, err
	}
	self := txn.Function{Name: txnstate.DeliveryFunction, Saga: true}
	next := txn.Invoke[*rkcyv1.Empty](self, &rkcyv1.Delivery{Call: step, Retry: retry}).At(time.UnixMilli(retry.GetDueMs()))
	// The timer is the platform's own. The write rule applies to the retry when that runs.
	schedule := txn.ScheduleCall(step.GetConcern(), step.GetKey(), retry.GetKey(), next).Trusted()
	// Without a compensation, a cancellation that arrives during this step would leave the saga stuck.
	return txn.Call(s, schedule.CompensatedBy(txn.CommandCancel)).Get()
}
