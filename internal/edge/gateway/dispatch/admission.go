package dispatch

import (
	"context"
	"net/http"
	"strconv"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
)

// responseRatio and memoryRatio are the limits of a response and of all messages, as multiples of that of a request.
const responseRatio, memoryRatio = 16, 128

// memoryUnit returns the size to which responseRatio and memoryRatio apply.
func (c Config) memoryUnit() int { return max(c.MaxRequestBytes, defaults.RequestBytes) }

// Limits is the table that admits an edge's requests, with the limits that apply to calls in particular.
type Limits struct {
	*admission.Table
	maxInFlight    int
	defaultTimeout time.Duration
}

func newLimits(cfg Config, notes *staffnote.Log) *Limits {
	table := admission.NewTable(admission.Config{Limits: cfg.Callers, Now: cfg.Clock, Notes: notes, Capacity: admission.Cost{
		admission.Requests:      cfg.MaxInFlight,
		admission.Sockets:       cfg.WebSocket.MaxConnections,
		admission.Streams:       cfg.WebSocket.MaxConnections,
		admission.Subscriptions: cfg.MaxSubscriptions,
		admission.Probes:        cfg.MaxSubscriptions,
		admission.Bytes:         memoryRatio * cfg.memoryUnit(),
		admission.ListBytes:     memoryRatio * defaults.RequestBytes,
	}})
	return &Limits{Table: table, maxInFlight: cfg.MaxInFlight, defaultTimeout: cfg.DefaultTimeout}
}

// AllowedTimeout returns the timeout that applies to a request that asks for the given one. An end user gets at
// most the default timeout, because a request keeps its reservation, and its transaction may hold locks, for that long.
func (l *Limits) AllowedTimeout(ctx context.Context, timeout time.Duration) time.Duration {
	if access.CallerFrom(ctx).EndUser {
		return min(timeout, l.defaultTimeout)
	}
	return timeout
}

// inFlight returns the number of requests in flight, including those still being read or written.
func inFlight(u admission.Usage) int {
	return max(u.Reserved[admission.Requests], u.Reserved[admission.Methods])
}

// UnfinishedCalls returns the number of calls for which a stopping edge waits.
func (l *Limits) UnfinishedCalls() int {
	u := l.Usage()
	return inFlight(u) + u.Reserved[admission.Subscriptions] + u.Reserved[admission.Probes]
}

// AwaitCalls waits until no call is unfinished or ctx ends, and returns the number that still are.
func (l *Limits) AwaitCalls(ctx context.Context) int {
	pause := supervise.Backoff{Min: time.Millisecond, Max: 50 * time.Millisecond}
	for l.UnfinishedCalls() > 0 {
		if err := pause.Wait(ctx); err != nil {
			return l.UnfinishedCalls()
		}
	}
	return 0
}

// These headers advertise limits before a client reaches them. They follow the IETF draft
// "RateLimit header fields for HTTP" (draft-ietf-httpapi-ratelimit-headers-10).
const (
	RateLimitHeader  = "Ratelimit"
	RatePolicyHeader = "Ratelimit-Policy"
)

// DescribeLimits sets the RateLimit headers: the edge's limit on requests in flight, and the caller's own rate limit.
// full is true if the first has refused the request.
func (l *Limits) DescribeLimits(h http.Header, who admission.Caller, full bool) {
	q := l.Quota(who)
	policy := `"in-flight";q=` + strconv.Itoa(l.maxInFlight) + `;qu="concurrent-requests"`
	left := `"in-flight";r=` + strconv.Itoa(q.Free)
	if full {
		left = `"in-flight";r=0;t=` + strconv.FormatInt(quantity.CeilSeconds(rpcstatus.RetryDelay), 10)
	}
	if q.Rate > 0 {
		policy += `, "caller";q=` + strconv.Itoa(q.Rate) + ";w=1"
		left += `, "caller";r=` + strconv.Itoa(q.Remaining)
	}
	if q.Wait > 0 {
		left += ";t=" + strconv.FormatInt(quantity.CeilSeconds(q.Wait), 10)
	}
	SetHeaderValue(h, RatePolicyHeader, policy)
	SetHeaderValue(h, RateLimitHeader, left)
}
