package codec

import (
	"errors"
	"unsafe"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
)

// ErrMalformed is the error for bytes that are not a sequence of fields.
var ErrMalformed = errors.New("not valid protobuf")

// The wire types in the low three bits of a tag. The tag of a string field n is n<<3 | Delimited.
const (
	Varint    = 0
	Delimited = 2
)

// FieldAt finds the field that starts at message[i]. Its value is message[start:end], without the length in front of it.
// If the field is malformed, tag is 0 and end is len(message). It takes half the time of a Reader.
func FieldAt(message string, i int) (tag uint64, start, end int) {
	// In most fields, the tag is one byte, and so is the length or the number. Field number 0 is invalid.
	if both := int(wire.Peek(message, i)); both&0x8080 == 0 && both&0xf8 != 0 {
		switch end := i + 2 + both>>8; {
		case both&7 == Delimited && end <= len(message):
			return uint64(both & 0xff), i + 2, end
		case both&7 == Varint:
			return uint64(both & 0xff), i + 1, i + 2
		}
	}
	return longFieldAt(message, i)
}

func longFieldAt(message string, i int) (tag uint64, start, end int) {
	tag, start = wire.ReadNumber(message, i)
	if tag>>3 == 0 || tag>>3 > uint64(protowire.MaxValidNumber) {
		return 0, 0, len(message)
	}
	if tag&7 == Varint || tag&7 == Delimited {
		var n uint64
		n, end = wire.ReadNumber(message, start)
		if tag&7 == Delimited {
			start, end = end, end+int(min(n, uint64(len(message))))
		}
	} else {
		rest := unsafe.Slice(unsafe.StringData(message), len(message))[start:] // it is only read
		end = start + protowire.ConsumeFieldValue(protowire.Number(tag>>3), protowire.Type(tag&7), rest)
	}
	if end < start || end > len(message) {
		return 0, 0, len(message)
	}
	return tag, start, end
}

// NumberAt returns the value of a varint field, given the start that FieldAt has found.
func NumberAt(message string, start int) uint64 {
	n, _ := wire.ReadNumber(message, start)
	return n
}

// Reader iterates over the fields of an encoded message, without copying them.
type Reader struct {
	// Rest is the part of the message that has not been read.
	Rest []byte
	// Err is set if the message is malformed.
	Err error

	// Field is the number of the current field.
	Field protowire.Number
	// Data is its value if it is length-delimited, and nil otherwise.
	Data []byte
	// Number is its value if it is a varint, and 0 otherwise.
	Number uint64
}

// Next advances to the next field. It returns false at the end, and at an error.
func (r *Reader) Next() bool {
	if len(r.Rest) == 0 {
		return false
	}
	tag, start, end := FieldAt(wire.View(r.Rest), 0)
	r.Field = protowire.Number(tag >> 3)
	switch {
	case tag&7 == Delimited:
		r.Data, r.Number = r.Rest[start:end:end], 0 // an append must not overwrite the next field
	case tag == 0:
		r.Rest, r.Data, r.Number, r.Err = nil, nil, 0, ErrMalformed
		return false
	case tag&7 == Varint:
		r.Data, r.Number = nil, NumberAt(wire.View(r.Rest), start)
	default:
		r.Data, r.Number = nil, 0
	}
	r.Rest = r.Rest[end:]
	return true
}
