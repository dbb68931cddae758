package pg

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/storage/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// field is a field referenced by a filter.
type field struct {
	pgtype.Path
	form pgtype.Form // if nil, values are parsed according to the field's kind
}

// field resolves a path such as currency.gold.
func (t *table) field(path string) (f field, err error) {
	f.Path, err = pgtype.PathOf(t.mapping.New().ProtoReflect().Descriptor(), path)
	if err != nil {
		return f, err
	}
	c, err := t.kept(f.Path)
	if err == nil && c.Text && f.Whole() {
		f.form, _ = pgtype.FormOf(c.Type, nil)
	}
	return f, err
}

// kept returns the column that stores a path. It fails if a custom mapping stores the field
// elsewhere.
func (t *table) kept(p pgtype.Path) (storage.Column, error) {
	at := slices.IndexFunc(t.mapping.Columns, func(c storage.Column) bool { return c.Name == p.In })
	if at < 0 {
		return storage.Column{}, fmt.Errorf("%s is not stored in a column of table %s", p.Name, t.mapping.Table)
	}
	return t.mapping.Columns[at], nil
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

// value validates a filter literal and converts it to PostgreSQL input format.
func (f field) value(text string) (string, error) {
	fail := func(want string) (string, error) { return "", fmt.Errorf("%s: %q is %s", f.Name, text, want) }
	if f.form != nil {
		out, err := f.form(text)
		if err != nil {
			return fail("not valid for this field: " + err.Error())
		}
		return out, nil
	}
	switch f.Field.Kind() {
	case protoreflect.StringKind:
		if !storable(text) {
			return fail("not valid text")
		}
	case protoreflect.BoolKind:
		if text != "true" && text != "false" {
			return fail("neither true nor false")
		}
	case protoreflect.EnumKind:
		if v := f.Field.Enum().Values().ByName(protoreflect.Name(text)); v != nil {
			return strconv.Itoa(int(v.Number())), nil
		}
		if _, err := strconv.ParseInt(text, 10, 32); err != nil {
			return fail("not a value of " + string(f.Field.Enum().Name()))
		}
	case protoreflect.FloatKind, protoreflect.DoubleKind:
		n, err := strconv.ParseFloat(text, 64)
		if err != nil {
			return fail("not a number")
		}
		if n == 0 {
			return "0", nil
		}
	case protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		n, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			return fail("not an unsigned integer")
		}
		return strconv.FormatUint(n, 10), nil
	default:
		bits := 64
		if f.Type == pgtype.Integer {
			bits = 32
		}
		n, err := strconv.ParseInt(text, 10, bits)
		if err != nil {
			return fail("not an integer in the field's range")
		}
		return strconv.FormatInt(n, 10), nil
	}
	return text, nil
}

// filter compiles a filter expression into an SQL condition. The grammar is a subset of AIP-160.
type filter struct {
	table  *table
	tokens []token
	args   []any
	// equal holds the fields that the filter fixes to a single value, and others the remaining
	// compared fields. Both are candidates for an index.
	equal, others []field
	depth         int
}

type token struct {
	text string
	// word is true for an unquoted token that is not an operator. prefix is true if the token ended
	// in an asterisk.
	word, quoted, prefix bool
}

const (
	maxFilterBytes = 8 << 10
	maxFilterDepth = 50
)

func errFilter(format string, args ...any) *txn.Error {
	return txn.Errorf(errcode.InvalidArgument, "filter: "+format, args...).With(errdetail.Field, "filter")
}

// parse returns the SQL condition for a filter, or "" if the filter is empty.
func (f *filter) parse(text string) (string, error) {
	if len(text) > maxFilterBytes {
		return "", errFilter("it has %d bytes; at most %d are allowed", len(text), maxFilterBytes)
	}
	var err error
	if f.tokens, err = tokenize(text); err != nil || len(f.tokens) == 0 {
		return "", err
	}
	out, err := f.expression(false)
	if err == nil && len(f.tokens) > 0 {
		err = errFilter("AND or OR is missing before %q", f.tokens[0].text)
	}
	return out, err
}

