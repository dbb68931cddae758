package pglist

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// citext is the type of case-insensitive text.
const citext = "public.citext"

// columnOf returns the column that stores a path. It fails if the field has none.
func columnOf(t *pgtable.Table, p pgtype.Path) (rkcyimpl.Column, error) {
	at := slices.IndexFunc(t.Mapping.Columns, func(c rkcyimpl.Column) bool { return c.Name == p.In })
	if at < 0 {
		return rkcyimpl.Column{}, fmt.Errorf("%s is not stored in a column of table %s", p.Name, t.Mapping.Table)
	}
	return t.Mapping.Columns[at], nil
}

// filter compiles a filter into an SQL condition.
type filter struct {
	table *pgtable.Table
	args  []any
	// equal holds the fields that the filter fixes to a single value, and others the remaining
	// compared fields. Both are candidates for an index.
	equal, others []field
	// among holds the fields of others that the filter restricts to a list of values.
	among []field
	// listed is the number of values after IN.
	listed uint
	// named holds every field that the filter mentions.
	named []field
}

// field is a field referenced by a filter.
type field struct {
	pgtype.Path
	// literal is the value with which the filter compares the field, if it does.
	literal string
}

func errFilter(format string, args ...any) *txn.Error {
	return txn.Errorf(errcode.InvalidArgument, "filter: "+format, args...).With(errdetail.Field, "filter")
}

// parse returns the SQL condition for a filter, or "" if the filter is empty.
func (f *filter) parse(text string) (string, error) {
	c, err := pgtype.ParseFilter(f.table.Mapping.New().ProtoReflect().Descriptor(), text)
	if err != nil {
		return "", errFilter("%w", err)
	}
	if strings.TrimSpace(text) == "" {
		return "", nil
	}
	return f.where(c)
}

// where returns the SQL condition for a parsed filter. It fails if one of its fields has no column.
func (f *filter) where(c pgtype.Condition) (string, error) {
	sql := f.compile(c)
	for _, at := range f.named {
		if _, err := columnOf(f.table, at.Path); err != nil {
			return "", errFilter("%w", err)
		}
	}
	return sql, nil
}

func (f *filter) compile(c pgtype.Condition) string {
	at := field{c.Path, c.Literal}
	if at.Field != nil {
		f.named = append(f.named, at)
	}
	var sql string
	switch c.Operator {
	case pgtype.And, pgtype.Or:
		return f.join(c)
	case pgtype.Null:
		f.others = append(f.others, at)
		if c.Not {
			return at.Bare + " IS NOT NULL"
		}
		return at.Bare + " IS NULL"
	case pgtype.Prefix:
		return f.begins(at, c.Value, c.Not)
	case pgtype.Nonzero:
		sql = at.isSet()
	case pgtype.Contains:
		sql = f.contains(at, c.Value)
	case pgtype.In:
		sql = f.in(at, c.Values, c.Not)
	default:
		sql = f.compare(at, c.Operator, c.Value)
	}
	if c.Not {
		// These conditions can be NULL instead of false, which NOT would leave NULL.
		return "(" + sql + ") IS NOT TRUE"
	}
	return sql
}

// join compiles a conjunction or a disjunction.
func (f *filter) join(c pgtype.Condition) string {
	if len(c.Terms) == 0 {
		return strconv.FormatBool(c.Operator == pgtype.And)
	}
	equal, among, parts := len(f.equal), len(f.among), make([]string, len(c.Terms))
	for i, term := range c.Terms {
		parts[i] = f.compile(term)
	}
	if c.Operator == pgtype.Or { // a disjunction does not fix any field to one value
		f.others = append(f.others, f.equal[equal:]...)
		f.equal = f.equal[:equal]
		f.among = f.among[:among]
	}
	return "(" + strings.Join(parts, " "+c.Operator+" ") + ")"
}

// indexed returns the SQL expression for the field in the form in which an index contains it, so that the planner
// can use the index. compared must be true if the field is compared for equality. A top-level field is then the
// plain column; in all other cases, the expression replaces NULL with the type's zero value, if there is one.
func (f field) indexed(compared bool) string {
	if compared && f.Whole() {
		return f.Bare
	}
	return f.SQL
}

// isZero reports whether a value may equal the value that replaces NULL.
func (f field) isZero(text string) bool {
	if f.Zero == "0" {
		return strings.Trim(text, "0.") == ""
	}
	return strings.TrimRight(text, " ") == strings.Trim(f.Zero, "'") // character(n) ignores trailing spaces
}

// literalType returns the type of the values with which the field is compared.
func (f field) literalType() string {
	if f.Type == pgtype.Smallint {
		return pgtype.Integer // the range of the field
	}
	return f.Type
}

// in returns the condition that a field has one of the values. It may be NULL instead of false. not is true if the
// caller negates it.
func (f *filter) in(at field, values []string, not bool) string {
	f.others = append(f.others, at)
	if !not {
		f.among = append(f.among, at)
	}
	f.listed += uint(len(values))
	items := make([]*string, len(values))
	for i := range values {
		items[i] = &values[i]
	}
	// One parameter gives lists of all lengths the same prepared statement. It is not cast from text like the others,
	// because PostgreSQL would parse the array again for each row.
	f.args = append(f.args, pgtype.FormatArray(items))
	operand := fmt.Sprintf("ANY($%d::%s[])", len(f.args), pgtable.CastType(at.literalType()))
	if slices.ContainsFunc(values, at.isZero) { // as in compare
		return comparison(at.SQL, "=", operand, at.Type)
	}
	return f.equals(at, operand)
}

