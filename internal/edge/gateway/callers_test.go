package gateway

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// shop is a pool of request permits with a manual clock.
type shop struct {
	*callers
	t        *testing.T
	at       time.Time
	requests *pool
}

func newShop(t *testing.T, permits int, limits ...*platformv1.CallerLimit) *shop {
	s := &shop{t: t, at: time.Unix(1e9, 0)}
	s.callers = newCallers(func() time.Time { return s.at }, limits)
	s.requests = newLimiter(s.callers, permits).pool
	return s
}

// fill takes permits for the named caller, up to the given maximum, and returns the first rejection,
// if any. An end user of a tenant is named user:NAME@TENANT.
func (s *shop) fill(name string, most int) (taken []*caller, st *status.Status) {
	name, tenant, _ := strings.Cut(name, "@")
	for range most {
		own, st := s.enter(s.requests, account{name, tenant})
		if st != nil {
			return taken, st
		}
		taken = append(taken, own)
	}
	return taken, nil
}

func (s *shop) want(name string, most, permits int, reason string) []*caller {
	s.t.Helper()
	taken, st := s.fill(name, most)
	if len(taken) != permits || reason != "" && reasonOf(st) != reason || reason == "" && st != nil {
		s.t.Errorf("%s got %d permits, then %v; want %d, then %q", name, len(taken), st, permits, reason)
	}
	return taken
}

func (s *shop) empty(taken []*caller) {
	for _, own := range taken {
		s.leave(s.requests, own)
	}
}

func TestEndUsersAreRationedWhileMemoryIsShort(t *testing.T) {
	s := newShop(t, 1000)
	s.want("user:mallory", 100, 100, "")
	s.rationAbove = 0
	s.want("user:mallory", 1, 0, errreason.Overloaded)
	s.want("user:ann", 100, 16, errreason.Overloaded)
	s.want("anonymous:192.0.2.1", 100, 16, errreason.Overloaded)
	s.want("key:ops", 100, 100, "")
	s.rationAbove = 1 << 40
	s.want("user:ann", 100, 100, "")
}

func TestShares(t *testing.T) {
	s := newShop(t, 100, &platformv1.CallerLimit{Caller: new("*"), Share: new(int32(10))},
		&platformv1.CallerLimit{Caller: new("tenant:*"), Share: new(int32(20))}, &platformv1.CallerLimit{Caller: new("key:ops")})
	// A single caller can exceed its share until the pool is nearly full.
	greedy := s.want("key:a", 200, 75, errreason.CallerLimit)
	s.want("key:a", 1, 0, errreason.CallerLimit)
	// Other callers get their shares of the rest, according to their most specific limit.
	b := s.want("key:b", 200, 10, errreason.CallerLimit)
	s.want("tenant:c", 10, 10, "")
	s.want("key:ops", 200, 5, errreason.Overloaded)
	if s.requests.shed != 1 || s.rejected["*"] != 3 || s.rejected["key:ops"] != 0 {
		t.Errorf("%d shed, %v rejected", s.requests.shed, s.rejected)
	}
	s.empty(b)
	s.want("key:a", 1, 0, errreason.CallerLimit)
	s.empty(greedy)
	s.want("key:a", 200, 60, errreason.CallerLimit)
}

func TestRates(t *testing.T) {
	s := newShop(t, 1000, &platformv1.CallerLimit{Caller: new("*"), Rate: new(int32(2)), Burst: new(int32(5))})
	mine := s.want("key:a", 10, 5, errreason.CallerLimit)
	s.want("key:b", 5, 5, "")
	_, st := s.fill("key:a", 1)
	if text := st.Message(); st.Code() != codes.ResourceExhausted || !strings.Contains(text, "2 requests per second") ||
		!strings.Contains(text, `"*" of edge.callers`) || retryAfter(st) != 1 {
		t.Errorf("%v", st)
	}
	h := http.Header{}
	s.describe(h, mine[0])
	if h.Get(rateLimitHeader) != `, "caller";r=0;t=1` || h.Get(ratePolicyHeader) != `, "caller";q=2;w=1` {
		t.Errorf("%v", h)
	}
	s.at = s.at.Add(500 * time.Millisecond)
	s.want("key:a", 10, 1, errreason.CallerLimit)
	// New limits apply immediately, and usage is not reset.
	s.limit([]*platformv1.CallerLimit{{Caller: new("key:a"), Rate: new(int32(10))}})
	s.want("key:a", 1, 0, errreason.CallerLimit)
	s.want("key:b", 100, 100, "")
	s.at = s.at.Add(time.Minute)
	s.want("key:a", 100, 10, errreason.CallerLimit)
	s.want("source:orders", 100, 100, "")
	s.limit([]*platformv1.CallerLimit{{Caller: new("*"), Rate: new(int32(1))}, {Caller: new("source:slow"), Rate: new(int32(2))}})
	s.want("source:orders", 100, 100, "") // the "*" limit does not apply to the platform's own requests
	s.want("source:slow", 100, 2, errreason.CallerLimit)
	s.limit(nil)
	s.want("key:a", 100, 100, "")
}

