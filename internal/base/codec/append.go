package codec

import (
	"encoding/binary"

	"google.golang.org/protobuf/encoding/protowire"
)

// These functions are Writer for the records of every transaction. The compiler inlines them, so they cost a third as
// much. In return, field must be a constant from 1 to 15, whose tag takes one byte.

// AppendNumber is like Writer.Number.
func AppendNumber(b []byte, field byte, n uint64) []byte {
	if n == 0 {
		return b
	}
	return binary.AppendUvarint(append(b, field<<3), n)
}

// AppendText is like Writer.Text and Writer.Data.
func AppendText[T string | []byte](b []byte, field byte, value T) []byte {
	if len(value) == 0 {
		return b
	}
	return append(AppendLength(b, field, len(value)), value...)
}

// AppendLength starts a nested message whose length is known.
func AppendLength(b []byte, field byte, n int) []byte {
	return binary.AppendUvarint(append(b, field<<3|2), uint64(n))
}

// BeginField starts a nested message. Pass the length of the result to EndField after appending the message's fields.
func BeginField(b []byte, field byte) []byte { return append(b, field<<3|2, 0) }

// EndField finishes a nested message by filling in its length prefix.
func EndField(b []byte, start int) []byte {
	if size := len(b) - start; size < 0x80 { // it fits the byte that has been reserved
		b[start-1] = byte(size)
		return b
	}
	return resizeLength(b, start, 1)
}

// BeginWideField and EndWideField are like BeginField and EndField, but faster for a message of 128 bytes to 16 KB.
func BeginWideField(b []byte, field byte) []byte { return append(b, field<<3|2, 0, 0) }

// EndWideField finishes the result of BeginWideField.
func EndWideField(b []byte, start int) []byte {
	size := len(b) - start
	if size < 1<<7 || size >= 1<<14 {
		return resizeLength(b, start, 2)
	}
	b[start-2], b[start-1] = byte(size)|0x80, byte(size>>7)
	return b
}

// resizeLength fills in the length of a nested message, for which another number of bytes has been reserved.
func resizeLength(b []byte, start, reserved int) []byte {
	size := len(b) - start
	to := start - reserved + protowire.SizeVarint(uint64(size))
	if to > start {
		b = append(b, make([]byte, to-start)...)
	}
	copy(b[to:], b[start:start+size])
	binary.PutUvarint(b[start-reserved:], uint64(size))
	return b[:to+size]
}
