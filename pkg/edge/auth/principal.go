package auth

import (
	"context"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Kinds of principals.
const (
	KindJWT         = "jwt"
	KindKey         = "key"
	KindCertificate = "certificate"
	// KindSchedule and KindSource identify requests made by a schedule or source in the platform
	// file. The principal's Name is the name of the schedule or source.
	KindSchedule = txnctx.KindSchedule
	KindSource   = "source"
	// KindAnonymous is an end user without credentials or a name, who can use only the methods and Concerns that have
	// the option anonymous.
	KindAnonymous = "anonymous"
)

// Principal is an authenticated caller.
type Principal struct {
	// Kind is one of the Kind constants.
	Kind string `json:"kind"`
	// Name is unique among principals of the same kind. Owner fields hold only the name, so an authenticator must
	// not give the same name to two end users of one tenant, even if their kinds differ. For a JWT, it is
	// "ISSUER|SUBJECT", where ISSUER is Issuer.Name.
	Name string `json:"name"`
	Role Role   `json:"role"`
	// Permissions has the names of the permissions of staff, joined by "+", as in "ban+refund". See HasPermission.
	Permissions string `json:"permissions,omitempty"`
	// Tenant is empty if the principal has no tenant. For a JWT, it is "ISSUER|VALUE", with the value of
	// Issuer.TenantClaim.
	Tenant string `json:"tenant,omitempty"`
	// Expires is the time at which the credentials expire, or zero if they never do.
	Expires time.Time `json:"expires,omitzero"`
}

// ID returns "kind:name", which identifies the principal, or "" for the zero Principal. All anonymous users have the ID
// "anonymous".
func (p Principal) ID() string {
	if p.Kind == KindAnonymous {
		return KindAnonymous
	}
	if p.Name == "" {
		return ""
	}
	return p.Kind + ":" + p.Name
}

// EndUser reports whether the principal has no staff role. An end user can call only the methods that are marked
// for end users, and sees only what the visibility rules of the Concerns allow.
func (p Principal) EndUser() bool { return p.Role == None }

// Caller returns the principal as functions, commands and visibility rules see it.
func (p Principal) Caller() txn.Caller {
	return txn.Caller{ID: p.ID(), Name: p.Name, Tenant: p.Tenant, EndUser: p.EndUser()}
}

// String returns the principal's ID, role and permissions.
func (p Principal) String() string { return p.ID() + " (" + p.Grant() + ")" }

type principalInContext struct{}

// WithPrincipal returns a context that carries p. Transactions that run in the context have p as their caller.
func WithPrincipal(ctx context.Context, p Principal) context.Context {
	ctx = txnctx.WithCaller(ctx, txnctx.Caller(p.Caller()))
	return context.WithValue(ctx, principalInContext{}, p)
}

// PrincipalFrom returns the principal of the current request. It returns false if the edge does not
// authenticate callers. In development mode, a caller with the development key is an Admin without a name.
func PrincipalFrom(ctx context.Context) (Principal, bool) {
	p, ok := ctx.Value(principalInContext{}).(Principal)
	return p, ok
}

// Role is a permission level. Each role includes all lower ones.
type Role uint8

// The roles, in increasing order. None is the role of an end user; the others are the roles of staff.
const (
	None Role = iota
	Viewer
	Submitter
	Operator
	Admin
)

// String returns the role's name.
func (r Role) String() string {
	switch r {
	case Viewer:
		return "viewer"
	case Submitter:
		return "submitter"
	case Operator:
		return "operator"
	case Admin:
		return "admin"
	case None:
		return "none"
	default:
		return "none"
	}
}

// RoleNames returns the names of the roles, lowest first.
func RoleNames() []string {
	return []string{Viewer.String(), Submitter.String(), Operator.String(), Admin.String()}
}

// ParseRole returns the role with the given name.
func ParseRole(name string) (Role, error) {
	for r := Viewer; r <= Admin; r++ {
		if r.String() == name {
			return r, nil
		}
	}
	return None, txn.Errorf(errcode.InvalidArgument, "%q is not a role%s; valid roles: %s",
		name, suggest.Hint(name, RoleNames()), strings.Join(RoleNames(), ", "))
}
