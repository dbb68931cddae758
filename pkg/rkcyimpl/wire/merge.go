package wire

import (
	"encoding/binary"
	"slices"
	"strings"
	"unicode/utf8"
	"unsafe"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// MaxPasses is the number of times that a decoder goes through the fields of its type. One is enough if the input has
// them in order. What remains after the last is unusual.
const MaxPasses = 6

// Input returns the arguments of the decoder for a call of NewWire. hasText says whether the type can contain strings or
// bytes. One copy of the whole input then serves for all of them.
func (h *Heap) Input(raw []byte, trusted, hasText bool) (s string, mode Mode) {
	if trusted {
		mode = Trusted
	}
	if !hasText || len(raw) > maxShared || !h.hasChunks() {
		return View(raw), mode
	}
	return h.Text(raw), mode | shared
}

// Peek returns the two bytes at s[i] in little-endian order: a tag, or a tag and the first byte of its value. No field is
// shorter. If s ends before, it returns 0, which is no tag.
func Peek(s string, i int) uint16 {
	if i+1 >= len(s) {
		return 0
	}
	return binary.LittleEndian.Uint16((*[2]byte)(unsafe.Add(unsafe.Pointer(unsafe.StringData(s)), i))[:])
}

// HasTag reports whether s[i:] starts with a tag of any length.
func HasTag(s string, i int, tag string) bool {
	return i+len(tag) <= len(s) && s[i:i+len(tag)] == tag
}

// The following functions read a value at s[i], and return the index after it. If the value is malformed, that is
// len(s)+1. No tag matches there, so a decoder needs to check for it only at its end.

// ReadNumber reads a varint.
func ReadNumber(s string, i int) (v uint64, next int) {
	for shift := uint(0); uint(i) < uint(len(s)); shift += 7 {
		c := uint64(s[i])
		if shift == 63 && c > 1 {
			break
		}
		v |= c & 0x7f << (shift & 63)
		i++
		if c < 0x80 {
			return v, i
		}
	}
	return 0, len(s) + 1
}

// ReadFixed32 reads four bytes.
func ReadFixed32(s string, i int) (v uint64, next int) {
	if i+4 > len(s) {
		return 0, len(s) + 1
	}
	return uint64(binary.LittleEndian.Uint32(viewBytes(s)[i:])), i + 4
}

// ReadFixed64 reads eight bytes.
func ReadFixed64(s string, i int) (v uint64, next int) {
	if i+8 > len(s) {
		return 0, len(s) + 1
	}
	return binary.LittleEndian.Uint64(viewBytes(s)[i:]), i + 8
}

// ReadPart reads a length, and returns that many of the following bytes without a copy.
func ReadPart(s string, i int) (part string, next int) {
	n, i := ReadNumber(s, i)
	if i > len(s) || n > uint64(len(s)-i) {
		return "", len(s) + 1
	}
	return s[i : i+int(n)], i + int(n)
}

// IsShort reports whether the field at s[i] has a length of one byte, and is complete. Its tag must have one byte, and
// peeked is the result of [Peek].
func IsShort(s string, i int, peeked uint16) bool {
	return peeked < 0x8000 && i+2+int(peeked>>8) <= len(s)
}

// ReadShort is a faster [ReadPart] for a field for which [IsShort] is true. i is the index of its tag.
func ReadShort(s string, i int, peeked uint16) (part string, next int) {
	// An empty part at the end must not point past the input, so it points at its length.
	n := int(peeked >> 8)
	return unsafe.String((*byte)(unsafe.Add(unsafe.Pointer(unsafe.StringData(s)), i+1+min(n, 1))), n), i + 2 + n
}

// Aliases reports whether a string field needs neither a check nor a copy.
func (mode Mode) Aliases() bool { return ^mode&(Trusted|shared) == 0 }

// ReadText reads a string field.
func (h *Heap) ReadText(s string, i int, mode Mode) (text string, next int) {
	if peeked := Peek(s, i-1); peeked != 0 && IsShort(s, i-1, peeked) {
		text, next = ReadShort(s, i-1, peeked)
	} else {
		text, next = ReadPart(s, i)
	}
	if mode&Trusted == 0 && !IsASCII(text) && !utf8.ValidString(text) {
		return "", len(s) + 1
	}
	switch {
	case mode&shared != 0:
		return text, next
	case h == nil:
		return strings.Clone(text), next
	}
	return View(h.bytes(text)), next
}

// ReadBytes reads a bytes field. The result is not nil, and reuses the memory of old if it fits.
func (h *Heap) ReadBytes(old []byte, s string, i int, mode Mode) (value []byte, next int) {
	var part string
	if peeked := Peek(s, i-1); peeked != 0 && IsShort(s, i-1, peeked) {
		part, next = ReadShort(s, i-1, peeked)
	} else {
		part, next = ReadPart(s, i)
	}
	switch {
	case part != "" && mode&shared != 0:
		return viewBytes(part), next
	case old != nil && len(part) <= cap(old):
		return append(old[:0], part...), next
	}
	return h.bytes(part), next
}

// CountParts returns the number of adjacent fields from s[i] on that have a length, and the same tag of tagLen bytes. It
// is at least 1.
func CountParts(s string, i, tagLen int) int {
	first := i
	for n := 1; ; n++ {
		var size uint64
		size, i = ReadNumber(s, i+tagLen)
		if size > uint64(len(s)) {
			return n
		}
		i += int(size)
		if i+tagLen > len(s) || s[i] != s[first] || tagLen > 1 && s[i:i+tagLen] != s[first:first+tagLen] {
			return n
		}
	}
}

// CountNumbers returns the number of varints in a packed list.
func CountNumbers(part string) (n int) {
	for i := range len(part) {
		if part[i] < 0x80 {
			n++
		}
	}
	return n
}

// GrowList makes room for n more messages. See [NewList].
func GrowList[T any](h *Heap, id Type, list []*T, n int) []*T {
	if list == nil {
		return NewList[T](h, id, n)[:0]
	}
	return slices.Grow(list, n)
}

// MergeRest ends a decoder that cannot continue at s[i]. A concatenation of fields decodes like a merge of its parts, so
// the runtime can take over in the middle of a message. MergeRest returns m, or nil like MergeWire.
func MergeRest[M proto.Message](m M, s string, i int, mode Mode) (_ M) {
	if mode&Lenient == 0 || i > len(s) {
		return
	}
	runtime := proto.UnmarshalOptions{
		Merge:          true,
		DiscardUnknown: mode&DiscardUnknown != 0,
		RecursionLimit: protowire.DefaultRecursionLimit - int(mode/level),
	}
	if runtime.Unmarshal(viewBytes(s[i:]), m) != nil {
		return
	}
	return m
}

// Merge is MergeWire for a message that may lack generated methods. It is then unusual.
func Merge[M proto.Message](m M, h *Heap, s string, mode Mode) M {
	if generated, ok := proto.Message(m).(Message); ok {
		merged, _ := generated.MergeWire(h, s, mode).(M)
		return merged
	}
	if r := m.ProtoReflect(); !r.IsValid() {
		m = r.Type().New().Interface().(M)
	}
	return MergeRest(m, s, 0, mode)
}
