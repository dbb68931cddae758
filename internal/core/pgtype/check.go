package pgtype

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// check is a compiled CHECK expression or subexpression. It evaluates to nil (NULL), a bool, a
// number or, for all other types, a string.
type check struct {
	// typ is the PostgreSQL type without its modifier. It is unknown for NULL and for string
	// literals, whose type is inferred from the other operand.
	typ string
	// constant is true if the expression can be evaluated without a row.
	constant bool
	eval     func(*evalContext) any
}

// evalContext is the context for evaluating a check against one instance.
type evalContext struct {
	column func(name string) (any, error)
	// evalErr is set if PostgreSQL would raise an error instead of returning a result.
	evalErr error
}

const unknown = "unknown"

// ParseCheck returns nil if the platform can evaluate a CHECK expression, and otherwise an error
// that explains why not. types maps column names to PostgreSQL types.
func ParseCheck(expression string, types map[string]string) error {
	_, err := parseCheck(expression, types)
	return err
}

// SameCheck reports whether two valid CHECK expressions differ only in redundant parentheses, spacing
// and casts. The way PostgreSQL prints these depends on its version and search path, and changes when
// a dump is restored.
func SameCheck(a, b string, types map[string]string) bool {
	p, q := &checkParser{types: types}, &checkParser{types: types}
	_, errA := p.parse(a)
	_, errB := q.parse(b)
	return errA == nil && errB == nil && slices.Equal(p.postfix, q.postfix)
}

func parseCheck(expression string, types map[string]string) (check, error) {
	return (&checkParser{types: types}).parse(expression)
}

func (p *checkParser) parse(expression string) (c check, err error) {
	for rest := strings.TrimSpace(expression); rest != ""; rest = strings.TrimSpace(rest) {
		token := checkToken.FindString(rest)
		if token == "" {
			return check{}, unsupported(rest)
		}
		p.tokens, rest = append(p.tokens, token), rest[len(token):]
	}
	if c, err = p.binary(0); err == nil && len(p.tokens) > 0 {
		err = unsupported(p.next())
	}
	if err == nil && c.typ != Boolean {
		err = errors.New("the expression is not boolean")
	}
	return c, err
}

func unsupported(what string) error { return fmt.Errorf("%s is not supported", what) }

var (
	checkToken = regexp.MustCompile(
		`^(?:'(?:[^'\\]|'')*'|"(?:[^"]|"")*"|[A-Za-z_][A-Za-z0-9_$]*|[0-9]+(?:\.[0-9]*)?|::|<=|>=|<>|!=|!~|[-+*<>=~(),.\[\]])`)
	checkName = regexp.MustCompile(`^[A-Za-z_"]`)
	// samePattern matches the regular expressions that mean the same in Go and PostgreSQL.
	samePattern = regexp.MustCompile(`^(?:\[\^?(?:[A-Za-z0-9]-[A-Za-z0-9]|[A-Za-z0-9_ .,:;/@+#%])+-?\]|[A-Za-z0-9_ ` +
		`,:;/@#%=.*+?^$|()-]|\{[0-9]{1,2}(?:,[0-9]{0,2})?\})*$`)
)

// checkParser parses expressions in the syntax that pg_get_expr prints, and hand-written
// expressions that use the same constructs.
type checkParser struct {
	tokens []string
	types  map[string]string
	// postfix collects the operands and operators in postfix order, without casts.
	postfix []string
}

func (p *checkParser) next() string {
	if len(p.tokens) == 0 {
		return "the end of the expression"
	}
	return p.tokens[0]
}

func (p *checkParser) take(words ...string) bool {
	for i, w := range words {
		if i >= len(p.tokens) || !strings.EqualFold(p.tokens[i], w) {
			return false
		}
	}
	p.tokens = p.tokens[len(words):]
	return true
}

func (p *checkParser) want(token string) error {
	if !p.take(token) {
		return unsupported(p.next())
	}
	return nil
}

// operators lists the binary operators by precedence, lowest first.
var operators = [][]string{{"OR"}, {"AND"}, {"=", "<>", "!=", "<", ">", "<=", ">="}, {"~", "!~"}, {"+", "-"}, {"*"}}

const comparing = 2

