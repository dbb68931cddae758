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
	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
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
	ended map[txn.ID]result
	queue []endedAt // oldest first
	bytes int64
	// running maps each unfinished transaction to the highest rank among its responses so far; see
	// txnlog.Rank.
	running bounded[txn.ID, txnlog.Rank]
	waiters map[txn.ID][]chan *rkcyv1.Response
}

// result is a serialized response preceded by one byte for its rank. A struct would make every slot
// of the map a fifth larger.
type result []byte

func newResult(response *rkcyv1.Response, rank txnlog.Rank) (result, error) {
	r := make(result, 1, 1+proto.Size(response))
	r[0] = byte(rank)
	return proto.MarshalOptions{UseCachedSize: true}.MarshalAppend(r, response)
}

func (r result) response() []byte { return r[1:] }

func (r result) rank() txnlog.Rank {
	if r == nil {
		return txnlog.RankNone
	}
	return txnlog.Rank(r[0])
}

type endedAt struct {
	id   txn.ID
	time time.Time
}

// New returns a cache that keeps up to limit bytes in memory.
func New(now func() time.Time, limit int64) *Cache {
	return &Cache{
		now: now, limit: limit, ended: map[txn.ID]result{}, running: newBounded[txn.ID, txnlog.Rank](resultsRunning),
		waiters: map[txn.ID][]chan *rkcyv1.Response{},
	}
}

// Submitted records that a transaction is running.
func (r *Cache) Submitted(id txn.ID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.running.put(id, txnlog.RankNone)
}

// Answered caches a final response and delivers it to any waiters. It ignores the response if one
// of the same or a higher rank (see txnlog.Rank) is already known.
func (r *Cache) Answered(response *rkcyv1.Response) {
	id, err := protocol.IDFromBytes(response.GetTxnId())
	rank := txnlog.RankOf(response)
	if err != nil || !r.admit(id, rank) {
		return
	}
	encoded, err := newResult(response, rank)
	if err != nil {
		return // callers fall back to the log
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	old, replace := r.ended[id]
	if old.rank() >= rank {
		return // a concurrent call has already cached a response
	}
	r.save(id, encoded.response())
	r.running.remove(id)
	for _, w := range r.waiters[id] {
		w <- response // buffered, so this never blocks
	}
	delete(r.waiters, id)
	r.ended[id] = encoded
	r.bytes += int64(len(encoded) - len(old))
	if !replace {
		r.queue = append(r.queue, endedAt{id, r.now()})
		r.bytes += resultOverhead
	}
	r.evict()
}

// evict drops the oldest responses while the cache is over its limit or they have expired. The caller
// must hold r.mu.
func (r *Cache) evict() {
	for len(r.queue) > 0 && (r.bytes > r.limit || r.now().Sub(r.queue[0].time) > resultAge) {
		oldest := r.queue[0].id
		r.bytes -= int64(len(r.ended[oldest])) + resultOverhead
		delete(r.ended, oldest)
		r.queue = r.queue[1:]
	}
}

// admit reports whether a response should be cached. A transaction can have several responses, of which the
// one with the highest rank is its outcome (see txnlog.Rank), so only a final response that outranks all known
// ones is cached. For a response that is not final, admit only records the rank, if the transaction is known
// to be running.
func (r *Cache) admit(id txn.ID, rank txnlog.Rank) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	known, running := r.running.get(id)
	switch {
	case rank <= max(known, r.ended[id].rank()): // most responses arrive twice: directly and through the log
		return false
	case !rank.Final():
		if running {
			r.running.put(id, rank)
		}
		return false
	}
	// Cache a rejection only if the transaction is known to be running. Otherwise the rejection may be the
	// response to a late duplicate of a transaction whose real outcome has already been evicted.
	return running || rank > txnlog.RankRejected
}

// Find returns a transaction's final response, or nil if it is not cached.
func (r *Cache) Find(id txn.ID) *rkcyv1.Response {
	r.mu.Lock()
	r.evict()
	cached, ok := r.ended[id]
	r.mu.Unlock()
	if !ok {
		return r.load(id)
	}
	return responseOf(cached.response(), id)
}

// responseOf decodes raw. It returns nil unless raw is the final response of transaction id.
func responseOf(raw []byte, id txn.ID) *rkcyv1.Response {
	response := &rkcyv1.Response{}
	if err := proto.Unmarshal(raw, response); err != nil || !AnswersFor(response, id) {
		return nil
	}
	return response
}

// Result returns a transaction's final response, or nil if it is not cached. If the transaction is still
// running, Result invokes the known callback and then, if wait is true, waits for the response. It implements
// the Result method of tunnel.Handler.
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
	return r != nil && slices.Equal(r.GetTxnId(), id[:]) && txnlog.RankOf(r).Final()
}
