// Package codec encodes, decodes and copies protobuf messages. It has faster ways for a message with the methods that
// vtprotobuf generates, and uses the protobuf runtime otherwise.
//
// The generated encoders check no UTF-8, and write maps in random order. So this package scans their bytes in one pass,
// and leaves everything that is not plainly regular to the runtime. Decoders are not generated: one decoder follows a
// table for each type, which takes fewer allocations and no code.
//
// Results and errors are the runtime's, with two exceptions: generated methods drop the unknown fields of well-known
// types, and -0 in a float field without presence is always encoded as 0.
//
// The package must not depend on any other part of the platform except internal/base.
package codec

import (
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/protowalk"
)

// Generated is a message with the methods of vtprotobuf.
type Generated interface {
	proto.Message
	SizeVT() int
	MarshalToSizedBufferVT([]byte) (int, error)
}

// Size returns the length of the encoding of m. It may count too much for -0, and for a oneof that holds a nil message.
func Size(m proto.Message) int {
	if g, ok := m.(Generated); ok {
		return g.SizeVT()
	}
	return proto.Size(m)
}

// Marshal is like Append with a new buffer. The result is nil only if m is nil or there is an error.
func Marshal(m proto.Message) ([]byte, error) {
	raw, err := Append(nil, m)
	if raw == nil && err == nil && m != nil && m.ProtoReflect().IsValid() {
		raw = []byte{}
	}
	return raw, err
}

// Append appends the deterministic encoding of m, which may be nil, to b. It fails if a string is not valid UTF-8.
func Append(b []byte, m proto.Message) ([]byte, error) {
	out, _, err := AppendReport(b, m)
	return out, err
}

// AppendReport is like Append, and also reports what the encoding contains.
func AppendReport(b []byte, m proto.Message) ([]byte, Report, error) {
	if out, r, ok := appendQuickly(b, m); ok {
		return out, r, nil
	}
	out, err := appendSlowly(b, m)
	if err != nil || m == nil {
		return out, Report{}, err
	}
	if r := ScanAs(m, out[len(b):]); r.flags&signedZero == 0 {
		return out, r, nil
	}
	// The generated methods omit such a field, and a value must not depend on which encoder its neighbors call for.
	m = proto.Clone(m)
	protowalk.EachMessage(m.ProtoReflect(), clearZeros)
	if out, err = appendSlowly(b, m); err != nil {
		return nil, Report{}, err
	}
	return out, ScanAs(m, out[len(b):]), nil
}

// clearZeros clears the float fields without presence that hold -0. It always returns true.
func clearZeros(m protoreflect.Message) bool {
	for fd, v := range m.Range {
		isFloat := fd.Kind() == protoreflect.FloatKind || fd.Kind() == protoreflect.DoubleKind
		if isFloat && !fd.IsList() && !fd.HasPresence() && v.Float() == 0 {
			m.Clear(fd)
		}
	}
	return true
}

// appendQuickly uses the generated methods. It returns false if m has none, or if the runtime might write other bytes.
func appendQuickly(b []byte, m proto.Message) ([]byte, Report, bool) {
	g, ok := m.(Generated)
	if !ok {
		return nil, Report{}, false
	}
	size := g.SizeVT()
	out := slices.Grow(b, size)[:len(b)+size]
	if n, err := g.MarshalToSizedBufferVT(out[len(b):]); err != nil || n != size {
		return nil, Report{}, false
	}
	r := ScanAs(m, out[len(b):])
	return out, r, r.flags&(irregular|unordered) == 0
}

// AppendTrusted is a faster Append for a message whose strings are known to be valid, and whose oneofs are empty.
// It writes the entries of maps in random order.
func AppendTrusted(b []byte, m Generated) []byte {
	size := m.SizeVT()
	b = slices.Grow(b, size)[:len(b)+size]
	_, _ = m.MarshalToSizedBufferVT(b) // fills the end of b; only required fields can make it fail
	return b
}

func appendSlowly(b []byte, m proto.Message) ([]byte, error) {
	b, err := proto.MarshalOptions{Deterministic: true}.MarshalAppend(b, m)
	if err != nil {
		return nil, err
	}
	return b, nil
}

// Unmarshal replaces the contents of m with raw, which the platform itself must have encoded or sanitized. The result
// does not alias raw.
func Unmarshal(raw []byte, m proto.Message) error {
	proto.Reset(m)
	return UnmarshalNew(raw, m)
}

// UnmarshalNew is a faster Unmarshal for an empty m.
func UnmarshalNew(raw []byte, m proto.Message) error { return decoding{trusted: true}.merge(raw, m) }

// UnmarshalStored is like UnmarshalNew. If allKnown is true, a Scan of raw would find no unknown field.
func UnmarshalStored(raw []byte, m proto.Message) (allKnown bool, _ error) {
	return decoding{trusted: true}.decode(raw, m)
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
	return decoding{discardUnknown: true}.merge(raw, m)
}

// MergeUntrusted is like UnmarshalUntrusted, but merges raw into m. It may overwrite the memory of m's bytes fields.
func MergeUntrusted(raw []byte, m proto.Message) error { return decoding{}.merge(raw, m) }

// Sanitize checks untrusted bytes as UnmarshalUntrusted does, and returns what AppendReport would return for their
// value without its unknown fields. The result is thus the same for every encoding of a value, except within an Any;
// see Canonical. Most encoders already produce it, in which case Sanitize returns raw and allocates nothing.
func Sanitize(mt protoreflect.MessageType, raw []byte) ([]byte, Report, error) {
	if r := Scan(mt.Descriptor(), raw); r.flags&(irregular|unordered) == 0 {
		return raw, r, nil
	}
	m := mt.New().Interface()
	if err := UnmarshalKnown(raw, m); err != nil {
		return nil, Report{}, err
	}
	return AppendReport(nil, m)
}

// Clone returns a deep copy of m, which may be nil.
func Clone[T proto.Message](m T) T {
	if g, ok := any(m).(interface{ CloneMessageVT() proto.Message }); ok {
		return g.CloneMessageVT().(T)
	}
	c, _ := proto.Clone(m).(T) // fails only for a nil interface
	return c
}

// Equal is like proto.Equal.
func Equal(a, b proto.Message) bool {
	if g, ok := a.(interface{ EqualMessageVT(proto.Message) bool }); ok && g.EqualMessageVT(b) {
		return true
	}
	return proto.Equal(a, b) // unlike the generated method, it considers NaN equal to itself
}
