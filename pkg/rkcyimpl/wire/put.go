package wire

import (
	"cmp"
	"encoding/binary"
	"slices"
	"unsafe"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// Slack is the number of bytes that an encoder may write after the address end. It thus need not compare its position
// with end for each number. The generator adds up what may be written since the last comparison, and inserts the next one
// in time.
const Slack = 256

// The following functions write at p, and return the end of what they have written. Unless they have a parameter end, the
// caller must have checked the room. At least one byte must remain, because Go allows no pointer past an allocation.

// Byte writes c.
func Byte(p unsafe.Pointer, c byte) unsafe.Pointer {
	*(*byte)(p) = c
	return unsafe.Add(p, 1)
}

// Fixed16 writes two bytes in little-endian order, such as the tag of a field from 16 to 2047.
func Fixed16(p unsafe.Pointer, v uint16) unsafe.Pointer {
	binary.LittleEndian.PutUint16((*[2]byte)(p)[:], v)
	return unsafe.Add(p, 2)
}

// Fixed32 writes four bytes in little-endian order.
func Fixed32(p unsafe.Pointer, v uint32) unsafe.Pointer {
	binary.LittleEndian.PutUint32((*[4]byte)(p)[:], v)
	return unsafe.Add(p, 4)
}

// Fixed64 writes eight bytes in little-endian order.
func Fixed64(p unsafe.Pointer, v uint64) unsafe.Pointer {
	binary.LittleEndian.PutUint64((*[8]byte)(p)[:], v)
	return unsafe.Add(p, 8)
}

// Number writes a varint, which takes up to 10 bytes.
func Number(p unsafe.Pointer, v uint64) unsafe.Pointer {
	for ; v >= 0x80; v >>= 7 {
		*(*byte)(p) = byte(v) | 0x80
		p = unsafe.Add(p, 1)
	}
	*(*byte)(p) = byte(v)
	return unsafe.Add(p, 1)
}

// Data writes the length and the bytes of s.
func Data(p unsafe.Pointer, s string) unsafe.Pointer { return Raw(Number(p, uint64(len(s))), s) }

// Raw writes the bytes of s, which may overlap their new place.
func Raw(p unsafe.Pointer, s string) unsafe.Pointer {
	copy((*[Unsized]byte)(p)[:len(s):len(s)], s)
	return unsafe.Add(p, len(s))
}

// Bytes is like [Data], but returns nil if b does not fit before end.
func Bytes(p unsafe.Pointer, end uintptr, b []byte) unsafe.Pointer {
	if uintptr(p)+uintptr(len(b)) > end {
		return nil
	}
	return Data(p, View(b))
}

// Open reserves one byte for the length of a nested message, and returns the start of its fields.
func Open(p unsafe.Pointer) (start unsafe.Pointer) { return unsafe.Add(p, 1) }

// Close fills in the length of a nested message that spans from start to p. If the length needs more than the byte that
// [Open] has reserved, Close moves the message, by at most 4 bytes.
func Close(start, p unsafe.Pointer) unsafe.Pointer {
	if CloseShort(start, p) {
		return p
	}
	return CloseLong(start, p, uintptr(p))
}

// CloseShort is the part of [Close] that the compiler can inline. It returns false if the message has 128 bytes or more,
// or if p is nil.
func CloseShort(start, p unsafe.Pointer) bool {
	n := uintptr(p) - uintptr(start) // it wraps around if p is nil
	if n >= 0x80 {
		return false
	}
	*(*byte)(unsafe.Add(start, -1)) = byte(n)
	return true
}

// CloseLong is the rest of [Close]. It returns nil if p is nil, or is after end.
func CloseLong(start, p unsafe.Pointer, end uintptr) unsafe.Pointer {
	if p == nil || uintptr(p) > end {
		return nil
	}
	n := uintptr(p) - uintptr(start)
	more := protowire.SizeVarint(uint64(n)) - 1
	copy(unsafe.Slice((*byte)(unsafe.Add(start, more)), n), unsafe.Slice((*byte)(start), n))
	return unsafe.Add(Number(unsafe.Add(start, -1), uint64(n)), n)
}

// Put is PutWire for a message that may lack generated methods. It then gives up.
func Put(m proto.Message, p unsafe.Pointer, end uintptr, mode Mode) unsafe.Pointer {
	if generated, ok := m.(Message); ok {
		return generated.PutWire(p, end, mode)
	}
	return nil
}

// SortedKeys appends the keys of m to the empty list keys, in the order of the runtime's deterministic encoding.
func SortedKeys[K cmp.Ordered, V any](keys []K, m map[K]V) []K {
	keys = slices.Grow(keys, len(m))
	for k := range m {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	return keys
}

// SortedBools is like [SortedKeys].
func SortedBools[V any](keys []bool, m map[bool]V) []bool {
	for _, k := range [...]bool{false, true} {
		if _, ok := m[k]; ok {
			keys = append(keys, k)
		}
	}
	return keys
}
