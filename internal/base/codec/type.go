package codec

import (
	"unsafe"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
)

// Type decodes new messages of one type. It is immutable.
type Type struct {
	empty func() proto.Message
	// generated is nil unless the type has a generated codec.
	generated wire.Message
}

// TypeOf returns the Type of the messages that empty returns.
func TypeOf(empty func() proto.Message) Type {
	generated, _ := empty().(wire.Message)
	return Type{empty: empty, generated: generated}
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

// IsGenerated reports whether the type has a generated codec.
func (t *Type) IsGenerated() bool { return t.generated != nil }

// Has reports whether m, which may be nil, is of the type. It compares the first words of two interface values, because
// reflection would cost a third as much as copying a small message.
func (t *Type) Has(m wire.Message) bool {
	return m != nil && *(*unsafe.Pointer)(unsafe.Pointer(&m)) == *(*unsafe.Pointer)(unsafe.Pointer(&t.generated))
}

// SameText is a == b. It saves a call if both have the same memory, as the strings of a message and its copy do.
func SameText(a, b string) bool {
	return len(a) == len(b) && (unsafe.StringData(a) == unsafe.StringData(b) || a == b)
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
