package catalog

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

var errCustom = errors.New("it uses a function or an operator that is not built in")

func (r *reviewer) constraints() {
	for _, c := range r.Table.Constraints {
		switch c.Kind {
		case "p", "u", "x", "t": // reviewed as indexes and triggers
		case "n":
			if !c.Validated && slices.ContainsFunc(c.Columns, r.maps) {
				r.add(Acceptable, c.Name, "run ALTER TABLE ... VALIDATE CONSTRAINT",
					"constraint %s is NOT VALID, so rows may hold a NULL that the platform cannot read", c.Name)
			}
		case "c":
			if c.Custom {
				r.add(Acceptable, c.Name, "drop the constraint",
					"constraint %s cannot be checked before the commit: CHECK %s: %s", c.Name, c.Expr, errCustom)
			} else {
				r.check(c.Name, "constraint "+c.Name, r.within(c.Partition, c.Expr), "drop the constraint")
			}
		case "f":
			r.foreignKey(c)
		default:
			r.add(Acceptable, c.Name, "drop the constraint", "constraint %s is of kind %q, which the platform does not know",
				c.Name, c.Kind)
		}
	}
}

// check adds the rule that every row meets a condition. what describes the source of the condition.
func (r *reviewer) check(name, what, expr, remedy string) {
	if err := r.parse(expr); err != nil {
		r.add(Acceptable, name, remedy, "%s cannot be checked before the commit: CHECK %s: %s", what, expr, err)
		return
	}
	r.enforce(name, what, &rkcyv1.ConcernOptions{Check: []*rkcyv1.Check{{Name: name, Expression: expr}}})
}

// parse returns an error unless the platform can evaluate a condition from the mapped columns.
func (r *reviewer) parse(expr string) error {
	if err := pgtype.ParseCheck(expr, r.types(func(rkcyimpl.Column) bool { return true })); err != nil {
		return err
	}
	if pgtype.ParseCheck(expr, r.types(func(c rkcyimpl.Column) bool { return r.Table.Column(c.Name).Collation == "" })) != nil {
		return errors.New("it uses a column with a nondeterministic collation")
	}
	return nil
}

// acts reports whether a referential action changes the referring rows. Only NO ACTION and RESTRICT do not.
func acts(action string) bool { return action != "a" && action != "r" }

// find returns the application's use of a table, or nil if there is none.
func (r *reviewer) find(schema, table string) *Use {
	if i := slices.IndexFunc(r.all, func(u Use) bool { return u.Table.Schema == schema && u.Table.Name == table }); i >= 0 {
		return &r.all[i]
	}
	return nil
}

// managed reports whether the platform decides which rows the table has. u may be nil.
func managed(u *Use) bool { return u != nil && !u.InsertOnly }

func (r *reviewer) foreignKey(k Constraint) {
	parent := r.find(k.Schema, k.Table)
	owned := slices.ContainsFunc(k.Columns, r.maps) && !r.InsertOnly
	deletesRows := k.OnDelete == "c" && !r.InsertOnly // even through a column that has no field
	// If the platform deletes the parents, their rule referenced_by applies, and the target never cascades.
	if !managed(parent) && (deletesRows || owned && acts(k.OnDelete)) {
		r.add(Acceptable, k.Name, "change the foreign key to ON DELETE NO ACTION",
			"foreign key %s makes PostgreSQL change rows of %s when a row of %s is deleted, bypassing the platform",
			k.Name, r.Table.Name, k.Table)
	}
	if !slices.ContainsFunc(k.Columns, func(name string) bool { return !r.staysNull(name) }) { // a key of only NULLs refers to nothing
		return
	}
	columns, why, remedy := r.reference(k, parent)
	if why != "" {
		r.add(Acceptable, k.Name, remedy, "foreign key %s cannot be checked before the commit, because %s", k.Name, why)
		return
	}
	r.enforce(k.Name, "foreign key "+k.Name,
		&rkcyv1.ConcernOptions{ForeignKey: []*rkcyv1.ForeignKey{{Column: columns, Concern: parent.Message}}})
	// MATCH FULL also rejects a mix of NULLs and values, which a reference would accept.
	if k.Match == "f" && len(columns) > 1 && r.Table.anyNullable(columns) {
		quoted := make([]string, len(columns))
		for i, name := range columns {
			quoted[i] = pgtype.Quote(name)
		}
		r.check(k.Name, "MATCH FULL of foreign key "+k.Name, fmt.Sprintf("((num_nulls(%[1]s) = 0) OR (num_nonnulls(%[1]s) = 0))",
			strings.Join(quoted, ", ")), "use MATCH SIMPLE")
	}
	if !k.Deferrable && parent.Table != r.Table && r.leadsBack(*parent, map[*Table]bool{}) {
		r.add(Acceptable, k.Name, "make one foreign key of the cycle DEFERRABLE",
			"foreign key %s is part of a cycle, so there may be no order in which the rows can be written", k.Name)
	}
}

