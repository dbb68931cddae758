package pgtype

import (
	"encoding/binary"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
)

// cursor points at a field of a message whose encoding is valid, and regular as in codec.Report.Regular. At the end of
// the message, Field is 0.
type cursor struct {
	codec.Reader
	// from is the rest of the message, beginning with the current field.
	from []byte
}

func cursorAt(message []byte) cursor {
	c := cursor{Reader: codec.Reader{Rest: message}}
	c.next()
	return c
}

func (c *cursor) next() {
	c.from = c.Rest
	if !c.Next() {
		c.Field = 0
	}
}

// bits returns the current value, as it is on the wire, if kind is that of a number.
func (c *cursor) bits(kind protoreflect.Kind) uint64 {
	size := wireSize(kind)
	if size == 0 {
		return c.Number
	}
	bits, _ := consumeNumber(kind, c.from[len(c.from)-len(c.Rest)-size:])
	return bits
}

// wireSize returns the number of bytes in a value of the given kind, or 0 if that varies.
func wireSize(kind protoreflect.Kind) int {
	switch kind {
	case protoreflect.FloatKind, protoreflect.Fixed32Kind, protoreflect.Sfixed32Kind:
		return 4
	case protoreflect.DoubleKind, protoreflect.Fixed64Kind, protoreflect.Sfixed64Kind:
		return 8
	default:
		return 0
	}
}

// consumeNumber returns the first number in b, as it is on the wire, and its length.
func consumeNumber(kind protoreflect.Kind, b []byte) (bits uint64, n int) {
	switch wireSize(kind) {
	case 4:
		return uint64(binary.LittleEndian.Uint32(b)), 4
	case 8:
		return binary.LittleEndian.Uint64(b), 8
	}
	return protowire.ConsumeVarint(b)
}

// integerOf returns the integer that has the given bits on the wire. It must fit into an int64.
func integerOf(kind protoreflect.Kind, bits uint64) int64 {
	switch kind {
	case protoreflect.Sint32Kind, protoreflect.Sint64Kind:
		return protowire.DecodeZigZag(bits)
	case protoreflect.Sfixed32Kind:
		return int64(int32(bits))
	default:
		return int64(bits)
	}
}

// byNumber holds something about each of a message's fields.
type byNumber[T any] struct {
	dense  []*T // by number, below maxDense
	sparse map[protowire.Number]*T
}

const maxDense = 256

func (m *byNumber[T]) add(number protowire.Number, value *T) {
	if number >= maxDense {
		if m.sparse == nil {
			m.sparse = map[protowire.Number]*T{}
		}
		m.sparse[number] = value
		return
	}
	m.dense = append(m.dense, make([]*T, max(int(number)+1-len(m.dense), 0))...)
	m.dense[number] = value
}

// get returns nil if there is no such field.
func (m *byNumber[T]) get(number protowire.Number) *T {
	if int(number) < len(m.dense) {
		return m.dense[number]
	}
	return m.sparse[number]
}
