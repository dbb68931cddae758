package pgtype

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
	"github.com/rocketcycle/rocketcycle/internal/core/apijson"
	"github.com/rocketcycle/rocketcycle/pkg/txn/sensitive"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Path identifies a field, possibly nested, for use in filters, sort orders and indexes.
type Path struct {
	// Name is the dotted path, such as currency.gold.
	Name  string
	Field protoreflect.FieldDescriptor
	// In is the name of the column that contains the field.
	In string
	// SQL is an expression for the field's value, with NULL replaced by Zero if there is one.
	SQL string
	// Bare is like SQL, but leaves NULL as it is.
	Bare string
	// Type is the PostgreSQL type of the SQL expression.
	Type string
	// Zero is the literal that replaces NULL. It is empty if the value is never NULL or the type
	// has no zero value.
	Zero string
	// Unset is true if SQL may evaluate to NULL. Such a value sorts first, but is neither less nor greater than a literal.
	Unset bool
	// IsSet, if not empty, is the condition that Zero does not stand in for an unset field, or for a field of an unset
	// message. Those equal zero and sort like it, but are neither less nor greater than a literal.
	IsSet string
	// Sensitive is true if the path leads to or through a sensitive field.
	Sensitive bool
}

// zeros holds the literal that replaces NULL for each column type. Times have none: a ticket that has not been closed
// was not closed long ago. Their indexes thus contain the plain column, and serve the application's SQL too.
var zeros = map[string]string{
	Text: "''", Boolean: "false", Smallint: "0", Integer: "0", Bigint: "0", Real: "0", Double: "0", "numeric": "0",
	"character varying": "''", "character": "''", "public.citext": "''",
}

// ColumnPath returns the path of a plain column, without a Field.
func ColumnPath(name, typ string) Path {
	return Path{Name: name, In: name, SQL: Quote(name), Bare: Quote(name), Type: typ}
}

// KeyParts returns the paths of the parts of a message's composite key, which have the names of their columns. It
// returns nil if the key has only one column.
func KeyParts(md protoreflect.MessageDescriptor) (parts []Path) {
	for i := range md.Fields().Len() {
		if columns := Described(md.Fields().Get(i)); len(columns) > 1 {
			for _, c := range columns {
				part := ColumnPath(c.GetName(), c.GetType())
				part.Field = md.Fields().Get(i)
				parts = append(parts, part)
			}
		}
	}
	return parts
}

// PathsOf is like PathOf, but also resolves the name of a composite key, which stands for its parts unless one of
// them has that name.
func PathsOf(md protoreflect.MessageDescriptor, path string) ([]Path, error) {
	p, err := PathOf(md, path)
	if err == nil {
		return []Path{p}, nil
	}
	if parts := KeyParts(md); len(parts) > 0 && string(parts[0].Field.Name()) == protoPath(md, path) {
		return parts, nil
	}
	return []Path{p}, err
}

// protoPath replaces the JSON names in a dotted path with .proto names, which take precedence. It leaves unknown names
// as they are.
func protoPath(md protoreflect.MessageDescriptor, path string) string {
	names := strings.Split(path, ".")
	for i := 0; i < len(names) && md != nil; i++ {
		fd := cmp.Or(md.Fields().ByName(protoreflect.Name(names[i])), md.Fields().ByJSONName(names[i]))
		if fd == nil {
			break
		}
		names[i] = string(fd.Name())
		md = fd.Message()
	}
	return strings.Join(names, ".")
}

