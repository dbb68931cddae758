package admission

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// fixture is a table with a manual clock.
type fixture struct {
	*Table
	t  *testing.T
	at time.Time
	// cost is what fill reserves each time.
	cost Cost
}

func newFixture(t *testing.T, requests int, limits ...*platformv1.CallerLimit) *fixture {
	f := &fixture{t: t, at: time.Unix(1e9, 0), cost: Cost{Requests: 1}}
	f.Table = NewTable(Config{
		Capacity: Cost{Requests: requests, Streams: 10_000, Bytes: 128 << 20, ListBytes: 128 << 20},
		Limits:   limits, Now: func() time.Time { return f.at },
	})
	return f
}

// named returns the caller KIND:NAME. An end user of a tenant is named user:NAME@TENANT.
func named(text string) Caller {
	text, tenant, _ := strings.Cut(text, "@")
	kind, name, _ := strings.Cut(text, ":")
	return Caller{kind, name, tenant}
}

// fill makes up to n reservations for a caller, and returns the first refusal, if any.
func (f *fixture) fill(name string, n int) (made []Reservation, refused *status.Status) {
	for range n {
		r, refused := f.Reserve(named(name), f.cost)
		if refused != nil {
			return made, refused
		}
		made = append(made, r)
	}
	return made, nil
}

// want is like fill, and expects a number of reservations, followed by a refusal of the given kind or by none.
func (f *fixture) want(name string, n, admitted int, kind string) []Reservation {
	f.t.Helper()
	made, refused := f.fill(name, n)
	got := outcome.Info(refused).GetMetadata()["kind"]
	if outcome.Info(refused).GetReason() == errreason.Overloaded {
		got = edgeFull
	}
	if len(made) != admitted || got != kind {
		f.t.Errorf("%s was admitted %d times, then got %v; want %d, then %q", name, len(made), refused, admitted, kind)
	}
	return made
}

func release(all []Reservation) {
	for i := range all {
		all[i].Release()
	}
}

func TestShareIsPartOfWhatOthersLeaveFree(t *testing.T) {
	f := newFixture(t, 100, &platformv1.CallerLimit{Caller: new("*"), Share: new(int32(50))},
		&platformv1.CallerLimit{Caller: new("tenant:*"), Share: new(int32(20))}, &platformv1.CallerLimit{Caller: new("key:ops")})
	first := f.want("key:a", 200, 50, overShare)
	f.want("key:b", 200, 25, overShare)
	f.want("tenant:c", 200, 5, overShare)
	ops := f.want("key:ops", 200, 20, edgeFull)
	if u := f.Usage(); u.Shed != 1 || u.Limited["*"] != 2 || u.Limited["key:ops"] != 0 {
		t.Errorf("the refusals are counted as %+v", u)
	}
	release(ops[:1+100/staffShare])
	f.want("user:ann", 2, 1, edgeFull) // the first request needs no share
	f.want("key:ops", 200, 100/staffShare, edgeFull)
	release(first)
	f.want("key:b", 200, 12, overShare)
}

func TestNoNumberOfAccountsLocksOutStaff(t *testing.T) {
	f := newFixture(t, 4096)
	for i := range 1000 {
		f.fill(fmt.Sprint("user:", i), 500)
	}
	f.want("anonymous:192.0.2.1", 1, 0, edgeFull)
	f.want("key:ops", 500, 128, edgeFull)
}

func TestSharesOfEndUsersShrinkWhileMemoryIsShort(t *testing.T) {
	f := newFixture(t, 4096)
	f.want("user:mallory", 96, 96, "")
	f.shortAbove = 0
	f.want("user:mallory", 1, 0, overShare)
	f.want("user:ann", 100, 12, overShare)
	f.want("anonymous:192.0.2.1", 100, 4, overShare)
	f.want("key:ops", 100, 100, "")
	f.shortAbove = 1 << 40
	f.want("user:ann", 100, 100, "")
}