func (p *checkParser) binary(level int) (check, error) {
	if level == len(operators) {
		return p.cast()
	}
	// NOT binds more tightly than AND, but less than a comparison: NOT a = b means NOT (a = b).
	if level == comparing && p.take("NOT") {
		c, err := p.binary(level)
		if err == nil && c.typ != Boolean {
			err = unsupported("NOT of a " + c.typ)
		}
		p.postfix = append(p.postfix, "NOT")
		return c.then(Boolean, func(v any, _ *evalContext) any { return v == false }), err
	}
	left, err := p.binary(level + 1)
	for err == nil {
		i := slices.IndexFunc(operators[level], func(o string) bool { return p.take(o) })
		switch {
		case i < 0 && level == comparing && p.take("IS"):
			left, err = p.is(left)
		case i < 0:
			return left, nil
		case p.take("ANY", "("), p.take("ALL", "("):
			if left, err = p.list(left, operators[level][i]); err == nil {
				err = p.want(")")
			}
		default:
			var right check
			if right, err = p.binary(level + 1); err == nil {
				left, err = combine(operators[level][i], left, right)
			}
		}
		if i >= 0 {
			p.postfix = append(p.postfix, strings.Replace(operators[level][i], "!=", "<>", 1)) // one operator has two spellings
		}
	}
	return left, err
}

// then returns a check of type typ that applies f to the value of c. NULL stays NULL.
func (c check) then(typ string, f func(v any, at *evalContext) any) check {
	return check{typ, c.constant, func(at *evalContext) any {
		if v := c.eval(at); v != nil {
			return f(v, at)
		}
		return nil
	}}
}

func (p *checkParser) is(c check) (check, error) {
	not := p.take("NOT")
	p.postfix = append(p.postfix, fmt.Sprint("IS ", !not, " ", strings.ToUpper(p.next())))
	var want any
	switch {
	// Unlike the operators, IS never yields NULL, so it cannot use check.then.
	case p.take("NULL"):
		return check{Boolean, false, func(at *evalContext) any { return (c.eval(at) == nil) != not }}, nil
	case c.typ == Boolean && p.take("TRUE"):
		want = true
	case c.typ == Boolean && p.take("FALSE"):
		want = false
	default:
		return check{}, unsupported("IS " + p.next())
	}
	return check{Boolean, false, func(at *evalContext) any { return (c.eval(at) == want) != not }}, nil
}

// list parses the array in = ANY (ARRAY[…]) or <> ALL (ARRAY[…]), which is how PostgreSQL prints IN
// and NOT IN.
func (p *checkParser) list(left check, operator string) (check, error) {
	joined, ok := map[string]string{"=": "OR", "<>": "AND"}[operator]
	if !ok {
		return check{}, unsupported(operator + " with a list")
	}
	items, err := p.array()
	if err != nil {
		return check{}, err
	}
	// Start from the result for an empty list, and join one comparison per item. This also gives SQL's results for
	// NULL: x NOT IN (1, NULL) is never true.
	all := check{Boolean, true, func(*evalContext) any { return joined == "AND" }}
	for _, item := range items {
		if item, err = combine(operator, left, item); err != nil {
			return check{}, err
		}
		if all, err = combine(joined, all, item); err != nil {
			return check{}, err
		}
	}
	return all, nil
}

func (p *checkParser) array() (items []check, err error) {
	switch {
	case p.take("("):
		if items, err = p.array(); err == nil {
			err = p.want(")")
		}
	case p.take("ARRAY", "["):
		items, err = p.expressions("]")
	case strings.HasPrefix(p.next(), "'"):
		var texts []*string
		texts, err = ParseArray(unquote(p.next()))
		p.postfix = append(p.postfix, p.next())
		p.tokens = p.tokens[1:]
		for _, t := range texts {
			if t == nil {
				return nil, unsupported("NULL in a list")
			}
			items = append(items, literal(unknown, *t))
		}
	default:
		err = unsupported(p.next())
	}
	for err == nil && p.take("::") {
		var typ string
		typ, err = p.typeName()
		// A cast of the array is a cast of each item.
		for i := 0; i < len(items) && err == nil; i++ {
			items[i], err = items[i].as(strings.TrimSuffix(typ, "[]"))
		}
	}
	return items, err
}

// expressions parses a comma-separated list of expressions, up to and including the given closing
// token.
func (p *checkParser) expressions(end string) (all []check, err error) {
	for !p.take(end) {
		if len(all) > 0 {
			if err := p.want(","); err != nil {
				return nil, err
			}
		}
		c, err := p.binary(0)
		if err != nil {
			return nil, err
		}
		all = append(all, c)
	}
	return all, nil
}

func (p *checkParser) cast() (check, error) {
	c, err := p.primary()
	for err == nil && p.take("::") {
		var typ string
		if typ, err = p.typeName(); err == nil {
			c, err = c.as(typ)
		}
	}
	return c, err
}

// typeName parses a type name as printed by format_type.
func (p *checkParser) typeName() (string, error) {
	if !checkName.MatchString(p.next()) {
		return "", unsupported(p.next())
	}
	name := p.next()
	p.tokens = p.tokens[1:]
	for {
		switch word := p.next(); {
		case p.take("."):
			name += "." + p.next()
			p.tokens = p.tokens[min(1, len(p.tokens)):]
		case p.take("("):
			name += "("
			for !p.take(")") {
				if len(p.tokens) == 0 {
					return "", unsupported(name)
				}
				name += p.next()
				p.tokens = p.tokens[1:]
			}
			name += ")"
		case p.take("[", "]"):
			return name + "[]", nil
		case slices.Contains([]string{"varying", "precision", "without", "with", "time", "zone"}, word):
			name += " " + word
			p.tokens = p.tokens[1:]
		default:
			return name, nil
		}
	}
}

