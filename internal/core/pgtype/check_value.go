package pgtype

import (
	"errors"
	"fmt"
	"math"
	"math/big"
	"regexp"
	"strconv"
	"strings"
)

// This file evaluates the casts and operators of CHECK constraints. A result must be exactly PostgreSQL's: a row that
// passes here and fails there is committed, but cannot be stored. Whatever might differ is therefore not supported.

// number is an exact numeric value. A finite value is stored in rat. For NaN and the infinities,
// rat is nil and the value is stored in float.
type number struct {
	rat   *big.Rat
	float float64
}

// numberOf parses a number in PostgreSQL's output format.
func numberOf(text string) number {
	if r, ok := new(big.Rat).SetString(text); ok {
		return number{rat: r}
	}
	switch text {
	case "Infinity":
		return number{float: math.Inf(1)}
	case "-Infinity":
		return number{float: math.Inf(-1)}
	}
	return number{float: math.NaN()}
}

func numberOfFloat(f float64) number {
	if math.IsNaN(f) || math.IsInf(f, 0) {
		return number{float: f}
	}
	return number{rat: new(big.Rat).SetFloat64(f)}
}

// rank orders numbers when at least one is not finite. As in PostgreSQL, NaN is the greatest.
func (n number) rank() int {
	switch {
	case n.rat != nil:
		return 0
	case math.IsNaN(n.float):
		return 2
	case n.float > 0:
		return 1
	}
	return -1
}

func (n number) compare(other number) int {
	if n.rat != nil && other.rat != nil {
		return n.rat.Cmp(other.rat)
	}
	return n.rank() - other.rank()
}

// numberIn converts a numeric column value, as returned by Encode, to a number.
func numberIn(v any) number {
	switch n := v.(type) {
	case float32:
		return numberOfFloat(float64(n))
	case float64:
		return numberOfFloat(n)
	}
	return numberOf(fmt.Sprint(v)) // an integer or a decimal, whose text is exact, unlike that of a float
}

// baseType strips the modifier from a type name: numeric(10,2) becomes numeric.
func baseType(typ string) string {
	if p := typeParts.FindStringSubmatch(typ); p != nil {
		return p[1] + p[4] + p[5] // the name, a time zone clause, and the brackets of an array
	}
	return typ
}

// kindOf returns the category of a type. Values in the same category can be compared.
func kindOf(typ string) string {
	switch typ {
	case Smallint, Integer, Bigint, "numeric", Real, Double:
		return "numeric"
	case Text, "character varying", "character":
		return Text
	}
	if isEnum(typ) {
		return "enum"
	}
	return typ
}

// bits holds the width of each integer type.
var bits = map[string]int{Smallint: 16, Integer: 32, Bigint: 64}

func isInteger(typ string) bool { return bits[typ] > 0 }

func isFloat(typ string) bool { return typ == Real || typ == Double }

// The method as casts c to the given type.
func (c check) as(to string) (check, error) {
	if to == "bpchar" { // character without a limit
		to = "character"
	}
	from, base := c.typ, baseType(to)
	// A double can overflow a real, which is an error in PostgreSQL.
	roundsToFloat := isFloat(to) && kindOf(from) == "numeric" && from != Double
	switch {
	case from == unknown:
		return c.read(to, base)
	case base != to: // a modifier, as in numeric(10,2), rounds or truncates the value
	case keepsValue(from, to):
		c.typ = to
		return c, nil
	case roundsToFloat:
		return c.then(to, func(v any, _ *evalContext) any { return v.(number).roundTo(to) }), nil
	}
	return check{}, fmt.Errorf("a cast from %s to %s is not supported", from, to)
}

// keepsValue reports whether a cast between two types without modifiers changes only the type.
func keepsValue(from, to string) bool {
	switch {
	case from == to:
		return true
	case kindOf(from) == Text: // as a character, the value would lose the meaning of its trailing spaces
		return kindOf(to) == Text && to != "character"
	case to == Text: // these are held as their text. That of a time, for example, depends on the session's settings
		return from == "uuid" || from == "public.citext" || isEnum(from)
	case isInteger(from): // a narrower integer can overflow
		return to == "numeric" || bits[from] <= bits[to]
	}
	return false // PostgreSQL rounds a float or a numeric on its way to an exact type
}

// roundTo returns the value of a floating-point type that is nearest to n.
func (n number) roundTo(typ string) number {
	if n.rat == nil { // both types have NaN and the infinities
		return n
	}
	if typ == Real {
		f, _ := n.rat.Float32()
		return numberOfFloat(float64(f))
	}
	f, _ := n.rat.Float64()
	return numberOfFloat(f)
}

