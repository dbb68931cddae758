// Package codec encodes, decodes and copies protobuf messages. It uses their generated methods, which package wire
// describes. Messages without those, and whatever they give up on, go to the protobuf runtime.
//
// Results and errors are the runtime's, with two exceptions: generated methods drop the unknown fields of well-known
// types, and -0 in a float field without presence is always encoded as 0.
//
// The package must not depend on any other part of the platform except internal/base and package wire.
package codec

import (
	"fmt"
	"unsafe"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/protowalk"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
)

// interfaceValue is the representation of an interface value. typ identifies its dynamic type, and pointer is the value
// if that is a pointer.
type interfaceValue struct{ typ, pointer unsafe.Pointer }

// valueOf takes a tenth of the time that package reflect would.
func valueOf(m proto.Message) interfaceValue { return *(*interfaceValue)(unsafe.Pointer(&m)) }

// generated returns m if it has the generated methods, and is not a nil pointer.
func generated(m proto.Message) (wire.Message, bool) {
	g, ok := m.(wire.Message)
	return g, ok && valueOf(m).pointer != nil
}

// Size returns the length of the encoding of m. It counts too much for -0.
func Size(m proto.Message) int {
	if g, ok := m.(wire.Message); ok {
		if size := g.SizeWire(0); size < wire.Unsized {
			return size
		}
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

// Append appends the deterministic encoding of m, which may be nil, to b. It fails if a string is not valid UTF-8. Like
// the following functions, it may overwrite all of b's spare capacity.
func Append(b []byte, m proto.Message) ([]byte, error) {
	if g, ok := m.(wire.Message); ok {
		if out, ok := wire.Append(b, g, 0); ok {
			return out, nil
		}
	}
	out, _, err := appendUnusual(b, m)
	return out, err
}

// AppendReport is like Append, and also reports what the encoding contains.
func AppendReport(b []byte, m proto.Message) ([]byte, Report, error) {
	if g, ok := m.(wire.Message); ok {
		if out, ok := wire.AppendPlain(b, g); ok {
			return out, Report{}, nil
		}
		if out, ok := wire.Append(b, g, 0); ok {
			return out, ScanAs(m, out[len(b):]), nil
		}
	}
	return appendUnusual(b, m)
}

// AppendTrusted is like Append for a message whose strings are known to be valid, so that it cannot fail.
func AppendTrusted(b []byte, m wire.Message) []byte {
	out, ok := wire.Append(b, m, wire.Trusted)
	if ok {
		return out
	}
	out, _, err := appendUnusual(b, m)
	if err != nil {
		panic(fmt.Sprintf("codec: a trusted %T cannot be encoded: %v", m, err))
	}
	return out
}

// appendUnusual is AppendReport without the generated methods.
func appendUnusual(b []byte, m proto.Message) ([]byte, Report, error) {
	out, err := appendSlowly(b, m)
	if err != nil || m == nil {
		return out, Report{}, err
	}
	if r := ScanAs(m, out[len(b):]); r.flags&signedZero == 0 {
		return out, r, nil
	}
	// Go considers -0 equal to 0, so the two must not differ in what is stored, hashed or compared.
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

func appendSlowly(b []byte, m proto.Message) ([]byte, error) {
	b, err := proto.MarshalOptions{Deterministic: true}.MarshalAppend(b, m)
	if err != nil {
		return nil, err
	}
	return b, nil
}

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

// Clone returns a deep copy of m, which may be nil. The copy shares its strings with m.
func Clone[T proto.Message](m T) T {
	if g, ok := proto.Message(m).(wire.Message); ok {
		if valueOf(m).pointer == nil {
			return m
		}
		if c, ok := wire.Clone(g).(T); ok {
			return c
		}
	}
	c, _ := proto.Clone(m).(T) // fails only for a nil interface
	return c
}

// CloneIn is like Clone, but takes the memory from h unless that is nil.
func CloneIn(h *wire.Heap, m proto.Message) proto.Message {
	if g, ok := generated(m); ok && h != nil {
		if c := g.CopyWire(h, false); c != nil {
			return c
		}
	}
	return Clone(m)
}

// Equal is like proto.Equal. It is faster if the result is true.
func Equal(a, b proto.Message) bool {
	if g, ok := a.(wire.Message); ok && g.EqualWire(b) {
		return true
	}
	return proto.Equal(a, b) // unlike the generated method, it considers NaN equal to itself
}