func unquote(token string) string {
	return strings.ReplaceAll(token[1:len(token)-1], token[:1]+token[:1], token[:1])
}

// spelling returns the same string for all ways to write a name, and leaves other tokens unchanged.
func spelling(token string) string {
	switch token[0] {
	case '"':
		return unquote(token)
	case '\'':
		return token
	}
	return strings.ToLower(token)
}

func literal(typ string, value any) check {
	return check{typ, true, func(*evalContext) any { return value }}
}

func (p *checkParser) primary() (check, error) {
	if len(p.tokens) == 0 {
		return check{}, unsupported(p.next())
	}
	token := p.tokens[0]
	p.tokens = p.tokens[1:]
	if token != "(" {
		// Deferring this puts a function or a sign after its operands.
		defer func() { p.postfix = append(p.postfix, spelling(token)) }()
	}
	switch {
	case token == "(":
		c, err := p.binary(0)
		if err == nil {
			err = p.want(")")
		}
		return c, err
	case token == "-":
		c, err := p.cast()
		if err != nil {
			return check{}, err
		}
		// The zero has the narrowest type, so that the result has the type of the operand, and overflows when that
		// does.
		return combine("-", literal(Smallint, numberOf("0")), c)
	case token[0] == '\'':
		return literal(unknown, unquote(token)), nil
	case token[0] >= '0' && token[0] <= '9':
		// As in PostgreSQL, a number has the first of integer, bigint and numeric that holds it. The type decides when
		// arithmetic on it overflows.
		typ := "numeric"
		if _, err := strconv.ParseInt(token, 10, 32); err == nil {
			typ = Integer
		} else if _, err := strconv.ParseInt(token, 10, 64); err == nil {
			typ = Bigint
		}
		return literal(typ, numberOf(token)), nil
	case strings.EqualFold(token, "true"), strings.EqualFold(token, "false"):
		return literal(Boolean, strings.EqualFold(token, "true")), nil
	case strings.EqualFold(token, "null"):
		return literal(unknown, nil), nil
	case !checkName.MatchString(token):
		return check{}, unsupported(token)
	case p.take("("):
		return p.function(strings.ToLower(token))
	}
	name := strings.ToLower(token)
	if token[0] == '"' {
		name = unquote(token)
	}
	typ, ok := p.types[name]
	if !ok {
		return check{}, fmt.Errorf("%s is not a mapped column", name)
	}
	typ = baseType(typ)
	numeric := kindOf(typ) == "numeric"
	return check{typ: typ, eval: func(at *evalContext) any {
		v, err := at.column(name)
		switch {
		case err != nil:
			at.evalErr = err
			return nil
		case numeric && v != nil:
			return numberIn(v)
		}
		return v
	}}, nil
}

func (p *checkParser) function(name string) (check, error) {
	if name == "trim" && p.take("BOTH", "FROM") {
		name = "btrim"
	}
	args, err := p.expressions(")")
	if err != nil {
		return check{}, err
	}
	switch {
	case name == "num_nulls", name == "num_nonnulls":
		return check{Integer, false, func(at *evalContext) any {
			n := 0
			for _, a := range args {
				if (a.eval(at) == nil) == (name == "num_nulls") {
					n++
				}
			}
			return numberOf(strconv.Itoa(n))
		}}, nil
	case name == "coalesce" && len(args) > 0:
		for i := range args {
			args[i], err = args[i].as(args[0].typ)
			if err != nil {
				return check{}, err
			}
		}
		return check{args[0].typ, false, func(at *evalContext) any {
			for _, a := range args {
				if v := a.eval(at); v != nil {
					return v
				}
			}
			return nil
		}}, nil
	case len(args) != 1 || kindOf(args[0].typ) != Text:
	case name == "length", name == "char_length", name == "character_length":
		return args[0].then(Integer,
			func(v any, _ *evalContext) any { return numberOf(strconv.Itoa(utf8.RuneCountInString(v.(string)))) }), nil
	// PostgreSQL counts the padding of a character column here, although length does not.
	case name == "octet_length" && args[0].typ != "character":
		return args[0].then(Integer, func(v any, _ *evalContext) any { return numberOf(strconv.Itoa(len(v.(string)))) }), nil
	case name == "btrim":
		return args[0].then(Text, func(v any, _ *evalContext) any { return strings.Trim(v.(string), " ") }), nil
	}
	return check{}, unsupported("function " + name)
}
