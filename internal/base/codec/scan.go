package codec

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Report describes an encoded message, including the messages nested in it. The value of an Any counts as bytes.
type Report struct {
	flags flags
	nul   *field // the first string field with a NUL character
}

type flags uint8

const (
	// irregular means that the bytes may be invalid, or are not as the runtime would write them.
	irregular flags = 1 << iota
	// unordered means that a map has several entries, whose order has not been checked.
	unordered
	hasUnknown
	hasAny
)

// Unknown reports whether the message may have unknown fields. Reserved fields, groups and extensions count as unknown.
func (r Report) Unknown() bool { return r.flags&hasUnknown != 0 }

// CheckText returns an error if a string contains a NUL character, which PostgreSQL cannot store in text or jsonb.
func (r Report) CheckText() error {
	if r.nul != nil {
		return fmt.Errorf("field %s contains a NUL character", r.nul.name)
	}
	return nil
}

// Scan returns the report for a message of type md. The report is incomplete if raw cannot be decoded. Scan allocates
// only when it first sees a type.
func Scan(md protoreflect.MessageDescriptor, raw []byte) (r Report) {
	r.message(tableOf(md), raw, protowire.DefaultRecursionLimit)
	return r
}

// message scans the fields of a message. depth is the number of levels that are still allowed, including this one.
func (r *Report) message(t *table, b []byte, depth int) {
	if depth == 0 {
		r.flags |= irregular
		return
	}
	r.flags |= t.flags
	var previous int32 // the rank of the previous field
	count := 0
	for ; len(b) > 0; count++ {
		tag, n := uint64(b[0]), 1
		if tag >= 0x80 {
			if tag, n = r.varint(b); n < 0 {
				return
			}
		}
		b = b[n:]
		f := t.field(tag >> 3)
		if f == nil || f.tag != tag {
			if n = r.other(f, tag, b); n < 0 {
				return
			}
			b = b[n:]
			continue
		}
		if f.rank <= previous {
			r.flags |= f.again
			if f.rank < previous {
				r.flags |= irregular
			}
		}
		previous = f.rank

		// v is the value of a number, or the length of anything else.
		var v uint64
		if len(b) > 0 && b[0] < 0x80 && f.kind < kindFixed32 {
			v, n = uint64(b[0]), 1
			if v > 1 && f.kind == kindBool && !f.packed {
				r.flags |= irregular
			}
		} else if f.packed {
			v, n = r.varint(b)
		} else {
			v, n = r.number(f, b)
		}
		if n < 0 {
			return
		}
		b = b[n:]
		if v == 0 && f.omitZero {
			r.flags |= irregular
		}
		if protowire.Type(tag&7) != protowire.BytesType {
			continue
		}
		if v > uint64(len(b)) {
			r.flags |= irregular
			return
		}
		switch value := b[:v]; {
		case f.kind == kindString:
			r.text(f, value)
		case f.kind == kindMessage:
			r.message(f.nested, value, depth-1)
		case f.packed:
			r.packed(f, value)
		}
		b = b[v:]
	}
	if t.mapEntry && count != 2 {
		r.flags |= irregular
	}
}

// other skips a value whose tag is not the one that the runtime writes for f, which may be nil. Like the following
// methods, it returns the length of the value, which is negative if the value is malformed.
func (r *Report) other(f *field, tag uint64, b []byte) int {
	r.flags |= irregular
	number, wire := protowire.DecodeTag(tag)
	// A list of numbers may be packed or not, whatever its declaration says.
	if f == nil || !f.numbers || wire != protowire.BytesType && wire != f.kind.wire() {
		r.flags |= hasUnknown
	}
	return protowire.ConsumeFieldValue(number, wire, b)
}

func (r *Report) varint(b []byte) (v uint64, n int) {
	if v, n = protowire.ConsumeVarint(b); n < 0 || n > 1 && b[n-1] == 0 {
		r.flags |= irregular
	}
	return v, n
}

// number reads one number of the field f, or the length of a string, bytes or a message.
func (r *Report) number(f *field, b []byte) (v uint64, n int) {
	regular := true
	switch f.kind {
	case kindFixed32, kindFloat:
		var bits uint32
		bits, n = protowire.ConsumeFixed32(b)
		v, regular = uint64(bits), f.kind != kindFloat || bits != 1<<31 // negative zero
	case kindFixed64, kindDouble:
		v, n = protowire.ConsumeFixed64(b)
		regular = f.kind != kindDouble || v != 1<<63
	case kindBool:
		v, n = r.varint(b)
		regular = v <= 1
	case kindInt32:
		v, n = r.varint(b)
		regular = v+1<<31 <= math.MaxUint32 // a negative number is sign-extended to 64 bits
	case kindUint32:
		v, n = r.varint(b)
		regular = v <= math.MaxUint32
	default:
		return r.varint(b)
	}
	if n < 0 || !regular {
		r.flags |= irregular
	}
	return v, n
}

func (r *Report) packed(f *field, b []byte) {
	for len(b) > 0 {
		_, n := r.number(f, b)
		if n < 0 {
			return
		}
		b = b[n:]
	}
}

func (r *Report) text(f *field, s []byte) {
	if isPlain(s) {
		return
	}
	if !utf8.Valid(s) {
		r.flags |= irregular
	}
	if r.nul == nil && bytes.IndexByte(s, 0) >= 0 {
		r.nul = f
	}
}

// isPlain reports whether s is ASCII without NUL. Those are the bytes in which the high bit is clear both before and
// after subtracting 1.
func isPlain(s []byte) bool {
	var seen uint64
	for ; len(s) >= 8; s = s[8:] {
		word := binary.LittleEndian.Uint64(s)
		seen |= word | (word - 0x0101010101010101)
	}
	for _, c := range s {
		seen |= uint64(c | (c - 1))
	}
	return seen&0x8080808080808080 == 0
}