func TestSharesOfSubscriptionsShrinkBeforeTheyFillMemory(t *testing.T) {
	f := newFixture(t, 4096)
	f.capacity[Subscriptions] = 10_000
	f.shortAbove = 2 * 2000 * subscriptionBytes // far more than the test's process uses
	f.cost = Cost{Subscriptions: 1}
	for i := range 50 {
		f.fill(fmt.Sprint("user:", i), 480)
	}
	if got := f.Usage().Reserved[Subscriptions]; got < 2000 || got > 3200 {
		t.Errorf("50 users have %d subscriptions, want 2,000 and then at most 25 for each", got)
	}
	f.want("user:ann", 10, 10, "")
	f.want("key:backend", 1000, 1000, "")
}

func TestGreedyUsersLeaveMemoryForOthers(t *testing.T) {
	f := newFixture(t, 0)
	f.cost = Cost{Bytes: 1 << 20}
	all := f.want("user:first", 100, 7, overShare)
	for i := range 1000 {
		made, _ := f.fill(fmt.Sprint("user:", i), 100)
		all = append(all, made...)
	}
	f.cost = Cost{Bytes: 500 << 10}
	all = append(all, f.want("user:ann", 1, 1, "")...)
	// Even an edge that was forced over its limit admits small messages.
	forced := f.Empty(named("key:backend"))
	forced.Force(Bytes, 128<<20)
	f.want("user:bob", 1, 0, edgeFull)
	f.cost = Cost{Bytes: SmallBytes / 2}
	release(append(all, f.want("user:bob", 3, 2, edgeFull)...))
	forced.Release()
	for who, e := range f.callers {
		if e.reserved != (Cost{}) || e.reservations != 0 || f.Usage().Reserved != (Cost{}) {
			t.Fatalf("%v still has %v in %d reservations, and the edge %v", who, e.reserved, e.reservations, f.Usage().Reserved)
		}
	}
}

func TestFirstReservationOfLiveMemoryIsLimitedToShare(t *testing.T) {
	f := newFixture(t, 0)
	for i := range 50 { // each takes the most that it can get at once
		r := f.Empty(named(fmt.Sprint("anonymous:192.0.2.", i)))
		for size := 32 << 20; r.Grow(ListBytes, size) != nil; {
			size -= size / 10
		}
		if got := r.Amount(ListBytes); got > 128<<20/50 || r.Grow(ListBytes, got) == nil {
			t.Fatalf("address %d has got %d bytes, or could double them", i, got)
		}
	}
	f.cost = Cost{ListBytes: 2 << 20}
	f.want("user:ann", 2, 1, overShare)
	// A small live query survives any number of callers.
	forced := f.Empty(named("key:backend"))
	forced.Force(ListBytes, 128<<20)
	f.cost = Cost{ListBytes: SmallBytes / 2}
	f.want("user:bob", 3, 2, edgeFull)
}

func TestRefusalOfMemoryStatesNoAmount(t *testing.T) {
	for _, of := range []Resource{Bytes, ListBytes} {
		f := newFixture(t, 0)
		f.cost[Requests], f.cost[of] = 0, 1_234_567
		_, refused := f.fill("user:mallory", 100)
		if text := refused.Message(); !strings.Contains(text, "its share") || strings.ContainsAny(text, "0123456789") {
			t.Errorf("got %q", text)
		}
	}
}

func TestRefusalReservesNothing(t *testing.T) {
	f := newFixture(t, 10)
	r, refused := f.Reserve(named("user:ann@acme"), Cost{Requests: 1, Methods: 1, Bytes: 64 << 20})
	if u := f.Usage(); refused == nil || u.Reserved != (Cost{}) || u.Shed > 0 || f.Quota(named("user:ann@acme")).Remaining != 500 {
		t.Errorf("got %v, with the usage %+v", refused, u)
	}
	r, _ = f.Reserve(named("user:ann@acme"), Cost{Requests: 1, Bytes: 100})
	if refused := r.Grow(Bytes, 64<<20); refused == nil || f.Usage().Reserved != (Cost{Requests: 1, Bytes: 100}) {
		t.Errorf("growing got %v, with %v reserved", refused, f.Usage().Reserved)
	}
	r.Release()
	r.Release()
	if got := f.Usage().Reserved; got != (Cost{}) {
		t.Errorf("%v is reserved after the release", got)
	}
}

