package wire

import (
	"slices"
	"sync"
	"unsafe"
)

// AppendPlain appends the encoding of m to b, if m is plain. See [Append].
func AppendPlain(b []byte, m Message) (out []byte, ok bool) { return Append(b, m, Plain) }

// Append appends the bytes of the runtime's deterministic encoding of m to b. If m is unusual, it returns b and false. It
// may overwrite all of b's spare capacity, and is fastest if [Slack] bytes of that remain.
func Append(b []byte, m Message, mode Mode) (out []byte, ok bool) {
	// This is putInto, which is too large to be inlined.
	if room := cap(b) - len(b); room > Slack {
		start := unsafe.Add(unsafe.Pointer(unsafe.SliceData(b)), len(b))
		if p := m.PutWire(start, endOf(start, room), mode); p != nil {
			return b[:len(b)+int(uintptr(p)-uintptr(start))], true
		}
	}
	return appendGrowing(b, m, mode)
}

// putInto writes m at the start of room, which must be longer than Slack, and returns its length.
func putInto(room []byte, m Message, mode Mode) (n int, ok bool) {
	start := unsafe.Pointer(unsafe.SliceData(room))
	p := m.PutWire(start, endOf(start, len(room)), mode)
	return int(uintptr(p) - uintptr(start)), p != nil
}

// endOf returns the argument end of PutWire for a buffer.
func endOf(start unsafe.Pointer, room int) uintptr { return uintptr(start) + uintptr(room-Slack-1) }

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
	if len(b)+n <= cap(b) { // only the slack was missing, and callers rely on the behavior of append
		return append(b, out[len(b):len(b)+n]...), true
	}
	return out[:len(b)+n], true
}
