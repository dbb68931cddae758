// Package resultcache caches an edge's responses by transaction ID, in memory and on disk. Losing
// the cache never changes a result, because the responses are also in the log.
package resultcache

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/edge/store"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// resultAge is the maximum age of a response in memory. It matches the log's retention.
	resultAge = time.Hour
	// resultOverhead approximates the bytes used by a response's map and queue entries.
	resultOverhead = 192
	// resultsRunning is the maximum number of unfinished transactions tracked.
	resultsRunning = 65_536
)

// Cache holds the responses of the transactions that this node's edge submitted, and tracks which
// are still running. On a miss, callers fall back to the log. Its methods are safe for concurrent
// use.
type Cache struct {
	now   func() time.Time
	limit int64                       // memory limit in bytes
	store atomic.Pointer[store.Store] // nil without a disk store

	mu sync.Mutex
	// ended holds serialized responses. Few are ever read, and decoded messages take four times as
	// much memory.
	ended   map[txn.ID][]byte
	queue   []endedAt // oldest first
	bytes   int64
	running bounded[txn.ID, struct{}]
	waiters map[txn.ID][]chan *rkcyv1.Response
}

type endedAt struct {
	id   txn.ID
	time time.Time
}

// New returns a cache that keeps up to most bytes in memory.
func New(now func() time.Time, limit int64) *Cache {
	return &Cache{
		now: now, limit: limit, ended: map[txn.ID][]byte{}, running: newBounded[txn.ID, struct{}](resultsRunning),
		waiters: map[txn.ID][]chan *rkcyv1.Response{},
	}
}

// Submitted records that a transaction is running.
func (r *Cache) Submitted(id txn.ID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.running.put(id, struct{}{})
}

// final reports whether response is the transaction's last. A stuck saga may be retried, which
// produces another response.
func final(response *rkcyv1.Response) bool {
	return response.GetError().GetDetails()[errdetail.Saga] != errdetail.SagaStuck
}

// Answered caches a final response and delivers it to any waiters.
func (r *Cache) Answered(response *rkcyv1.Response) {
	id, err := protocol.IDFromBytes(response.GetTxnId())
	if err != nil || !final(response) || r.has(id) { // most responses arrive twice: directly and through the log
		return
	}
	raw, err := proto.Marshal(response)
	if err == nil {
		r.save(id, raw)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.running.remove(id)
	for _, w := range r.waiters[id] {
		w <- response // buffered, so this never blocks
	}
	delete(r.waiters, id)
	if _, twice := r.ended[id]; twice || err != nil {
		return
	}
	r.ended[id] = raw
	r.queue = append(r.queue, endedAt{id, r.now()})
	r.bytes += int64(len(raw)) + resultOverhead
	for len(r.queue) > 0 && (r.bytes > r.limit || r.now().Sub(r.queue[0].time) > resultAge) {
		oldest := r.queue[0].id
		r.bytes -= int64(len(r.ended[oldest])) + resultOverhead
		delete(r.ended, oldest)
		r.queue = r.queue[1:]
	}
}

func (r *Cache) has(id txn.ID) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.ended[id] != nil
}

// Find returns a transaction's final response, or nil if it is not cached.
func (r *Cache) Find(id txn.ID) *rkcyv1.Response {
	r.mu.Lock()
	raw, ok := r.ended[id]
	r.mu.Unlock()
	if !ok {
		return r.load(id)
	}
	return responseOf(raw, id)
}

// responseOf decodes raw. It returns nil unless raw is the final response of transaction id.
func responseOf(raw []byte, id txn.ID) *rkcyv1.Response {
	response := &rkcyv1.Response{}
	if err := proto.Unmarshal(raw, response); err != nil || !AnswersFor(response, id) {
		return nil
	}
	return response
}

// Result implements the Result method of tunnel.Handler.
func (r *Cache) Result(ctx context.Context, id txn.ID, wait bool, known func() error) (*rkcyv1.Response, error) {
	if found := r.Find(id); found != nil {
		return found, nil
	}
	responseCh, stop := r.await(id)
	defer stop()
	if responseCh == nil {
		return r.Find(id), nil // it may have finished since the first lookup
	}
	if err := known(); err != nil || !wait {
		return nil, err
	}
	select {
	case response := <-responseCh:
		return response, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// await returns a channel that receives the response of a running transaction, or nil if the
// transaction is not known to be running. The caller must call stop.
func (r *Cache) await(id txn.ID) (responseCh <-chan *rkcyv1.Response, stop func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, ok := r.running.get(id); !ok {
		return nil, func() {}
	}
	own := make(chan *rkcyv1.Response, 1)
	r.waiters[id] = append(r.waiters[id], own)
	return own, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		list := r.waiters[id]
		for i, w := range list {
			if w == own {
				r.waiters[id] = append(list[:i:i], list[i+1:]...)
				break
			}
		}
		if len(r.waiters[id]) == 0 {
			delete(r.waiters, id)
		}
	}
}

// AnswersFor reports whether r is the final response of transaction id.
func AnswersFor(r *rkcyv1.Response, id txn.ID) bool {
	return r != nil && slices.Equal(r.GetTxnId(), id[:]) && final(r)
}
