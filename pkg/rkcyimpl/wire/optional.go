package wire

import "unsafe"

// An optional field points to its value. The functions of this file allocate those values.

type number interface {
	~bool | ~int32 | ~uint32 | ~int64 | ~uint64 | ~float32 | ~float64
}

// NewNumber returns a pointer to v. All types of numbers share a chunk.
func NewNumber[T number](h *Heap, v T) *T {
	var p *T
	if h != nil && h.numbers.left != 0 {
		p = (*T)(h.numbers.take(unsafe.Sizeof(uint64(0))))
	} else if h.hasChunks() {
		p = (*T)(unsafe.Pointer(refill[uint64](&h.numbers, 1)))
	} else {
		p = new(T)
	}
	*p = v
	return p
}

// NewString returns a pointer to v.
func NewString(h *Heap, v string) *string {
	if h == nil || h.strings.left == 0 {
		return newStringSlowly(h, v)
	}
	p := (*string)(h.strings.take(unsafe.Sizeof(v)))
	*p = v
	return p
}

func newStringSlowly(h *Heap, v string) (p *string) {
	if h.hasChunks() {
		p = refill[string](&h.strings, 1)
	} else {
		p = new(string)
	}
	*p = v
	return p
}

// ReadOptionalText is like [Heap.ReadText].
func (h *Heap) ReadOptionalText(s string, i int, mode Mode) (_ *string, next int) {
	if h != nil {
		text, next := h.ReadText(s, i, mode)
		return NewString(h, text), next
	}
	text, next := h.ReadText(s, i, mode|shared) // the copy follows
	switch {
	case len(text) <= 16:
		p := new(stringWith[[16]byte])
		return p.set(p.bytes[:], text), next
	case len(text) <= 48:
		p := new(stringWith[[48]byte])
		return p.set(p.bytes[:], text), next
	}
	return new(View(h.bytes(text))), next
}

// stringWith holds a short string together with its bytes, which takes one allocation instead of two.
type stringWith[Bytes any] struct {
	text  string
	bytes Bytes
}

// set copies text to room, which must be the bytes of p.
func (p *stringWith[Bytes]) set(room []byte, text string) *string {
	p.text = View(room[:copy(room, text)])
	return &p.text
}
