package access

import (
	"bytes"
	"context"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// CallerFrom returns the caller of a request, or the zero Caller if the request is not authenticated.
// auth.WithPrincipal sets the caller, so it cannot differ from the request's principal.
func CallerFrom(ctx context.Context) txn.Caller { return txn.Caller(txnctx.CallerOf(ctx)) }

// IsAnonymous reports whether c is an end user who has not signed in.
func IsAnonymous(c txn.Caller) bool { return c.ID == txnctx.AnonymousID }

// OpenToEndUsers reports whether end users may call a method with the given options, which may be nil.
func OpenToEndUsers(o *edgev1.MethodOptions) bool { return o.GetEndUsers() || o.GetAnonymous() }

// SeesTransaction reports whether c may learn about t, which may be nil. An end user sees only the transactions
// that it has submitted, and an anonymous user none, because they all have the same identity.
func SeesTransaction(c txn.Caller, t *rkcyv1.Transaction) bool {
	return !c.EndUser || c.ID != "" && !IsAnonymous(c) && txnstate.CallerOf(t) == c && !t.GetSystem()
}

// IsOwnResponse reports whether c, who is staff, has submitted the call of a function that r responds to.
func IsOwnResponse(c txn.Caller, r *rkcyv1.Response) bool {
	return r.GetFunction() != "" && bytes.Equal(r.GetSubmitter(), txnstate.StaffSubmitter(c))
}

// SeesResponse is like SeesTransaction for the transaction that r responds to.
func SeesResponse(c txn.Caller, r *rkcyv1.Response) bool {
	return !c.EndUser || c.ID != "" && !IsAnonymous(c) && bytes.Equal(r.GetSubmitter(), txnstate.Submitter(c))
}
