package txnstate

import (
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A key is closed if its request has been answered without a write. See docs/design/outcomes.md#closing-a-key.

// ErrKeyClosed returns the outcome that a lookup with Idempotency.closes stores for its key.
func ErrKeyClosed() *txn.Error {
	return txn.Errorf(errcode.FailedPrecondition,
		"a request with this idempotency key has already been answered, and has changed nothing; use a new key to try again").
		With(errdetail.Outcome, errdetail.OutcomeNone)
}

// IsKeyClosed reports whether r, which may be nil, has ErrKeyClosed. The error alone would not tell, because a saga can
// fail with the one that it has got from another platform.
func IsKeyClosed(r *rkcyv1.Response) bool {
	return r.GetFunction() == LookupFunction && r.GetError().GetCode() == errcode.FailedPrecondition &&
		r.GetError().GetDetails()[errdetail.Outcome] == errdetail.OutcomeNone
}
