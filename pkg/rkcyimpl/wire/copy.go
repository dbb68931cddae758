package wire

import (
	"strings"

	"google.golang.org/protobuf/proto"
)

// Clone returns a deep copy of m that shares only its strings, and allocates each value separately. m need not be plain,
// but the result is nil if it has unknown fields, nil elements, or the like.
func Clone(m Message) proto.Message { return m.CopyWire(separate, false) }

// CopyMode returns the mode for a call of CopyWire.
func (h *Heap) CopyMode(check bool) (mode Mode) {
	if check {
		mode = Plain
	}
	if h == nil {
		mode |= detached
	}
	return mode
}

// Examines reports whether a copy has to call [Heap.Count] and [Heap.Examine].
func (mode Mode) Examines() bool { return mode&(Plain|detached) != 0 }

// Count adds n to h.Size.
func (h *Heap) Count(n int) {
	if h != nil {
		h.Size += n
	}
}

// Examine finishes the copy of a string, and counts its length. It returns false if mode does not accept the string.
func (h *Heap) Examine(s *string, mode Mode) bool {
	if h == nil {
		*s = strings.Clone(*s)
		return !mode.IsPlain() || IsText(*s)
	}
	h.Size += len(*s)
	return IsASCII(*s) || Plain.accepts(*s) // with a Heap, only a check examines
}

// CopyBytes returns a copy of b that is not nil, and counts its length.
func (h *Heap) CopyBytes(b []byte, mode Mode) []byte {
	if mode.IsPlain() {
		h.Count(len(b))
	}
	return h.bytes(View(b))
}

// Copy is CopyWire for a message that may lack generated methods. It then gives up.
//
// The depth starts anew. That is safe, because files cannot import each other, so no cycle passes through here.
func Copy[M proto.Message](m M, h *Heap, mode Mode) (c M) {
	if generated, ok := proto.Message(m).(Message); ok {
		c, _ = generated.CopyWire(h, mode.IsPlain()).(M)
	}
	return c
}
