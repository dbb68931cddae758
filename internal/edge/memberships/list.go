package memberships

import (
	"context"
	"slices"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// ResolveList returns the caller in ctx as a rule must see it for a list. If the rule follows memberships, the filter must name
// one tenant, or select the caller's own memberships or, if owners need not be members, its own instances. The result
// restricts the list to that, whatever else the filter says. c may be nil.
func (c *Cache) ResolveList(ctx context.Context, rule *access.Rule, filter string) (txn.Caller, error) {
	caller := access.CallerFrom(ctx)
	if !caller.EndUser || rule.Members == nil {
		return caller, nil
	}
	began := time.Now()
	condition, err := pgtype.ParseFilter(rule.TenantColumn.Field.ContainingMessage(), filter)
	budget.From(ctx).ChargeSince(began)
	if err != nil {
		return caller, errFilter(errcode.InvalidArgument, "%w", err)
	}
	onlyReaders := rule.Tenant == nil
	ownMemberships := rule.HoldsMemberships() && required(condition, rule.Members.User) == caller.Name
	if ownMemberships || onlyReaders && requiresOwner(condition, rule, caller.Name) {
		caller.Tenant, caller.Role = "", ""
		return caller, nil
	}
	name, tenant := rule.TenantColumn.Name, required(condition, rule.TenantColumn)
	// No index finds the instances of all the tenants of a reader, and a list of only its own would silently lack those.
	if tenant == "" && onlyReaders {
		return caller, errFilter(errcode.InvalidArgument, `it must name one tenant, as in %s = "acme", or yourself, as in %s = %q`,
			name, rule.Owner[0].Name(), caller.Name)
	}
	if tenant == "" {
		return caller, errFilter(errcode.InvalidArgument, `it must name one tenant, as in %s = "acme"`, name)
	}
	caller, err = c.resolve(ctx, rule, tenant, newResolution(), readTimeout)
	if err == nil && !onlyReaders && !rule.Admits(caller.Role) {
		err = errFilter(errcode.PermissionDenied,
			"you are not a member of %s %q, or your role there does not allow this list", name, tenant)
	}
	return caller, err
}

// required returns the value that a column must have to satisfy a condition, or "" if there is no single one.
func required(c pgtype.Condition, column access.Column) string {
	if c.Operator == "=" && c.Path.Name == column.Name {
		return c.Value
	}
	for _, term := range c.Terms {
		if value := required(term, column); value != "" && c.Operator == pgtype.And {
			return value
		}
	}
	return ""
}

// requiresOwner reports whether every instance that satisfies a condition has the given name in an owner field.
func requiresOwner(c pgtype.Condition, rule *access.Rule, name string) bool {
	switch c.Operator {
	case "=":
		isField := func(fd protoreflect.FieldDescriptor) bool { return string(fd.Name()) == c.Path.Name }
		return c.Value == name && slices.ContainsFunc(rule.Owner, isField)
	case pgtype.And:
		return slices.ContainsFunc(c.Terms, func(term pgtype.Condition) bool { return requiresOwner(term, rule, name) })
	case pgtype.Or:
		return !slices.ContainsFunc(c.Terms, func(term pgtype.Condition) bool { return !requiresOwner(term, rule, name) })
	}
	return false
}

func errFilter(code errcode.Code, format string, args ...any) error {
	return txn.Errorf(code, "filter: "+format, args...).With(errdetail.Field, "filter")
}
