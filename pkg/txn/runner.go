package txn

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Runner runs transactions. The handlers of an edge use it to submit their work. Implementations
// must be safe for concurrent use.
type Runner interface {
	// Run runs a function or a single command as a transaction, and waits for its outcome. Every error is, or
	// wraps, an *Error. [Do] is the typed form.
	Run(ctx context.Context, s Step) (*Result, error)
}

// MaxTimeout is the maximum time from the start of a transaction to its deadline. A context with a
// later deadline is rejected.
const MaxTimeout = 24 * time.Hour

// WithIdempotency returns a context for a request whose write takes effect at most once, however often it is retried
// with the same key and fingerprint. The edge calls it for a request with an Idempotency-Key header. Call it yourself
// if the key comes from elsewhere, such as the id of the event in a webhook. The fingerprint identifies the request's
// content, typically as a hash; if it is nil, the step that writes is used instead.
//
// The key belongs to the caller in ctx, like a key in a request's header: another caller's use of it is unrelated. To
// make a transaction take effect once among all callers, pass a context with the zero Caller (see [WithCaller]), and
// a key that no client can choose. All anonymous users count as one caller, whose keys must be random UUIDs.
//
// A request may read freely, but has only one transaction that writes. Running that again in the same context is a retry,
// and any other write fails. The reads of a retry return current data. Its write gets the stored result if it is the same
// step as before, so let a function generate keys, secrets and times. For an end user, the step must also be marked with
// [TypedStep.Final], and follow no read. Otherwise it fails with errcode.FailedPrecondition, and with the detail
// errdetail.OutcomeKept if the earlier write has committed.
func WithIdempotency(ctx context.Context, key string, fingerprint []byte) (context.Context, error) {
	if err := txnctx.CheckKey(txnctx.CallerOf(ctx), key); err != nil {
		return nil, Errorf(errcode.InvalidArgument, "%s", err)
	}
	return txnctx.WithKey(ctx, key, fingerprint), nil
}

// Result is the outcome of a committed transaction.
type Result struct {
	// ID is the transaction's id.
	ID ID
	// Attempts is the number of times the transaction started. It is 1 if there was no conflict.
	Attempts int
	// Repeated is true if an earlier request had the same idempotency key. The other fields then come
	// from the original transaction.
	Repeated bool
	// Value is the serialized message that the function or command returned. TypedStep.Result decodes it.
	Value []byte
	// Version is the version of the transaction's subject after the commit (see Tx.About). It is 0 if there is
	// no subject, or if that instance does not exist.
	Version uint64
}

// Submit submits a transaction and returns its id as soon as it is in the log. Use the id to look
// up, await or watch the outcome.
//
// The transaction runs even if the processors or the database are down for a long time. The time that remains until the
// deadline of ctx becomes the timeout of each attempt.
//
// Submit cannot check a precondition of the client's request, such as If-Match, so it fails if there is one. Nor can it
// tell whether an earlier request had the same idempotency key, in which case s does not run, and the id leads to the
// earlier outcome. So do not give the client a key or other value that you have generated for s: it may never be stored.
// In a unary method of an edge, pass s.Final() to declare that the method returns only the id, or Submit fails.
//
// Submit returns errcode.Unimplemented if runner can only run transactions synchronously. The
// runners provided by the platform and its edges support Submit, but a type that wraps one does not.
func Submit[R proto.Message](ctx context.Context, runner Runner, s TypedStep[R]) (ID, error) {
	r, ok := runner.(interface {
		RunFor(ctx context.Context, s Step, wait time.Duration) (*Result, ID, error)
	})
	if !ok {
		return ID{}, Errorf(errcode.Unimplemented, "this runner does not support Submit; use Run")
	}
	_, id, err := r.RunFor(ctx, s.Step, 0)
	return id, err
}

// Do runs a function or a single command as a transaction, and returns its result.
func Do[R proto.Message](ctx context.Context, runner Runner, s TypedStep[R]) (none R, _ error) {
	r, err := runner.Run(ctx, s.Step)
	if err != nil {
		return none, fmt.Errorf("%s: %w", s.String(), err)
	}
	return s.Result(r)
}
