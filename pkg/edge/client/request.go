package client

import (
	"context"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// UnknownOutcomeError reports that a request may or may not have taken effect, or may still take effect. Test for it
// before looking at the code, which is that of the last attempt. Its status has the detail errdetail.Outcome.
type UnknownOutcomeError struct {
	// IdempotencyKey makes it safe to send the same request again; see WithIdempotencyKey. It is empty if the method
	// ignores keys.
	IdempotencyKey string
	// Err is the error of the last attempt.
	Err error
}

// Error returns the text of the status, and the key.
func (e *UnknownOutcomeError) Error() string {
	text := e.GRPCStatus().String()
	if e.IdempotencyKey != "" {
		text += "; retry only with the idempotency key " + e.IdempotencyKey
	}
	return text
}

// Unwrap returns Err.
func (e *UnknownOutcomeError) Unwrap() error { return e.Err }

// GRPCStatus lets package status convert the error.
func (e *UnknownOutcomeError) GRPCStatus() *status.Status {
	return outcome.Unknown(status.Convert(e.Err))
}

// CommittedError reports that a request has taken effect, but that its response was lost and cannot be repeated. It is
// not a failure: read the data to see the result, and do not send the request again. Its code is Unknown, so that no
// handler of an application's refusals takes it for one.
type CommittedError struct {
	// TxnID is the id of the transaction that has committed.
	TxnID string

	status *status.Status
}

func newCommittedError(st *status.Status) *CommittedError {
	p := st.Proto()
	p.Code = int32(codes.Unknown)
	return &CommittedError{TxnID: outcome.Info(st).GetMetadata()[errdetail.TxnID], status: status.FromProto(p)}
}

// Error implements error.
func (e *CommittedError) Error() string {
	return "the request has taken effect, in transaction " + e.TxnID + ", but its response was lost"
}

// GRPCStatus lets package status convert the error.
func (e *CommittedError) GRPCStatus() *status.Status { return e.status }

// IsRecorded reports whether err is the outcome that the platform keeps for the request's idempotency key. A call
// knows only its own attempts: if a caller repeats a request after an UnknownOutcomeError, the outcome stays unknown
// until a call succeeds or fails with such an error.
func IsRecorded(err error) bool { return outcome.IsRecorded(status.Convert(err)) }

// Invoke implements grpc.ClientConnInterface. It sends the outgoing metadata in ctx. If the method has side effects and
// the metadata has no idempotency-key, it generates one. If it gives up without learning whether the request took
// effect, it returns an *UnknownOutcomeError. If it learns only that the request did, it returns a *CommittedError. The
// only supported call option is grpc.Header.
func (c *Client) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	r := &request{method: method, in: args, out: reply, writes: !httprule.IsReadOnlyCall(method), began: time.Now()}
	r.wantsHeader = slices.ContainsFunc(opts, func(o grpc.CallOption) bool {
		_, ok := o.(grpc.HeaderCallOption)
		return ok
	})
	err := c.send(ctx, r)
	for _, o := range opts {
		if h, ok := o.(grpc.HeaderCallOption); ok {
			*h.HeaderAddr = r.header
		}
	}
	if err == nil {
		return nil
	}
	if st := status.Convert(err); r.key != "" && outcome.IsCommitted(st) {
		return newCommittedError(st)
	}
	if r.inDoubt {
		return &UnknownOutcomeError{IdempotencyKey: r.key, Err: err}
	}
	return err
}

// request is a unary call, with what its attempts have found out so far.
type request struct {
	method      string
	in, out     any
	writes      bool // it has side effects
	wantsHeader bool
	began       time.Time
	deadline    time.Time
	key         string      // its idempotency key, if the method honors keys
	metadata    metadata.MD // without that key

	credentials credentials
	maxSilence  time.Duration // of its next plain call; 0 if it cannot be repeated, and so has nothing to gain by leaving
	plain       bool          // it must not use the call stream
	inDoubt     bool          // a failed attempt may have taken effect
	header      metadata.MD   // of the last response
}

// send makes attempts until one succeeds, or until another would be unsafe or useless.
func (c *Client) send(ctx context.Context, r *request) error {
	if err := c.enter(); err != nil {
		return err
	}
	defer c.calls.Done()
	var has bool
	r.deadline, has = ctx.Deadline()
	if !has {
		r.deadline = r.began.Add(c.cfg.Timeout)
	}
	if err := c.setKey(ctx, r); err != nil {
		return err
	}
	repeatable := !r.writes || r.key != ""
	if repeatable {
		r.maxSilence = c.cfg.MaxSilence
	}
	// A request that is not repeatable would fail for good if another call broke the stream. The edge serves its clock
	// and its health only as plain calls.
	r.plain = r.plain || c.cfg.DisableStream || !repeatable ||
		r.method == edgev1.ClockService_GetTime_FullMethodName || strings.HasPrefix(r.method, "/grpc.")
	return c.withRetries(ctx, r.deadline, repeatable, func(conn *grpc.ClientConn) (err error) {
		// Unless a key is random, each caller has its own record for it. A new token may name another caller, for whom
		// the request would take effect a second time.
		if !r.inDoubt || txnctx.IsRandomKey(r.key) {
			r.credentials, err = c.cfg.credentials()
			if err != nil {
				return err
			}
		}
		return c.attempt(ctx, conn, r)
	})
}

// setKey sets the metadata of a request, and its idempotency key if the method honors keys.
func (c *Client) setKey(ctx context.Context, r *request) (err error) {
	r.metadata, _ = metadata.FromOutgoingContext(ctx) // a copy
	keys := slices.DeleteFunc(r.metadata[idempotencyKey], func(k string) bool { return k == "" })
	delete(r.metadata, idempotencyKey)
	switch {
	case !r.writes || strings.HasPrefix(strings.TrimPrefix(r.method, "/"), "rkcy."): // the platform's own methods need none
	case len(keys) == 0:
		r.key, err = c.newKey(c.withPartitionKeyOf(ctx, r), r.began)
	default:
		r.key, keys = keys[0], keys[1:]
		r.plain = !frame.Printable(r.key)
	}
	if len(keys) > 0 {
		r.metadata[idempotencyKey] = keys // the edge rejects a request that has several
	}
	return err
}

// staysInDoubt reports whether a request may have taken effect after an attempt that has failed with st. before is the
// same for the earlier attempts.
func staysInDoubt(before bool, st *status.Status) bool {
	return outcome.LeavesDoubt(st) || before && !outcome.IsRecorded(st)
}
