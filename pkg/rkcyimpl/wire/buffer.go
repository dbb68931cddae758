package wire

import "unsafe"

// A Buffer holds the encodings of plain messages until it is reset. It costs less per message than [AppendPlain].
type Buffer struct {
	bytes []byte
	// next is the first unused byte, and end is the argument of PutWire.
	next unsafe.Pointer
	end  uintptr
}

// NewBuffer returns a Buffer of the given size.
func NewBuffer(size int) Buffer {
	bytes := make([]byte, max(size, Slack+1))
	start := unsafe.Pointer(unsafe.SliceData(bytes))
	return Buffer{bytes: bytes, next: start, end: endOf(start, len(bytes))}
}

// Put returns the encoding of m without spare capacity. It returns nil if m is not plain, or might not fit.
func (b *Buffer) Put(m Message) []byte {
	// An encoder refuses to begin behind end, and Slack bytes remain after that, so next is within the buffer.
	p := m.PutWire(b.next, b.end, Plain)
	if p == nil {
		return nil
	}
	start := b.next
	b.next = p
	n := uintptr(p) - uintptr(start)
	return (*[Unsized]byte)(start)[:n:n]
}

// Reset makes all room available again. It clears the encodings, so that tests notice one that was wrongly kept.
func (b *Buffer) Reset() {
	start := unsafe.Pointer(unsafe.SliceData(b.bytes))
	clear(b.bytes[:uintptr(b.next)-uintptr(start)])
	b.next = start
}
