package catalog

import (
	"regexp"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// randomUUID matches the defaults that generate a new UUID.
var randomUUID = regexp.MustCompile(`^(?:gen_random_uuid|uuid_generate_v4|uuidv4|uuidv7)\(\)$`)

func (r *reviewer) indexes() {
	for _, x := range r.Table.Indexes {
		reserved := false
		switch {
		case x.Exclusion:
			r.add(Acceptable, x.Name, "drop the constraint",
				"constraint %s cannot be checked before the commit: it is an EXCLUDE or WITHOUT OVERLAPS constraint", x.Name)
		case x.Unique && !r.cannotConflict(x):
			reserved = r.unique(x)
		case x.Custom || !infallible(x.Expressions) || !infallible(x.Where):
			r.add(Acceptable, x.Name, "drop the index", "index %s evaluates %s, which may fail after the commit",
				x.Name, strings.TrimSpace(x.Expressions+" "+x.Where))
		}
		r.entrySize(x, reserved)
	}
}

// cannotConflict reports whether a unique index holds for all rows that the platform writes.
func (r *reviewer) cannotConflict(x Index) bool {
	exact := slices.DeleteFunc(slices.Clone(x.Columns), func(name string) bool { return slices.Contains(x.Inexact, name) })
	if key := r.keyColumns(); len(key) > 0 && subset(key, exact) { // no two instances have the same key
		return true
	}
	// NULLs do not conflict with each other.
	if !x.NullsNotDistinct && x.Where == "" && !slices.ContainsFunc(x.Columns, func(name string) bool { return !r.staysNull(name) }) {
		return true
	}
	// PostgreSQL gives each new row its own value.
	return slices.ContainsFunc(exact, func(name string) bool {
		c := r.Table.Column(name)
		return !r.maps(name) && (c.Identity != "" || strings.HasPrefix(c.Default, "nextval(") || randomUUID.MatchString(c.Default))
	})
}

// unique adds the rules for a unique index, and reports whether the platform can enforce it.
func (r *reviewer) unique(x Index) bool {
	where := x.Where
	// The index of one partition is like a partial index whose predicate is the partition's bound.
	if i := slices.IndexFunc(r.Table.Parts, func(p Part) bool { return p.Name == x.Partition }); i > 0 && r.Table.Parts[i].Bound != "" {
		if where = r.Table.Parts[i].Bound; x.Where != "" {
			where = "(" + where + " AND " + x.Where + ")"
		}
	}
	if why := r.incomparable(x, where); why != "" {
		r.add(Acceptable, x.Name, "drop the index", "unique index %s cannot be checked before the commit: %s", x.Name, why)
		return false
	}
	r.enforce(x.Name, "unique index "+x.Name, &rkcyv1.ConcernOptions{Unique: []*rkcyv1.Unique{
		{Column: x.Columns, Where: where, NullsNotDistinct: x.NullsNotDistinct && r.Table.anyNullable(x.Columns)},
	}})
	if !infallible(x.Where) { // evaluating the predicate detects an overflow
		r.check(x.Name, "the predicate of index "+x.Name, "(num_nulls("+where+") <= 1)", "drop the index")
	}
	return true
}

// incomparable returns the reason why the platform cannot tell which rows conflict in a unique index
// with the given predicate, or "" if it can.
func (r *reviewer) incomparable(x Index, where string) string {
	if r.InsertOnly {
		return "the table has no key"
	}
	for _, name := range x.Columns {
		switch typ := r.Table.Column(name).Type; {
		case name == "":
			return "it is on an expression"
		case !r.maps(name):
			return "the platform does not write " + name
		case typ == pgtype.JSONB, strings.HasSuffix(typ, "[]"):
			return "the platform cannot compare values of type " + typ
		case slices.Contains(x.Inexact, name):
			return "it compares " + name + " with a nondeterministic collation or a special operator class"
		}
	}
	if x.Custom {
		return errCustom.Error()
	}
	if where != "" {
		if err := r.parse(where); err != nil {
			return "WHERE " + where + ": " + err.Error()
		}
	}
	return ""
}
