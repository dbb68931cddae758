package gateway

import (
	"context"
	"net/http"
	"strconv"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
)

// These headers advertise limits before a client reaches them. They follow the IETF draft
// "RateLimit header fields for HTTP" (draft-ietf-httpapi-ratelimit-headers-10).
const (
	rateLimitHeader  = "Ratelimit"
	ratePolicyHeader = "Ratelimit-Policy"
	inFlightPolicy   = `"in-flight"`
)

// limiter limits the requests in flight. A request holds a permit from its arrival until its
// response. The limiter counts running methods separately, because a method can keep running after
// its request has ended.
type limiter struct {
	callers *callers
	pool    *pool

	mu      sync.Mutex
	running int
	idle    chan struct{} // closed when running drops to 0; nil if there is no waiter
}

func newLimiter(c *callers, most int) *limiter {
	return &limiter{callers: c, pool: &pool{
		what: "requests in progress", max: most, full: retriable(newStatus(codes.ResourceExhausted, errreason.Overloaded, nil,
			"%d requests are in flight at this edge, its limit; nothing was done, try again later", most)),
	}}
}

func (l *limiter) begin() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.running++
}

func (l *limiter) end() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.running--
	if l.running == 0 && l.idle != nil {
		close(l.idle)
		l.idle = nil
	}
}

// count returns the number of requests in flight, including those still being read or written.
func (l *limiter) count() int {
	l.callers.mu.Lock()
	taken := l.pool.taken
	l.callers.mu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	return max(l.running, taken)
}

// wait blocks until no method is running or ctx ends, and returns the number still running. It must
// not be called concurrently.
func (l *limiter) wait(ctx context.Context) int {
	l.mu.Lock()
	if l.running == 0 {
		l.mu.Unlock()
		return 0
	}
	if l.idle == nil {
		l.idle = make(chan struct{})
	}
	idle := l.idle
	l.mu.Unlock()
	select {
	case <-idle:
		return 0
	case <-ctx.Done():
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.running
	}
}

// describe sets the RateLimit headers: the server's limit on requests in flight, the free permits,
// and the caller's own rate limit. st is the status that rejected the request, or nil.
func (l *limiter) describe(h http.Header, own *caller, st *status.Status) {
	l.callers.mu.Lock()
	left := ";r=" + strconv.Itoa(l.pool.max-l.pool.taken)
	l.callers.mu.Unlock()
	if st == l.pool.full {
		left = ";r=0;t=" + strconv.Itoa(int(retryDelay.Seconds()))
	}
	h.Set(ratePolicyHeader, inFlightPolicy+";q="+strconv.Itoa(l.pool.max)+`;qu="concurrent-requests"`)
	h.Set(rateLimitHeader, inFlightPolicy+left)
	l.callers.describe(h, own)
}