// read converts an untyped literal to typ, whose base type is base.
func (c check) read(typ, base string) (check, error) {
	text, ok := c.eval(nil).(string)
	if !ok { // NULL
		return literal(base, nil), nil
	}
	if isEnum(typ) { // PostgreSQL has checked the label when it created the constraint
		return literal(typ, text), nil
	}
	if base == "character" { // its comparisons ignore trailing spaces
		return literal(base, strings.TrimRight(text, " ")), nil
	}
	if isFloat(base) {
		size := 64
		if base == Real { // '0.1'::real equals the 0.1 of a real column, which is not that of a double
			size = 32
		}
		f, err := strconv.ParseFloat(text, size)
		return literal(base, numberOfFloat(f)), err
	}
	// Most values are compared as text, so the literal needs the spelling that a column would have.
	form, err := FormOf(typ, nil)
	if err != nil {
		return check{}, err
	}
	written, err := form(text)
	switch {
	case err != nil:
		return check{}, fmt.Errorf("the literal '%s' as %s is not supported: %w", text, typ, err)
	case base == Boolean:
		return literal(base, written == "true"), nil
	case kindOf(base) == "numeric":
		return literal(base, numberOf(written)), nil
	}
	return literal(base, written), nil
}

// isEnum reports whether typ is presumed to be an enum, that is, it is neither an array nor a
// built-in type that this package supports.
func isEnum(typ string) bool {
	if isFloat(typ) || typ == Bytea || typ == unknown { // built in, although FormOf does not know them
		return false
	}
	_, err := FormOf(typ, nil)
	return err != nil && !strings.HasSuffix(typ, "]")
}

// combine returns a check that applies a binary operator to a and b.
func combine(operator string, a, b check) (check, error) {
	// An untyped literal takes the type of the other operand.
	var err error
	if a.typ == unknown {
		a, err = a.as(b.typ)
	} else if b.typ == unknown {
		b, err = b.as(a.typ)
	}
	if err != nil {
		return check{}, err
	}
	kind := kindOf(a.typ)
	if kindOf(b.typ) != kind {
		return check{}, fmt.Errorf("operator %s between %s and %s is not supported", operator, a.typ, b.typ)
	}
	switch operator {
	case "AND", "OR":
		if kind == Boolean {
			return logical(operator, a, b), nil
		}
	case "+", "-", "*":
		// calculate is exact, whereas PostgreSQL rounds after each operation on floats.
		exact := kind == "numeric" && !isFloat(a.typ) && !isFloat(b.typ)
		if exact {
			typ, f := calculate(operator, a.typ, b.typ)
			return strict(typ, a, b, f), nil
		}
	case "~", "!~":
		return matching(operator, a, b)
	case "=", "<>", "!=":
		if hasEquality(kind) {
			return strict(Boolean, a, b, func(x, y any, _ *evalContext) any { return sameValue(x, y) == (operator == "=") }), nil
		}
	default:
		return ordering(operator, a, b)
	}
	return check{}, fmt.Errorf("operator %s on type %s is not supported", operator, a.typ)
}

// strict returns a check of the given type that applies f to a and b, or is NULL if either is.
func strict(typ string, a, b check, f func(x, y any, at *evalContext) any) check {
	return check{typ, a.constant && b.constant, func(at *evalContext) any {
		x, y := a.eval(at), b.eval(at)
		if x == nil || y == nil {
			return nil
		}
		return f(x, y, at)
	}}
}

// logical implements AND and OR in SQL's three-valued logic.
func logical(operator string, a, b check) check {
	// One true operand decides an OR, and one false operand an AND, even if the other is NULL.
	decides := operator == "OR"
	return check{Boolean, a.constant && b.constant, func(at *evalContext) any {
		x := a.eval(at)
		if x == decides { // like PostgreSQL, skip the other operand, which may overflow
			return decides
		}
		y := b.eval(at)
		switch {
		case y == decides:
			return decides
		case x == nil || y == nil:
			return nil
		}
		return !decides
	}}
}

