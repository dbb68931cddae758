package codec

import (
	"slices"
	"unsafe"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
)

// A Cursor is like a Writer for the records of every transaction. It checks for room only once, in Reserve, and so costs
// a quarter as much. Each method returns the position after what it has written. Unless a method says otherwise, field
// must be a constant from 1 to 15, whose tag takes one byte.
type Cursor struct{ p unsafe.Pointer }

// maxFraming is the most that a method of Cursor writes besides a value: a tag of two bytes and a varint.
const maxFraming = 12

// Reserve makes room at the end of b for the given number of fields, whose strings and bytes take size bytes together.
// Pass the returned slice to UpTo.
func Reserve(b []byte, fields, size int) ([]byte, Cursor) {
	if n := fields*maxFraming + size; cap(b)-len(b) <= n { // Go allows no pointer past an allocation, so a byte must remain
		b = slices.Grow(b, n+1)
	}
	return b, Cursor{unsafe.Add(unsafe.Pointer(unsafe.SliceData(b)), len(b))}
}

// UpTo extends a result of Reserve to c.
func (c Cursor) UpTo(b []byte) []byte {
	return b[:uintptr(c.p)-uintptr(unsafe.Pointer(unsafe.SliceData(b)))]
}

// Number is like Writer.Number.
func (c Cursor) Number(field byte, n uint64) Cursor {
	if n != 0 {
		c.p = wire.Number(wire.Byte(c.p, field<<3), n)
	}
	return c
}

// Flag writes the value true. field may be up to 2047.
func (c Cursor) Flag(field uint16) Cursor {
	if field < 16 {
		return Cursor{wire.Fixed16(c.p, 1<<8|field<<3)}
	}
	return Cursor{wire.Byte(wire.Fixed16(c.p, field>>4<<8|0x80|field&15<<3), 1)}
}

// Text is like Writer.Text and Writer.Data. For a long value, Length and Raw are faster.
func (c Cursor) Text(field byte, value string) Cursor {
	if value != "" {
		c.p = putText(c.p, field<<3|2, value)
	}
	return c
}

// FarText is Text for a field from 16 to 2047.
func (c Cursor) FarText(field uint16, value string) Cursor {
	if value != "" {
		c.p = putText(wire.Byte(c.p, byte(field<<3)|0x82), byte(field>>4), value)
	}
	return c
}

// FarNumber writes a number, even 0, to a field from 16 to 2047.
func (c Cursor) FarNumber(field uint16, n uint64) Cursor {
	return Cursor{wire.Number(wire.Fixed16(c.p, field>>4<<8|0x80|field&15<<3), n)}
}

// putText is fast for names, keys and ids, because it calls nothing. The last word of its copy overlaps the one before.
func putText(p unsafe.Pointer, tag byte, s string) unsafe.Pointer {
	from, n := unsafe.Pointer(unsafe.StringData(s)), uintptr(len(s))
	*(*byte)(p) = tag
	p = wire.Number(unsafe.Add(p, 1), uint64(n))
	switch {
	case n >= 8:
		*(*[8]byte)(unsafe.Add(p, n-8)) = *(*[8]byte)(unsafe.Add(from, n-8))
		for i := uintptr(0); i < n-8; i += 8 {
			*(*[8]byte)(unsafe.Add(p, i)) = *(*[8]byte)(unsafe.Add(from, i))
		}
	case n >= 4:
		*(*[4]byte)(p) = *(*[4]byte)(from)
		*(*[4]byte)(unsafe.Add(p, n-4)) = *(*[4]byte)(unsafe.Add(from, n-4))
	default:
		for i := range len(s) {
			*(*byte)(unsafe.Add(p, i)) = s[i]
		}
	}
	return unsafe.Add(p, n)
}

// Raw writes bytes as they are.
func (c Cursor) Raw(raw string) Cursor { return Cursor{wire.Raw(c.p, raw)} }

// Length starts a nested message whose length is known.
func (c Cursor) Length(field byte, n int) Cursor {
	*(*byte)(c.p) = field<<3 | 2
	return Cursor{wire.Number(unsafe.Add(c.p, 1), uint64(n))}
}

// Begin starts a nested message, which counts as a field. Pass the result to End after writing the message's fields.
func (c Cursor) Begin(field byte) (start Cursor) {
	*(*byte)(c.p) = field<<3 | 2
	return Cursor{unsafe.Add(c.p, 2)}
}

// End finishes a nested message.
func (c Cursor) End(start Cursor) Cursor {
	if n := uintptr(c.p) - uintptr(start.p); n < 0x80 {
		*(*byte)(unsafe.Add(start.p, -1)) = byte(n)
		return c
	}
	return Cursor{wire.CloseLong(start.p, c.p, uintptr(c.p))}
}

// Widen changes the result of Begin for a message that probably has 128 bytes to 16 KB. Finish that with EndWide.
func (c Cursor) Widen() (start Cursor) { return Cursor{unsafe.Add(c.p, 1)} }

// BeginUntagged is like Begin and Widen for a message that has only its length in front.
func (c Cursor) BeginUntagged() (start Cursor) { return Cursor{unsafe.Add(c.p, 2)} }

// EndWide is End for the result of Widen.
func (c Cursor) EndWide(start Cursor) Cursor {
	n := uintptr(c.p) - uintptr(start.p)
	if n < 1<<7 || n >= 1<<14 {
		return c.narrow(start, n)
	}
	wire.Fixed16(unsafe.Add(start.p, -2), uint16(n>>7<<8|n&0x7f|0x80))
	return c
}

// narrow undoes Widen for a message of n bytes, and ends it.
func (c Cursor) narrow(start Cursor, n uintptr) Cursor {
	to := Cursor{unsafe.Add(start.p, -1)}
	return to.Raw(unsafe.String((*byte)(start.p), n)).End(to)
}

// EndShort is End for a message of less than 128 bytes.
func (c Cursor) EndShort(start Cursor) Cursor {
	*(*byte)(unsafe.Add(start.p, -1)) = byte(uintptr(c.p) - uintptr(start.p))
	return c
}
