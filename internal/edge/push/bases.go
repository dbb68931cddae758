package push

import (
	"container/list"
	"crypto/sha256"
	"sync"

	"google.golang.org/protobuf/types/known/anypb"
)

// minBaseBytes is the size of the smallest response that is worth a difference. maxBasesBytes limits all that an edge keeps.
const minBaseBytes, maxBasesBytes = 512, 32 << 20

// bases keeps the responses that clients have last received, so that the next can be a difference. Clients with the same response
// share it. If there is no room, the oldest is forgotten, and its clients get a whole response once. The zero value is ready for
// concurrent use.
type bases struct {
	mu    sync.Mutex
	bySum map[[sha256.Size]byte]*base
	// kept has the values of bySum, oldest first.
	kept  list.List
	bytes int
}

type base struct {
	sum [sha256.Size]byte
	// response is nil once it is forgotten.
	response *anypb.Any
	clients  int
	place    *list.Element
}

// acquire keeps the response of the event with the given sum until release is called. It returns nil if that is too small.
func (bs *bases) acquire(sum [sha256.Size]byte, response *anypb.Any) *base {
	if len(response.GetValue()) < minBaseBytes {
		return nil
	}
	bs.mu.Lock()
	defer bs.mu.Unlock()
	if bs.bySum == nil {
		bs.bySum = map[[sha256.Size]byte]*base{}
	}
	b := bs.bySum[sum]
	if b == nil {
		b = &base{sum: sum, response: response}
		b.place = bs.kept.PushBack(b)
		bs.bySum[sum] = b
		bs.bytes += len(response.GetValue())
	}
	b.clients++
	for bs.bytes > maxBasesBytes {
		oldest, _ := bs.kept.Front().Value.(*base)
		bs.forget(oldest)
	}
	return b
}

// release ends one use of b, which may be nil.
func (bs *bases) release(b *base) {
	if b == nil {
		return
	}
	bs.mu.Lock()
	defer bs.mu.Unlock()
	b.clients--
	if b.clients == 0 && b.response != nil {
		bs.forget(b)
	}
}

// responseOf returns nil if b is nil or forgotten.
func (bs *bases) responseOf(b *base) *anypb.Any {
	if b == nil {
		return nil
	}
	bs.mu.Lock()
	defer bs.mu.Unlock()
	return b.response
}

func (bs *bases) forget(b *base) {
	bs.kept.Remove(b.place)
	delete(bs.bySum, b.sum)
	bs.bytes -= len(b.response.GetValue())
	b.response = nil
}