func tokenize(s string) (out []token, err error) {
	const signs = "()=!<>:"
	for s = strings.TrimSpace(s); s != ""; s = strings.TrimLeft(s, " \t\r\n") {
		switch c := s[0]; {
		case c == '"' || c == '\'':
			var b strings.Builder
			i := 1
			for ; i < len(s) && s[i] != c; i++ {
				if s[i] == '\\' && i+1 < len(s) {
					i++
				}
				b.WriteByte(s[i])
			}
			if i >= len(s) {
				return nil, errFilter("a quotation mark is missing after %s", s)
			}
			t := token{text: b.String(), quoted: true}
			if i > 1 && s[i-1] == '*' && (i < 3 || s[i-2] != '\\') {
				t.text, t.prefix = strings.TrimSuffix(t.text, "*"), true
			}
			out, s = append(out, t), s[i+1:]
		case strings.IndexByte(signs, c) >= 0:
			n := 1
			if len(s) > 1 && s[1] == '=' && strings.IndexByte("!<>", c) >= 0 {
				n = 2
			}
			out, s = append(out, token{text: s[:n]}), s[n:]
		default:
			n := strings.IndexAny(s, signs+" \t\r\n\"'")
			if n < 0 {
				n = len(s)
			}
			t := token{text: s[:n], word: true}
			if t.prefix = strings.HasSuffix(t.text, "*"); t.prefix {
				t.text = strings.TrimSuffix(t.text, "*")
			}
			out, s = append(out, t), s[n:]
		}
	}
	return out, nil
}

// next consumes the next token if it is the given keyword or operator.
func (f *filter) next(text string) bool {
	if len(f.tokens) == 0 || f.tokens[0].quoted || f.tokens[0].text != text {
		return false
	}
	f.tokens = f.tokens[1:]
	return true
}

// expression parses factors joined by AND, and factor parses terms joined by OR, which binds more
// tightly in AIP-160. If their argument is true, both return the negated condition. Pushing
// negation down to the comparisons avoids SQL's three-valued logic.
func (f *filter) expression(not bool) (string, error) { return f.joined("AND", not, f.factor) }
func (f *filter) factor(not bool) (string, error)     { return f.joined("OR", not, f.term) }

func (f *filter) joined(word string, not bool, part func(bool) (string, error)) (string, error) {
	sql, opposite := " "+word+" ", map[string]string{"AND": " OR ", "OR": " AND "}
	if not {
		sql = opposite[word]
	}
	equal := len(f.equal)
	var parts []string
	for {
		p, err := part(not)
		if err != nil {
			return "", err
		}
		if parts = append(parts, p); !f.next(word) {
			break
		}
	}
	if len(parts) == 1 {
		return parts[0], nil
	}
	if sql == " OR " { // a disjunction does not fix any field to one value
		f.others = append(f.others, f.equal[equal:]...)
		f.equal = f.equal[:equal]
	}
	return "(" + strings.Join(parts, sql) + ")", nil
}

func (f *filter) term(not bool) (string, error) {
	if f.depth++; f.depth > maxFilterDepth {
		return "", errFilter("it nests deeper than %d", maxFilterDepth)
	}
	defer func() { f.depth-- }()
	switch {
	case f.next("NOT"):
		return f.term(!not)
	case f.next("("):
		out, err := f.expression(not)
		if err == nil && !f.next(")") {
			err = errFilter("a parenthesis is not closed")
		}
		return out, err
	}
	return f.restriction(not)
}

var opposites = map[string]string{"=": "<>", "!=": "=", "<": ">=", "<=": ">", ">": "<=", ">=": "<"}

