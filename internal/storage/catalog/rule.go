package catalog

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Use describes how a Concern uses a table.
type Use struct {
	Table *Table
	// Message is the name of the Concern's message, without its package.
	Message string
	// Columns lists the mapped columns.
	Columns []rkcyimpl.Column
	// Labels holds the enum labels that the Concern allows, by column name.
	Labels map[string][]string
	// InsertOnly is true if the platform only appends rows. The key in Columns then has no column in the table.
	InsertOnly bool
}

// Severity is the action that a Rule requires from the user.
type Severity int

const (
	// Enforceable means that the platform enforces the rule if the Concern has the rule's option.
	Enforceable Severity = iota
	// Acceptable means that the platform cannot enforce the rule, but that the handlers can comply with it.
	Acceptable
	// Fatal means that the platform cannot use the table.
	Fatal
	// Advisory means that the user should know about the rule.
	Advisory
)

// Rule is a feature of a table that affects the platform.
type Rule struct {
	// Name identifies the rule in the option "accept". It is normally the name of a catalog object.
	Name     string
	Severity Severity
	// Problem describes the feature. Unless the rule is Enforceable, it also explains why the feature matters.
	Problem string
	// Remedy describes how to remove the problem. It is empty if the rule is Enforceable.
	Remedy string
	// Option holds the single option that enforces an Enforceable rule: check, unique, foreign_key,
	// referenced_by or size_limit. A unique option has no name.
	Option *rkcyv1.ConcernOptions
}

// Rules returns the rules for one of the tables that an application uses. all lists every such table.
func Rules(u Use, all []Use) []Rule {
	r := &reviewer{Use: u, all: all}
	if !r.relation() {
		return r.rules
	}
	r.key()
	r.writes()
	r.partitions()
	r.columns()
	r.constraints()
	r.indexes()
	r.triggers()
	if !u.InsertOnly {
		r.changes()
		r.referrers()
	}
	return r.rules
}

// IsConstraint reports whether the rule stands for a constraint, a unique index or a trigger that depends on what the
// platform writes. The platform's own migrations never create one.
func (r Rule) IsConstraint(u Use) bool {
	written := func(columns []string) bool {
		return len(columns) == 0 || slices.ContainsFunc(columns, func(name string) bool { return name == "" || u.maps(name) })
	}
	t := u.Table
	return len(r.Option.GetSizeLimit()) == 0 &&
		(slices.ContainsFunc(t.Constraints, func(c Constraint) bool { return c.Name == r.Name && written(c.Columns) }) ||
			slices.ContainsFunc(t.Indexes, func(x Index) bool { return x.Name == r.Name && x.Unique && written(x.Columns) }) ||
			slices.ContainsFunc(t.Referrers, func(k Referrer) bool { return k.Name == r.Name }) ||
			slices.ContainsFunc(t.Triggers, func(g Trigger) bool { return g.Name == r.Name }))
}

// Check returns an error unless the options of the Concern enforce or accept the rule.
func (r Rule) Check(u Use, declared *rkcyv1.ConcernOptions) error {
	switch {
	case r.Severity == Fatal:
		return errors.New(r.Problem + "; " + r.Remedy)
	case r.Severity == Advisory, slices.Contains(declared.GetAccept(), r.Name):
		return nil
	case r.Severity == Acceptable:
		return fmt.Errorf("%s; either %s, or add accept: %q to the options of %s if your handlers comply with it",
			r.Problem, r.Remedy, r.Name, u.Message)
	}
	if missing := r.missing(u.types(func(rkcyimpl.Column) bool { return true }), declared); missing != "" {
		return fmt.Errorf("%s is not enforced before the commit; add %s to the options of %s", r.Problem, missing, u.Message)
	}
	return nil
}

