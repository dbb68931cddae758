package resultcache

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/edge/store"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/txnclient"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// bounded is a map that forgets its oldest entries.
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

// remove takes an entry out. Its place in the order stays until it is the oldest.
func (b *bounded[K, V]) remove(k K) (V, bool) {
	v, ok := b.m[k]
	delete(b.m, k)
	return v, ok
}

const (
	// repeatsKept is how many keys are remembered whose transactions have taken
	// effect, and how many of those that run.
	repeatsKept = 16_384
	// repeatAge is how long ago a transaction may have been submitted: well within the
	// time for which the home of a key remembers it, so that both say the same.
	repeatAge = 12 * time.Hour
)

// Repeats has which transactions took effect for the idempotency keys that this
// node's edge has submitted: a repeat is answered with what the first one got,
// without the log. It is a short cut; the home of a key decides about what is not
// here. Its methods are safe for concurrent use.
type Repeats struct {
	results  *Cache
	answered func() // is told of a repeat that the log is spared

	mu sync.Mutex
	// platform tells the keys in the store from those of a platform that was there
	// before; nil: none is looked for in the store.
	platform []byte
	running  bounded[txn.ID, claimed]
	ended    bounded[string, repeat]
}

// claimed is a key whose transaction runs, and when that was submitted. The time in
// an id will not do: it is the machine's, not that of the configured clock.
type claimed struct {
	*rkcyv1.Idempotency
	at time.Time
}

// repeat is what a key stands for.
type repeat struct {
	fingerprint []byte
	id          txn.ID
	at          time.Time
}

var _ txnclient.Memory = (*Repeats)(nil)

// NewRepeats returns an index of r by idempotency key. It calls answered for each hit.
func NewRepeats(r *Cache, answered func()) *Repeats {
	return &Repeats{
		results: r, answered: answered,
		running: newBounded[txn.ID, claimed](repeatsKept), ended: newBounded[string, repeat](repeatsKept),
	}
}

// Of names the platform that keys in the store have to be of.
func (r *Repeats) Of(platform string) {
	sum := sha256.Sum256([]byte(platform))
	r.mu.Lock()
	defer r.mu.Unlock()
	r.platform = sum[:16]
}

// Claimed implements txnclient.Memory.
func (r *Repeats) Claimed(id txn.ID, claim *rkcyv1.Idempotency) {
	at := r.results.now()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.running.put(id, claimed{claim, at})
}

// Took notes a response, which results have already.
func (r *Repeats) Took(response *rkcyv1.Response) {
	id, err := protocol.IDFromBytes(response.GetTxnId())
	if err != nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	claim, ok := r.running.remove(id)
	// What had no effect may be tried again. For how long the home remembers what was
	// a repeat itself, it alone knows.
	if !ok || response.GetError() != nil || len(response.GetOriginalTxnId()) > 0 {
		return
	}
	r.ended.put(claim.GetKey(), repeat{claim.GetFingerprint(), id, claim.at})
	if s := r.results.store.Load(); s != nil && r.platform != nil {
		value := binary.BigEndian.AppendUint64(bytes.Clone(id[:]), uint64(claim.at.UnixMilli())) //nolint:gosec // as it is
		s.Put(store.Repeat, r.stored(claim.GetKey()), append(value, claim.GetFingerprint()...))
	}
}

func (r *Repeats) stored(key string) []byte { return append(bytes.Clone(r.platform), key...) }

// Repeated implements txnclient.Memory.
func (r *Repeats) Repeated(claim *rkcyv1.Idempotency) *rkcyv1.Response {
	found, ok := r.find(claim.GetKey())
	if !ok || !bytes.Equal(found.fingerprint, claim.GetFingerprint()) || r.results.now().Sub(found.at) > repeatAge {
		return nil
	}
	response := r.results.Find(found.id)
	if response == nil || response.GetError() != nil {
		return nil
	}
	r.answered()
	return response
}

func (r *Repeats) find(key string) (found repeat, ok bool) {
	r.mu.Lock()
	found, ok = r.ended.get(key)
	at := r.stored(key)
	known := r.platform != nil
	r.mu.Unlock()
	s := r.results.store.Load()
	if ok || s == nil || !known {
		return found, ok
	}
	raw, ok := s.Get(store.Repeat, at)
	if !ok || len(raw) < len(found.id)+8 {
		return found, false
	}
	raw = raw[copy(found.id[:], raw):]
	found.at = time.UnixMilli(int64(binary.BigEndian.Uint64(raw))) //nolint:gosec // as it was
	found.fingerprint = raw[8:]
	return found, true
}
