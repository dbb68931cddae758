package peers

import (
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/edge/resultcache"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// lookupTimeout is how long Find waits for other edges.
	lookupTimeout = 150 * time.Millisecond
	// hedgeDelay is how long Wait waits for the edges to respond before it also reads the log.
	hedgeDelay = 500 * time.Millisecond
	// maxLookupEdges limits the edges that one lookup calls.
	maxLookupEdges = 32
)

// Results finds the outcome of a transaction without reading the log: in the local result cache, or
// in the cache of the edge that submitted it. It is safe for concurrent use.
type Results struct {
	Peers *Peers
	Cache *resultcache.Cache

	hits atomic.Uint64
}

// Hits returns the number of lookups that a result cache has served.
func (r *Results) Hits() uint64 { return r.hits.Load() }

// Find returns the final response of a transaction, or nil if no edge has it.
func (r *Results) Find(ctx context.Context, id txn.ID) *rkcyv1.Response {
	response := r.Cache.Find(id)
	if response == nil {
		response = r.findRemote(ctx, id)
	}
	if response != nil {
		r.hits.Add(1)
	}
	return response
}

// findRemote calls the other edges concurrently, and returns as soon as one has the response.
func (r *Results) findRemote(ctx context.Context, id txn.ID) *rkcyv1.Response {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	var found atomic.Pointer[rkcyv1.Response]
	var wg sync.WaitGroup
	for _, edge := range r.edges() {
		wg.Go(func() {
			response, err := r.Peers.client.Result(ctx, edge, id, false, func() {})
			if err == nil && resultcache.AnswersFor(response, id) {
				found.Store(response)
				cancel()
			}
		})
	}
	wg.Wait()
	return found.Load()
}

// edges returns the IDs of up to maxLookupEdges other edges that have a tunnel.
func (r *Results) edges() (ids []string) {
	if r.Peers.client == nil {
		return nil
	}
	self := r.Peers.cluster.Self().ID
	for _, n := range r.Peers.cluster.Nodes() {
		if n.ID != self && n.Tunnel != "" && slices.Contains(strings.Split(n.Role, roleSeparator), "edge") {
			ids = append(ids, n.ID)
		}
	}
	if len(ids) > maxLookupEdges {
		rand.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] }) //nolint:gosec // the order needs no secure randomness
		ids = ids[:maxLookupEdges]
	}
	return ids
}

// Wait waits for a transaction to finish and returns its final response. It first waits on the local result
// cache and on those of the other edges. As soon as none of the caches knows the transaction, or after
// hedgeDelay, it also calls the fromLog callback, which should look for the outcome in the log. If fromLog
// returns before a cache has the response, Wait returns a nil response and fromLog's error.
func (r *Results) Wait(ctx context.Context, id txn.ID, fromLog func(context.Context) error) (*rkcyv1.Response, error) {
	type outcome struct {
		response *rkcyv1.Response
		err      error
		fromLog  bool
	}
	if response := r.Cache.Find(id); response != nil {
		return response, nil
	}
	ctx, cancel := context.WithCancel(ctx)
	outcomes := make(chan outcome, maxLookupEdges+2) // room for every edge, the local cache and the log
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	pending := 0
	waitOn := func(cache func() (*rkcyv1.Response, error)) {
		pending++
		wg.Go(func() {
			response, err := cache()
			if err != nil || !resultcache.AnswersFor(response, id) {
				outcomes <- outcome{}
				return
			}
			outcomes <- outcome{response: response}
		})
	}
	waitOn(func() (*rkcyv1.Response, error) { return r.Cache.Result(ctx, id, true, func() error { return nil }) })
	for _, edge := range r.edges() {
		waitOn(func() (*rkcyv1.Response, error) { return r.Peers.client.Result(ctx, edge, id, true, func() {}) })
	}
	readLog := sync.OnceFunc(func() {
		wg.Go(func() {
			outcomes <- outcome{err: fromLog(ctx), fromLog: true}
		})
	})
	hedge := time.NewTimer(hedgeDelay)
	defer hedge.Stop()
	for {
		select {
		case <-hedge.C:
			readLog()
		case o := <-outcomes:
			if o.fromLog {
				return nil, o.err
			}
			if o.response != nil {
				r.hits.Add(1)
				return o.response, nil
			}
			if pending--; pending == 0 {
				readLog()
			}
		}
	}
}
