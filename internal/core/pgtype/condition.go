package pgtype

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Condition is a parsed filter, or a part of one. The grammar is a subset of AIP-160, plus IN. Package pg compiles a
// Condition to SQL, and Filter evaluates it in memory. The parser alone decides what is valid: both accept all that it
// returns, with the one exception of Operand.checkComparable.
type Condition struct {
	// Operator is one of the constants below, or one of = != < <= > >=.
	Operator string
	// Terms holds the operands of And and Or. Without terms, And is true and Or is false.
	Terms []Condition
	// Path is the field that the condition names. Its Field is nil if there is none.
	Path Path
	// Value is the literal in PostgreSQL's input format, and Literal is its text in the filter.
	Value, Literal string
	// Values holds the literals of In, in the format of Value. It is not empty.
	Values []string
	// Not negates Null, Nonzero, Prefix, Contains and In.
	Not bool
}

// The operators other than comparisons.
const (
	And = "AND"
	Or  = "OR"
	// Null tests whether a field is unset.
	Null = "IS NULL"
	// Nonzero tests whether a field without explicit presence differs from its zero value.
	Nonzero = ":*"
	// Prefix tests whether text begins with the value.
	Prefix = "*"
	// Contains tests whether a list or an array has the value as an element.
	Contains = ":"
	// In tests whether a field equals one of the values.
	In = "IN"
)

const (
	// maxFilterValues limits the values of all lists after IN together. maxFilterBytes has room for that many UUIDs.
	maxFilterValues = 500
	maxFilterBytes  = 32 << 10
	maxFilterDepth  = 50
)

var (
	opposites = map[string]string{"=": "!=", "!=": "=", "<": ">=", "<=": ">", ">": "<=", ">=": "<", And: Or, Or: And}
	// forPrecedingValue holds the operator that has the same effect after a literal has been rounded down.
	forPrecedingValue = map[string]string{"<": "<=", "<=": "<=", ">": ">", ">=": ">"}

	belowMicrosecond = regexp.MustCompile(`:\d\d[.,]\d{6}\d*[1-9]`)
	typeModifier     = regexp.MustCompile(`\(.*\)`)
)

// ParseFilter parses a filter on the fields of a Concern's message. The empty filter yields And without terms.
func ParseFilter(md protoreflect.MessageDescriptor, text string) (Condition, error) {
	return ParseFilterAt(md, text, time.Time{})
}

// ParseFilterAt is like ParseFilter, but unless now is zero, it also accepts times relative to it, such as now-90d.
func ParseFilterAt(md protoreflect.MessageDescriptor, text string, now time.Time) (Condition, error) {
	return parseFilter(&filterParser{message: md, now: now}, text)
}

// parseStoredFilter is like ParseFilter for the filter of an index, whose lists may have been built with a text that
// ParseFilter refuses as ambiguous. There, OR binds more tightly than AND, and an inner asterisk is an ordinary character.
func parseStoredFilter(md protoreflect.MessageDescriptor, text string) (Condition, error) {
	return parseFilter(&filterParser{message: md, stored: true}, text)
}

func parseFilter(f *filterParser, text string) (Condition, error) {
	if len(text) > maxFilterBytes {
		return Condition{}, fmt.Errorf("it has %d bytes; at most %d are allowed", len(text), maxFilterBytes)
	}
	tokens, err := filterTokens(text)
	if err != nil || len(tokens) == 0 {
		return Condition{Operator: And}, err
	}
	// AIP-160 takes such an asterisk for a wildcard. Compared as text, it would silently find nothing.
	if i := slices.IndexFunc(tokens, func(t filterToken) bool { return t.wildcard }); i >= 0 && !f.stored {
		return Condition{}, fmt.Errorf(`at %q: an asterisk can only end a prefix, as in "Yoga*"; `+
			`write \* in quotes for the character itself`, tokens[i].text)
	}
	f.tokens = tokens
	c, err := f.expression(false)
	if err == nil && len(f.tokens) > 0 {
		err = fmt.Errorf("AND or OR is missing before %q", f.tokens[0].text)
	}
	return c, err
}

type filterParser struct {
	message protoreflect.MessageDescriptor
	tokens  []filterToken
	depth   int
	values  int       // the number of values after IN so far
	now     time.Time // zero if the filter cannot have relative times
	stored  bool      // see parseStoredFilter
}

