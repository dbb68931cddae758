package codec

import (
	"reflect"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
)

// Type decodes new messages of one type. It is immutable.
type Type struct {
	empty func() proto.Message
	// generated is nil unless the type has a generated codec.
	generated wire.Message
	goType    reflect.Type
}

// TypeOf returns the Type of the messages that empty returns.
func TypeOf(empty func() proto.Message) Type {
	generated, _ := empty().(wire.Message)
	return Type{empty: empty, generated: generated, goType: reflect.TypeOf(generated)}
}

// Decode is like UnmarshalUntrusted with a new message, which it returns even after an error. h may be nil.
func (t *Type) Decode(h *wire.Heap, raw []byte) (proto.Message, error) {
	if t.generated != nil {
		if m := t.generated.NewWire(h, raw, false); m != nil {
			return m, nil
		}
	}
	m := t.empty()
	return m, MergeUntrusted(raw, m)
}

// Copy returns what encoding and decoding a plain message would, or nil if it has another type.
func (t *Type) Copy(h *wire.Heap, plain proto.Message) proto.Message {
	if t.generated == nil || reflect.TypeOf(plain) != t.goType {
		return nil
	}
	return plain.(wire.Message).CopyWire(h, false)
}

// DecodeStored is like UnmarshalStored with a new message. h may be nil.
func (t *Type) DecodeStored(h *wire.Heap, raw []byte) (m proto.Message, allKnown bool, err error) {
	if t.generated != nil {
		if m := t.generated.NewWire(h, raw, true); m != nil {
			return m, true, nil
		}
	}
	m = t.empty()
	allKnown, err = UnmarshalStored(raw, m)
	return m, allKnown, err
}
