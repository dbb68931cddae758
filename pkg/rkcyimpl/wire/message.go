package wire

import (
	"unsafe"

	"google.golang.org/protobuf/proto"
)

// Message is a message with a generated codec.
type Message interface {
	proto.Message

	// PutWire writes the message at p, and returns the end of its bytes. It returns nil if the message is unusual, or
	// might not fit. The buffer must be on Go's heap, and have more than [Slack] bytes after the address end. Use
	// [Append], which sees to that.
	PutWire(p unsafe.Pointer, end uintptr, mode Mode) unsafe.Pointer

	// SizeWire returns the length of the encoding. The result is at least [Unsized] if the message is nested too deeply.
	SizeWire(mode Mode) int

	// NewWire ignores its receiver, which may be a nil pointer, and decodes raw into a new message of its type. It returns
	// nil if raw is unusual, which includes unknown fields. The result never aliases raw. If trusted is set, strings are
	// not checked for UTF-8.
	NewWire(h *Heap, raw []byte, trusted bool) proto.Message

	// MergeWire decodes s into the message and returns it, or a new one if the receiver is a nil pointer. It may overwrite
	// the memory of bytes fields. It returns nil if s is malformed, or if s is unusual and mode is not [Lenient]. The
	// message may have changed even then.
	MergeWire(h *Heap, s string, mode Mode) proto.Message

	// CopyWire returns what encoding and decoding the message would. The copy shares no mutable memory with it. If h is
	// nil, it does not even share strings.
	//
	// If check is set, it adds an upper bound of the encoding's length to h.Size, and returns nil unless the message is
	// plain. Otherwise the message must have come from NewWire or CopyWire, or be known to be plain.
	CopyWire(h *Heap, check bool) proto.Message

	// EqualWire is like proto.Equal, except that it compares floats as Go does, and unknown fields as bytes. It may also
	// return false for nil elements.
	EqualWire(other proto.Message) bool
}

// Mode holds the options of a generated method, and the depth of the current message. The zero value encodes and decodes
// whatever has valid UTF-8.
type Mode uint32

// These options can be combined.
const (
	// Plain makes the encoder give up unless the message is plain.
	Plain Mode = 1 << iota
	// Trusted skips the check for UTF-8.
	Trusted
	// Lenient makes the decoder pass what is unusual to the runtime, instead of giving up.
	Lenient
	// DiscardUnknown makes a Lenient decoder drop unknown fields.
	DiscardUnknown

	// shared means that the decoder's input is a private copy, to which strings and bytes fields may refer.
	shared
	// detached means that a copy needs strings of its own.
	detached
	// level is the unit of the depth, which takes the remaining bits.
	level
)

// maxDepth ends the recursion in a cyclic message. It is far below the runtime's limit, so that only the runtime has to
// count exactly.
const maxDepth = 100

// Deeper returns the mode for a nested message.
func (mode Mode) Deeper() Mode { return mode + level }

// TooDeep reports whether a recursive message has to give up.
func (mode Mode) TooDeep() bool { return mode > maxDepth*level }

// IsPlain reports whether only plain messages are accepted.
func (mode Mode) IsPlain() bool { return mode&Plain != 0 }

// Unsized is the least result of SizeWire that is not a size.
const Unsized = 1 << 30

// Size is SizeWire for a message that may lack generated methods.
func Size(m proto.Message, mode Mode) int {
	if generated, ok := m.(Message); ok {
		return generated.SizeWire(mode)
	}
	return proto.Size(m)
}
