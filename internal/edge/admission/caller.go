package admission

import (
	"math"
	"net/netip"
	"time"

	"golang.org/x/time/rate"

	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// These kinds of callers are not kinds of principals.
const kindUser, kindTenant, kindAddress = budget.User, "tenant", "address"

// Caller identifies the one to whom work is charged.
type Caller struct {
	// Kind and Name are the parts of CallerLimit.caller.
	Kind, Name string
	// tenant is the tenant of an end user, which is charged too. It is empty for other callers.
	tenant string
}

// CallerOf returns the caller of a request from an address and port. p is the zero value if the edge does not
// authenticate. An end user is a caller of its own, so that it cannot use up the limits of its tenant alone.
func CallerOf(p auth.Principal, from string) Caller {
	switch {
	case p.Kind == auth.KindAnonymous:
		return Caller{Kind: auth.KindAnonymous, Name: network(from)}
	case p.Name == "":
		return Caller{Kind: kindAddress, Name: network(from)}
	case p.EndUser():
		return Caller{Kind: kindUser, Name: p.Name, tenant: p.Tenant}
	case p.Tenant != "":
		return Caller{Kind: kindTenant, Name: p.Tenant}
	default:
		return Caller{Kind: p.Kind, Name: p.Name}
	}
}

// network returns the address in from. IPv6 addresses are grouped by /64, because a customer typically has a whole one.
func network(from string) string {
	at, _ := netip.ParseAddrPort(from)
	addr := at.Addr().Unmap().WithZone("")
	if addr.Is6() && !addr.IsLoopback() {
		prefix, _ := addr.Prefix(64)
		return prefix.String()
	}
	return addr.String()
}

// String returns the caller in the format of CallerLimit.caller.
func (c Caller) String() string { return c.Kind + ":" + c.Name }

// isEndUser reports whether anyone could become c, by signing up or by sending no credentials.
func (c Caller) isEndUser() bool { return c.Kind == kindUser || c.Kind == auth.KindAnonymous }

// defaultShare returns the share of a caller whose limit sets none. That of an end user does not go away with an entry
// that only changes its rate. Anonymous users get less, so that a busy edge keeps its room for those who have signed in.
func (c Caller) defaultShare() int {
	switch c.Kind {
	case kindUser:
		return 5
	case auth.KindAnonymous:
		return 2
	default:
		return 100
	}
}

// entry is a caller's row in a Table, whose lock guards it.
type entry struct {
	who      Caller
	limit    *platformv1.CallerLimit // nil if no limit applies
	share    int                     // in percent
	bucket   *rate.Limiter           // nil if the rate is unlimited
	reserved Cost
	// reservations counts those that refer to the entry. While there are any, it must stay in the table.
	reservations int
	// tenant is the entry of an end user's tenant, or nil. It includes the reservations of its users.
	tenant *entry
	// admitted and refused count the requests of about the last minute.
	admitted, refused decayingCounter
}

func (e *entry) setLimit(l *platformv1.CallerLimit, now time.Time) {
	e.limit = l
	e.share = int(l.GetShare())
	if e.share == 0 {
		e.share = e.who.defaultShare()
	}
	if l.GetRate() == 0 {
		e.bucket = nil
		return
	}
	burst := int(l.GetRate())
	if l.Burst != nil {
		burst = int(l.GetBurst())
	}
	if e.bucket == nil {
		e.bucket = rate.NewLimiter(rate.Limit(l.GetRate()), burst)
		return
	}
	e.bucket.SetLimitAt(now, rate.Limit(l.GetRate())) // a new bucket would be full, so each update would grant another burst
	e.bucket.SetBurstAt(now, burst)
}

// wait returns the time until the caller's rate allows another request, or at most 0 if it does now.
func (e *entry) wait(now time.Time) time.Duration {
	if e.bucket == nil {
		return 0
	}
	missing := 1 - e.bucket.TokensAt(now)
	return time.Duration(math.Ceil(missing/float64(e.bucket.Limit())*1000)) * time.Millisecond
}

// countRequest counts a request against the rate of the caller and of its tenant.
func (e *entry) countRequest(now time.Time) {
	for ; e != nil; e = e.tenant {
		e.admitted.add(now)
		if e.bucket != nil {
			e.bucket.ReserveN(now, 1)
		}
	}
}

// isIdle reports whether the table can forget the caller without changing what it may do.
func (e *entry) isIdle(now time.Time) bool {
	return e.reservations == 0 && (e.bucket == nil || e.bucket.TokensAt(now) >= float64(e.bucket.Burst()))
}

// userStreams limits the call streams of an end user, each of which can keep a goroutine busy with rejections. They
// cannot be paced like WebSockets, because a backend's stream carries the calls of many users.
const userStreams = 8

// decayingCounter is a counter that decays exponentially with a time constant of one minute.
type decayingCounter struct {
	n  float64
	at time.Time
}

func (c *decayingCounter) count(now time.Time) float64 {
	if now.Equal(c.at) { // as for the calls of a frame
		return c.n
	}
	return c.n * math.Exp(min(0, -now.Sub(c.at).Minutes()))
}

func (c *decayingCounter) add(now time.Time) {
	c.n = c.count(now) + 1
	c.at = now
}