func TestRates(t *testing.T) {
	f := newFixture(t, 1000, &platformv1.CallerLimit{Caller: new("*"), Rate: new(int32(2)), Burst: new(int32(5))})
	f.want("key:a", 10, 5, overRate)
	f.want("key:b", 5, 5, "")
	_, st := f.fill("key:a", 1)
	wait, _ := outcome.RetryDelay(st)
	if text := st.Message(); st.Code() != codes.ResourceExhausted || !strings.Contains(text, "2 requests per second") ||
		!strings.Contains(text, `"*" of edge.callers`) || wait != 500*time.Millisecond {
		t.Errorf("%v", st)
	}
	if q := f.Quota(named("key:a")); q != (Quota{Free: 990, Rate: 2, Wait: wait}) {
		t.Errorf("the quota is %+v", q)
	}
	f.at = f.at.Add(wait)
	f.want("key:a", 10, 1, overRate)
	// New limits apply immediately, and usage is not reset.
	f.SetLimits([]*platformv1.CallerLimit{{Caller: new("key:a"), Rate: new(int32(10))}})
	f.want("key:a", 1, 0, overRate)
	f.want("key:b", 100, 100, "")
	f.at = f.at.Add(time.Minute)
	f.want("key:a", 100, 10, overRate)
	f.SetLimits([]*platformv1.CallerLimit{{Caller: new("*"), Rate: new(int32(1))}, {Caller: new("source:slow"), Rate: new(int32(2))}})
	f.want("source:orders", 100, 100, "") // the "*" limit does not apply to the platform's own requests
	f.want("source:slow", 100, 2, overRate)
	f.SetLimits(nil)
	f.want("key:a", 100, 100, "")
}

func TestThrottledUserGetsNoRequestsButItsResponses(t *testing.T) {
	f := newFixture(t, 1000)
	f.Throttle(&rkcyv1.Throttle{CallerName: "ann", UntilMs: time.Now().Add(time.Minute).UnixMilli()})
	f.want("user:ann", 1, 0, overBudget)
	f.want("user:bob", 1, 1, "")
	f.cost = Cost{Bytes: 1 << 20}
	f.want("user:ann", 1, 1, "")
}

// Memory stays bounded when requests come from ever more addresses.
func TestCallerTableIsBounded(t *testing.T) {
	f := newFixture(t, 1000, &platformv1.CallerLimit{Caller: new("*"), Rate: new(int32(1))},
		&platformv1.CallerLimit{Caller: new("user:*"), Rate: new(int32(2))})
	for i := range 3 * fewCallers {
		release(f.want(fmt.Sprint("address:", i), 1, 1, ""))
		f.at = f.at.Add(10 * time.Millisecond)
	}
	if n := len(f.callers); n > fewCallers {
		t.Errorf("%d callers are known", n)
	}
	for i := range maxCallers + 10 {
		f.entryOf(named(fmt.Sprint("user:", i))).countRequest(f.at)
	}
	if n := len(f.callers); n > maxCallers+1 {
		t.Errorf("%d callers are known", n)
	}
	// Further users share one bucket, which the last users have emptied, until some callers are idle.
	f.want("user:new@acme", 1, 0, overRate)
	f.at = f.at.Add(time.Hour)
	f.want("user:new@acme", 3, 1, overRate)
	f.want("user:next", 3, 2, overRate)
	if n := len(f.callers); n != 3 {
		t.Errorf("%d callers are known after all others became idle", n)
	}
}

