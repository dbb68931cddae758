package pgtype

import (
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Codec converts between messages of one type and rows that hold selected fields. It is safe for
// concurrent use.
type Codec struct {
	newMessage func() proto.Message
	desc       protoreflect.MessageDescriptor
	fields     []codecField
	columns    int
}

// codecField has what a Codec needs to know about a field, so that it need not ask the descriptor for every row.
type codecField struct {
	fd protoreflect.FieldDescriptor
	// described is non-nil if the field's columns are transferred as text.
	described *described
	// width is the number of the field's columns.
	width            int
	nullable, isJSON bool
	// planned has a non-nil fd if the field's JSON can be written without protojson.
	planned plannedField
	// doubtful is true if the field's JSON may not round-trip, and so must be verified by decoding it.
	doubtful bool
}

// NewCodec returns a codec for the fields with the given numbers, listed in column order. It panics
// if a field has invalid column options or does not exist, which means that the calling code was
// generated from a different version of the message.
func NewCodec(newMessage func() proto.Message, numbers ...protowire.Number) *Codec {
	c := &Codec{newMessage: newMessage, desc: newMessage().ProtoReflect().Descriptor()}
	for _, n := range numbers {
		fd := c.desc.Fields().ByNumber(n)
		if fd == nil {
			panic(fmt.Sprintf("column: message %s has no field with number %d", c.desc.FullName(), n))
		}
		d, err := describe(fd)
		if err != nil {
			panic(fmt.Sprintf("column: field %s: %v", fd.FullName(), err))
		}
		f := codecField{fd: fd, width: 1, nullable: Nullable(fd), isJSON: Type(fd) == JSONB}
		if d != nil && d.forms != nil {
			f.described, f.width, f.isJSON = d, len(d.columns), false
		}
		c.fields, c.columns = append(c.fields, f), c.columns+f.width
	}
	c.plan()
	return c
}

func (c *Codec) plan() {
	known := plans{}
	for i := range c.fields {
		if f := &c.fields[i]; f.isJSON {
			f.doubtful = doubtfulField(f.fd)
			if planned, ok := known.field(f.fd); ok {
				f.planned = planned
			}
		}
	}
	// A plan for a recursive type may have been accepted above on an assumption that turns out to be wrong.
	known.propagate()
	for i := range c.fields {
		if f := &c.fields[i]; f.planned.message != nil && !f.planned.message.plain {
			f.planned = plannedField{}
		}
	}
}

// Encode returns one value per column: string, bool, int32, int64, float32, float64, []byte (for
// bytea and for the JSON text of jsonb), or nil for NULL. Byte slices may alias m. If PostgreSQL
// cannot store a value, such as text that contains a NUL character or invalid UTF-8, the error
// names the field.
func (c *Codec) Encode(m proto.Message) ([]any, error) {
	r := m.ProtoReflect()
	if r.Descriptor() != c.desc {
		return nil, fmt.Errorf("column: got message type %s, want %s", r.Descriptor().FullName(), c.desc.FullName())
	}
	row := make([]any, 0, c.columns)
	for i := range c.fields {
		f := &c.fields[i]
		var value any
		var err error
		switch {
		case f.nullable && !r.Has(f.fd):
			// The unused capacity holds nils, which stand for NULL.
			row = row[:len(row)+f.width]
		case f.described != nil:
			row, err = f.described.appendValues(row, r.Get(f.fd))
		case f.isJSON:
			value, err = encodeJSON(r, f.fd, &f.planned, f.doubtful)
			row = append(row, value)
		default:
			value, err = encodeScalar(f.fd, r.Get(f.fd))
			row = append(row, value)
		}
		if err != nil {
			return nil, fmt.Errorf("column %s of %s: %w", f.fd.Name(), c.desc.FullName(), err)
		}
	}
	return row, nil
}

// Decode is the inverse of Encode. If a value does not fit its field, the error names the column.
func (c *Codec) Decode(row []any) (proto.Message, error) {
	if len(row) != c.columns {
		return nil, fmt.Errorf("column: got %d values for the %d columns of %s", len(row), c.columns, c.desc.FullName())
	}
	m := c.newMessage()
	r := m.ProtoReflect()
	for i := range c.fields {
		f := &c.fields[i]
		values := row[:f.width]
		row = row[len(values):]
		if values[0] == nil {
			continue
		}
		var err error
		if f.described != nil {
			err = f.described.decode(r, values)
		} else {
			err = decodeField(r, f.fd, values[0])
		}
		if err != nil {
			return nil, fmt.Errorf("column %s of %s: %w", f.fd.Name(), c.desc.FullName(), err)
		}
	}
	return m, nil
}

func decodeField(r protoreflect.Message, fd protoreflect.FieldDescriptor, value any) error {
	if one := fd.ContainingOneof(); one != nil && !one.IsSynthetic() {
		if set := r.WhichOneof(one); set != nil {
			return fmt.Errorf("only one member of oneof %s may have a value, but %s is already set", one.Name(), set.Name())
		}
	}
	if Type(fd) == JSONB {
		return decodeJSON(r, fd, value)
	}
	v, err := decodeScalar(fd, value)
	if err != nil {
		return err
	}
	r.Set(fd, v)
	return nil
}
