package auth

import (
	"context"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/suggest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Kinds of principals.
const (
	KindJWT         = "jwt"
	KindKey         = "key"
	KindCertificate = "certificate"
	// KindSchedule and KindSource are of requests that a schedule or a source of the platform
	// file makes, under its name.
	KindSchedule = "schedule"
	KindSource   = "source"
)

// Principal is who calls.
type Principal struct {
	// Kind and Name together are the principal's own: no two principals have the
	// same.
	Kind string `json:"kind"`
	Name string `json:"name"`
	Role Role   `json:"role"`
	// Tenant is whom the principal belongs to, by JWT.TenantClaim; "": nobody.
	Tenant string `json:"tenant,omitempty"`
	// Expires is when the principal has to show something new; zero: never.
	Expires time.Time `json:"expires,omitzero"`
}

// ID names the principal, in logs too.
func (p Principal) ID() string {
	if p.Name == "" {
		return "" // nobody
	}
	return p.Kind + ":" + p.Name
}

// String says who it is and what they may do.
func (p Principal) String() string { return p.ID() + " (" + p.Role.String() + ")" }

type principalInContext struct{}

// WithPrincipal returns a context of requests of a principal.
func WithPrincipal(ctx context.Context, p Principal) context.Context {
	return context.WithValue(ctx, principalInContext{}, p)
}

// PrincipalFrom returns who the request is of. There is nobody where the edge
// does not authenticate.
func PrincipalFrom(ctx context.Context) (Principal, bool) {
	p, ok := ctx.Value(principalInContext{}).(Principal)
	return p, ok
}

// Role is what a principal may do. A larger one includes the smaller ones.
type Role uint8

// The roles. None may do nothing.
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

// RoleNames are the names of the roles, the smallest first.
func RoleNames() []string {
	return []string{Viewer.String(), Submitter.String(), Operator.String(), Admin.String()}
}

// ParseRole returns the role of a name.
func ParseRole(name string) (Role, error) {
	for r := Viewer; r <= Admin; r++ {
		if r.String() == name {
			return r, nil
		}
	}
	return None, txn.Errorf(errcode.InvalidArgument, "%q is not a role%s; there are %s", name, suggest.Hint(name, RoleNames()), strings.Join(RoleNames(), ", "))
}
