package codec

import (
	"bytes"
	"fmt"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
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
	// signedZero means that a float field without presence holds -0.
	signedZero
	// mayLackJSON means that there is a value for CheckJSON to examine.
	mayLackJSON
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
func Scan(md protoreflect.MessageDescriptor, raw []byte) Report { return tableOf(md).scan(raw) }

// ScanAs is a faster Scan for the type of m.
func ScanAs(m proto.Message, raw []byte) Report { return tableFor(m).scan(raw) }

func (t *table) scan(raw []byte) (r Report) {
	r.message(t, raw, protowire.DefaultRecursionLimit)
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
	for i := 0; i < len(b); count++ {
		f := t.short[b[i]]
		if f != nil {
			i++
		} else {
			var n int
			if f, n = r.tag(t, b[i:]); n < 0 {
				return
			}
			i += n
			if f == nil {
				continue
			}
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
		switch rest := b[i:]; {
		case f.kind < kindFixed32 && len(rest) > 0 && rest[0] < 0x80:
			v, i = uint64(rest[0]), i+1
		// A varint of two bytes. The subtraction wraps if the second is 0, which leaves such a padded encoding to
		// r.number, which reports it.
		case f.kind < kindFixed32 && len(rest) > 1 && rest[1]-1 < 0x7f:
			v, i = uint64(rest[0]&0x7f)|uint64(rest[1])<<7, i+2
		default:
			var n int
			if v, n = r.number(f, rest); n < 0 {
				return
			}
			i += n
		}
		if v+f.bias > f.limit || v == 0 && f.omitZero {
			r.flags |= irregular
		}
		if f.kind >= kindVarint {
			continue
		}
		if v > uint64(len(b[i:])) {
			r.flags |= irregular
			return
		}
		value := b[i:][:v]
		i += len(value)
		switch f.kind {
		case kindString:
			if !wire.IsASCII(wire.View(value)) {
				r.text(f, value)
			}
		case kindMessage:
			r.message(f.nested, value, depth-1)
		case kindPacked:
			r.packed(f.element, value)
		default:
		}
	}
	// The runtime writes both the key and the value of an entry, even if they are zero.
	if t.mapEntry && count != 2 {
		r.flags |= irregular
	}
}

// tag reads a tag and returns its field. If the runtime does not write such a tag, it also skips the value, and the
// field is nil. Like the following methods, it returns the number of bytes read, which is negative if they are malformed.
func (r *Report) tag(t *table, b []byte) (*field, int) {
	tag, n := r.varint(b)
	if n < 0 {
		return nil, n
	}
	f := t.field(tag >> 3)
	if f != nil && f.tag == tag {
		return f, n
	}
	r.flags |= irregular
	number, typ := protowire.DecodeTag(tag)
	// A list of numbers may be packed or not, whatever its declaration says.
	if f == nil || f.element == nil || typ != protowire.BytesType && typ != f.element.kind.wire() {
		r.flags |= hasUnknown
	}
	size := protowire.ConsumeFieldValue(number, typ, b[n:])
	if size < 0 {
		return nil, size
	}
	return nil, n + size
}

func (r *Report) varint(b []byte) (v uint64, n int) {
	// A last byte of 0 is padding: valid, but longer than what the runtime writes.
	if v, n = protowire.ConsumeVarint(b); n < 0 || n > 1 && b[n-1] == 0 {
		r.flags |= irregular
	}
	return v, n
}

// number reads one number of the field f, or the length of a value that is not a number.
func (r *Report) number(f *field, b []byte) (v uint64, n int) {
	switch f.kind {
	case kindFixed32:
		var bits uint32
		bits, n = protowire.ConsumeFixed32(b)
		v = uint64(bits)
	case kindFixed64:
		v, n = protowire.ConsumeFixed64(b)
	default:
		return r.varint(b)
	}
	if n < 0 {
		r.flags |= irregular
	}
	if f.omitZero && v != 0 && v == f.negativeZero {
		r.flags |= irregular | signedZero
	}
	return v, n
}

func (r *Report) packed(element *field, b []byte) {
	for len(b) > 0 {
		v, n := r.number(element, b)
		if n < 0 {
			return
		}
		if v+element.bias > element.limit {
			r.flags |= irregular
		}
		b = b[n:]
	}
}

// IsPlainText reports whether s is ASCII without NUL, as most strings are. It is much faster than a check for UTF-8.
func IsPlainText(s string) bool { return wire.IsASCII(s) }

// IsUTF8 is like utf8.ValidString, but faster for short strings of plain text.
func IsUTF8(s string) bool { return wire.IsASCII(s) || utf8.ValidString(s) }

// text checks a string that is not plain.
func (r *Report) text(f *field, s []byte) {
	if !utf8.Valid(s) {
		r.flags |= irregular | mayLackJSON
	}
	if r.nul == nil && bytes.IndexByte(s, 0) >= 0 {
		r.nul = f
	}
}