// staysNull reports whether the named column is NULL in the rows that the platform inserts, and is
// never changed by it.
func (r *reviewer) staysNull(name string) bool {
	c := r.Table.Column(name)
	return c.Name != "" && !r.maps(name) && c.Default == "" && c.Identity == ""
}

// reference returns the columns of a foreign key in the order of the parent's key. If the platform
// cannot check the foreign key, it returns the reason and a remedy instead.
func (r *reviewer) reference(k Constraint, parent *Use) (columns []string, why, remedy string) {
	const drop = "drop the foreign key"
	switch {
	case k.Period, k.Match != "s" && k.Match != "f":
		return nil, "it does not match rows by equality", drop
	case k.Partition != "":
		return nil, "it applies only to partition " + k.Partition, "define it on the whole table"
	case slices.ContainsFunc(k.Columns, func(name string) bool { return !r.maps(name) }):
		return nil, "one of its columns has no field", "give all its columns fields"
	case parent == nil:
		name := k.Table
		if k.Schema != "public" {
			name = k.Schema + "." + name
		}
		return nil, name + " is not imported", "import " + name + " too"
	}
	key := parent.keyColumns()
	if !subset(key, k.Refers) || !subset(k.Refers, key) {
		return nil, "it refers to columns of " + k.Table + " that are not the key", drop
	}
	for _, name := range key {
		own, other := r.Table.Column(k.Columns[slices.Index(k.Refers, name)]), parent.Table.Column(name)
		if textFormat(own.Type) != textFormat(other.Type) || own.Collation != "" {
			return nil, fmt.Sprintf("column %s differs from %s.%s in its type or collation", own.Name, k.Table, name),
				"give both columns the same type and collation"
		}
		columns = append(columns, own.Name)
	}
	return columns, "", ""
}

// textFormat returns the same string for types in which equal values have the same text.
func textFormat(typ string) string {
	switch {
	case typ == pgtype.Smallint, typ == pgtype.Integer, strings.HasPrefix(typ, "numeric(") && strings.HasSuffix(typ, ",0)"):
		return pgtype.Bigint
	case strings.HasPrefix(typ, "numeric("):
		return typ[strings.IndexByte(typ, ',')+1:] // the scale
	case strings.HasPrefix(typ, "character varying"):
		return pgtype.Text
	case strings.HasPrefix(typ, "character("):
		return "character"
	}
	return typ
}

// leadsBack reports whether foreign keys that are not deferrable lead from a table that the platform
// writes to the table under review.
func (r *reviewer) leadsBack(from Use, seen map[*Table]bool) bool {
	if from.Table == r.Table || seen[from.Table] {
		return from.Table == r.Table
	}
	seen[from.Table] = true
	return slices.ContainsFunc(from.Table.Constraints, func(k Constraint) bool {
		next := r.find(k.Schema, k.Table) // nil for other kinds of constraints
		return next != nil && !k.Deferrable && slices.ContainsFunc(k.Columns, from.maps) && r.leadsBack(*next, seen)
	})
}

// referrers reviews the foreign keys that can make PostgreSQL reject a deletion or an update.
func (r *reviewer) referrers() {
	key := r.keyColumns()
	for _, k := range r.Table.Referrers {
		// A cascade would delete the rows of the platform's own instances, so it counts like any other foreign key.
		if !k.Yields || managed(r.find(k.Schema, k.Table)) {
			r.enforce(k.Name, fmt.Sprintf("foreign key %s of table %s", k.Name, k.Table),
				&rkcyv1.ConcernOptions{ReferencedBy: []string{k.Name}})
		}
		if i := slices.IndexFunc(k.Refers, func(name string) bool { return r.maps(name) && !slices.Contains(key, name) }); i >= 0 {
			r.add(Acceptable, k.Name, "make it refer to the key",
				"foreign key %s of table %s refers to column %s, so PostgreSQL can reject a change of that column after the commit",
				k.Name, k.Table, k.Refers[i])
		}
	}
}
