package pgtype

import (
	"bytes"
	"errors"
	"fmt"
	"strconv"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Encode appends one value per column to row, straight from the bytes of a message. It drops unknown fields. If
// PostgreSQL cannot store a value, such as text that contains a NUL character, the error names the field.
func (c *Codec) Encode(row *rkcyimpl.Row, message []byte) (err error) {
	if !codec.ScanAs(c.empty, message).Regular() {
		if message, err = c.regular(message); err != nil {
			return fmt.Errorf("the instance cannot be decoded: %w", err)
		}
	}
	row.Values = append(row.Values, c.unset...)
	values := row.Values[len(row.Values)-len(c.unset):]
	for at := cursorAt(message); at.Field != 0; {
		f := c.byNumber.get(at.Field)
		switch {
		case f == nil:
			at.next()
		case f.isJSON:
			values[f.first], err = c.jsonValue(f, row, &at)
		case f.described != nil:
			err = f.described.setValues(values[f.first:][:f.width], row, at.Data)
			at.next()
		default:
			values[f.first] = scalarValue(f.kind, row, at.bits(f.kind), at.Data)
			if f.kind == protoreflect.StringKind && (!utf8.Valid(at.Data) || bytes.IndexByte(at.Data, 0) >= 0) {
				err = checkText(string(at.Data))
			}
			at.next()
		}
		if err != nil {
			return fmt.Errorf("column %s of %s: %w", f.fd.Name(), c.desc.FullName(), err)
		}
	}
	return nil
}

// regular returns the runtime's encoding of the known fields of a message. The runtime thus decides what unusual bytes
// mean, such as a field that occurs twice, and a cursor never meets them.
func (c *Codec) regular(message []byte) ([]byte, error) {
	m := c.newMessage()
	if err := (proto.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(message, m); err != nil {
		return nil, err
	}
	return proto.MarshalOptions{Deterministic: true}.Marshal(m)
}

// unset returns the value of each of the field's columns if the field is absent from the encoding.
func (f *codecField) unset() rkcyimpl.Value {
	switch {
	case Nullable(f.fd), f.width > 1: // an empty key has no parts
		return rkcyimpl.Value{}
	case f.isJSON:
		return rkcyimpl.Value{Kind: rkcyimpl.KindBytes, Bytes: emptyJSON(f.fd)}
	}
	return scalarValue(f.kind, &rkcyimpl.Row{}, 0, nil)
}

// scalarValue returns the column value of a field that has the given bits or data on the wire.
func scalarValue(kind protoreflect.Kind, row *rkcyimpl.Row, bits uint64, data []byte) rkcyimpl.Value {
	switch kind {
	case protoreflect.StringKind:
		return rkcyimpl.Value{Kind: rkcyimpl.KindText, Bytes: data}
	case protoreflect.BytesKind:
		return rkcyimpl.Value{Kind: rkcyimpl.KindBytes, Bytes: data}
	case protoreflect.BoolKind:
		return rkcyimpl.Value{Kind: rkcyimpl.KindBool, Bits: bits}
	case protoreflect.FloatKind:
		return rkcyimpl.Value{Kind: rkcyimpl.KindFloat32, Bits: bits}
	case protoreflect.DoubleKind:
		return rkcyimpl.Value{Kind: rkcyimpl.KindFloat64, Bits: bits}
	case protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		return buffered(rkcyimpl.KindText, row, strconv.AppendUint(row.Buffer, bits, 10))
	case protoreflect.Int32Kind, protoreflect.Sint32Kind, protoreflect.Sfixed32Kind, protoreflect.EnumKind:
		return rkcyimpl.Value{Kind: rkcyimpl.KindInt32, Bits: uint64(integerOf(kind, bits))}
	default:
		return rkcyimpl.Value{Kind: rkcyimpl.KindInt64, Bits: uint64(integerOf(kind, bits))}
	}
}

// buffered returns the value whose bytes have been appended to row.Buffer, and makes the result the new buffer.
func buffered(kind rkcyimpl.ValueKind, row *rkcyimpl.Row, extended []byte) rkcyimpl.Value {
	v := rkcyimpl.Value{Kind: kind, Bytes: extended[len(row.Buffer):]}
	row.Buffer = extended
	return v
}

// jsonValue returns the JSON of the field at a cursor, and moves the cursor past it.
func (c *Codec) jsonValue(f *codecField, row *rkcyimpl.Row, at *cursor) (rkcyimpl.Value, error) {
	start := *at
	if f.json != nil {
		if b, ok := f.json.appendField(row.Buffer, at, 0); ok && storable(b[len(row.Buffer):]) {
			return buffered(rkcyimpl.KindBytes, row, b), nil
		}
		*at = start
	}
	for at.Field == start.Field {
		at.next()
	}
	alone := c.newMessage()
	if err := (proto.UnmarshalOptions{AllowPartial: true}).Unmarshal(start.from[:len(start.from)-len(at.from)], alone); err != nil {
		return rkcyimpl.Value{}, err
	}
	text, err := encodeJSON(alone.ProtoReflect(), f.fd, f.doubtful)
	return rkcyimpl.Value{Kind: rkcyimpl.KindBytes, Bytes: text}, err
}

// setValues sets the text of the field's columns, given the field's data on the wire.
func (d *described) setValues(values []rkcyimpl.Value, row *rkcyimpl.Row, data []byte) error {
	switch {
	case d.isTime:
		var stamp timestamppb.Timestamp
		for at := cursorAt(data); at.Field != 0; at.next() {
			if at.Field == 1 {
				stamp.Seconds = int64(at.Number)
			} else {
				stamp.Nanos = int32(at.Number)
			}
		}
		if !stamp.IsValid() {
			return errors.New("the time is outside the years 1 to 9999")
		}
		values[0] = buffered(rkcyimpl.KindText, row, stamp.AsTime().Truncate(d.unit).AppendFormat(row.Buffer, d.layout))
	case len(values) == 1:
		values[0] = rkcyimpl.Value{Kind: rkcyimpl.KindText, Bytes: data}
	case bytes.IndexByte(data, '%') < 0 && bytes.Count(data, []byte{'/'}) == len(values)-1: // a key without escapes
		for i := range values {
			values[i].Kind = rkcyimpl.KindText
			values[i].Bytes, data, _ = bytes.Cut(data, []byte{'/'})
		}
	default:
		parts, err := txn.SplitKey(string(data), len(values))
		for i, part := range parts {
			values[i] = buffered(rkcyimpl.KindText, row, append(row.Buffer, part...))
		}
		return err
	}
	return nil
}

// isWireForm reports whether the codec's only column, which is JSON, would hold its field of m in the wire format, or could
// not hold it at all.
func (c *Codec) isWireForm(m protoreflect.Message) bool {
	fd := c.fields[0].fd
	if !m.Has(fd) {
		return false
	}
	alone := m.New()
	alone.Set(fd, m.Get(fd))
	raw, err := proto.Marshal(alone.Interface())
	var row rkcyimpl.Row
	return err != nil || c.Encode(&row, raw) != nil || bytes.HasPrefix(row.Values[0].Bytes, []byte(`{"`+wireKey+`"`))
}
