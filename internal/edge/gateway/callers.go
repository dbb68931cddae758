package gateway

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

const (
	callerPolicy = `"caller"` // policy name in the RateLimit headers
	// anyCaller names the limit for callers that have no more specific one.
	anyCaller = "*"
	// otherCallers is the name under which all new callers are counted together once maxCallers
	// callers are being tracked.
	otherCallers           = "others"
	fewCallers, maxCallers = 1000, 100_000
)

// callers tracks the usage of each caller and enforces per-caller limits.
type callers struct {
	now func() time.Time

	mu       sync.Mutex
	limits   map[string]*platformv1.CallerLimit
	known    map[string]*caller
	sweepAt  int               // number of entries in the known map at which idle callers are evicted
	rejected map[string]uint64 // rejected requests, by limit name
}

type caller struct {
	limit  *platformv1.CallerLimit // nil if no limit applies
	bucket *rate.Limiter           // nil if the rate is unlimited
	slots  map[*pool]int
	// requests and rejected count the admitted and rejected requests over about the last minute.
	requests, rejected decayingCounter
}

// pool is a fixed number of slots that all callers share. A slot permits one request in flight, one WebSocket
// or one watch (a long-lived server stream), depending on the pool. callers.mu guards the counters.
type pool struct {
	what  string
	max   int
	full  *status.Status // returned when every slot is taken
	taken int
	// shed counts the requests that were rejected because every slot was taken.
	shed uint64
}

// decayingCounter is a counter that decays exponentially with a time constant of one minute.
type decayingCounter struct {
	n  float64
	at time.Time
}

func (r *decayingCounter) count(now time.Time) float64 {
	return r.n * math.Exp(min(0, -now.Sub(r.at).Minutes()))
}
func (r *decayingCounter) add(n int, now time.Time) { r.n, r.at = r.count(now)+float64(n), now }

func newCallers(now func() time.Time, limits []*platformv1.CallerLimit) *callers {
	c := &callers{now: now, known: map[string]*caller{}, sweepAt: fewCallers, rejected: map[string]uint64{}}
	c.limit(limits)
	return c
}

// limit replaces the per-caller limits with the given list, and applies them to the callers that are already
// being tracked. It does not reset the callers' usage.
func (c *callers) limit(list []*platformv1.CallerLimit) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.limits = map[string]*platformv1.CallerLimit{}
	for _, l := range list {
		c.limits[l.GetCaller()] = l
	}
	for name, own := range c.known {
		own.setLimit(c.limitOf(name), c.now())
	}
}

// limitOf returns the most specific limit for a caller, or nil. The "*" limit does not apply to the
// platform's own schedules and sources.
func (c *callers) limitOf(name string) *platformv1.CallerLimit {
	kind, _, _ := strings.Cut(name, ":")
	l := cmp.Or(c.limits[name], c.limits[kind+":"+anyCaller])
	if l == nil && kind != auth.KindSchedule && kind != auth.KindSource {
		l = c.limits[anyCaller]
	}
	return l
}

func (o *caller) setLimit(l *platformv1.CallerLimit, now time.Time) {
	o.limit = l
	if l.GetRate() == 0 {
		o.bucket = nil
		return
	}
	burst := int(l.GetRate())
	if l.Burst != nil {
		burst = int(l.GetBurst())
	}
	if o.bucket == nil {
		o.bucket = rate.NewLimiter(rate.Limit(l.GetRate()), burst)
		return
	}
	o.bucket.SetLimitAt(now, rate.Limit(l.GetRate()))
	o.bucket.SetBurstAt(now, burst)
}

// of returns the state of a caller, creating it if necessary. c.mu must be held.
func (c *callers) of(name string, now time.Time) *caller {
	if own := c.known[name]; own != nil {
		return own
	}
	if len(c.known) >= c.sweepAt {
		maps.DeleteFunc(c.known, func(_ string, o *caller) bool {
			return len(o.slots) == 0 && (o.bucket == nil || o.bucket.TokensAt(now) >= float64(o.bucket.Burst()))
		})
		c.sweepAt = max(fewCallers, 2*len(c.known))
	}
	if len(c.known) >= maxCallers && name != otherCallers {
		return c.of(otherCallers, now)
	}
	own := &caller{slots: map[*pool]int{}}
	own.setLimit(c.limitOf(name), now)
	c.known[name] = own
	return own
}

// enter takes a slot in p for the named caller. It returns an error status if the pool is full or
// the caller is over its limit.
func (c *callers) enter(p *pool, name string) (*caller, *status.Status) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.now()
	own := c.of(name, now)
	st := own.admissionError(p, now)
	switch {
	case p.taken >= p.max:
		p.shed++
		return own, p.full
	case st != nil:
		own.rejected.add(1, now)
		c.rejected[own.limit.GetCaller()]++
		return own, st
	}
	own.spend(1, now)
	own.take(p)
	return own, nil
}

// tryExtraSlot takes an extra slot for a request that was already admitted, and reports whether one was
// available. It does not count against the caller's rate.
func (c *callers) tryExtraSlot(p *pool, own *caller) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if p.taken >= p.max || own.aboveShare(p) {
		return false
	}
	own.take(p)
	return true
}