func (f *filter) restriction(not bool) (string, error) {
	if len(f.tokens) < 3 || !f.tokens[0].word || f.tokens[1].word || f.tokens[1].quoted || !f.tokens[2].word && !f.tokens[2].quoted {
		have := "its end"
		if len(f.tokens) > 0 {
			have = strconv.Quote(f.tokens[0].text)
		}
		return "", errFilter(`at %s: a comparison is missing, such as name = "Brock"`, have)
	}
	name, operator, value := f.tokens[0].text, f.tokens[1].text, f.tokens[2]
	f.tokens = f.tokens[3:]
	at, err := f.table.field(name)
	if err != nil {
		return "", errFilter("%w", err)
	}
	if operator == ":" {
		return f.has(at, value, not)
	}
	if opposites[operator] == "" {
		return "", errFilter("%s %s: unknown operator; use one of = != < <= > >= :", name, operator)
	}
	if err := at.Ordered(); err != nil {
		return "", errFilter("%w; use : to search for a list element", err)
	}
	if value.prefix {
		return f.begins(at, operator, value, not)
	}
	text, err := at.value(value.text)
	if err != nil {
		return "", errFilter("%w", err)
	}
	if not {
		operator = opposites[operator]
	}
	if operator == "!=" {
		operator = "<>"
	}
	sql := at.SQL
	if operator == "=" {
		f.equal = append(f.equal, at)
		if text != strings.Trim(at.Zero, "'") { // a nonzero value needs no COALESCE, so a plain column index applies
			sql = at.indexed(true)
		}
	} else {
		f.others = append(f.others, at)
	}
	return fmt.Sprintf("%s %s %s", sql, operator, f.arg(text, at.Type)), nil
}

// arg adds a query parameter, sent as text, and returns its placeholder.
func (f *filter) arg(text, typ string) string { return parameter(&f.args, text, typ) }

func parameter(args *[]any, text, typ string) string {
	*args = append(*args, text)
	if typ == pgtype.Text {
		return fmt.Sprintf("$%d::text", len(*args))
	}
	return fmt.Sprintf("$%d::text::%s", len(*args), castType(typ))
}

// begins compiles a prefix match.
func (f *filter) begins(at field, operator string, value token, not bool) (string, error) {
	if at.Field.Kind() != protoreflect.StringKind || at.Type != pgtype.Text || operator != "=" && operator != "!=" {
		return "", errFilter("%s %s %s*: an asterisk requires = or != and a text field", at.Name, operator, value.text)
	}
	if !storable(value.text) {
		return "", errFilter("%s: no column can hold %q, because it contains a NUL character or invalid UTF-8", at.Name, value.text)
	}
	like := "LIKE"
	if not != (operator == "!=") {
		like = "NOT LIKE"
	}
	f.others = append(f.others, at)
	pattern := strings.NewReplacer(`\`, `\\`, `%`, `\%`, `_`, `\_`).Replace(value.text) + "%"
	return fmt.Sprintf("%s %s %s", at.SQL, like, f.arg(pattern, pgtype.Text)), nil
}

// has compiles the ":" operator, which tests for a list element or, with "*", for a set field.
func (f *filter) has(at field, value token, not bool) (string, error) {
	is := func(condition, opposite string) string {
		if not {
			return opposite
		}
		return condition
	}
	if value.text == "" && value.prefix {
		if at.Field.IsList() || at.Field.IsMap() {
			return is(at.Bare+" NOT IN ('[]', '{}')", at.Bare+" IN ('[]', '{}')"), nil
		}
		return is(at.Bare+" IS NOT NULL", at.Bare+" IS NULL"), nil
	}
	if !at.Field.IsList() || at.Field.Message() != nil || at.Type != pgtype.JSONB || !at.Whole() {
		return "", errFilter("%s: %q: the field is not a list of scalars; use : to search such a list, or :* to test whether a field is set", at.Name, value.text)
	}
	element := at
	element.Type = pgtype.Text
	text, err := element.value(value.text)
	if err != nil {
		return "", errFilter("%w", err)
	}
	literal := text
	switch at.Field.Kind() { // protobuf JSON quotes strings and 64-bit integers
	case protoreflect.StringKind, protoreflect.Int64Kind, protoreflect.Uint64Kind, protoreflect.Sint64Kind, protoreflect.Fixed64Kind, protoreflect.Sfixed64Kind:
		raw, _ := json.Marshal(text) // marshaling a string cannot fail
		literal = string(raw)
	case protoreflect.BytesKind:
		return "", errFilter("%s: lists of bytes cannot be searched", at.Name)
	default:
	}
	f.others = append(f.others, at)
	return is("", "NOT ") + at.Bare + " @> " + f.arg("["+literal+"]", pgtype.JSONB), nil
}
