package txn

import (
	"context"
	"fmt"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Runner runs transactions. The handlers of an edge use it to submit their work. Implementations
// must be safe for concurrent use.
type Runner interface {
	// Run submits the transaction and waits for its outcome. Every error is, or wraps, an *Error.
	Run(ctx context.Context, b *Builder) (*Result, error)
}

// MaxTimeout is the maximum time from the start of a transaction to its deadline. A context with a
// later deadline is rejected.
const MaxTimeout = 24 * time.Hour

// WithExplain returns a context in which Run describes a transaction instead of running it. The
// plan is returned as an Error with errcode.Aborted and the detail errdetail.Plan set to
// "explained". Nothing is written.
//
// Read-only transactions are both described and run, because the caller may need their results to build its next
// transaction. Run returns those results normally and saves the plans. For the first transaction that writes, the
// message of the returned Error lists the saved plans, followed by that transaction's own plan.
func WithExplain(ctx context.Context) context.Context {
	return txnctx.WithExplanation(ctx)
}

// WithIdempotency returns a context whose transactions all belong to one idempotent request. A
// retry with the same key and fingerprint gets their original results instead of running them
// again. The fingerprint identifies the request's content, typically as a hash; if it is nil, the
// steps of each transaction are used instead.
//
// The request's writing transactions run one at a time. A retry must run the same commands on the
// same instances in the same order. Otherwise the first transaction that differs, and all later
// writes, fail with errcode.AlreadyExists and the detail errdetail.OriginalTxnID. Payloads and the
// keys of created instances may differ; the original values remain in effect, so read generated
// values from the results. Reads may differ freely.
func WithIdempotency(ctx context.Context, key string, fingerprint []byte) (context.Context, error) {
	switch {
	case key == "":
		return nil, Errorf(errcode.InvalidArgument, "the idempotency key is empty")
	case len(key) > txnplan.MaxIdempotencyKeyBytes:
		return nil, Errorf(errcode.InvalidArgument, "the idempotency key has %d bytes; at most %d are allowed", len(key), txnplan.MaxIdempotencyKeyBytes)
	case !utf8.ValidString(key):
		return nil, Errorf(errcode.InvalidArgument, "the idempotency key is not valid UTF-8")
	}
	return txnctx.WithKey(ctx, key, fingerprint), nil
}

// Result is the outcome of a committed transaction.
type Result struct {
	// ID is the transaction's id.
	ID ID
	// Attempts is the number of times the transaction started. It is 1 if there was no conflict.
	Attempts int
	// Repeated is true if an earlier request had the same idempotency key. ID and Steps then come
	// from the original transaction.
	Repeated bool
	// Steps holds the serialized results in the order in which the steps were added. Use
	// Handle.Result to decode one.
	Steps []*rkcyv1.StepResult

	builder *Builder
}

// NewResult returns a Result that can be read with the handles of b. Only implementations of Runner
// need it.
func (b *Builder) NewResult(id ID, steps []*rkcyv1.StepResult) *Result {
	return &Result{ID: id, Attempts: 1, Steps: steps, builder: b}
}

// Raw returns the serialized result of step i.
func (r *Result) Raw(i int) []byte { return r.Steps[i].GetValue() }

// Version returns the version of the instance that step i read or wrote.
func (r *Result) Version(i int) uint64 { return r.Steps[i].GetVersion() }

// step returns the result of the step, or an error if r belongs to another transaction.
func (h *Handle[R]) step(r *Result) (*rkcyv1.StepResult, error) {
	switch {
	case r == nil:
		return nil, Errorf(errcode.Internal, "the result for step %d is nil; check the error of Run first", h.index)
	case r.builder != h.builder:
		return nil, Errorf(errcode.Internal, "step %d does not belong to transaction %v; use the result of the builder that the step was added to", h.index, r.ID)
	case h.index >= len(r.Steps):
		return nil, Errorf(errcode.Internal, "the response has no result for step %d", h.index)
	}
	return r.Steps[h.index], nil
}

// Skipped reports whether the step was skipped by SkipWhen. It returns an error if r is the result
// of another builder.
func (h *Handle[R]) Skipped(r *Result) (bool, error) {
	s, err := h.step(r)
	return s.GetSkipped(), err
}

// Result decodes the step's result. For a skipped step, it returns an empty message. It returns an
// error if r is the result of another builder.
func (h *Handle[R]) Result(r *Result) (R, error) {
	out := h.newResult()
	s, err := h.step(r)
	if err != nil {
		return out, err
	}
	if err := proto.Unmarshal(s.GetValue(), out); err != nil {
		return out, Errorf(errcode.Internal, "result of step %d: %w", h.index, err)
	}
	return out, nil
}

// Submit submits a transaction and returns its id as soon as it is in the log. Use the id to look
// up, await or watch the outcome.
//
// The transaction runs even if the processors or the database are down for a long time, and
// Builder.NotBefore can delay it by months. The time that remains until the deadline of ctx becomes
// the timeout of each attempt. Preconditions of the client's request, such as If-Match, do not
// apply to the transaction.
//
// Submit returns errcode.Unimplemented if runner can only run transactions synchronously. The
// runners provided by the platform and its edges support Submit.
func Submit(ctx context.Context, runner Runner, b *Builder) (ID, error) {
	for runner != nil {
		if r, ok := runner.(interface {
			RunFor(ctx context.Context, b *Builder, wait time.Duration) (*Result, ID, error)
		}); ok {
			_, id, err := r.RunFor(ctx, b, 0)
			return id, err
		}
		inner, ok := runner.(interface{ Unwrap() Runner })
		if !ok {
			break
		}
		runner = inner.Unwrap()
	}
	return ID{}, Errorf(errcode.Unimplemented, "this runner does not support Submit; use Run")
}

// Do runs a transaction with a single step and returns the step's result.
func Do[R proto.Message](ctx context.Context, runner Runner, s TypedStep[R]) (R, error) {
	b := New()
	h := Add(b, s)
	r, err := runner.Run(ctx, b)
	if err != nil {
		var none R
		return none, fmt.Errorf("%s %s: %w", s.Concern, s.Command, err)
	}
	return h.Result(r)
}
