// Package wire provides hand-written protobuf encoders and decoders for the hot path of
// transactions, where the library and reflection are too slow. Fuzz tests compare each function
// with the library.
package wire

import (
	"slices"
	"sync"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Wire types. A tag is the field number times 8, plus the wire type.
const (
	varint  = uint64(protowire.VarintType)
	fixed64 = uint64(protowire.Fixed64Type)
	sized   = uint64(protowire.BytesType)
)

// reader iterates over the fields of a serialized message.
type reader struct {
	rest []byte
	// field is the current field, including its tag. On malformed input, it holds all remaining
	// bytes and tag is 0.
	field []byte
	tag   uint64
	// Depending on the wire type, the current field's value is in r.number or r.bytes.
	number uint64
	bytes  []byte
	err    error
}

func (r *reader) next() bool {
	if len(r.rest) == 0 || r.err != nil {
		return false
	}
	if raw := r.rest; len(raw) > 1 && uint64(raw[0]&0x87) == sized && raw[1] < 0x80 && int(raw[1])+2 <= len(raw) { // fast path: one-byte tag and length
		end := int(raw[1]) + 2
		r.tag, r.bytes, r.field, r.rest = uint64(raw[0]), raw[2:end:end], raw[:end], raw[end:]
		return true
	}
	tag, n := protowire.ConsumeVarint(r.rest)
	size := -1
	if n > 0 {
		switch value := r.rest[n:]; tag & 7 {
		case varint:
			r.number, size = protowire.ConsumeVarint(value)
		case fixed64:
			r.number, size = protowire.ConsumeFixed64(value)
		case sized:
			r.bytes, size = protowire.ConsumeBytes(value)
			r.bytes = slices.Clip(r.bytes)
		default:
			number, kind := protowire.DecodeTag(tag)
			size = protowire.ConsumeFieldValue(number, kind, value)
		}
	}
	if size < 0 {
		tag, n, size = 0, 0, len(r.rest)
	}
	r.tag, r.field, r.rest = tag, r.rest[:n+size], r.rest[n+size:]
	return true
}

// shape describes a message type's fields, indexed by field number below maxShape.
type shape []struct {
	tag    uint64
	nested *shape
}

const maxShape = 256

var shapes sync.Map // protoreflect.MessageDescriptor to *shape

// Known reports whether raw is certain to have no unknown fields at any depth. It may return false
// for a message that has none. It is safe for concurrent use.
func Known(of protoreflect.MessageDescriptor, raw []byte) bool {
	s, ok := shapes.Load(of)
	if !ok {
		s = shapeOf(of, map[protoreflect.MessageDescriptor]*shape{})
		shapes.Store(of, s)
	}
	return s.(*shape).knows(raw) //nolint:forcetypeassert // shapes holds only *shape
}

func (s shape) knows(raw []byte) bool {
	r := reader{rest: raw}
	for r.next() {
		if r.tag == 0 || r.tag>>3 >= uint64(len(s)) {
			return false
		}
		if f := s[r.tag>>3]; f.tag != r.tag || f.nested != nil && !f.nested.knows(r.bytes) {
			return false
		}
	}
	return true
}

// shapeOf returns the shape of a message type. The visited map holds the types already seen, since
// types can be recursive.
func shapeOf(d protoreflect.MessageDescriptor, visited map[protoreflect.MessageDescriptor]*shape) *shape {
	if s := visited[d]; s != nil {
		return s
	}
	s := make(shape, maxShape)
	visited[d] = &s
	for i := range d.Fields().Len() {
		if fd := d.Fields().Get(i); fd.Number() < maxShape && fd.Kind() != protoreflect.GroupKind {
			s[fd.Number()].tag = protowire.EncodeTag(fd.Number(), wireType(fd))
			if fd.Message() != nil {
				s[fd.Number()].nested = shapeOf(fd.Message(), visited)
			}
		}
	}
	return &s
}

func wireType(fd protoreflect.FieldDescriptor) protowire.Type {
	switch k := fd.Kind(); {
	case fd.IsPacked(), k == protoreflect.StringKind, k == protoreflect.BytesKind, k == protoreflect.MessageKind:
		return protowire.BytesType
	case k == protoreflect.FloatKind, k == protoreflect.Fixed32Kind, k == protoreflect.Sfixed32Kind:
		return protowire.Fixed32Type
	case k == protoreflect.DoubleKind, k == protoreflect.Fixed64Kind, k == protoreflect.Sfixed64Kind:
		return protowire.Fixed64Type
	}
	return protowire.VarintType
}
