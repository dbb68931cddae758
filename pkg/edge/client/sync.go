package client

import (
	"context"
	"maps"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/status"
)

// maxRefreshes limits the subscriptions that one call of Sync reopens at a time. Each counts twice toward the edge's limits.
const maxRefreshes = 16

// Sync waits until the callback of every open subscription has had a state that reflects all writes that had returned before
// the call. A subscription that they have left unchanged need not call it again. Subscriptions that are opened later reflect
// those writes from the start. If ctx has no deadline, Config.Timeout applies; the writes have taken effect either way.
//
// Sync costs about as much as reading each subscription once, and concurrent calls share that work. A callback must not call
// it, because it would wait for itself.
func (c *Client) Sync(ctx context.Context) error {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.cfg.Timeout)
		defer cancel()
	}
	c.mu.Lock()
	open := slices.Collect(maps.Keys(c.subscriptions))
	c.mu.Unlock()
	var g errgroup.Group
	g.SetLimit(maxRefreshes)
	for _, r := range open {
		g.Go(func() error { return r.await(ctx) })
	}
	if err := g.Wait(); err != nil {
		return status.Errorf(status.FromContextError(err).Code(), "a subscription has not been refreshed: %v", err)
	}
	if c.life.Err() != nil {
		return errClosed()
	}
	return nil
}

// refresher passes the requests of Sync to one subscription, which serves them by subscribing again. See
// docs/design/live-queries.md#waiting-for-ones-own-writes.
type refresher struct {
	// asked has a value while wanted is not nil.
	asked chan struct{}
	// ended is closed when the subscription has returned.
	ended chan struct{}
	// requested has the refreshes that preceded the current request. It belongs to the subscription's goroutine.
	requested []chan struct{}

	mu sync.Mutex
	// wanted is the refresh that waits for the next request, or nil. It is closed when it is done.
	wanted chan struct{}
}

// newRefresher registers a subscription for Sync, until it calls end.
func (c *Client) newRefresher() (r *refresher, end func()) {
	r = &refresher{asked: make(chan struct{}, 1), ended: make(chan struct{})}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.subscriptions[r] = struct{}{}
	return r, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.subscriptions, r)
		close(r.ended)
	}
}

// await waits until the callback has had the result of a request that was made after the call, or the subscription ends.
func (r *refresher) await(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	r.mu.Lock()
	if r.wanted == nil {
		r.wanted = make(chan struct{})
		r.asked <- struct{}{}
	}
	done := r.wanted
	r.mu.Unlock()
	select {
	case <-done:
	case <-r.ended:
	case <-ctx.Done():
		return ctx.Err()
	}
	return nil
}

// begin precedes each request, and reports whether a refresh waits for it.
func (r *refresher) begin() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.wanted != nil {
		r.requested = append(r.requested, r.wanted)
		r.wanted = nil
	}
	select {
	case <-r.asked:
	default:
	}
	return len(r.requested) > 0
}

// updated follows each update that the callback has had.
func (r *refresher) updated() {
	for _, done := range r.requested {
		close(done)
	}
	r.requested = nil
}
