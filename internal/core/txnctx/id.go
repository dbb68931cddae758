package txnctx

import (
	"encoding/binary"
	"sync/atomic"
	"time"
)

// lastTick is the timestamp of the last id, in Unix ms, followed by its 12-bit counter.
var lastTick atomic.Uint64

// NewID returns a UUIDv7 that sorts after all earlier ones of this process. It takes the time and the random bits from its
// caller, who can get them for many ids at once.
func NewID(now time.Time, random [8]byte) (id [16]byte) {
	const msNanos = uint64(time.Millisecond)
	nanos := uint64(now.UnixNano())
	tick := nanos/msNanos<<12 | nanos%msNanos>>8
	for {
		last := lastTick.Load()
		tick = max(tick, last+1)
		if lastTick.CompareAndSwap(last, tick) {
			break
		}
	}
	const version, variant = 0x7000, 0x80
	binary.BigEndian.PutUint64(id[:], tick>>12<<16|version|tick&0xfff)
	*(*[8]byte)(id[8:]) = random
	id[8] = variant | id[8]&0x3f
	return id
}

// FormatID returns the usual text of a UUID.
func FormatID(id *[16]byte) (text [36]byte) {
	put := func(at, from int) {
		binary.BigEndian.PutUint32(text[at:], hex4(binary.BigEndian.Uint16(id[from:])))
	}
	put(0, 0)
	put(4, 2)
	put(9, 4)
	put(14, 6)
	put(19, 8)
	put(24, 10)
	put(28, 12)
	put(32, 14)
	text[8], text[13], text[18], text[23] = '-', '-', '-', '-'
	return text
}

// hex4 returns the four hexadecimal digits of n.
func hex4(n uint16) uint32 {
	digits := (uint32(n)<<8 | uint32(n)) & 0x00ff00ff
	digits = (digits<<4 | digits) & 0x0f0f0f0f
	letters := (digits + 0x06060606) >> 4 & 0x01010101
	return digits + 0x30303030 + letters*('a'-'0'-10)
}
