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

	"github.com/rocketcycle/rocketcycle/internal/base/heap"
	"github.com/rocketcycle/rocketcycle/internal/budget"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

const (
	callerPolicy = `"caller"` // policy name in the RateLimit headers
	// anyCaller names the limit for callers that have no more specific one.
	anyCaller = "*"
	// Once maxCallers callers are being tracked, all further callers of a kind are counted as one.
	fewCallers, maxCallers = 1000, 100_000
	// sweepInterval is the minimum time between searches for idle callers while maxCallers are being tracked.
	sweepInterval = time.Second
	// rankInterval is how long a ranking of more than fewCallers callers is reused.
	rankInterval = 5 * time.Second
	// shortagePermits is the number of permits that an end user gets in each pool while memory is short.
	shortagePermits = 16

	// kindUser and kindTenant are the kinds of callers that are not kinds of principals.
	kindUser, kindTenant = budget.User, "tenant"
)

// defaultUserLimit returns the limit of an end user for whom no limit is configured. Anyone may be able to sign
// up, so end users are never unlimited by default.
func defaultUserLimit() *platformv1.CallerLimit {
	return &platformv1.CallerLimit{
		Caller: new(kindUser + ":" + anyCaller), Rate: new(int32(100)), Burst: new(int32(500)), Share: new(int32(1)),
		Concurrent: new(int32(200)),
	}
}

// defaultVisitorLimit is like defaultUserLimit. Visitors have the smallest possible share, so that a busy edge keeps
// its room for those who have signed in.
func defaultVisitorLimit() *platformv1.CallerLimit {
	l := defaultUserLimit()
	l.Caller = new(budget.Anonymous + ":" + anyCaller)
	l.Share = new(int32(0))
	return l
}

// account identifies the caller to which a request is charged.
type account struct {
	name   string // KIND:NAME
	tenant string // tenant of an end user, which is charged too; empty for other callers
}

// callers tracks the usage of each caller and enforces per-caller limits.
type callers struct {
	now     func() time.Time
	budgets *budget.Ledger
	// frames paces WebSockets. It is separate, so that a caller in debt is told so without delay.
	frames *budget.Ledger
	// rationAbove is the live memory above which end users get only shortagePermits. The pools have fixed sizes, and
	// together can hold more. The garbage collector would then take the CPU that is needed to reject further input.
	rationAbove int
	memory      heap.Gauge

	// ranking holds the last result of busiest. Its lock is taken before mu.
	ranking struct {
		sync.Mutex
		list    []CallerUse
		at      time.Time
		scanned int // including the idle callers
	}

	mu       sync.Mutex
	limits   map[string]*platformv1.CallerLimit
	known    map[account]*caller
	sweepAt  int               // number of entries in the known map at which idle callers are evicted
	sweptAt  time.Time         // time of the last eviction
	rejected map[string]uint64 // rejected requests, by limit name
}

type caller struct {
	limit   *platformv1.CallerLimit // nil if no limit applies
	bucket  *rate.Limiter           // nil if the rate is unlimited
	permits map[*pool]int
	// tenant is the tenant of an end user, or nil. It has all the permits of its users, so it is not evicted while
	// they have any.
	tenant *caller
	// requests and rejected count the admitted and rejected requests over about the last minute.
	requests, rejected decayingCounter
}

// pool is a fixed number of permits that all callers share. A permit permits one request in flight, one WebSocket
// or one subscription (a long-lived server stream), depending on the pool. callers.mu guards the counters.
type pool struct {
	what  string
	max   int
	full  *status.Status // returned when every permit is taken
	taken int
	// shed counts the requests that were rejected because every permit was taken.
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
	c := &callers{
		now: now, budgets: budget.NewLedger(), frames: budget.NewLedger(),
		rationAbove: int(min(heap.Capacity(), 1<<40) / 3 * 2), //nolint:gosec // it is below 1<<40
		known:       map[account]*caller{}, sweepAt: fewCallers, rejected: map[string]uint64{},
	}
	c.limit(limits)
	return c
}

