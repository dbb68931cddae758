package catalog

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
)

func (r *reviewer) columns() {
	key := r.keyColumns()
	for _, c := range r.Table.Columns {
		switch {
		case !slices.Contains([]string{"", "a", "d"}, c.Identity), !slices.Contains([]string{"", "s", "v"}, c.Generated):
			r.add(Fatal, "", "make it an ordinary column", "column %s is generated in a way that the platform does not know", c.Name)
		case !r.maps(c.Name):
			r.omitted(c)
		case slices.Contains(key, c.Name): // reviewed by reviewer.key
		case c.Identity == "a", c.Generated != "":
			r.add(Fatal, "", "remove its field", "column %s is GENERATED ALWAYS, so the platform cannot write it", c.Name)
		case c.Sequence != "":
			r.add(Acceptable, c.Name, "remove its field",
				"column %s takes its values from the sequence %s, but the platform would write the value of its field",
				c.Name, c.Sequence)
		}
		for _, label := range r.Labels[c.Name] {
			if len(c.Labels) > 0 && !slices.Contains(c.Labels, label) {
				r.add(Acceptable, c.Name, "correct the labels of its field", "the type of column %s has no label %q", c.Name, label)
			}
		}
	}
}

// omitted reviews a column that has no field, and that PostgreSQL therefore fills in.
func (r *reviewer) omitted(c Column) {
	switch {
	case c.Constrained:
		r.add(Acceptable, c.Name, "change the column to the domain's base type",
			"column %s has no field, and its domain %s may reject the value that a new row gets", c.Name, c.Type)
	case c.Generated == "v" && !c.NotNull: // computed only when it is read
	case c.Generated != "":
		if !c.NotNull && infallible(c.Default) && slices.Contains([]string{pgtype.Text, pgtype.Boolean, pgtype.JSONB, "tsvector"}, c.Type) {
			r.documentSize(c.Name, "the size limit of generated column "+c.Name, c.Default)
			return
		}
		// Evaluating the expression detects an overflow.
		nulls := 1
		if c.NotNull {
			nulls = 0
		}
		r.check(c.Name, "the expression of generated column "+c.Name,
			fmt.Sprintf("(num_nulls((%s)::%s) <= %d)", c.Default, c.Type, nulls), "run ALTER COLUMN ... DROP EXPRESSION")
	case c.Sequence != "" && c.Identity != "": // unlike nextval, an identity column needs no privilege on its sequence
	case c.Sequence != "":
		r.add(Advisory, c.Name, "the role of the storage workers needs USAGE on "+c.Sequence,
			"PostgreSQL sets column %s when it inserts the row", c.Name)
	case !infallible(c.Default):
		r.add(Acceptable, c.Name, "give the column a field or a simpler default",
			"column %s has no field, and its default %s may fail in the session of a storage worker", c.Name, c.Default)
	}
}

const castPattern = `::[\w."]+(?: varying| precision)?(?:\([\d,]+\))?(?: with(?:out)? time zone)?(?:\[\])?`

var (
	// safeOperand matches constants with their casts, quoted names, casts to text, and the JSON operators.
	safeOperand = regexp.MustCompile(`(?:'(?:[^']|'')*'|\([\d.]+\)|\bNULL|\bARRAY\[\])` + castPattern +
		`|'(?:[^']|'')*'|"(?:[^"]|"")*"|::text\b(?:\[\])?|[-#]>>?`)
	// safeRest matches names, numbers, comparisons and concatenation.
	safeRest = regexp.MustCompile(`^[\w\s(),.=<>|\[\]$]*$`)
	call     = regexp.MustCompile(`([\w.$]+)\(`)

	safeFunctions = []string{
		"btrim", "char_length", "clock_timestamp", "coalesce", "current_timestamp", "gen_random_uuid", "greatest",
		"least", "length", "localtimestamp", "lower", "md5", "now",
		"nullif", "setweight", "statement_timestamp", "timezone", "to_tsvector", "transaction_timestamp", "trim",
		"upper", "uuid_generate_v4", "uuidv4", "uuidv7",
	}
)

// infallible reports whether an expression, as printed by pg_get_expr, consists only of operations
// that are known not to raise errors. Arithmetic and most casts can.
func infallible(expr string) bool {
	rest := safeOperand.ReplaceAllString(expr, "0")
	return safeRest.MatchString(rest) && !slices.ContainsFunc(call.FindAllStringSubmatch(rest, -1), func(m []string) bool {
		return !slices.Contains(safeFunctions, strings.ToLower(m[1]))
	})
}
