package wire

import (
	"sync/atomic"
	"unsafe"
)

// A Heap hands out messages, lists and strings from chunks, which is much cheaper than allocating each. They are ordinary
// Go values and are never reused, so the application may keep them. But a value keeps its whole chunk in memory, and all
// that its neighbors refer to. So whatever is cached or stored must not come from a Heap.
//
// The zero value is ready, and belongs to one goroutine. A nil *Heap allocates each value separately.
type Heap struct {
	// Size belongs to the caller of CopyWire, which adds to it.
	Size int

	slabs []slab // by Type
	// text holds bytes. numbers and strings hold the values of optional fields.
	text, numbers, strings slab
	// accounted is the sum of the arguments of Account since the last call of Forget.
	accounted int
}

// slab is the unused part of a chunk. It is handed out from the end, so no pointer ever points past the chunk.
type slab struct {
	base unsafe.Pointer
	left uintptr
}

// take returns the next size bytes, which must be left.
func (s *slab) take(size uintptr) unsafe.Pointer {
	s.left -= size
	return unsafe.Add(s.base, s.left)
}

const (
	// chunkBytes leaves room for the allocator's header within a size class of 4 KB.
	chunkBytes = 4<<10 - 8
	// maxShared is the size above which a value is allocated separately. It bounds the unused rest of a chunk.
	maxShared = 1 << 10
)

// separate is like a nil *Heap, except that copies share their strings. Nothing writes to it.
var separate = new(Heap)

func (h *Heap) hasChunks() bool { return h != nil && h != separate }

// Forget drops the current chunks, so that the next values have none of the earlier ones as neighbors.
func (h *Heap) Forget() {
	clear(h.slabs)
	h.text, h.numbers, h.strings = slab{}, slab{}, slab{}
	h.accounted = 0
}

// maxAccounted bounds what a Heap keeps in memory through its current chunks, in encoded bytes.
const maxAccounted = 1 << 20

// Account reports that the latest values stand for n encoded bytes. A chunk that is not used up keeps its earlier values
// in memory, however large they have become, so the Heap forgets its chunks from time to time.
func (h *Heap) Account(n int) {
	h.accounted += n
	if h.accounted > maxAccounted {
		h.Forget()
	}
}

// Type identifies the chunks of a Go type. It must always be used with the same one.
//
// Values of a type that can refer to itself would link each chunk to the next, and one of them could keep all later ones
// in memory. The zero Type is for those: it has no chunks.
type Type uint32

// lastType is the highest Type that has been reserved.
var lastType atomic.Uint32

// NewType reserves a Type. Call it once for each Go type, during initialization.
func NewType() Type {
	return Type(lastType.Add(2) - 1) // the following one is for the lists of pointers to the type
}

// New returns a zero T.
func New[T any](h *Heap, id Type) *T {
	if !h.hasChunks() || id == 0 {
		return new(T)
	}
	if p := h.Take(id, unsafe.Sizeof(*new(T))); p != nil {
		return (*T)(p)
	}
	return refill[T](h.slabOf(id), 1)
}

// Take is the part of [New] that the compiler can inline. It returns nil if New is needed.
func (h *Heap) Take(id Type, size uintptr) unsafe.Pointer {
	if h == nil || uint(id) >= uint(len(h.slabs)) {
		return nil
	}
	s := &h.slabs[id]
	if s.left < size {
		return nil
	}
	return s.take(size)
}

// slabOf returns the slab of a Type, which may be the first that h sees.
func (h *Heap) slabOf(id Type) *slab {
	if int(id) >= len(h.slabs) {
		h.slabs = append(h.slabs, make([]slab, int(lastType.Load())+1-len(h.slabs))...)
	}
	return &h.slabs[id]
}

// refill starts a new chunk, and returns the first of n adjacent values.
func refill[T any](s *slab, n int) *T {
	size := unsafe.Sizeof(*new(T))
	if size == 0 || uintptr(n)*size > maxShared {
		return &make([]T, n)[0]
	}
	chunk := make([]T, chunkBytes/size)
	unused := len(chunk) - n
	*s = slab{base: unsafe.Pointer(&chunk[0]), left: uintptr(unused) * size}
	return &chunk[unused]
}

// NewList returns a list of n nil pointers, without spare capacity. n must be positive, and id is the Type of T.
func NewList[T any](h *Heap, id Type, n int) []*T {
	if id == 0 || !h.hasChunks() {
		return make([]*T, n)
	}
	first := (**T)(h.Take(id+1, uintptr(n)*unsafe.Sizeof((*T)(nil))))
	if first == nil {
		first = refill[*T](h.slabOf(id+1), n)
	}
	return unsafe.Slice(first, n)
}

// Bytes returns a copy of raw without spare capacity. It is nil only if raw is.
func (h *Heap) Bytes(raw []byte) []byte {
	if raw == nil {
		return nil
	}
	return h.bytes(View(raw))
}

// Text returns a copy of raw.
func (h *Heap) Text(raw []byte) string { return View(h.bytes(View(raw))) }

// bytes returns a copy of s that is not nil.
func (h *Heap) bytes(s string) []byte {
	n := uintptr(len(s))
	if n == 0 {
		return []byte{}
	}
	if n > maxShared || !h.hasChunks() {
		from := viewBytes(s)
		out := make([]byte, len(from)) // the compiler omits the clearing if a copy from a slice follows
		copy(out, from)
		return out
	}
	if h.text.left < n {
		h.text = slab{base: unsafe.Pointer(new([chunkBytes]byte)), left: chunkBytes}
	}
	out := unsafe.Slice((*byte)(h.text.take(n)), n)
	copy(out, s)
	return out
}