// PathOf resolves a dotted field path in a Concern message, or the name of a part of its composite key. The path may use
// JSON names, but the result never does: visibility rules and stored JSON know only the .proto names.
func PathOf(md protoreflect.MessageDescriptor, path string) (Path, error) {
	parts := KeyParts(md)
	if !slices.ContainsFunc(parts, func(p Path) bool { return p.Name == path }) {
		path = protoPath(md, path)
	}
	for _, p := range parts {
		if fd := md.Fields().ByName(protoreflect.Name(path)); p.Name == path && (fd == nil || fd == p.Field) {
			return p, nil
		}
	}
	p := Path{Name: path}
	names := strings.Split(path, ".")
	in := md
	for i, name := range names {
		p.Field = in.Fields().ByName(protoreflect.Name(name))
		if p.Field == nil {
			var known []string
			for j := range in.Fields().Len() {
				known = append(known, displayName(in.Fields().Get(j)))
			}
			for _, part := range parts {
				if in == md && !slices.Contains(known, part.Name) {
					known = append(known, part.Name)
				}
			}
			return p, fmt.Errorf("%s has no field %q%s; available fields: %s",
				in.Name(), name, suggest.Hint(name, known), strings.Join(known, ", "))
		}
		p.Sensitive = p.Sensitive || sensitive.Field(p.Field)
		if i == len(names)-1 {
			break
		}
		if in = p.Field.Message(); in == nil || p.Field.IsList() || p.Field.IsMap() {
			return p, fmt.Errorf("%s is not a message, so it has no field %q", strings.Join(names[:i+1], "."), names[i+1])
		}
		if in.ParentFile().Package() == "google.protobuf" && !isWrapper(in) { // its JSON is not an object with these fields
			return p, fmt.Errorf("%s is a %s, whose fields cannot be queried", strings.Join(names[:i+1], "."), in.FullName())
		}
	}
	whole := md.Fields().ByName(protoreflect.Name(names[0]))
	options, _ := proto.GetExtension(whole.Options(), rkcyv1.E_Field).(*rkcyv1.FieldOptions)
	p.In, p.Type = names[0], Type(whole)
	nullable := Nullable(whole) && !options.GetKey()
	if d := Described(whole); len(d) > 0 {
		if len(d) > 1 {
			return p, fmt.Errorf("%s is stored in several columns; name one of them, such as %s", names[0], d[0].GetName())
		}
		p.In, p.Type, nullable = d[0].GetName(), d[0].GetType(), nullable && !d[0].GetNotNull()
	}
	p.Bare = Quote(p.In)
	if len(names) > 1 {
		if p.Type != JSONB {
			return p, fmt.Errorf("%s is not stored as jsonb, so its fields cannot be queried", names[0])
		}
		// JSON omits a field that has its zero value, so any nested field can be NULL in SQL.
		p.Type, nullable = Type(p.Field), true
		p.Bare = extract(p.Bare, names[1:], p.Field)
	}
	if k := p.Field.Kind(); p.Type == Text && (k == protoreflect.Uint64Kind || k == protoreflect.Fixed64Kind) {
		p.Type, p.Bare = "numeric", "("+p.Bare+"::numeric)" // stored as text, which sorts differently
	}
	p.SQL = p.Bare
	if nullable {
		p.Zero = zeros[p.Type]
		if parts := typeParts.FindStringSubmatch(p.Type); parts != nil && parts[5] == "" {
			p.Zero = zeros[parts[1]+parts[4]]
		}
		p.Unset = p.Zero == ""
		if !p.Unset {
			p.SQL = fmt.Sprintf("COALESCE(%s, %s)", p.Bare, p.Zero)
			p.IsSet = isSet(p, names)
		}
	}
	return p, nil
}

// isSet returns the value of Path.IsSet for a field that can be NULL, to which the names lead.
func isSet(p Path, names []string) string {
	column := Quote(p.In)
	switch parents := names[1:max(len(names)-1, 1)]; {
	case p.Field.HasPresence():
		return p.Bare + " IS NOT NULL"
	// JSON omits this field if it is zero, so only the message around it can be unset.
	case len(parents) > 0:
		return fmt.Sprintf("%s #> '{%s}' IS NOT NULL", column, strings.Join(parents, ","))
	default: // nothing is known about the fields of a message that is stored in the wire format
		return fmt.Sprintf("%[1]s IS NOT NULL AND %[1]s -> '%[2]s' IS NULL", column, wireKey)
	}
}

// displayName returns the name by which clients know a field, unless a path would take it for another field's .proto name.
func displayName(fd protoreflect.FieldDescriptor) string {
	name := apijson.Name(fd)
	if fd.ContainingMessage().Fields().ByName(protoreflect.Name(name)) != nil {
		return string(fd.Name())
	}
	return name
}

// extract returns the expression for a nested field, to which the names lead from a jsonb column.
func extract(column string, names []string, fd protoreflect.FieldDescriptor) string {
	if isWrapper(fd.ContainingMessage()) { // its JSON is the plain value
		names = names[:len(names)-1]
	}
	switch path := "'{" + strings.Join(names, ",") + "}'"; {
	case Type(fd) == JSONB: // as text, the JSON of a Timestamp would lose its quotes
		return fmt.Sprintf("(%s #> %s)", column, path)
	case len(names) == 0: // the column may hold the wire format instead
		return fmt.Sprintf("(CASE WHEN jsonb_typeof(%[1]s) <> 'object' THEN %[1]s #>> '{}' END::%[2]s)", column, Type(fd))
	default:
		return fmt.Sprintf("((%s #>> %s)::%s)", column, path, Type(fd))
	}
}

// isWrapper reports whether a message is google.protobuf.StringValue or one of its siblings.
func isWrapper(md protoreflect.MessageDescriptor) bool {
	return md.ParentFile().Path() == "google/protobuf/wrappers.proto"
}

