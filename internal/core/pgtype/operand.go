package pgtype

import (
	"fmt"
	"reflect"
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
	// parents lists the message fields that lead to a nested field, and json encodes the column if the operand
	// looks inside JSON.
	parents []protoreflect.FieldDescriptor
	json    *Codec
	field   IndexField
}

// newOperand returns nil if the path is a key column that no field describes.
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
		o.json = columnCodec(md, o.parents[0])
		o.field = IndexField{Field: p.Field, Column: &rkcyv1.Column{Type: p.Type}, Nullable: true}
		o.field.domain = domainOf(p.Field, o.field.Column)
	}
	return o
}

func columnCodec(md protoreflect.MessageDescriptor, fd protoreflect.FieldDescriptor) *Codec {
	return NewCodec(func() proto.Message { return dynamicpb.NewMessage(md) }, fd.Number())
}

// checkComparable returns an error unless Value compares as in PostgreSQL, which folds the case of citext by the rules
// of the database's locale. The operand may be nil.
func (o *Operand) checkComparable() error {
	if o != nil && o.field.domain == domainCaseless {
		return fmt.Errorf("%s has the type citext, which only PostgreSQL can compare; use a plain list, or a text field in lower case",
			o.Name)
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

// isOpaque reports whether the operand's column is stored in the wire format, inside which SQL does not see.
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
	return o.json.isWireForm(m)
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

// isSet reports whether the field and the messages around it are set; see Path.IsSet.
func (o *Operand) isSet(m protoreflect.Message) bool {
	if o.json != nil && o.isOpaque(m) {
		return false
	}
	for _, fd := range o.parents {
		if !m.Has(fd) {
			return false
		}
		m = m.Get(fd).Message()
	}
	return !o.field.Field.HasPresence() || m.Has(o.field.Field)
}

// Value returns the operand's value in an instance. Equal values have the same result.
func (o *Operand) Value(m protoreflect.Message) any {
	return o.field.coalesce(o.field.canonical(o.read(m).Interface()))
}

// isNonzero reports whether a field without explicit presence differs from its zero value.
func (o *Operand) isNonzero(m protoreflect.Message) bool {
	switch v := o.read(m).Interface().(type) {
	case nil:
		return false
	case []byte:
		return len(v) > 0
	case interface{ Len() int }: // a list or a map
		return v.Len() > 0
	default:
		return !reflect.ValueOf(v).IsZero()
	}
}

// search returns the predicate that a list or an array has an element, given in PostgreSQL's input format.
func (o *Operand) search(md protoreflect.MessageDescriptor, text string) (predicate, error) {
	typ, isArray := strings.CutSuffix(o.Type, "[]")
	if !isArray {
		typ = scalarType(o.Field)
		// SQL searches the column's JSON, and finds nothing if it holds the wire format. read must then agree.
		if o.Whole() {
			o.json = columnCodec(md, o.Field)
		}
	}
	element := Operand{Path: Path{Type: typ}, field: IndexField{Column: &rkcyv1.Column{Type: typ}}}
	element.field.domain = scalarDomain(o.Field, element.field.Column)
	want, err := element.parse(text)
	equals := func(v any) bool { return element.field.compare(element.field.canonical(v), want) == 0 }
	return func(m protoreflect.Message) bool {
		switch v := o.read(m).Interface().(type) {
		case string:
			items, _ := ParseArray(v) // Fit has checked it
			return slices.ContainsFunc(items, func(item *string) bool { return item != nil && equals(*item) })
		case protoreflect.List:
			for i := range v.Len() {
				if equals(v.Get(i).Interface()) {
					return true
				}
			}
		}
		return false
	}, err
}

// parse is like Value for text in PostgreSQL's input format.
func (o *Operand) parse(text string) (any, error) {
	switch domain := o.field.domain; {
	case domain == domainTimestamp && text == "-infinity":
		return time.Date(-1, 1, 1, 0, 0, 0, 0, time.UTC), nil // earlier than every valid Timestamp
	case domain == domainTimestamp && text == "infinity":
		return time.Date(10000, 1, 1, 0, 0, 0, 0, time.UTC), nil // later than every valid Timestamp
	case domain == domainTimestamp:
		return time.Parse(layouts[Timestamp], strings.TrimSuffix(text, "Z"))
	case domain == domainUnsigned && strings.HasPrefix(text, "-"): // signed and unsigned sort keys are compatible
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
	return o.field.exact(text), nil
}
