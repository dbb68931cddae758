package txn

import (
	"context"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
)

// Caller is the authenticated client on whose behalf a transaction runs. It stays the same for the whole
// transaction, even if that is scheduled, redriven or a saga. The zero Caller means that the edge does not
// authenticate its clients, or that the transaction did not come from a client. Like staff, it is not restricted.
type Caller struct {
	// ID identifies the caller among all kinds of credentials, as in "jwt:alice".
	ID string
	// Name is the value that owner fields hold for the caller, as in "alice". It is empty for an anonymous user, whose ID
	// is "anonymous". Only a method with the option anonymous has such callers, and it must not take them for the owner
	// of an instance whose owner field is empty.
	Name string
	// Tenant is the tenant in the caller's token, or empty if it has none. It says nothing about memberships, except in
	// the Visibility method of a rule that follows them, where it is the instance's tenant.
	Tenant string
	// Role is the caller's role in the instance's tenant: a string, or the name of an enum's value. Read it in the
	// Visibility method of a Concern whose rule follows memberships (see concern.Level). It is empty everywhere else.
	Role string
	// EndUser is true if the caller has no staff role, so that the visibility rules of the Concerns apply.
	EndUser bool
}

// WithCaller returns a context whose transactions have the given caller. An edge sets the caller of each request, so
// this is mainly for tests. With the zero Caller, a handler runs a transaction on the application's own behalf: its
// steps are not restricted, its errors are not concealed, and the end user cannot look it up.
func WithCaller(ctx context.Context, c Caller) context.Context {
	return txnctx.WithCaller(ctx, txnctx.Caller(c))
}
