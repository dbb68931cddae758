package edge

import (
	"context"
	"net/http"
	"strconv"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
)

// Headers that tell clients of the limit before they meet it, of the IETF draft
// "RateLimit header fields for HTTP" (draft-ietf-httpapi-ratelimit-headers-10).
const (
	rateLimitHeader  = "Ratelimit"
	ratePolicyHeader = "Ratelimit-Policy"
	inFlightPolicy   = `"in-flight"`
)

// limiter counts requests. One that a client sends needs a slot from its arrival to its
// answer; methods that run are counted by themselves, since they may outlast it.
type limiter struct {
	callers *callers
	pool    *pool

	mu      sync.Mutex
	running int
	idle    chan struct{} // closed when running falls to 0; nil if nobody waits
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
	if l.running--; l.running == 0 && l.idle != nil {
		close(l.idle)
		l.idle = nil
	}
}

// intercept counts a method that runs.
func (l *limiter) intercept(srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	l.begin()
	defer l.end()
	return next(srv, stream)
}

// interceptClient is intercept for a request that has no slot yet.
func (l *limiter) interceptClient(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	own, st := l.callers.enter(l.pool, accountOf(stream.Context(), connectionOf(stream.Context())))
	if st != nil {
		return st.Err()
	}
	defer l.callers.leave(l.pool, own)
	return l.intercept(srv, stream, info, next)
}

// count returns how many requests are on their way: with the services, or
// still being received or answered.
func (l *limiter) count() int {
	l.callers.mu.Lock()
	taken := l.pool.taken
	l.callers.mu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	return max(l.running, taken)
}

// wait returns when nothing runs any more, or with what still runs when ctx
// ends. One caller at a time.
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

// describe tells a client how many requests may be in flight, of all clients, how many more
// could be begun, and the like of its own rate. st is what it is refused with, if it is.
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