func (c *callers) leave(p *pool, own *caller) {
	c.mu.Lock()
	defer c.mu.Unlock()
	p.taken--
	if own.slots[p]--; own.slots[p] == 0 {
		delete(own.slots, p)
	}
}

// charge counts n additional requests, such as the items of an admitted batch, against the caller's
// rate. The token bucket may go negative, which delays the caller's next request.
func (c *callers) charge(name string, n int) *caller {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.now()
	own := c.of(name, now)
	own.spend(n, now)
	return own
}

func (o *caller) take(p *pool) {
	p.taken++
	o.slots[p]++
}

func (o *caller) spend(n int, now time.Time) {
	o.requests.add(n, now)
	for o.bucket != nil && n > 0 {
		some := min(n, o.bucket.Burst())
		o.bucket.ReserveN(now, some)
		n -= some
	}
}

// aboveShare reports whether the caller must be denied another slot in p for fairness: p would be more
// than three quarters full, and the caller already holds its share, the percentage of p's slots that its
// limit allows.
func (o *caller) aboveShare(p *pool) bool {
	return o.limit != nil && 4*(p.taken+1) > 3*p.max && o.slots[p] >= max(1, p.max*int(o.limit.GetShare())/100)
}

// admissionError returns an error status if the caller is over its share of p or over its rate.
func (o *caller) admissionError(p *pool, now time.Time) *status.Status {
	reject := func(wait time.Duration, kind, format string, args ...any) *status.Status {
		entry := o.limit.GetCaller()
		return retriableIn(wait, newStatus(codes.ResourceExhausted, errreason.CallerLimit, map[string]string{"limit": entry, "kind": kind},
			"%s; nothing was done, try again later. The limit is set by entry %q of edge.callers in the platform file", fmt.Sprintf(format, args...), entry))
	}
	if o.aboveShare(p) {
		return reject(retryDelay, "share", "the edge is nearly full and the caller has reached its share, with %d of %d %s", o.slots[p], p.max, p.what)
	}
	if wait := o.wait(now); wait > 0 {
		return reject(wait, "rate", "the caller sends more than %d requests per second", o.limit.GetRate())
	}
	return nil
}

// wait returns the time until the caller's rate allows another request.
func (o *caller) wait(now time.Time) time.Duration {
	if o.bucket == nil {
		return 0
	}
	missing := 1 - o.bucket.TokensAt(now)
	return time.Duration(math.Ceil(missing/float64(o.bucket.Limit())*1000)) * time.Millisecond
}

// describe appends the caller's rate limit to the RateLimit headers.
func (c *callers) describe(h http.Header, own *caller) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if own.bucket == nil {
		return
	}
	now := c.now()
	left := callerPolicy + ";r=" + strconv.Itoa(max(0, int(own.bucket.TokensAt(now))))
	if wait := own.wait(now); wait > 0 {
		left += ";t=" + strconv.Itoa(int(math.Ceil(wait.Seconds())))
	}
	h.Set(ratePolicyHeader, h.Get(ratePolicyHeader)+", "+callerPolicy+";q="+strconv.Itoa(int(own.limit.GetRate()))+";w=1")
	h.Set(rateLimitHeader, h.Get(rateLimitHeader)+", "+left)
}

// CallerUse describes one caller's recent requests. See edge.CallerUse.
type CallerUse struct {
	Caller   string
	Limit    string
	InFlight int
	Requests int
	Rejected int
}

// Callers returns up to n of the recently most active callers, busiest first.
func (s *Gateway) Callers(n int) []CallerUse {
	c := s.calls.limit.callers
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.now()
	var out []CallerUse
	for name, own := range c.known {
		u := CallerUse{
			Caller: name, Limit: own.limit.GetCaller(), InFlight: own.slots[s.calls.limit.pool],
			Requests: int(math.Round(own.requests.count(now))), Rejected: int(math.Round(own.rejected.count(now))),
		}
		if u.InFlight+u.Requests+u.Rejected > 0 {
			out = append(out, u)
		}
	}
	slices.SortFunc(out, func(a, b CallerUse) int {
		if by := b.Requests + b.Rejected + b.InFlight - a.Requests - a.Rejected - a.InFlight; by != 0 {
			return by
		}
		return strings.Compare(a.Caller, b.Caller)
	})
	return out[:min(n, len(out))]
}

// LimitCallers replaces the per-caller limits, initially Config.Callers, while the gateway is running.
func (s *Gateway) LimitCallers(limits []*platformv1.CallerLimit) { s.calls.limit.callers.limit(limits) }

// accountOf returns the name that a request is charged to: the caller's tenant, else its principal,
// else its address. IPv6 addresses are grouped by /64, because a customer typically has a whole
// one.
func accountOf(ctx context.Context, from string) string {
	if p, ok := auth.PrincipalFrom(ctx); ok && p.Name != "" {
		if p.Tenant != "" {
			return "tenant:" + p.Tenant
		}
		return p.ID()
	}
	at, _ := netip.ParseAddrPort(from)
	addr := at.Addr().Unmap().WithZone("")
	if addr.Is6() && !addr.IsLoopback() {
		network, _ := addr.Prefix(64)
		return "address:" + network.String()
	}
	return "address:" + addr.String()
}