// limit replaces the per-caller limits with the given list, and applies them to the callers that are already
// being tracked. It does not reset the callers' usage.
func (c *callers) limit(list []*platformv1.CallerLimit) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.budgets.SetLimits(list)
	c.frames.SetLimits(list)
	c.limits = map[string]*platformv1.CallerLimit{}
	for _, l := range append([]*platformv1.CallerLimit{defaultUserLimit(), defaultVisitorLimit()}, list...) {
		c.limits[l.GetCaller()] = l
	}
	for who, own := range c.known {
		own.setLimit(c.limitOf(who.name), c.now())
	}
}

// limitOf returns the most specific limit for a caller, or nil. The "*" limit does not apply to the
// platform's own schedules and sources, or to end users, for whom there is always a more specific limit.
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
func (c *callers) of(who account, now time.Time) *caller {
	own := c.known[who]
	if own == nil {
		c.sweep(now)
		own = c.track(who, now)
	}
	// The tenant's state may have been evicted since the user's last request. While the user has permits, it must
	// not be replaced, because leave returns them to it.
	if who.tenant != "" && len(own.permits) == 0 && c.known[who] == own {
		own.tenant = c.track(account{name: kindTenant + ":" + who.tenant}, now)
	}
	return own
}

// track is like of, but never evicts a caller.
func (c *callers) track(who account, now time.Time) *caller {
	if c.known[who] == nil && len(c.known) >= maxCallers {
		kind, _, _ := strings.Cut(who.name, ":")
		who = account{name: kind + ":" + anyCaller}
	}
	own := c.known[who]
	if own == nil {
		own = &caller{permits: map[*pool]int{}}
		own.setLimit(c.limitOf(who.name), now)
		c.known[who] = own
	}
	return own
}

// sweep evicts the callers that have no permits and a full bucket, if the table has doubled or is full. Forgetting
// such a caller does not change what it may do.
func (c *callers) sweep(now time.Time) {
	if len(c.known) < c.sweepAt || len(c.known) >= maxCallers && now.Sub(c.sweptAt).Abs() < sweepInterval {
		return
	}
	maps.DeleteFunc(c.known, func(_ account, o *caller) bool {
		return len(o.permits) == 0 && (o.bucket == nil || o.bucket.TokensAt(now) >= float64(o.bucket.Burst()))
	})
	c.sweepAt, c.sweptAt = min(max(fewCallers, 2*len(c.known)), maxCallers), now
}

// enter takes a permit in p for a caller. It returns an error status if the pool is full or
// the caller is over its limit.
func (c *callers) enter(p *pool, who account) (*caller, *status.Status) {
	account := c.budgetOf(who)
	rationed := account != (budget.Account{}) && c.memory.Live() > c.rationAbove
	own, why := c.tryEnter(p, who, account.ThrottleTime(), rationed)
	return own, why.status(p)
}

// tryEnter is the part of enter that needs the lock. It builds no message: a goroutine that allocates may have to wait
// for the garbage collector, and a flood would meanwhile pile up behind the lock, with all of its input.
func (c *callers) tryEnter(p *pool, who account, debt time.Duration, rationed bool) (*caller, refusal) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.now()
	own := c.of(who, now)
	if p.taken >= p.max {
		p.shed++
		return own, refusal{kind: poolFull}
	}
	limited, why := own, own.refusal(p, now)
	switch {
	case debt > 0:
		why = refusal{kind: overBudget, wait: debt}
	case rationed && own.permits[p] >= shortagePermits:
		why = refusal{kind: overMemory, permits: own.permits[p]}
	}
	if why.kind == "" && own.tenant != nil {
		limited, why = own.tenant, own.tenant.refusal(p, now)
	}
	if why.kind != "" {
		c.countRejection(limited, now)
		return own, why
	}
	own.spend(now)
	own.take(p)
	return own, refusal{}
}

// countRejection counts a request that the limit of o has rejected. c.mu must be held.
func (c *callers) countRejection(o *caller, now time.Time) {
	o.rejected.add(1, now)
	c.rejected[o.limit.GetCaller()]++
}

// countOverdraft counts a request that was admitted, and has then found its caller in debt.
func (c *callers) countOverdraft(who account) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.now()
	c.countRejection(c.of(who, now), now)
}