// matching implements ~ and !~.
func matching(operator string, a, b check) (check, error) {
	if a.typ == "character" { // we hold the value without its padding
		return check{}, errors.New("a regular expression on a character(n) column is not supported, because it also sees the padding")
	}
	pattern, known := "", false
	if b.constant && kindOf(b.typ) == Text { // a pattern from a column could not be examined in advance
		pattern, known = b.eval(nil).(string)
	}
	// These introduce options and lookarounds, or select another dialect.
	hasExtensions := strings.Contains(pattern, "(?") || strings.HasPrefix(pattern, "***")
	portable := known && samePattern.MatchString(pattern) && !hasExtensions
	if !portable {
		return check{}, errors.New("this regular expression is not supported, because Go and PostgreSQL may interpret it differently")
	}
	compiled, err := regexp.Compile("(?s)" + pattern) // in PostgreSQL, a dot matches a newline
	return a.then(Boolean, func(v any, _ *evalContext) any { return compiled.MatchString(v.(string)) == (operator == "~") }), err
}

// hasEquality reports whether sameValue agrees with PostgreSQL for a kind of types. Equal arrays, documents and
// case-insensitive texts can be spelled differently, and == cannot compare byte slices.
func hasEquality(kind string) bool {
	isArray := strings.HasSuffix(kind, "]")
	isDocument := kind == "json" || kind == JSONB
	return !isArray && !isDocument && kind != "public.citext" && kind != Bytea
}

// sameValue compares two values of the same kind.
func sameValue(x, y any) bool {
	if n, ok := x.(number); ok { // == would compare pointers, and find NaN different from itself
		return n.compare(y.(number)) == 0
	}
	return x == y
}

// ordering implements <, <=, > and >=.
func ordering(operator string, a, b check) (check, error) {
	var compare func(x, y any) int
	switch kindOf(a.typ) {
	case "numeric":
		compare = func(x, y any) int { return x.(number).compare(y.(number)) }
	case "date", Timestamp, TimestampTZ, "uuid":
		compare = func(x, y any) int { return strings.Compare(sortable(x), sortable(y)) }
	default: // text sorts by its collation, and an enum by its declaration
		return check{}, fmt.Errorf("the sort order of type %s depends on the database, so operator %s is not supported",
			a.typ, operator)
	}
	return strict(Boolean, a, b, func(x, y any, _ *evalContext) any {
		switch n := compare(x, y); {
		case n < 0:
			return operator[0] == '<'
		case n > 0:
			return operator[0] == '>'
		}
		return strings.HasSuffix(operator, "=")
	}), nil
}

// sortable returns a string for a time or UUID that sorts in the same order as the value.
func sortable(v any) string {
	switch s, _ := v.(string); s {
	case "infinity":
		return "~" // sorts after every digit
	case "-infinity":
		return ""
	default:
		return strings.TrimSuffix(s, "Z") // or "00Z" would sort after "00.5Z"
	}
}

// calculate returns the result type and implementation of an arithmetic operator whose operands
// have types a and b.
func calculate(operator, a, b string) (string, func(x, y any, at *evalContext) any) {
	// The result has the wider type, which decides when it overflows. The type numeric is wider than any integer.
	typ := a
	widerInteger := isInteger(a) && bits[b] > bits[a]
	if widerInteger || !isInteger(b) {
		typ = b
	}
	return typ, func(x, y any, at *evalContext) any {
		m, n := x.(number), y.(number)
		if m.rat == nil || n.rat == nil {
			return number{float: approximate(operator, m, n)}
		}
		out := new(big.Rat)
		switch operator {
		case "+":
			out.Add(m.rat, n.rat)
		case "-":
			out.Sub(m.rat, n.rat)
		default:
			out.Mul(m.rat, n.rat)
		}
		if isInteger(typ) && !fitsBits(out.Num(), bits[typ]) { // PostgreSQL raises an error, and so refuses the row
			at.evalErr = fmt.Errorf("a result does not fit into %d bits", bits[typ])
		}
		return number{rat: out}
	}
}

// fitsBits reports whether n is in the range of a signed integer of the given width, which is at most 64.
func fitsBits(n *big.Int, width int) bool {
	largest := int64(math.MaxInt64) >> (64 - width)
	return n.IsInt64() && -largest-1 <= n.Int64() && n.Int64() <= largest
}

// approximate applies an arithmetic operator when at least one operand is not finite. Only the sign
// of a finite operand affects the result.
func approximate(operator string, a, b number) float64 {
	x, y := a.float, b.float
	if a.rat != nil {
		x = float64(a.rat.Sign())
	}
	if b.rat != nil {
		y = float64(b.rat.Sign())
	}
	switch operator {
	case "+":
		return x + y
	case "-":
		return x - y
	}
	return x * y
}
