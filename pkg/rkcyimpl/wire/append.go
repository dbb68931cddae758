package wire

import (
	"bytes"
	"slices"
	"sync"
	"unsafe"
)

// AppendPlain appends the encoding of m to b, if m is plain. See [Append].
func AppendPlain(b []byte, m Message) (out []byte, ok bool) { return Append(b, m, Plain) }

// Append appends the bytes of the runtime's deterministic encoding of m to b. If m is unusual, it returns b and false. It
// may overwrite all of b's spare capacity, and is fastest if [Slack] bytes of that remain.
func Append(b []byte, m Message, mode Mode) (out []byte, ok bool) {
	if n, ok := putInto(b[len(b):cap(b)], m, mode); ok {
		return b[:len(b)+n], true
	}
	return appendGrowing(b, m, mode)
}

// putInto writes m at the start of room, and returns its length.
func putInto(room []byte, m Message, mode Mode) (n int, ok bool) {
	if len(room) <= Slack {
		return 0, false
	}
	start := unsafe.Pointer(unsafe.SliceData(room))
	p := m.PutWire(start, uintptr(start)+uintptr(len(room)-Slack-1), mode)
	return int(uintptr(p) - uintptr(start)), p != nil
}

type scratch [32 << 10]byte

// scratches holds buffers for messages whose size is not known. A copy from one is cheaper than a pass for the size, and
// its result needs no slack.
var scratches = sync.Pool{New: func() any { return new(scratch) }}

// appendGrowing continues Append after the encoder has given up. It does not say whether that was for lack of room.
func appendGrowing(b []byte, m Message, mode Mode) (out []byte, ok bool) {
	if cap(b)-len(b) < len(scratch{}) {
		buffer := scratches.Get().(*scratch)
		n, ok := putInto(buffer[:], m, mode)
		if ok {
			b = append(b, buffer[:n]...)
		}
		scratches.Put(buffer)
		if ok {
			return b, true
		}
	}
	size := m.SizeWire(0)
	needed := size + Slack + 1
	hadRoom := needed <= max(cap(b)-len(b), len(scratch{}))
	if hadRoom || size >= Unsized {
		return b, false
	}
	out = slices.Grow(b, needed)
	n, ok := putInto(out[len(b):cap(out)], m, mode)
	if !ok {
		return b, false
	}
	return out[:len(b)+n], true
}

// SameBytes reports whether two messages have the same encoding. It also returns false if one is unusual or large.
func SameBytes(a, b Message) bool {
	buffer := scratches.Get().(*scratch)
	defer scratches.Put(buffer)
	first, ok := putInto(buffer[:], a, Trusted)
	if !ok {
		return false
	}
	second, ok := putInto(buffer[first:], b, Trusted)
	return ok && bytes.Equal(buffer[:first], buffer[first:first+second])
}