// Whole reports whether the path names a top-level field, and so a whole column.
func (p Path) Whole() bool { return !strings.Contains(p.Name, ".") }

// Ordered returns an error if the values of the field cannot be compared.
func (p Path) Ordered() error {
	switch {
	case p.Type == JSONB && isTimestamp(p.Field):
		return fmt.Errorf("%s is stored as JSON, so its values cannot be compared; "+
			"make it a top-level field, with a column of type timestamp with time zone", p.Name)
	case p.Field.IsList() || p.Field.IsMap() || p.Type == JSONB || p.Type == "json" || p.Type == Bytea || strings.HasSuffix(p.Type, "[]"):
		return fmt.Errorf("values of %s have no order, so they cannot be sorted or compared", p.Name)
	}
	return nil
}

// Order is one term of a sort order.
type Order struct {
	Path
	Desc bool
}

// Direction returns the term's suffix in ORDER BY or an index definition, such as " DESC". NULL is the lowest value,
// whereas PostgreSQL would take it for the highest.
func (o Order) Direction() string {
	switch {
	case o.Desc && o.Unset:
		return " DESC NULLS LAST"
	case o.Desc:
		return " DESC"
	case o.Unset:
		return " NULLS FIRST"
	}
	return ""
}

// OrderOf parses a sort order such as "currency.gold desc, fullname". It appends the key columns to
// break ties, always in ascending order, as in a SecondaryIndex.
func OrderOf(md protoreflect.MessageDescriptor, text string, key []*rkcyv1.Column) (out []Order, err error) {
	for part := range strings.SplitSeq(text, ",") {
		words := strings.Fields(part)
		if strings.TrimSpace(text) == "" {
			break
		}
		wellFormed := len(words) == 1 || len(words) == 2 && (words[1] == "desc" || words[1] == "asc")
		if !wellFormed || strings.HasPrefix(words[0], "-") { // for -price, PathsOf would suggest the opposite order
			return nil, fmt.Errorf("%q must be a field name, optionally followed by asc or desc in lower case", strings.TrimSpace(part))
		}
		paths, err := PathsOf(md, words[0])
		if err != nil {
			return nil, err
		}
		desc := len(words) == 2 && words[1] == "desc"
		for _, p := range paths {
			switch err, listed := p.Ordered(), slices.ContainsFunc(out, func(o Order) bool { return o.Name == p.Name }); {
			case err != nil:
				return nil, err
			case listed && len(paths) == 1:
				return nil, fmt.Errorf("%s is listed twice", p.Name)
			case !listed:
				out = append(out, Order{p, desc})
			}
		}
	}
	for _, c := range key {
		if name := Quote(c.GetName()); !slices.ContainsFunc(out, func(o Order) bool { return o.SQL == name }) {
			out = append(out, Order{Path: ColumnPath(c.GetName(), c.GetType())})
		}
	}
	return out, nil
}

// Index returns the column list of an index that supports a sort order.
func Index(order []Order) string {
	parts := make([]string, len(order))
	for i, o := range order {
		parts[i] = Indexed(o.SQL) + Collation(o.Type) + o.Direction()
	}
	return strings.Join(parts, ", ")
}

// Indexed formats a column or expression for an index definition, parenthesizing expressions.
func Indexed(sql string) string {
	if IsExpression(sql) {
		return "(" + sql + ")"
	}
	return sql
}

// IsExpression reports whether sql is an expression rather than a column name.
func IsExpression(sql string) bool {
	return !strings.HasPrefix(sql, `"`) && strings.ContainsAny(sql, "(:")
}

// Quote returns name as an SQL identifier, quoted only if necessary.
func Quote(name string) string {
	if reserved[name] || !plainName.MatchString(name) {
		return `"` + strings.ReplaceAll(name, `"`, `""`) + `"`
	}
	return name
}

var plainName = regexp.MustCompile(`^[a-z_][a-z0-9_]*$`)

// reserved holds the keywords that must be quoted when used as table or column names.
var reserved = func() map[string]bool {
	const words = `all analyse analyze and any array as asc asymmetric authorization binary both case cast check collate
collation column concurrently constraint create cross current_catalog current_date current_role current_schema
current_time current_timestamp current_user default deferrable desc distinct do else end except false fetch for
foreign freeze from full grant group having ilike in initially inner intersect into is isnull join lateral leading
left like limit localtime localtimestamp natural not notnull null offset on only or order outer overlaps placing
primary references returning right select session_user similar some symmetric system_user table tablesample then to
trailing true union unique user using variadic verbose when where window with`
	out := map[string]bool{}
	for _, w := range strings.Fields(words) {
		out[w] = true
	}
	return out
}()
