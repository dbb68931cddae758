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
	fields     []protoreflect.FieldDescriptor
	// described is parallel to fields. An entry is non-nil if the field's columns are transferred
	// as text.
	described []*described
	columns   int
	// planned is parallel to fields. An entry has a non-nil fd if the field's JSON can be written
	// without protojson.
	planned []plannedField
	// doubtful is parallel to fields. An entry is true if the field's JSON may not round-trip, and
	// so must be verified by decoding it.
	doubtful []bool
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
		if d != nil && d.forms == nil {
			d = nil
		}
		c.fields, c.described = append(c.fields, fd), append(c.described, d)
		c.columns += c.width(len(c.fields) - 1)
	}
	c.plan()
	return c
}

// width returns the number of columns of the ith field.
func (c *Codec) width(i int) int {
	if d := c.described[i]; d != nil {
		return len(d.columns)
	}
	return 1
}

func (c *Codec) plan() {
	known := plans{}
	c.planned, c.doubtful = make([]plannedField, len(c.fields)), make([]bool, len(c.fields))
	for i, fd := range c.fields {
		if c.described[i] == nil && Type(fd) == JSONB {
			c.doubtful[i] = doubtfulField(fd)
			if f, ok := known.field(fd); ok {
				c.planned[i] = f
			}
		}
	}
	known.propagate()
	for i, f := range c.planned {
		if f.message != nil && !f.message.plain {
			c.planned[i] = plannedField{}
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
	for i, fd := range c.fields {
		if Nullable(fd) && !r.Has(fd) {
			row = append(row, make([]any, c.width(i))...)
			continue
		}
		var value any
		var err error
		switch d := c.described[i]; {
		case d != nil:
			var texts []any
			texts, err = d.encode(r.Get(fd))
			row = append(row, texts...)
		case Type(fd) == JSONB:
			value, err = encodeJSON(r, fd, &c.planned[i], c.doubtful[i])
			row = append(row, value)
		default:
			value, err = encodeScalar(fd, r.Get(fd))
			row = append(row, value)
		}
		if err != nil {
			return nil, fmt.Errorf("column %s of %s: %w", fd.Name(), c.desc.FullName(), err)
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
	for i, fd := range c.fields {
		values := row[:c.width(i)]
		row = row[len(values):]
		if values[0] == nil {
			continue
		}
		var err error
		if d := c.described[i]; d != nil {
			err = d.decode(r, values)
		} else {
			err = decodeField(r, fd, values[0])
		}
		if err != nil {
			return nil, fmt.Errorf("column %s of %s: %w", fd.Name(), c.desc.FullName(), err)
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