// userStreams limits the shared gRPC streams of an end user, each of which can keep a goroutine busy with rejections.
// They cannot be paced like WebSockets, because a backend's stream carries the calls of many users.
const userStreams = 8

// hold is like enter, but does not count against the caller's rate. It is for the stream that the Go client opens
// without the application's asking.
func (c *callers) hold(p *pool, who account) (*caller, *status.Status) {
	c.mu.Lock()
	defer c.mu.Unlock()
	own := c.of(who, c.now())
	tooMany := strings.HasPrefix(who.name, kindUser+":") && own.permits[p] >= userStreams
	if tooMany || p.taken >= p.max || own.full(p) || own.tenant != nil && own.tenant.full(p) {
		return nil, p.full
	}
	own.take(p)
	return own, nil
}

func (c *callers) leave(p *pool, own *caller) {
	c.mu.Lock()
	defer c.mu.Unlock()
	p.taken--
	for o := own; o != nil; o = o.tenant {
		o.permits[p]--
		if o.permits[p] == 0 {
			delete(o.permits, p)
		}
	}
}

func (o *caller) take(p *pool) {
	p.taken++
	for ; o != nil; o = o.tenant {
		o.permits[p]++
	}
}

// spend counts a request against the rate of the caller and of its tenant.
func (o *caller) spend(now time.Time) {
	for ; o != nil; o = o.tenant {
		o.requests.add(1, now)
		if o.bucket != nil {
			o.bucket.ReserveN(now, 1)
		}
	}
}

// full reports whether the caller's limit denies it another permit in p.
func (o *caller) full(p *pool) bool { return o.atMaximum(p) || o.aboveShare(p) }

// atMaximum reports whether the caller holds as many permits in p as its limit allows, however empty p is.
func (o *caller) atMaximum(p *pool) bool {
	return o.limit.GetConcurrent() > 0 && o.permits[p] >= int(o.limit.GetConcurrent())
}

// aboveShare reports whether the caller must be denied another permit in p for fairness: p would be more
// than three quarters full, and the caller already holds its share, the percentage of p's permits that its
// limit allows.
func (o *caller) aboveShare(p *pool) bool {
	return o.limit != nil && 4*(p.taken+1) > 3*p.max && o.permits[p] >= max(1, p.max*int(o.limit.GetShare())/100)
}

// refusal is the reason why a caller gets no permit. The zero value means that it gets one.
type refusal struct {
	kind    string
	limit   *platformv1.CallerLimit
	permits int
	wait    time.Duration
}

// These are the kinds of refusals. Clients see all but the first two.
const (
	poolFull    = "full"
	overMemory  = "memory"
	overBudget  = "budget"
	overMaximum = "concurrent"
	overShare   = "share"
	overRate    = "rate"
)

// refusal checks whether the caller has too many permits in p or is over its rate.
func (o *caller) refusal(p *pool, now time.Time) refusal {
	switch wait := o.wait(now); {
	case o.atMaximum(p):
		return refusal{overMaximum, o.limit, o.permits[p], retryDelay}
	case o.aboveShare(p):
		return refusal{overShare, o.limit, o.permits[p], retryDelay}
	case wait > 0:
		return refusal{overRate, o.limit, o.permits[p], wait}
	}
	return refusal{}
}