type filterToken struct {
	text string
	// word is true for an unquoted token that is not an operator. prefix is true if the token ended
	// in an asterisk.
	word, quoted, prefix bool
	// wildcard is true if text has another asterisk that was not escaped.
	wildcard bool
}

// resemblesPresenceTest reports whether a value is an unquoted null or *. Compared as text, those would silently match
// other instances than the author has in mind.
func (t filterToken) resemblesPresenceTest() bool {
	if t.prefix {
		return t.word && t.text == ""
	}
	return t.word && strings.EqualFold(t.text, "null")
}

func filterTokens(s string) (out []filterToken, err error) {
	const signs = "()=!<>:,"
	for s = strings.TrimSpace(s); s != ""; s = strings.TrimLeft(s, " \t\r\n") {
		switch c := s[0]; {
		case c == '"' || c == '\'':
			var b strings.Builder
			i, prefix, wildcard := 1, false, false
			for ; i < len(s) && s[i] != c; i++ {
				wildcard = wildcard || prefix // the previous character was an asterisk, but not the last one
				// Only a last asterisk that is not escaped makes a prefix, so this is decided before the escape is
				// skipped.
				if prefix = s[i] == '*'; s[i] == '\\' && i+1 < len(s) {
					i++
				}
				b.WriteByte(s[i])
			}
			if i >= len(s) {
				return nil, fmt.Errorf("a quotation mark is missing after %s", s)
			}
			t := filterToken{text: b.String(), quoted: true, wildcard: wildcard}
			if prefix {
				t.text, t.prefix = strings.TrimSuffix(t.text, "*"), true
			}
			out, s = append(out, t), s[i+1:]
		case strings.IndexByte(signs, c) >= 0:
			n := 1
			if len(s) > 1 && s[1] == '=' && strings.IndexByte("!<>", c) >= 0 {
				n = 2
			}
			out, s = append(out, filterToken{text: s[:n]}), s[n:]
		default:
			n := strings.IndexAny(s, signs+" \t\r\n\"'")
			if n < 0 {
				n = len(s)
			}
			t := filterToken{text: s[:n], word: true}
			t.prefix = strings.HasSuffix(t.text, "*")
			if t.prefix {
				t.text = strings.TrimSuffix(t.text, "*")
			}
			t.wildcard = strings.Contains(t.text, "*")
			out, s = append(out, t), s[n:]
		}
	}
	return out, nil
}

// next consumes the next token if it is the given keyword or operator.
func (f *filterParser) next(text string) bool {
	if len(f.tokens) == 0 || f.tokens[0].quoted || f.tokens[0].prefix || f.tokens[0].text != text {
		return false
	}
	f.tokens = f.tokens[1:]
	return true
}

// checkCase returns an error if the next token is one of the keywords, but not in upper case. Fields and values can have
// such names, so the caller must have ruled those out.
func (f *filterParser) checkCase(keywords ...string) error {
	if len(f.tokens) == 0 || !f.tokens[0].word {
		return nil
	}
	text := f.tokens[0].text
	if upper := strings.ToUpper(text); upper != text && slices.Contains(keywords, upper) {
		return fmt.Errorf("at %q: keywords must be in upper case; write %s", text, upper)
	}
	return nil
}

// errMixed is the error for a filter that AIP-160 reads one way, and SQL and most people the other.
var errMixed = errors.New("it mixes AND and OR without parentheses; write (a AND b) OR c, or a AND (b OR c)")

// expression parses factors joined by AND, each of which consists of terms joined by OR. If its argument
// is true, it returns the negated condition. Negation is
// pushed down to the comparisons, each of which says what it means for NULL. As in SQL, an unset field therefore
// meets neither closed < t nor NOT closed < t, so that no way of asking for old rows selects it.
func (f *filterParser) expression(not bool) (Condition, error) {
	factors, terms := 0, 0
	term := func(not bool) (Condition, error) {
		terms++
		return f.term(not)
	}
	c, err := f.joined(And, not, func(not bool) (Condition, error) {
		factors++
		return f.joined(Or, not, term)
	})
	if err == nil && factors > 1 && terms > factors && !f.stored {
		err = errMixed
	}
	return c, err
}

