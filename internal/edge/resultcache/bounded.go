package resultcache

// bounded is a map of limited size that evicts entries in insertion order.
type bounded[K comparable, V any] struct {
	most  int
	m     map[K]V
	ring  []K
	older int
}

func newBounded[K comparable, V any](most int) bounded[K, V] {
	return bounded[K, V]{most: most, m: map[K]V{}}
}

func (b *bounded[K, V]) get(k K) (V, bool) {
	v, ok := b.m[k]
	return v, ok
}

func (b *bounded[K, V]) put(k K, v V) {
	if _, has := b.m[k]; !has {
		if len(b.ring) < b.most {
			b.ring = append(b.ring, k)
		} else {
			delete(b.m, b.ring[b.older])
			b.ring[b.older] = k
			b.older = (b.older + 1) % b.most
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