// missing returns the text of an Enforceable rule's option, or "" if a declared option implies it.
func (r Rule) missing(types map[string]string, declared *rkcyv1.ConcernOptions) string {
	for _, want := range r.Option.GetCheck() {
		if !slices.ContainsFunc(declared.GetCheck(), func(c *rkcyv1.Check) bool {
			return pgtype.SameCheck(c.GetExpression(), want.GetExpression(), types)
		}) {
			return CheckOption(want)
		}
	}
	for _, want := range r.Option.GetUnique() {
		if !slices.ContainsFunc(declared.GetUnique(), func(x *rkcyv1.Unique) bool {
			// Uniqueness of fewer columns, or among more rows, is stricter.
			return subset(x.GetColumn(), want.GetColumn()) && (x.GetNullsNotDistinct() || !want.GetNullsNotDistinct()) &&
				(x.GetWhere() == "" || pgtype.SameCheck(x.GetWhere(), want.GetWhere(), types))
		}) {
			return UniqueOption(want)
		}
	}
	for _, want := range r.Option.GetForeignKey() {
		if !slices.ContainsFunc(declared.GetForeignKey(), func(x *rkcyv1.ForeignKey) bool {
			return x.GetConcern() == want.GetConcern() && slices.Equal(x.GetColumn(), want.GetColumn())
		}) {
			return ForeignKeyOption(want)
		}
	}
	for _, want := range r.Option.GetSizeLimit() {
		if !slices.ContainsFunc(declared.GetSizeLimit(), func(l *rkcyv1.SizeLimit) bool {
			return subset(want.GetColumn(), l.GetColumn()) && cmp.Or(l.GetMaxBytes(), pgtype.MaxEntryBytes) <= want.GetMaxBytes()
		}) {
			return SizeLimitOption(want)
		}
	}
	if !subset(r.Option.GetReferencedBy(), declared.GetReferencedBy()) {
		return "referenced_by: " + strconv.Quote(r.Name)
	}
	return ""
}

// CheckOption returns a check option as it appears in a .proto file.
func CheckOption(c *rkcyv1.Check) string {
	return fmt.Sprintf("check: {name: %q, expression: %q}", c.GetName(), c.GetExpression())
}

// UniqueOption returns a unique option as it appears in a .proto file.
func UniqueOption(u *rkcyv1.Unique) string {
	text := "column: " + List(u.GetColumn())
	if u.GetName() != "" {
		text = fmt.Sprintf("name: %q, %s", u.GetName(), text)
	}
	if u.GetWhere() != "" {
		text += ", where: " + strconv.Quote(u.GetWhere())
	}
	if u.GetNullsNotDistinct() {
		text += ", nulls_not_distinct: true"
	}
	return "unique: {" + text + "}"
}

// ForeignKeyOption returns a foreign_key option as it appears in a .proto file.
func ForeignKeyOption(r *rkcyv1.ForeignKey) string {
	return fmt.Sprintf("foreign_key: {column: %s, concern: %q}", List(r.GetColumn()), r.GetConcern())
}

// SizeLimitOption returns a size_limit option as it appears in a .proto file.
func SizeLimitOption(l *rkcyv1.SizeLimit) string {
	text := fmt.Sprintf("name: %q, column: %s", l.GetName(), List(l.GetColumn()))
	if l.GetMaxBytes() != pgtype.MaxEntryBytes {
		text += fmt.Sprint(", max_bytes: ", l.GetMaxBytes())
	}
	return "size_limit: {" + text + "}"
}

// List returns a list of strings as it appears in a .proto file.
func List(words []string) string {
	out := make([]string, len(words))
	for i, w := range words {
		out[i] = strconv.Quote(w)
	}
	return "[" + strings.Join(out, ", ") + "]"
}

// subset reports whether all contains every element of some.
func subset(some, all []string) bool {
	return !slices.ContainsFunc(some, func(s string) bool { return !slices.Contains(all, s) })
}

// types returns the types of the mapped columns that keep selects, by column name.
func (u Use) types(keep func(rkcyimpl.Column) bool) map[string]string {
	types := map[string]string{}
	for _, c := range u.Columns {
		if keep(c) && (!c.Key || !u.InsertOnly) {
			types[c.Name] = c.Type
		}
	}
	return types
}

// keyColumns returns the names of the key columns, in the order of the key.
func (u Use) keyColumns() (names []string) {
	for _, c := range u.Columns {
		if c.Key && !u.InsertOnly {
			names = append(names, c.Name)
		}
	}
	return names
}

// maps reports whether the named column is mapped.
func (u Use) maps(name string) bool {
	return slices.ContainsFunc(u.Columns, func(c rkcyimpl.Column) bool { return c.Name == name })
}

// reviewer collects the rules for one table.
type reviewer struct {
	Use
	all   []Use
	rules []Rule
}

func (r *reviewer) add(severity Severity, name, remedy, format string, args ...any) {
	r.rules = append(r.rules, Rule{Name: name, Severity: severity, Problem: fmt.Sprintf(format, args...), Remedy: remedy})
}

// enforce adds an Enforceable rule for the feature that what describes.
func (r *reviewer) enforce(name, what string, option *rkcyv1.ConcernOptions) {
	r.rules = append(r.rules, Rule{Name: name, Severity: Enforceable, Problem: what, Option: option})
}