// Memory stays bounded when requests come from ever more addresses.
func TestCallerTableIsBounded(t *testing.T) {
	s := newShop(t, 10, &platformv1.CallerLimit{Caller: new("*"), Rate: new(int32(1))},
		&platformv1.CallerLimit{Caller: new("user:*"), Rate: new(int32(2))})
	for i := range 3 * fewCallers {
		s.empty(s.want(fmt.Sprint("address:", i), 1, 1, ""))
		s.at = s.at.Add(10 * time.Millisecond)
	}
	if n := len(s.known); n > fewCallers {
		t.Errorf("%d callers are known", n)
	}
	for i := range maxCallers + 10 {
		s.of(account{name: fmt.Sprint("user:", i)}, s.at).spend(s.at)
	}
	if n := len(s.known); n > maxCallers+1 {
		t.Errorf("%d callers are known", n)
	}
	// Further users share one bucket, which the last users have emptied, until some callers are idle.
	s.want("user:new@acme", 1, 0, errreason.CallerLimit)
	s.at = s.at.Add(time.Hour)
	s.want("user:new@acme", 3, 1, errreason.CallerLimit)
	s.want("user:next", 3, 2, errreason.CallerLimit)
	if n := len(s.known); n != 3 {
		t.Errorf("%d callers are known after all others became idle", n)
	}
}

func TestEndUsersAreLimitedByDefault(t *testing.T) {
	s := newShop(t, 4096, &platformv1.CallerLimit{Caller: new("*")}, &platformv1.CallerLimit{Caller: new("user:robot")})
	s.empty(s.want("user:alice", 1000, 200, errreason.CallerLimit))
	s.empty(s.want("user:alice", 200, 200, ""))
	s.empty(s.want("user:alice", 200, 100, errreason.CallerLimit)) // the burst is spent
	s.empty(s.want("user:robot", 1000, 1000, ""))
	s.empty(s.want("jwt:alice", 1000, 1000, ""))
}

func TestEndUsersAreChargedToTheirTenant(t *testing.T) {
	s := newShop(t, 1000, &platformv1.CallerLimit{Caller: new("user:*"), Concurrent: new(int32(3))},
		&platformv1.CallerLimit{Caller: new("tenant:*"), Concurrent: new(int32(5))})
	alice := s.want("user:alice@acme", 10, 3, errreason.CallerLimit)
	bob := s.want("user:bob@acme", 10, 2, errreason.CallerLimit)
	other := s.want("user:alice@other", 10, 3, errreason.CallerLimit)
	if _, st := s.hold(s.requests, account{name: "user:bob", tenant: "acme"}); st == nil || s.rejected["user:*"] != 2 ||
		s.rejected["tenant:*"] != 1 {
		t.Errorf("a stream got a permit, or the rejections are wrong: %v", s.rejected)
	}
	s.empty(slices.Concat(alice, bob, other))
	// A user that outlives the state of its tenant joins the new state.
	delete(s.known, account{name: "tenant:acme"})
	s.want("tenant:acme", 4, 4, "")
	s.want("user:alice@acme", 10, 1, errreason.CallerLimit)
}

func TestAccounts(t *testing.T) {
	for _, c := range []struct {
		who        auth.Principal
		from, want string
	}{
		{auth.Principal{Kind: auth.KindJWT, Name: "anna", Tenant: "acme", Role: auth.Viewer}, "10.0.0.1:5", "tenant:acme"},
		{auth.Principal{Kind: auth.KindJWT, Name: "anna", Tenant: "acme"}, "10.0.0.1:5", "user:anna@acme"},
		{auth.Principal{Kind: auth.KindKey, Name: "ci", Role: auth.Viewer}, "10.0.0.1:5", "key:ci"},
		{auth.Principal{}, "10.0.0.1:5", "address:10.0.0.1"},
		{auth.Principal{}, "[::ffff:10.0.0.1]:5", "address:10.0.0.1"},
		{auth.Principal{}, "[2001:db8:0:1:2:3:4:5]:5", "address:2001:db8:0:1::/64"},
		{auth.Principal{}, "[::1]:5", "address:::1"},
	} {
		if got := accountOf(auth.WithPrincipal(t.Context(), c.who), c.from); strings.TrimSuffix(got.name+"@"+got.tenant, "@") != c.want {
			t.Errorf("%v from %s is %s, want %s", c.who, c.from, got, c.want)
		}
	}
}

// Ranking the callers holds up all requests, so polling must not repeat it if they are many.
func TestRankingOfManyCallersIsReused(t *testing.T) {
	s := newShop(t, 10*fewCallers)
	wantFirst := func(name string) {
		t.Helper()
		if got := s.busiest(s.requests, 1); len(got) != 1 || got[0].Caller != name {
			t.Errorf("the busiest caller is %v, want %s", got, name)
		}
	}
	s.want("key:a", 2, 2, "")
	wantFirst("key:a")
	for i := range fewCallers {
		s.want(fmt.Sprint("key:", i), 1, 1, "")
	}
	s.want("key:b", 3, 3, "")
	wantFirst("key:b")
	s.want("key:c", 4, 4, "")
	wantFirst("key:b")
	s.at = s.at.Add(rankInterval)
	wantFirst("key:c")
}
