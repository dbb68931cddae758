package pgtype

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Selection describes a list whose filter and sort order can be evaluated in memory.
type Selection struct {
	// Concern, Where and OrderBy are the fields of the request.
	Concern, Where, OrderBy string
	// New returns an empty instance.
	New    func() proto.Message
	Filter *Filter
	Sorter *Sorter
}

// Extent describes the rows that must be read to find all that match a filter.
type Extent struct {
	// Indexed is true if those are only the matching rows, and false if they are all rows of the table.
	Indexed bool
	Count   uint64
	// Last is the highest key in the table, or "" if Count is 0.
	Last string
}

// Filter evaluates a filter on instances in memory, with the same result as in SQL. It is safe for concurrent use.
type Filter struct {
	// Paths lists the field of each comparison.
	Paths []Path
	// Equalities lists conditions that every matching instance meets.
	Equalities []Equality
	// Listed is the number of values after IN.
	Listed int

	matches predicate
	// ranges has at most one element for each operand.
	ranges []Range
}

type predicate = func(protoreflect.Message) bool

// Equality is the condition that Operand.Value returns one of some values, which can be the keys of a map.
type Equality struct {
	*Operand
	Want []any
}

// NewFilter parses a filter on the fields of a Concern's message. It fails if only PostgreSQL can evaluate it.
func NewFilter(md protoreflect.MessageDescriptor, text string) (*Filter, error) {
	c, err := ParseFilter(md, text)
	if err != nil {
		return nil, err
	}
	return CompileFilter(md, c)
}

// CompileFilter is like NewFilter for a filter that has been parsed.
func CompileFilter(md protoreflect.MessageDescriptor, c Condition) (f *Filter, err error) {
	f = &Filter{}
	f.matches, err = f.compile(md, c, true)
	return f, err
}

// Matches evaluates the filter on an instance that Fit has normalized.
func (f *Filter) Matches(m protoreflect.Message) bool { return f.matches(m) }

// compile returns the predicate of a condition. required is true if every matching instance meets the condition.
func (f *Filter) compile(md protoreflect.MessageDescriptor, c Condition, required bool) (predicate, error) {
	if c.Path.Field != nil {
		f.Paths = append(f.Paths, c.Path)
	}
	switch c.Operator {
	case And, Or:
		terms, or := make([]predicate, len(c.Terms)), c.Operator == Or
		for i, term := range c.Terms {
			var err error
			terms[i], err = f.compile(md, term, required && !or)
			if err != nil {
				return nil, err
			}
		}
		return func(m protoreflect.Message) bool {
			// One true term decides an Or, and one false term an And.
			return slices.ContainsFunc(terms, func(term predicate) bool { return term(m) == or }) == or
		}, nil
	}
	o := newOperand(md, c.Path)
	switch c.Operator {
	case Null:
		return func(m protoreflect.Message) bool { return o.read(m).IsValid() == c.Not }, nil
	case Nonzero:
		return func(m protoreflect.Message) bool { return o.isNonzero(m) != c.Not }, nil
	case Contains:
		contains, err := o.search(md, c.Value)
		return func(m protoreflect.Message) bool { return contains(m) != c.Not }, err
	}
	if err := o.checkComparable(); err != nil {
		return nil, err
	}
	if c.Operator == Prefix {
		return func(m protoreflect.Message) bool {
			text, _ := o.Value(m).(string)
			return strings.HasPrefix(text, c.Value) != c.Not
		}, nil
	}
	if c.Operator == In {
		f.Listed += len(c.Values)
		return f.compileIn(o, c.Values, c.Not, required)
	}
	if c.Operator == "=" || c.Operator == "!=" {
		return f.compileIn(o, []string{c.Value}, c.Operator == "!=", required)
	}
	want, err := o.parse(c.Value)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", c.Path.Name, err)
	}
	if required {
		f.narrow(o, c.Operator, want)
	}
	accepts := map[string][3]bool{ // for less, equal and greater
		"<": {true, false, false}, "<=": {true, true, false}, ">": {false, false, true}, ">=": {false, true, true},
	}[c.Operator]
	return func(m protoreflect.Message) bool {
		v := o.Value(m)
		return v != nil && accepts[1+o.field.compare(v, want)] && o.isSet(m) // see Path.Unset and Path.IsSet
	}, nil
}

// compileIn returns the predicate that an operand equals one of the literals or, if not is true, none of them.
func (f *Filter) compileIn(o *Operand, literals []string, not, required bool) (predicate, error) {
	want := make([]any, len(literals))
	for i, literal := range literals {
		var err error
		want[i], err = o.parse(literal)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", o.Name, err)
		}
	}
	slices.SortFunc(want, o.field.compare)
	if !not && required && o.field.domain != domainFloat { // NaN cannot be the key of a map
		f.Equalities = append(f.Equalities, Equality{o, want})
	}
	return func(m protoreflect.Message) bool {
		v := o.Value(m)
		if v == nil { // see Path.Unset
			return not
		}
		_, found := slices.BinarySearchFunc(want, v, o.field.compare)
		return found != not
	}, nil
}

// Sorter compares instances in memory as a sort order does in SQL. It is safe for concurrent use.
type Sorter struct {
	// Order holds the terms of the sort order, which end with the key columns.
	Order []Order
	// operands has nil for a key column that no field describes.
	operands []*Operand
}

// SortKey is the place of an instance in a sort order.
type SortKey []any

// NewSorter returns a Sorter for a result of OrderOf. It fails if only PostgreSQL can compare one of the fields.
func NewSorter(md protoreflect.MessageDescriptor, order []Order) (*Sorter, error) {
	s := &Sorter{Order: order}
	for _, term := range order {
		o := newOperand(md, term.Path)
		if err := o.checkComparable(); err != nil {
			return nil, err
		}
		s.operands = append(s.operands, o)
	}
	return s, nil
}

// Key returns the sort key of an instance that Fit has normalized.
func (s *Sorter) Key(key string, m protoreflect.Message) SortKey {
	values := make(SortKey, len(s.operands))
	for i, o := range s.operands {
		if o == nil {
			values[i] = key
		} else {
			values[i] = o.Value(m)
		}
	}
	return values
}

// Compare returns -1 if a precedes b, 1 if it follows b, and 0 if they are equal.
func (s *Sorter) Compare(a, b SortKey) int {
	for i, o := range s.operands {
		var field IndexField // without an operand, the values are keys, which compare as text
		if o != nil {
			field = o.field
		}
		switch order := field.compare(a[i], b[i]); {
		case order != 0 && s.Order[i].Desc:
			return -order
		case order != 0:
			return order
		}
	}
	return 0
}
