package logreader

import (
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Erased returns a copy of a response without application data: it has no value, no calls, no transaction, and
// no error text. The copy has the same Rank as r and yields the same Decision.
func Erased(r *rkcyv1.Response) *rkcyv1.Response {
	erased := &rkcyv1.Response{
		TxnId: r.GetTxnId(), OriginalTxnId: r.GetOriginalTxnId(), Attempts: r.GetAttempts(), AbortedLocks: r.GetAbortedLocks(),
		CutNumber: r.GetCutNumber(), EndedMs: r.GetEndedMs(), SagaAttempt: r.GetSagaAttempt(), Commits: r.GetCommits(),
	}
	if r.GetError() == nil {
		return erased
	}
	erased.Error = &rkcyv1.Error{
		Code: r.GetError().GetCode(), Message: "the transaction failed, and the cause has been erased",
		Details: map[string]string{},
	}
	for name, value := range r.GetError().GetDetails() {
		switch name {
		case errdetail.Function, errdetail.Saga, errdetail.Step, errdetail.Kept, errdetail.Outcome:
			erased.Error.Details[name] = value
		case errdetail.Precondition: // keep it non-empty: an idempotent retry uses it to recognize a failed precondition
			erased.Error.Details[name] = "erased"
		}
	}
	return erased
}
