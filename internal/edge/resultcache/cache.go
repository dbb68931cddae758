// Package resultcache keeps the responses of an edge in memory and on disk, by transaction id.
// Losing them never changes a result: the log has them, too.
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
	// resultAge bounds how long results are in memory, as long as the log has them.
	resultAge = time.Hour
	// resultOverhead is what one takes besides its record: its places in the map and
	// in the queue.
	resultOverhead = 192
	// resultsRunning is how many transactions are remembered that have not ended.
	resultsRunning = 65_536
)

// Cache has how transactions ended that this node's edge has submitted, and
// which of them go on. It is a shortcut: what it does not have is in the log. Its
// methods are safe for concurrent use.
type Cache struct {
	now   func() time.Time
	most  int64                       // bytes in memory
	store atomic.Pointer[store.Store] // nil: in memory only

	mu sync.Mutex
	// ended has them as they are on the wire: hardly one is ever asked for, and as
	// messages they take four times as much.
	ended   map[txn.ID][]byte
	queue   []endedAt // the oldest first
	bytes   int64
	running bounded[txn.ID, struct{}]
	waiters map[txn.ID][]chan *rkcyv1.Response
}

type endedAt struct {
	id   txn.ID
	time time.Time
}

// New returns a cache that keeps up to most bytes in memory.
func New(now func() time.Time, most int64) *Cache {
	return &Cache{
		now: now, most: most, ended: map[txn.ID][]byte{}, running: newBounded[txn.ID, struct{}](resultsRunning),
		waiters: map[txn.ID][]chan *rkcyv1.Response{},
	}
}

// Submitted notes a transaction that begins.
func (r *Cache) Submitted(id txn.ID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.running.put(id, struct{}{})
}

// final reports whether nothing comes after a response. A saga that is stuck may
// be tried again.
func final(response *rkcyv1.Response) bool {
	return response.GetError().GetDetails()[errdetail.Saga] != errdetail.SagaStuck
}

// Answered notes a response.
func (r *Cache) Answered(response *rkcyv1.Response) {
	id, err := protocol.IDFromBytes(response.GetTxnId())
	if err != nil || !final(response) || r.has(id) { // most come twice: directly, and through the log
		return
	}
	raw, err := proto.Marshal(response)
	if err == nil {
		r.keep(id, raw)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.running.remove(id)
	for _, w := range r.waiters[id] {
		w <- response // has room for it
	}
	delete(r.waiters, id)
	if _, twice := r.ended[id]; twice || err != nil {
		return
	}
	r.ended[id] = raw
	r.queue = append(r.queue, endedAt{id, r.now()})
	r.bytes += int64(len(raw)) + resultOverhead
	for len(r.queue) > 0 && (r.bytes > r.most || r.now().Sub(r.queue[0].time) > resultAge) {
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

// Find returns how a transaction ended, nil if it is not known here.
func (r *Cache) Find(id txn.ID) *rkcyv1.Response {
	r.mu.Lock()
	raw, ok := r.ended[id]
	r.mu.Unlock()
	if !ok {
		return r.kept(id)
	}
	return responseOf(raw, id)
}

// responseOf decodes a response; nil, if it is not the end of the transaction.
func responseOf(raw []byte, id txn.ID) *rkcyv1.Response {
	response := &rkcyv1.Response{}
	if err := proto.Unmarshal(raw, response); err != nil || !AnswersFor(response, id) {
		return nil
	}
	return response
}

// Result implements what tunnel.Handler asks for.
func (r *Cache) Result(ctx context.Context, id txn.ID, wait bool, known func() error) (*rkcyv1.Response, error) {
	if found := r.Find(id); found != nil {
		return found, nil
	}
	answer, stop := r.await(id)
	defer stop()
	if answer == nil {
		return r.Find(id), nil // it may have ended since
	}
	if err := known(); err != nil || !wait {
		return nil, err
	}
	select {
	case response := <-answer:
		return response, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// await returns a channel that gets the response of a transaction that goes on,
// nil if none of that id does.
func (r *Cache) await(id txn.ID) (answer <-chan *rkcyv1.Response, stop func()) {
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

// AnswersFor reports whether a response that another node gave out ends a
// transaction.
func AnswersFor(r *rkcyv1.Response, id txn.ID) bool {
	return r != nil && slices.Equal(r.GetTxnId(), id[:]) && final(r)
}
