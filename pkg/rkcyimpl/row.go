package rkcyimpl

import (
	"bytes"
	"fmt"
	"math"

	"google.golang.org/protobuf/proto"
)

// Row receives the column values of an instance. It can be reused, so that encoding allocates nothing.
type Row struct {
	Values []Value
	// Buffer holds the bytes of those values that are not part of the encoded instance.
	Buffer []byte
}

// Value is the value of a column. The zero Value is NULL.
type Value struct {
	Kind ValueKind
	// Bits holds a boolean as 0 or 1, an integer as an int64, and a floating-point number in the format of its size.
	Bits uint64
	// Bytes holds a value of KindText or KindBytes. It may alias the encoded instance or Row.Buffer.
	Bytes []byte
}

// ValueKind is the type of a Value.
type ValueKind uint8

// The kinds of values. KindBytes is for bytea, and for the JSON text of jsonb.
const (
	KindNull ValueKind = iota
	KindText
	KindBytes
	KindBool
	KindInt32
	KindInt64
	KindFloat32
	KindFloat64
)

// Any returns the value as a string, []byte, bool, int32, int64, float32 or float64, or nil for NULL.
func (v Value) Any() any {
	switch v.Kind {
	case KindText:
		return string(v.Bytes)
	case KindBytes:
		return append([]byte{}, v.Bytes...) // a driver would take nil for NULL
	case KindBool:
		return v.Bits != 0
	case KindInt32:
		return int32(v.Bits)
	case KindInt64:
		return int64(v.Bits)
	case KindFloat32:
		return math.Float32frombits(uint32(v.Bits))
	case KindFloat64:
		return math.Float64frombits(v.Bits)
	default:
		return nil
	}
}

// Any returns the values in the form that Mapping.Decode accepts; see Value.Any.
func (r *Row) Any() []any {
	values := make([]any, len(r.Values))
	for i, v := range r.Values {
		values[i] = v.Any()
	}
	return values
}

// EncodeRow replaces the contents of row with the columns of an encoded instance. It returns an error if they do not fit
// the mapping, or do not have the given key.
func (m Mapping) EncodeRow(row *Row, key string, instance []byte) error {
	row.Values, row.Buffer = row.Values[:0], row.Buffer[:0]
	if err := m.Encode(row, instance); err != nil {
		return err
	}
	if len(row.Values) != len(m.Columns) {
		return fmt.Errorf("the mapping returned %d values for %d columns", len(row.Values), len(m.Columns))
	}
	if hasPlainKey(m.Columns, row.Values, key) {
		return nil
	}
	if has := m.KeyOf(row.Any()); has != key {
		return fmt.Errorf("the instance has the key %q, which differs from the key that it is stored under", has)
	}
	return nil
}

// hasPlainKey reports whether a row has the given key, without allocating. It returns false if a part needs escaping.
func hasPlainKey(columns []Column, values []Value, key string) bool {
	joined, parts, special := make([]byte, 0, 128), 0, false
	for i := range columns {
		if !columns[i].Key {
			continue
		}
		if values[i].Kind != KindText {
			return false
		}
		if parts > 0 {
			joined = append(joined, '/')
		}
		part := values[i].Bytes
		joined, parts = append(joined, part...), parts+1
		special = special || bytes.IndexByte(part, '/') >= 0 || bytes.IndexByte(part, '%') >= 0
	}
	return string(joined) == key && (parts == 1 || !special)
}

// Row is like EncodeRow for a message, and returns the result of Row.Any.
func (m Mapping) Row(key string, instance proto.Message) ([]any, error) {
	raw, err := proto.MarshalOptions{Deterministic: true}.Marshal(instance)
	if err != nil {
		return nil, err
	}
	var row Row
	if err := m.EncodeRow(&row, key, raw); err != nil {
		return nil, err
	}
	return row.Any(), nil
}