// compare compiles a comparison.
func (f *filter) compare(at field, operator, text string) string {
	operand := f.arg(text, at.literalType())
	if operator != "=" {
		f.others = append(f.others, at)
	} else {
		f.equal = append(f.equal, at)
		// An unset field equals the zero value too, so that comparison needs the COALESCE below.
		if !at.isZero(text) {
			return f.equals(at, operand)
		}
	}
	sql := comparison(at.SQL, operator, operand, at.Type)
	// A ticket that has not been closed was not closed before the cutoff. The COALESCE stays, because indexes have it.
	if ordering := operator != "=" && operator != "!="; ordering && at.IsSet != "" {
		sql = "(" + and(sql, at.IsSet) + ")"
	}
	// An unset time differs from every literal, whereas SQL's != would yield NULL.
	if at.Unset && operator == "!=" {
		sql = fmt.Sprintf("(%s OR %s IS NULL)", sql, at.Bare)
	}
	return sql
}

// equals returns the condition that a field is set, and equals an operand. That needs no COALESCE, so a plain column
// index applies.
func (f *filter) equals(at field, operand string) string {
	sql := comparison(at.indexed(true), "=", operand, at.Type)
	listed := slices.ContainsFunc(f.table.Mapping.Indexes, func(index string) bool { return strings.Contains(index, at.SQL) })
	if listed && at.indexed(true) != at.SQL { // the index of a list option has COALESCE around each optional field
		sql = and(sql, comparison(at.SQL, "=", operand, at.Type))
	}
	return sql
}

// fixes reports whether the SQL condition allows only one value of Path.SQL.
func (f *filter) fixes(p pgtype.Path) bool {
	return slices.ContainsFunc(f.equal, func(at field) bool { return at.indexed(true) == p.SQL })
}

// comparison returns the condition that compares an expression of the given type with an operand. Text compares bytewise.
func comparison(sql, operator, operand, typ string) string {
	collation, rest := pgtype.Collation(typ), " "+operator+" "+operand
	if operator == "=" && collation != "" {
		// An index serves only conditions with its own collation, and those of an imported table have that of their column.
		return "(" + sql + rest + " AND " + sql + collation + rest + ")"
	}
	return sql + collation + rest
}

// begins compiles a prefix match.
func (f *filter) begins(at field, prefix string, not bool) string {
	sql, like := at.SQL, "LIKE"
	if pgtable.CastType(at.Type) == "bpchar" {
		sql += "::text" // removes the padding
	}
	if at.Type != citext { // with this collation, LIKE would ignore the case of ASCII letters only
		sql += pgtype.Collation(at.Type)
	}
	if not {
		like = "NOT LIKE"
	}
	f.others = append(f.others, at)
	pattern := likeEscaper.Replace(prefix) + "%"
	return fmt.Sprintf("%s %s %s", sql, like, f.arg(pattern, pgtype.Text))
}

// isSet returns the condition that a field without explicit presence differs from its zero value. The condition may be
// NULL instead of false.
func (f field) isSet() string {
	switch kind := f.Field.Kind(); {
	case f.Field.IsList() || f.Field.IsMap():
		return f.Bare + " NOT IN ('[]', '{}')"
	case kind == protoreflect.BoolKind:
		return f.Bare
	case kind == protoreflect.BytesKind:
		return "length(" + f.Bare + ") > 0"
	case kind == protoreflect.StringKind:
		return f.Bare + "::text <> ''"
	}
	return f.Bare + " <> 0"
}

// contains returns the condition that a list or an array has an element. The condition may be NULL instead of false.
func (f *filter) contains(at field, text string) string {
	f.others = append(f.others, at)
	if typ, isArray := strings.CutSuffix(at.Type, "[]"); isArray {
		return fmt.Sprintf("%s @> ARRAY[%s]", at.Bare, f.arg(text, typ))
	}
	// Protobuf's JSON quotes strings, 64-bit integers and numbers that are not finite.
	switch at.Field.Kind() {
	case protoreflect.FloatKind, protoreflect.DoubleKind:
		if text != "NaN" && !strings.HasSuffix(text, "Infinity") {
			break
		}
		fallthrough
	case protoreflect.StringKind, protoreflect.Int64Kind, protoreflect.Uint64Kind, protoreflect.Sint64Kind,
		protoreflect.Fixed64Kind, protoreflect.Sfixed64Kind:
		raw, _ := json.Marshal(text) // marshaling a string cannot fail
		text = string(raw)
	default:
	}
	return at.Bare + " @> " + f.arg("["+text+"]", pgtype.JSONB)
}

// arg adds a query parameter, sent as text, and returns its placeholder.
func (f *filter) arg(text, typ string) string { return parameter(&f.args, text, typ) }

func parameter(args *[]any, text, typ string) string {
	*args = append(*args, text)
	if typ == pgtype.Text {
		return fmt.Sprintf("$%d::text", len(*args))
	}
	return fmt.Sprintf("$%d::text::%s", len(*args), pgtable.CastType(typ))
}

var likeEscaper = strings.NewReplacer(`\`, `\\`, `%`, `\%`, `_`, `\_`)
