package pgtype

import (
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// Codec converts between messages of one type and rows that hold selected fields. It is safe for
// concurrent use.
type Codec struct {
	newMessage func() proto.Message
	empty      proto.Message
	desc       protoreflect.MessageDescriptor
	// fields is in the order of the columns.
	fields   []*codecField
	byNumber byNumber[codecField]
	// unset is the row of an empty message.
	unset []rkcyimpl.Value
}

// codecField has what a Codec needs to know about a field, so that it need not ask the descriptor for every row.
type codecField struct {
	fd   protoreflect.FieldDescriptor
	kind protoreflect.Kind
	// described is non-nil if the field's columns are transferred as text.
	described *described
	// The field has width columns, beginning with the one whose index is first.
	first, width int
	isJSON       bool
	// json is nil unless the field's JSON can be written without protojson.
	json *jsonField
	// doubtful is true if the field's JSON may not round-trip, and so must be verified by decoding it.
	doubtful bool
}

// NewCodec returns a codec for the fields with the given numbers, listed in column order. It panics
// if a field has invalid column options or does not exist, which means that the calling code was
// generated from a different version of the message.
func NewCodec(newMessage func() proto.Message, numbers ...protowire.Number) *Codec {
	empty := newMessage()
	c := &Codec{newMessage: newMessage, empty: empty, desc: empty.ProtoReflect().Descriptor()}
	known := map[protoreflect.FullName]*byNumber[jsonField]{}
	for _, n := range numbers {
		fd := c.desc.Fields().ByNumber(n)
		if fd == nil {
			panic(fmt.Sprintf("column: message %s has no field with number %d", c.desc.FullName(), n))
		}
		d, err := describe(fd)
		if err != nil {
			panic(fmt.Sprintf("column: field %s: %v", fd.FullName(), err))
		}
		f := &codecField{fd: fd, kind: fd.Kind(), first: len(c.unset), width: 1}
		switch {
		case d != nil && d.forms != nil:
			f.described, f.width = d, len(d.columns)
		case Type(fd) != JSONB:
		case needsProtojson(fd):
			f.isJSON, f.doubtful = true, doubtfulField(fd)
		default:
			f.isJSON, f.json = true, newJSONField(fd, known)
		}
		c.fields = append(c.fields, f)
		c.byNumber.add(n, f)
		for range f.width {
			c.unset = append(c.unset, f.unset())
		}
	}
	return c
}

// Decode is the inverse of Encode, followed by rkcyimpl.Row.Any. If a value does not fit its field, the error names the column.
func (c *Codec) Decode(row []any) (proto.Message, error) {
	if len(row) != len(c.unset) {
		return nil, fmt.Errorf("column: got %d values for the %d columns of %s", len(row), len(c.unset), c.desc.FullName())
	}
	m := c.newMessage()
	r := m.ProtoReflect()
	for _, f := range c.fields {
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