func (f *filterParser) joined(word string, not bool, part func(bool) (Condition, error)) (Condition, error) {
	c := Condition{Operator: negated(word, not)}
	for more := true; more; more = f.next(word) {
		term, err := part(not)
		if err != nil {
			return c, err
		}
		c.Terms = append(c.Terms, term)
	}
	if err := f.checkCase(word); err != nil {
		return c, err
	}
	if len(c.Terms) == 1 {
		return c.Terms[0], nil
	}
	return c, nil
}

func negated(operator string, not bool) string {
	if not {
		return opposites[operator]
	}
	return operator
}

func (f *filterParser) term(not bool) (Condition, error) {
	f.depth++
	defer func() { f.depth-- }()
	switch {
	case f.depth > maxFilterDepth:
		return Condition{}, fmt.Errorf("it nests deeper than %d", maxFilterDepth)
	case f.next("NOT"):
		return f.term(!not)
	case f.next("("):
		c, err := f.expression(not)
		if err == nil && !f.next(")") {
			err = errors.New("a parenthesis is not closed")
		}
		return c, err
	}
	return f.restriction(not)
}

func (f *filterParser) restriction(not bool) (none Condition, _ error) {
	t := f.tokens
	if err := f.checkCase("NOT"); err != nil {
		if _, unknown := PathsOf(f.message, t[0].text); unknown != nil { // a field can have that name
			return none, err
		}
	}
	if len(t) > 1 && t[0].word && !t[0].prefix {
		f.tokens = t[1:]
		negative := f.next("NOT")
		if f.next(In) {
			return f.membership(t[0].text, not != negative)
		}
		if err := f.checkCase("NOT", In); err != nil {
			return none, err
		}
	}
	if len(t) < 3 || !t[0].word || t[0].prefix || t[1].word || t[1].quoted || !t[2].word && !t[2].quoted {
		have := "its end"
		if len(t) > 0 {
			have = strconv.Quote(t[0].text)
		}
		return none, fmt.Errorf(`at %s: a comparison is missing, such as name = "Brock"`, have)
	}
	name, operator, value := t[0].text, t[1].text, t[2]
	f.tokens = t[3:]
	paths, err := f.paths(name)
	switch {
	case err != nil:
		return none, err
	case operator != ":" && opposites[operator] == "":
		return none, fmt.Errorf("%s %s: unknown operator; use one of : = != < <= > >= IN", name, operator)
	case len(paths) > 1:
		return compareKey(paths, negated(operator, not), value)
	case operator == ":":
		return paths[0].has(value, not)
	case paths[0].IsText() && value.resemblesPresenceTest():
		return none, errPresenceTest(name)
	}
	if err := paths[0].Ordered(); err != nil {
		return none, fmt.Errorf("%w; use : to search for a list element", err)
	}
	if value.prefix {
		return paths[0].begins(negated(operator, not), value.text)
	}
	// Quotes make no difference, or "now-90d" would be compared as text. Nobody asks for equality with a relative time,
	// so there the word is an ordinary value.
	if ordering := operator != "=" && operator != "!="; ordering && !f.now.IsZero() && relativeTime.MatchString(value.text) {
		return paths[0].compareRelative(negated(operator, not), value.text, f.now)
	}
	return paths[0].compare(negated(operator, not), value.text)
}

func errPresenceTest(name string) error {
	return fmt.Errorf(`%[1]s: write %[1]s:* to test whether the field is set, or "null" or "\*" to compare with that text`, name)
}

// paths returns the paths of the field that begins a comparison.
func (f *filterParser) paths(name string) ([]Path, error) {
	// AIP-160 has this form too. Suggesting the field's name would select the opposite rows.
	if strings.HasPrefix(name, "-") {
		return nil, fmt.Errorf("%s: write NOT instead of a minus sign to negate a comparison", name)
	}
	return PathsOf(f.message, name)
}

