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

// number is an exact numeric value. A finite value is stored in rat. For NaN and the infinities,
// rat is nil and the value is stored in float.
type number struct {
	rat   *big.Rat
	float float64
}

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
	return numberOf(fmt.Sprint(v))
}

// baseType strips the modifier from a type name: numeric(10,2) becomes numeric.
func baseType(typ string) string {
	if p := typeParts.FindStringSubmatch(typ); p != nil {
		return p[1] + p[4] + p[5]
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

// The method as casts c to the given type.
func (c check) as(to string) (check, error) {
	if to == "bpchar" { // character without a limit
		to = "character"
	}
	base := baseType(to)
	switch from := c.typ; {
	case from == unknown:
		return c.read(to, base)
	case base == from && base == to, kindOf(from) == Text && kindOf(base) == Text && base == to && base != "character":
		c.typ = base
		return c, nil
	case base == Text && (from == "uuid" || from == "public.citext" || isEnum(from)):
		c.typ = base
		return c, nil
	case kindOf(from) != "numeric" || kindOf(base) != "numeric" || base != to || from == Real && base == "numeric" ||
		from == Double && base != Double:
	case base == Double || base == Real:
		return c.then(base, func(v any, _ *evalContext) any {
			n := v.(number) //nolint:forcetypeassert // guaranteed by the operand type
			if n.rat == nil {
				return n
			}
			if base == Real {
				f, _ := n.rat.Float32()
				return numberOfFloat(float64(f))
			}
			f, _ := n.rat.Float64()
			return numberOfFloat(f)
		}), nil
	case base == "numeric", bits[from] > 0 && bits[from] <= bits[base]:
		c.typ = base
		return c, nil
	}
	return check{}, fmt.Errorf("a cast from %s to %s is not supported", c.typ, to)
}

// read converts an untyped literal to typ, whose base type is base.
func (c check) read(typ, base string) (check, error) {
	text, ok := c.eval(nil).(string)
	if !ok { // NULL
		return literal(base, nil), nil
	}
	if isEnum(typ) {
		return literal(typ, text), nil
	}
	if base == "character" {
		return literal(base, strings.TrimRight(text, " ")), nil
	}
	if base == Double || base == Real {
		f, err := strconv.ParseFloat(text, 64)
		return literal(base, numberOfFloat(f)), err
	}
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
	if typ == Real || typ == Double || typ == Bytea || typ == unknown {
		return false
	}
	_, err := FormOf(typ, nil)
	return err != nil && !strings.HasSuffix(typ, "]")
}

// combine returns a check that applies a binary operator to a and b.
func combine(operator string, a, b check) (check, error) {
	var err error
	if a.typ == unknown {
		a, err = a.as(b.typ)
	} else if b.typ == unknown {
		b, err = b.as(a.typ)
	}
	if err != nil {
		return check{}, err
	}
	both := func(typ string, f func(x, y any, at *evalContext) any) check {
		return check{typ, a.constant && b.constant, func(at *evalContext) any {
			x, y := a.eval(at), b.eval(at)
			if x == nil || y == nil {
				return nil
			}
			return f(x, y, at)
		}}
	}
	kind := kindOf(a.typ)
	if kindOf(b.typ) != kind {
		return check{}, fmt.Errorf("operator %s between %s and %s is not supported", operator, a.typ, b.typ)
	}
	switch operator {
	case "AND", "OR":
		if kind != Boolean {
			break
		}
		decides := operator == "OR"
		return check{Boolean, a.constant && b.constant, func(at *evalContext) any {
			x := a.eval(at)
			if x == decides { // like PostgreSQL, skip the other operand, which may overflow
				return decides
			}
			switch y := b.eval(at); {
			case y == decides:
				return decides
			case x == nil || y == nil:
				return nil
			}
			return !decides
		}}, nil
	case "+", "-", "*":
		if kind == "numeric" && a.typ != Real && a.typ != Double && b.typ != Real && b.typ != Double {
			return both(calculate(operator, a.typ, b.typ)), nil
		}
	case "~", "!~":
		pattern, ok := "", b.constant && kind == Text
		if ok {
			pattern, ok = b.eval(nil).(string)
		}
		if !ok || !samePattern.MatchString(pattern) || strings.Contains(pattern, "(?") || strings.HasPrefix(pattern, "***") {
			return check{}, errors.New("this regular expression is not supported, because Go and PostgreSQL may interpret it differently")
		}
		compiled, err := regexp.Compile("(?s)" + pattern)
		//nolint:forcetypeassert // the operand is text
		return a.then(Boolean, func(v any, _ *evalContext) any { return compiled.MatchString(v.(string)) == (operator == "~") }), err
	case "=", "<>", "!=":
		if strings.HasSuffix(kind, "]") || kind == "json" || kind == JSONB || kind == Bytea || kind == "public.citext" {
			break
		}
		return both(Boolean, func(x, y any, _ *evalContext) any {
			same := x == y
			if n, ok := x.(number); ok {
				same = n.compare(y.(number)) == 0 //nolint:forcetypeassert // both operands have the same kind
			}
			return same == (operator == "=")
		}), nil
	default:
		var compare func(x, y any) int
		switch kind {
		case "numeric":
			//nolint:forcetypeassert // guaranteed by the operand type
			compare = func(x, y any) int { return x.(number).compare(y.(number)) }
		case "date", Timestamp, TimestampTZ, "uuid":
			compare = func(x, y any) int { return strings.Compare(sortable(x), sortable(y)) }
		default:
			return check{}, fmt.Errorf("the sort order of type %s depends on the database, so operator %s is not supported",
				a.typ, operator)
		}
		return both(Boolean, func(x, y any, _ *evalContext) any {
			n := compare(x, y)
			return n == 0 && strings.HasSuffix(operator, "=") || n < 0 && operator[0] == '<' || n > 0 && operator[0] == '>'
		}), nil
	}
	return check{}, fmt.Errorf("operator %s on type %s is not supported", operator, a.typ)
}

// sortable returns a string for a time or UUID that sorts in the same order as the value.
func sortable(v any) string {
	switch s, _ := v.(string); s {
	case "infinity":
		return "~"
	case "-infinity":
		return ""
	default:
		return strings.TrimSuffix(s, "Z")
	}
}

// calculate returns the result type and implementation of an arithmetic operator whose operands
// have types a and b.
func calculate(operator, a, b string) (string, func(x, y any, at *evalContext) any) {
	typ := a
	if bits[b] == 0 || bits[a] > 0 && bits[b] > bits[a] {
		typ = b
	}
	return typ, func(x, y any, at *evalContext) any {
		m, n := x.(number), y.(number) //nolint:forcetypeassert // guaranteed by the operand type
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
		if size := bits[typ]; size > 0 && !out.Num().IsInt64() ||
			size > 0 && size < 64 && out.Num().Int64()>>(size-1) != out.Num().Int64()>>63 {
			at.evalErr = fmt.Errorf("a result does not fit into %d bits", size)
		}
		return number{rat: out}
	}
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
