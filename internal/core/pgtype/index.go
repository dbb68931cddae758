package pgtype

import (
	"bytes"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/pkg/txn/sensitive"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// SecondaryIndex computes the positions of instances in an index that the index option declares. It is safe for
// concurrent use.
type SecondaryIndex struct {
	// By lists the fields whose values select a list.
	By []IndexField
	// order lists the fields of the sort key. It ends with the remaining parts of the instance's key.
	order []IndexField
	// where selects the listed instances, or is nil. whereText is its source, and whereFields are the top-level fields
	// that it reads.
	where       *Filter
	whereText   string
	whereFields []protoreflect.FieldDescriptor
}

// IndexField is a field, or a part of a composite key, that an index uses.
type IndexField struct {
	// Name is the name of the field, its dotted path if it is nested or, for a part of a key, the name of its column.
	Name string
	// Field is the field that holds the value. If it is nested, Parents lists the message fields that lead to it.
	Field   protoreflect.FieldDescriptor
	Parents []protoreflect.FieldDescriptor
	// Column is the field's column. Its name and type are always set.
	Column *rkcyv1.Column
	// Part is the position in the key, and Parts is the number of the field's columns.
	Part, Parts int
	// Nullable is true if the value can be NULL.
	Nullable bool

	// accessor and kind are those of Field. A nested field has neither.
	accessor   codec.Accessor
	kind       protoreflect.Kind
	descending bool
	domain     domain
	precision  time.Duration // of a timestamp column
}

// NewSecondaryIndex parses and validates the ith index option of a message.
func NewSecondaryIndex(desc protoreflect.MessageDescriptor, i int) (*SecondaryIndex, error) {
	option, x := optionsOf(desc).GetIndex()[i], &SecondaryIndex{}
	fields := indexFields(desc)
	used := func(f IndexField) bool {
		return slices.ContainsFunc(slices.Concat(x.By, x.order), func(o IndexField) bool {
			return o.Field == f.Field && o.Part == f.Part && slices.Equal(o.Parents, f.Parents)
		})
	}
	add := func(to *[]IndexField, name string, descending bool) error {
		found, err := findIndexFields(desc, fields, name)
		for _, f := range found {
			f.descending = descending
			if !used(f) {
				// A composite key may repeat a part that was listed on its own, and then stands for its other parts.
				*to = append(*to, f)
			} else if len(found) == 1 {
				return fmt.Errorf("%s is listed twice in \"by\" and \"order\"; remove one", f.Name)
			}
		}
		return err
	}
	for _, name := range option.GetBy() {
		if err := add(&x.By, name, false); err != nil {
			return nil, err
		}
	}
	for _, text := range option.GetOrder() {
		name, descending := strings.CutSuffix(text, " desc")
		if !descending {
			name = strings.TrimSuffix(name, " asc")
		}
		if err := add(&x.order, name, descending); err != nil {
			return nil, err
		}
	}
	for _, f := range fields {
		// The engine breaks ties by comparing keys as text, so a plain text key need not be repeated.
		if fieldOptions(f.Field).GetKey() && !used(f) && (f.Parts > 1 || f.domain != domainText && f.domain != domainUUID) {
			x.order = append(x.order, f)
		}
	}
	if where := option.GetWhere(); where != "" {
		condition, err := parseStoredFilter(desc, where)
		if err == nil {
			x.where, err = CompileFilter(desc, condition)
		}
		if err != nil {
			return nil, fmt.Errorf("\"where\": %w", err)
		}
		x.whereText = where
		for _, p := range x.where.Paths {
			top := p.Field
			if !p.Whole() {
				name, _, _ := strings.Cut(p.Name, ".")
				top = desc.Fields().ByName(protoreflect.Name(name))
			}
			if p.Sensitive || fieldOptions(top).GetTransient() {
				return nil, fmt.Errorf("\"where\" cannot use %s, which is sensitive or transient", p.Name)
			}
			x.whereFields = append(x.whereFields, top)
		}
	}
	return x, nil
}

// IndexTable returns the name of the table of an index Concern. If the indexed table predates the platform,
// the name has a prefix, so that it cannot be the name of another table in that database.
func IndexTable(concern string, existing bool) string {
	if existing {
		return "rkcy_" + concern
	}
	return concern
}

func fieldOptions(fd protoreflect.FieldDescriptor) *rkcyv1.FieldOptions {
	options, _ := proto.GetExtension(fd.Options(), rkcyv1.E_Field).(*rkcyv1.FieldOptions)
	return options
}

// indexFields returns an IndexField for each field of a message, and for each part of a composite key.
func indexFields(desc protoreflect.MessageDescriptor) (out []IndexField) {
	for i := range desc.Fields().Len() {
		fd := desc.Fields().Get(i)
		columns := Described(fd)
		if columns == nil {
			columns = []*rkcyv1.Column{{Name: string(fd.Name()), Type: Type(fd)}}
		}
		for part, c := range columns {
			f := IndexField{
				Name: string(fd.Name()), Field: fd, Column: c, Part: part, Parts: len(columns),
				Nullable: Nullable(fd) && !c.GetNotNull(), domain: domainOf(fd, c), precision: precisionOf(c.GetType()),
				accessor: codec.AccessorOf(fd), kind: fd.Kind(),
			}
			if f.Parts > 1 {
				f.Name = c.GetName()
			}
			out = append(out, f)
		}
	}
	return out
}

// nestedIndexField resolves a dotted path. The value is NULL if a message around it is not set, as in a list.
func nestedIndexField(desc protoreflect.MessageDescriptor, name string) (IndexField, error) {
	p, err := PathOf(desc, name)
	if err != nil {
		return IndexField{}, err
	}
	f := IndexField{Name: p.Name, Field: p.Field, Column: &rkcyv1.Column{Name: p.Name, Type: Type(p.Field)}, Parts: 1, Nullable: true}
	f.domain = domainOf(p.Field, f.Column)
	in, names := desc, strings.Split(p.Name, ".")
	for _, name := range names[:len(names)-1] {
		parent := in.Fields().ByName(protoreflect.Name(name))
		f.Parents, in = append(f.Parents, parent), parent.Message()
		// Inputs names only top-level fields, so the order of a list could reveal what the inner instance's rule hides.
		if optionsOf(in).GetVisibility() != nil {
			return f, fmt.Errorf("%s is within a %s, which has a visibility rule of its own; copy the value to another field",
				p.Name, in.Name())
		}
	}
	return f, nil
}

// findIndexFields resolves the name of a column or, failing that, of a field, which may be nested. The name of a composite
// key stands for its parts.
func findIndexFields(desc protoreflect.MessageDescriptor, fields []IndexField, name string) ([]IndexField, error) {
	found := slices.DeleteFunc(slices.Clone(fields), func(f IndexField) bool { return f.Column.GetName() != name })
	if len(found) == 0 {
		found = slices.DeleteFunc(slices.Clone(fields), func(f IndexField) bool { return string(f.Field.Name()) != name })
	}
	if len(found) == 0 && strings.Contains(name, ".") {
		f, err := nestedIndexField(desc, name)
		if err != nil {
			return nil, err
		}
		found = []IndexField{f}
	}
	if len(found) == 0 {
		var names []string
		for _, f := range fields {
			names = append(names, f.Name)
		}
		return nil, fmt.Errorf("%q is neither a field nor a column; use one of %s", name, strings.Join(names, ", "))
	}
	var errs []error
	for _, f := range found {
		path := append(slices.Clone(f.Parents), f.Field)
		switch {
		case slices.ContainsFunc(path, sensitive.Field):
			errs = append(errs, fmt.Errorf("%s is sensitive, but indexed values appear in logs and tools, "+
				"and cannot be redacted; index another field", f.Name))
		case slices.ContainsFunc(path, func(fd protoreflect.FieldDescriptor) bool { return fieldOptions(fd).GetTransient() }):
			errs = append(errs, fmt.Errorf("%s is transient, so its entry could never be removed; remove the \"transient\" option", f.Name))
		case f.domain == "":
			errs = append(errs, fmt.Errorf("%s cannot be indexed; use a single scalar, enum, decimal or timestamp", f.Name))
		}
	}
	return found, errors.Join(errs...)
}

// Layout describes how the index computes positions. Lists that were built with another layout are invalid. The
// layout does not change if a field is renamed or an integer is widened.
func (x *SecondaryIndex) Layout() string {
	var b strings.Builder
	for i, f := range slices.Concat(x.By, x.order) {
		role := fmt.Sprintf("by(null=%t)", f.Nullable)
		if i >= len(x.By) {
			role = fmt.Sprintf("order(desc=%t, null=%t, labels=%q)", f.descending, f.Nullable, f.Column.GetLabels())
		}
		parents := ""
		for _, fd := range f.Parents {
			parents += fmt.Sprint(fd.Number(), "/")
		}
		fmt.Fprintf(&b, "%s %s%d.%d %s; ", role, parents, f.Field.Number(), f.Part, f.domain)
	}
	if x.where != nil {
		b.WriteString("where " + x.whereText)
	}
	return b.String()
}

// Value returns the key of the list that contains an instance, or "" if the instance does not meet the index's
// predicate.
func (x *SecondaryIndex) Value(m proto.Message) string {
	if x.where != nil && !x.where.Matches(m.ProtoReflect()) {
		return ""
	}
	return listKey(readCells(make([]cell, 0, 4), m, x.By))
}

// ValueOf returns the key of the list for the given values of the By fields. A nil pointer stands for NULL, and so
// does a nil slice if the field is nullable.
func (x *SecondaryIndex) ValueOf(arguments ...any) string {
	cells := make([]cell, 0, 4)
	for i := range x.By {
		cells = append(cells, argumentCell(&x.By[i], arguments[i]))
	}
	return listKey(cells)
}

// Order returns the sort key of an instance.
func (x *SecondaryIndex) Order(m proto.Message) []byte {
	key := make([]byte, 0, 64)
	for i, c := range readCells(make([]cell, 0, 4), m, x.order) {
		// Unlike in a list, an unset field does not sort as zero. A bound selects one range of keys, and must exclude it.
		key = c.appendSortKey(key, &x.order[i])
	}
	return append([]byte(nil), key...)
}

// Leading returns the field that Bounds compares. ok is false if the lists are ordered only by a text key.
func (x *SecondaryIndex) Leading() (f IndexField, ok bool) {
	if len(x.order) == 0 {
		return f, false
	}
	return x.order[0], true
}

// Bounds returns the sort keys between which the Leading field compares with a value as the operator says: <, <=, > or
// >=. from is inclusive, and to is exclusive.
func (x *SecondaryIndex) Bounds(operator string, value any) (from, to []byte, err error) {
	f, ok := x.Leading()
	if !ok {
		return nil, nil, errors.New("a bound needs a field in \"order\"")
	}
	if m, ok := value.(proto.Message); ok && !m.ProtoReflect().IsValid() {
		return nil, nil, fmt.Errorf("the bound for %s is nil", f.Name)
	}
	if text, ok := value.(string); ok {
		if !f.accepts(text) {
			return nil, nil, fmt.Errorf("the bound %q is not a value of %s", text, f.Name)
		}
		// The bound is truncated to the preceding microsecond below, so the operator must make up for that.
		if betweenMicroseconds(f.Column.GetType(), text) {
			operator = forPrecedingValue[operator]
		}
	}
	at := f.appendSortKey(nil, f.exact(value))
	if f.Nullable { // omit unset fields: an instance without a deadline is not overdue
		from = at[:1]
	}
	to = afterPrefix(from)
	// A descending field is encoded in reverse, so its > is an upper bound of the sort keys. at is only a prefix of the
	// sort keys that have this value. They all follow it, so the bound must move past them if it is an exclusive lower
	// one, or an inclusive upper one.
	lower, inclusive := (operator[0] == '>') != f.descending, len(operator) == 2
	if lower != inclusive {
		at = afterPrefix(at)
	}
	if lower {
		return at, to, nil
	}
	return from, at, nil
}

// afterPrefix returns a bound that follows the sort keys that begin with prefix, and precedes all later ones.
func afterPrefix(prefix []byte) []byte {
	for i, b := range slices.Backward(prefix) {
		if b != 0xff {
			return append(slices.Clone(prefix[:i]), b+1)
		}
	}
	// The prefix is empty or all 0xff. No sort key is this long, so each one precedes the result.
	return bytes.Repeat([]byte{0xff}, indextree.MaxOrderBytes+1)
}

// Inputs returns the fields and the parts of the key on which positions depend, given the key of a list; see
// concern.Index.Inputs.
func (x *SecondaryIndex) Inputs(key string) (inputs []struct{ Field, Value string }) {
	parts := strings.Split(key, "/")
	for i, f := range slices.Concat(x.By, x.order) {
		value := ""
		if i < len(x.By) && len(parts) == len(x.By) && (f.domain == domainText || f.domain == domainUUID) {
			value, _ = url.PathUnescape(parts[i]) // fails for the markers of listKey
		}
		name := string(f.Field.Name())
		if f.Parts > 1 {
			name += "." + f.Name
		}
		if len(f.Parents) > 0 { // the list's instances share only a part of that field
			name, value = string(f.Parents[0].Name()), ""
		}
		inputs = append(inputs, struct{ Field, Value string }{name, value})
	}
	for _, fd := range x.whereFields {
		inputs = append(inputs, struct{ Field, Value string }{Field: string(fd.Name())})
	}
	return inputs
}
