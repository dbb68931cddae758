package pgtype

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Operand computes the value of Path.SQL from an instance.
type Operand struct {
	Path
	// parents lists the message fields that lead to a nested field, and json encodes the first of them.
	parents []protoreflect.FieldDescriptor
	json    *Codec
	field   IndexField
	// unset is the value as which NULL compares.
	unset any
}

// newOperand returns nil if the path is a key column that no field describes, as in some custom mappings.
func newOperand(md protoreflect.MessageDescriptor, p Path) *Operand {
	o := &Operand{Path: p}
	if p.Whole() {
		fields := indexFields(md)
		i := slices.IndexFunc(fields, func(f IndexField) bool { return f.Column.GetName() == p.In })
		if i < 0 {
			return nil
		}
		o.field = fields[i]
	} else {
		in, names := md, strings.Split(p.Name, ".")
		for _, name := range names[:len(names)-1] {
			fd := in.Fields().ByName(protoreflect.Name(name))
			o.parents, in = append(o.parents, fd), fd.Message()
		}
		o.json = NewCodec(func() proto.Message { return dynamicpb.NewMessage(md) }, o.parents[0].Number())
		o.field = IndexField{Field: p.Field, Column: &rkcyv1.Column{Type: p.Type}, Nullable: true}
		if p.Field.Message() == nil { // the database would round a time in JSON
			o.field.domain = domainOf(p.Field, o.field.Column)
		}
	}
	if p.Zero != "" {
		o.unset, _ = o.parse(strings.Trim(p.Zero, "'")) // every zero is valid
	}
	return o
}

// checkComparable returns an error unless Value compares as in PostgreSQL. The operand may be nil.
func (o *Operand) checkComparable() error {
	if o != nil && (o.field.domain == "" || o.field.domain == domainCaseless) {
		return fmt.Errorf("%s has the type %s, whose values only List can compare; use another field", o.Name, o.Type)
	}
	return nil
}

// Frozen is an instance that no longer changes, so that all filters and sort orders together encode each of its JSON
// columns only once. It is not safe for concurrent use.
type Frozen struct {
	protoreflect.Message
	// opaque caches the results of Operand.isOpaque by column.
	opaque map[string]bool
}

// isOpaque reports whether the column of a nested field is stored in the wire format, inside which SQL does not see.
func (o *Operand) isOpaque(m protoreflect.Message) bool {
	if f, ok := m.(*Frozen); ok {
		if f.opaque == nil {
			f.opaque = map[string]bool{}
		}
		if _, known := f.opaque[o.In]; !known {
			f.opaque[o.In] = o.isOpaque(f.Message)
		}
		return f.opaque[o.In]
	}
	row, err := o.json.Encode(m.Interface())
	if err != nil {
		return true
	}
	text, _ := row[0].([]byte)
	return bytes.HasPrefix(text, []byte(`{"`+wireKey+`"`))
}

// read returns the field's value, which is invalid if SQL has NULL.
func (o *Operand) read(m protoreflect.Message) (null protoreflect.Value) {
	if o.json != nil && o.isOpaque(m) {
		return null
	}
	for _, fd := range o.parents {
		m = m.Get(fd).Message()
	}
	if o.field.Nullable && !m.Has(o.field.Field) {
		return null
	}
	v := m.Get(o.field.Field)
	if o.field.Parts <= 1 {
		return v
	}
	parts, err := txn.SplitKey(v.String(), o.field.Parts)
	if err != nil { // Fit rejects such a key
		return null
	}
	return protoreflect.ValueOfString(parts[o.field.Part])
}

// Value returns an int64, a uint64, a float64 or a string that compares like the operand in an instance, or nil,
// which precedes all values. Equal values have the same result.
func (o *Operand) Value(m protoreflect.Message) any {
	v := o.read(m)
	if !v.IsValid() {
		return o.unset
	}
	return o.ordered(o.field.canonical(v.Interface()))
}

// parse is like Value for text in PostgreSQL's input format.
func (o *Operand) parse(text string) (any, error) {
	switch domain := o.field.domain; {
	case text == "-infinity" && (domain == domainTimestamp || domain == domainTimeText):
		return nil, nil //nolint:nilnil // an unset time compares as this one
	case domain == domainTimeText: // canonical would truncate it to the column's precision
		return strings.TrimSuffix(text, "Z"), nil
	case domain == domainTimestamp && text == "infinity":
		return int64(math.MaxInt64), nil
	case domain == domainTimestamp:
		t, err := time.Parse(layouts[Timestamp], strings.TrimSuffix(text, "Z"))
		return t.UnixMicro(), err
	case domain == domainUnsigned && o.Type == Bigint:
		return strconv.ParseInt(text, 10, 64)
	case domain == domainUnsigned:
		return strconv.ParseUint(text, 10, 64)
	case domain == domainFloat && o.Type == Real:
		return strconv.ParseFloat(text, 32)
	case domain == domainFloat:
		return strconv.ParseFloat(text, 64)
	case domain == domainLabel:
		if _, err := enumForm(o.field.Column.GetLabels())(text); err != nil {
			return nil, err
		}
	}
	return o.ordered(o.field.canonical(text)), nil
}

// ordered converts a canonical value to a result of Value.
func (o *Operand) ordered(v any) any {
	switch v := v.(type) {
	case bool:
		return strconv.FormatBool(v)
	case uint64:
		if o.Type == Bigint { // the field has 32 bits, and a literal may be negative
			return int64(v) //nolint:gosec // see above
		}
	case time.Time:
		return v.UnixMicro()
	case decimalText:
		return string(appendDecimal(nil, string(v)))
	case string:
		if o.field.domain == domainLabel {
			return int64(slices.Index(o.field.Column.GetLabels(), v))
		}
		if o.field.domain == domainTimeText && v == "-infinity" {
			return nil
		}
	}
	return v
}

// compareOperands compares two results of the same operand.
func compareOperands(a, b any) int {
	switch {
	case a == nil && b == nil:
		return 0
	case a == nil:
		return -1
	case b == nil:
		return 1
	}
	switch a := a.(type) {
	case int64:
		b, _ := b.(int64)
		return cmp.Compare(a, b)
	case uint64:
		b, _ := b.(uint64)
		return cmp.Compare(a, b)
	case float64:
		b, _ := b.(float64)
		return cmp.Compare(-b, -a) // NaN is the greatest, as in PostgreSQL
	}
	x, _ := a.(string)
	y, _ := b.(string)
	return strings.Compare(x, y)
}