// membership parses the list after IN. The result means the same as comparing the field with each value by "=", and
// joining those comparisons by OR.
func (f *filterParser) membership(name string, not bool) (none Condition, _ error) {
	paths, err := f.paths(name)
	if err != nil {
		return none, err
	}
	p := paths[0]
	if len(paths) > 1 {
		return none, fmt.Errorf("%s has several parts, so it does not allow IN; compare a part instead, such as %s", name, p.Name)
	}
	if err := p.Ordered(); err != nil {
		return none, fmt.Errorf("%w; use : to search for a list element", err)
	}
	values, err := f.list(name)
	if err != nil {
		return none, err
	}
	in, orUnset := Condition{Operator: In, Path: p, Not: not}, false
	for _, value := range values {
		if p.IsText() && value.resemblesPresenceTest() {
			return none, errPresenceTest(name)
		}
		if value.prefix {
			return none, fmt.Errorf(`%s IN (%s*): IN cannot match a prefix; write \* in quotes for an asterisk`, name, value.text)
		}
		// The third possible result is a constant, for a time that no instance can have.
		switch equal, err := p.compare("=", value.text); {
		case err != nil:
			return none, err
		case equal.Operator == "=":
			in.Values = append(in.Values, equal.Value)
		case equal.Operator == Null:
			orUnset = true
		}
	}
	if len(in.Values) == 0 {
		in = p.constant(not)
	}
	if orUnset {
		return Condition{Operator: negated(Or, not), Terms: []Condition{in, {Operator: Null, Path: p, Not: not}}}, nil
	}
	return in, nil
}

// list parses values in parentheses, separated by commas. There may be none, so that a list can come from data.
func (f *filterParser) list(name string) (values []filterToken, _ error) {
	malformed := fmt.Errorf(`%[1]s IN needs a list of values, as in %[1]s IN ("a", "b")`, name)
	if !f.next("(") {
		return nil, malformed
	}
	for !f.next(")") {
		if len(values) > 0 && !f.next(",") {
			return nil, malformed
		}
		if len(f.tokens) == 0 || !f.tokens[0].word && !f.tokens[0].quoted {
			return nil, malformed
		}
		values = append(values, f.tokens[0])
		f.tokens = f.tokens[1:]
	}
	f.values += len(values)
	if f.values > maxFilterValues {
		return nil, fmt.Errorf("it has %d values after IN; at most %d are allowed", f.values, maxFilterValues)
	}
	return values, nil
}

// constant returns a condition on the path that has the same result for all instances.
func (p Path) constant(result bool) Condition {
	// Without terms, And is true and Or is false. The path stays, so that the checks of the filter's fields see it.
	return Condition{Operator: negated(Or, result), Path: p}
}

// compare returns a comparison.
func (p Path) compare(operator, literal string) (Condition, error) {
	if literal == "" && p.Unset { // the empty string stands for an unset field
		if operator != "=" && operator != "!=" {
			return Condition{}, fmt.Errorf(
				"%[1]s: nothing is less or greater than an empty value; write %[1]s:* to test whether the field is set", p.Name)
		}
		return Condition{Operator: Null, Path: p, Not: operator == "!="}, nil
	}
	value, err := p.Literal(literal)
	// No stored time equals the literal. Literal has rounded it down, so that t < literal has become t <= value.
	if betweenMicroseconds(p.Type, literal) {
		if operator == "=" || operator == "!=" {
			return p.constant(operator == "!="), err
		}
		operator = forPrecedingValue[operator]
	}
	return Condition{Operator: operator, Path: p, Value: value, Literal: literal}, err
}

// betweenMicroseconds reports whether a literal is a time that lies between two of PostgreSQL's. Its Form rounds it down.
func betweenMicroseconds(typ, literal string) bool {
	return strings.HasPrefix(typ, "time") && belowMicrosecond.MatchString(literal)
}

// compareKey returns a comparison with a whole composite key.
func compareKey(parts []Path, operator string, value filterToken) (Condition, error) {
	// Keys are equal if all parts are, and differ if any part does.
	name, c := parts[0].Field.Name(), Condition{Operator: negated(And, operator == "!=")}
	if operator != "=" && operator != "!=" || value.prefix {
		return c, fmt.Errorf("%s has several parts, so it allows only = and != with a whole key; compare a part instead, such as %s",
			name, parts[0].Name)
	}
	literals, err := txn.SplitKey(value.text, len(parts))
	if err != nil {
		return c, fmt.Errorf("%s: %w", name, err)
	}
	for i, part := range parts {
		term, err := part.compare(operator, literals[i])
		if err != nil {
			return c, err
		}
		c.Terms = append(c.Terms, term)
	}
	return c, nil
}