func TestEndUsersAreLimitedByDefault(t *testing.T) {
	f := newFixture(t, 4096, &platformv1.CallerLimit{Caller: new("*")}, &platformv1.CallerLimit{Caller: new("user:fast")},
		&platformv1.CallerLimit{Caller: new("user:robot"), Share: new(int32(100))})
	release(f.want("user:alice", 1000, 204, overShare))
	release(f.want("user:alice", 200, 200, ""))
	release(f.want("user:alice", 200, 96, overRate))
	release(f.want("anonymous:192.0.2.1", 1000, 81, overShare))
	release(f.want("user:fast", 1000, 204, overShare))
	release(f.want("user:robot", 1000, 1000, ""))
	release(f.want("jwt:alice", 1000, 1000, ""))
	f.cost = Cost{Streams: 1}
	f.want("user:alice", 20, userStreams, overMaximum)
	f.want("key:backend", 20, 20, "")
}

func TestEndUsersAreChargedToTheirTenant(t *testing.T) {
	f := newFixture(t, 1000, &platformv1.CallerLimit{Caller: new("user:*"), Share: new(int32(1))},
		&platformv1.CallerLimit{Caller: new("tenant:*"), Share: new(int32(2))})
	alice := f.want("user:alice@acme", 20, 10, overShare)
	bob := slices.Concat(f.want("user:bob@acme", 20, 9, overShare), f.want("user:carol@acme", 20, 1, overShare))
	other := f.want("user:alice@other", 20, 9, overShare)
	if limited := f.Usage().Limited; limited["user:*"] != 3 || limited["tenant:*"] != 1 {
		t.Errorf("the refusals are counted as %v", limited)
	}
	release(slices.Concat(alice, bob, other))
	// A user that outlives the entry of its tenant joins the new entry.
	delete(f.callers, named("tenant:acme"))
	f.want("tenant:acme", 19, 19, "")
	f.want("user:alice@acme", 10, 1, overShare)
}

func TestCallerOf(t *testing.T) {
	for _, c := range []struct {
		who        auth.Principal
		from, want string
	}{
		{auth.Principal{Kind: auth.KindJWT, Name: "anna", Tenant: "acme", Role: auth.Viewer}, "10.0.0.1:5", "tenant:acme"},
		{auth.Principal{Kind: auth.KindJWT, Name: "anna", Tenant: "acme"}, "10.0.0.1:5", "user:anna@acme"},
		{auth.Principal{Kind: auth.KindKey, Name: "ci", Role: auth.Viewer}, "10.0.0.1:5", "key:ci"},
		{auth.Principal{Kind: auth.KindAnonymous}, "10.0.0.1:5", "anonymous:10.0.0.1"},
		{auth.Principal{}, "10.0.0.1:5", "address:10.0.0.1"},
		{auth.Principal{}, "[::ffff:10.0.0.1]:5", "address:10.0.0.1"},
		{auth.Principal{}, "[2001:db8:0:1:2:3:4:5]:5", "address:2001:db8:0:1::/64"},
		{auth.Principal{}, "[::1]:5", "address:::1"},
	} {
		if got := CallerOf(c.who, c.from); got != named(c.want) {
			t.Errorf("%v from %s is %#v, want %s", c.who, c.from, got, c.want)
		}
	}
}

// Ranking the callers delays all requests, so polling must not repeat it if they are many.
func TestRankingOfManyCallersIsReused(t *testing.T) {
	f := newFixture(t, 10*fewCallers)
	wantFirst := func(name string) {
		t.Helper()
		if got := f.Busiest(1); len(got) != 1 || got[0].Caller != name {
			t.Errorf("the busiest caller is %v, want %s", got, name)
		}
	}
	f.want("key:a", 2, 2, "")
	wantFirst("key:a")
	for i := range fewCallers {
		f.want(fmt.Sprint("key:", i), 1, 1, "")
	}
	f.want("key:b", 3, 3, "")
	wantFirst("key:b")
	f.want("key:c", 4, 4, "")
	wantFirst("key:b")
	f.at = f.at.Add(rankInterval)
	wantFirst("key:c")
}
