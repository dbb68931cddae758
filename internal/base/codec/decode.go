package codec

import (
	"errors"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
)

// Except for UnmarshalTransient, the decoders of this file use no wire.Heap. Each value is allocated separately, so one
// that outlives its message keeps nothing else in memory.

// Unmarshal replaces the contents of m with raw, which the platform itself must have encoded or sanitized. The result
// does not alias raw.
func Unmarshal(raw []byte, m proto.Message) error {
	proto.Reset(m)
	return UnmarshalNew(raw, m)
}

// UnmarshalNew is a faster Unmarshal for an empty m.
func UnmarshalNew(raw []byte, m proto.Message) error { return merge(nil, raw, m, wire.Trusted) }

// UnmarshalStored is like UnmarshalNew. If allKnown is true, a Scan of raw would find no unknown field.
func UnmarshalStored(raw []byte, m proto.Message) (allKnown bool, _ error) {
	if g, ok := generated(m); ok && g.MergeWire(nil, wire.View(raw), wire.Trusted) != nil {
		return true, nil
	}
	return false, Unmarshal(raw, m)
}

// UnmarshalUntrusted is like Unmarshal for bytes from any source. It refuses malformed bytes, invalid UTF-8 and
// excessive nesting, and keeps unknown fields.
func UnmarshalUntrusted(raw []byte, m proto.Message) error {
	proto.Reset(m)
	return MergeUntrusted(raw, m)
}

// UnmarshalKnown is like UnmarshalUntrusted, but discards unknown fields at any depth.
func UnmarshalKnown(raw []byte, m proto.Message) error {
	proto.Reset(m)
	return merge(nil, raw, m, wire.DiscardUnknown)
}

// MergeUntrusted is like UnmarshalUntrusted, but merges raw into m. It may overwrite the memory of m's bytes fields.
func MergeUntrusted(raw []byte, m proto.Message) error { return merge(nil, raw, m, 0) }

func merge(h *wire.Heap, raw []byte, m proto.Message, mode wire.Mode) error {
	g, ok := generated(m)
	if !ok {
		return proto.UnmarshalOptions{Merge: true, DiscardUnknown: mode&wire.DiscardUnknown != 0}.Unmarshal(raw, m)
	}
	if g.MergeWire(h, wire.View(raw), mode|wire.Lenient) != nil {
		return nil
	}
	// A lenient decoder fails only for invalid input. The runtime words the error.
	if err := proto.Unmarshal(raw, m.ProtoReflect().New().Interface()); err != nil {
		return err
	}
	return errors.New("codec: the generated decoder has refused a valid message")
}

// minChunked is the size of an encoding from which its parts fill several chunks of a wire.Heap.
const minChunked = 8 << 10

// UnmarshalTransient is like UnmarshalUntrusted for an empty m, or like UnmarshalKnown if discardUnknown is set. It takes far
// fewer allocations for a large message, but any part of that then keeps its neighbors in memory.
func UnmarshalTransient(raw []byte, m proto.Message, discardUnknown bool) error {
	var h *wire.Heap
	if len(raw) >= minChunked {
		h = &wire.Heap{}
	}
	if discardUnknown {
		return merge(h, raw, m, wire.DiscardUnknown)
	}
	return merge(h, raw, m, 0)
}
