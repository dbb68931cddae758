package wire

import (
	"encoding/binary"
	"strings"
	"unicode/utf8"
	"unsafe"
)

// View returns raw as a string, without a copy. raw must not change while the string is in use.
func View(raw []byte) string { return *(*string)(unsafe.Pointer(&raw)) }

// viewBytes is the inverse of View.
func viewBytes(s string) []byte { return unsafe.Slice(unsafe.StringData(s), len(s)) }

// highBits has the high bit of each byte of a word.
const highBits = 0x8080808080808080

// marks returns a word in which some of highBits are set, unless all bytes of word are ASCII and not NUL. In just those
// bytes, the high bit is clear both before and after subtracting 1.
func marks(word uint64) uint64 { return word | (word - 0x0101010101010101) }

func load64(p unsafe.Pointer) uint64 { return binary.LittleEndian.Uint64((*[8]byte)(p)[:]) }
func load32(p unsafe.Pointer) uint32 { return binary.LittleEndian.Uint32((*[4]byte)(p)[:]) }

// IsASCII reports whether s is ASCII without NUL, as most strings are. It is much faster than a check for UTF-8.
func IsASCII(s string) bool {
	from, n := unsafe.Pointer(unsafe.StringData(s)), uintptr(len(s))
	var seen uint64
	switch {
	case n >= 8:
		// The last word overlaps the one before it, so no loop over the remaining bytes is needed.
		seen = marks(load64(unsafe.Add(from, n-8)))
		for i := uintptr(0); i < n-8; i += 8 {
			seen |= marks(load64(unsafe.Add(from, i)))
		}
	case n >= 4:
		seen = marks(uint64(load32(from))<<32 | uint64(load32(unsafe.Add(from, n-4))))
	default:
		for i := range len(s) {
			seen |= uint64(s[i] | (s[i] - 1))
		}
	}
	return seen&highBits == 0
}

// IsText reports whether s is UTF-8 without NUL.
func IsText(s string) bool { return IsASCII(s) || Plain.accepts(s) }

// accepts is the slow check of a string for which IsASCII is false.
func (mode Mode) accepts(s string) bool {
	if mode.IsPlain() && strings.IndexByte(s, 0) >= 0 {
		return false
	}
	return mode&Trusted != 0 || utf8.ValidString(s)
}

// Text is like [Data], but returns nil if s does not fit before end, or if mode does not accept it. It checks the bytes
// while it copies them, in the manner of IsASCII.
func Text(p unsafe.Pointer, end uintptr, s string, mode Mode) unsafe.Pointer {
	from, n := unsafe.Pointer(unsafe.StringData(s)), uintptr(len(s))
	if uintptr(p)+n > end {
		return nil
	}
	p = Number(p, uint64(n))
	// This spells out the helpers of IsASCII, because each inlined call leaves an instruction behind.
	var seen uint64
	switch {
	case n >= 8:
		last := *(*uint64)(unsafe.Add(from, n-8))
		*(*uint64)(unsafe.Add(p, n-8)) = last
		seen = marks(last)
		for i := uintptr(0); i < n-8; i += 8 {
			word := *(*uint64)(unsafe.Add(from, i))
			*(*uint64)(unsafe.Add(p, i)) = word
			seen |= marks(word)
		}
	case n >= 4:
		first, last := *(*uint32)(from), *(*uint32)(unsafe.Add(from, n-4))
		*(*uint32)(p) = first
		*(*uint32)(unsafe.Add(p, n-4)) = last
		seen = uint64(first | last | (first - 0x01010101) | (last - 0x01010101))
	default:
		for i := range len(s) {
			*(*byte)(unsafe.Add(p, i)) = s[i]
			seen |= uint64(s[i] | (s[i] - 1))
		}
	}
	if seen&highBits != 0 {
		return ifAccepted(unsafe.Add(p, n), s, mode)
	}
	return unsafe.Add(p, n)
}

// ifAccepted returns p or nil. As a call of its own, it spares Text from saving its registers.
//
//go:noinline
func ifAccepted(p unsafe.Pointer, s string, mode Mode) unsafe.Pointer {
	if !mode.accepts(s) {
		return nil
	}
	return p
}
