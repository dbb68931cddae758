package frame

import (
	"errors"

	"google.golang.org/protobuf/encoding/protowire"
)

// The tags of the fields in envelope.proto: the field number, and 2 for a length-delimited value or 0 for a varint. A test
// compares the encodings with those of the generated messages.
const (
	frameRequests, frameCancels, frameResponses = 1<<3 | 2, 2<<3 | 2, 3<<3 | 2

	envelopeMethod, envelopeID, envelopeKey, envelopeHeaders = 1<<3 | 2, 2<<3 | 2, 3<<3 | 2, 4<<3 | 2
	envelopeTimeout, envelopeBody, envelopeAccepted          = 5<<3 | 2, 6<<3 | 2, 7 << 3

	responseID, responseError, responseBody = 1<<3 | 2, 2<<3 | 2, 3<<3 | 2
	responsePending, responseHeaders        = 4<<3 | 2, 5<<3 | 2

	entryName, entryValue          = 1<<3 | 2, 2<<3 | 2
	durationSeconds, durationNanos = 1 << 3, 2 << 3
)

var errMalformed = errors.New("not valid protobuf")

// fields iterates over the fields of a protobuf message.
type fields struct {
	rest []byte
	err  error

	tag    uint64
	bytes  []byte // the value if it is length-delimited
	varint uint64 // the value if it is a varint
}

// next advances to the next field. It returns false at the end, and at an error.
func (f *fields) next() bool {
	if len(f.rest) == 0 {
		return false
	}
	number, kind, n := protowire.ConsumeTag(f.rest)
	f.tag = protowire.EncodeTag(number, kind)
	if n > 0 {
		f.rest = f.rest[n:]
		switch kind {
		case protowire.BytesType:
			f.bytes, n = protowire.ConsumeBytes(f.rest)
			f.bytes = f.bytes[:len(f.bytes):len(f.bytes)] // an append must not overwrite the next call
		case protowire.VarintType:
			f.varint, n = protowire.ConsumeVarint(f.rest)
		default:
			n = protowire.ConsumeFieldValue(number, kind, f.rest)
		}
	}
	if n < 0 {
		f.rest, f.err = nil, errMalformed
		return false
	}
	f.rest = f.rest[n:]
	return true
}

// entry decodes an entry of a map of strings.
func entry(data []byte) (name, value []byte, err error) {
	f := fields{rest: data}
	for f.next() {
		switch f.tag {
		case entryName:
			name = f.bytes
		case entryValue:
			value = f.bytes
		}
	}
	return name, value, f.err
}

// sizeOf returns the size of a length-delimited field with n bytes.
func sizeOf(n int) int { return 1 + protowire.SizeBytes(n) }

// appendPrefix appends the start of a length-delimited field with n bytes.
func appendPrefix(b []byte, tag byte, n int) []byte {
	return protowire.AppendVarint(append(b, tag), uint64(n)) //nolint:gosec // n is a length
}

func appendField[T string | []byte](b []byte, tag byte, value T) []byte {
	return append(appendPrefix(b, tag, len(value)), value...)
}

func appendVarint(b []byte, tag byte, value uint64) []byte {
	return protowire.AppendVarint(append(b, tag), value)
}

func sizeOfHeader(header []Field) (n int) {
	for _, f := range header {
		n += sizeOf(sizeOf(len(f.Name)) + sizeOf(len(f.Value)))
	}
	return n
}

func appendHeader(b []byte, tag byte, header []Field) []byte {
	for _, f := range header {
		b = appendPrefix(b, tag, sizeOf(len(f.Name))+sizeOf(len(f.Value)))
		b = appendField(appendField(b, entryName, f.Name), entryValue, f.Value)
	}
	return b
}
