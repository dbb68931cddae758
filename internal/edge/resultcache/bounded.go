package resultcache

// bounded is a map of limited size that evicts entries in insertion order.
type bounded[K comparable, V any] struct {
	limit      int
	m          map[K]V
	ring       []K
	oldestSlot int
}

func newBounded[K comparable, V any](limit int) bounded[K, V] {
	return bounded[K, V]{limit: limit, m: map[K]V{}}
}

func (b *bounded[K, V]) get(k K) (V, bool) {
	v, ok := b.m[k]
	return v, ok
}

func (b *bounded[K, V]) put(k K, v V) {
	if _, has := b.m[k]; !has {
		if len(b.ring) < b.limit {
			b.ring = append(b.ring, k)
		} else {
			delete(b.m, b.ring[b.oldestSlot])
			b.ring[b.oldestSlot] = k
			b.oldestSlot = (b.oldestSlot + 1) % b.limit
		}
	}
	b.m[k] = v
}

// remove deletes an entry. Its slot in the ring is reused only when it becomes the oldest.
func (b *bounded[K, V]) remove(k K) (V, bool) {
	v, ok := b.m[k]
	delete(b.m, k)
	return v, ok
}