// status describes the refusal. It returns nil for the zero value.
func (r refusal) status(p *pool) *status.Status {
	var cause string
	switch r.kind {
	case "":
		return nil
	case poolFull:
		return p.full
	case overBudget:
		return StatusOf(budget.Exhausted(r.wait))
	case overMemory:
		return retriable(newStatus(codes.ResourceExhausted, errreason.Overloaded, nil,
			"the edge is short of memory, and the caller already has %d %s; nothing was done, try again later", r.permits, p.what))
	case overMaximum:
		cause = fmt.Sprintf("the caller has %d %s, its maximum", r.permits, p.what)
	case overShare:
		cause = fmt.Sprintf("the edge is nearly full and the caller has reached its share, with %d of %d %s", r.permits, p.max, p.what)
	case overRate:
		cause = fmt.Sprintf("the caller sends more than %d requests per second", r.limit.GetRate())
	}
	entry := r.limit.GetCaller()
	return retriableIn(r.wait, newStatus(codes.ResourceExhausted, errreason.CallerLimit, map[string]string{"limit": entry, "kind": r.kind},
		"%s; nothing was done, try again later. The limit is set by entry %q of edge.callers in the platform file", cause, entry))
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

// CallerUse describes one caller's recent use of a server.
type CallerUse struct {
	// Caller is the end user, tenant, principal or address, in the format of CallerLimit.caller.
	Caller string
	// Limit names the entry of Config.Callers that applies, or is empty if none does.
	Limit string
	// InFlight is the number of the caller's requests in progress.
	InFlight int
	// Requests is the number of requests admitted in about the last minute.
	Requests int
	// Rejected is the number of requests that the caller's limit rejected in about the last minute.
	Rejected int
	// BudgetUsed is the percentage of the caller's budget that is spent.
	BudgetUsed int
}

// Callers returns up to n of the recently most active callers: first those who are being limited, then the busiest.
func (s *Gateway) Callers(n int) []CallerUse {
	return s.calls.limit.callers.busiest(s.calls.limit.pool, n)
}

func (c *callers) busiest(requests *pool, n int) []CallerUse {
	r := &c.ranking
	r.Lock()
	defer r.Unlock()
	// No request is admitted while the callers are copied, and every open tab of the portal polls this list.
	if now := c.now(); r.scanned <= fewCallers || now.Sub(r.at).Abs() >= rankInterval {
		r.list, r.scanned = c.active(requests, now)
		r.at = now
		slices.SortFunc(r.list, func(a, b CallerUse) int {
			return cmp.Or(b.Rejected-a.Rejected, b.Requests+b.InFlight-a.Requests-a.InFlight, strings.Compare(a.Caller, b.Caller))
		})
	}
	return slices.Clone(r.list[:min(n, len(r.list))])
}

// active returns the callers that have recently been active, in no particular order, and the number of all known ones.
func (c *callers) active(requests *pool, now time.Time) ([]CallerUse, int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	out := make([]CallerUse, 0, len(c.known))
	for who, own := range c.known {
		u := CallerUse{
			Caller: who.name, Limit: own.limit.GetCaller(), InFlight: own.permits[requests],
			Requests: int(math.Round(own.requests.count(now))), Rejected: int(math.Round(own.rejected.count(now))),
			BudgetUsed: c.budgetOf(who).Used(),
		}
		if u.InFlight+u.Requests+u.Rejected+u.BudgetUsed > 0 {
			out = append(out, u)
		}
	}
	return out, len(c.known)
}

// LimitCallers replaces the per-caller limits, initially Config.Callers, while the gateway is running.
func (s *Gateway) LimitCallers(limits []*platformv1.CallerLimit) { s.calls.limit.callers.limit(limits) }

// accountOf returns the account that a request is charged to. An end user has an account of its own, so that it
// cannot use up the limits of its tenant alone. For other callers, the account is the tenant, else the principal,
// else the address. IPv6 addresses are grouped by /64, because a customer typically has a whole one.
func accountOf(ctx context.Context, from string) account {
	p, _ := auth.PrincipalFrom(ctx)
	return accountFor(p, from)
}

// accountFor is like accountOf for a principal, which may be the zero value.
func accountFor(p auth.Principal, from string) account {
	prefix := "address:"
	switch {
	case p.Kind == auth.KindAnonymous:
		prefix = budget.Anonymous + ":"
	case p.Name == "":
	case p.EndUser():
		return account{name: kindUser + ":" + p.Name, tenant: p.Tenant}
	case p.Tenant != "":
		return account{name: kindTenant + ":" + p.Tenant}
	default:
		return account{name: p.ID()}
	}
	at, _ := netip.ParseAddrPort(from)
	addr := at.Addr().Unmap().WithZone("")
	if addr.Is6() && !addr.IsLoopback() {
		network, _ := addr.Prefix(64)
		return account{name: prefix + network.String()}
	}
	return account{name: prefix + addr.String()}
}
