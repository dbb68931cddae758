package wire

import "unsafe"

// A Buffer holds the encodings of plain messages until it is reset. It costs less per message than [AppendPlain].
type Buffer struct {
	bytes []byte
	used  int
}

// NewBuffer returns a Buffer of the given size.
func NewBuffer(size int) Buffer { return Buffer{bytes: make([]byte, max(size, Slack+1))} }

// Put returns the encoding of m without spare capacity. It returns nil if m is not plain, or might not fit.
func (b *Buffer) Put(m Message) []byte {
	// An encoder refuses to begin behind end, and Slack bytes remain after that, so start is within the buffer.
	base := unsafe.Pointer(unsafe.SliceData(b.bytes))
	start := unsafe.Add(base, b.used)
	p := m.PutWire(start, uintptr(base)+uintptr(len(b.bytes)-Slack-1), Plain)
	if p == nil {
		return nil
	}
	n := uintptr(p) - uintptr(start)
	b.used += int(n)
	return unsafe.Slice((*byte)(start), n)
}

// Reset makes all room available again. It clears the encodings, so that tests notice one that was wrongly kept.
func (b *Buffer) Reset() {
	clear(b.bytes[:b.used])
	b.used = 0
}