// begins returns a prefix match.
func (p Path) begins(operator, prefix string) (Condition, error) {
	c := Condition{Operator: Prefix, Path: p, Value: prefix, Not: operator == "!="}
	if !p.IsText() || operator != "=" && operator != "!=" {
		return c, fmt.Errorf("%s, %s*: an asterisk requires = or != and a text field", p.Name, prefix)
	}
	if checkText(prefix) != nil {
		return c, fmt.Errorf("%s: no column can hold %q, because it contains a NUL character or invalid UTF-8", p.Name, prefix)
	}
	return c, nil
}

// has returns the condition of the ":" operator, which tests for a list element or, with "*", for a set field.
func (p Path) has(value filterToken, not bool) (c Condition, err error) {
	element := p
	typ, isArray := strings.CutSuffix(p.Type, "[]")
	switch {
	case value.text == "" && value.prefix && p.Field.HasPresence():
		return Condition{Operator: Null, Path: p, Not: !not}, nil
	case value.text == "" && value.prefix:
		return Condition{Operator: Nonzero, Path: p, Not: not}, nil
	case value.prefix:
		return c, fmt.Errorf(`%s:%s*: a list cannot be searched for a prefix; write \* in quotes for an asterisk`, p.Name, value.text)
	case isArray:
		element.Type = typ
	case !p.Field.IsList() || p.Field.Message() != nil || p.Type != JSONB:
		return c, fmt.Errorf(
			"%s: %q: the field is not a list of scalars; use : to search such a list, or :* to test whether a field is set",
			p.Name, value.text)
	case p.Field.Kind() == protoreflect.BytesKind:
		return c, fmt.Errorf("%s: lists of bytes cannot be searched", p.Name)
	}
	text, err := element.Literal(value.text)
	return Condition{Operator: Contains, Path: p, Value: text, Not: not}, err
}

// unlimited returns the type whose Form accepts the values of typ with any length and precision.
func unlimited(typ string) string {
	typ = typeModifier.ReplaceAllString(typ, "")
	if rest, ok := strings.CutPrefix(typ, "character"); ok {
		return Text + strings.TrimPrefix(rest, " varying")
	}
	return typ
}

// IsText reports whether the path has a string type.
func (p Path) IsText() bool { return Collation(p.Type) != "" }

// Literal validates a filter literal and converts it to PostgreSQL input format.
func (p Path) Literal(text string) (string, error) {
	fail := func(want string) (string, error) { return "", fmt.Errorf("%s: %q is %s", p.Name, text, want) }
	// A literal may be longer or more precise than the column's values.
	if form, err := FormOf(unlimited(p.Type), nil); err == nil && p.Whole() && Textual(p.Field) {
		out, err := form(text)
		if err != nil && unlimited(p.Type) == Timestamp { // responses show such a time as if it were in UTC
			zoned, _ := FormOf(TimestampTZ, nil)
			if utc, zonedErr := zoned(text); zonedErr == nil {
				out, err = strings.TrimSuffix(utc, "Z"), nil
			}
		}
		if err != nil {
			return fail("not valid for this field: " + err.Error())
		}
		return out, nil
	}
	switch p.Field.Kind() {
	case protoreflect.StringKind:
		if checkText(text) != nil {
			return fail("not valid text")
		}
	case protoreflect.BoolKind:
		if text != "true" && text != "false" {
			return fail("neither true nor false")
		}
	case protoreflect.EnumKind:
		if v := p.Field.Enum().Values().ByName(protoreflect.Name(text)); v != nil {
			return strconv.Itoa(int(v.Number())), nil
		}
		n, err := strconv.ParseInt(text, 10, 32)
		if err != nil {
			return fail("not a value of " + string(p.Field.Enum().Name()))
		}
		return strconv.FormatInt(n, 10), nil
	case protoreflect.FloatKind, protoreflect.DoubleKind:
		bits := 64
		if p.Field.Kind() == protoreflect.FloatKind {
			bits = 32
		}
		switch n, err := strconv.ParseFloat(text, bits); {
		case err != nil:
			return fail("not a number in the field's range")
		case n == 0:
			return "0", nil
		case math.IsInf(n, 0): // as in protobuf's JSON
			return strings.TrimPrefix(fmt.Sprint(n), "+") + "inity", nil
		default:
			return strconv.FormatFloat(n, 'g', -1, bits), nil
		}
	case protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		n, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			return fail("not an unsigned integer")
		}
		return strconv.FormatUint(n, 10), nil
	default:
		bits := 64
		if p.Type == Integer || p.Type == Smallint {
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
